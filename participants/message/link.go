package message

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/decree-tx/decree/fsm/support/async"
	"github.com/decree-tx/decree/participants/remote"
)

const (
	// connectTimeout bounds an attempt to connect to one server, with its handshake.
	connectTimeout = 5 * time.Second
	// writeTimeout is how long a write may block before the connection is abandoned. It limits how
	// many calls can pile up behind a write.
	writeTimeout = 5 * time.Second
	// The pauses between attempts to connect.
	shortestPause = 100 * time.Millisecond
	longestPause  = 5 * time.Second
)

var errConnectionLost = errors.New("lost the connection to the broker")

// session is one connection to a broker.
type session interface {
	// publish returns nil once the broker has stored the message. The context is the session's,
	// not a call's, so publish needs its own time limit if the broker may never answer. An error
	// that concerns only this message is a [participants.Undeliverable].
	publish(ctx context.Context, m *outgoing) error
	// ended is closed when the connection is lost.
	ended() <-chan struct{}
	close()
}

// pipeliner is a session that can keep messages in order without waiting for each acknowledgement.
// Messages with the same key and destination can only be stored in the order in which they were
// started, and if one fails, so do all that were started after it and before its done returned.
type pipeliner interface {
	// startPublish is used instead of publish, for one or more messages with the same key and
	// destination. It does not wait for the broker.
	startPublish(run []startedMessage)
}

// startedMessage is a message that was given to a pipeliner. It calls done exactly once, possibly
// before startPublish returns, and at the latest when the session is closed.
type startedMessage struct {
	*outgoing
	done func(error)
}

// staller is a session that can report why acknowledgements are not coming.
type staller interface {
	// waitingFor returns the reason, or nil. No publish is started while there is one.
	waitingFor() error
}

// connection is a session with a context that ends when the session does.
type connection struct {
	session
	lifetime context.Context
}

// stalled returns what the session is waiting for, if it reports that.
func (c *connection) stalled() error {
	if s, ok := c.session.(staller); ok {
		return s.waitingFor()
	}
	return nil
}

// link maintains one session with a broker. It connects and reconnects in the background.
type link struct {
	// Set once by newLink.
	connect func(context.Context) (session, error)
	log     hclog.Logger
	stop    context.CancelFunc
	stopped chan struct{}
	tried   chan struct{} // closed when the first attempt has ended

	mu sync.Mutex
	// Guarded by mu.
	up   *connection // nil while disconnected
	down error       // why up is nil
}

func newLink(connect func(context.Context) (session, error), log hclog.Logger) *link {
	ctx, stop := context.WithCancel(hclog.WithContext(context.Background(), log))
	l := &link{connect: connect, log: log, stop: stop, stopped: make(chan struct{}), tried: make(chan struct{})}
	go l.run(ctx)
	return l
}

// close ends the session and waits for it.
func (l *link) close() {
	l.stop()
	<-l.stopped
}

// session returns the current session, or the reason why there is none. It blocks only during the
// first connection attempt.
func (l *link) session(ctx context.Context) (*connection, error) {
	select {
	case <-l.tried:
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	return l.current()
}

// current is like session, but does not block. It returns nil, nil during the first attempt.
func (l *link) current() (*connection, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.up, l.down
}

func (l *link) run(ctx context.Context) {
	defer close(l.stopped)
	retry := async.NewBackoff(shortestPause, longestPause)
	for first := true; ctx.Err() == nil; first = false {
		s, err := l.connect(ctx)
		lifetime, end := context.WithCancel(ctx)
		if err == nil {
			l.set(&connection{s, lifetime}, nil)
		} else {
			l.set(nil, err)
		}
		if first {
			close(l.tried)
		}
		if err == nil {
			since := time.Now()
			select {
			case <-s.ended():
			case <-ctx.Done():
				end()
				s.close()
				return
			}
			l.set(nil, errConnectionLost)
			end()
			s.close()
			if time.Since(since) > longestPause {
				retry.Reset()
			}
		}
		end()
		retry.Wait(ctx)
	}
}

// set records the result of a connection attempt. It logs the first failure and the recovery.
func (l *link) set(s *connection, err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	switch {
	case err != nil && l.down == nil:
		l.log.Warn("not connected to the broker; messages will be published after reconnecting", "error", err)
	case err == nil && l.down != nil:
		l.log.Info("reconnected to the broker")
	}
	l.up, l.down = s, err
}

// dial connects to a server, with TLS unless the registration selects plain text. The connection
// closes when ctx ends. It has a read deadline of connectTimeout until the caller changes that.
func (c *Config) dial(ctx context.Context, server string) (net.Conn, error) {
	security, err := c.security()
	if err != nil {
		return nil, err
	}
	conn, err := (&dialer{ctx: ctx, networks: c.networks}).Dial("tcp", server)
	if err != nil {
		return nil, err
	}
	err = conn.SetReadDeadline(time.Now().Add(connectTimeout))
	if err == nil && security != nil {
		if security.ServerName == "" {
			security.ServerName, _, _ = net.SplitHostPort(server)
		}
		secured := tls.Client(conn, security)
		if err = secured.HandshakeContext(ctx); err != nil {
			err = fmt.Errorf("TLS: %w", remote.ExplainTLS(err))
		}
		conn = secured
	}
	if err != nil {
		conn.Close()
		return nil, err
	}
	return conn, nil
}

// dialer opens connections that close when ctx ends.
type dialer struct {
	ctx      context.Context
	networks remote.Networks
	// err is the last dial error, which some client libraries do not return. It is owned by the
	// goroutine that dials.
	err error
}

// Dial implements the dialer interface of the brokers' client libraries.
func (d *dialer) Dial(network, address string) (net.Conn, error) {
	to := &net.Dialer{
		Timeout:         connectTimeout,
		KeepAliveConfig: net.KeepAliveConfig{Enable: true, Idle: 15 * time.Second, Interval: 5 * time.Second, Count: 3},
	}
	remote.Guard(to, d.networks.Allow)
	conn, err := to.DialContext(d.ctx, network, address)
	if err != nil {
		d.err = err
		return nil, err
	}
	c := &writeTimeoutConn{Conn: conn}
	c.release = context.AfterFunc(d.ctx, func() { conn.Close() })
	return c, nil
}

// writeTimeoutConn is a connection whose writes time out if the peer stops reading.
type writeTimeoutConn struct {
	net.Conn
	release func() bool
}

func (c *writeTimeoutConn) Write(b []byte) (int, error) {
	if err := c.SetWriteDeadline(time.Now().Add(writeTimeout)); err != nil {
		return 0, err
	}
	return c.Conn.Write(b)
}

func (c *writeTimeoutConn) Close() error {
	c.release()
	return c.Conn.Close()
}
