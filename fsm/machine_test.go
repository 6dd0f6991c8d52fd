package fsm

import (
	"bytes"
	"errors"
	"io"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"github.com/decree-tx/decree/fsm/txn"
)

// The error names the entry and its term, and says what to do. Nothing is applied or saved
// afterwards (R12).
func TestUnreadableEntryStopsTheNode(t *testing.T) {
	newer := []byte{0x08, 100} // version 100
	for name, c := range map[string]struct {
		data []byte
		want []string
	}{
		"a newer version": {newer, []string{"log entry 3 of term 1", "too old for entry version 100", "upgrade decree"}},
		"no entry":        {[]byte("garbage"), []string{"log entry 3 of term 1", "cannot decode", "replace this node"}},
		"an empty entry":  {nil, []string{"log entry 3 of term 1", "no version", "replace this node"}},
	} {
		j := newJournal(t)
		var halted error
		j.m.halt = func(err error) { halted = err }
		answer := j.m.Apply(j.log(raft.LogCommand, c.data)).(Applied)
		if halted == nil || answer.Err != halted || answer.Index != 3 {
			t.Fatalf("%s: halted with %v, answered %+v", name, halted, answer)
		}
		for _, want := range c.want {
			if !strings.Contains(halted.Error(), want) {
				t.Errorf("%s: %q does not say %q", name, halted, want)
			}
		}
		if after := j.write(j.header(), put("taxi")); after.Err != halted {
			t.Errorf("%s: continued with %+v", name, after)
		}
		if _, err := j.m.Snapshot(); err != halted {
			t.Errorf("%s: a snapshot that lacks the entry was taken: %v", name, err)
		}
		if _, ok := j.m.Participant("taxi"); ok || j.m.AppliedIndex() != 2 {
			t.Errorf("%s: applied up to %d", name, j.m.AppliedIndex())
		}
	}
}

func TestDefaultHaltPanics(t *testing.T) {
	defer func() {
		if r := recover(); r == nil {
			t.Error("the state machine did not stop")
		}
	}()
	New(Options{}).Apply(&raft.Log{Index: 1, Term: 1, Type: raft.LogCommand, Data: []byte("garbage")})
}

// A log index that does not increase stops the node (R12).
func TestAnEntryIsAppliedOnce(t *testing.T) {
	j := newJournal(t)
	var halted error
	j.m.halt = func(err error) { halted = err }
	j.m.Apply(j.logs[1])
	if halted == nil || !strings.Contains(halted.Error(), "already applied") {
		t.Errorf("halted with %v", halted)
	}
}

// A whole entry is rejected if it has another epoch (R3), or if its epoch differs from its Raft
// term. A deposed leader can cause the latter; see "Two guards against a deposed leader" in
// DESIGN.md.
func TestStaleEpochsChangeNothing(t *testing.T) {
	j := newJournal(t)
	j.lead()
	stage := txn.Stage{ID: idAt(j.now, 1), Branches: []txn.Branch{txn.NewBranch("bank", nil)}, Timeout: time.Second}
	later := txn.Header{Time: j.now.Add(time.Hour), Horizon: j.now}
	with := func(epoch uint64) txn.Header { later.Epoch = epoch; return later }

	for name, c := range map[string]struct {
		term    uint64
		header  txn.Header
		command Command
	}{
		"the leader before":                  {1, with(1), stage},
		"the leader before, under this term": {2, with(1), stage},
		"this leader, under the next term":   {3, with(2), stage},
		"one that has not opened its epoch":  {3, with(3), stage},
		"an old epoch entry":                 {1, with(1), Lead{Node: "n", Cluster: "c"}},
		"the same epoch entry":               {2, with(2), Lead{Node: "n", Cluster: "c"}},
		"an epoch entry under another term":  {3, with(4), Lead{Node: "n", Cluster: "c"}},
	} {
		before, refused := persist(t, j.m), j.m.Stats().Refused
		j.term = c.term
		out := j.write(c.header, c.command)
		if !errors.Is(out.Err, txn.ErrStaleEpoch) || out.Results != nil || out.Index != j.index {
			t.Errorf("%s: %+v", name, out)
		}
		if j.m.AppliedIndex() != j.index || j.m.Stats().Refused != refused+1 {
			t.Errorf("%s: applied %d of %d, refused %d", name, j.m.AppliedIndex(), j.index, j.m.Stats().Refused)
		}
		j.m.state.index-- // the only thing that may have changed
		if !bytes.Equal(persist(t, j.m), before) {
			t.Errorf("%s: something changed", name)
		}
		j.m.state.index++
	}
	j.term = 2
	j.must(stage)
}

