package fsm

import (
	"errors"
	"testing"
	"time"

	"github.com/decree-tx/decree/fsm/txn"
)

// withService returns a journal at a level, and a branch of its service "mail".
func withService(t *testing.T, level Level) (*journal, txn.Branch) {
	j, mail := newJournal(t), put("mail")
	mail.Participant.Mode = txn.WithPayload
	j.must(RaiseLevel{Level: level}, mail)
	b := txn.NewBranch("mail", []byte("to ann"))
	b.Mode, b.Journaled = txn.WithPayload, true
	return j, b
}

// damage commits a transaction whose only branch reports a hazard.
func (j *journal) damage(id txn.TxID, b txn.Branch) *txn.Transaction {
	j.t.Helper()
	return j.must(
		txn.Stage{ID: id, Branches: []txn.Branch{b}, Timeout: time.Second},
		txn.Decide{ID: id, Decision: txn.Commit},
		txn.Acknowledge{ID: id, Receipts: []txn.BranchReceipt{{Branch: 1, Receipt: txn.HeuristicHazard}}},
	).Transaction
}

// restart replaces the machine with one that has read its snapshot.
func (j *journal) restart() {
	j.t.Helper()
	m := newMachine(j.t)
	if err := restore(m, persist(j.t, j.m)); err != nil {
		j.t.Fatalf("restore: %v", err)
	}
	j.m = m
}

func TestDamagedPayloadSurvivesSnapshotsUntilItIsDeliveredOrResolved(t *testing.T) {
	j, b := withService(t, levelResend)
	b.Resendable = true
	resent, resolved := idAt(j.now, 1), idAt(j.now, 2)
	j.damage(resent, b)
	j.damage(resolved, b)
	j.restart()
	if n := j.m.DamagedBytes("mail"); n != 2*len(b.Payload) {
		t.Errorf("%d bytes are kept", n)
	}
	if err := j.apply(txn.Resend{ID: resent, Branch: 1, Replaces: 1})[0].Err; !errors.Is(err, txn.ErrRecordChanged) {
		t.Errorf("a resend that has not seen the record got %v", err)
	}
	j.must(txn.Resend{ID: resent, Branch: 1, Record: "new key"})
	j.restart()
	tx, _ := j.m.Transaction(resent)
	if got := tx.Branches[0]; tx.State != txn.Committing || tx.Troubled() || string(got.Payload) != "to ann" || got.Record != "new key" || got.Resends != 1 {
		t.Errorf("after the resend: %+v", tx)
	}
	for _, c := range []Command{
		txn.Acknowledge{ID: resent, Receipts: []txn.BranchReceipt{{Branch: 1, Receipt: txn.Done}}},
		txn.Resolve{ID: resolved, Branch: 1, As: txn.Commit},
	} {
		if tx := j.must(c).Transaction; tx.State != txn.Committed || tx.Branches[0].Payload != nil {
			t.Errorf("after %T: %+v", c, tx)
		}
	}
	if n := j.m.DamagedBytes("mail"); n != 0 {
		t.Errorf("%d bytes are still kept", n)
	}
}

func TestResendNeedsItsParticipant(t *testing.T) {
	j, b := withService(t, levelResend)
	b.Resendable = true
	id := j.damage(idAt(j.now, 1), b).ID
	j.must(DeleteParticipant{Name: "mail"})
	if err := j.apply(txn.Resend{ID: id, Branch: 1})[0].Err; !errors.Is(err, ErrUnknownParticipant) {
		t.Errorf("got %v", err)
	}
}

// An older node drops the payload and cannot read the new fields, and all nodes must have the same state.
func TestOlderLevelDropsADamagedPayloadAndRejectsTheNewFields(t *testing.T) {
	j, b := withService(t, levelBlock)
	id := idAt(j.now, 1)
	if tx := j.damage(id, b); tx.Branches[0].Payload != nil {
		t.Errorf("got %+v", tx)
	}
	last, resendable := b, b
	last.Last, resendable.Resendable = true, true
	for _, c := range []Command{
		txn.Resend{ID: id, Branch: 1},
		txn.Stage{ID: id, Branches: []txn.Branch{last}},
		txn.Enlist{ID: id, Branch: resendable},
		txn.Prepare{ID: id, Branches: []txn.Branch{resendable}},
		txn.Decide{ID: id, Decision: txn.Abort, Reason: txn.Reason{Code: txn.ReasonVote, Values: "{}"}},
	} {
		if err := j.apply(c)[0].Err; !errors.Is(err, ErrLevel) {
			t.Errorf("%T got %v", c, err)
		}
	}
}

func TestFinalAbortKeepsItsKeyAndValuesThroughASnapshot(t *testing.T) {
	j, b := withService(t, levelResend)
	b.Last = true
	run := func() txn.Stage {
		j.now = j.now.Add(time.Second)
		return txn.Stage{ID: txn.KeyedID(txn.Owner{}, "order", j.now), Key: "order", Branches: []txn.Branch{b}, Timeout: time.Second}
	}
	why := txn.Reason{Code: txn.ReasonTimeout, Values: `{"code":51}`}
	unsent := run()
	j.must(unsent, txn.Decide{ID: unsent.ID, Decision: txn.Abort, Reason: why})
	sent := run()
	j.must(sent, txn.SaveRecord{ID: sent.ID, Branch: 1, Record: "sent"}, txn.Decide{ID: sent.ID, Decision: txn.Abort, Reason: why})
	j.restart()
	why.Final = true
	if tx, _ := j.m.Transaction(sent.ID); tx.Reason != why {
		t.Errorf("the reason is %+v", tx.Reason)
	}
	if err := j.apply(run())[0].Err; !errors.Is(err, txn.ErrKeyHeld) {
		t.Errorf("a third run got %v", err)
	}
}
