package cluster

import (
	"math"
	"runtime"
	"slices"
	"sync/atomic"

	"github.com/hashicorp/raft"
)

// asyncLeaderLog lets a leader write entries to its disk while it replicates them. Raft sends entries only
// after StoreLogs returns, and from then on counts the leader toward their majority. On a leader, StoreLogs
// therefore returns immediately, and [asyncLeaderTransport] withholds the followers' acknowledgements from
// Raft until the write is durable. As a result, no entry is committed while the leader could still lose it.
//
// At most one write is in flight. Appends and deletions wait for it. Once the node is no longer the leader,
// reads of the in-flight entries wait too, because Raft acknowledges any entry that it can read.
type asyncLeaderLog struct {
	raft.LogStore                             // ends the goroutine if a write fails; see failStop
	needsFollowers func() bool                // see Node.needsFollowers
	run            func(func())               // runs a write on a goroutine that Close waits for
	inFlight       atomic.Pointer[asyncWrite] // nil if all entries are durable; stays set after a failed write
}

// asyncWrite is a batch of entries that is being written.
type asyncWrite struct {
	entries []*raft.Log
	done    chan struct{}
}

// StoreLog implements [raft.LogStore].
func (b *asyncLeaderLog) StoreLog(l *raft.Log) error { return b.StoreLogs([]*raft.Log{l}) }

// StoreLogs implements [raft.LogStore]. It writes configuration changes synchronously, because one may make
// this node the only voter, which commits without any acknowledgement.
func (b *asyncLeaderLog) StoreLogs(ls []*raft.Log) error {
	b.awaitDurable(math.MaxUint64)
	if !b.needsFollowers() || slices.ContainsFunc(ls, func(l *raft.Log) bool { return l.Type == raft.LogConfiguration }) {
		return b.LogStore.StoreLogs(ls)
	}
	w := &asyncWrite{ls, make(chan struct{})}
	b.inFlight.Store(w)
	b.run(func() {
		defer close(w.done)
		if b.LogStore.StoreLogs(ls) == nil {
			b.inFlight.Store(nil)
		}
	})
	return nil
}

// awaitDurable blocks until the entries up to index are on disk.
func (b *asyncLeaderLog) awaitDurable(index uint64) {
	w := b.inFlight.Load()
	if w == nil || index < w.entries[0].Index {
		return
	}
	<-w.done
	if b.inFlight.Load() == w {
		runtime.Goexit() // the write failed and the node is stopping; see failStop
	}
}

// GetLog implements [raft.LogStore].
func (b *asyncLeaderLog) GetLog(index uint64, l *raft.Log) error {
	if w := b.inFlight.Load(); w != nil && index >= w.entries[0].Index && b.needsFollowers() {
		if n := index - w.entries[0].Index; n < uint64(len(w.entries)) {
			*l = *w.entries[n]
			return nil
		}
	}
	b.awaitDurable(index)
	return b.LogStore.GetLog(index, l)
}

// LastIndex implements [raft.LogStore].
func (b *asyncLeaderLog) LastIndex() (uint64, error) {
	if w := b.inFlight.Load(); w != nil {
		return w.entries[len(w.entries)-1].Index, nil
	}
	return b.LogStore.LastIndex()
}

// DeleteRange implements [raft.LogStore].
func (b *asyncLeaderLog) DeleteRange(from, to uint64) error {
	b.awaitDurable(math.MaxUint64)
	return b.LogStore.DeleteRange(from, to)
}

// asyncLeaderTransport delays each follower's acknowledgement until the entries are on the leader's disk.
type asyncLeaderTransport struct {
	transport
	log *asyncLeaderLog
}

// AppendEntries implements [raft.Transport]. Raft counts the follower's acknowledgement when it returns.
func (t asyncLeaderTransport) AppendEntries(id raft.ServerID, to raft.ServerAddress, m *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse) error {
	err := t.transport.AppendEntries(id, to, m, resp)
	if n := len(m.Entries); n > 0 && err == nil && resp.Success {
		t.log.awaitDurable(m.Entries[n-1].Index)
	}
	return err
}

// AppendEntriesPipeline disables pipelining, which would bypass the wait in AppendEntries.
func (asyncLeaderTransport) AppendEntriesPipeline(raft.ServerID, raft.ServerAddress) (raft.AppendPipeline, error) {
	return nil, raft.ErrPipelineReplicationNotSupported
}

// needsFollowers reports whether this node is the leader and there is another voter, so that it cannot commit
// alone. The result is exact on Raft's main loop, which is the only goroutine that changes either fact.
func (n *Node) needsFollowers() bool {
	r := n.startedRaft()
	return r != nil && r.State() == raft.Leader &&
		slices.ContainsFunc(r.GetConfiguration().Configuration().Servers, func(m raft.Server) bool {
			return m.Suffrage == raft.Voter && string(m.ID) != n.cfg.ID
		})
}
