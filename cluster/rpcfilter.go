package cluster

import (
	"context"
	"errors"
	"fmt"
	"sync"

	"github.com/hashicorp/raft"
)

// rpcFilter passes incoming RPCs to Raft, one at a time. It keeps slow work off Raft's main loop. Snapshots
// are written to disk first (see [receivedSnapshot]), and heartbeats are answered while Raft is busy, so that
// a slow disk on the followers does not make the leader step down (see [rpcFilter.answerHeartbeat]).
// No RPC reaches Raft before the [commitGuard] has checked it.
//
// It also works around four bugs in Raft's handling of the log:
//
//   - Raft installs any snapshot from the current term. A duplicate that arrives seconds late rolls the state
//     machine back, and if the log no longer has the later entries, the node panics at the next commit. The
//     filter acknowledges such a snapshot without installing it. The check cannot race with another RPC,
//     because Raft gets only one at a time.
//   - Raft keeps uncommitted entries that an installed snapshot supersedes. As leader, it would send them to
//     a node that has the same entries, and that node would apply them. The filter deletes them, as the Raft
//     paper requires (figure 13, step 7).
//   - Raft accepts entries only if the previous entry is in its log, or is the snapshot's last entry with
//     nothing after it. A follower whose log starts just after its snapshot, with entries that conflict with
//     a new leader's, would reject every append forever. See [rpcFilter.append].
//   - Raft commits its whole log up to the leader's commit index, although only the entries up to the end of
//     the message are known to match. It could apply entries that were never committed, so the filter caps
//     the commit index.
type rpcFilter struct {
	raft      *raft.Raft
	log       raft.LogStore
	snapshots raft.SnapshotStore
	trans     transport
	guard     *commitGuard
	refuse    func(command any) error // see Node.checkAdmission and Node.checkVoteFloor
	toRaft    chan<- raft.RPC
	responses chan raft.RPCResponse // the response to the one RPC that Raft is handling

	messages <-chan raft.RPC
	waiting  []raft.RPC // RPCs that arrived while Raft was busy, at most one per connection

	receivers     sync.WaitGroup
	received      chan raft.RPC // snapshots that are on disk; their Reader is a *receivedSnapshot
	cancelReceive func()        // cancels the snapshot transfer in progress, if any
}

func newRPCFilter(r *raft.Raft, log raft.LogStore, snapshots raft.SnapshotStore, t transport, guard *commitGuard, refuse func(any) error) *rpcFilter {
	return &rpcFilter{
		raft: r, log: log, snapshots: snapshots, trans: t, guard: guard, refuse: refuse, toRaft: t.toRaft, messages: t.NetworkTransport.Consumer(),
		responses: make(chan raft.RPCResponse, 1), received: make(chan raft.RPC), cancelReceive: func() {},
	}
}

// run handles RPCs until ctx, the mux's context, is done.
func (r *rpcFilter) run(ctx context.Context) {
	defer r.receivers.Wait()
	for {
		m, ok := r.next(ctx)
		if !ok {
			return
		}
		if err := r.refuse(m.Command); err != nil {
			m.Respond(nil, err)
			continue
		}
		if err := r.guard.checkRPC(r.raft, r.log, m.Command); err != nil {
			if s, ok := m.Reader.(*receivedSnapshot); ok {
				s.discard()
			}
			return // the node is stopping
		}
		if s, ok := m.Command.(*raft.InstallSnapshotRequest); ok && !isReceived(m) {
			r.receiveSnapshot(ctx, m, s)
			continue
		}
		resp := r.handle(ctx, m)
		if ctx.Err() != nil {
			return
		}
		m.RespChan <- resp // buffered, so this does not block
	}
}

// next waits for an RPC. It returns false once ctx is done.
func (r *rpcFilter) next(ctx context.Context) (m raft.RPC, ok bool) {
	if len(r.waiting) > 0 && ctx.Err() == nil {
		m, r.waiting = r.waiting[0], r.waiting[1:]
		return m, true
	}
	select {
	case m = <-r.messages:
	case m = <-r.received:
	case <-ctx.Done():
		return m, false
	}
	return m, true
}

