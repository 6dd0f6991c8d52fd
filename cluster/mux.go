package cluster

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/decree-tx/decree/fsm/async"
)

// The first byte of a connection selects its protocol.
const (
	kindRaft    byte = 'R' // Raft RPCs, for the life of the connection
	kindInfo    byte = 'H' // one infoRequest and its infoResponse
	kindLineage byte = 'L' // like kindRaft, but the lineage of a restored cluster comes first
	kindHistory byte = 'S' // one transfer of the state machine's history
)

const (
	// maxConns limits the resources that unknown clients can tie up. A peer needs fewer than ten connections.
	maxConns = 512
	// handshakeTimeout limits the wait for a connection's first byte, and the duration of an infoRequest.
	handshakeTimeout = 5 * time.Second
	// acceptPause is the delay after a failed Accept, which usually means a lack of file descriptors.
	acceptPause = 50 * time.Millisecond
)

// mux multiplexes Raft RPCs, info requests and history transfers on the node's single address. It tracks
// every inbound and outbound connection, so that closing the mux closes them all.
type mux struct {
	network   Network
	listener  net.Listener
	advertise address
	// lookUpPeer is Node.lookUpPeer. It is set once by useOriginalAddress.
	lookUpPeer    func(known string) (now founder, moved bool, err error)
	answerInfo    func(net.Conn) // answers one infoRequest; set once by serveInfo
	answerHistory func(net.Conn) // receives one history; set once before serveInfo
	log           hclog.Logger

	ctx    context.Context // canceled by close
	cancel context.CancelFunc
	wg     sync.WaitGroup // the accept loop, the RPC filter, and connections until they are passed to Raft

	mu   sync.Mutex
	raft chan net.Conn // guarded by mu; nil until Raft runs
	// lineage is guarded by mu. Raft connections with a different lineage are rejected. Otherwise a node from
	// before a restore could become the leader and bring back a log that the cluster has abandoned (R15).
	lineage     string
	conns       map[*muxConn]struct{}
	closed      bool // guarded by mu
	refusedRaft bool // guarded by mu: a Raft peer has connected; only the first early one is logged
}

// listen binds the address. Connections are not accepted until serveInfo is called.
func listen(cfg Config) (*mux, error) {
	l, err := cfg.Network.Listen(cfg.Bind)
	if err != nil {
		return nil, fmt.Errorf("listen for the other nodes: %w", err)
	}
	advertise, err := advertised(cfg, l.Addr().String())
	if err != nil {
		return nil, errors.Join(err, l.Close())
	}
	ctx, cancel := context.WithCancel(context.Background())
	m := &mux{
		network: cfg.Network, listener: l, advertise: address(advertise), log: cfg.Logger,
		ctx: ctx, cancel: cancel, conns: make(map[*muxConn]struct{}), answerHistory: func(net.Conn) {},
	}
	return m, nil
}

// serveInfo starts accepting connections. Raft connections are rejected until raftStreams is called.
func (m *mux) serveInfo(serve func(net.Conn)) {
	m.answerInfo = serve
	m.wg.Go(m.accept)
}

// advertised returns the address that peers dial: the configured one, or else the bound one.
func advertised(cfg Config, bound string) (string, error) {
	if cfg.Advertise != "" {
		return cfg.Advertise, nil
	}
	if self, ok := cfg.self(); ok && self.RaftAddress != "" {
		return self.RaftAddress, nil
	}
	if err := checkDialable(bound); err != nil {
		return "", fmt.Errorf("no advertised address is set, and the bind address cannot be used: %w", err)
	}
	return bound, nil
}

func (m *mux) accept() {
	for {
		conn, err := m.listener.Accept()
		switch {
		case m.ctx.Err() != nil:
			if err == nil {
				conn.Close()
			}
			return
		case err != nil:
			m.log.Error("cannot accept a connection from a node", "error", err)
			async.Sleep(m.ctx, acceptPause)
		default:
			m.wg.Go(func() { m.route(conn) })
		}
	}
}

// route reads a connection's first byte and dispatches the connection.
func (m *mux) route(raw net.Conn) {
	conn, err := m.track(raw)
	if err != nil {
		m.log.Warn("refused a connection", "from", raw.RemoteAddr(), "error", err)
		return
	}
	var kind [1]byte
	conn.SetDeadline(time.Now().Add(handshakeTimeout))
	if _, err := conn.Read(kind[:]); err != nil {
		// With TLS, this read also runs the handshake, which fails unless the client is a node.
		m.log.Debug("a connection closed before it sent its protocol header", "from", raw.RemoteAddr(), "error", err)
		conn.Close()
		return
	}
	switch kind[0] {
	case kindInfo:
		m.answerInfo(conn)
		conn.Close()
	case kindHistory:
		m.answerHistory(conn)
		conn.Close()
	case kindRaft, kindLineage:
		if err := m.checkLineage(conn, kind[0]); err != nil {
			m.log.Warn("refused a Raft peer", "from", raw.RemoteAddr(), "error", err)
			conn.Close()
			return
		}
		conn.SetDeadline(time.Time{})
		m.handToRaft(conn)
	default:
		m.log.Warn("refused a connection that does not use the node protocol", "from", raw.RemoteAddr())
		conn.Close()
	}
}

