package mysql

import (
	"context"
	"database/sql/driver"
	"errors"
	"fmt"
	"io"
	"net"
	"reflect"
	"slices"
	"sync/atomic"
	"time"

	"github.com/google/uuid"

	"github.com/decree-tx/decree/participants/marker"
)

// COM_RESET_CONNECTION clears a session's temporary tables, prepared statements, locks and
// variables. go-sql-driver/mysql has no API for it, so the driver writes the command directly to
// the library's connection when a session returns to the pool.
//
// The reset adds no round trip. Its response is read just before that of the next command, and the
// session's settings are sent again with the next statement.

// resettableConn wraps the client library's connection, above the TLS layer.
type resettableConn struct {
	net.Conn
	compressed bool // the library uses the compressed protocol
	resetting  bool // the response to a reset has not been read yet
	refused    *atomic.Bool
}

// A packet header has a 3-byte length and a sequence number. The compressed protocol adds a 3-byte
// uncompressed length, which is 0 if the packet is not compressed.
const (
	headerSize           = 4
	compressedHeaderSize = 7
)

func (c *resettableConn) Write(b []byte) (int, error) {
	c.compressed = len(b) != headerSize+length(b)
	return c.Conn.Write(b)
}

func (c *resettableConn) Read(b []byte) (int, error) {
	if err := c.awaitReset(); err != nil {
		return 0, err
	}
	return c.Conn.Read(b)
}

func length(header []byte) int {
	return int(header[0]) | int(header[1])<<8 | int(header[2])<<16
}

// makeResettable wraps the library's connection in a resettableConn. It returns nil if an earlier
// reset was rejected, as some proxies do, or if the library's internals differ from the version in
// go.mod. The session is then used only once.
func makeResettable(conn driver.Conn, refused *atomic.Bool) *resettableConn {
	if refused.Load() {
		return nil
	}
	field := reflect.ValueOf(conn).Elem().FieldByName("netConn")
	if !field.IsValid() || field.Type() != reflect.TypeFor[net.Conn]() {
		return nil
	}
	under := (*net.Conn)(field.Addr().UnsafePointer())
	c := &resettableConn{Conn: *under, refused: refused}
	*under = c
	return c
}

const comResetConnection = 0x1f

// sendReset sends COM_RESET_CONNECTION without waiting for the response.
func (c *resettableConn) sendReset() error {
	packet := []byte{1, 0, 0, 0, comResetConnection}
	if c.compressed {
		packet = append([]byte{byte(len(packet)), 0, 0, 0, 0, 0, 0}, packet...)
	}
	c.resetting = true
	_, err := c.Conn.Write(packet)
	return err
}

// awaitReset reads the response to sendReset, if one is pending.
func (c *resettableConn) awaitReset() error {
	if !c.resetting {
		return nil
	}
	c.resetting = false
	header := make([]byte, headerSize, compressedHeaderSize)
	if c.compressed {
		header = header[:compressedHeaderSize]
	}
	if _, err := io.ReadFull(c.Conn, header); err != nil {
		return err
	}
	answer := make([]byte, length(header))
	if _, err := io.ReadFull(c.Conn, answer); err != nil {
		return err
	}
	if c.compressed && len(answer) > headerSize {
		answer = answer[headerSize:]
	}
	if len(answer) == 0 || answer[0] != 0 {
		c.refused.Store(true)
		return fmt.Errorf("the server refused to reset a session: %.100q", answer)
	}
	return nil
}

// errNotResettable means that the session must be closed instead of reused.
var errNotResettable = errors.New("the session cannot be reset")

// startReset starts to reset a session. The session must have no branch attached, because the reset
// would detach it, with the risk that detach.go describes.
func (s *session) startReset() error {
	if s.resettable == nil || s.dead {
		return errNotResettable
	}
	s.used, s.unsent = false, s.setupAgain()
	if s.calledProcedure {
		s.calledProcedure, s.unsent = false, append(setup{s.useDatabase()}, s.unsent...)
	}
	return s.resettable.sendReset()
}

// setupAgain returns the statements that restore the session's settings and named lock after a
// reset. Taking the lock inside the SET saves a statement. If the lock is not granted, the value
// for autocommit is invalid and the SET fails.
func (s *session) setupAgain() setup {
	if s.server.detaches {
		// The session runs its next branch while the last one is still prepared, so each branch
		// needs its own lock name.
		s.owner.Lock = marker.MySQLLock(uuid.NewString())
	}
	again := slices.Clone(s.setup)
	again[len(again)-1] += ", SESSION autocommit = IF(GET_LOCK('" + s.owner.Lock + "', 0), 1, 2)"
	return again
}

const (
	// resetDuration is much longer than a reset takes. A session that has been idle for longer should
	// have its response. One that was returned more recently is assumed to be alive.
	resetDuration = 10 * time.Millisecond
	// resetTimeout limits the wait for a response that should already have arrived.
	resetTimeout = time.Second
)

// usable reports whether an idle session appears to be alive. It sends nothing to the server.
func (s *session) usable(ctx context.Context) bool {
	if s.resettable != nil && s.resettable.resetting {
		if time.Since(s.idle) < resetDuration {
			return !s.dead && s.current()
		}
		if s.resettable.SetReadDeadline(time.Now().Add(resetTimeout)) != nil || s.resettable.awaitReset() != nil ||
			s.resettable.SetReadDeadline(time.Time{}) != nil {
			return false
		}
	}
	return s.alive(ctx)
}
