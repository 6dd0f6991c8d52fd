package faults

import (
	"context"
	"errors"
	"io"
	"net"
	"sync"

	"github.com/decree-tx/decree/cmd/internal/localcluster"
)

// Links simulates the network between processes. A proxy in front of each address identifies the
// dialling process and holds back the traffic on links that are cut.
//
// A cut link behaves like total packet loss: data is delayed, nothing is reset, and new connections
// hang. When the link heals, the delayed data arrives. Traffic to or from processes that the
// supervisor did not start, such as this one, is never cut.
type Links struct {
	// set once by NewLinks
	supervisor *localcluster.Supervisor
	ctx        context.Context
	stop       context.CancelFunc
	work       sync.WaitGroup // proxies and connections
	sockets    *socketTable

	mu     sync.Mutex
	owners map[string]bool // of proxies; guarded by mu
	cuts   map[link]int    // how many cuts hold a link back; guarded by mu
	healed chan struct{}   // closed and replaced when a cut is undone; guarded by mu

	redirects map[Route]Route    // guarded by mu: the wrong route that replaces a usual one
	routed    map[net.Conn]Route // guarded by mu: the open connections
	arrived   map[Route]int      // guarded by mu
}

// link is one direction.
type link struct{ from, to string }

// outside is the name of any process that the supervisor did not start.
const outside = ""

// NewLinks makes the links of a supervisor's processes, which last as long as it does.
func NewLinks(s *localcluster.Supervisor) *Links {
	l := &Links{supervisor: s, owners: map[string]bool{}, cuts: map[link]int{}, healed: make(chan struct{})}
	l.redirects, l.routed, l.arrived = map[Route]Route{}, map[net.Conn]Route{}, map[Route]int{}
	l.sockets = &socketTable{path: socketTablePath}
	l.ctx, l.stop = context.WithCancel(context.Background())
	s.OnClose(l.close)
	return l
}

// Proxy starts a proxy for an owner's address on a free loopback port, and returns the proxy's
// address. Only connections through the proxy can be cut.
func (l *Links) Proxy(owner, address string) (string, error) {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return "", err
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.owners[owner] = true
	context.AfterFunc(l.ctx, func() { listener.Close() })
	l.work.Go(func() { l.accept(listener, owner, address) })
	return listener.Addr().String(), nil
}

// close ends every connection and proxy, and waits for that.
func (l *Links) close() error {
	l.stop()
	l.work.Wait()
	return nil
}

func (l *Links) accept(listener net.Listener, owner, address string) {
	for {
		c, err := listener.Accept()
		if err != nil {
			return
		}
		l.work.Go(func() { l.connect(c.(*net.TCPConn), owner, address) })
	}
}

// connect joins an accepted connection to the owner's address.
func (l *Links) connect(near *net.TCPConn, owner, address string) {
	defer near.Close()
	defer context.AfterFunc(l.ctx, func() { near.Close() })()
	dialler, err := l.dialler(near)
	if err != nil {
		return // it has hung up
	}
	// Opening a connection needs both directions.
	if !l.await(link{dialler, owner}) || !l.await(link{owner, dialler}) {
		return
	}
	defer l.forget(near)
	c, err := l.dialFor(near, dialler, address)
	if err != nil {
		near.SetLinger(0) // The dialler sees a reset, or at worst EOF.
		return
	}
	far := c.(*net.TCPConn)
	defer far.Close()
	defer context.AfterFunc(l.ctx, func() { far.Close() })()
	var back sync.WaitGroup
	back.Go(func() { l.carry(far, near, link{owner, dialler}) })
	l.carry(near, far, link{dialler, owner})
	back.Wait()
}

// chunk is how much of a connection's bytes is held here at most; the rest waits in
// the sender's and receiver's buffers.
const chunk = 32 << 10

// carry copies data and the final EOF in one direction, pausing while the link is cut.
func (l *Links) carry(from, to *net.TCPConn, way link) {
	buffer := make([]byte, chunk)
	for {
		n, err := from.Read(buffer)
		if !l.await(way) {
			return
		}
		if n > 0 {
			if _, failed := to.Write(buffer[:n]); failed != nil {
				from.CloseRead() // The receiver is gone.
				from.SetLinger(0)
				from.Close()
				return
			}
		}
		switch {
		case errors.Is(err, io.EOF):
			to.CloseWrite()
			return
		case err != nil: // reset
			to.SetLinger(0)
			to.Close()
			return
		}
	}
}

// await blocks until the link is up. It returns false if Links has been closed.
func (l *Links) await(way link) bool {
	for {
		l.mu.Lock()
		held, healed := l.cuts[way] > 0, l.healed
		l.mu.Unlock()
		if !held {
			return l.ctx.Err() == nil
		}
		select {
		case <-healed:
		case <-l.ctx.Done():
			return false
		}
	}
}

// Cut blocks the traffic in one direction only.
func (l *Links) Cut(from, to string) Undo { return l.cut(link{from, to}) }

// CutPair blocks the traffic between two processes in both directions.
func (l *Links) CutPair(a, b string) Undo { return l.cut(link{a, b}, link{b, a}) }

// Isolate cuts a process off from the named processes, or from all if none is named.
func (l *Links) Isolate(name string, others ...string) Undo {
	return l.cut(append(l.ways(name, others, true), l.ways(name, others, false)...)...)
}

// Mute blocks a process's outgoing traffic to the others.
func (l *Links) Mute(name string, others ...string) Undo {
	return l.cut(l.ways(name, others, true)...)
}

// Deafen blocks a process's incoming traffic from the others.
func (l *Links) Deafen(name string, others ...string) Undo {
	return l.cut(l.ways(name, others, false)...)
}

// ways returns a process's outgoing or incoming links.
func (l *Links) ways(name string, others []string, out bool) []link {
	if len(others) == 0 {
		others = l.everybody()
	}
	var all []link
	for _, other := range others {
		switch {
		case other == name:
		case out:
			all = append(all, link{name, other})
		default:
			all = append(all, link{other, name})
		}
	}
	return all
}

// everybody returns the names of all possible link endpoints.
func (l *Links) everybody() []string {
	names := map[string]bool{}
	for _, p := range l.supervisor.Processes() {
		names[p.Name()] = true
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	var all []string
	for name := range l.owners {
		names[name] = true
	}
	for name := range names {
		all = append(all, name)
	}
	return all
}

func (l *Links) cut(ways ...link) Undo {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, way := range ways {
		l.cuts[way]++
	}
	return undoOnce(func() error {
		l.mu.Lock()
		defer l.mu.Unlock()
		for _, way := range ways {
			if l.cuts[way]--; l.cuts[way] == 0 {
				delete(l.cuts, way)
			}
		}
		close(l.healed)
		l.healed = make(chan struct{})
		return nil
	})
}
