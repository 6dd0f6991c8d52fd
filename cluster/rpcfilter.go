package cluster

import (
	"context"
	"errors"
	"fmt"
	"sync"

	"github.com/hashicorp/raft"
)

// rpcFilter hands the other nodes' messages to Raft, one at a time. It keeps from Raft's main
// loop what would hold that up for long, and corrects four mistakes that Raft makes with its
// log.
//
// A snapshot on its way is written to the disk first; see [receivedSnapshot]. A heartbeat is answered
// while Raft is busy with another message, perhaps with a write to a slow disk: a leader that
// hears nothing of a majority steps down; see [rpcFilter.answerHeartbeat].
//
// A late snapshot. Raft installs any snapshot of the present term. One that was sent twice
// can arrive seconds late, and takes the state machine back; the log may no longer have the
// entries since then, and the node panics at the next commit. The filter answers such a
// snapshot itself: the node has it. That can't change meanwhile, since Raft has no other
// message.
//
// What a snapshot overrules. A follower may hold entries that were never committed, and
// that an installed snapshot stands for. Raft leaves them in the log. As leader it would
// send them to a node that holds the same ones, which would apply them. The filter deletes
// them, as the Raft paper demands (figure 13, step 7).
//
// What follows a snapshot. Raft accepts entries only if its log has the one before them, or
// ends with the snapshot. A follower whose log begins after its snapshot, with entries that
// another leader has since overruled, would refuse all entries for ever.
//
// What is committed. Raft takes its whole log for the leader's, as far as the leader has
// committed, though only what the message names is known to be the same. A message whose
// commit index is newer than its entries would have it apply what was never committed.
type rpcFilter struct {
	raft      *raft.Raft
	log       raft.LogStore
	snapshots raft.SnapshotStore
	trans     raft.Transport
	toRaft    chan<- raft.RPC
	responses chan raft.RPCResponse // to the one message that Raft has

	messages <-chan raft.RPC
	waiting  []raft.RPC // those that came while Raft had another: at most one a connection

	receivers     sync.WaitGroup
	received      chan raft.RPC // snapshots that are on the disk; their Reader is an *receivedSnapshot
	cancelReceive func()        // ends the snapshot that is on its way, if there is one
}

func newRPCFilter(r *raft.Raft, log raft.LogStore, snapshots raft.SnapshotStore, t transport) *rpcFilter {
	return &rpcFilter{
		raft: r, log: log, snapshots: snapshots, trans: t, toRaft: t.toRaft, messages: t.NetworkTransport.Consumer(),
		responses: make(chan raft.RPCResponse, 1), received: make(chan raft.RPC), cancelReceive: func() {},
	}
}

// run receives until ctx ends, which is the mux's.
func (r *rpcFilter) run(ctx context.Context) {
	defer r.receivers.Wait()
	for {
		m, ok := r.next(ctx)
		if !ok {
			return
		}
		if s, ok := m.Command.(*raft.InstallSnapshotRequest); ok && !isReceived(m) {
			r.receiveSnapshot(ctx, m, s)
			continue
		}
		resp := r.handle(ctx, m)
		if ctx.Err() != nil {
			return
		}
		m.RespChan <- resp // it has room for one
	}
}

// next waits for a message; false once ctx has ended.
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
	}
	return r.deliver(ctx, m)
}

// deliver gives Raft a message and returns its answer, which is void where ctx has ended.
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

// answerHeartbeat answers a heartbeat that finds Raft busy, and reports whether it did.
//
// The answer says that this node's term is the leader's, which was so when the term was
// read, and nothing of what the node holds. Raft would say the same, for in one term there
// is one leader. Should Raft be about to raise the term, then the answer is one that was
// still under way when that happened. Nothing of Raft's changes here, so that #695 can't
// come about; see [transport].
//
// The leader infers that it has not lost this node, which keeps it in office. That its
// entries are here it only infers from answers to those. Raft notes itself that it has
// heard of the leader, as soon as it is done with the leader's message.
func (r *rpcFilter) answerHeartbeat(m raft.RPC) bool {
	c, ok := m.Command.(*raft.AppendEntriesRequest)
	if !ok || !isHeartbeat(c) || r.raft.State() != raft.Follower {
		return false
	}
	if _, leader := r.raft.LeaderWithID(); string(leader) != string(c.ID) || r.raft.CurrentTerm() != c.Term {
		return false // it changes something, and is Raft's
	}
	m.RespChan <- raft.RPCResponse{Response: &raft.AppendEntriesResponse{
		RPCHeader: c.RPCHeader, Term: c.Term, LastLog: r.raft.LastIndex(), Success: true,
	}}
	return true
}

func isReceived(m raft.RPC) bool {
	_, ok := m.Reader.(*receivedSnapshot)
	return ok
}

// receiveSnapshot begins to receive a snapshot. There is one at a time, the newest: its
// sender has given up the last one, or leads no more.
func (r *rpcFilter) receiveSnapshot(ctx context.Context, m raft.RPC, s *raft.InstallSnapshotRequest) {
	var sink raft.SnapshotSink
	receiving := ctx
	// One of no use is read too, so that its sender gets the answer.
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

// install has Raft install a snapshot that has arrived. Much may have happened since it
// was sent.
func (r *rpcFilter) install(ctx context.Context, m raft.RPC, s *raft.InstallSnapshotRequest) raft.RPCResponse {
	a := m.Reader.(*receivedSnapshot)
	defer a.discard()
	if r.hasAppliedBeyond(s.LastLogIndex) {
		return raft.RPCResponse{Response: &raft.InstallSnapshotResponse{RPCHeader: s.RPCHeader, Term: s.Term, Success: true}}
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

// hasAppliedBeyond reports whether Raft has applied more than the entries up to an index, and its log
// shows that. The log may lag behind where a snapshot was installed while the node took one
// of its own. The leader goes by the log, so the snapshot must then be let through.
func (r *rpcFilter) hasAppliedBeyond(index uint64) bool {
	applied := r.raft.AppliedIndex()
	return index < applied && r.raft.LastIndex() >= applied
}

// append repeats entries that directly follow the snapshot as if they followed nothing. It
// must not do so for a message without entries: Raft would then take all that it has for
// committed, as far as the leader has committed.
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

// isSnapshotBoundary reports whether an entry is the last one of the newest snapshot.
func (r *rpcFilter) isSnapshotBoundary(index, term uint64) bool {
	list, err := r.snapshots.List()
	return err == nil && len(list) > 0 && list[0].Index == index && list[0].Term == term &&
		r.raft.AppliedIndex() >= index
}

// dropSuperseded deletes the entries that the newest snapshot stands for, unless the log
// leads up to that snapshot.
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
