package participanttest

import (
	"context"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
)

func payloadRows(b participants.Branch) []string { return strings.Fields(string(b.Payload)) }

// startPrepare returns once the prepare has voted or is waiting.
func startPrepare(ctx context.Context, p participants.Participant, rows string) (participants.Branch, chan participants.Vote) {
	b, voted := fakeBranch(), make(chan participants.Vote, 1)
	b.Payload = []byte(rows)
	go func() { v, _ := p.Prepare(ctx, b); voted <- v }()
	synctest.Wait()
	return b, voted
}

func TestLocksAreGrantedInOrderOfArrival(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := NewFake()
		f.UseLocks(Locks{Rows: payloadRows, Timeout: time.Second})
		ctx, cancel := context.WithCancel(t.Context())
		holder, _ := startPrepare(t.Context(), f, "a")
		startPrepare(ctx, f, "b a")
		aborted, _ := startPrepare(t.Context(), f, "a")
		next, nextVote := startPrepare(t.Context(), f, "a b")
		_, lastVote := startPrepare(t.Context(), f, "a")
		cancel()
		f.Abort(t.Context(), aborted) // the votes show its effect
		f.Commit(t.Context(), holder)
		if v := <-nextVote; v != participants.Yes() {
			t.Errorf("the next in the queue voted %v", v)
		}
		if v := <-lastVote; v != participants.Conflict(LockTimeout) || f.LockTimeouts() != 1 {
			t.Errorf("the last in the queue voted %v, with %d timeouts in all", v, f.LockTimeouts())
		}
		if f.Waited(holder.TxID) || !f.Waited(next.TxID) || len(f.Waiting()) > 0 {
			t.Errorf("holder waited: %t, next waited: %t, still waiting: %v", f.Waited(holder.TxID), f.Waited(next.TxID), f.Waiting())
		}
		f.Verify(t)
	})
}

func TestLockWaitsListsOnlyItsOwnPrepares(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fakes := Fakes{"reports": NewFake(), "silent": NewFake()}
		fakes["reports"].UseLocks(Locks{Rows: payloadRows, Report: true})
		open := func(name string) participants.Participant {
			p, err := fakes.Open(t.Context(), participants.Registration{Name: name}, hclog.NewNullLogger())
			if err != nil {
				t.Fatal(err)
			}
			return p
		}
		if _, ok := open("silent").(participants.LockReporter); ok {
			t.Error("a fake reports lock waits by default")
		}
		mine, other := open("reports"), open("reports")
		startPrepare(t.Context(), other, "a")
		blocker, _ := startPrepare(t.Context(), other, "b a")
		waiter, _ := startPrepare(t.Context(), mine, "b")
		waits, err := mine.(participants.LockReporter).LockWaits(t.Context())
		if err != nil || len(waits) != 1 || waits[0].TxID != waiter.TxID || !slices.Equal(waits[0].Blockers, []txn.TxID{blocker.TxID}) {
			t.Errorf("lock waits: %v, %v", waits, err)
		}
	})
}
