package cluster

import (
	"sync"

	"github.com/hashicorp/raft"
)

// logCache keeps the latest log entries in memory. Unlike raft.LogCache, it also has a limit in bytes.
type logCache struct {
	raft.LogStore
	compaction   *compaction
	deleteAtOnce bool // deleting a large range is as fast as deleting a small one

	mu          sync.RWMutex
	ring        [cachedEntries]*raft.Log // guarded by mu: by index
	first, next uint64                   // guarded by mu: ring holds the indexes in [first, next)
	bytes       int                      // guarded by mu
}

// IsMonotonic implements [raft.MonotonicLogStore] by asking the underlying store.
func (c *logCache) IsMonotonic() bool {
	store, ok := c.LogStore.(raft.MonotonicLogStore)
	return ok && store.IsMonotonic()
}

// GetLog implements [raft.LogStore].
func (c *logCache) GetLog(index uint64, l *raft.Log) error {
	c.mu.RLock()
	cached := c.ring[index%cachedEntries]
	hit := c.first <= index && index < c.next
	c.mu.RUnlock()
	if hit {
		*l = *cached
		return nil
	}
	if err := c.LogStore.GetLog(index, l); err != nil {
		return err
	}
	c.compaction.read(l)
	return nil
}

// StoreLog implements [raft.LogStore].
func (c *logCache) StoreLog(l *raft.Log) error { return c.StoreLogs([]*raft.Log{l}) }

// StoreLogs implements [raft.LogStore].
func (c *logCache) StoreLogs(ls []*raft.Log) error {
	if err := c.LogStore.StoreLogs(ls); err != nil {
		return err
	}
	c.compaction.appended(ls...)
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, l := range ls {
		if l.Index != c.next {
			c.evict(c.next)
			c.first, c.next = l.Index, l.Index
		}
		if c.next-c.first == cachedEntries {
			c.evict(c.first + 1)
		}
		// Store a copy. On a leader, l is part of Raft's future, and keeping it would also keep the state
		// machine's response, which is several times as large.
		entry := *l
		c.ring[l.Index%cachedEntries] = &entry
		c.bytes += len(l.Data)
		c.next++
		for c.bytes > cachedBytes && c.first < c.next {
			c.evict(c.first + 1)
		}
	}
	return nil
}

// evict drops the cached entries before an index. c.mu must be held.
func (c *logCache) evict(before uint64) {
	for ; c.first < min(before, c.next); c.first++ {
		slot := &c.ring[c.first%cachedEntries]
		c.bytes -= len((*slot).Data)
		*slot = nil
	}
}

// DeleteRange implements [raft.LogStore]. It deletes a prefix of the log in batches, oldest first, so that
// appends can run in between and a crash leaves no gap. It uses a single write if the range includes the last
// entry, or if deleteAtOnce is set.
func (c *logCache) DeleteRange(from, to uint64) error {
	c.mu.Lock()
	if from <= c.first {
		c.evict(to + 1)
	} else if from < c.next {
		c.evict(c.next) // a suffix conflicts with the leader's log, which is rare
	}
	c.mu.Unlock()
	oldest, err := c.FirstIndex()
	if err != nil {
		return err
	}
	newest, err := c.LastIndex()
	if err != nil {
		return err
	}
	for !c.deleteAtOnce && from == oldest && to < newest && to-from >= deleteBatch {
		next := from + deleteBatch
		if err := c.LogStore.DeleteRange(from, next-1); err != nil {
			return err
		}
		from, oldest = next, next
	}
	return c.LogStore.DeleteRange(from, to)
}
