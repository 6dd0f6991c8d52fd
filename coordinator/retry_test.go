package coordinator

import (
	"context"
	"errors"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/decree-tx/decree/coordinator/internal/delivery"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/participanttest"
)

var errRejected = errors.New("no such account")

// commitUndeliverable commits n transactions whose delivery to a always fails in the given way.
func (r *rig) commitUndeliverable(n int, a participanttest.Answer) (ids []BranchID) {
	a.Fate, a.Stay = participanttest.Dropped, true
	for i := range n {
		s := transfer(idAt(time.Now(), 0), "a", "b")
		s.ID[12], s.ID[13], s.Wait = byte((i+1)>>8), byte(i+1), WaitDecision
		r.fakes["a"].Script(participanttest.Commit, s.ID, a)
		r.mustRun(s, txn.Commit)
		ids = append(ids, BranchID{ID: s.ID, Branch: 1})
	}
	return ids
}

func (r *rig) loadOfA() Load {
	synctest.Wait()
	for _, l := range r.c.Loads() {
		if l.Participant == "a" {
			return l
		}
	}
	return Load{}
}

func TestFailingDeliveriesAreSetAsideAndDoNotDelayOthers(t *testing.T) {
	for name, err := range map[string]error{"classified": &participants.Undeliverable{Err: errRejected}, "inferred": errRejected} {
		t.Run(name, func(t *testing.T) {
			run(t, Config{DeliveriesInFlight: 16}, func(r *rig) {
				usual := r.slowest("a", "b")
				bad := r.commitUndeliverable(20, participanttest.Answer{Err: err})
				for _, when := range []string{"before", "after"} {
					for range 5 {
						time.Sleep(20 * time.Second)
						if took := r.slowest("a", "b"); took > usual { // virtual time
							r.t.Errorf("%s the failover, a good transaction took %s instead of %s", when, took, usual)
						}
					}
					if l := r.loadOfA(); l.SetAside != len(bad) || l.Down() || !strings.Contains(l.SetAsideError, errRejected.Error()) {
						r.t.Errorf("%s the failover, the load is %+v", when, l)
					}
					tries := r.fakes["a"].Count(participanttest.Commit, bad[0].ID)
					time.Sleep(time.Hour)
					if n := r.fakes["a"].Count(participanttest.Commit, bad[0].ID) - tries; n < 10 || n > 40 {
						r.t.Errorf("a set-aside delivery was tried %d times in an hour", n)
					}
					r.depose()
					r.lead()
				}
				for _, b := range bad {
					r.fakes["a"].Unscript(participanttest.Commit, b.ID)
				}
				time.Sleep(10 * time.Minute)
				if l := r.loadOfA(); l.SetAside != 0 || driven(r) != 0 {
					r.t.Errorf("after the fix, %d transactions are unfinished and the load is %+v", driven(r), l)
				}
			})
		})
	}
}

func TestClientDoesNotWaitForASetAsideCommit(t *testing.T) {
	run(t, Config{}, func(r *rig) {
		s := transfer(r.id(), "a", "b")
		r.fakes["a"].Script(participanttest.Commit, s.ID, participanttest.Answer{Err: &participants.Undeliverable{Err: errRejected}, Fate: participanttest.Dropped, Stay: true})
		res := r.mustRun(s, txn.Commit)
		if n := r.fakes["a"].Count(participanttest.Commit, s.ID); res.Delivered || n != delivery.AsideAfter {
			r.t.Errorf("the client was answered after %d attempts with %+v", n, res)
		}
	})
}

