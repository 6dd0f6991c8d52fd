package coordinator

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/participanttest"
)

const rowLockTimeout = 2 * time.Second

// withRowHints runs a scenario in which a payload is a branch's row, a slash, and its hint.
func withRowHints(t *testing.T, scenario func(r *rig)) {
	t.Helper()
	runWithDriver(t, Config{}, false, func(d participants.Driver) participants.Driver {
		for _, f := range d.(participanttest.Fakes) {
			f.UseLocks(participanttest.Locks{
				Rows: func(b participants.Branch) []string { return []string{string(b.Payload[:1])} },
				Hint: func(payload []byte) string { return string(payload[2:]) }, Timeout: rowLockTimeout, Report: true,
			})
		}
		return d
	}, func(r *rig) {
		time.Sleep(r.config.OrphanGrace)
		r.mustRun(r.update("x/x", "a", "b", "c"), txn.Commit) // opens the drivers
		scenario(r)
	})
}

func (r *rig) update(payload string, names ...string) Submission {
	s := Submission{ID: r.id()}
	for _, name := range names {
		s.Branches = append(s.Branches, txn.NewBranch(name, []byte(payload)))
	}
	return s
}

// holdRow keeps row x at a locked for some time.
func (r *rig) holdRow(d time.Duration) *submission {
	s := r.update("x/", "a", "c")
	r.fakes["c"].Script(participanttest.Prepare, s.ID, participanttest.Answer{Delay: d})
	holder := r.submit(context.Background(), s)
	time.Sleep(time.Millisecond)
	return holder
}

// Without the queues, these prepares would reach a and b in different orders.
func TestHotRowInTwoDatabasesNeedsNoSequentialPrepares(t *testing.T) {
	withRowHints(t, func(r *rig) {
		var clients []*submission
		for n := range 40 {
			s := r.update("x/x", "a", "b")
			r.fakes[[]string{"a", "b"}[n%2]].Script(participanttest.Prepare, s.ID, participanttest.Answer{Delay: 50 * time.Millisecond})
			for _, name := range []string{"a", "b"} { // Much slower prepares than commits would suggest that others hold the row.
				r.fakes[name].Script(participanttest.Commit, s.ID, participanttest.Answer{Delay: 50 * time.Millisecond})
			}
			clients = append(clients, r.submit(context.Background(), s))
		}
		time.Sleep(time.Millisecond)
		if waiting := len(r.fakes["a"].Waiting()) + len(r.fakes["b"].Waiting()); waiting > 2 {
			t.Errorf("%d prepares wait in the databases", waiting)
		}
		r.mustRun(r.update("y/y", "a", "b"), txn.Commit)
		for _, c := range clients { // The last ones wait for longer than the lock timeout, in a queue that moves.
			r.mustEnd(c, txn.Commit)
			for _, b := range r.c.Timelines(c.result.Transaction.ID)[0].Branches {
				if b.HeldBack != 0 {
					t.Fatal("the prepares were sequential")
				}
			}
		}
	})
}

func TestWaitForARowCountsTowardsTheLockTimeout(t *testing.T) {
	withRowHints(t, func(r *rig) {
		holder, began := r.holdRow(10*time.Second), time.Now()
		var waiters []*submission
		for range 5 {
			waiters = append(waiters, r.submit(context.Background(), r.update("x/x", "a")))
		}
		if time.Sleep(time.Second); len(r.fakes["a"].Waiting()) != 1 {
			t.Errorf("%v wait in the database, want one", r.fakes["a"].Waiting())
		}
		for _, w := range waiters {
			r.mustEnd(w, txn.Abort)
			if why, took := w.result.Transaction.Reason, time.Since(began); why.Detail != participanttest.LockTimeout || took < rowLockTimeout || took > rowLockTimeout*11/10 {
				t.Errorf("aborted after %s: %s", took, why)
			}
		}
		r.mustEnd(holder, txn.Commit)
	})
}

func TestWrongRowHintChangesNoOutcome(t *testing.T) {
	for _, timeout := range []time.Duration{time.Second, time.Minute} {
		t.Run(fmt.Sprint(timeout), func(t *testing.T) {
			withRowHints(t, func(r *rig) {
				holder, head := r.holdRow(10*time.Second), r.submit(context.Background(), r.update("x/x", "a"))
				time.Sleep(time.Millisecond)
				misnamed := r.update("y/x", "a")
				misnamed.Timeout = timeout
				r.mustRun(misnamed, txn.Commit)
				r.mustEnd(head, txn.Abort)
				r.mustEnd(holder, txn.Commit)
			})
		})
	}
}

// The transaction that closes the cycle waits at the leader, so the database does not report it.
func TestDeadlockThroughARowsQueueEndsBeforeALockTimeout(t *testing.T) {
	withRowHints(t, func(r *rig) {
		unnamed := r.update("x/", "a", "b")
		r.fakes["b"].Script(participanttest.Prepare, unnamed.ID, participanttest.Answer{Delay: 5 * time.Millisecond})
		var clients []*submission
		for _, s := range []Submission{unnamed, r.update("x/x", "a"), r.update("x/x", "a", "b")} {
			clients = append(clients, r.submit(context.Background(), s))
			time.Sleep(time.Millisecond)
		}
		r.mustEnd(clients[0], txn.Commit)
		r.mustEnd(clients[1], txn.Commit)
		r.mustEnd(clients[2], txn.Abort)
		if why := clients[2].result.Transaction.Reason; !why.Deadlock() || r.lockTimeouts() > 0 {
			t.Errorf("aborted for %s after %d lock timeouts", why, r.lockTimeouts())
		}
	})
}

// The retry already holds the row, so it must not queue behind those that wait for it.
func TestRetryOfAnUnstagedTransactionJoinsNoRow(t *testing.T) {
	withRowHints(t, func(r *rig) {
		time.Sleep(time.Second)
		r.depose()
		r.lead()
		retry := r.update("x/x", "a")
		orphan := r.branch(retry.ID, 1)
		orphan.Epoch, orphan.Payload, orphan.Digest = r.epoch, retry.Branches[0].Payload, retry.Branches[0].Digest
		if _, err := r.fakes["a"].Prepare(context.Background(), orphan); err != nil {
			t.Fatal(err)
		}
		r.mustRun(r.update("y/y", "a"), txn.Commit)
		waiter, began := r.submit(context.Background(), r.update("x/x", "a")), time.Now()
		time.Sleep(time.Millisecond)
		if r.mustRun(retry, txn.Commit); time.Since(began) > 100*time.Millisecond {
			t.Errorf("the retry took %s", time.Since(began))
		}
		r.mustEnd(waiter, txn.Commit)
	})
}
