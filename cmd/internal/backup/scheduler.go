package backup

import (
	"context"
	"fmt"
	"io"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/decree-tx/decree/fsm/support/async"
)

const (
	// MinInterval is how often a scheduler checks whether it leads and whether a backup is due.
	MinInterval = time.Second
	// The pause after a failure doubles between these bounds, because each attempt may read the
	// whole history. It never exceeds the interval.
	minRetry, maxRetry = 5 * time.Second, 15 * time.Minute
	// minTimeout bounds an attempt unless the interval is longer. The node cannot delete expired
	// history during an upload, so a very slow store would otherwise fill its disk.
	minTimeout = time.Hour
	// maxSkew is how far in the future a backup may be dated and still postpone the next one.
	maxSkew = time.Minute
)

// Source is the node that a Scheduler backs up.
type Source struct {
	// Leads reports whether the node is the leader, and of which series. It does not block.
	Leads func() (Series, bool)
	// Suspect reports whether the log may have lost commits. Nothing is saved or deleted meanwhile, so that
	// backups of such a log do not replace good ones. It does not block.
	Suspect func() bool
	// Members returns the lists of nodes under which the cluster could be founded again. It does not block.
	Members func() []Members
	// Copy returns the current state's header, without Saved, and a function that writes the state.
	Copy func(context.Context) (Header, func(io.Writer) error, error)
	// Verify returns an error unless a state could be restored.
	Verify func(io.Reader) error
}

// Scheduler takes backups while its node is the leader. Set all exported fields before the first call.
type Scheduler struct {
	Source   Source
	Store    *Store
	Interval time.Duration
	Keep     int
	Logger   hclog.Logger

	mu       sync.Mutex // guards the fields below; never held during I/O
	status   Status
	dueSince time.Time // when the running attempt began; zero between attempts
}

// Status is what one node knows about the backups.
type Status struct {
	Last     time.Time // when the newest verified backup began; zero if none is known
	Err      error     // why the last attempt failed; nil if it succeeded
	Failures uint64    // failed attempts since the process started
	// Overdue is set if no backup is known to be younger than two intervals, and the last attempt
	// has failed or has run for more than one interval.
	Overdue bool
	// Old has the newest backup of each earlier cluster with the same members. It must not be modified.
	Old []string
}

// Status does not block, and may be called concurrently with Run.
func (s *Scheduler) Status() Status {
	s.mu.Lock()
	defer s.mu.Unlock()
	status := s.status
	slow := !s.dueSince.IsZero() && time.Since(s.dueSince) > s.Interval
	status.Overdue = (status.Err != nil || slow) && time.Since(status.Last)/2 > s.Interval
	return status
}

func (s *Scheduler) update(change func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	change()
}

// Run takes backups until ctx ends, and does not wait for the store after that. A backup continues
// if the node loses leadership, because the copied state is committed.
func (s *Scheduler) Run(ctx context.Context) {
	var next time.Time
	retry, surveyed := async.NewBackoff(minRetry, maxRetry), false
	for async.Sleep(ctx, MinInterval) {
		series, leads := s.Source.Leads()
		if !leads {
			next = time.Time{}
			retry.Reset()
			s.update(func() { s.status.Err = nil })
		}
		if !leads || time.Now().Before(next) {
			continue
		}
		if s.Source.Suspect() {
			if !surveyed { // The operator of a halted cluster needs the time of the last backup.
				_, _, _ = s.survey(ctx, series) // The next attempt reports an error.
				surveyed = true
			}
			continue
		}
		s.update(func() { s.dueSince = time.Now() })
		last, err := s.attempt(ctx, series)
		if ctx.Err() != nil {
			return
		}
		s.update(func() { s.status.Err, s.dueSince = err, time.Time{} })
		pause := s.Interval - time.Since(last)
		if last.IsZero() {
			pause = min(retry.NextBackOff(), s.Interval)
		} else {
			retry.Reset()
		}
		next = time.Now().Add(pause)
		if err != nil {
			s.update(func() { s.status.Failures++ })
			s.Logger.Warn("scheduled backup failed", "error", err, "retry_in", pause.Round(time.Second))
		}
	}
}

