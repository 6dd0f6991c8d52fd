package history

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/bloom"
	"github.com/cockroachdb/pebble/v2/sstable"

	"github.com/decree-tx/decree/fsm/support/async"
	"github.com/decree-tx/decree/fsm/support/failpoints"
)

// These sizes bound the store's memory, whatever the size of the history. Pebble counts memtables
// against the cache.
const (
	recordsMemtable  = 4 << 20
	recordsCache     = 3 * recordsMemtable
	keysMemtable     = 1 << 20 // for deletions; new keys collect in recentKeys
	keysCache        = 2*keysMemtable + 16<<20
	postingsMemtable = 1 << 20
	postingsCache    = 3 * postingsMemtable
	// filteredKeyBytes is the size of the keys database up to which its bloom filters, about a
	// twentieth of it, fit in the cache.
	filteredKeyBytes = 20 * (keysCache - 2*keysMemtable) * 3 / 4

	// waitingMemtables may wait for a slow or full disk before writes block.
	waitingMemtables = 16
	// openFiles bounds the open tables of each database.
	openFiles = 2000
	// fullDiskPause is how long Pebble waits before it writes to a full disk again.
	fullDiskPause = time.Second
)

func pauseOnFullDisk() { time.Sleep(fullDiskPause) }

func commonOptions(o Options, h *health) *pebble.Options {
	opts := &pebble.Options{
		FS: newFiles(o, h),
		// The version is fixed, so that a newer Pebble does not change the format on disk.
		FormatMajorVersion:          pebble.FormatTableFormatV6,
		DisableWAL:                  true, // the Raft log is the durable copy
		MemTableStopWritesThreshold: waitingMemtables,
		// Each compaction of level 0 rewrites what it overlaps, so about 16 flushes collect there first.
		L0CompactionFileThreshold: 48,
		L0CompactionThreshold:     32,
		L0StopWritesThreshold:     100,
		MaxOpenFiles:              openFiles,
		MaxManifestFileSize:       4 << 20, // it is read at every start
		Logger:                    h,
		EventListener:             h.listener(),
	}
	// Lookups of new keys find nothing, and would otherwise start compactions.
	opts.Experimental.ReadSamplingMultiplier = -1
	opts.Experimental.FileCacheShards = 1
	return opts
}

func recordsOptions(o Options, h *health) *pebble.Options {
	opts := commonOptions(o, h)
	opts.MemTableSize, opts.CacheSize = recordsMemtable, recordsCache
	opts.Levels[0].BlockSize = 16 << 10
	// Expired records free their space a table at a time, so tables must not be too large.
	for level := range opts.TargetFileSizes {
		opts.TargetFileSizes[level] = min(int64(8<<20)<<level, 64<<20)
	}
	opts.BlockPropertyCollectors = []func() pebble.BlockPropertyCollector{func() pebble.BlockPropertyCollector {
		return sstable.NewBlockIntervalCollector(indexProperty, indexMapper{}, nil)
	}}
	return opts
}

func keysOptions(o Options, h *health, size *atomic.Int64) *pebble.Options {
	opts := commonOptions(o, h)
	opts.MemTableSize, opts.CacheSize = keysMemtable, keysCache
	// A bloom filter holds the hash of the idempotency key, which is all that a lookup knows.
	byKeyHash := *pebble.DefaultComparer
	byKeyHash.Name = "decree.keys.v1"
	byKeyHash.Split = func(key []byte) int { return min(len(key), keyHashBytes) }
	opts.Comparer = &byKeyHash
	limit := int64(filteredKeyBytes)
	for level := len(opts.Levels) - 1; level >= 0; level-- {
		opts.Levels[level].FilterPolicy = whileSmall{bloom.FilterPolicy(10), size, limit}
		limit *= 10 // each level is a tenth of the one below
	}
	opts.ApplyCompressionSettings(func() pebble.DBCompressionSettings { return pebble.DBCompressionNone })
	return opts
}

func postingsOptions(o Options, h *health) *pebble.Options {
	opts := commonOptions(o, h)
	opts.MemTableSize, opts.CacheSize = postingsMemtable, postingsCache
	return opts
}

// whileSmall gives a level's tables bloom filters while the database is smaller than a limit. A
// table has one filter, which is read whole, so a filter that is not cached costs far more than
// the block read that it saves.
type whileSmall struct {
	pebble.FilterPolicy
	size  *atomic.Int64
	limit int64
}

func (p whileSmall) NewWriter(t pebble.FilterType) pebble.FilterWriter {
	if p.size.Load() < p.limit {
		return p.FilterPolicy.NewWriter(t)
	}
	return noFilter{}
}

func (p whileSmall) MayContain(t pebble.FilterType, filter, key []byte) bool {
	return len(filter) == 1 || p.FilterPolicy.MayContain(t, filter, key)
}

// noFilter writes a filter of one byte, which matches every key. A bloom filter is always longer.
type noFilter struct{}

