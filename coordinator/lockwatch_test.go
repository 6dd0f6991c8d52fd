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

// withHotRow runs a scenario in which every prepare at a, b and c locks the same row.
func withHotRow(t *testing.T, cfg coordinator.Config, report bool, scenario func(r *ct.Rig)) {
	t.Helper()
	ct.RunWithDriver(t, cfg, false, func(d participants.Driver) participants.Driver {
		useHotRow(d.(participanttest.Fakes), report)
		return d
	}, scenario)
}

func useHotRow(fakes participanttest.Fakes, report bool) {
	for _, f := range fakes {
		f.UseLocks(participanttest.Locks{Rows: func(participants.Branch) []string { return []string{"hot"} }, Timeout: 2 * time.Second, Report: report})
	}
}

// submitDeadlock submits two transactions that each get one of the rows at a and b, and wait for the other.
func submitDeadlock(r *ct.Rig) (holdsA, holdsB *ct.Pending) {
	first, second := r.NewID(), r.NewID()
	r.Fakes["b"].Script(participanttest.Prepare, first, participanttest.Answer{Delay: time.Millisecond})
	r.Fakes["a"].Script(participanttest.Prepare, second, participanttest.Answer{Delay: time.Millisecond})
	return r.Submit(context.Background(), ct.Transfer(first, "a", "b")), r.Submit(context.Background(), ct.Transfer(second, "b", "a"))
}

// preparedSequentially runs a transaction alone, and reports whether its timeline has a prepare held back.
func preparedSequentially(r *ct.Rig, names ...string) bool {
	id := r.NewID()
	r.MustRun(ct.Transfer(id, names...), txn.Commit)
	for _, b := range r.Coordinator.Timelines(id)[0].Branches {
		if b.HeldBack != 0 {
			return true
		}
	}
	return false
}

func lockTimeouts(r *ct.Rig) int { return r.Fakes["a"].LockTimeouts() + r.Fakes["b"].LockTimeouts() }

func TestADeadlockEndsBeforeALockTimeout(t *testing.T) {
	withHotRow(t, coordinator.Config{}, true, func(r *ct.Rig) {
		holdsA, holdsB := submitDeadlock(r)
		r.MustEnd(holdsA, txn.Commit)
		r.MustEnd(holdsB, txn.Abort)
		victim := holdsB.Result.Transaction
		if !victim.Reason.Deadlock() || lockTimeouts(r) != 0 {
			t.Errorf("aborted for %s after %d lock timeouts, want a deadlock abort and none", victim.Reason, lockTimeouts(r))
		}
		if r.Coordinator.Timelines(victim.ID)[0].Branches[1].LockWait == 0 {
			t.Error("the victim's timeline does not show its wait at a")
		}

		if !preparedSequentially(r, "b", "a") || preparedSequentially(r, "a", "c") {
			t.Error("want a and b prepared sequentially, and c in parallel with them")
		}
		time.Sleep(5 * time.Second)
		if preparedSequentially(r, "b", "a") {
			t.Error("prepares are still sequential after the contention has ended")
		}
	})
}

// With few prepares in flight, some wait in the coordinator's queue behind those that wait for locks.
func TestManyClientsOnOneRowAllCommit(t *testing.T) {
	for _, inFlight := range []int{256, 4} {
		withHotRow(t, coordinator.Config{PreparesInFlight: inFlight}, true, func(r *ct.Rig) {
			r.MustRun(ct.Transfer(r.NewID(), "a", "b"), txn.Commit) // opens the drivers
			holdsA, holdsB := submitDeadlock(r)
			time.Sleep(2 * time.Millisecond)
			var clients []*ct.Pending
			for n := range 40 {
				names := []string{"a", "b", "a"}[n%2:][:2]
				clients = append(clients, r.Submit(context.Background(), ct.KeyedTransfer(fmt.Sprint("order-", n), names...)))
			}
			for _, c := range clients {
				r.MustEnd(c, txn.Commit)
			}
			<-holdsA.Done
			<-holdsB.Done
			if n := lockTimeouts(r); n != 0 {
				t.Errorf("%d lock timeouts with %d prepares in flight", n, inFlight)
			}
		})
	}
}