func (r *rpcFilter) handle(ctx context.Context, m raft.RPC) raft.RPCResponse {
	switch c := m.Command.(type) {
	case *raft.InstallSnapshotRequest:
		return r.install(ctx, m, c)
	case *raft.AppendEntriesRequest:
		return r.append(ctx, m, c)
	case *raft.RequestPreVoteRequest:
		r.clearCandidatesLeader(ctx)
	}
	return r.deliver(ctx, m)
}

// clearCandidatesLeader works around a bug that can prevent every election. A candidate that receives a snapshot,
// or an append during a leadership transfer, records the sender as its leader but remains a candidate. Raft refuses
// to vote while it knows a leader, and only a follower notices that its leader is gone.
//
// An append without a sender clears the leader. It changes neither the log, the term nor the vote.
func (r *rpcFilter) clearCandidatesLeader(ctx context.Context) {
	term := r.raft.CurrentTerm() // read first, so that Raft ignores the append if another election has started
	if leader, _ := r.raft.LeaderWithID(); leader != "" && r.raft.State() == raft.Candidate {
		header := raft.RPCHeader{ProtocolVersion: r.trans.header.ProtocolVersion}
		r.deliver(ctx, raft.RPC{Command: &raft.AppendEntriesRequest{RPCHeader: header, Term: term}})
	}
}

// deliver passes an RPC to Raft and returns the response, which is meaningless if ctx is done.
func (r *rpcFilter) deliver(ctx context.Context, m raft.RPC) (resp raft.RPCResponse) {
	m.RespChan = r.responses
	select {
	case r.toRaft <- m:
	case <-ctx.Done():
		return resp
	}
	for {
		select {
		case resp = <-r.responses:
			return resp
		case other := <-r.messages:
			if !r.answerHeartbeat(other) {
				r.waiting = append(r.waiting, other)
			}
		case <-ctx.Done():
			return resp
		}
	}
}

// answerHeartbeat responds to a heartbeat that arrives while Raft is busy, and reports whether it did. It
// only handles heartbeats from the known leader in the current term.
//
// The response only asserts that this node was in the leader's term when the term was read. Raft would
// respond in the same way. If Raft is about to raise its term, the response is equivalent to one that was
// delayed in the network. No Raft state changes here, so upstream #695 cannot occur (see [transport]).
//
// The leader uses the response to renew its lease, and never to count entries as replicated. Raft updates its
// own last-contact time when it finishes the leader's RPC that it is handling.
func (r *rpcFilter) answerHeartbeat(m raft.RPC) bool {
	c, ok := m.Command.(*raft.AppendEntriesRequest)
	if !ok || !isHeartbeat(c) || r.raft.State() != raft.Follower {
		return false
	}
	if _, leader := r.raft.LeaderWithID(); string(leader) != string(c.ID) || r.raft.CurrentTerm() != c.Term {
		return false // it changes the leader or the term, so Raft must handle it
	}
	m.RespChan <- raft.RPCResponse{Response: &raft.AppendEntriesResponse{
		RPCHeader: r.trans.header, Term: c.Term, LastLog: r.raft.LastIndex(), Success: true,
	}}
	return true
}

func isReceived(m raft.RPC) bool {
	_, ok := m.Reader.(*receivedSnapshot)
	return ok
}

// receiveSnapshot starts receiving a snapshot in the background. A new transfer cancels the previous one,
// whose sender has either abandoned it or lost leadership.
func (r *rpcFilter) receiveSnapshot(ctx context.Context, m raft.RPC, s *raft.InstallSnapshotRequest) {
	var sink raft.SnapshotSink
	receiving := ctx
	// An obsolete snapshot is read and discarded, so that its sender gets a response.
	if s.Term >= r.raft.CurrentTerm() && !r.hasAppliedBeyond(s.LastLogIndex) {
		r.cancelReceive()
		receiving, r.cancelReceive = context.WithCancel(ctx)
		sink = &lazySink{create: func() (raft.SnapshotSink, error) {
			return r.snapshots.Create(s.SnapshotVersion, s.LastLogIndex, s.LastLogTerm,
				raft.DecodeConfiguration(s.Configuration), s.ConfigurationIndex, r.trans)
		}}
	}
	r.receivers.Go(func() {
		a, err := receiveToSink(receiving, m.Reader, s.Size, sink)
		if err != nil {
			closeAfterResponse(m)
			m.RespChan <- raft.RPCResponse{Error: fmt.Errorf("receive a snapshot: %w", err)}
			return
		}
		m.Reader = a
		select {
		case r.received <- m:
		case <-ctx.Done():
			a.discard()
		}
	})
}

