package coordinator_test

import (
	"strings"
	"testing"
	"time"

	"github.com/decree-tx/decree/coordinator"
	ct "github.com/decree-tx/decree/coordinator/internal/coordinatortest"
	"github.com/decree-tx/decree/coordinator/internal/delivery"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/participanttest"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

func TestFailingDeliveriesAreSetAsideAndDoNotDelayOthers(t *testing.T) {
	tier.From(t, tier.Verify)
	for name, err := range map[string]error{"classified": &participants.Undeliverable{Err: ct.ErrRejected}, "inferred": ct.ErrRejected} {
		t.Run(name, func(t *testing.T) {
			ct.Run(t, coordinator.Config{DeliveriesInFlight: 16}, func(r *ct.Rig) {
				usual := slowest(r, "a", "b")
				bad := r.CommitUndeliverable(20, participanttest.Answer{Err: err})
				for _, when := range []string{"before", "after"} {
					for range 5 {
						time.Sleep(20 * time.Second)
						if took := slowest(r, "a", "b"); took > usual { // virtual time
							r.T.Errorf("%s the failover, a good transaction took %s instead of %s", when, took, usual)
						}
					}
					if l := r.LoadOfA(); l.SetAside != len(bad) || l.Down() || !strings.Contains(l.SetAsideError, ct.ErrRejected.Error()) {
						r.T.Errorf("%s the failover, the load is %+v", when, l)
					}
					tries := r.Fakes["a"].Count(participanttest.Commit, bad[0].ID)
					time.Sleep(time.Hour)
					if n := r.Fakes["a"].Count(participanttest.Commit, bad[0].ID) - tries; n < 10 || n > 40 {
						r.T.Errorf("a set-aside delivery was tried %d times in an hour", n)
					}
					r.Depose()
					r.Lead()
				}
				for _, b := range bad {
					r.Fakes["a"].Unscript(participanttest.Commit, b.ID)
				}
				time.Sleep(10 * time.Minute)
				if l := r.LoadOfA(); l.SetAside != 0 || driven(r) != 0 {
					r.T.Errorf("after the fix, %d transactions are unfinished and the load is %+v", driven(r), l)
				}
			})
		})
	}
}

func TestClientDoesNotWaitForASetAsideCommit(t *testing.T) {
	ct.Run(t, coordinator.Config{}, func(r *ct.Rig) {
		s := ct.Transfer(r.NewID(), "a", "b")
		r.Fakes["a"].Script(participanttest.Commit, s.ID, participanttest.Answer{Err: &participants.Undeliverable{Err: ct.ErrRejected}, Fate: participanttest.Dropped, Stay: true})
		res := r.MustRun(s, txn.Commit)
		if n := r.Fakes["a"].Count(participanttest.Commit, s.ID); res.Delivered || n != delivery.AsideAfter {
			r.T.Errorf("the client was answered after %d attempts with %+v", n, res)
		}
	})
}

func TestThrottledParticipantGetsNoDelivery(t *testing.T) {
	for asked, pause := range map[time.Duration]time.Duration{time.Minute: time.Minute, 24 * time.Hour: delivery.MaxThrottle} {
		ct.Run(t, coordinator.Config{}, func(r *ct.Rig) {
			first, second := ct.Transfer(r.NewID(), "a", "b"), ct.Transfer(r.NewID(), "a", "b")
			r.Fakes["a"].Script(participanttest.Commit, first.ID, participanttest.Answer{Err: &participants.Throttled{Err: ct.ErrRejected, Wait: asked}, Fate: participanttest.Dropped})
			r.MustRun(first, txn.Commit)
			r.MustRun(second, txn.Commit)
			time.Sleep(pause - time.Second)
			if n, l := r.Fakes["a"].Count(participanttest.Commit, participanttest.AnyTx), r.LoadOfA(); n != 1 || l.Failures != 0 {
				r.T.Errorf("%d deliveries were sent before the pause ended; the load is %+v", n, l)
			}
			time.Sleep(3 * time.Second)
			if n := driven(r); n != 0 {
				r.T.Errorf("%d transactions are unfinished after the pause", n)
			}
		})
	}
}

type minuteTimeout struct{ participants.Driver }

func (minuteTimeout) Traits() participants.Traits {
	return participants.Traits{Timeout: func([]byte) time.Duration { return time.Minute }}
}

func TestParticipantSetsItsOwnDeliveryTimeout(t *testing.T) {
	ct.RunWithDriver(t, coordinator.Config{}, false, func(d participants.Driver) participants.Driver {
		return minuteTimeout{participanttest.Starting{Driver: d}}
	}, func(r *ct.Rig) {
		s := ct.Transfer(r.NewID(), "a", "b")
		r.Fakes["a"].Script(participanttest.Commit, s.ID, participanttest.Answer{Delay: 50 * time.Second})
		r.Fakes["b"].Script(participanttest.Commit, s.ID, participanttest.Answer{Delay: time.Hour})
		r.MustRun(s, txn.Commit)
		if a, b := r.Fakes["a"].Count(participanttest.Commit, s.ID), r.Fakes["b"].Count(participanttest.Commit, s.ID); a != 1 || b != 2 {
			r.T.Errorf("a and b got %d and %d commits, want 1 and 2", a, b)
		}
	})
}
