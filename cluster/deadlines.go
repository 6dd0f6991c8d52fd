package cluster

import (
	"net"
	"time"

	"github.com/hashicorp/raft"
)

// minBytesPerTimeout is how many bytes a link must carry in Config.RPCTimeout, 0.4 Mbit/s by
// default: on one that does, every message arrives, however large. Raft's transport
// measures snapshots by it too.
const minBytesPerTimeout = raft.DefaultTimeoutScale

// inboundConn is a connection over which a peer sends messages. It may be silent between two,
// for as long as it likes, but not in the middle of one: the sender has stopped, or its
// machine is gone, and nothing else would tell.
type inboundConn struct {
	net.Conn
	timeout time.Duration
	// Of whoever has the connection: the transport, or the receiver of a snapshot
	// until that is answered.
	inMessage   bool // a message has, and is not answered
	hasDeadline bool // there is a deadline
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

// Write implements [net.Conn]. Only answers are written.
func (c *inboundConn) Write(p []byte) (int, error) {
	c.inMessage = false
	return c.Conn.Write(p)
}

// outboundConn is a connection over which messages are sent to a peer. Raft's transport gives
// each message a deadline before it writes it: the same one for entries of any size, and
// for a large snapshot one of hours, which a peer that is gone would take up.
type outboundConn struct {
	net.Conn
	timeout  time.Duration
	deadline time.Time // the message's deadline, by the transport
	sent     int       // bytes of the message
}

// SetDeadline implements [net.Conn].
func (c *outboundConn) SetDeadline(t time.Time) error {
	c.deadline, c.sent = t, 0
	return c.Conn.SetDeadline(t)
}

// Write implements [net.Conn]. What is large goes in steps, each within the timeout; and
// for the answer there is as long again, since the steps may have got no further than
// this machine's buffers.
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
