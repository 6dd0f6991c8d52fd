//go:build orm

package orm

import (
	"bytes"
	"context"
	"io"
	"net"
	"sync/atomic"
	"testing"
	"time"
)

// A network adds a delay to each round trip through its proxies. Requests get all of it, because
// one timer is more accurate than two.
type network struct {
	t     testing.TB
	delay atomic.Int64 // in nanoseconds
}

// proxy is a localcluster.Config.Proxy.
func (n *network) proxy(_, address string) (string, error) { return relay(n.t, address, n.serve), nil }

// serve keeps reading while earlier data is delayed, so the delay does not limit the bandwidth.
func (n *network) serve(_ context.Context, client, server net.Conn) {
	go func() {
		defer client.Close()
		_, _ = io.Copy(client, server) // Both ends see the connection close.
	}()
	chunks := make(chan arrival, pipelineDepth)
	go func() {
		defer close(chunks)
		for buffer := make([]byte, 64<<10); ; {
			size, err := client.Read(buffer)
			if err != nil {
				return
			}
			chunks <- arrival{bytes.Clone(buffer[:size]), time.Now()}
		}
	}()
	err := withPreciseSleep(func(sleep func(time.Duration) error) error {
		for c := range chunks {
			if err := sleep(time.Duration(n.delay.Load()) - time.Since(c.at)); err != nil {
				return err
			}
			_, _ = server.Write(c.message) // The other direction fails too.
		}
		return nil
	})
	if err != nil {
		n.t.Errorf("delay a request: %v", err)
	}
}

// measure returns the median time in milliseconds of an echo through a proxy.
func (n *network) measure(t testing.TB) float64 {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	check(t, err)
	defer listener.Close()
	near, err := net.Dial("tcp", relay(t, listener.Addr().String(), n.serve))
	check(t, err)
	defer near.Close()
	far, err := listener.Accept()
	check(t, err)
	defer far.Close()
	var times []float64
	for range 21 {
		start := time.Now()
		for _, ends := range [][2]net.Conn{{near, far}, {far, near}} {
			check(t, write(ends[0], message{0}))
			_, err := ends[1].Read([]byte{0})
			check(t, err)
		}
		times = append(times, time.Since(start).Seconds()*1000)
	}
	return median(times)
}
