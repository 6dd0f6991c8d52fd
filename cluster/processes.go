package cluster

import (
	"context"
	"fmt"
	"io"
	"net"
	"sync"
	"time"

	"github.com/decree-tx/decree/fsm/support/async"
)

// processes makes sure that a node is connected to only one process of each member.
//
// Two processes that run on copies of one data directory have the same ID and incarnation. Each would vote, and
// each would lack the entries that the other has acknowledged. From outside, the second one looks like a
// restart, except that the first is still running. So a node keeps an idle connection to each member, and pings
// it when another process claims to be that member. If there is a response, the newcomer is refused.
type processes struct {
	self    string        // this process's ID
	timeout time.Duration // for a ping
	mux     *mux

	mu      sync.Mutex
	current map[string]*process // guarded by mu: by node ID
	tooOld  map[string]string   // guarded by mu: by node ID, the last process that was below Config.MinLevel
}

// process is the accepted process of a member. Its fields, except hello, are guarded by processes.mu.
type process struct {
	hello    *hello
	pings    net.Conn      // nil if there is no ping connection
	answered chan struct{} // closed and replaced when pings receives a response or fails
	// A series of refusals of other processes began at firstRefusal.
	firstRefusal, lastRefusal time.Time
}

// bind assigns a connection to a peer's process. If that replaces the member's previous process, it closes that
// one's connections.
func (ps *processes) bind(ctx context.Context, conn *muxConn, peer *hello) error {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	for {
		if process, ok := ps.tooOld[peer.From]; ok && process == peer.Process {
			return oldPeerError(peer.From)
		}
		old := ps.current[peer.From]
		if old != nil && old.hello.Process == peer.Process {
			break
		}
		if old == nil || old.pings == nil || old.hello.disk().Incarnation != peer.disk().Incarnation {
			ps.current[peer.From] = &process{hello: peer, answered: make(chan struct{})}
			ps.mux.closeWhere(func(h *hello) bool { return h.From == peer.From && h.Process != peer.Process })
			break
		}
		if err := ps.checkStopped(ctx, old); err != nil {
			return err
		}
	}
	conn.peer.Store(peer)
	return nil
}

// refuse closes the connections of a member's process that is too old, and makes bind reject it. It returns false
// if it has done that before.
func (ps *processes) refuse(member, process string) (first bool) {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	if known, ok := ps.tooOld[member]; ok && known == process {
		return false
	}
	ps.tooOld[member] = process
	ps.mux.closeWhere(func(h *hello) bool { return h.From == member && h.Process == process })
	return true
}

// responds reports whether a member's process responds on its existing connection, wherever its address leads now.
func (ps *processes) responds(ctx context.Context, id string) bool {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	p := ps.current[id]
	return p != nil && p.pings != nil && ps.ping(ctx, p)
}

// ping returns false if a process does not respond before the timeout, and true if it does or ctx ends. It releases
// ps.mu while it waits.
func (ps *processes) ping(ctx context.Context, p *process) bool {
	conn, answered := p.pings, p.answered
	ps.mu.Unlock()
	// The timer outlives a caller with an early deadline, so that a later call finds the result.
	time.AfterFunc(ps.timeout, func() {
		if !async.IsClosed(answered) {
			conn.Close()
		}
	})
	conn.Write([]byte{0}) // if it fails, so does the read in watch
	select {
	case <-answered:
	case <-ctx.Done():
	}
	ps.mu.Lock()
	return p.pings == conn
}

// checkStopped returns nil if a process does not respond to a ping. It releases ps.mu while it waits.
func (ps *processes) checkStopped(ctx context.Context, p *process) error {
	if !ps.ping(ctx, p) || ctx.Err() != nil {
		return ctx.Err()
	}
	if time.Since(p.lastRefusal) > reportEvery {
		p.firstRefusal = time.Now()
	}
	p.lastRefusal = time.Now()
	return fmt.Errorf("two processes run as node %s on copies of one data directory, and this connection is with the one that is not in use: find out which one is the copy, and stop it", p.hello.From)
}

// watch makes conn the ping connection of its peer's process, and returns when it fails.
func (ps *processes) watch(conn *muxConn) {
	defer conn.Close()
	peer := conn.peer.Load()
	ps.mu.Lock()
	defer ps.mu.Unlock()
	p := ps.current[peer.From]
	if p.hello.Process != peer.Process {
		return
	}
	for p.pings = conn; p.pings != nil; {
		ps.mu.Unlock()
		_, err := conn.Read(make([]byte, 64))
		ps.mu.Lock()
		if err != nil {
			p.pings = nil
		}
		close(p.answered)
		p.answered = make(chan struct{})
	}
}

// duplicated returns the members that a second process keeps claiming to be. A single refusal is no evidence,
// because a request can arrive after the process that sent it has been restarted.
func (ps *processes) duplicated() (ids []string) {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	for id, p := range ps.current {
		if time.Since(p.lastRefusal) < reportEvery && p.lastRefusal.Sub(p.firstRefusal) > ps.timeout {
			ids = append(ids, id)
		}
	}
	return ids
}

// answerPings echoes every byte until the connection ends.
func answerPings(conn net.Conn) { io.CopyBuffer(conn, conn, make([]byte, 64)) }

// watchProcesses keeps a ping connection to every other member until the node stops.
func (n *Node) watchProcesses() {
	var watching sync.Map // the IDs of the members that have a goroutine
	for {
		for _, p := range n.others(n.Status().Members) {
			if _, busy := watching.LoadOrStore(p.ID, true); busy {
				continue
			}
			n.work.Go(func() {
				defer watching.Delete(p.ID)
				ctx, cancel := context.WithTimeout(n.ctx, n.cfg.RPCTimeout)
				defer cancel()
				if conn, _, err := n.connect(ctx, p, protocolPing); err == nil {
					n.processes.watch(conn)
				}
			})
		}
		if !async.Sleep(n.ctx, n.cfg.ElectionTimeout) {
			return
		}
	}
}

// ProcessID returns the random ID of the process that last proved to be a member, which may be this node. It
// lets other kinds of connections confirm that they lead to the same process. It is empty if there was no contact.
func (n *Node) ProcessID(member string) string {
	if member == n.cfg.ID {
		return n.processes.self
	}
	n.processes.mu.Lock()
	defer n.processes.mu.Unlock()
	if p := n.processes.current[member]; p != nil {
		return p.hello.Process
	}
	return ""
}
