package cluster_test

import (
	"bytes"
	"errors"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	"github.com/decree-tx/decree/cluster"
	"github.com/decree-tx/decree/cluster/clustertest"
	"github.com/decree-tx/decree/participants/participanttest/poll"
)

// Entries trigger snapshots by size even if they never reach the entry threshold. The log behind a snapshot
// is limited by size too (R14), and a restart loses nothing.
func TestLogIsBoundedInBytes(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		const size, entries = 100, 500
		const every, kept = 100, 64 // entries between snapshots, and entries kept behind one
		var js journals
		c := clustertest.New(t, clustertest.Options{Nodes: 1, FSM: js.make, Memory: true, Configure: func(cfg *cluster.Config) {
			cfg.SnapshotThreshold, cfg.SnapshotBytes, cfg.TrailingBytes = 1<<40, every*size, size
		}})
		for range entries {
			c.Apply(bytes.Repeat([]byte("x"), size))
			time.Sleep(10 * time.Millisecond) // snapshots happen meanwhile
		}
		c.Stop("n1")
		store, err := c.Disk("n1").Open(hclog.NewNullLogger())
		if err != nil {
			t.Fatal(err)
		}
		first, err := store.FirstIndex()
		if err != nil {
			t.Fatal(err)
		}
		last, err := store.LastIndex()
		if err != nil {
			t.Fatal(err)
		}
		// Entries that were appended during a snapshot are also kept.
		if n := last - first + 1; last < entries || n > kept+every+10 {
			t.Errorf("%d entries in the log, from %d to %d", n, first, last)
		}
		if err := store.Close(); err != nil {
			t.Fatal(err)
		}
		c.Start("n1")
		poll.Until(t, "n1 has everything after its restart", func() bool { return len(js.of("n1").all()) == entries })
	})
}

// countingFSM counts its snapshots, and fails them while full is set.
type countingFSM struct {
	*journal
	full  *atomic.Bool
	taken *atomic.Int64
}

type countingSnapshot struct {
	raft.FSMSnapshot
	of countingFSM
}

func (p countingFSM) Snapshot() (raft.FSMSnapshot, error) {
	s, err := p.journal.Snapshot()
	return countingSnapshot{s, p}, err
}

func (s countingSnapshot) Persist(sink raft.SnapshotSink) error {
	if s.of.full.Load() {
		return errors.New("no space left on device")
	}
	defer s.of.taken.Add(1)
	return s.FSMSnapshot.Persist(sink)
}

// A snapshot is due by the bytes since the last complete one. A restart does not reset the count, and a
// failed snapshot is retried without waiting for a new entry.
func TestSnapshotIsTakenDespiteRestartsAndFailures(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const size, every = 1000, 100 // entries: a snapshot
		var full atomic.Bool
		var taken atomic.Int64
		c := clustertest.New(t, clustertest.Options{Nodes: 1, Memory: true, FSM: func(string) raft.FSM {
			return countingFSM{&journal{}, &full, &taken}
		}, Configure: func(cfg *cluster.Config) { cfg.SnapshotBytes = every * size }})
		write := func(entries int) {
			for range entries {
				c.Apply(bytes.Repeat([]byte("x"), size))
				time.Sleep(10 * time.Millisecond) // snapshots happen meanwhile
			}
		}
		for range 3 {
			write(every / 3)
			c.Stop("n1")
			c.Start("n1")
		}
		if write(10); taken.Load() != 1 {
			t.Errorf("%d snapshots after three restarts, want 1", taken.Load())
		}
		full.Store(true)
		if write(every + 10); taken.Load() != 1 {
			t.Error("a snapshot succeeded although the disk is full")
		}
		full.Store(false)
		if time.Sleep(time.Minute); taken.Load() != 2 {
			t.Errorf("%d snapshots a minute after space was freed, want 2", taken.Load())
		}
	})
}