func TestSlowParticipantsCauseNoAbortOrSequentialPrepares(t *testing.T) {
	ct.RunWithDriver(t, coordinator.Config{}, false, func(d participants.Driver) participants.Driver {
		for _, f := range d.(participanttest.Fakes) {
			f.UseLocks(participanttest.Locks{Rows: func(b participants.Branch) []string { return []string{b.TxID.String()} }, Report: true})
		}
		return d
	}, func(r *ct.Rig) {
		first, second := r.NewID(), r.NewID() // they look like a deadlock: each has one vote and lacks the other
		r.Fakes["b"].Script(participanttest.Prepare, first, participanttest.Answer{Delay: 5 * time.Second})
		r.Fakes["a"].Script(participanttest.Prepare, second, participanttest.Answer{Delay: 5 * time.Second})
		for _, s := range []*ct.Pending{r.Submit(context.Background(), ct.Transfer(first, "a", "b")), r.Submit(context.Background(), ct.Transfer(second, "a", "b"))} {
			r.MustEnd(s, txn.Commit)
		}
		if preparedSequentially(r, "a", "b") {
			t.Error("slow participants are prepared sequentially")
		}
	})
}

// Two transactions wait at a and b, and each is prepared where the other waits. Both only queue
// behind a third, which waits for the slow participant c.
func TestWaitsBehindASlowTransactionAreNotADeadlock(t *testing.T) {
	rows := map[string]string{}
	ct.RunWithDriver(t, coordinator.Config{}, false, func(d participants.Driver) participants.Driver {
		for _, f := range d.(participanttest.Fakes) {
			f.UseLocks(participanttest.Locks{Rows: func(b participants.Branch) []string { return []string{rows[b.Name()]} }, Report: true})
		}
		return d
	}, func(r *ct.Rig) {
		slow, atA, atB := r.NewID(), r.NewID(), r.NewID()
		rows[r.Branch(atA, 2).Name()], rows[r.Branch(atB, 1).Name()] = "other", "other"
		r.Fakes["c"].Script(participanttest.Prepare, slow, participanttest.Answer{Delay: time.Second})
		first := r.Submit(context.Background(), ct.Transfer(slow, "a", "b", "c"))
		time.Sleep(time.Millisecond)
		for _, s := range []*ct.Pending{first, r.Submit(context.Background(), ct.Transfer(atA, "a", "b")), r.Submit(context.Background(), ct.Transfer(atB, "a", "b"))} {
			r.MustEnd(s, txn.Commit)
		}
		if !r.Fakes["a"].Waited(atA) || !r.Fakes["b"].Waited(atB) {
			t.Error("the transactions did not wait for locks")
		}
	})
}

func TestLockTimeoutStartsSequentialPreparesWithoutLockReports(t *testing.T) {
	withHotRow(t, coordinator.Config{}, false, func(r *ct.Rig) {
		holdsA, holdsB := submitDeadlock(r)
		<-holdsA.Done
		<-holdsB.Done
		timeouts := lockTimeouts(r)
		for _, name := range []string{"a", "b"} {
			r.Fakes[name].Script(participanttest.Commit, participanttest.AnyTx, participanttest.Answer{Delay: 20 * time.Millisecond, Stay: true})
		}
		for round := range 60 { // ten seconds, far longer than one lock timeout keeps prepares sequential
			var clients []*ct.Pending
			for n := range 8 {
				clients = append(clients, r.Submit(context.Background(), ct.KeyedTransfer(fmt.Sprint(round, "-", n), "b", "a")))
			}
			for _, c := range clients {
				r.MustEnd(c, txn.Commit)
			}
		}
		if sequential := preparedSequentially(r, "a", "b"); timeouts == 0 || lockTimeouts(r) != timeouts || !sequential {
			t.Errorf("%d lock timeouts at first and %d in the end, sequential: %t", timeouts, lockTimeouts(r), sequential)
		}
	})
}

func TestNewLeaderStartsWithParallelPrepares(t *testing.T) {
	withHotRow(t, coordinator.Config{}, true, func(r *ct.Rig) {
		for range 2 {
			if preparedSequentially(r, "a", "b") {
				t.Error("a new leader begins with sequential prepares")
			}
			holdsA, holdsB := submitDeadlock(r)
			r.MustEnd(holdsA, txn.Commit)
			r.MustEnd(holdsB, txn.Abort)
			time.Sleep(100 * time.Millisecond) // the receipts reach the log
			r.Depose()
			r.Lead()
		}
	})
}
