package cluster

import (
	"io"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/hashicorp/raft"
)

// fsmObserver wraps the state machine to track the applied index and the committed configuration. Raft's
// GetConfiguration returns the latest configuration, which may still be rolled back.
type fsmObserver struct {
	fsm        raft.FSM
	batch      raft.BatchingFSM // fsm, if it supports batches
	disk       *disk
	roster     *roster
	guard      *commitGuard
	onSnapshot func() // called as a snapshot begins, before the state machine's Snapshot

	applying     atomic.Uint64 // first index of the batch being applied, or 0
	hasClusterID bool          // owned by the goroutine that applies entries

	mu        sync.Mutex
	committed raft.Configuration // guarded by mu
	index     uint64             // guarded by mu: the log index of committed
	listed    uint64             // guarded by mu: the index of the last committed configuration with this node
}

func newFSMObserver(inner raft.FSM, d *disk, r *roster, g *commitGuard, onSnapshot func()) *fsmObserver {
	s := &fsmObserver{fsm: inner, disk: d, roster: r, guard: g, onSnapshot: onSnapshot}
	s.batch, _ = inner.(raft.BatchingFSM)
	return s
}

// Apply is not called by Raft, which prefers ApplyBatch.
func (s *fsmObserver) Apply(l *raft.Log) any { return s.ApplyBatch([]*raft.Log{l})[0] }

// ApplyBatch passes entries to the state machine. Only a raft.BatchingFSM receives configuration entries.
func (s *fsmObserver) ApplyBatch(ls []*raft.Log) []any {
	for _, l := range ls {
		if l.Type == raft.LogConfiguration {
			s.setCommitted(raft.DecodeConfiguration(l.Data), l.Index)
		}
	}
	s.applying.Store(ls[0].Index)
	defer s.applying.Store(0)
	s.guard.onApply(ls)
	answers := s.apply(ls)
	s.recordClusterID()
	return answers
}

func (s *fsmObserver) apply(ls []*raft.Log) []any {
	if s.batch != nil {
		return s.batch.ApplyBatch(ls)
	}
	answers := make([]any, len(ls))
	for i, l := range ls {
		if l.Type == raft.LogCommand {
			answers[i] = s.fsm.Apply(l)
		}
	}
	return answers
}

// applied returns the last index that the state machine has applied. Raft's AppliedIndex also counts entries
// that it has only dispatched.
func (s *fsmObserver) applied(r *raft.Raft) uint64 {
	applied := r.AppliedIndex()
	if first := s.applying.Load(); first > 0 {
		applied = min(applied, first-1)
	}
	return applied
}

// lag counts the committed entries that are not applied.
func (s *fsmObserver) lag(r *raft.Raft) uint64 {
	applied := s.applied(r)
	return max(r.CommitIndex(), applied) - applied
}

// Snapshot implements [raft.FSM].
func (s *fsmObserver) Snapshot() (raft.FSMSnapshot, error) {
	s.onSnapshot()
	return s.fsm.Snapshot()
}

// Restore restores the state machine and records the snapshot's configuration. Raft always restores the
// newest snapshot.
func (s *fsmObserver) Restore(r io.ReadCloser) error {
	if err := s.fsm.Restore(r); err != nil {
		return err
	}
	newest := s.disk.newestSnapshot()
	s.setCommitted(newest.Configuration, newest.ConfigurationIndex)
	s.guard.onRestore(newest)
	s.recordClusterID()
	return nil
}

// recordClusterID copies the state machine's cluster ID, once it has one, to the roster.
func (s *fsmObserver) recordClusterID() {
	if named, ok := s.fsm.(interface{ ClusterID() string }); ok && !s.hasClusterID {
		if id := named.ClusterID(); id != "" {
			s.roster.update(func(r *rosterState) { r.Cluster.ID = id })
			s.hasClusterID = true
		}
	}
}

func (s *fsmObserver) setCommitted(c raft.Configuration, index uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if index > s.index {
		s.committed, s.index = c, index
		if lists(c, s.disk.identity().ID) {
			s.listed = index
		}
	}
}

// listedSince reports whether a committed configuration at or after an index has included this node.
func (s *fsmObserver) listedSince(index uint64) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.listed >= index
}

// committedHas reports whether a node is in the committed configuration.
func (s *fsmObserver) committedHas(id string) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return lists(s.committed, id)
}

func lists(c raft.Configuration, id string) bool {
	return slices.ContainsFunc(c.Servers, func(m raft.Server) bool { return string(m.ID) == id })
}
