package fsm

// These tests cover rolling upgrades. Data from older binaries stays readable, newer formats are
// written only once the cluster's level allows them, and the level never decreases.

import (
	"bytes"
	"errors"
	"os"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/decree-tx/decree/fsm/fsmpb"
	"github.com/decree-tx/decree/fsm/txn"
)

// The test data was written by a level 1 binary. This binary must read it, and must write the same
// bytes.
func TestTheFirstLevelIsUnchanged(t *testing.T) {
	entry, err := os.ReadFile("testdata/level1/entry")
	if err != nil {
		t.Fatal(err)
	}
	var first []Command
	for _, c := range everyCommand() {
		if neededLevel(c) == levelFirst {
			first = append(first, c)
		}
	}
	if got, err := Encode(Entry{Header: someHeader, Commands: first}); err != nil || !bytes.Equal(got, entry) {
		t.Errorf("%v\n got %x\nwant %x", err, got, entry)
	}
	if e, err := decode(entry); err != nil || len(e.Commands) != len(first) {
		t.Errorf("decoded %d commands, want %d: %v", len(e.Commands), len(first), err)
	}
	snapshot, err := os.ReadFile("testdata/level1/snapshot")
	if err != nil {
		t.Fatal(err)
	}
	if got := persist(t, populatedJournal(t).m); !bytes.Equal(got, snapshot) {
		t.Errorf("\n got %x\nwant %x", got, snapshot)
	}
	m := newMachine(t)
	if err := restore(m, snapshot); err != nil || m.Level() != levelFirst {
		t.Errorf("level %d, %v", m.Level(), err)
	}
}

// An entry's version is the lowest level that allows all its commands, so that an older binary
// knows which level it needs. Any other version is rejected.
func TestEntryVersionIsLowestRequiredLevel(t *testing.T) {
	for _, c := range everyCommand() {
		needed := neededLevel(c)
		if needed < levelFirst || needed > Newest {
			t.Errorf("%T needs level %d", c, needed)
		}
		b, err := Encode(Entry{Header: someHeader, Commands: []Command{txn.Presume{ID: someID}, c}})
		if err != nil {
			t.Fatal(err)
		}
		var pb fsmpb.Entry
		if err := proto.Unmarshal(b, &pb); err != nil || Level(pb.Version) != needed {
			t.Errorf("%T in version %d, %v", c, pb.Version, err)
		}
		for v := levelFirst; v <= Newest; v++ {
			if v == needed {
				continue
			}
			pb.Version = uint32(v)
			other, err := proto.Marshal(&pb)
			if err != nil {
				t.Fatal(err)
			}
			if _, err := decode(other); err == nil {
				t.Errorf("%T was read from an entry of version %d", c, v)
			}
		}
	}
}

// Repeating a level or proposing a lower one has no effect, and snapshots keep the level.
func TestLevelNeverDecreases(t *testing.T) {
	j := newJournal(t)
	if j.m.Level() != levelFirst {
		t.Fatalf("a new machine is at level %d", j.m.Level())
	}
	for level := levelFirst + 1; level <= Newest; level++ {
		j.must(RaiseLevel{Level: level})
		j.must(RaiseLevel{Level: levelRaise})
		if j.m.Level() != level {
			t.Errorf("level %d, want %d", j.m.Level(), level)
		}
		restored := newMachine(t)
		if err := restore(restored, persist(t, j.m)); err != nil || restored.Level() != level {
			t.Errorf("restored at level %d, %v", restored.Level(), err)
		}
		if version := records(t, persist(t, restored))[0].GetHeader().Version; Level(version) != level {
			t.Errorf("a snapshot of version %d at level %d", version, level)
		}
	}
}

// This binary could apply the command, but an older one could not, and nodes must not diverge
// (R12).
func TestCommandAboveClusterLevelChangesNothing(t *testing.T) {
	for _, c := range everyCommand() {
		j := newJournal(t)
		before := persist(t, j.m)
		_, raises := c.(RaiseLevel)
		refused := neededLevel(c) > levelFirst && !raises
		if err := j.m.Allows(c); errors.Is(err, ErrLevel) != refused {
			t.Errorf("%T: allowed with %v", c, err)
		}
		if !refused {
			continue
		}
		if r := j.apply(c)[0]; !errors.Is(r.Err, ErrLevel) {
			t.Errorf("%T: answered %+v", c, r)
		}
		after := newMachine(t)
		if err := restore(after, before); err != nil {
			t.Fatal(err)
		}
		after.state.index = j.m.state.index
		if !bytes.Equal(persist(t, j.m), persist(t, after)) {
			t.Errorf("%T changed something", c)
		}
	}
	low := allows(levelFirst, txn.Arbitrate{})
	if !errors.Is(low, ErrLevel) || !strings.Contains(low.Error(), "requires level 3 and the cluster is at level 1") {
		t.Error(low)
	}
}

// A downgraded binary must stop with advice when it cannot read a snapshot. Otherwise Raft would
// fall back to an older snapshot.
func TestASnapshotOfANewerBinaryStopsTheNode(t *testing.T) {
	newer := records(t, persist(t, populatedJournal(t).m))
	newer[0].GetHeader().Version = uint32(Newest + 1)
	var halted error
	m := New(Options{Halt: func(err error) { halted = err }})
	err := restore(m, join(newer))
	if halted == nil || !errors.Is(err, halted) || !strings.Contains(halted.Error(), "upgrade decree on this node") {
		t.Errorf("halted with %v, answered %v", halted, err)
	}
	if m.AppliedIndex() != 0 {
		t.Error("it was restored")
	}
}
