package participanttest

import (
	"bytes"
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
	network, address string
	listener         net.Listener
	goroutines       sync.WaitGroup

	mu      sync.Mutex // guards what follows
	closed  bool
	conns   map[*proxyConn]bool
	cutAt   []byte // cut where a client sends these bytes; nil for nowhere
	arrives bool
}

// NewProxy starts a proxy for the resource at the given address. The proxy
// stops when the test ends.
func NewProxy(t testing.TB, network, address string) *Proxy {
	t.Helper()
	p := &Proxy{network: network, address: address, conns: map[*proxyConn]bool{}}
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
	t.Cleanup(p.close)
	return p
}

// Wire is an alias for [Proxy].
//
// Deprecated: Use [Proxy].
type Wire = Proxy

// NewWire calls [NewProxy].
//
// Deprecated: Use [NewProxy].
func NewWire(t testing.TB, network, address string) *Wire {
	t.Helper()
	return NewProxy(t, network, address)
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

func (p *Proxy) close() {
	p.mu.Lock()
	p.closed = true
	p.mu.Unlock()
	p.listener.Close() // accept ends in any case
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
			client.Close() // the client sees that nobody is there
			continue
		}
		p.relay(&proxyConn{client: client, resource: resource})
	}
}

// relay passes on what both ends say until either has gone.
func (p *Proxy) relay(s *proxyConn) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.closed {
		s.cut()
		return
	}
	p.conns[s] = true
	var pumps sync.WaitGroup
	pumps.Go(func() { s.requests(p) })
	pumps.Go(s.answers)
	p.goroutines.Go(func() {
		pumps.Wait()
		p.mu.Lock()
		defer p.mu.Unlock()
		delete(p.conns, s)
	})
}

// matches reports whether the connection is to be cut at these bytes, and how. It
// does so once for each CutAt.
func (p *Proxy) matches(said []byte) (cut, arrives bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.cutAt == nil || !bytes.Contains(said, p.cutAt) {
		return false, false
	}
	p.cutAt = nil
	return true, p.arrives
}

// longestPattern is how many bytes of earlier reads are looked at again for words
// that came in two pieces.
const longestPattern = 64

// proxyConn is one client's connection, in two halves.
type proxyConn struct {
	client, resource net.Conn
	muted            atomic.Bool // the client gets no more answers
}

func (c *proxyConn) cut() {
	c.client.Close()
	c.resource.Close()
}

// requests forwards what the client sends, until it has gone or sends the words of CutAt.
func (c *proxyConn) requests(p *Proxy) {
	buffer := make([]byte, 32<<10)
	var before []byte
	for {
		n, err := c.client.Read(buffer)
		said := buffer[:n]
		heard := append(before, said...)
		if cut, arrives := p.matches(heard); cut && arrives {
			c.forwardLast(said)
			return
		} else if cut {
			break
		}
		if _, failed := c.resource.Write(said); err != nil || failed != nil {
			break
		}
		before = bytes.Clone(heard[max(0, len(heard)-longestPattern):])
	}
	c.cut()
}

// forwardLast passes on a request whose answer is not. The resource is left to read it
// in peace: a close with answers unread could take the request from it again.
func (c *proxyConn) forwardLast(said []byte) {
	c.muted.Store(true)
	c.resource.Write(said) // the connection ends here
	c.client.Close()
	if half, ok := c.resource.(interface{ CloseWrite() error }); ok {
		half.CloseWrite()
	}
}

// answers forwards what the resource sends, or only reads it, until it has gone.
func (c *proxyConn) answers() {
	defer c.cut()
	buffer := make([]byte, 32<<10)
	for {
		n, err := c.resource.Read(buffer)
		if n > 0 && !c.muted.Load() {
			if _, err := c.client.Write(buffer[:n]); err != nil {
				return
			}
		}
		if err != nil {
			return
		}
	}
}
