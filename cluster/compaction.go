package cluster

import (
	"context"
	"errors"
	"io"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/hashicorp/raft"
)

const (
	// minTrailing stays behind a snapshot however large the entries are: a follower
	// some messages behind must not be sent the whole state for them.
	minTrailing = 64
	// cachedEntries and cachedBytes keep what followers fetch within reach of memory:
	// entries are seldom larger than some KiB, but they may be.
	cachedEntries = 1024
	cachedBytes   = 32 << 20
	// deleteBatch is how much of the log one write removes behind a snapshot. While
	// the disk does that, it takes no new entry.
	deleteBatch = 512
)

// compaction decides by bytes when a snapshot is due and how much of the log stays behind
// it. Raft counts entries, but an entry may hold one command or thousands.
type compaction struct {
	// Set once by newCompaction.
	limit   int64         // a snapshot is due at so many bytes since the last, at most
	keep    int64         // bytes that stay behind a snapshot, at most
	entries uint64        // entries that do, at most
	due     chan struct{} // holds a token while a snapshot is due

	mu         sync.Mutex
	sizes      []int  // guarded by mu: of the last entries, by index
	last       uint64 // guarded by mu: the last entry that was counted
	total      int64  // guarded by mu: bytes of all that were counted
	covered    int64  // guarded by mu: as many of them as the newest snapshot stands for
	begun      int64  // guarded by mu: as many as the one being written does; else covered
	threshold  int64  // guarded by mu: a snapshot is due at so many since begun
	unreadable bool   // guarded by mu: the newest snapshot can't be read, and another is due
}

// newCompaction counts the entries after the newest snapshot, whose index it is given.
func newCompaction(cfg Config, snapshot uint64) *compaction {
	c := &compaction{
		limit: cfg.SnapshotBytes, keep: cfg.TrailingBytes, entries: cfg.TrailingLogs,
		due: make(chan struct{}, 1), sizes: make([]int, cfg.TrailingLogs), last: snapshot,
	}
	c.pickThreshold()
	return c
}

// pickThreshold sets when the next snapshot is due: up to a quarter early, at random, so
// that the nodes, which have the same log, do not all write at once. c.mu must be held.
func (c *compaction) pickThreshold() { c.threshold = c.limit - rand.Int64N(c.limit/4+1) }

// appended counts new entries.
func (c *compaction) appended(ls ...*raft.Log) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, l := range ls {
		c.count(l)
	}
}

// read counts an entry that was in the log before this process began. As it starts, Raft
// reads the last one, and then all after the snapshot in their order.
func (c *compaction) read(l *raft.Log) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if l.Index == c.last+1 {
		c.count(l)
	}
}

// count must be called with c.mu held.
func (c *compaction) count(l *raft.Log) {
	c.last = l.Index
	c.sizes[l.Index%c.entries] = len(l.Data)
	c.total += int64(len(l.Data))
	c.signalIfDue()
}

// signalIfDue wakes snapshotWhenDue. c.mu must be held.
func (c *compaction) signalIfDue() {
	if !c.unreadable && c.total-c.begun < c.threshold {
		return
	}
	select {
	case c.due <- struct{}{}:
	default:
	}
}

func (c *compaction) isDue() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.unreadable || c.total-c.begun >= c.threshold
}

// markSnapshotUnreadable has another snapshot taken in the place of one that can't be read.
func (c *compaction) markSnapshotUnreadable() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.unreadable = true
	c.signalIfDue()
}

// snapshotBegins counts anew, and returns how many bytes the snapshot covers once it is
// complete. The few entries that are not applied yet count as covered.
func (c *compaction) snapshotBegins() (covers int64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.begun = c.total
	return c.total
}

// snapshotEnds counts on from the snapshot, or from the one before it if it has failed.
func (c *compaction) snapshotEnds(covers int64, complete bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if complete {
		c.covered, c.unreadable = max(c.covered, covers), false
		c.pickThreshold()
	}
	c.begun = c.covered
}

