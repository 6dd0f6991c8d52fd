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
	// scrubSaveInterval bounds the progress that a crash loses.
	scrubSaveInterval = time.Minute
)

// Scrub verifies the store periodically in the background until Close, and first finishes a pass
// that a restart has interrupted. begin returns the expected contents, and a function to call if a
// pass over those contents succeeds. Corruption is reported to Options.Fail.
func (s *Store) Scrub(begin func() (want Contents, passed func(Counts))) {
	interrupted := s.loadScrub()
	s.workers.Go(func() {
		for wait := scrubDelay; s.sleep(wait) == nil; wait, interrupted = scrubInterval, nil {
			if err := s.scrubOnce(interrupted, begin); errors.Is(err, ErrClosed) {
				return
			} else if err != nil {
				s.health.fail(err)
				return
			}
			s.scrubbed.Store(new(time.Now()))
			s.saveScrub(nil)
		}
	})
}

// Scrubbed returns when the scrub last completed a pass, or the zero time.
func (s *Store) Scrubbed() time.Time {
	if at := s.scrubbed.Load(); at != nil {
		return *at
	}
	return time.Time{}
}

// scrubOnce finishes the interrupted pass, or runs a new one if that is nil.
func (s *Store) scrubOnce(interrupted *pass, begin func() (Contents, func(Counts))) error {
	run := s.verifySlowly
	if interrupted != nil {
		err := s.resume(interrupted)
		if !errors.Is(err, ErrMismatch) {
			return err
		}
		// The saved pass may be out of date, so only a new one can prove damage. It runs at full
		// speed, because a slow one might be interrupted every time.
		s.opts.Logger.Warn("the resumed scrub found a difference; verifying the history again", "error", err)
		run = func(p *pass) error { return s.verify(p, func() error { return s.sleep(0) }) }
	}
	want, passed := begin()
	p := newPass(want)
	if err := run(p); err != nil {
		return err
	}
	passed(p.Counts)
	return nil
}

// resume waits for the log to replay the records that the restart has lost, and finishes a pass.
func (s *Store) resume(p *pass) error {
	for began := time.Now(); s.Index() < p.view.Index && time.Since(began) < scrubInterval; {
		if err := s.sleep(scrubDelay); err != nil {
			return err
		}
	}
	s.opts.Logger.Info("resuming the scrub of the transaction history", "read", p.Verified+p.Unverified)
	return s.verifySlowly(p)
}

// verifySlowly rests between the steps of a pass, and saves its progress.
func (s *Store) verifySlowly(p *pass) error {
	began, saved := time.Now(), time.Now()
	return s.verify(p, func() error {
		err := s.sleep(scrubRest * time.Since(began))
		if err != nil || time.Since(saved) >= scrubSaveInterval {
			s.saveScrub(p)
			saved = time.Now()
		}
		began = time.Now()
		return err
	})
}

// Verify reads the whole store at full speed, and fails unless it has exactly these contents.
func (s *Store) Verify(want Contents) (Counts, error) {
	p := newPass(want)
	err := s.verify(p, func() error { return nil })
	return p.Counts, err
}

// pass is the progress of one verification of the store.
type pass struct {
	*tally
	view  View
	stage stage
	next  []byte // the key at which the stage continues; nil at its start
}

// stage is a part of a pass. Its values are stored in scrubFile.
type stage int

const (
	summingRecords stage = iota
	findingKeys          // much slower, so it comes second
	finished
)

func newPass(want Contents) *pass { return &pass{tally: newTally(want.Checksums), view: want.View} }

// verify finishes a pass. It calls rest after every few records, when the pass can be saved. It does
// not hold the records, because that would keep expired ones on the disk for as long as it runs. It
// ignores those that a sweep may have deleted.
func (s *Store) verify(p *pass, rest func() error) error {
	advance := func(next []byte) error {
		if p.next = next; next == nil {
			p.stage++
		}
		return rest()
	}
	if p.stage == summingRecords {
		err := s.walkFrom(p.next, p.view, 0, p.addRecord, func(next []byte) error {
			if p.stray != nil {
				return p.stray // now, because it is not saved
			}
			return advance(next)
		})
		if err != nil {
			return err
		}
	}
	if err := p.check(s.sweptBefore()); err != nil || p.stage == finished {
		return err
	}
	// Records without checksums are left out: release 0.3.0 deleted a key with the first of its
	// records, so healthy nodes may lack such keys.
	var keyed []Record
	collect := func(r Record) {
		if r.Keyed && p.want.covers(r) {
			keyed = append(keyed, Record{ID: r.ID, Expires: r.Expires})
		}
	}
	return s.walkFrom(p.next, p.view, 0, collect, func(next []byte) error {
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
		return advance(next)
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
