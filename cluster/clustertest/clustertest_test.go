package clustertest

import (
	"context"
	"errors"
	"io"
	"net"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
	"golang.org/x/net/nettest"

	"github.com/decree-tx/decree/participants/participanttest/tier"
)

func TestConnBehavesAsNetConn(t *testing.T) {
	nettest.TestConn(t, func() (a, b net.Conn, stop func(), err error) {
		near, far := connect(NewNetwork(), "a", "b")
		return near, far, func() { near.Close(); far.Close() }, nil
	})
}

// connectedPair returns both ends of a connection from host a to host b.
func connectedPair(t *testing.T, n *Network) (near, far net.Conn, a, b *Host) {
	t.Helper()
	a, b = n.Host("a"), n.Host("b")
	l, err := b.Listen("b:1")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { l.Close() })
	accepted := make(chan net.Conn)
	go func() {
		c, _ := l.Accept()
		accepted <- c
	}()
	if near, err = a.Dial(context.Background(), "b:1"); err != nil {
		t.Fatal(err)
	}
	return near, <-accepted, a, b
}

func TestCutLinkKeepsBytesUntilItHeals(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := NewNetwork()
		near, far, _, _ := connectedPair(t, n)
		n.Cut("a", "b")
		if _, err := near.Write([]byte("late")); err != nil {
			t.Fatal(err)
		}
		far.SetReadDeadline(time.Now().Add(time.Hour))
		if got, err := far.Read(make([]byte, 4)); err == nil {
			t.Fatalf("%d bytes passed a cut link", got)
		}
		far.SetReadDeadline(time.Time{})

		// The other direction works.
		far.Write([]byte("back"))
		b := make([]byte, 4)
		if _, err := io.ReadFull(near, b); err != nil || string(b) != "back" {
			t.Fatalf("got %q and %v", b, err)
		}
		n.Heal()
		if _, err := io.ReadFull(far, b); err != nil || string(b) != "late" {
			t.Errorf("after the link healed: got %q and %v", b, err)
		}
	})
}

func TestDialOverACutLinkWaits(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := NewNetwork()
		_, _, a, _ := connectedPair(t, n)
		n.Cut("b", "a") // blocks the handshake's reply
		ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
		defer cancel()
		began := time.Now()
		if _, err := a.Dial(ctx, "b:1"); !errors.Is(err, context.DeadlineExceeded) || time.Since(began) < time.Minute {
			t.Errorf("got %v after %s", err, time.Since(began))
		}
		if _, err := a.Dial(context.Background(), "c:1"); err == nil {
			t.Error("dialing an address without a listener succeeded")
		}
	})
}

// Writes arrive in order even if the later one has a shorter delay. A deadline or Close still interrupts a
// read that is waiting for them.
func TestDelayedWritesArriveInOrder(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := NewNetwork()
		delays := make(chan time.Duration, 4)
		n.Delay(func(string, string) time.Duration { return <-delays })
		near, far, _, _ := connectedPair(t, n)
		began := time.Now()
		delays <- 30 * time.Millisecond
		delays <- 10 * time.Millisecond
		near.Write([]byte("first, "))
		near.Write([]byte("second"))
		b := make([]byte, 13)
		far.SetReadDeadline(began.Add(20 * time.Millisecond))
		if got, err := far.Read(b); err == nil {
			t.Errorf("%d bytes arrived too early", got)
		}
		far.SetReadDeadline(time.Time{})
		if _, err := io.ReadFull(far, b); err != nil || string(b) != "first, second" {
			t.Errorf("got %q and %v", b, err)
		}
		if took := time.Since(began); took != 30*time.Millisecond {
			t.Errorf("it took %s", took)
		}
		delays <- time.Hour
		near.Write([]byte("x"))
		time.AfterFunc(time.Second, func() { far.Close() })
		if _, err := far.Read(b); err == nil || time.Since(began) > time.Minute {
			t.Errorf("Close during a read: got %v after %s", err, time.Since(began))
		}
	})
}

// A reset discards data in flight, and does not affect connections to other hosts.
func TestResetFailsBothEnds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		near, far, a, _ := connectedPair(t, NewNetwork())
		near.Write([]byte("lost"))
		a.Reset("c")
		if _, err := far.Read(make([]byte, 1)); err != nil {
			t.Errorf("read after a reset of another link: %v", err)
		}
		a.Reset("b")
		for name, c := range map[string]net.Conn{"near": near, "far": far} {
			if _, err := c.Read(make([]byte, 4)); !errors.Is(err, syscall.ECONNRESET) {
				t.Errorf("read %s: %v", name, err)
			}
			if _, err := c.Write([]byte("x")); !errors.Is(err, syscall.ECONNRESET) {
				t.Errorf("write %s: %v", name, err)
			}
		}
	})
}

func TestKilledHostClosesConnectionsAndListener(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		near, _, a, b := connectedPair(t, NewNetwork())
		b.Kill()
		if _, err := near.Read(make([]byte, 1)); err != io.EOF {
			t.Errorf("read: %v", err)
		}
		if _, err := near.Write([]byte("x")); err == nil {
			t.Error("a write to a dead process succeeded")
		}
		if _, err := a.Dial(context.Background(), "b:1"); err == nil {
			t.Error("a killed host accepted a connection")
		}
		if _, err := b.Dial(context.Background(), "a:1"); err == nil {
			t.Error("a killed host opened a connection")
		}
		if _, err := b.network.Host("b").Listen("b:1"); err != nil {
			t.Errorf("the restarted host cannot listen: %v", err)
		}
	})
}

// counter is a state machine that counts commands.
type counter struct {
	mu    sync.Mutex
	count int
}

func (c *counter) Apply(*raft.Log) any {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.count++
	return c.count
}
func (c *counter) Snapshot() (raft.FSMSnapshot, error) { return nil, errors.New("no snapshots") }
func (c *counter) Restore(io.ReadCloser) error         { return nil }

// Election timeouts cost no real time in a synctest bubble, so fifty failovers are limited only by the disk.
func TestFailoversInVirtualTime(t *testing.T) {
	tier.From(t, tier.CI)
	for name, memory := range map[string]bool{"files": false, "memory": true} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := New(t, Options{FSM: func(string) raft.FSM { return &counter{} }, Memory: memory})
				for range 50 {
					c.Apply([]byte("a"))
					leader := c.WaitLeader().Status().ID
					c.Crash(leader)
					c.WaitLeaderExcept(leader)
					c.Start(leader)
				}
				if _, answer := c.Apply([]byte("a")); answer.(int) < 51 {
					t.Errorf("%v commands were applied, want at least 51", answer)
				}
			})
		})
	}
}
