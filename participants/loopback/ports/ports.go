// Package ports reserves loopback addresses for temporary servers that start listening later, or
// that restart on the same address. Port 0 is unsuitable for them, because the system can reassign
// the port as soon as its listener closes.
package ports

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"sync"
	"time"
)

// The range is below the ephemeral ports that systems use for port 0 and for outgoing connections.
const (
	lowest = 10_000
	Limit  = 31_000 // exclusive
)

const tries = 1000

// kept refers to the reservations of Free, so that the garbage collector does not close their sockets.
var kept struct {
	sync.Mutex
	releases []func()
}

// Free is like Reserve, but the reservation lasts until this process exits.
func Free(n int) ([]string, error) {
	found, release, err := Reserve(n)
	if err != nil {
		return nil, err
	}
	kept.Lock()
	defer kept.Unlock()
	kept.releases = append(kept.releases, release)
	return found, nil
}

// Reserve returns n unused addresses. Until release is called, this package does not return them
// again in this or any other process, and each uses a file descriptor.
func Reserve(n int) (found []string, release func(), err error) {
	var sockets []net.PacketConn
	release = func() {
		for _, socket := range sockets {
			socket.Close()
		}
	}
	for failures := 0; len(found) < n; {
		address := fmt.Sprintf("127.0.0.1:%d", lowest+rand.N(Limit-lowest))
		if socket, err := claim(address); err == nil {
			found, sockets = append(found, address), append(sockets, socket)
		} else if failures++; failures == tries {
			release()
			return nil, nil, fmt.Errorf("no free port on 127.0.0.1: %w", err)
		}
	}
	return found, release, nil
}

// TB is the part of testing.TB that ForTest uses.
type TB interface {
	Helper()
	Fatal(args ...any)
}

// ForTest returns one address from Free, or fails the test.
func ForTest(t TB) string {
	t.Helper()
	found, err := Free(1)
	if err != nil {
		t.Fatal(err)
	}
	return found[0]
}

// claim opens a UDP socket with the same port number. That makes the reservation visible to other
// processes while the TCP port stays free.
func claim(address string) (net.PacketConn, error) {
	socket, err := net.ListenPacket("udp", address)
	if err != nil {
		return nil, err
	}
	if err := Check(address); err != nil {
		return nil, errors.Join(err, socket.Close())
	}
	return socket, nil
}

// Check returns an error if a server cannot listen on address.
func Check(address string) error {
	l, err := net.Listen("tcp", address)
	if err != nil {
		return err
	}
	if err := l.Close(); err != nil {
		return err
	}
	return awaitRelease(l.Addr().String())
}

// releaseTimeout is far longer than a child process takes from fork to exec on a busy machine.
const releaseTimeout = 10 * time.Second

// awaitRelease waits until a closed listener refuses connections. A child process that another
// goroutine is starting holds a copy of the socket until its exec, which keeps the port in use.
func awaitRelease(address string) error {
	dialer := net.Dialer{Deadline: time.Now().Add(releaseTimeout)}
	for {
		connection, err := dialer.Dial("tcp", address)
		var timeout net.Error
		if errors.As(err, &timeout) && timeout.Timeout() {
			return fmt.Errorf("%s is still in use: %w", address, err)
		}
		if err != nil {
			return nil
		}
		if err := connection.Close(); err != nil {
			return err
		}
		time.Sleep(time.Millisecond)
	}
}
