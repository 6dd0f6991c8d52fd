package messages

import (
	"bytes"
	"context"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"
)

// filler is the text of the benchmark's messages, which have 256 bytes with their quotes.
var filler = strings.Repeat("x", 254)

// network is a set of loopback proxies that can delay data or refuse connections.
type network struct {
	t         testing.TB
	roundTrip atomic.Int64 // the added delay in nanoseconds, half in each direction
	running   sync.WaitGroup

	// resumed is when the destination's name or a message first passed after restore, or nil.
	resumed atomic.Pointer[time.Time]

	mu     sync.Mutex
	up     context.Context    // ends when the network goes down; guarded by mu
	cancel context.CancelFunc // ends up; guarded by mu
}

func newNetwork(t testing.TB) *network {
	n := &network{t: t}
	n.restore()
	t.Cleanup(n.running.Wait)
	return n
}

// cut closes all connections, and closes new ones until restore is called.
func (n *network) cut() {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.cancel()
}

func (n *network) restore() {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.up, n.cancel = context.WithCancel(n.t.Context())
	n.resumed.Store(nil)
}

// proxy is a route through the network.
func (n *network) proxy(address string) string {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	must(n.t, err)
	context.AfterFunc(n.t.Context(), func() { listener.Close() })
	n.running.Go(func() {
		for {
			conn, err := listener.Accept()
			if err != nil {
				return
			}
			n.running.Go(func() { n.relay(conn, address) })
		}
	})
	return listener.Addr().String()
}

func (n *network) relay(near net.Conn, address string) {
	n.mu.Lock()
	ctx, cancel := context.WithCancel(n.up)
	n.mu.Unlock()
	defer cancel()
	context.AfterFunc(ctx, func() { near.Close() }) // This ends the reads.
	far, err := new(net.Dialer).DialContext(ctx, "tcp", address)
	if err != nil {
		return
	}
	context.AfterFunc(ctx, func() { far.Close() }) // This ends the reads.
	n.running.Go(func() {
		defer cancel()
		n.forward(far, near)
	})
	n.forward(near, far)
}

// forward copies one direction of a connection. It keeps reading while earlier data is delayed, so
// the delay does not limit the bandwidth.
func (n *network) forward(from, to net.Conn) {
	type chunk struct {
		data []byte
		due  time.Time
	}
	chunks := make(chan chunk, window)
	n.running.Go(func() {
		defer close(chunks)
		buffer := make([]byte, 64<<10)
		for {
			size, err := from.Read(buffer)
			if err != nil {
				return
			}
			now := time.Now()
			if n.resumed.Load() == nil && concernsDestination(buffer[:size]) {
				n.resumed.CompareAndSwap(nil, &now)
			}
			chunks <- chunk{bytes.Clone(buffer[:size]), now.Add(time.Duration(n.roundTrip.Load() / 2))}
		}
	})
	for c := range chunks {
		time.Sleep(time.Until(c.due))
		to.Write(c.data) // The other direction fails too, and closes both ends.
	}
}

// concernsDestination reports whether data names the destination or contains a benchmark's message.
// Kafka's produce requests identify a topic only by its ID.
func concernsDestination(data []byte) bool {
	return bytes.Contains(data, []byte(destination)) || bytes.Contains(data, []byte(filler))
}