func (noFilter) AddKey([]byte)            {}
func (noFilter) Finish(dst []byte) []byte { return append(dst, 0) }

// indexProperty records the range of log indexes in each block and table. A node that was away
// for a minute can then be sent what it lacks without a scan of the whole history.
const indexProperty = "decree.index"

type indexMapper struct{}

func (indexMapper) MapPointKey(key pebble.InternalKey, _ []byte) (sstable.BlockInterval, error) {
	if len(key.UserKey) != recordKeyBytes {
		return sstable.BlockInterval{}, fmt.Errorf("malformed history record %x", key.UserKey)
	}
	index := binary.BigEndian.Uint64(key.UserKey[idBytes:])
	return sstable.BlockInterval{Lower: index, Upper: index + 1}, nil
}

func (indexMapper) MapRangeKeys(sstable.Span) (sstable.BlockInterval, error) {
	return sstable.BlockInterval{}, nil
}

// storedBetween skips blocks without a record whose index is in (after, through].
func storedBetween(after, through uint64) []pebble.BlockPropertyFilter {
	return []pebble.BlockPropertyFilter{sstable.NewBlockIntervalFilter(indexProperty, after+1, through+1, nil)}
}

// health receives Pebble's log messages and events.
type health struct {
	// Set once by newHealth.
	opts      Options
	changed   chan struct{} // holds a token after a flush or a compaction
	manifests manifestWatch

	stale   atomic.Bool  // tables have changed since they were measured
	opened  atomic.Bool  // Open has returned
	waiting atomic.Int32 // calls of waitForSpace that have found the disk full

	mu      sync.Mutex
	stalled int                     // guarded by mu: databases whose writes are blocked
	ctx     context.Context         // guarded by mu: see trouble
	cancel  context.CancelCauseFunc // guarded by mu
}

func newHealth(o Options) *health {
	h := &health{opts: o, changed: make(chan struct{}, 1), manifests: newManifestWatch(o.FS)}
	h.ctx, h.cancel = context.WithCancelCause(context.Background())
	h.stale.Store(true)
	return h
}

// trouble returns a context that ends when a flush fails, or that has ended if the last one did.
func (h *health) trouble() context.Context {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.ctx
}

func (h *health) listener() *pebble.EventListener {
	return &pebble.EventListener{
		BackgroundError: h.backgroundError,
		DataCorruption:  func(info pebble.DataCorruptionInfo) { h.fail(info.Details) },
		FlushEnd:        func(info pebble.FlushInfo) { h.writeEnded(info.Err) },
		TableCreated: func(info pebble.TableCreateInfo) {
			if info.Reason == "flushing" {
				failpoints.Hold("during-flush")
			}
		},
		CompactionEnd:   func(pebble.CompactionInfo) { h.tablesChanged() },
		TableDeleted:    func(pebble.TableDeleteInfo) { h.stale.Store(true) },
		WriteStallBegin: func(pebble.WriteStallBeginInfo) { h.stall(+1) },
		WriteStallEnd:   func() { h.stall(-1) },
	}
}

func (h *health) stall(by int) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.stalled += by
}

func (h *health) tablesChanged() {
	h.stale.Store(true)
	async.Signal(h.changed)
}

// writeEnded notes the result of a flush, or of a write to a manifest.
func (h *health) writeEnded(err error) {
	h.tablesChanged()
	h.mu.Lock()
	defer h.mu.Unlock()
	switch {
	case errors.Is(err, syscall.ENOSPC):
		h.cancel(err)
	case errors.Is(context.Cause(h.ctx), syscall.ENOSPC):
		h.ctx, h.cancel = context.WithCancelCause(context.Background())
	}
}

// backgroundError lets Pebble retry on a full disk for as long as writes fit in memory. Every
// other error stops the node, like a failed write of the log.
func (h *health) backgroundError(err error) {
	h.mu.Lock()
	stalled := h.stalled > 0
	h.mu.Unlock()
	switch {
	case errors.Is(err, pebble.ErrCancelledCompaction):
	case errors.Is(err, syscall.ENOSPC) && !stalled:
		h.opts.Logger.Warn("cannot write the history because the disk is full; retrying", "dir", h.opts.Dir)
	default:
		h.fail(err)
	}
}

func (h *health) fail(err error) {
	err = noteDamage(h.opts, err)
	h.mu.Lock()
	h.cancel(err)
	h.mu.Unlock()
	h.opts.Fail(err)
}

// Infof, Errorf and Fatalf implement pebble.Logger.
func (h *health) Infof(format string, args ...any) {
	h.opts.Logger.Debug(fmt.Sprintf(format, args...))
}

func (h *health) Errorf(format string, args ...any) {
	h.opts.Logger.Error(fmt.Sprintf(format, args...))
}

func (h *health) Fatalf(format string, args ...any) {
	err := fmt.Errorf(format, args...)
	h.fail(err)
	panic(err) // Pebble cannot continue
}
