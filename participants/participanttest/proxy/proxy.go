// Package proxy injects network faults into the connections of a test. The tests of every layer may
// import it.
//
//	network := proxy.New(t)
//	dsn := server.DSNAt(network.Route(address), "orders")
//	network.SetDelay(20 * time.Millisecond)
//	network.SetFilter(func(_ context.Context, c proxy.Chunk) proxy.Action {
//		if bytes.Contains(c.Data, []byte("COMMIT PREPARED")) {
//			return proxy.Silence
//		}
//		return proxy.Forward
//	})
//
// The sockets belong to [participanttest.Proxy], which is part of the stable API. A test that must
// parse a protocol passes its own handler to [participanttest.NewProxyFunc].
package proxy

import (
	"bytes"
	"context"
	"io"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/decree-tx/decree/participants/participanttest"
)

// maxInFlight is the number of reads that a connection delays at once. It exceeds the 4,000
// messages that a broker's client sends without an acknowledgement.
const maxInFlight = 4096

// A Network is a set of TCP proxies on loopback that share their faults. It is safe for concurrent use.
type Network struct {
	t        testing.TB   // set once by New
	delay    atomic.Int64 // in nanoseconds
	refusing atomic.Bool
	filter   atomic.Pointer[Filter]
	accepted atomic.Int64

	mu      sync.Mutex
	proxies []*participanttest.Proxy // guarded by mu
}

// A Chunk is the data of one read from a connection.
type Chunk struct {
	Data    []byte // valid only during the call of the filter
	Request bool   // the client sent it
	Conn    int    // the network numbers its connections from 1
}

// A Filter decides what happens to a chunk. It is called concurrently for different connections and
// directions. While it blocks, it holds back one direction of one connection, and it must return when ctx ends.
type Filter func(ctx context.Context, c Chunk) Action

// An Action is the decision of a Filter.
type Action int

// These are the decisions that a Filter can make.
const (
	Forward Action = iota // pass the chunk on
	Drop                  // discard the chunk
	Silence               // discard the chunk and all later ones in its direction, but keep the connection open
	Close                 // discard the chunk and close the connection
)

// New returns a Network without faults. Its proxies listen until the test ends.
func New(t testing.TB) *Network { return &Network{t: t} }

// Listen starts a proxy for the server at an address.
func (n *Network) Listen(address string) *participanttest.Proxy {
	p := participanttest.NewProxyFunc(n.t, "tcp", address, n.serve)
	context.AfterFunc(n.t.Context(), p.Close) // Other cleanups must not wait for these connections.
	n.mu.Lock()
	defer n.mu.Unlock()
	n.proxies = append(n.proxies, p)
	return p
}

// Route returns an address that leads through the network to the given one.
func (n *Network) Route(address string) string { return n.Listen(address).Addr() }

// Proxy is Route in the form of a localcluster.Config.Proxy. It never fails.
func (n *Network) Proxy(_, address string) (string, error) { return n.Route(address), nil }

// SetDelay adds a delay to each round trip, also on open connections. Requests get all of it,
// because one timer is more accurate than two.
func (n *Network) SetDelay(d time.Duration) { n.delay.Store(int64(d)) }

// SetFilter replaces the filter, also on open connections. A nil filter forwards everything.
func (n *Network) SetFilter(f Filter) { n.filter.Store(&f) }

// SetRefusing sets whether new connections are closed at once. Open connections continue.
func (n *Network) SetRefusing(refusing bool) { n.refusing.Store(refusing) }

// Cut closes all open connections.
func (n *Network) Cut() {
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, p := range n.proxies {
		p.Cut()
	}
}

type request struct {
	data []byte
	read time.Time
}

// serve keeps reading while earlier requests are delayed, so the delay does not limit the bandwidth.
func (n *Network) serve(ctx context.Context, client, server net.Conn) {
	if n.refusing.Load() {
		return
	}
	conn := int(n.accepted.Add(1))
	ctx, cancel := context.WithCancel(ctx)
	var readers sync.WaitGroup
	defer readers.Wait()
	defer cancel()
	context.AfterFunc(ctx, func() { // This ends the reads.
		client.Close()
		server.Close()
	})
	readers.Go(func() {
		defer cancel()
		n.read(ctx, server, Chunk{Conn: conn}, func(data []byte) {
			_, _ = client.Write(data) // The other direction fails too.
		})
	})
	requests := make(chan request, maxInFlight)
	readers.Go(func() {
		defer close(requests)
		n.read(ctx, client, Chunk{Conn: conn, Request: true}, func(data []byte) {
			select {
			case requests <- request{bytes.Clone(data), time.Now()}:
			case <-ctx.Done():
			}
		})
	})
	err := withPreciseSleep(func(sleep func(time.Duration) error) error {
		for r := range requests {
			if err := sleep(time.Duration(n.delay.Load()) - time.Since(r.read)); err != nil {
				return err
			}
			_, _ = server.Write(r.data) // The other direction fails too.
		}
		return nil
	})
	if err != nil {
		n.t.Errorf("delay a request: %v", err)
	}
}

// read calls forward with the data that the filter lets through, until the connection ends.
func (n *Network) read(ctx context.Context, from net.Conn, c Chunk, forward func([]byte)) {
	buffer := make([]byte, 64<<10)
	for {
		size, err := from.Read(buffer)
		if err != nil {
			return
		}
		c.Data = buffer[:size]
		action := Forward
		if filter := n.filter.Load(); filter != nil && *filter != nil {
			action = (*filter)(ctx, c)
		}
		switch action {
		case Forward:
			forward(c.Data)
		case Drop:
		case Silence:
			_, _ = io.Copy(io.Discard, from) // It ends with the connection.
			return
		case Close:
			return
		}
	}
}

// Join copies data between two connections until one of them ends, and then closes both.
func Join(a, b net.Conn) {
	var directions sync.WaitGroup
	for _, ends := range [][2]net.Conn{{a, b}, {b, a}} {
		directions.Go(func() {
			_, _ = io.Copy(ends[0], ends[1]) // Both ends see the connection close.
			a.Close()
			b.Close()
		})
	}
	directions.Wait()
}

// Measure returns the median time of an echo through a proxy.
func (n *Network) Measure() time.Duration {
	check := func(err error) {
		if err != nil {
			n.t.Fatal(err)
		}
	}
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	check(err)
	defer listener.Close()
	near, err := net.Dial("tcp", n.Route(listener.Addr().String()))
	check(err)
	defer near.Close()
	far, err := listener.Accept()
	check(err)
	defer far.Close()
	times := make([]time.Duration, 21)
	for i := range times {
		start := time.Now()
		for _, ends := range [][2]net.Conn{{near, far}, {far, near}} {
			_, err := ends[0].Write([]byte{0})
			check(err)
			_, err = ends[1].Read([]byte{0})
			check(err)
		}
		times[i] = time.Since(start)
	}
	slices.Sort(times)
	return times[len(times)/2]
}
