package cluster

import (
	"errors"
	"fmt"
	"runtime"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/hashicorp/raft"

	"github.com/decree-tx/decree/cluster/internal/storage"
)

// stores is what Raft writes to: its log, its term and its vote.
type stores interface {
	raft.LogStore
	raft.StableStore
}

// failStop stands between Raft and its disk. It ends the process when a write fails or
// hangs, or when an entry that is read is not what was written.
//
// Raft itself would go on. A failed fsync may have lost pages that a second one
// reports as written, so it must not be tried again. A leader whose disk hangs
// goes on sending heartbeats, which touch no disk, and keeps the others from
// electing one that works (upstream #503).
type failStop struct {
	stores
	snapshots  raft.SnapshotStore
	name       string        // for people
	limit      time.Duration // of one write
	fail       func(error)   // ends the process; where it returns, the node is cut off
	checkSpace func()        // called before each write; nil for none
	// markMember notes that the disk has become a member's: after the write that made it so,
	// and before Raft can tell anybody of it. It costs nothing once that is noted.
	markMember func() error
	// appended is called with the time that each append took.
	appended func(time.Duration)
	failed   atomic.Bool
}

// GetLog implements [raft.LogStore]. Raft panics over an entry that it can't apply, and asks
// for ever for one that it can't send.
func (s *failStop) GetLog(index uint64, l *raft.Log) error {
	err := s.read(index, l)
	if errors.Is(err, raft.ErrLogNotFound) && s.hasGap(index) {
		err = fmt.Errorf("%w: %s: log entry %d is missing", ErrCorruptDir, s.name, index)
	}
	var system syscall.Errno
	if errors.Is(err, ErrCorruptDir) || errors.As(err, &system) {
		s.failed.Store(true)
		s.fail(fmt.Errorf("the disk failed: read the log: %w", err))
		runtime.Goexit() // as after a write
	}
	return err
}

func (s *failStop) read(index uint64, l *raft.Log) (err error) {
	defer storage.ExplainPanic(s.name, &err)()
	return s.stores.GetLog(index, l)
}

// hasGap reports whether the log has entries before and after one that is not there, and that
// no snapshot stands for. It is asked after a read, so that it reads again.
func (s *failStop) hasGap(index uint64) bool {
	first, err1 := s.FirstIndex()
	last, err2 := s.LastIndex()
	if err1 != nil || err2 != nil || index <= first || last <= index || !errors.Is(s.read(index, new(raft.Log)), raft.ErrLogNotFound) {
		return false
	}
	list, err := s.snapshots.List()
	return err == nil && (len(list) == 0 || list[0].Index < index)
}

func (s *failStop) StoreLog(l *raft.Log) error { return s.StoreLogs([]*raft.Log{l}) }

func (s *failStop) StoreLogs(ls []*raft.Log) error {
	return s.write("append to the log", func() error {
		began := time.Now()
		err := s.stores.StoreLogs(ls)
		s.appended(time.Since(began))
		return err
	}, s.markMember)
}

func (s *failStop) DeleteRange(from, to uint64) error {
	return s.write("truncate the log", func() error { return s.stores.DeleteRange(from, to) })
}

func (s *failStop) Set(key, value []byte) error {
	return s.write("store the vote", func() error { return s.stores.Set(key, value) }, s.markMember)
}

func (s *failStop) SetUint64(key []byte, value uint64) error {
	store := func() error { return s.stores.SetUint64(key, value) }
	if value == 0 { // NewRaft stores term 0 on an empty disk
		return s.write("store the term", store)
	}
	return s.write("store the term", store, s.markMember)
}

// write takes its steps, one after the other, under the watchdog. It returns only
// when all of them have succeeded.
func (s *failStop) write(what string, steps ...func() error) error {
	watchdog := time.AfterFunc(s.limit, func() {
		s.failed.Store(true)
		s.fail(fmt.Errorf("the disk is not responding: %s: timed out after %s", what, s.limit))
	})
	defer watchdog.Stop()
	if s.checkSpace != nil {
		s.checkSpace()
	}
	for _, step := range steps {
		if s.failed.Load() {
			break
		}
		if err := step(); err != nil {
			s.failed.Store(true)
			s.fail(fmt.Errorf("the disk failed: %s: %w", what, err))
		}
	}
	if s.failed.Load() {
		// Reached only where the process was not ended. No caller in Raft may go
		// on as if the disk had answered, so its goroutine ends here.
		runtime.Goexit()
	}
	return nil
}
