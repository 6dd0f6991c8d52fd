package coordinator_test

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/decree-tx/decree/coordinator"
	ct "github.com/decree-tx/decree/coordinator/internal/coordinatortest"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/participanttest"
)

const rowLockTimeout = 2 * time.Second

// withRowHints runs a scenario in which a payload is a branch's row, a slash, and its hint.
func withRowHints(t *testing.T, scenario func(r *ct.Rig)) {
	t.Helper()
	ct.RunWithDriver(t, coordinator.Config{}, false, func(d participants.Driver) participants.Driver {
		for _, f := range d.(participanttest.Fakes) {
			f.UseLocks(participanttest.Locks{
				Rows: func(b participants.Branch) []string { return []string{string(b.Payload[:1])} },
				Hint: func(payload []byte) string { return string(payload[2:]) }, Timeout: rowLockTimeout, Report: true,
			})
		}
		return d
	}, func(r *ct.Rig) {
		time.Sleep(r.Config.OrphanGrace)
		r.MustRun(update(r, "x/x", "a", "b", "c"), txn.Commit) // opens the drivers
		scenario(r)
	})
}

func update(r *ct.Rig, payload string, names ...string) coordinator.Submission {
	s := coordinator.Submission{ID: r.NewID()}
	for _, name := range names {
		s.Branches = append(s.Branches, txn.NewBranch(name, []byte(payload)))
	}
	return s
}

// holdRow keeps row x at a locked for some time.
func holdRow(r *ct.Rig, d time.Duration) *ct.Pending {
	s := update(r, "x/", "a", "c")
	r.Fakes["c"].Script(participanttest.Prepare, s.ID, participanttest.Answer{Delay: d})
	holder := r.Submit(context.Background(), s)
	time.Sleep(time.Millisecond)
	return holder
}

// Without the queues, these prepares would reach a and b in different orders.
func TestHotRowInTwoDatabasesNeedsNoSequentialPrepares(t *testing.T) {
	withRowHints(t, func(r *ct.Rig) {
		var clients []*ct.Pending
		for n := range 40 {
			s := update(r, "x/x", "a", "b")
			r.Fakes[[]string{"a", "b"}[n%2]].Script(participanttest.Prepare, s.ID, participanttest.Answer{Delay: 50 * time.Millisecond})
			for _, name := range []string{"a", "b"} { // Much slower prepares than commits would suggest that others hold the row.
				r.Fakes[name].Script(participanttest.Commit, s.ID, participanttest.Answer{Delay: 50 * time.Millisecond})
			}
			clients = append(clients, r.Submit(context.Background(), s))
		}
		time.Sleep(time.Millisecond)
		if waiting := len(r.Fakes["a"].Waiting()) + len(r.Fakes["b"].Waiting()); waiting > 2 {
			t.Errorf("%d prepares wait in the databases", waiting)
		}
		r.MustRun(update(r, "y/y", "a", "b"), txn.Commit)
		for _, c := range clients { // The last ones wait for longer than the lock timeout, in a queue that moves.
			r.MustEnd(c, txn.Commit)
			for _, b := range r.Coordinator.Timelines(c.Result.Transaction.ID)[0].Branches {
				if b.HeldBack != 0 {
					t.Fatal("the prepares were sequential")
				}
			}
		}
	})
}

func TestWaitForARowCountsTowardsTheLockTimeout(t *testing.T) {
	withRowHints(t, func(r *ct.Rig) {
		holder, began := holdRow(r, 10*time.Second), time.Now()
		var waiters []*ct.Pending
		for range 5 {
			waiters = append(waiters, r.Submit(context.Background(), update(r, "x/x", "a")))
		}
		if time.Sleep(time.Second); len(r.Fakes["a"].Waiting()) != 1 {
			t.Errorf("%v wait in the database, want one", r.Fakes["a"].Waiting())
		}
		for _, w := range waiters {
			r.MustEnd(w, txn.Abort)
			if why, took := w.Result.Transaction.Reason, time.Since(began); why.Detail != participanttest.LockTimeout || took < rowLockTimeout || took > rowLockTimeout*11/10 {
				t.Errorf("aborted after %s: %s", took, why)
			}
		}
		r.MustEnd(holder, txn.Commit)
	})
}

func TestWrongRowHintChangesNoOutcome(t *testing.T) {
	for _, timeout := range []time.Duration{time.Second, time.Minute} {
		t.Run(fmt.Sprint(timeout), func(t *testing.T) {
			withRowHints(t, func(r *ct.Rig) {
				holder, head := holdRow(r, 10*time.Second), r.Submit(context.Background(), update(r, "x/x", "a"))
				time.Sleep(time.Millisecond)
				misnamed := update(r, "y/x", "a")
				misnamed.Timeout = timeout
				r.MustRun(misnamed, txn.Commit)
				r.MustEnd(head, txn.Abort)
				r.MustEnd(holder, txn.Commit)
			})
		})
	}
}

// The transaction that closes the cycle waits at the leader, so the database does not report it.
func TestDeadlockThroughARowsQueueEndsBeforeALockTimeout(t *testing.T) {
	withRowHints(t, func(r *ct.Rig) {
		unnamed := update(r, "x/", "a", "b")
		r.Fakes["b"].Script(participanttest.Prepare, unnamed.ID, participanttest.Answer{Delay: 5 * time.Millisecond})
		var clients []*ct.Pending
		for _, s := range []coordinator.Submission{unnamed, update(r, "x/x", "a"), update(r, "x/x", "a", "b")} {
			clients = append(clients, r.Submit(context.Background(), s))
			time.Sleep(time.Millisecond)
		}
		r.MustEnd(clients[0], txn.Commit)
		r.MustEnd(clients[1], txn.Commit)
		r.MustEnd(clients[2], txn.Abort)
		if why := clients[2].Result.Transaction.Reason; !why.Deadlock() || lockTimeouts(r) > 0 {
			t.Errorf("aborted for %s after %d lock timeouts", why, lockTimeouts(r))
		}
	})
}

// The retry already holds the row, so it must not queue behind those that wait for it.
func TestRetryOfAnUnstagedTransactionJoinsNoRow(t *testing.T) {
	withRowHints(t, func(r *ct.Rig) {
		time.Sleep(time.Second)
		r.Depose()
		r.Lead()
		retry := update(r, "x/x", "a")
		orphan := r.Branch(retry.ID, 1)
		orphan.Epoch, orphan.Payload, orphan.Digest = r.Epoch, retry.Branches[0].Payload, retry.Branches[0].Digest
		if _, err := r.Fakes["a"].Prepare(context.Background(), orphan); err != nil {
			t.Fatal(err)
		}
		r.MustRun(update(r, "y/y", "a"), txn.Commit)
		waiter, began := r.Submit(context.Background(), update(r, "x/x", "a")), time.Now()
		time.Sleep(time.Millisecond)
		if r.MustRun(retry, txn.Commit); time.Since(began) > 100*time.Millisecond {
			t.Errorf("the retry took %s", time.Since(began))
		}
		r.MustEnd(waiter, txn.Commit)
	})
}
