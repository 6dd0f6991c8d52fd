// Package ports finds loopback addresses for throwaway servers that listen later, or are killed
// and listen again. Port 0 does not serve them: once its listener is closed, the system gives
// the same port to anybody.
package ports

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"sync"
	"time"
)

// The ports are below those that systems choose for port 0 and for outgoing connections.
const (
	lowest = 10_000
	Limit  = 31_000 // the first that is never given out
)

const tries = 1000

// claims are UDP sockets with the numbers of the ports that were given out: they tell other
// processes, and leave the TCP ports free. The garbage collector would close one that is not kept.
var claims struct {
	sync.Mutex
	sockets []net.PacketConn
}

// Free returns n addresses at which nobody listens. While this process lives, Free gives them
// to nobody else, here or in another process. Each costs a file descriptor for so long.
func Free(n int) ([]string, error) {
	var found []string
	for failures := 0; len(found) < n; {
		address := fmt.Sprintf("127.0.0.1:%d", lowest+rand.N(Limit-lowest))
		if err := claim(address); err == nil {
			found = append(found, address)
		} else if failures++; failures == tries {
			return nil, fmt.Errorf("no free port on 127.0.0.1: %w", err)
		}
	}
	return found, nil
}

// TB is what ForTest needs of testing.TB.
type TB interface {
	Helper()
	Fatal(args ...any)
}

// ForTest is one address of Free's.
func ForTest(t TB) string {
	t.Helper()
	found, err := Free(1)
	if err != nil {
		t.Fatal(err)
	}
	return found[0]
}

func claim(address string) error {
	socket, err := net.ListenPacket("udp", address)
	if err != nil {
		return err
	}
	if err := Check(address); err != nil {
		return errors.Join(err, socket.Close())
	}
	claims.Lock()
	defer claims.Unlock()
	claims.sockets = append(claims.sockets, socket)
	return nil
}

// Check says why a server can't listen at an address, or nil if it can.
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