func TestThrottledParticipantGetsNoDelivery(t *testing.T) {
	for asked, pause := range map[time.Duration]time.Duration{time.Minute: time.Minute, 24 * time.Hour: delivery.MaxThrottle} {
		run(t, Config{}, func(r *rig) {
			first, second := transfer(r.id(), "a", "b"), transfer(r.id(), "a", "b")
			r.fakes["a"].Script(participanttest.Commit, first.ID, participanttest.Answer{Err: &participants.Throttled{Err: errRejected, Wait: asked}, Fate: participanttest.Dropped})
			r.mustRun(first, txn.Commit)
			r.mustRun(second, txn.Commit)
			time.Sleep(pause - time.Second)
			if n, l := r.fakes["a"].Count(participanttest.Commit, participanttest.AnyTx), r.loadOfA(); n != 1 || l.Failures != 0 {
				r.t.Errorf("%d deliveries were sent before the pause ended; the load is %+v", n, l)
			}
			time.Sleep(3 * time.Second)
			if n := driven(r); n != 0 {
				r.t.Errorf("%d transactions are unfinished after the pause", n)
			}
		})
	}
}

type minuteTimeout struct{ participants.Driver }

func (minuteTimeout) Traits() participants.Traits {
	return participants.Traits{Timeout: func([]byte) time.Duration { return time.Minute }}
}

func TestParticipantSetsItsOwnDeliveryTimeout(t *testing.T) {
	runWithDriver(t, Config{}, false, func(d participants.Driver) participants.Driver {
		return minuteTimeout{participanttest.Starting{Driver: d}}
	}, func(r *rig) {
		s := transfer(r.id(), "a", "b")
		r.fakes["a"].Script(participanttest.Commit, s.ID, participanttest.Answer{Delay: 50 * time.Second})
		r.fakes["b"].Script(participanttest.Commit, s.ID, participanttest.Answer{Delay: time.Hour})
		r.mustRun(s, txn.Commit)
		if a, b := r.fakes["a"].Count(participanttest.Commit, s.ID), r.fakes["b"].Count(participanttest.Commit, s.ID); a != 1 || b != 2 {
			r.t.Errorf("a and b got %d and %d commits, want 1 and 2", a, b)
		}
	})
}

func TestStuckDeliveriesAreListedRetriedAndResolved(t *testing.T) {
	run(t, Config{}, func(r *rig) {
		bad := r.commitUndeliverable(30, participanttest.Answer{Err: &participants.Undeliverable{Err: errRejected}})
		time.Sleep(time.Hour)
		seen := map[txn.TxID]int{}
		for q := (StuckQuery{Limit: 7, Match: func(s StuckDelivery) bool { return s.SetAside }}); ; {
			page, err := r.c.StuckDeliveries(q)
			if err != nil || len(page) == 0 {
				break
			}
			for _, s := range page {
				seen[s.Transaction.ID]++
				q.AfterParticipant, q.AfterID = "a", s.Transaction.ID
			}
		}
		for _, b := range bad {
			if seen[b.ID] != 1 {
				r.t.Errorf("%s was listed %d times", b.ID, seen[b.ID])
			}
		}

		r.fakes["a"].Unscript(participanttest.Commit, bad[0].ID)
		skipped, err := r.c.RetryDeliveries(context.Background(), []BranchID{bad[0], {ID: bad[0].ID, Branch: 2}, {ID: bad[0].ID, Branch: 3}})
		if err != nil || skipped[0] != nil || !errors.Is(skipped[1], txn.ErrSettled) || !errors.Is(skipped[2], txn.ErrNoSuchBranch) {
			r.t.Fatalf("retry: %v, %v", skipped, err)
		}
		if l := r.loadOfA(); l.SetAside != len(bad)-1 {
			r.t.Errorf("after the retry, the load is %+v", l)
		}
		if skipped, err = r.c.ResolveDeliveries(context.Background(), bad[1:], txn.Undecided); errors.Join(append(skipped, err)...) != nil {
			r.t.Fatalf("resolve: %v, %v", skipped, err)
		}
		if l, tx := r.loadOfA(), r.stored(bad[1].ID); l.SetAside+l.DeliveriesWaiting != 0 || tx.State != txn.Committed || tx.Damage() != txn.ReceiptNone {
			r.t.Errorf("after resolving, the load is %+v and a transaction is %+v", l, tx)
		}
	})
}
