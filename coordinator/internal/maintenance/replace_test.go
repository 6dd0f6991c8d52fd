//test:race

package maintenance_test

import (
	"context"
	"errors"
	"slices"
	"testing"
	"time"

	"github.com/decree-tx/decree/coordinator"
	ct "github.com/decree-tx/decree/coordinator/internal/coordinatortest"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/participanttest"
)

// A permanently lost resource is replaced under load, and none of its pending deliveries is dropped. An abort
// needs no action. A commit is either proven by the restored copy or reported as damage. No branch is
// prepared in the old resource and committed in the new one (R7, R9, R10).

func TestReplaceSettlesEveryPendingDelivery(t *testing.T) {
	ct.Run(t, coordinator.Config{}, func(r *ct.Rig) {
		old, restored := r.Fakes["b"], participanttest.NewFake()
		old.Script(participanttest.Commit, participanttest.AnyTx, participanttest.Answer{Err: ct.ErrDown, Fate: participanttest.Dropped, Stay: true})
		old.Script(participanttest.Abort, participanttest.AnyTx, participanttest.Answer{Err: ct.ErrDown, Fate: participanttest.Dropped, Stay: true})

		lost, proven, refused, slow := r.NewID(), r.NewID(), r.NewID(), r.NewID()
		r.Fakes["a"].Script(participanttest.Prepare, refused, participanttest.Answer{Vote: participants.No("no money")})
		for id, want := range map[txn.TxID]txn.Decision{lost: txn.Commit, proven: txn.Commit, refused: txn.Abort} {
			s := ct.Transfer(id, "a", "b")
			s.Wait = coordinator.WaitDecision
			res, err := r.Run(context.Background(), s)
			r.MustDecide(res, err, want)
		}
		old.Script(participanttest.Prepare, slow, participanttest.Answer{Delay: 9 * time.Second})
		undecided := r.Submit(context.Background(), ct.Transfer(slow, "a", "b"))
		if undecided.Answered() {
			t.Fatal("the transaction did not wait for b")
		}

		// The copy was taken before one branch was prepared, and after the other had committed without its
		// acknowledgement reaching the coordinator.
		missed, copied := r.Branch(lost, 2), r.Branch(proven, 2)
		missed.Epoch, copied.Epoch = r.Epoch, r.Epoch
		restored.Stage(missed)
		restored.Lose(missed)
		restored.Stage(copied)
		if err := restored.Commit(context.Background(), copied); err != nil {
			t.Fatal(err)
		}

		damaged, err := r.Coordinator.Replace(context.Background(), "b", func(ctx context.Context) error {
			var busy *coordinator.BusyError
			if _, err := r.Run(ctx, ct.Transfer(r.NewID(), "a", "b")); !errors.As(err, &busy) {
				t.Errorf("a new transaction during the replacement: got %v, want a BusyError", err)
			}
			if tx := r.Stored(slow); tx.Decision() != txn.Abort {
				t.Errorf("the resource is replaced under a transaction that is %s", tx.State)
			}
			if _, err := r.Coordinator.Replace(ctx, "b", nil); !errors.As(err, &busy) {
				t.Errorf("a concurrent Replace: got %v, want a BusyError", err)
			}
			r.Fakes["b"] = restored
			r.Register("b", 2)
			return nil
		})
		if err != nil || !slices.Equal(damaged, []txn.TxID{lost}) {
			t.Errorf("the damaged transactions are %v, %v; want %s", damaged, err, lost)
		}
		for id, want := range map[txn.TxID]txn.Receipt{lost: txn.HeuristicAbort, proven: txn.ReceiptNone, refused: txn.ReceiptNone, slow: txn.ReceiptNone} {
			if tx := r.Stored(id); !tx.State.Finished() || tx.Damage() != want {
				t.Errorf("%s is %s, damage %s; want %s", id, tx.State, tx.Damage(), want)
			}
		}
		r.MustEnd(undecided, txn.Abort)

		again := r.NewID()
		r.MustRun(ct.Transfer(again, "a", "b"), txn.Commit)
		if at := restored.State(r.Branch(again, 2)); at != participants.StatusCommitted {
			t.Errorf("the new resource has a new transaction as %s", at)
		}
		old.Close()
	})
}

// If the new registration is rejected, nothing changes and new transactions are admitted again.
func TestFailedReplaceReopensAdmission(t *testing.T) {
	ct.Run(t, coordinator.Config{}, func(r *ct.Rig) {
		if _, err := r.Coordinator.Replace(context.Background(), "b", func(context.Context) error { return ct.ErrDown }); !errors.Is(err, ct.ErrDown) {
			t.Errorf("Replace returned %v", err)
		}
		r.MustRun(ct.Transfer(r.NewID(), "a", "b"), txn.Commit)
	})
}
