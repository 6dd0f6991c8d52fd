package fsm

import (
	"maps"
	"testing"
	"time"

	"github.com/decree-tx/decree/fsm/txn"
)

func TestLastRunsHasTheLatestRunOfEachOwner(t *testing.T) {
	j := newJournal(t)
	j.must(put("bank"))
	j.must(RaiseLevel{Level: levelKey})
	want := map[txn.Owner]txn.TxID{}
	for _, name := range []string{"", "client/web", "client/shop"} {
		owner := txn.OwnerOf(name)
		for i, key := range []string{"order", "order", "other"} {
			id := txn.KeyedID(owner, key, j.now.Add(time.Duration(i)*time.Millisecond))
			j.must(txn.Stage{ID: id, Branches: []txn.Branch{txn.NewBranch("bank", nil)}, Timeout: time.Second, Owner: owner, Key: key},
				txn.Decide{ID: id, Decision: txn.Abort, Reason: txn.TimeIsUp})
			if owner.Known() { // finished and unfinished runs are both found
				j.must(txn.Acknowledge{ID: id, Receipts: []txn.BranchReceipt{{Branch: 1, Receipt: txn.Done}}})
			}
			if key == "order" {
				want[owner] = id
			}
		}
	}
	runs := j.m.LastRuns("order")
	got := map[txn.Owner]txn.TxID{}
	for _, run := range runs {
		got[run.Owner] = run.ID
	}
	if len(runs) != len(want) || !maps.Equal(got, want) {
		t.Errorf("got %d runs, %v; want %v", len(runs), got, want)
	}
	if runs := j.m.LastRuns("unused"); len(runs) != 0 {
		t.Errorf("an unused key has %d runs", len(runs))
	}
}
