package fsm

import (
	"bytes"
	"errors"
	"slices"
	"testing"
	"time"

	"github.com/decree-tx/decree/fsm/txn"
)

// stageMembers stages two transactions, the second under a key, and returns the command that commits them.
func (j *journal) stageMembers() txn.CommitBatch {
	j.t.Helper()
	work := []txn.Branch{txn.NewBranch("bank", []byte("work"))}
	first := txn.Stage{ID: idAt(j.now, 1), Branches: work, Timeout: time.Second}
	second := txn.Stage{ID: txn.KeyedID(txn.Owner{}, "order", j.now.Add(time.Millisecond)), Key: "order", Branches: work, Timeout: time.Second}
	j.must(first, second)
	return txn.CommitBatch{ID: txn.BatchID(j.now, 1), Participants: []string{"bank"}, Members: []txn.Member{
		{ID: first.ID}, {ID: second.ID, Results: []txn.BranchResult{{Branch: 1, Result: []byte("41")}}},
	}}
}

func batchJournal(t *testing.T) (*journal, txn.CommitBatch) {
	j := newJournal(t)
	j.must(RaiseLevel{Level: levelBatch})
	return j, j.stageMembers()
}

func checkBatchCommitted(t *testing.T, m *Machine, c txn.CommitBatch) {
	t.Helper()
	batch, ok := m.Transaction(c.ID)
	if !ok || batch.Decision() != txn.Commit {
		t.Fatalf("the batch is %+v", batch)
	}
	for i, result := range []string{"", "41"} {
		tx, _ := m.Transaction(c.Members[i].ID)
		if id, _ := tx.Batch(); id != c.ID || tx.Decision() != txn.Commit || tx.Decided != batch.Decided || string(tx.Result(1)) != result {
			t.Errorf("member %d is %+v with %+v", i+1, tx, tx.Extra)
		}
	}
}

func TestBatchNeedsItsLevel(t *testing.T) {
	j := newJournal(t)
	j.must(RaiseLevel{Level: levelBatch - 1})
	c := j.stageMembers()
	if err := j.apply(c)[0].Err; !errors.Is(err, ErrLevel) {
		t.Errorf("below the level: %v", err)
	}
	j.must(RaiseLevel{Level: levelBatch}, c)
	checkBatchCommitted(t, j.m, c)
}

func TestBatchSurvivesSnapshotsAndTheHistory(t *testing.T) {
	j, r := historyJournal(t)
	defer r.close()
	j.must(RaiseLevel{Level: levelBatch})
	c := j.stageMembers()
	j.must(c)
	check := func() {
		restored := newReplica(t)
		defer restored.close()
		restored.must(restore(restored.m, backupOf(t, j.m)))
		checkBatchCommitted(t, restored.m, c)
	}
	check()
	for _, id := range []txn.TxID{c.ID, c.Members[0].ID, c.Members[1].ID} {
		j.must(txn.Acknowledge{ID: id, Receipts: []txn.BranchReceipt{{Branch: 1, Receipt: txn.Done}}})
	}
	if j.m.HistoryIndex() == 0 {
		t.Fatal("nothing was moved to the history")
	}
	check()
	j.now = j.now.Add(time.Second)
	if err := j.pay("order").Err; !errors.Is(err, txn.ErrKeyReused) {
		t.Errorf("a second run under a member's key: %v", err)
	}
}

func TestWatchReportsEachMemberOfABatchOnce(t *testing.T) {
	j, c := batchJournal(t)
	watches := map[int]*Watch{3: j.m.Watch(nil), 1: j.m.Watch(&c.Members[1].ID)}
	j.must(c, c)
	for n, w := range watches {
		if got := states(t, w, n); !slices.Equal(got, slices.Repeat([]txn.State{txn.Committing}, n)) {
			t.Errorf("got the states %v", got)
		}
		nothing(t, w)
		w.Close()
	}
}

func TestBatchThatCannotCommitChangesNothing(t *testing.T) {
	id := idAt(beginning.Add(time.Second), 3)
	stage := func(names ...string) txn.Stage {
		s := txn.Stage{ID: id, Timeout: time.Second}
		for _, name := range names {
			s.Branches = append(s.Branches, txn.NewBranch(name, nil))
		}
		return s
	}
	for name, tt := range map[string]struct {
		before []Command
		want   error
	}{
		"an unknown member":     {nil, txn.ErrMemberChanged},
		"a tombstone":           {[]Command{txn.Presume{ID: id}}, txn.ErrMemberChanged},
		"an aborted member":     {[]Command{stage("bank"), txn.Decide{ID: id, Decision: txn.Abort, Reason: txn.TimeIsUp}}, txn.ErrMemberChanged},
		"a committed member":    {[]Command{stage("bank"), txn.Decide{ID: id, Decision: txn.Commit}}, txn.ErrMemberChanged},
		"another participant":   {[]Command{stage("shop")}, txn.ErrMemberChanged},
		"one more participant":  {[]Command{stage("bank", "shop")}, txn.ErrMemberChanged},
		"an interactive member": {[]Command{txn.Stage{ID: id, Interactive: true}, txn.Prepare{ID: id, Branches: stage("bank").Branches}}, txn.ErrMemberChanged},
		"an aborted batch":      {[]Command{stage("bank"), txn.Presume{ID: txn.BatchID(beginning, 1)}}, nil},
	} {
		j, c := batchJournal(t)
		c.ID, c.Members = txn.BatchID(beginning, 1), append(c.Members, txn.Member{ID: id})
		for _, command := range tt.before {
			j.must(command)
		}
		before := persist(t, j.m)
		if r := j.apply(c)[0]; !errors.Is(r.Err, tt.want) || r.Members != nil {
			t.Errorf("%s: got %+v, want the error %v", name, r, tt.want)
		}
		if j.m.state.index--; !bytes.Equal(before, persist(t, j.m)) {
			t.Errorf("%s: the state has changed", name)
		}
	}
}

// After a recovery, only an operator may decide the batch or its members (R15).
func TestDoubtTakesBackABatchWithItsMembers(t *testing.T) {
	j, c := batchJournal(t)
	proven := j.m.AppliedIndex()
	j.must(c)
	if n := j.m.Doubt(proven); n != 3 {
		t.Errorf("%d decisions were taken back, want 3", n)
	}
	j.term = 1000
	if err := j.m.Reopen(txn.Restored{Epoch: j.term, Until: j.now.Add(time.Second)}); err != nil {
		t.Fatal(err)
	}
	j.lead()
	another := c
	another.ID = txn.BatchID(j.now.Add(time.Minute), 2)
	if err := j.apply(another)[0].Err; err == nil {
		t.Error("another batch committed members that are in doubt")
	}
	again := newMachine(t)
	if err := restore(again, persist(t, j.m)); err != nil {
		t.Fatal(err)
	}
	checkIndices(t, again)
	for _, id := range []txn.TxID{c.ID, c.Members[0].ID, c.Members[1].ID} {
		tx, _ := again.Transaction(id)
		if _, batched := tx.Batch(); batched || !again.Cluster().Held(tx) {
			t.Errorf("not in doubt: %+v", tx)
		}
	}
}
