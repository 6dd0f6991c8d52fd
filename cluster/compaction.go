package cluster

import (
	"context"
	"errors"
	"io"
	"math/rand/v2"
	"sync"

	"github.com/hashicorp/raft"

	"github.com/decree-tx/decree/fsm/support/async"
)

const (
	// minTrailing entries are kept behind a snapshot regardless of their size, so that a follower that lags
	// by a few messages does not need the whole snapshot.
	minTrailing = 64
	// cachedEntries and cachedBytes limit the cache from which followers are served. Entries are usually a
	// few KiB at most, but can be much larger.
	cachedEntries = 1024
	cachedBytes   = 32 << 20
	// deleteBatch is how many entries one write deletes after a snapshot. Appends wait for that write.
	deleteBatch = 512
)

// compaction decides by size when a snapshot is due and how much of the log to keep behind it. Raft only
// counts entries, but an entry may hold one command or thousands.
type compaction struct {
	// Set once by newCompaction.
	limit   int64         // Config.SnapshotBytes
	keep    int64         // Config.TrailingBytes
	entries uint64        // Config.TrailingLogs
	due     chan struct{} // holds a token while a snapshot is due

	mu         sync.Mutex
	sizes      []int  // guarded by mu: ring of the latest entries' sizes, by index
	last       uint64 // guarded by mu: index of the last counted entry
	total      int64  // guarded by mu: bytes of all counted entries
	covered    int64  // guarded by mu: total when the newest complete snapshot began
	begun      int64  // guarded by mu: total when the snapshot in progress began, or else covered
	threshold  int64  // guarded by mu: a snapshot is due when total-begun reaches this
	unreadable bool   // guarded by mu: the newest snapshot cannot be read, so a new one is due
}

// newCompaction starts counting after the given index of the newest snapshot.
func newCompaction(cfg Config, snapshot uint64) *compaction {
	c := &compaction{
		limit: cfg.SnapshotBytes, keep: cfg.TrailingBytes, entries: cfg.TrailingLogs,
		due: make(chan struct{}, 1), sizes: make([]int, cfg.TrailingLogs), last: snapshot,
	}
	c.pickThreshold()
	return c
}

// pickThreshold sets the next threshold at random, up to a quarter below the limit. All nodes have the same
// log, and would otherwise write their snapshots at the same time. c.mu must be held.
func (c *compaction) pickThreshold() { c.threshold = c.limit - rand.Int64N(c.limit/4+1) }

// appended counts new entries.
func (c *compaction) appended(ls ...*raft.Log) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, l := range ls {
		c.count(l)
	}
}

// read counts an entry that was already in the log when this process started. At startup Raft reads the last
// entry, and then every entry after the snapshot in order.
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

// signalIfDue wakes snapshotWhenDue if a snapshot is due. c.mu must be held.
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

// markSnapshotUnreadable requests a new snapshot to replace one that cannot be read.
func (c *compaction) markSnapshotUnreadable() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.unreadable = true
	c.signalIfDue()
}

// snapshotBegins restarts the count and returns how many bytes the snapshot will cover. The few entries that
// are not applied yet count as covered.
func (c *compaction) snapshotBegins() (covers int64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.begun = c.total
	return c.total
}

// snapshotEnds continues the count from this snapshot, or from the previous one if this one failed.
func (c *compaction) snapshotEnds(covers int64, complete bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if complete {
		c.covered, c.unreadable = max(c.covered, covers), false
		c.pickThreshold()
	}
	c.begun = c.covered
}

// trailing returns how many entries to keep behind a snapshot that starts now.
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

// countedSnapshots reports every snapshot to compaction, including those that Raft starts itself or receives.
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

// Open implements [raft.SnapshotStore]. A running node opens a snapshot to send it to a follower. If that
// fails, the state is still in memory, so the node can take a new one.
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

// snapshotWhenDue takes the snapshots that are due by size, and retries if one fails. Raft takes those that
// are due by entry count.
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
				break // if it is still due because nothing was applied, the next entry signals again
			}
			if n.ctx.Err() == nil && !errors.Is(err, ErrNotLeader) { // ErrNotLeader means that the node is closing
				n.log.Warn("cannot take a scheduled snapshot", "next-try", n.cfg.SnapshotInterval, "error", err)
			}
			if !async.Sleep(n.ctx, n.cfg.SnapshotInterval) {
				return
			}
		}
	}
}

// setTrailingLogs sets how many entries Raft keeps behind the snapshot that is starting.
func (n *Node) setTrailingLogs() {
	trailing := n.compaction.trailing()
	r := n.startedRaft()
	if r == nil {
		return // Raft is still starting
	}
	err := n.reloadConfig(r, func(c *raft.ReloadableConfig) { c.TrailingLogs = trailing })
	if err != nil {
		n.log.Warn("cannot trim the log to its size limit after a snapshot", "error", err)
	}
}

// reloadConfig changes the configuration of a running Raft. Raft replaces it as a whole, so changes are
// serialized.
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