// The id by which participants know the cluster never changes.
func TestFirstLeaderSetsClusterID(t *testing.T) {
	m := newMachine(t)
	if m.ClusterID() != "" {
		t.Errorf("%q before there was a leader", m.ClusterID())
	}
	j := newJournal(t)
	j.lead()
	if j.m.ClusterID() != "cluster-1" || j.m.Cluster().Epoch != 2 {
		t.Errorf("cluster %q, epoch %d", j.m.ClusterID(), j.m.Cluster().Epoch)
	}
}

// Raft includes configuration entries in a batch, and expects a result for every entry.
func TestApplyBatchReturnsAResultForEachEntry(t *testing.T) {
	j := newJournal(t)
	entry, err := Encode(Entry{Header: j.header(), Commands: []Command{put("taxi")}})
	if err != nil {
		t.Fatal(err)
	}
	logs := []*raft.Log{j.log(raft.LogConfiguration, []byte("servers")), j.log(raft.LogCommand, entry), j.log(raft.LogConfiguration, nil)}
	answers := j.m.ApplyBatch(logs)
	if len(answers) != len(logs) {
		t.Fatalf("%d answers to %d entries", len(answers), len(logs))
	}
	for i, a := range answers {
		if a := a.(Applied); a.Index != logs[i].Index || a.Err != nil || len(a.Results) != i%2 {
			t.Errorf("entry %d answered %+v", logs[i].Index, a)
		}
	}
	if j.m.AppliedIndex() != logs[2].Index {
		t.Errorf("applied %d", j.m.AppliedIndex())
	}
}

// Commands run in order, a rejected command does not affect the others, and a second decision
// returns the first (R1).
func TestCommandsOfOneEntrySeeEachOther(t *testing.T) {
	j := newJournal(t)
	id, other := idAt(j.now, 1), idAt(j.now, 2)
	r := j.apply(
		txn.Stage{ID: id, Branches: []txn.Branch{txn.NewBranch("bank", nil)}, Timeout: time.Second},
		txn.Decide{ID: other, Decision: txn.Commit},
		txn.Decide{ID: id, Decision: txn.Commit},
		txn.Decide{ID: id, Decision: txn.Abort, Reason: txn.Reason{Code: txn.ReasonTimeout}},
	)
	if r[0].Err != nil || r[0].Transaction.State != txn.Preparing || len(r[0].Due) != 1 {
		t.Errorf("staged: %+v", r[0])
	}
	if !errors.Is(r[1].Err, txn.ErrUnknown) || r[1].Transaction != nil {
		t.Errorf("decided of an unknown transaction: %+v", r[1])
	}
	if r[2].Err != nil || r[2].Transaction.State != txn.Committing || r[2].Transaction.Decided.Index != j.index {
		t.Errorf("decided: %+v", r[2])
	}
	if r[3].Err != nil || r[3].Transaction != r[2].Transaction || r[3].Due != nil {
		t.Errorf("decided again: %+v", r[3])
	}
	if got, ok := j.m.Transaction(id); !ok || got != r[2].Transaction {
		t.Errorf("read %+v", got)
	}
	if _, ok := j.m.Transaction(other); ok {
		t.Error("a refused command left something behind")
	}
	s := j.m.Stats()
	if s.Entries != 3 || s.Commands != 1+3+4 || s.Unfinished != 1 || s.Retained != 1 || s.Participants != 3 || s.Bytes == 0 {
		t.Errorf("%+v", s)
	}
}

// Any accepted entry can advance cluster time and the horizon, and neither ever goes back (R11).
func TestAnEntryWithoutCommandsMovesTime(t *testing.T) {
	j := newJournal(t)
	h := j.header()
	h.Time, h.Horizon = j.now.Add(time.Hour), j.now
	j.write(h)
	j.write(j.header())
	if c := j.m.Cluster(); c.Now != h.Time || c.Horizon != h.Horizon {
		t.Errorf("%+v, want %+v", c, h)
	}
}

func TestRestoreClosesItsSource(t *testing.T) {
	from := &closer{Reader: bytes.NewReader(persist(t, newJournal(t).m))}
	if err := newMachine(t).Restore(from); err != nil || !from.closed {
		t.Errorf("%v, closed %t", err, from.closed)
	}
}

type closer struct {
	io.Reader
	closed bool
}

func (c *closer) Close() error { c.closed = true; return nil }

// A command that the decoder accepts but that has no handler must never be skipped (R12).
func TestUnhandledCommandPanics(t *testing.T) {
	defer func() {
		if recover() == nil {
			t.Error("it was skipped")
		}
	}()
	newState().applyAdmin("no command")
}
