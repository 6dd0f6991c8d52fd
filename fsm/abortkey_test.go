package fsm

import (
	"errors"
	"testing"
	"time"

	"github.com/decree-tx/decree/fsm/txn"
)

func TestAbortedKeyIsEnforcedByTheStateMachine(t *testing.T) {
	j := newJournal(t)
	j.must(PutParticipant{Participant: Participant{Name: "bank", Driver: "sim"}})
	at := j.now
	nextID := func() txn.TxID {
		at = at.Add(time.Millisecond)
		return txn.KeyedID(txn.Owner{}, "order-1", at)
	}
	abort := func() txn.Stage {
		return txn.Stage{ID: nextID(), Key: "order-1", Abort: txn.Reason{Code: txn.ReasonClient}}
	}
	order := func() txn.Stage {
		return txn.Stage{ID: nextID(), Key: "order-1", Branches: []txn.Branch{txn.NewBranch("bank", nil)}}
	}
	rejects := func(c Command, want error) {
		t.Helper()
		if err := j.apply(c)[0].Err; !errors.Is(err, want) {
			t.Errorf("%+v: got %v, want %v", c, err, want)
		}
	}

	j.must(RaiseLevel{Level: levelAbortKey - 1})
	rejects(abort(), ErrLevel)
	j.must(RaiseLevel{Level: levelAbortKey})
	first := order()
	j.must(first)
	rejects(abort(), txn.ErrKeyHeld)
	j.must(txn.Decide{ID: first.ID, Decision: txn.Abort, Reason: txn.TimeIsUp})
	delayed := order()
	j.must(abort())
	for _, c := range []txn.Stage{delayed, order(), {ID: nextID(), Key: "order-1", Interactive: true}} {
		rejects(c, txn.ErrKeyHeld)
	}

	restored := newMachine(t)
	if err := restore(restored, persist(t, j.m)); err != nil {
		t.Fatal(err)
	}
	runs := restored.Runs("order-1")
	if len(runs) != 2 || !runs[0].AbortsKey() || runs[0].State != txn.Aborted || runs[0].Check() != nil {
		t.Errorf("the snapshot has the runs %+v", runs)
	}
}
