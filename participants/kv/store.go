package kv

import (
	"bytes"
	"context"
	"fmt"
	"path/filepath"
	"sync"

	"github.com/hashicorp/go-hclog"
	"go.etcd.io/bbolt"

	"github.com/decree-tx/decree/participants"
)

// Store is an open kv file. It implements [participants.Participant] and
// [participants.StatusReporter].
type Store struct {
	// Set once by Open.
	path     string
	identity string // permanently identifies the file and its copies
	log      hclog.Logger
	commitTx func(*bbolt.Tx) error // (*bbolt.Tx).Commit, except in tests
	waiting  chan *call
	stop     chan struct{} // closed by Close
	stopped  chan struct{} // closed by run when it has ended
	closing  sync.Once

	// Owned by run.
	locks    locks
	prepared int
	missing  bool // the file was not at its path at the last check

	// visible is write-locked while a transaction is made durable, and read-locked while a snapshot
	// is taken. It also guards the fields below, which only run writes.
	visible sync.RWMutex
	file    file
	failure error
}

// Open opens the store at path, creating the file if necessary. The directory
// must exist. Open waits for the file lock until ctx is done or 250 ms have
// passed, and then returns [ErrLocked]. It returns [ErrForeign] if the file is
// not a kv store and [ErrDamaged] if it is corrupt.
//
// If the file is removed, moved or replaced while it is open, calls fail with
// [ErrElsewhere] until the file or a copy of it is back at its path.
func Open(ctx context.Context, path string, log hclog.Logger) (*Store, error) {
	return start(ctx, path, openOptions{}, log)
}

// OpenExisting is like [Open], but returns [ErrElsewhere] instead of creating a
// missing file.
func OpenExisting(ctx context.Context, path string, log hclog.Logger) (*Store, error) {
	return start(ctx, path, openOptions{existing: true}, log)
}

func start(ctx context.Context, path string, how openOptions, log hclog.Logger) (*Store, error) {
	s, err := open(ctx, path, how, log)
	if err != nil {
		return nil, fmt.Errorf("open kv store %s: %w", path, err)
	}
	go s.run()
	return s, nil
}

// open returns a store whose goroutine has not been started.
func open(ctx context.Context, path string, how openOptions, log hclog.Logger) (*Store, error) {
	path, err := filepath.Abs(path)
	if err != nil {
		return nil, err
	}
	f, err := openFile(ctx, path, how, log)
	if err != nil {
		return nil, err
	}
	s := &Store{
		path:     path,
		identity: f.identity,
		file:     f,
		log:      log,
		commitTx: (*bbolt.Tx).Commit,
		waiting:  make(chan *call, maxWaiting),
		stop:     make(chan struct{}),
		stopped:  make(chan struct{}),
	}
	if err := catchPanic(s.log, s.rebuild); err != nil {
		f.db.Close() // Report the earlier error.
		return nil, err
	}
	return s, nil
}

// rebuild reconstructs the locks from the prepared branches in the file.
func (s *Store) rebuild() error {
	s.locks, s.prepared = locks{}, 0
	return s.file.db.View(func(tx *bbolt.Tx) error {
		return tx.Bucket(stagedBucket).ForEach(func(key, value []byte) error {
			b, err := parseBranchKey(key)
			if err != nil {
				return err
			}
			staged, err := decode[stage](key, value)
			if err != nil {
				return err
			}
			if err := s.hold(holderOf(b), staged); err != nil {
				return fmt.Errorf("%w: %w", ErrDamaged, err)
			}
			return nil
		})
	})
}

func (s *Store) hold(h holder, staged stage) error {
	s.prepared++
	return s.locks.take(h, staged)
}

func (s *Store) unhold(h holder, staged stage) {
	s.prepared--
	s.locks.drop(h, staged)
}

// Prepare implements [participants.Participant]. It votes no if the payload is
// invalid, a condition fails or a key is locked.
func (s *Store) Prepare(ctx context.Context, b participants.Branch) (participants.Vote, error) {
	if err := b.Validate(); err != nil {
		return participants.Vote{}, err
	}
	ops, malformed := parsePayload(b.Payload)
	var vote participants.Vote
	err := s.do(ctx, func(at *session) (err error) {
		vote, err = at.prepare(b, ops, malformed)
		return err
	})
	if err != nil {
		return participants.Vote{}, err // The store's goroutine may still write to vote.
	}
	return vote, nil
}

// Commit implements participants.Participant.
func (s *Store) Commit(ctx context.Context, b participants.Branch) error {
	return s.end(ctx, b, participants.Record.Commit)
}

// Abort implements participants.Participant.
func (s *Store) Abort(ctx context.Context, b participants.Branch) error {
	return s.end(ctx, b, participants.Record.Abort)
}

func (s *Store) end(ctx context.Context, b participants.Branch, decide decision) error {
	if err := b.Validate(); err != nil {
		return err
	}
	return s.do(ctx, func(at *session) error { return at.end(b, decide) })
}

// Recover implements [participants.Participant]. The branches are sorted by
// transaction ID, and their number is bounded by the store's limit on prepared
// branches.
func (s *Store) Recover(ctx context.Context, cluster string) (list []participants.Branch, err error) {
	if len(cluster) > participants.MaxClusterID {
		return nil, nil // No branch can have such a cluster id.
	}
	err = s.Read(ctx, func(at Snapshot) error {
		prefix := clusterPrefix(cluster)
		c := at.tx.Bucket(stagedBucket).Cursor()
		for key, _ := c.Seek(prefix); bytes.HasPrefix(key, prefix); key, _ = c.Next() {
			b, err := parseBranchKey(key)
			if err != nil {
				return err
			}
			list = append(list, b)
		}
		return nil
	})
	return list, err
}

// Recovers implements participants.Participant: every prepared branch is in the
// file.
func (s *Store) Recovers() bool { return true }

// Status implements [participants.StatusReporter]. It reports only durable
// state.
func (s *Store) Status(ctx context.Context, b participants.Branch) (participants.Status, error) {
	if err := b.Validate(); err != nil {
		return participants.StatusUnknown, err
	}
	status := participants.StatusUnknown
	err := s.Read(ctx, func(at Snapshot) error {
		r, _, err := newSession(s, at.tx).load(b)
		status = r.Status
		return err
	})
	return status, err
}

// Close closes the store and unlocks the file. Queued calls fail with
// [ErrClosed]. Close waits for the call in progress and for open snapshots.
func (s *Store) Close() (err error) {
	s.closing.Do(func() {
		close(s.stop)
		<-s.stopped
		err = s.file.db.Close()
	})
	return err
}
