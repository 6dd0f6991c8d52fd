package clustertest

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"sync"
	"time"
)

// Network is an in-memory network whose links can be cut in either direction, delayed or throttled. A cut link
// behaves like TCP under total packet loss: written data waits, and arrives when the link heals unless the
// connection was closed first. Cuts therefore also produce late messages. To a TCP user, occasional packet
// loss looks like latency, so use Delay to simulate it.
//
// Goroutines that wait on it are durably blocked, as testing/synctest requires.
type Network struct {
	mu        sync.Mutex
	listeners map[string]*listener // guarded by mu: by address
	cut       map[[2]string]bool   // guarded by mu: from, to
	bandwidth map[[2]string]int    // guarded by mu: bytes per second by from, to; 0 is unlimited
	routes    map[[2]string]string // guarded by mu: the address that is reached, by host and dialed address
	changed   chan struct{}        // guarded by mu: closed and replaced by each change of cut

	delay func(from, to string) time.Duration // set once by Delay; nil for none
}

// NewNetwork returns a network on which every link works.
func NewNetwork() *Network {
	return &Network{
		listeners: make(map[string]*listener),
		cut:       make(map[[2]string]bool),
		bandwidth: make(map[[2]string]int),
		routes:    make(map[[2]string]string),
		changed:   make(chan struct{}),
	}
}

// Host returns a cluster.Network for one process. name is the host part of the process's address. A restarted
// process needs a new Host.
func (n *Network) Host(name string) *Host {
	return &Host{network: n, name: name, conns: make(map[*conn]struct{})}
}

// Delay sets a function that returns the latency of each write. Writes on a connection still arrive in order.
// Call Delay before the network is used. delay must be safe for concurrent use.
func (n *Network) Delay(delay func(from, to string) time.Duration) { n.delay = delay }

// Narrow limits the bandwidth of each connection from one host to another, until Heal. It does not affect data
// that is already in flight.
func (n *Network) Narrow(from, to string, bytesPerSecond int) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.bandwidth[[2]string{from, to}] = bytesPerSecond
}

func (n *Network) bandwidthOf(from, to string) int {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.bandwidth[[2]string{from, to}]
}

// Cut blocks all traffic from one host to another, until Heal. The other direction is not affected.
func (n *Network) Cut(from, to string) { n.set(true, [2]string{from, to}) }

// CutBoth cuts both directions.
func (n *Network) CutBoth(a, b string) { n.set(true, [2]string{a, b}, [2]string{b, a}) }

// Misroute makes a host reach another address than the one that it dials, until Heal. Like a stale DNS record, it
// affects only new connections, and those stay where they are afterwards.
func (n *Network) Misroute(from, dialed, reached string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.routes[[2]string{from, dialed}] = reached
}

func (n *Network) resolve(from, dialed string) string {
	n.mu.Lock()
	defer n.mu.Unlock()
	return cmp.Or(n.routes[[2]string{from, dialed}], dialed)
}

// Heal undoes every Cut, Narrow and Misroute. Data that was waiting on a cut link is delivered.
func (n *Network) Heal() {
	n.mu.Lock()
	defer n.mu.Unlock()
	clear(n.cut)
	clear(n.routes)
	clear(n.bandwidth)
	n.broadcast()
}

func (n *Network) set(cut bool, links ...[2]string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, l := range links {
		n.cut[l] = cut
	}
	n.broadcast()
}

// broadcast wakes the goroutines that are waiting for a link. n.mu must be held.
func (n *Network) broadcast() {
	close(n.changed)
	n.changed = make(chan struct{})
}

// link reports whether a link is up, and returns a channel that is closed when that may have changed.
func (n *Network) link(from, to string) (works bool, changed <-chan struct{}) {
	n.mu.Lock()
	defer n.mu.Unlock()
	return !n.cut[[2]string{from, to}], n.changed
}

// Host is one process's side of a Network.
type Host struct {
	network *Network
	name    string

	mu       sync.Mutex
	dead     bool               // guarded by mu
	listener *listener          // guarded by mu: the most recent listener
	conns    map[*conn]struct{} // guarded by mu
}

