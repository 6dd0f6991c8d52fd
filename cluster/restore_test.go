package cluster

import (
	"errors"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	"github.com/decree-tx/decree/cluster/internal/storage"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

func singleNode(log LogStore) SingleNode {
	return SingleNode{ID: "n1", RaftAddress: "n1:7000", LogStore: log, Term: 5000, Index: 40, State: fixedFSM("what there was")}
}

// checkSingleNode fails unless the directory holds exactly the cluster that singleNode describes.
func checkSingleNode(t *testing.T, dir string, log LogStore) {
	t.Helper()
	f := storage.NewDir(dir, log)
	contents, err := f.Inspect()
	must(t, err)
	me, err := parseIdentity(contents.Identity, dir, "n1")
	must(t, err, mayOpen(me, contents, dir))
	if me.Phase != phaseMember || len(me.Lineage) != 2*incarnationBytes || len(me.Founders) != 0 {
		t.Fatalf("identity %+v", me)
	}
	s, err := f.Open(hclog.NewNullLogger())
	must(t, err)
	defer s.Close()
	term, err1 := s.GetUint64(storage.KeyCurrentTerm)
	last, err2 := s.LastIndex()
	list, err3 := s.Snapshots().List()
	must(t, err1, err2, err3)
	if term != 5000 || last != 0 || len(list) != 1 || list[0].Index != 40 || list[0].Term != 5000 {
		t.Fatalf("term %d, last entry %d, snapshots %v", term, last, list)
	}
	if m := list[0].Configuration.Servers; len(m) != 1 || m[0].ID != "n1" || m[0].Address != "n1:7000" || m[0].Suffrage != raft.Voter {
		t.Errorf("members %v", m)
	}
	_, from, err := s.Snapshots().Open(list[0].ID)
	must(t, err)
	raw, err := io.ReadAll(from)
	must(t, err, from.Close())
	if string(raw) != "what there was" {
		t.Errorf("the state is %q", raw)
	}
}

func TestRestoreRequiresEmptyDirectory(t *testing.T) {
	for _, log := range []LogStore{BoltDB, WAL} {
		dir := filepath.Join(t.TempDir(), "n1")
		must(t, Restore(dir, WithoutHistory(singleNode(log)), hclog.NewNullLogger()))
		checkSingleNode(t, dir, log)
		if err := Restore(dir, WithoutHistory(singleNode(log)), hclog.NewNullLogger()); !errors.Is(err, ErrNotEmpty) {
			t.Errorf("a second time: %v", err)
		}
		checkSingleNode(t, dir, log)
	}
}

func TestFirstStartChoosesTheLogStoreAfterARestore(t *testing.T) {
	tier.From(t, tier.CI)
	for _, tt := range []struct{ restored, started, want LogStore }{
		{"", "", BoltDB}, {"", WAL, WAL}, {"", BoltDB, BoltDB}, {BoltDB, "", BoltDB}, {WAL, "", WAL},
	} {
		dir := filepath.Join(t.TempDir(), "n1")
		must(t, Restore(dir, WithoutHistory(singleNode(tt.restored)), hclog.NewNullLogger()))
		for _, selected := range []LogStore{tt.started, ""} { // A later start keeps the choice.
			checkSingleNode(t, dir, selected)
			_, err := os.Stat(filepath.Join(dir, "raft.db"))
			if isBolt := err == nil; isBolt != (tt.want == BoltDB) {
				t.Errorf("%+v: after a start with %q, raft.db: %v", tt, selected, err)
			}
		}
	}
}

func TestRestoreRejectsInvalidNode(t *testing.T) {
	for name, broken := range map[string]func(*SingleNode){
		"no id":         func(l *SingleNode) { l.ID = "" },
		"no address":    func(l *SingleNode) { l.RaftAddress = "0.0.0.0:7000" },
		"no such store": func(l *SingleNode) { l.LogStore = "tape" },
		"no term":       func(l *SingleNode) { l.Term = 0 },
		"no entry":      func(l *SingleNode) { l.Index = 0 },
	} {
		node := singleNode(BoltDB)
		broken(&node)
		dir := filepath.Join(t.TempDir(), "n1")
		if err := Restore(dir, WithoutHistory(node), hclog.NewNullLogger()); err == nil {
			t.Errorf("%s: Restore succeeded", name)
		}
		if _, err := os.Stat(dir); err == nil {
			t.Errorf("%s: Restore created the directory", name)
		}
	}
}

// A survivor's directory is locked until it is closed. A recovery with a stale term leaves it unchanged, and
// a missing, empty or corrupt directory is rejected.
func TestOpenSurvivorRejectsUnusableDirectories(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		log := hclog.NewNullLogger()
		dir := memberDir(t, BoltDB)
		s, _, err := OpenSurvivor(dir, log)
		must(t, err)
		if _, _, err := OpenSurvivor(dir, log); !errors.Is(err, ErrDirInUse) {
			t.Errorf("open twice: %v", err)
		}
		if _, err := s.Recover(WithoutHistory(SingleNode{ID: "n1", RaftAddress: "n1:7000", Term: 77, Index: 40, State: fixedFSM("")})); err == nil {
			t.Error("Recover accepted a term that the node has already seen")
		}
		must(t, s.Close())
		s, done, err := OpenSurvivor(dir, log)
		must(t, err)
		if done || s.Term != 77 || s.First != 1 || s.Last != 40 {
			t.Fatalf("the directory has changed: %+v", s)
		}
		must(t, s.Close())

		if _, _, err := OpenSurvivor(filepath.Join(dir, "nowhere"), log); !errors.Is(err, os.ErrNotExist) {
			t.Errorf("no directory: %v", err)
		}
		if _, _, err := OpenSurvivor(t.TempDir(), log); !errors.Is(err, ErrDataLost) {
			t.Errorf("an empty directory: %v", err)
		}
		must(t, os.WriteFile(filepath.Join(dir, "raft.db"), []byte(strings.Repeat("rubbish", 5000)), 0o600))
		if _, _, err := OpenSurvivor(dir, log); !errors.Is(err, ErrCorruptDir) {
			t.Errorf("a log that can't be read: %v", err)
		}
	})
}
