package cluster

import (
	"net"
	"time"

	"github.com/hashicorp/raft"
)

// minBytesPerTimeout is how much a link must carry within Config.RPCTimeout, which is 0.4 Mbit/s by default.
// On such a link, a message of any size arrives. Raft's transport scales its snapshot deadlines by the same
// value.
const minBytesPerTimeout = raft.DefaultTimeoutScale

// inboundConn is a connection on which a peer sends RPCs. It may be idle between messages indefinitely.
// Within a message each read has a deadline, which is the only way to detect that the sender has stopped.
type inboundConn struct {
	net.Conn
	timeout time.Duration
	// Owned by the goroutine that is reading: the transport's, or a snapshot receiver until it responds.
	inMessage   bool // a message has started to arrive and has no response yet
	hasDeadline bool // a read deadline is set
}

// Read implements [net.Conn].
func (c *inboundConn) Read(p []byte) (int, error) {
	switch {
	case c.inMessage:
		c.SetReadDeadline(time.Now().Add(c.timeout))
	case c.hasDeadline:
		c.SetReadDeadline(time.Time{})
	}
	c.hasDeadline = c.inMessage
	n, err := c.Conn.Read(p)
	c.inMessage = c.inMessage || n > 0
	return n, err
}

// Write implements [net.Conn]. Only responses are written, so a write ends the current message.
func (c *inboundConn) Write(p []byte) (int, error) {
	c.inMessage = false
	return c.Conn.Write(p)
}

// outboundConn is a connection on which this node sends RPCs. It adjusts the deadline that Raft's transport
// sets for each message. That deadline is too short for large entries, because it ignores their size. For a
// large snapshot it can be hours, which is too long to wait for a dead peer.
type outboundConn struct {
	net.Conn
	timeout  time.Duration
	deadline time.Time // the transport's deadline for the current message
	sent     int       // bytes of the current message so far
}

// SetDeadline implements [net.Conn].
func (c *outboundConn) SetDeadline(t time.Time) error {
	c.deadline, c.sent = t, 0
	return c.Conn.SetDeadline(t)
}

// Write implements [net.Conn]. It writes a large message in chunks, each with its own timeout. The response
// gets the same total time again, because the chunks may only have reached the local socket buffer.
func (c *outboundConn) Write(p []byte) (written int, err error) {
	if c.sent += len(p); c.sent <= minBytesPerTimeout {
		return c.Conn.Write(p)
	}
	for written < len(p) && err == nil {
		n := 0
		c.SetWriteDeadline(time.Now().Add(c.timeout))
		n, err = c.Conn.Write(p[written:min(written+minBytesPerTimeout, len(p))])
		written += n
	}
	responseDeadline := time.Now().Add(c.timeout * time.Duration(1+c.sent/minBytesPerTimeout))
	if responseDeadline.After(c.deadline) {
		c.SetReadDeadline(responseDeadline)
	}
	return written, err
}
