package message

import (
	"crypto/tls"
	"errors"
	"net"
	"os"
	"sync/atomic"
	"time"
)

const (
	heartbeat = 10 * time.Second
	// blockedReadTimeout is how long a server that has blocked the connection may send nothing,
	// not even a heartbeat, before it is considered dead.
	blockedReadTimeout = 3 * heartbeat
)

// blockableSocket keeps a connection open while RabbitMQ does not read from it because of a
// resource alarm. Reconnecting instead would leave a copy of every unconfirmed message in the
// buffers of each abandoned connection.
type blockableSocket struct {
	net.Conn
	alarm atomic.Pointer[string] // RabbitMQ's reason, or nil if the connection is not blocked
}

// makeBlockable inserts a blockableSocket into a connection from [Config.dial] that is not in use
// yet. It goes below TLS, which cannot continue after a write has timed out.
func makeBlockable(conn net.Conn) *blockableSocket {
	if secured, ok := conn.(*tls.Conn); ok {
		conn = secured.NetConn()
	}
	dialed := conn.(*writeTimeoutConn)
	s := &blockableSocket{Conn: dialed.Conn}
	dialed.Conn = s
	return s
}

// Write extends the deadline while the connection is blocked or the server accepts data.
func (s *blockableSocket) Write(b []byte) (written int, err error) {
	for {
		wasBlocked := s.alarm.Load() != nil
		n, err := s.Conn.Write(b[written:])
		written += n
		if !errors.Is(err, os.ErrDeadlineExceeded) || n == 0 && !wasBlocked && s.alarm.Load() == nil {
			return written, err
		}
		if err := s.SetWriteDeadline(time.Now().Add(writeTimeout)); err != nil {
			return written, err
		}
	}
}

// Read extends the deadline while the connection is blocked. The client library normally does
// that, but in the goroutine that sends heartbeats, which is then stuck behind a write.
func (s *blockableSocket) Read(b []byte) (int, error) {
	n, err := s.Conn.Read(b)
	if err == nil && s.alarm.Load() != nil {
		err = s.SetReadDeadline(time.Now().Add(blockedReadTimeout))
	}
	return n, err
}