// trailing is how many entries are to stay behind a snapshot that begins now.
func (c *compaction) trailing() (n uint64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	kept := int64(0)
	for n < min(c.entries, c.last) {
		kept += int64(c.sizes[(c.last-n)%c.entries])
		if kept > c.keep && n >= minTrailing {
			break
		}
		n++
	}
	return max(n, min(minTrailing, c.entries))
}

// countedSnapshots tells the compaction of every snapshot, also of those that Raft takes by
// itself or is sent.
type countedSnapshots struct {
	raft.SnapshotStore
	compaction *compaction
}

// Create implements [raft.SnapshotStore].
func (s countedSnapshots) Create(version raft.SnapshotVersion, index, term uint64, configuration raft.Configuration,
	configurationIndex uint64, trans raft.Transport,
) (raft.SnapshotSink, error) {
	sink, err := s.SnapshotStore.Create(version, index, term, configuration, configurationIndex, trans)
	if err != nil {
		return nil, err
	}
	return &countedSink{SnapshotSink: sink, compaction: s.compaction, covers: s.compaction.snapshotBegins()}, nil
}

// Open implements [raft.SnapshotStore]. While the node runs a snapshot is read for a follower
// that needs it, and the state is in memory.
func (s countedSnapshots) Open(id string) (*raft.SnapshotMeta, io.ReadCloser, error) {
	meta, state, err := s.SnapshotStore.Open(id)
	if err != nil {
		s.compaction.markSnapshotUnreadable()
	}
	return meta, state, err
}

type countedSink struct {
	raft.SnapshotSink
	compaction *compaction
	covers     int64
	ended      bool
}

// Close implements [io.Closer].
func (s *countedSink) Close() error {
	err := s.SnapshotSink.Close()
	s.end(err == nil)
	return err
}

// Cancel implements [raft.SnapshotSink].
func (s *countedSink) Cancel() error {
	s.end(false)
	return s.SnapshotSink.Cancel()
}

func (s *countedSink) end(complete bool) {
	if !s.ended {
		s.ended = true
		s.compaction.snapshotEnds(s.covers, complete)
	}
}

// Snapshot takes a snapshot now, unless nothing has been applied, and waits for it.
func (n *Node) Snapshot(ctx context.Context) error {
	_, _, err := n.propose(func() raft.Future { return n.raft.Snapshot() }).Wait(ctx)
	if errors.Is(err, raft.ErrNothingNewToSnapshot) {
		return nil
	}
	return err
}

// snapshotWhenDue takes the snapshots that are due by bytes, and tries again where that
// fails. Raft takes those that are due by entries.
func (n *Node) snapshotWhenDue() {
	for {
		select {
		case <-n.ctx.Done():
			return
		case <-n.compaction.due:
		}
		for n.compaction.isDue() {
			err := n.Snapshot(n.ctx)
			if err == nil {
				break // the next entry asks again if it is still due, as where none was applied yet
			}
			if n.ctx.Err() == nil && !errors.Is(err, ErrNotLeader) { // that is how closing reads
				n.log.Warn("cannot take a scheduled snapshot", "next-try", n.cfg.SnapshotInterval, "error", err)
			}
			select {
			case <-n.ctx.Done():
				return
			case <-time.After(n.cfg.SnapshotInterval):
			}
		}
	}
}

// setTrailingLogs tells Raft how many entries stay behind the snapshot that begins.
func (n *Node) setTrailingLogs() {
	trailing := n.compaction.trailing()
	n.mu.Lock()
	r := n.raft
	n.mu.Unlock()
	if r == nil {
		return // it is being opened
	}
	err := n.reloadConfig(r, func(c *raft.ReloadableConfig) { c.TrailingLogs = trailing })
	if err != nil {
		n.log.Warn("cannot trim the log to its size limit after a snapshot", "error", err)
	}
}

// reloadConfig changes Raft's configuration while it runs. Raft takes it as a whole, so
// that changes must come one after the other.
func (n *Node) reloadConfig(r *raft.Raft, change func(*raft.ReloadableConfig)) error {
	n.reconfiguring.Lock()
	defer n.reconfiguring.Unlock()
	c := r.ReloadableConfig()
	before := c
	if change(&c); c == before {
		return nil
	}
	return r.ReloadConfig(c)
}
