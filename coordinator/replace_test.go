package coordinator

// A permanently lost resource is replaced under load, and none of its pending deliveries is dropped. An abort
// needs no action. A commit is either proven by the restored copy or reported as damage. No branch is
// prepared in the old resource and committed in the new one (R7, R9, R10).

import (
	"context"
	"errors"
	"slices"
	"testing"
	"time"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/participanttest"
)

func TestReplaceSettlesEveryPendingDelivery(t *testing.T) {
	run(t, Config{}, func(r *rig) {
		old, restored := r.fakes["b"], participanttest.NewFake()
		old.Script(participanttest.Commit, participanttest.AnyTx, participanttest.Answer{Err: errDown, Fate: participanttest.Dropped, Stay: true})
		old.Script(participanttest.Abort, participanttest.AnyTx, participanttest.Answer{Err: errDown, Fate: participanttest.Dropped, Stay: true})

		lost, proven, refused, slow := r.id(), r.id(), r.id(), r.id()
		r.fakes["a"].Script(participanttest.Prepare, refused, participanttest.Answer{Vote: participants.No("no money")})
		for id, want := range map[txn.TxID]txn.Decision{lost: txn.Commit, proven: txn.Commit, refused: txn.Abort} {
			s := transfer(id, "a", "b")
			s.Wait = WaitDecision
			res, err := r.run(context.Background(), s)
			r.mustDecide(res, err, want)
		}
		old.Script(participanttest.Prepare, slow, participanttest.Answer{Delay: 9 * time.Second})
		undecided := r.submit(context.Background(), transfer(slow, "a", "b"))
		if undecided.answered() {
			t.Fatal("the transaction did not wait for b")
		}

		// The copy was taken before one branch was prepared, and after the other had committed without its
		// acknowledgement reaching the coordinator.
		missed, copied := r.branch(lost, 2), r.branch(proven, 2)
		missed.Epoch, copied.Epoch = r.epoch, r.epoch
		restored.Stage(missed)
		restored.Lose(missed)
		restored.Stage(copied)
		if err := restored.Commit(context.Background(), copied); err != nil {
			t.Fatal(err)
		}

		damaged, err := r.c.Replace(context.Background(), "b", func(ctx context.Context) error {
			var busy *BusyError
			if _, err := r.run(ctx, transfer(r.id(), "a", "b")); !errors.As(err, &busy) {
				t.Errorf("a new transaction during the replacement: got %v, want a BusyError", err)
			}
			if tx := r.stored(slow); tx.Decision() != txn.Abort {
				t.Errorf("the resource is replaced under a transaction that is %s", tx.State)
			}
			if _, err := r.c.Replace(ctx, "b", nil); !errors.As(err, &busy) {
				t.Errorf("a concurrent Replace: got %v, want a BusyError", err)
			}
			r.fakes["b"] = restored
			r.register("b", 2)
			return nil
		})
		if err != nil || !slices.Equal(damaged, []txn.TxID{lost}) {
			t.Errorf("the damaged transactions are %v, %v; want %s", damaged, err, lost)
		}
		for id, want := range map[txn.TxID]txn.Receipt{lost: txn.HeuristicAbort, proven: txn.ReceiptNone, refused: txn.ReceiptNone, slow: txn.ReceiptNone} {
			if tx := r.stored(id); !tx.State.Finished() || tx.Damage() != want {
				t.Errorf("%s is %s, damage %s; want %s", id, tx.State, tx.Damage(), want)
			}
		}
		r.mustEnd(undecided, txn.Abort)

		again := r.id()
		r.mustRun(transfer(again, "a", "b"), txn.Commit)
		if at := restored.State(r.branch(again, 2)); at != participants.StatusCommitted {
			t.Errorf("the new resource has a new transaction as %s", at)
		}
		old.Close()
	})
}

// If the new registration is rejected, nothing changes and new transactions are admitted again.
func TestFailedReplaceReopensAdmission(t *testing.T) {
	run(t, Config{}, func(r *rig) {
		if _, err := r.c.Replace(context.Background(), "b", func(context.Context) error { return errDown }); !errors.Is(err, errDown) {
			t.Errorf("Replace returned %v", err)
		}
		r.mustRun(transfer(r.id(), "a", "b"), txn.Commit)
	})
}
