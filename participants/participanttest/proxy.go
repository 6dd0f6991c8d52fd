package participanttest

import (
	"bytes"
	"context"
	"net"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"testing"
)

// Proxy sits in front of a resource's socket so that a test can cut
// connections. Until then, it forwards all data unchanged.
type Proxy struct {
	// These are set once, before the first connection is accepted.
	network, address string
	serve            func(ctx context.Context, client, resource net.Conn)
	listener         net.Listener
	goroutines       sync.WaitGroup

	mu      sync.Mutex // guards the fields below
	closed  bool
	conns   map[*proxyConn]bool
	cutAt   []byte // the pattern of a pending CutAt, or nil
	arrives bool
}

// NewProxy starts a proxy for the resource at the given address. The proxy
// stops when the test ends.
func NewProxy(t testing.TB, network, address string) *Proxy {
	t.Helper()
	return NewProxyFunc(t, network, address, nil)
}

// NewProxyFunc is like [NewProxy], but lets the test delay, drop or rewrite data. For each client,
// the proxy connects to the resource and calls serve in a new goroutine. It closes both connections
// and cancels ctx when serve returns or the connection is cut, and serve must then return.
//
// A nil serve forwards the data as NewProxy does. [Proxy.CutAt] works only in that case.
func NewProxyFunc(t testing.TB, network, address string, serve func(ctx context.Context, client, resource net.Conn)) *Proxy {
	t.Helper()
	p := &Proxy{network: network, address: address, serve: serve, conns: map[*proxyConn]bool{}}
	if serve == nil {
		p.serve = p.forward
	}
	here := "127.0.0.1:0"
	if network == "unix" {
		dir, err := os.MkdirTemp("", "proxy-") // t.TempDir is too long for a socket's path
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { os.RemoveAll(dir) })
		here = filepath.Join(dir, filepath.Base(address))
	}
	var err error
	if p.listener, err = net.Listen(network, here); err != nil {
		t.Fatal(err)
	}
	p.goroutines.Go(p.accept)
	t.Cleanup(p.Close)
	return p
}

// Addr returns the address that the proxy listens on. A Unix socket has the
// same base name as the resource's socket, in a separate directory, because
// PostgreSQL clients are configured with the directory.
func (p *Proxy) Addr() string { return p.listener.Addr().String() }

// CutAt cuts the next connection on which a client sends words, one time only.
// If arrives is false, the data that contains words is dropped. If it is true,
// the data is forwarded and the response is dropped.
func (p *Proxy) CutAt(words string, arrives bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.cutAt, p.arrives = []byte(words), arrives
}

// Cut closes all current connections.
func (p *Proxy) Cut() {
	p.mu.Lock()
	defer p.mu.Unlock()
	for s := range p.conns {
		s.cut()
	}
}

// Close closes all connections, refuses new ones and waits for the proxy's goroutines. It may be
// called more than once, and is called automatically when the test ends.
func (p *Proxy) Close() {
	p.mu.Lock()
	p.closed = true
	p.mu.Unlock()
	p.listener.Close()
	p.Cut()
	p.goroutines.Wait()
}

func (p *Proxy) accept() {
	for {
		client, err := p.listener.Accept()
		if err != nil {
			return
		}
		resource, err := net.Dial(p.network, p.address)
		if err != nil {
			client.Close()
			continue
		}
		p.start(client, resource)
	}
}

// start serves one client in the background.
func (p *Proxy) start(client, resource net.Conn) {
	ctx, cancel := context.WithCancel(context.Background())
	c := &proxyConn{client: client, resource: resource, cancel: cancel}
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.closed {
		c.cut()
		return
	}
	p.conns[c] = true
	p.goroutines.Go(func() {
		defer p.remove(c)
		p.serve(ctx, client, resource)
	})
}

func (p *Proxy) remove(c *proxyConn) {
	c.cut()
	p.mu.Lock()
	defer p.mu.Unlock()
	delete(p.conns, c)
}

// proxyConn is a client's connection and the matching connection to the resource.
type proxyConn struct {
	client, resource net.Conn
	cancel           context.CancelFunc
}

func (c *proxyConn) cut() {
	c.cancel()
	c.client.Close()
	c.resource.Close()
}

// forward copies data in both directions until either side closes or CutAt matches.
func (p *Proxy) forward(_ context.Context, client, resource net.Conn) {
	var dropResponses atomic.Bool
	p.goroutines.Go(func() {
		last := p.forwardRequests(client, resource)
		if last == nil {
			resource.Close()
			return
		}
		dropResponses.Store(true)
		resource.Write(last)
		client.Close()
		// A full close with unread responses could reset the connection before the resource has
		// read the request.
		if half, ok := resource.(interface{ CloseWrite() error }); ok {
			half.CloseWrite()
		}
	})
	buffer := make([]byte, 32<<10)
	for {
		n, err := resource.Read(buffer)
		if n > 0 && !dropResponses.Load() {
			if _, err := client.Write(buffer[:n]); err != nil {
				return
			}
		}
		if err != nil {
			return
		}
	}
}

// longestPattern is how many bytes of earlier reads are searched again, to find a pattern that is
// split across reads.
const longestPattern = 64

// forwardRequests copies the client's data until either side closes or CutAt matches. If the
// matching data should still reach the resource, it returns that data unsent.
func (p *Proxy) forwardRequests(client, resource net.Conn) (last []byte) {
	buffer := make([]byte, 32<<10)
	var recent []byte
	for {
		n, err := client.Read(buffer)
		recent = append(recent, buffer[:n]...)
		if cut, arrives := p.matches(recent); cut && arrives {
			return buffer[:n]
		} else if cut {
			return nil
		}
		if _, writeErr := resource.Write(buffer[:n]); err != nil || writeErr != nil {
			return nil
		}
		recent = bytes.Clone(recent[max(0, len(recent)-longestPattern):])
	}
}

// matches reports whether data contains the pattern of a pending CutAt. If so, it clears the pattern.
func (p *Proxy) matches(data []byte) (cut, arrives bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.cutAt == nil || !bytes.Contains(data, p.cutAt) {
		return false, false
	}
	p.cutAt = nil
	return true, p.arrives
}