// attempt takes a backup unless the store has a recent one. It returns the time of either, even if
// it then fails to delete old backups.
func (s *Scheduler) attempt(ctx context.Context, series Series) (time.Time, error) {
	timeout := max(s.Interval, minTimeout)
	ctx, cancel := context.WithTimeoutCause(ctx, timeout, fmt.Errorf("the backup took more than %s; use a faster store or a longer backup-interval", timeout))
	defer cancel()
	names, last, err := s.survey(ctx, series)
	if err != nil {
		return time.Time{}, err
	}
	if err := s.Store.recordMembers(ctx, names, series, s.Source.Members()); err != nil {
		s.Logger.Warn("cannot record the members beside the backups, so empty nodes would not recognize them", "error", err)
	}
	if time.Since(last) < s.Interval {
		return last, nil
	}
	all := parseEntries(names)
	// Abandoned uploads could fill the store, and then no backup would get far enough to delete them.
	for _, e := range all {
		if e.Series == series && !e.verified && time.Since(e.saved) > timeout {
			_ = s.Store.remove(ctx, e.name()) // The loop below tries again, and reports a failure.
		}
	}
	latest, err := s.take(ctx, series)
	if err != nil {
		return time.Time{}, err
	}
	s.update(func() { s.status.Last = latest.saved })
	if s.Source.Suspect() {
		return latest.saved, nil
	}
	for _, e := range expired(all, latest, s.Keep) {
		// The file goes first, so that a backup still counts if the store refuses to delete it.
		for _, name := range []string{e.name(), e.name() + markerSuffix} {
			if err := s.Store.remove(ctx, name); err != nil {
				return latest.saved, err
			}
		}
	}
	return latest.saved, nil
}

// survey lists the store and updates the status. It also returns the time of the series' newest backup.
func (s *Scheduler) survey(ctx context.Context, series Series) (names []string, last time.Time, err error) {
	if names, err = s.Store.names(ctx); err != nil {
		return nil, last, err
	}
	all := parseEntries(names)
	if i := slices.IndexFunc(all, func(e entry) bool { return e.Series == series && e.verified && time.Until(e.saved) < maxSkew }); i >= 0 {
		last = all[i].saved
	}
	old := s.Store.oldBackups(names, series, s.Source.Members())
	s.update(func() { s.status.Last, s.status.Old = last, old })
	return names, last, nil
}

// take writes, verifies and marks one backup. After a crash before the marker, nothing reads the
// file, and the next backup deletes it. After a crash behind it, there is one backup too many until then.
func (s *Scheduler) take(ctx context.Context, series Series) (entry, error) {
	header, state, err := s.Source.Copy(ctx)
	if err != nil {
		return entry{}, fmt.Errorf("copy the state: %w", err)
	}
	header.Saved = time.Now().UTC().Truncate(time.Millisecond)
	e := entry{Series: series, saved: header.Saved, index: header.Index}
	var end End
	err = s.Store.write(ctx, e.name(), func(to io.Writer) error {
		w, err := NewWriter(to, header)
		if err != nil {
			return err
		}
		if err := state(w); err != nil {
			return err
		}
		end, err = w.Close()
		return err
	})
	if err == nil {
		err = s.verify(ctx, e, end)
	}
	if err == nil {
		err = s.Store.writeText(ctx, e.name()+markerSuffix, end.SHA256+"\n")
	}
	if err != nil {
		s.update(func() { s.status.Err = err }) // The store may hang again below.
		_ = s.Store.remove(ctx, e.name())       // If this fails, the next backup deletes the file.
		return entry{}, err
	}
	s.Logger.Info("saved and verified a backup", "file", s.Store.at.join(e.name()), "bytes", end.Bytes, "took", time.Since(e.saved).Round(time.Millisecond))
	return e, nil
}

func (s *Scheduler) verify(ctx context.Context, e entry, written End) error {
	read, err := s.Store.load(ctx, e.name(), s.Source.Verify)
	if err == nil && read.End != written {
		return fmt.Errorf("read %s: the store returned a different backup", read.File)
	}
	return err
}
