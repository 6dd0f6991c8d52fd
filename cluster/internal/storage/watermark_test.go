package storage

import (
	"errors"
	"os"
	"path/filepath"
	"testing"

	"github.com/hashicorp/raft"
)

// votedStore opens a store with an identity, entries 1 to 10, term 7 and a vote in term 6.
func votedStore(t *testing.T, kind LogStore) (Dir, *dirStore) {
	f := Dir{dir: filepath.Join(memoryDir(t), "n1"), kind: kind, segment: 16 * smallSegment}
	s, _ := mustOpen(t, f)
	must(t, s.PutIdentity([]byte("n1")), s.StoreLogs(entries(1, 10, 1)), s.SetUint64(KeyCurrentTerm, 7), s.SetUint64(KeyLastVoteTerm, 6))
	return f, s
}

// killedCopy returns what killing the process that has f open would leave.
func killedCopy(t *testing.T, f Dir) Dir {
	f.dir = copyDir(t, f.dir)
	return f
}

func copyWatermark(t *testing.T, from, to Dir) {
	raw, err := os.ReadFile(from.path(watermarkFile))
	must(t, err, os.WriteFile(to.path(watermarkFile), raw, 0o600))
}

func isRolledBack(t *testing.T, f Dir) bool {
	t.Helper()
	found, err := f.Inspect()
	must(t, err)
	return errors.Is(found.RolledBack, ErrCorruptDir)
}

func takeSnapshot(s Store, index uint64) error {
	_, transport := raft.NewInmemTransport("")
	sink, err := s.Snapshots().Create(1, index, 7, raft.Configuration{}, 1, transport)
	if err != nil {
		return err
	}
	return sink.Close()
}

func TestWatermarkRevealsALostWrite(t *testing.T) {
	writes := map[string]func(Store) error{
		"an entry":   func(s Store) error { return s.StoreLog(testEntry(11, 1)) },
		"a term":     func(s Store) error { return s.SetUint64(KeyCurrentTerm, 8) },
		"a vote":     func(s Store) error { return s.SetUint64(KeyLastVoteTerm, 7) },
		"a snapshot": func(s Store) error { return takeSnapshot(s, 20) },
	}
	onBothLogStores(t, func(t *testing.T, kind LogStore) {
		for name, write := range writes {
			f, s := votedStore(t, kind)
			older := killedCopy(t, f)
			must(t, write(s))
			if isRolledBack(t, killedCopy(t, f)) {
				t.Errorf("%s: the intact directory is refused", name)
			}
			if copyWatermark(t, f, older); !isRolledBack(t, older) {
				t.Errorf("%s was lost unnoticed", name)
			}
			_, closeStore := mustOpen(t, older) // as a recovery does before it asks for confirmation
			if closeStore(); !isRolledBack(t, older) {
				t.Errorf("%s: opening the directory has hidden the loss", name)
			}
		}
	})
}

func TestWatermarkFollowsWhatRaftRemoves(t *testing.T) {
	removals := map[string]func(Store) error{
		"conflicting entries":     func(s Store) error { return s.DeleteRange(8, 10) },
		"a compacted log":         func(s Store) error { return errors.Join(takeSnapshot(s, 10), s.DeleteRange(1, 10)) },
		"a superseded log":        func(s Store) error { return errors.Join(takeSnapshot(s, 20), s.DeleteRange(1, 10)) },
		"an unfinished bootstrap": func(s Store) error { return s.SetUint64(KeyCurrentTerm, 0) },
	}
	onBothLogStores(t, func(t *testing.T, kind LogStore) {
		for name, remove := range removals {
			f, s := votedStore(t, kind)
			before := killedCopy(t, f)
			must(t, remove(s))
			if isRolledBack(t, killedCopy(t, f)) {
				t.Errorf("%s: the directory is refused", name)
			}
			if name == "a superseded log" {
				continue // the snapshot is written before the watermark changes
			}
			if copyWatermark(t, f, before); isRolledBack(t, before) {
				t.Errorf("%s: the directory is refused after a crash just before the removal", name)
			}
		}
	})
}

// A release without a watermark may run in the directory between two starts of this one.
func TestWatermarkOfAnEarlierTermIsIgnored(t *testing.T) {
	onBothLogStores(t, func(t *testing.T, kind LogStore) {
		f, s := votedStore(t, kind)
		must(t, s.raftStore.SetUint64(KeyCurrentTerm, 8), s.raftStore.DeleteRange(8, 10))
		upgraded := killedCopy(t, f)
		if isRolledBack(t, upgraded) {
			t.Fatal("the directory is refused")
		}
		mustOpen(t, upgraded)
		if got, want := upgraded.readWatermark(), (progress{term: 8, voteTerm: 6, index: 7}); got != want {
			t.Errorf("the watermark has %s, want %s", got, want)
		}
	})
}
