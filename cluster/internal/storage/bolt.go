package storage

import (
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"slices"

	"github.com/hashicorp/go-msgpack/v2/codec"
	"github.com/hashicorp/raft"
	raftboltdb "github.com/hashicorp/raft-boltdb/v2"
	"go.etcd.io/bbolt"

	"github.com/decree-tx/decree/fsm/support/filewatch"
)

// raft-boltdb's buckets: one for the entries, keyed by index, and one for the term and vote.
const (
	boltLogs = "logs"
	boltConf = "conf"
)

// boltStore stores the log, term and vote in hashicorp/raft-boltdb, and adds checksums to them.
type boltStore struct {
	*raftboltdb.BoltStore
	path    string
	watched *filewatch.Set
}

// openBolt opens or creates the bbolt log. Every write to it is synced.
func openBolt(path string) (_ *boltStore, err error) {
	defer ExplainPanic(path, &err)()
	bolt, err := raftboltdb.New(raftboltdb.Options{Path: path, BoltOptions: boltOptions()})
	if err != nil {
		return nil, classifyOpenError(path, err)
	}
	watched := filewatch.New(os.Stat)
	watched.Add(path)
	return &boltStore{bolt, path, watched}, nil
}

// GetLog implements [raft.LogStore].
func (b *boltStore) GetLog(index uint64, l *raft.Log) error {
	if err := b.BoltStore.GetLog(index, l); err != nil {
		return err
	}
	if !stripChecksum(l, index) {
		return fmt.Errorf("%w: %s: entry %d: %w", ErrCorruptDir, b.path, index, errEntryChecksum)
	}
	return nil
}

// StoreLog implements [raft.LogStore].
func (b *boltStore) StoreLog(l *raft.Log) error { return b.StoreLogs([]*raft.Log{l}) }

// StoreLogs implements [raft.LogStore].
func (b *boltStore) StoreLogs(ls []*raft.Log) error { return b.BoltStore.StoreLogs(withChecksums(ls)) }

// Set implements [raft.StableStore].
func (b *boltStore) Set(key, value []byte) error {
	return b.BoltStore.Set(key, withValueChecksum(key, value))
}

// Get implements [raft.StableStore].
func (b *boltStore) Get(key []byte) ([]byte, error) {
	stored, err := b.BoltStore.Get(key)
	if err != nil {
		return nil, err
	}
	value, ok := stripValueChecksum(key, stored)
	if !ok {
		return nil, fmt.Errorf("%w: %s: checksum mismatch for %s", ErrCorruptDir, b.path, key)
	}
	return value, nil
}

// SetUint64 implements [raft.StableStore].
func (b *boltStore) SetUint64(key []byte, value uint64) error {
	return b.Set(key, binary.BigEndian.AppendUint64(nil, value))
}

// GetUint64 implements [raft.StableStore].
func (b *boltStore) GetUint64(key []byte) (uint64, error) {
	value, err := b.Get(key)
	if err != nil {
		return 0, err
	}
	return binary.BigEndian.Uint64(value), nil
}

// inspectBolt verifies the whole file. gap is the highest index missing from the middle of the log, or 0.
func inspectBolt(path string) (found logSummary, gap uint64, err error) {
	info, err := os.Stat(path)
	switch {
	case errors.Is(err, os.ErrNotExist):
		return found, 0, nil
	case err != nil:
		return found, 0, err
	case info.Size() == 0:
		return found, 0, nil
	}
	err = inspectFile(path, func(tx *bbolt.Tx) error {
		conf, logs := tx.Bucket([]byte(boltConf)), tx.Bucket([]byte(boltLogs))
		if conf == nil && logs == nil {
			if name, _ := tx.Cursor().First(); name != nil {
				return fmt.Errorf("%w: %s is not a Raft log", ErrCorruptDir, path)
			}
			return nil // the process crashed before it created the buckets
		}
		if conf == nil || logs == nil {
			return fmt.Errorf("%w: %s is missing a bucket", ErrCorruptDir, path)
		}
		if err := conf.ForEach(func(key, stored []byte) error {
			value, ok := stripValueChecksum(key, stored)
			if !ok || !slices.Contains(stableKeys, string(key)) {
				return fmt.Errorf("%w: %s: checksum mismatch for %q", ErrCorruptDir, path, key)
			}
			if field := found.field(key); field != nil {
				*field = binary.BigEndian.Uint64(value)
			}
			found.used = true
			return nil
		}); err != nil {
			return err
		}
		last := uint64(0)
		return logs.ForEach(func(key, value []byte) error {
			index, ok := checkEntry(key, value)
			if !ok || index <= last {
				return fmt.Errorf("%w: %s: after entry %d: %w", ErrCorruptDir, path, last, errEntryChecksum)
			}
			if found.used = true; last > 0 && index > last+1 {
				gap = index - 1
			}
			last, found.index = index, index
			return nil
		})
	})
	return found, gap, err
}

// strictMsgpack rejects unknown fields. raft-boltdb ignores them, which would hide a flipped bit in a field's
// name.
var strictMsgpack = func() *codec.MsgpackHandle {
	h := new(codec.MsgpackHandle)
	h.ErrorIfNoField = true
	return h
}()

// checkEntry reports whether value is exactly one intact entry whose index matches key.
func checkEntry(key, value []byte) (index uint64, ok bool) {
	if len(key) != 8 {
		return 0, false
	}
	index = binary.BigEndian.Uint64(key)
	var l raft.Log
	in := codec.NewDecoderBytes(value, strictMsgpack)
	return index, in.Decode(&l) == nil && in.NumBytesRead() == len(value) && stripChecksum(&l, index)
}
