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

// withHotRow runs a scenario in which every prepare at a, b and c locks the same row.
func withHotRow(t *testing.T, cfg Config, report bool, scenario func(r *rig)) {
	t.Helper()
	runWithDriver(t, cfg, false, func(d participants.Driver) participants.Driver {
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
func (r *rig) submitDeadlock() (holdsA, holdsB *submission) {
	first, second := r.id(), r.id()
	r.fakes["b"].Script(participanttest.Prepare, first, participanttest.Answer{Delay: time.Millisecond})
	r.fakes["a"].Script(participanttest.Prepare, second, participanttest.Answer{Delay: time.Millisecond})
	return r.submit(context.Background(), transfer(first, "a", "b")), r.submit(context.Background(), transfer(second, "b", "a"))
}

// preparedSequentially runs a transaction alone, and reports whether its timeline has a prepare held back.
func (r *rig) preparedSequentially(names ...string) bool {
	id := r.id()
	r.mustRun(transfer(id, names...), txn.Commit)
	for _, b := range r.c.Timelines(id)[0].Branches {
		if b.HeldBack != 0 {
			return true
		}
	}
	return false
}

func (r *rig) lockTimeouts() int { return r.fakes["a"].LockTimeouts() + r.fakes["b"].LockTimeouts() }

func TestADeadlockEndsBeforeALockTimeout(t *testing.T) {
	withHotRow(t, Config{}, true, func(r *rig) {
		holdsA, holdsB := r.submitDeadlock()
		r.mustEnd(holdsA, txn.Commit)
		r.mustEnd(holdsB, txn.Abort)
		victim := holdsB.result.Transaction
		if !victim.Reason.Deadlock() || r.lockTimeouts() != 0 {
			t.Errorf("aborted for %s after %d lock timeouts, want a deadlock abort and none", victim.Reason, r.lockTimeouts())
		}
		if r.c.Timelines(victim.ID)[0].Branches[1].LockWait == 0 {
			t.Error("the victim's timeline does not show its wait at a")
		}

		if !r.preparedSequentially("b", "a") || r.preparedSequentially("a", "c") {
			t.Error("want a and b prepared sequentially, and c in parallel with them")
		}
		time.Sleep(5 * time.Second)
		if r.preparedSequentially("b", "a") {
			t.Error("prepares are still sequential after the contention has ended")
		}
	})
}

// With few prepares in flight, some wait in the coordinator's queue behind those that wait for locks.
func TestManyClientsOnOneRowAllCommit(t *testing.T) {
	for _, inFlight := range []int{256, 4} {
		withHotRow(t, Config{PreparesInFlight: inFlight}, true, func(r *rig) {
			r.mustRun(transfer(r.id(), "a", "b"), txn.Commit) // opens the drivers
			holdsA, holdsB := r.submitDeadlock()
			time.Sleep(2 * time.Millisecond)
			var clients []*submission
			for n := range 40 {
				names := []string{"a", "b", "a"}[n%2:][:2]
				clients = append(clients, r.submit(context.Background(), keyedTransfer(fmt.Sprint("order-", n), names...)))
			}
			for _, c := range clients {
				r.mustEnd(c, txn.Commit)
			}
			<-holdsA.done
			<-holdsB.done
			if n := r.lockTimeouts(); n != 0 {
				t.Errorf("%d lock timeouts with %d prepares in flight", n, inFlight)
			}
		})
	}
}

func TestSlowParticipantsCauseNoAbortOrSequentialPrepares(t *testing.T) {
	runWithDriver(t, Config{}, false, func(d participants.Driver) participants.Driver {
		for _, f := range d.(participanttest.Fakes) {
			f.UseLocks(participanttest.Locks{Rows: func(b participants.Branch) []string { return []string{b.TxID.String()} }, Report: true})
		}
		return d
	}, func(r *rig) {
		first, second := r.id(), r.id() // they look like a deadlock: each has one vote and lacks the other
		r.fakes["b"].Script(participanttest.Prepare, first, participanttest.Answer{Delay: 5 * time.Second})
		r.fakes["a"].Script(participanttest.Prepare, second, participanttest.Answer{Delay: 5 * time.Second})
		for _, s := range []*submission{r.submit(context.Background(), transfer(first, "a", "b")), r.submit(context.Background(), transfer(second, "a", "b"))} {
			r.mustEnd(s, txn.Commit)
		}
		if r.preparedSequentially("a", "b") {
			t.Error("slow participants are prepared sequentially")
		}
	})
}

// Two transactions wait at a and b, and each is prepared where the other waits. Both only queue
// behind a third, which waits for the slow participant c.
func TestWaitsBehindASlowTransactionAreNotADeadlock(t *testing.T) {
	rows := map[string]string{}
	runWithDriver(t, Config{}, false, func(d participants.Driver) participants.Driver {
		for _, f := range d.(participanttest.Fakes) {
			f.UseLocks(participanttest.Locks{Rows: func(b participants.Branch) []string { return []string{rows[b.Name()]} }, Report: true})
		}
		return d
	}, func(r *rig) {
		slow, atA, atB := r.id(), r.id(), r.id()
		rows[r.branch(atA, 2).Name()], rows[r.branch(atB, 1).Name()] = "other", "other"
		r.fakes["c"].Script(participanttest.Prepare, slow, participanttest.Answer{Delay: time.Second})
		first := r.submit(context.Background(), transfer(slow, "a", "b", "c"))
		time.Sleep(time.Millisecond)
		for _, s := range []*submission{first, r.submit(context.Background(), transfer(atA, "a", "b")), r.submit(context.Background(), transfer(atB, "a", "b"))} {
			r.mustEnd(s, txn.Commit)
		}
		if !r.fakes["a"].Waited(atA) || !r.fakes["b"].Waited(atB) {
			t.Error("the transactions did not wait for locks")
		}
	})
}

func TestLockTimeoutStartsSequentialPreparesWithoutLockReports(t *testing.T) {
	withHotRow(t, Config{}, false, func(r *rig) {
		holdsA, holdsB := r.submitDeadlock()
		<-holdsA.done
		<-holdsB.done
		timeouts := r.lockTimeouts()
		for _, name := range []string{"a", "b"} {
			r.fakes[name].Script(participanttest.Commit, participanttest.AnyTx, participanttest.Answer{Delay: 20 * time.Millisecond, Stay: true})
		}
		for round := range 60 { // ten seconds, far longer than one lock timeout keeps prepares sequential
			var clients []*submission
			for n := range 8 {
				clients = append(clients, r.submit(context.Background(), keyedTransfer(fmt.Sprint(round, "-", n), "b", "a")))
			}
			for _, c := range clients {
				r.mustEnd(c, txn.Commit)
			}
		}
		if sequential := r.preparedSequentially("a", "b"); timeouts == 0 || r.lockTimeouts() != timeouts || !sequential {
			t.Errorf("%d lock timeouts at first and %d in the end, sequential: %t", timeouts, r.lockTimeouts(), sequential)
		}
	})
}

func TestNewLeaderStartsWithParallelPrepares(t *testing.T) {
	withHotRow(t, Config{}, true, func(r *rig) {
		for range 2 {
			if r.preparedSequentially("a", "b") {
				t.Error("a new leader begins with sequential prepares")
			}
			holdsA, holdsB := r.submitDeadlock()
			r.mustEnd(holdsA, txn.Commit)
			r.mustEnd(holdsB, txn.Abort)
			time.Sleep(100 * time.Millisecond) // the receipts reach the log
			r.depose()
			r.lead()
		}
	})
}
