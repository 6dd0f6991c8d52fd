package cluster

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"time"

	"github.com/hashicorp/raft"

	"github.com/decree-tx/decree/cluster/internal/storage"
)

// HistoryDir is where the state machine keeps its [History], inside the data directory.
const HistoryDir = storage.HistoryDir

// History is the part of the state machine's state that stays on disk. Snapshots only refer to it, so before
// a leader sends a snapshot, it sends the history that the follower is missing. Between Open and Close, the
// methods may be called concurrently with each other and with the FSM's.
type History interface {
	// Open is called once the node holds its storage, before Raft starts. Close is called after
	// Raft has stopped, even if Open was not called or has failed.
	Open() error
	Close() error
	HistorySender
	HistoryReceiver
	HistorySize
}

// HistorySender is the leader's side of a transfer. Each method gets the first bytes of the
// snapshot that is about to be sent.
type HistorySender interface {
	NeedsHistory(snapshot []byte) bool
	SendHistory(to io.Writer, snapshot []byte, has uint64) error
}

// HistoryReceiver is the follower's side of a transfer.
type HistoryReceiver interface {
	// HistoryIndex is passed to the sender, as has.
	HistoryIndex() uint64
	// ReceiveHistory returns nil once the data is durable. It must be safe to receive a partial transfer, a
	// duplicate, or one from a deposed leader.
	ReceiveHistory(from io.Reader) error
}

// HistorySize reports the history's disk usage. Neither method may block for long.
type HistorySize interface {
	HistoryBytes() int64
	// FillsIn estimates how long the history will take to grow by this many bytes. It returns 0 if that is
	// far off.
	FillsIn(bytes int64) time.Duration
}

// snapshotPrefixBytes is how much of a snapshot a HistorySender sees. It covers the largest header, in which
// the history's checksums take 64 KiB.
const snapshotPrefixBytes = 128 << 10

// A transfer has a connection of its own. The leader sends a historyOffer, the follower answers
// with a historyReply, the leader sends the history, and the follower replies again.
type historyOffer struct {
	To      string `json:"to"` // the follower's id
	Lineage string `json:"lineage,omitempty"`
}

type historyReply struct {
	Has   uint64 `json:"has"`
	Error string `json:"error,omitempty"`
}

// historyTimeout limits each read and write of a transfer. They may have to wait for the peer's disk, and a
// sender may have to open thousands of tables before its first record.
func (n *Node) historyTimeout() time.Duration { return 4 * (n.cfg.RPCTimeout + n.cfg.StoreTimeout) }

// prepareForSnapshot runs before a follower is sent a snapshot, and returns a reader of the whole snapshot.
func (n *Node) prepareForSnapshot(id raft.ServerID, to raft.ServerAddress, snapshot io.Reader) (io.Reader, error) {
	ctx, cancel := context.WithTimeout(n.mux.ctx, n.cfg.RPCTimeout)
	defer cancel()
	// The snapshot may use an old connection, and the follower's commitGuard needs this node's current terms.
	if _, err := n.askMember(ctx, Peer{string(id), string(to)}); err != nil {
		return nil, err
	}
	return n.sendHistory(id, to, snapshot)
}

// sendHistory makes sure that a follower has the history that a snapshot refers to. It returns a
// reader of the whole snapshot.
func (n *Node) sendHistory(id raft.ServerID, to raft.ServerAddress, snapshot io.Reader) (io.Reader, error) {
	if n.cfg.History == nil {
		return snapshot, nil
	}
	whole := bufio.NewReaderSize(snapshot, snapshotPrefixBytes)
	prefix, err := whole.Peek(snapshotPrefixBytes)
	if err != nil && !errors.Is(err, io.EOF) {
		return nil, err
	}
	if !n.cfg.History.NeedsHistory(prefix) {
		return whole, nil
	}
	if err := n.offerHistory(string(id), string(to), prefix); err != nil {
		return nil, fmt.Errorf("send the transaction history to %s: %w", id, err)
	}
	return whole, nil
}

