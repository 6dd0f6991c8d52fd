package sqldriver

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/decree-tx/decree/participants"
)

func TestWaitOfAReusedSessionIsNotReported(t *testing.T) {
	var prepares Prepares
	first, second := prepares.Begin(participants.Branch{Number: 1}), prepares.Begin(participants.Branch{Number: 2})
	waiting, gate := map[uint64][]uint64{7: nil}, NewGate(4)
	first.Running(7)
	snapshot := prepares.Snapshot()
	first.Working()
	second.Running(7) // the server sees this one wait
	second.Working()
	first.Running(7)
	if waits := snapshot.LockWaits(waiting, gate, 0); len(waits) != 0 {
		t.Errorf("reported %v", waits)
	}
	if waits := prepares.Snapshot().LockWaits(waiting, gate, 0); len(waits) != 1 || waits[0].Number != 1 {
		t.Errorf("the next report has %v", waits)
	}
}

func TestGateIsFairAndRecoversItsSize(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		gate := NewGate(3)
		gate.Limit(0)
		if !gate.TryEnter() || gate.TryEnter() {
			t.Fatal("a lowered gate must admit exactly one")
		}
		ctx, cancel := context.WithCancel(t.Context())
		entered := make(chan int, 3)
		for i, ctx := range []context.Context{ctx, t.Context(), t.Context()} {
			go func() {
				if gate.Enter(ctx) {
					entered <- i
				}
			}()
			synctest.Wait()
		}
		cancel()
		synctest.Wait()
		gate.Leave()
		if first, second := <-entered, <-entered; first != 1 || second != 2 {
			t.Errorf("entered in the order %d, %d", first, second)
		}
		time.Sleep(time.Minute)
		if inUse, limit := gate.Load(); inUse != 2 || limit != 3 {
			t.Errorf("%d of %d are in use, want 2 of 3", inUse, limit)
		}
	})
}
