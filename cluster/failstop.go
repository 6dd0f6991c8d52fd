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

// stores holds Raft's log, term and vote.
type stores interface {
	raft.LogStore
	raft.StableStore
}

// failStop wraps Raft's stores. It ends the process if a write fails or hangs, or if a stored entry is
// corrupt.
//
// Raft itself would keep running, which is unsafe. A failed fsync must not be retried, because the retry can
// report success for pages that were lost. A leader whose disk hangs keeps sending heartbeats, which do not
// touch the disk, and so prevents the election of a working leader (upstream #503).
type failStop struct {
	stores
	snapshots  raft.SnapshotStore
	name       string        // for error messages
	limit      time.Duration // timeout for one write
	fail       func(error)   // ends the process, or disconnects the node in tests
	checkSpace func()        // called before each write; nil for none
	// markMember moves the disk to phaseMember. It runs after an entry, term or vote is stored, and before
	// Raft can acknowledge it. It does no I/O once the disk is in that phase.
	markMember func() error
	// appended receives the duration of each append.
	appended func(time.Duration)
	failed   atomic.Bool
}

// GetLog implements [raft.LogStore]. It stops the node if an entry is unreadable. Raft would panic if it
// needed to apply the entry, and retry forever if it needed to send it.
func (s *failStop) GetLog(index uint64, l *raft.Log) error {
	err := s.read(index, l)
	if errors.Is(err, raft.ErrLogNotFound) && s.hasGap(index) {
		err = fmt.Errorf("%w: %s: log entry %d is missing", ErrCorruptDir, s.name, index)
	}
	var system syscall.Errno
	if errors.Is(err, ErrCorruptDir) || errors.As(err, &system) {
		s.failed.Store(true)
		s.fail(fmt.Errorf("the disk failed: read the log: %w", err))
		runtime.Goexit() // see write
	}
	return err
}

func (s *failStop) read(index uint64, l *raft.Log) (err error) {
	defer storage.ExplainPanic(s.name, &err)()
	return s.stores.GetLog(index, l)
}

// hasGap reports whether an entry is missing from the middle of the log and no snapshot covers it. It reads
// the entry again, because the log may have changed since the caller's read.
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

// write runs the steps in order under a watchdog timer. It returns only if all of them succeed.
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
		// This is reached only if s.fail did not end the process. Raft must not continue after a failed
		// write, so its goroutine ends here.
		runtime.Goexit()
	}
	return nil
}