// Kill closes the host's listener and connections, as the kernel does when a process dies. The host cannot
// connect again.
func (h *Host) Kill() {
	h.mu.Lock()
	h.dead = true
	l, conns := h.listener, h.conns
	h.conns = make(map[*conn]struct{})
	h.mu.Unlock()
	if l != nil {
		l.Close()
	}
	for c := range conns {
		c.Close()
	}
}

// Reset resets the host's connections to another host. Data in flight is lost, and both ends get ECONNRESET.
func (h *Host) Reset(other string) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for c := range h.conns {
		if string(c.to) == other {
			c.in.reset()
			c.out.reset()
		}
	}
}

// track registers a connection for Kill and Reset. If the host is already dead, it closes the connection.
func (h *Host) track(c *conn) error {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.dead {
		c.Close()
		return net.ErrClosed
	}
	h.conns[c] = struct{}{}
	c.untrack = func() {
		h.mu.Lock()
		defer h.mu.Unlock()
		delete(h.conns, c)
	}
	return nil
}

// Listen listens on an address, whose host part must be the host's name.
func (h *Host) Listen(address string) (net.Listener, error) {
	host, _, err := net.SplitHostPort(address)
	if err != nil {
		return nil, err
	}
	if host != h.name {
		return nil, fmt.Errorf("listen %s: this host is %s", address, h.name)
	}
	n := h.network
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.listeners[address] != nil {
		return nil, fmt.Errorf("listen %s: address already in use", address)
	}
	l := &listener{host: h, address: addr(address), queue: make(chan *conn), closed: make(chan struct{})}
	n.listeners[address] = l
	h.mu.Lock()
	defer h.mu.Unlock()
	h.listener = l
	return l, nil
}

// Dial connects to an address. Like a TCP handshake, it waits while the link is cut in either direction, until
// ctx is done.
func (h *Host) Dial(ctx context.Context, address string) (net.Conn, error) {
	address = h.network.resolve(h.name, address)
	host, _, err := net.SplitHostPort(address)
	if err != nil {
		return nil, err
	}
	if err := h.awaitLink(ctx, host); err != nil {
		return nil, fmt.Errorf("dial %s: %w", address, err)
	}
	n := h.network
	n.mu.Lock()
	l := n.listeners[address]
	n.mu.Unlock()
	if l == nil {
		return nil, fmt.Errorf("dial %s: connection refused", address)
	}
	near, far := connect(n, h.name, host)
	if err := h.track(near); err != nil {
		return nil, fmt.Errorf("dial %s: %w", address, err)
	}
	select {
	case l.queue <- far:
		return near, nil
	case <-l.closed:
		near.Close()
		return nil, fmt.Errorf("dial %s: connection refused", address)
	case <-ctx.Done():
		near.Close()
		return nil, fmt.Errorf("dial %s: %w", address, ctx.Err())
	}
}

// awaitLink waits until the link to host is up in both directions.
func (h *Host) awaitLink(ctx context.Context, host string) error {
	for {
		forward, changed := h.network.link(h.name, host)
		back, _ := h.network.link(host, h.name)
		if forward && back {
			return nil
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

type listener struct {
	host    *Host
	address addr
	queue   chan *conn
	closed  chan struct{}
	once    sync.Once
}

func (l *listener) Accept() (net.Conn, error) {
	select {
	case c := <-l.queue:
		if err := l.host.track(c); err != nil {
			return nil, err
		}
		return c, nil
	case <-l.closed:
		return nil, net.ErrClosed
	}
}

func (l *listener) Close() error {
	l.once.Do(func() {
		n := l.host.network
		n.mu.Lock()
		defer n.mu.Unlock()
		close(l.closed)
		delete(n.listeners, string(l.address))
	})
	return nil
}

func (l *listener) Addr() net.Addr { return l.address }

type addr string

func (addr) Network() string  { return "memory" }
func (a addr) String() string { return string(a) }
