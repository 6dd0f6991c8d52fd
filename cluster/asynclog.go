package cluster

import (
	"math"
	"runtime"
	"slices"
	"sync/atomic"

	"github.com/hashicorp/raft"
)

// asyncLeaderLog has a leader's disk write entries while its followers write them too. Raft sends
// entries once StoreLogs has returned, and counts this node among those that have them. Here
// StoreLogs returns at once, and [asyncLeaderTransport] keeps what followers acknowledge from Raft
// until this node's disk has it too. So nothing is committed that this node could still lose.
//
// One write is under way at a time. Unless this node leads, all that Raft reads and changes
// waits for it: what the log answers with is then on the disk, as Raft takes for granted.
type asyncLeaderLog struct {
	raft.LogStore                             // which ends the goroutine of a write that fails
	needsFollowers func() bool                // this node leads, and commits nothing by itself
	run            func(func())               // runs a write, which Close waits for
	inFlight       atomic.Pointer[asyncWrite] // nil where all is on the disk; one that has failed stays
}

// asyncWrite is entries on their way to the disk.
type asyncWrite struct {
	entries []*raft.Log
	done    chan struct{}
}

// StoreLog implements [raft.LogStore].
func (b *asyncLeaderLog) StoreLog(l *raft.Log) error { return b.StoreLogs([]*raft.Log{l}) }

// StoreLogs implements [raft.LogStore]. A change of the members may leave this node the only
// voter, whose own word commits.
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

// awaitDurable returns once the disk has the entries up to an index.
func (b *asyncLeaderLog) awaitDurable(index uint64) {
	w := b.inFlight.Load()
	if w == nil || index < w.entries[0].Index {
		return
	}
	<-w.done
	if b.inFlight.Load() == w {
		runtime.Goexit() // it has failed, and with it the node; see failStop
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

// asyncLeaderTransport is the transport of a leader that sends what its disk still writes.
type asyncLeaderTransport struct {
	transport
	log *asyncLeaderLog
}

// AppendEntries implements [raft.Transport]. Raft counts the follower once it returns.
func (t asyncLeaderTransport) AppendEntries(id raft.ServerID, to raft.ServerAddress, m *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse) error {
	err := t.transport.AppendEntries(id, to, m, resp)
	if n := len(m.Entries); n > 0 && err == nil && resp.Success {
		t.log.awaitDurable(m.Entries[n-1].Index)
	}
	return err
}

// AppendEntriesPipeline implements [raft.Transport]: acknowledgments do not come that way.
func (asyncLeaderTransport) AppendEntriesPipeline(raft.ServerID, raft.ServerAddress) (raft.AppendPipeline, error) {
	return nil, raft.ErrPipelineReplicationNotSupported
}

// needsFollowers reports whether this node leads, and commits only with another voter. It is
// exact on Raft's main loop, which alone changes both.
func (n *Node) needsFollowers() bool {
	r := n.startedRaft()
	return r != nil && r.State() == raft.Leader &&
		slices.ContainsFunc(r.GetConfiguration().Configuration().Servers, func(m raft.Server) bool {
			return m.Suffrage == raft.Voter && string(m.ID) != n.cfg.ID
		})
}