func (n *Node) offerHistory(id, to string, snapshot []byte) error {
	ctx, cancel := context.WithTimeout(n.mux.ctx, n.cfg.RPCTimeout)
	defer cancel()
	raw, _, err := n.connect(ctx, Peer{id, to}, protocolHistory)
	if err != nil {
		return err
	}
	defer raw.Close() // the follower's reply already says whether everything arrived
	conn := &progressConn{Conn: raw, timeout: n.cfg.RPCTimeout}
	if err := writeFrame(conn, historyOffer{To: id, Lineage: n.disk.identity().Lineage}); err != nil {
		return err
	}
	has, err := readHistoryReply(conn)
	if err != nil {
		return err
	}
	n.log.Info("sending the transaction history", "to", id, "after", has)
	conn.timeout = n.historyTimeout()
	if err := n.cfg.History.SendHistory(conn, snapshot, has); err != nil {
		return err
	}
	_, err = readHistoryReply(conn)
	return err
}

func readHistoryReply(from io.Reader) (has uint64, _ error) {
	var reply historyReply
	if err := readFrame(from, &reply); err != nil {
		return 0, err
	}
	if reply.Error != "" {
		return 0, fmt.Errorf("%w: %s", errRefused, reply.Error)
	}
	return reply.Has, nil
}

// receiveHistory serves one transfer.
func (n *Node) receiveHistory(raw net.Conn) {
	conn := &progressConn{Conn: raw, timeout: n.historyTimeout()}
	var reply historyReply
	if err := n.acceptHistory(conn); err != nil {
		n.log.Warn("cannot receive the transaction history", "from", conn.RemoteAddr(), "error", err)
		reply.Error = err.Error()
	}
	_ = writeFrame(conn, reply) // without the reply the leader sends it again
}

func (n *Node) acceptHistory(conn net.Conn) error {
	var offer historyOffer
	if err := readFrame(conn, &offer); err != nil {
		return err
	}
	switch {
	case n.cfg.History == nil || n.startedRaft() == nil:
		return errors.New("this node is not a member yet")
	case offer.To != n.cfg.ID:
		return fmt.Errorf("this is node %s, not %q", n.cfg.ID, offer.To)
	case offer.Lineage != n.disk.identity().Lineage:
		return errOtherLineage
	case !n.receivingHistory.CompareAndSwap(false, true):
		// A former leader's transfer may be nearly done, and its data is equally valid.
		return errors.New("another transfer is in progress")
	}
	defer n.receivingHistory.Store(false)
	if err := n.space.checkSpaceForSnapshot(); err != nil {
		return err
	}
	if err := writeFrame(conn, historyReply{Has: n.cfg.History.HistoryIndex()}); err != nil {
		return err
	}
	return n.cfg.History.ReceiveHistory(spaceCheckedReader{conn, n.space})
}

// spaceCheckedReader fails once the disk is nearly full.
type spaceCheckedReader struct {
	from  io.Reader
	space *diskSpace
}

func (r spaceCheckedReader) Read(p []byte) (int, error) {
	if err := r.space.checkSpaceForSnapshot(); err != nil {
		return 0, err
	}
	return r.from.Read(p)
}

// progressConn lets a transfer take any amount of time, as long as each read or write makes progress.
type progressConn struct {
	net.Conn
	timeout time.Duration
}

func (c *progressConn) Read(p []byte) (int, error) {
	if err := c.SetReadDeadline(time.Now().Add(c.timeout)); err != nil {
		return 0, err
	}
	return c.Conn.Read(p)
}

func (c *progressConn) Write(p []byte) (written int, err error) {
	for written < len(p) && err == nil {
		if err = c.SetWriteDeadline(time.Now().Add(c.timeout)); err == nil {
			var n int
			n, err = c.Conn.Write(p[written:min(written+minBytesPerTimeout, len(p))])
			written += n
		}
	}
	return written, err
}