// install passes a received snapshot to Raft. It repeats the checks, because the node may have advanced
// during the transfer.
func (r *rpcFilter) install(ctx context.Context, m raft.RPC, s *raft.InstallSnapshotRequest) raft.RPCResponse {
	a := m.Reader.(*receivedSnapshot)
	defer a.discard()
	if r.hasAppliedBeyond(s.LastLogIndex) {
		return raft.RPCResponse{Response: &raft.InstallSnapshotResponse{RPCHeader: r.trans.header, Term: s.Term, Success: true}}
	}
	if a.sink == nil && s.Term >= r.raft.CurrentTerm() {
		return raft.RPCResponse{Error: errors.New("the snapshot could not be used when it arrived; send it again")}
	}
	resp := r.deliver(ctx, m)
	if a, ok := resp.Response.(*raft.InstallSnapshotResponse); ok && a.Success {
		resp.Error = errors.Join(resp.Error, dropSuperseded(r.log, r.snapshots))
	}
	return resp
}

// hasAppliedBeyond reports whether Raft has applied entries after index, and its last index reflects that.
// The last index can lag if a snapshot was installed while the node was taking its own. The leader relies on
// the last index, so in that case the snapshot must be installed again.
func (r *rpcFilter) hasAppliedBeyond(index uint64) bool {
	applied := r.raft.AppliedIndex()
	return index < applied && r.raft.LastIndex() >= applied
}

// append caps the commit index at the message's last entry and passes the message to Raft. If Raft rejects
// entries that directly follow the snapshot, append retries with PrevLogEntry set to 0, which skips the
// consistency check. It must not do that for a message without entries, because Raft would then commit
// whatever it has, up to the leader's commit index.
func (r *rpcFilter) append(ctx context.Context, m raft.RPC, c *raft.AppendEntriesRequest) raft.RPCResponse {
	last := c.PrevLogEntry
	if n := len(c.Entries); n > 0 {
		last = c.Entries[n-1].Index
	}
	c.LeaderCommitIndex = min(c.LeaderCommitIndex, last)
	resp := r.deliver(ctx, m)
	a, ok := resp.Response.(*raft.AppendEntriesResponse)
	if !ok || a.Success || len(c.Entries) == 0 || !r.isSnapshotBoundary(c.PrevLogEntry, c.PrevLogTerm) {
		return resp
	}
	first := *c
	first.PrevLogEntry, first.PrevLogTerm = 0, 0
	m.Command = &first
	return r.deliver(ctx, m)
}

// isSnapshotBoundary reports whether an entry is the last one in the newest snapshot, and has been applied.
func (r *rpcFilter) isSnapshotBoundary(index, term uint64) bool {
	list, err := r.snapshots.List()
	return err == nil && len(list) > 0 && list[0].Index == index && list[0].Term == term &&
		r.raft.AppliedIndex() >= index
}

// dropSuperseded deletes the entries up to the newest snapshot's index, unless the log has the snapshot's
// last entry, in which case they match the snapshot.
func dropSuperseded(log raft.LogStore, snapshots raft.SnapshotStore) error {
	list, err := snapshots.List()
	if err != nil || len(list) == 0 {
		return err
	}
	newest := list[0]
	var last raft.Log
	if err := log.GetLog(newest.Index, &last); err == nil && last.Term == newest.Term {
		return nil
	} else if err != nil && !errors.Is(err, raft.ErrLogNotFound) {
		return err
	}
	from, err := log.FirstIndex()
	if err != nil || from == 0 || from > newest.Index {
		return err
	}
	to, err := log.LastIndex()
	if err != nil {
		return err
	}
	return log.DeleteRange(from, min(to, newest.Index))
}
