package fsm

import (
	"runtime"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"github.com/decree-tx/decree/fsm/txn"
)

// heap returns the live bytes and objects after a garbage collection.
func heap() (bytes, objects int) {
	runtime.GC()
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	return int(m.HeapAlloc), int(m.HeapObjects)
}

// transactions makes the three entries of n transactions, unapplied.
func (j *journal) transactions(t testing.TB, first, n int) []*raft.Log {
	t.Helper()
	var stage, decide, acknowledge []Command
	for i := range n {
		id := idAt(j.now, first+i)
		stage = append(stage, txn.Stage{ID: id, Timeout: time.Second,
			Branches: []txn.Branch{txn.NewBranch("bank", make([]byte, 100)), txn.NewBranch("shop", make([]byte, 100))}})
		decide = append(decide, txn.Decide{ID: id, Decision: txn.Commit})
		acknowledge = append(acknowledge, txn.Acknowledge{ID: id, Receipts: []txn.BranchReceipt{{Branch: 1, Receipt: txn.Done}, {Branch: 2, Receipt: txn.Done}}})
	}
	var logs []*raft.Log
	for _, commands := range [][]Command{stage, decide, acknowledge} {
		data, err := Encode(Entry{Header: j.header(), Commands: commands})
		if err != nil {
			t.Fatal(err)
		}
		j.index++
		logs = append(logs, &raft.Log{Index: j.index, Term: j.term, Type: raft.LogCommand, Data: data})
	}
	return logs
}
