//go:build !race

package node

// The race detector changes what the code allocates, so this file is not built with it.

import (
	"context"
	"runtime"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/decree-tx/decree/coordinator"
	"github.com/decree-tx/decree/fsm"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

// maxWaitingBytes limits the leader's live heap for each transaction that waits for a participant, including
// its waiting client.
const maxWaitingBytes = 4096

// Transactions that wait for an unresponsive participant use little memory and no goroutines (R14).
func TestWaitingTransactionsAreSmall(t *testing.T) {
	tier.From(t, tier.CI)
	synctest.Test(t, func(t *testing.T) {
		leader := startBench(t, 1, true)
		r := participants.Registration{Name: "unresponsive", Driver: "unresponsive", Config: []byte("{}")}
		if _, err := leader.PutParticipant(context.Background(), fsm.Operator{}, r); err != nil {
			t.Fatal(err)
		}
		const n = 10000
		var pending sync.WaitGroup
		pending.Add(n)
		waiters := make([]coordinator.Waiter, n)
		preallocateGoroutines(2 * n)
		heap, goroutines := settledHeap(), runtime.NumGoroutine()
		for i := range waiters {
			err := leader.Coordinator.SubmitAsync(coordinator.Submission{
				ID: newID(), Wait: coordinator.WaitDecision, Timeout: time.Hour,
				Branches: []txn.Branch{txn.NewBranch("a", payloadOf(i)), txn.NewBranch("unresponsive", payloadOf(i))},
			}, &waiters[i], answered(pending.Done))
			if err != nil {
				t.Fatal(err)
			}
		}
		time.Sleep(time.Minute) // those that wait for admission are staged late
		awaitStaged(t, leader, n)
		bytes := (settledHeap() - heap) / n
		more := runtime.NumGoroutine() - goroutines
		t.Logf("%d bytes per waiting transaction, and %d goroutines for all", bytes, more)
		if bytes > maxWaitingBytes {
			t.Errorf("%d bytes per waiting transaction, want at most %d", bytes, maxWaitingBytes)
		}
		if more > n/20 {
			t.Errorf("%d goroutines for %d waiting transactions", more, n)
		}
		for i := range waiters {
			leader.Coordinator.StopWaiting(&waiters[i], context.Canceled)
		}
		pending.Wait()
	})
}

type answered func()

func (a answered) Answered(coordinator.Result, error) { a() }

func payloadOf(i int) []byte {
	p := make([]byte, 100)
	p[0], p[1] = byte(i), byte(i>>8)
	return p
}

// preallocateGoroutines keeps goroutine records out of the measurement. The runtime reuses them but never frees
// them, and in virtual time the timers of all transactions start their goroutines at once.
func preallocateGoroutines(n int) {
	var all sync.WaitGroup
	for range n {
		all.Go(func() { time.Sleep(time.Nanosecond) })
	}
	all.Wait()
}

func settledHeap() int {
	synctest.Wait()
	runtime.GC()
	runtime.GC()
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	return int(m.HeapAlloc)
}

func awaitStaged(t *testing.T, leader *Node, n int) {
	t.Helper()
	poll.Until(t, "all transactions to be staged", func() bool {
		open := 0
		leader.Machine.Open(func(*txn.Transaction) bool { open++; return true })
		return open == n
	})
}
