package fsm

import (
	"bytes"
	"errors"
	"io"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/decree-tx/decree/fsm/internal/history"
)

// withHole returns a replica with the journal's state, whose store claims to have the last 100
// transactions but lacks them. The error that stops the replica is stored in halted.
func withHole(t *testing.T, level Level) (j *journal, damaged *replica, halted *atomic.Pointer[error]) {
	j, healthy := historyJournal(t)
	t.Cleanup(healthy.close)
	j.must(RaiseLevel{Level: level})
	j.payMany("early", 20)
	damaged, halted = newReplica(t), new(atomic.Pointer[error])
	t.Cleanup(damaged.close)
	damaged.m.halt = func(err error) { halted.Store(&err) }
	damaged.m.ApplyBatch(j.logs)
	j.payMany("late", 100)
	damaged.snapshot = persist(t, j.m)
	damaged.must(damaged.m.store().Put(nil, j.m.HistoryIndex()))
	damaged.must(restore(damaged.m, damaged.snapshot))
	return j, damaged, halted
}

func wantStopped(t *testing.T, halted *atomic.Pointer[error]) {
	t.Helper()
	if err := halted.Load(); err == nil || !strings.Contains((*err).Error(), "20 transactions") || !strings.Contains((*err).Error(), "replace this node") {
		t.Fatalf("the node has not stopped with the count and the remedy: %v", err)
	}
}

func TestTheScrubStopsANodeThatLacksTransactions(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		_, r, halted := withHole(t, levelChecksums)
		r.must(r.m.store().Sync())
		r.close()
		r.m = New(Options{Halt: r.m.halt})
		r.must(r.m.OpenHistory(HistoryOptions{FS: r.fs, Dir: r.dir, Scrub: true}))
		r.must(restore(r.m, r.snapshot))
		time.Sleep(time.Minute)
		wantStopped(t, halted)
		r.close()
		if err := newMachine(t).OpenHistory(HistoryOptions{FS: r.fs, Dir: r.dir}); err == nil || !strings.Contains(err.Error(), "replace this node") {
			t.Errorf("the next start: %v", err)
		}
	})
}

func TestADamagedHistoryDoesNotSpread(t *testing.T) {
	t.Run("into a backup", func(t *testing.T) {
		_, r, halted := withHole(t, levelChecksums)
		state, err := r.m.Copy()
		r.must(err)
		var backup bytes.Buffer
		if err := state.WriteSnapshot(&backup); !errors.Is(err, history.ErrMismatch) {
			t.Errorf("the backup ended with %v", err)
		}
		wantStopped(t, halted)

		backup.Write(make([]byte, 8)) // the end of the stream, as if the sender had not noticed
		if _, err := InspectBackup(bytes.NewReader(backup.Bytes())); !errors.Is(err, history.ErrMismatch) {
			t.Errorf("inspect: %v", err)
		}
		restored := newReplica(t)
		defer restored.close()
		if err := restore(restored.m, backup.Bytes()); !errors.Is(err, history.ErrMismatch) {
			t.Errorf("restore: %v", err)
		}
	})
	t.Run("to a new node", func(t *testing.T) {
		_, r, halted := withHole(t, levelChecksums)
		if err := r.m.SendHistory(io.Discard, r.snapshot, 0); !errors.Is(err, history.ErrMismatch) {
			t.Errorf("the transfer ended with %v", err)
		}
		wantStopped(t, halted)
	})
	t.Run("to a follower that was away", func(t *testing.T) {
		j, r, _ := withHole(t, levelChecksums)
		follower := newReplica(t)
		defer follower.close()
		follower.m.ApplyBatch(j.logs[:len(j.logs)-1])
		if err := follower.m.ReceiveHistory(r.transferTo(follower)); !errors.Is(err, history.ErrMismatch) || follower.m.store().Index() == j.m.HistoryIndex() {
			t.Errorf("the follower took the transfer: %v", err)
		}
	})
	t.Run("into a recovered cluster", func(t *testing.T) {
		_, r, _ := withHole(t, levelChecksums)
		if err := r.m.ForkHistory("fork"); !errors.Is(err, history.ErrMismatch) {
			t.Errorf("the fork ended with %v", err)
		}
	})
}

func TestInspectSaysWhichPartOfAHistoryIsVerified(t *testing.T) {
	j, damaged, _ := withHole(t, levelFailover)
	check := func(m *Machine, want HistoryCheck) {
		t.Helper()
		if found, err := InspectBackup(bytes.NewReader(backupOf(t, m))); err != nil || found.History != want {
			t.Errorf("got %+v, %v; want %+v", found.History, err, want)
		}
	}
	check(damaged.m, HistoryCheck{Unverified: 20, Missing: 100})
	check(j.m, HistoryCheck{Unverified: 120})
	j.must(RaiseLevel{Level: levelChecksums})
	j.pay("after the upgrade")
	check(j.m, HistoryCheck{Verified: 1, Unverified: 120})
}
