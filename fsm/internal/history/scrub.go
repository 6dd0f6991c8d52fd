package history

import (
	"errors"
	"fmt"
	"io"
	"slices"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/decree-tx/decree/fsm/txn"
)

const (
	// scrubDelay lets a node replay its log before the first scrub.
	scrubDelay = 10 * time.Second
	// scrubInterval is the time between the end of a scrub and the start of the next.
	scrubInterval = time.Hour
	// scrubRest is how many times longer a scrub rests than it works, so it takes 1 % of one core.
	scrubRest = 99
)

// Scrub verifies the store periodically in the background until Close. Each pass calls begin, which
// returns the expected contents and a function to call on success. Corruption is reported to
// Options.Fail.
func (s *Store) Scrub(begin func() (want Contents, passed func(Counts))) {
	s.workers.Go(func() {
		for wait := scrubDelay; s.sleep(wait) == nil; wait = scrubInterval {
			want, passed := begin()
			began := time.Now()
			counts, err := s.verify(want, func() error {
				err := s.sleep(scrubRest * time.Since(began))
				began = time.Now()
				return err
			})
			if errors.Is(err, ErrClosed) {
				return
			} else if err != nil {
				s.health.fail(err)
				return
			}
			passed(counts)
		}
	})
}

// Verify reads the whole store at full speed, and fails unless it has exactly these contents.
func (s *Store) Verify(want Contents) (Counts, error) {
	return s.verify(want, func() error { return nil })
}

// verify calls rest after every few records. It does not hold them, because that would keep expired
// records on the disk for as long as it runs. It ignores those that a sweep may have deleted.
func (s *Store) verify(want Contents, rest func() error) (Counts, error) {
	t := newTally(want.Checksums)
	if err := s.walk(want.View, 0, t.addRecord, rest); err != nil {
		return Counts{}, err
	}
	if err := t.check(s.sweptBefore()); err != nil {
		return Counts{}, err
	}
	// Looking up the keys is much slower, so it comes second. Records without checksums are left out:
	// release 0.3.0 deleted a key with the first of its records, so healthy nodes may lack such keys.
	var keyed []Record
	collect := func(r Record) {
		if r.Keyed && want.Checksums.covers(r) {
			keyed = append(keyed, Record{ID: r.ID, Expires: r.Expires})
		}
	}
	return t.Counts, s.walk(want.View, 0, collect, func() error {
		for _, r := range keyed {
			runs, err := s.Runs(r.ID)
			if err != nil {
				return err
			}
			if !slices.Contains(runs, r.ID) && r.Expires >= s.sweptBefore() {
				return fmt.Errorf("%w: the idempotency key of transaction %s is missing", ErrMismatch, r.ID)
			}
		}
		keyed = keyed[:0]
		return rest()
	})
}

func (s *Store) sweptBefore() txn.Time {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.swept
}

// damagedFile describes the damage that was found in a store. Open fails while it exists. Otherwise
// a supervisor would restart the node, which would vote and lead until it found the damage again.
const damagedFile = "DAMAGED"

// ErrDamaged is wrapped by the errors that mean that the store has lost or changed data.
var ErrDamaged = errors.New("the transaction history on this node is damaged")

// noteDamage writes damagedFile if an error is about damage, and then wraps ErrDamaged around it.
func noteDamage(o Options, err error) error {
	if errors.Is(err, ErrDamaged) || !errors.Is(err, ErrMismatch) && !pebble.IsCorruptionError(err) {
		return err
	}
	f, failed := o.FS.Create(o.FS.PathJoin(o.Dir, damagedFile), vfs.WriteCategoryUnspecified)
	if failed == nil {
		_, failed = f.Write([]byte(err.Error())) // on a full disk the empty file has the same effect
		failed = errors.Join(failed, f.Sync(), f.Close(), syncDir(o.FS, o.Dir))
	}
	if failed != nil {
		o.Logger.Error("cannot record that the history is damaged", "error", failed)
	}
	return fmt.Errorf("%w: %w", ErrDamaged, err)
}

// checkNotDamaged fails if damagedFile exists.
func checkNotDamaged(o Options) error {
	name := o.FS.PathJoin(o.Dir, damagedFile)
	f, err := o.FS.Open(name)
	if isNotExist(err) {
		return nil
	} else if err != nil {
		return err
	}
	text, err := io.ReadAll(io.LimitReader(f, 1<<10))
	return errors.Join(fmt.Errorf("%w, as recorded in %s: %q", ErrDamaged, name, text), err, f.Close())
}
