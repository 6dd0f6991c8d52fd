package cluster

import (
	"bytes"
	"context"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	"github.com/decree-tx/decree/cluster/internal/storage"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

// A running node exits if it reads a corrupt entry. Raft would otherwise panic, or retry the read forever.
func TestCorruptEntryStopsRunningNode(t *testing.T) {
	tier.From(t, tier.CI)
	onBothLogStores(t, func(t *testing.T, log LogStore) {
		dir := memberDir(t, log)
		s := openStore(t, dir, log)
		exits := make(chan error, 1)
		g := &failStop{stores: s, snapshots: s.Snapshots(), name: dir, fail: func(err error) { exits <- err }}
		get := func(index uint64) (err error) {
			err = errors.New("the goroutine was ended")
			done := make(chan struct{})
			go func() {
				defer close(done)
				err = g.GetLog(index, new(raft.Log))
			}()
			<-done
			return err
		}
		must(t, get(25))
		if err := get(41); !errors.Is(err, raft.ErrLogNotFound) || len(exits) > 0 {
			t.Fatalf("reading past the last entry: %v, with %d exits", err, len(exits))
		}
		data := entryData(25)
		must(t, filepath.WalkDir(dir, func(path string, d fs.DirEntry, err error) error {
			if err != nil || d.IsDir() {
				return err
			}
			raw, err := os.ReadFile(path)
			for at := bytes.Index(raw, data); err == nil && at >= 0; at = bytes.Index(raw, data) {
				raw[at] ^= 1
				err = flip(path, int64(at), 1)
			}
			return err
		}))
		if err := get(25); err == nil {
			t.Fatal("the entry was read")
		}
		if err := <-exits; !errors.Is(err, ErrCorruptDir) || !strings.Contains(err.Error(), "25") {
			t.Errorf("the node exited with %v", err)
		}
	})
}

// The log before a snapshot is gone, so a node with a corrupt snapshot cannot start. The error says what to
// do.
func TestCorruptSnapshotPreventsStart(t *testing.T) {
	cfg, _ := singleNodeConfig(t, BoltDB)
	cfg.FSM = fixedFSM("")
	must(t, Restore(cfg.Dir, WithoutHistory(singleNode(BoltDB)), hclog.NewNullLogger()))
	corrupt, err := filepath.Glob(filepath.Join(cfg.Dir, "snapshots", "*", "state.bin"))
	must(t, err)
	if len(corrupt) != 1 {
		t.Fatalf("got snapshots %v, want one", corrupt)
	}
	must(t, os.WriteFile(corrupt[0], []byte("something else"), 0o600))
	n, err := Open(context.Background(), cfg)
	if err == nil {
		defer n.Close(context.Background())
	}
	if !errors.Is(err, ErrCorruptDir) || !strings.Contains(err.Error(), storage.ReplaceNodeAdvice) {
		t.Errorf("got %v", err)
	}
}

// notifyingFSM signals each time it has written a snapshot.
type notifyingFSM struct {
	fixedFSM
	complete chan struct{}
}

func (f notifyingFSM) Snapshot() (raft.FSMSnapshot, error) { return f, nil }

func (f notifyingFSM) Persist(sink raft.SnapshotSink) error {
	err := f.fixedFSM.Persist(sink)
	f.complete <- struct{}{}
	return err
}

// A running leader still has its state in memory, so it replaces a corrupt snapshot with one that it can
// send.
func TestRunningNodeReplacesCorruptSnapshot(t *testing.T) {
	tier.From(t, tier.CI)
	cfg, _ := singleNodeConfig(t, BoltDB)
	f := notifyingFSM{"the state", make(chan struct{}, 2)}
	cfg.FSM = f
	n, err := Open(t.Context(), cfg)
	must(t, err)
	defer n.Close(t.Context())
	began := make(chan struct{}, notifyBuffer)
	n.Lead(func(context.Context, uint64) { began <- struct{}{} })
	<-began
	must(t, n.raft.Snapshot().Error())
	<-f.complete
	corrupt := n.disk.newestSnapshot().ID
	must(t, os.WriteFile(filepath.Join(cfg.Dir, "snapshots", corrupt, "state.bin"), []byte("something"), 0o600))
	if _, _, err := n.disk.snapshots.Open(corrupt); err == nil {
		t.Fatal("the corrupt snapshot was opened")
	}
	<-f.complete
	_, state, err := n.disk.snapshots.Open(n.disk.newestSnapshot().ID)
	must(t, err)
	must(t, state.Close())
}

// The identity has no checksum. A flipped bit must still never change the node's phase.
func TestCorruptIdentityNeverChangesPhase(t *testing.T) {
	raw, err := os.ReadFile(filepath.Join(memberDir(t, BoltDB), storage.IdentityFile))
	must(t, err)
	for bit := range 8 * len(raw) {
		corrupt := slices.Clone(raw)
		corrupt[bit/8] ^= 1 << (bit % 8)
		me, err := parseIdentity(corrupt, "dir", "n1")
		if me.Phase != phaseMember && !errors.Is(err, ErrCorruptDir) && !errors.Is(err, ErrForeignDir) {
			t.Errorf("bit %d: phase %q, error %v", bit, me.Phase, err)
		}
	}
}

// flip inverts the given bits of one byte in a file.
func flip(path string, at int64, bits byte) error {
	f, err := os.OpenFile(path, os.O_RDWR, 0)
	if err != nil {
		return err
	}
	var b [1]byte
	_, err = f.ReadAt(b[:], at)
	b[0] ^= bits
	if err == nil {
		_, err = f.WriteAt(b[:], at)
	}
	return errors.Join(err, f.Close())
}