// lineageBytes is the length of a lineage.
const lineageBytes = 2 * incarnationBytes

// setLineage must be called before Raft starts.
func (m *mux) setLineage(lineage string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.lineage = lineage
}

func (m *mux) currentLineage() string {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.lineage
}

var errOtherLineage = errors.New("the peer and this node are from different sides of a cluster restore: permanently stop the node from before the restore")

// checkLineage rejects a Raft connection from a different lineage.
func (m *mux) checkLineage(conn net.Conn, kind byte) error {
	var theirs string
	if kind == kindLineage {
		var raw [lineageBytes]byte
		if _, err := io.ReadFull(conn, raw[:]); err != nil {
			return err
		}
		theirs = string(raw[:])
	}
	if theirs != m.currentLineage() {
		return errOtherLineage
	}
	return nil
}

// raftPreamble returns the first bytes of a Raft connection.
func (m *mux) raftPreamble() []byte {
	if lineage := m.currentLineage(); lineage != "" {
		return append([]byte{kindLineage}, lineage...)
	}
	return []byte{kindRaft}
}

func (m *mux) handToRaft(conn net.Conn) {
	m.mu.Lock()
	accepted, first := m.raft, !m.refusedRaft
	m.refusedRaft = true
	m.mu.Unlock()
	if accepted == nil {
		// The node has not joined a cluster, so it must not vote or accept entries yet (R15).
		if first {
			m.log.Info("a Raft peer connected, but this node has not been added to a cluster yet", "from", conn.RemoteAddr())
		}
		conn.Close()
		return
	}
	select {
	case accepted <- conn:
	case <-m.ctx.Done():
		conn.Close()
	}
}

// raftStreams starts accepting Raft connections. timeout applies to each message.
func (m *mux) raftStreams(timeout time.Duration) streamLayer {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.raft = make(chan net.Conn)
	return streamLayer{mux: m, accepted: m.raft, timeout: timeout}
}

// dialAt opens a connection that closes with the mux.
func (m *mux) dialAt(ctx context.Context, to string) (net.Conn, error) {
	raw, err := m.network.Dial(ctx, to)
	if err != nil {
		return nil, err
	}
	conn, err := m.track(raw)
	if err != nil {
		return nil, err // avoids a non-nil net.Conn that holds a nil pointer
	}
	return conn, nil
}

// dialRaft opens a connection that carries Raft's messages.
func (m *mux) dialRaft(ctx context.Context, to string) (net.Conn, error) {
	at, err := m.locate(ctx, to)
	if err != nil {
		return nil, err
	}
	conn, err := m.dialAt(ctx, at)
	if err != nil {
		return nil, err
	}
	if deadline, ok := ctx.Deadline(); ok {
		conn.SetDeadline(deadline)
	}
	if _, err := conn.Write(m.raftPreamble()); err != nil {
		conn.Close()
		return nil, err
	}
	conn.SetDeadline(time.Time{})
	return conn, nil
}

var errTooManyConns = fmt.Errorf("more than %d connections", maxConns)

// track registers a connection. If the mux is closed or full, it closes the connection instead.
func (m *mux) track(raw net.Conn) (*muxConn, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	switch {
	case m.closed:
		return nil, errors.Join(net.ErrClosed, raw.Close())
	case len(m.conns) >= maxConns:
		return nil, errors.Join(errTooManyConns, raw.Close())
	}
	c := &muxConn{Conn: raw, mux: m}
	m.conns[c] = struct{}{}
	return c, nil
}

// close closes the listener and every connection. Call wait to wait for the goroutines.
func (m *mux) close() error {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.closed {
		return nil
	}
	m.closed = true
	m.cancel()
	err := m.listener.Close()
	for c := range m.conns {
		c.Conn.Close()
	}
	return err
}

// wait returns once the mux's goroutines have ended. Call it after close.
func (m *mux) wait() { m.wg.Wait() }

// muxConn is a connection that closes with its mux.
type muxConn struct {
	net.Conn
	mux *mux
}

func (c *muxConn) Close() error {
	c.mux.mu.Lock()
	delete(c.mux.conns, c)
	c.mux.mu.Unlock()
	return c.Conn.Close()
}
