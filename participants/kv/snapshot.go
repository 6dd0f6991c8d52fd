package kv

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math"

	"go.etcd.io/bbolt"
	bolterrors "go.etcd.io/bbolt/errors"

	"github.com/decree-tx/decree/participants"
)

// Snapshot is a point-in-time view of the store's durable state: its committed
// values, prepared branches and recorded outcomes. It is valid only until the
// function that received it returns.
type Snapshot struct{ tx *bbolt.Tx }

// Read calls fn with a snapshot. It may wait for a write in progress to reach
// the disk. Holding a snapshot for a long time prevents the file from
// shrinking.
func (s *Store) Read(ctx context.Context, fn func(Snapshot) error) error {
	if err := ctx.Err(); err != nil {
		return err
	}
	tx, err := s.snapshot()
	if errors.Is(err, ErrElsewhere) {
		// The file may have been restored. Only the store's goroutine can reopen it, so queue an
		// empty call.
		if err = s.do(ctx, func(*session) error { return nil }); err == nil {
			tx, err = s.snapshot()
		}
	}
	if err != nil {
		return err
	}
	defer tx.Rollback()
	return fn(Snapshot{tx})
}

func (s *Store) snapshot() (*bbolt.Tx, error) {
	s.visible.RLock()
	defer s.visible.RUnlock()
	if s.failure != nil {
		return nil, s.failure
	}
	if !s.file.atPath() {
		return nil, ErrElsewhere
	}
	tx, err := s.file.db.Begin(false)
	if errors.Is(err, bolterrors.ErrDatabaseNotOpen) {
		return nil, ErrClosed
	}
	return tx, err
}

// Get returns the committed value of key and reports whether the key exists.
func (at Snapshot) Get(key string) (value string, ok bool) {
	v := at.tx.Bucket(dataBucket).Get([]byte(key))
	return string(v), v != nil
}

// Range calls yield for each key with the given prefix, in byte order, until
// yield returns false.
func (at Snapshot) Range(prefix string, yield func(key, value string) bool) {
	p := []byte(prefix)
	c := at.tx.Bucket(dataBucket).Cursor()
	for key, value := c.Seek(p); key != nil && bytes.HasPrefix(key, p); key, value = c.Next() {
		if !yield(string(key), string(value)) {
			return
		}
	}
}

// Sum returns the sum of the values of all keys with the given prefix. It
// returns an error if a value is not an integer or the sum overflows 64 bits.
func (at Snapshot) Sum(prefix string) (sum int64, err error) {
	at.Range(prefix, func(key, value string) bool {
		var n int64
		switch n, err = parseStored(value); {
		case err != nil:
			err = fmt.Errorf("%s: %w", show(key), err)
		case n > 0 && sum > math.MaxInt64-n || n < 0 && sum < math.MinInt64-n:
			err = fmt.Errorf("%s: the sum exceeds 64 bits", show(key))
		}
		sum += n
		return err == nil
	})
	if err != nil {
		return 0, err
	}
	return sum, nil
}

// Outcome is the state of a prepared or finished branch.
type Outcome struct {
	Branch participants.Branch // only the identifying fields are set
	Status participants.Status
	Reason string // set if the branch voted no
}

// Outcomes calls yield for each recorded branch until yield returns false.
// Prepared branches come first, and each group is sorted by cluster and
// transaction ID. Branches older than the horizon may have been deleted.
func (at Snapshot) Outcomes(yield func(Outcome) bool) error {
	for _, name := range [][]byte{stagedBucket, outcomeBucket} {
		c := at.tx.Bucket(name).Cursor()
		for key, value := c.First(); key != nil; key, value = c.Next() {
			b, err := parseBranchKey(key)
			if err != nil {
				return err
			}
			o := Outcome{Branch: b, Status: participants.StatusPrepared}
			if bytes.Equal(name, outcomeBucket) {
				row, err := decode[outcome](key, value)
				if err != nil {
					return err
				}
				r := row.record()
				o.Status, o.Reason = r.Status, r.Reason
			}
			if !yield(o) {
				return nil
			}
		}
	}
	return nil
}

// Get returns the committed value of key and reports whether the key exists.
func (s *Store) Get(ctx context.Context, key string) (value string, ok bool, err error) {
	err = s.Read(ctx, func(at Snapshot) error {
		value, ok = at.Get(key)
		return nil
	})
	return value, ok, err
}
