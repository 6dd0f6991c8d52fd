package backup

import (
	"context"
	"errors"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/decree-tx/decree/participants/participanttest/tier"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func wantError(t *testing.T, err error, text string) {
	t.Helper()
	if err == nil || !strings.Contains(err.Error(), text) {
		t.Errorf("got %v, want an error with %q", err, text)
	}
}

func ignoreState(io.Reader) error { return nil }

// leader is a scheduler that keeps three hourly backups.
type leader struct {
	Scheduler
	deposed atomic.Bool
	suspect atomic.Bool
	writing atomic.Bool // a real node keeps expired history meanwhile
}

func newLeader(store *Store, series Series, state string) *leader {
	l := &leader{Scheduler: Scheduler{Store: store, Interval: time.Hour, Keep: 3, Logger: hclog.NewNullLogger()}}
	l.Source = Source{
		Leads: func() (Series, bool) { return series, !l.deposed.Load() },
		Copy: func(context.Context) (Header, func(io.Writer) error, error) {
			return Header{Cluster: series.Cluster, Index: uint64(time.Now().Unix())}, func(to io.Writer) error {
				l.writing.Store(true)
				defer l.writing.Store(false)
				_, err := io.WriteString(to, state)
				return err
			}, nil
		},
		Verify:  ignoreState,
		Suspect: l.suspect.Load,
		Members: func() []Members { return nil },
	}
	return l
}

func inDirectory(dir string) *leader {
	return newLeader(NewStore(Location{Path: dir}, nil), Series{Cluster: "a"}, strings.Repeat("x", chunkBytes))
}

func (l *leader) start(t *testing.T) (stop func()) {
	ctx, cancel := context.WithCancel(t.Context())
	var running sync.WaitGroup
	running.Go(func() { l.Run(ctx) })
	t.Cleanup(running.Wait)
	return func() { cancel(); running.Wait() }
}

func (l *leader) runFor(t *testing.T, d time.Duration) {
	defer l.start(t)()
	time.Sleep(d)
}

// wantBackups checks the times of day of the entries. A question mark follows an unverified one.
func wantBackups(t *testing.T, dir, want string) {
	t.Helper()
	all, err := NewStore(Location{Path: dir}, nil).list(t.Context())
	must(t, err)
	var got []string
	for _, e := range slices.Backward(all) {
		got = append(got, e.saved.Format("15:04")+map[bool]string{false: "?"}[e.verified])
	}
	if strings.Join(got, " ") != want {
		t.Errorf("the backups are %v, want %s", got, want)
	}
}

// plant writes an entry's file and marker, with invalid contents.
func plant(t *testing.T, dir string, e entry) {
	must(t, os.WriteFile(filepath.Join(dir, e.name()), nil, 0o600))
	if e.verified {
		must(t, os.WriteFile(filepath.Join(dir, e.name()+markerSuffix), nil, 0o600))
	}
}

func TestTheScheduleSurvivesRestartsAndFailovers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		shared, own := t.TempDir(), filepath.Join(t.TempDir(), "new")
		for range 8 {
			inDirectory(shared).runFor(t, 25*time.Minute)
		}
		wantBackups(t, shared, "01:00 02:00 03:00")
		follower := inDirectory(own)
		follower.deposed.Store(true)
		follower.start(t)
		time.Sleep(10 * time.Minute)
		follower.deposed.Store(false)
		time.Sleep(time.Minute)
		wantBackups(t, own, "03:30")
	})
}

func TestABackupFromAWrongClockDoesNotStopTheSchedule(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		dir := t.TempDir()
		plant(t, dir, entry{Series{"a", 0}, time.Now().AddDate(1, 0, 0), 1, true})
		inDirectory(dir).runFor(t, 150*time.Minute)
		wantBackups(t, dir, "00:00 01:00 02:00")
	})
}

func TestRetentionDeletesOnlyOlderBackupsOfItsOwnSeries(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		dir := t.TempDir()
		interrupted := entry{Series{"a", 0}, time.Now(), 1, false}
		plant(t, dir, entry{Series{"b", 0}, time.Now(), 1, true})
		plant(t, dir, entry{Series{"a", 7}, time.Now(), 1, true})
		plant(t, dir, entry{Series{"a", 0}, time.Now().Add(4 * time.Hour), 1 << 60, false})
		for _, name := range []string{"decree-2026-05-02.snap", interrupted.name() + ".copy"} {
			must(t, os.WriteFile(filepath.Join(dir, name), nil, 0o600))
		}
		others, err := directory(dir).list(t.Context())
		must(t, err)
		plant(t, dir, interrupted)
		inDirectory(dir).runFor(t, 270*time.Minute)
		for _, name := range others {
			must(t, os.Remove(filepath.Join(dir, name)))
		}
		wantBackups(t, dir, "02:00 03:00 04:00")
	})
}

// faultyDirectory has a fault until repaired is closed. Like a file system, it ignores contexts.
type faultyDirectory struct {
	directory
	fault    string
	repaired chan struct{}
}

func (d faultyDirectory) has(fault string) bool {
	select {
	case <-d.repaired:
		return false
	default:
		return d.fault == fault
	}
}

func (d faultyDirectory) list(ctx context.Context) ([]string, error) {
	if d.has("unlistable") {
		return nil, os.ErrPermission
	}
	return d.directory.list(ctx)
}

func (d faultyDirectory) put(ctx context.Context, name string, from io.Reader) error {
	switch {
	case d.has("full"):
		return errors.New("no space left")
	case d.has("truncating"):
		defer io.Copy(io.Discard, from)
		from = io.LimitReader(from, 1000)
	case d.has("hanging write"):
		<-d.repaired
	}
	for ; d.has("slow"); time.Sleep(stallTimeout / 2) {
		if _, err := from.Read(make([]byte, 1)); err != nil {
			return err
		}
	}
	return d.directory.put(ctx, name, from)
}

func (d faultyDirectory) get(ctx context.Context, name string, to io.Writer) error {
	if d.has("hanging read") {
		<-d.repaired
	}
	if d.has("swapping") { // with another valid backup
		w, err := NewWriter(to, Header{})
		if err == nil {
			_, err = w.Close()
		}
		return err
	}
	return d.directory.get(ctx, name, to)
}

func (d faultyDirectory) remove(ctx context.Context, name string) error {
	if d.has("append-only") {
		return os.ErrPermission
	}
	return d.directory.remove(ctx, name)
}

func (l *leader) inject(fault string) faultyDirectory {
	d := faultyDirectory{l.Store.backend.(directory), fault, make(chan struct{})}
	l.Store.backend = d
	return d
}

func TestAFailedBackupIsReportedAndReplacesNothing(t *testing.T) {
	tier.From(t, tier.CI)
	for fault, want := range map[string]string{
		"full": "no space left", "truncating": "truncated", "slow": "took more than 1h",
		"hanging write": errStalled.Error(), "hanging read": errStalled.Error(), "invalid state": "cannot decode",
		"unlistable": "list ", "swapping": "a different backup", "no copy": "copy the state", "partial copy": errBroken.Error(),
	} {
		t.Run(fault, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				dir := t.TempDir()
				inDirectory(dir).runFor(t, time.Minute)
				first, err := Load(t.Context(), dir, nil, ignoreState)
				must(t, err)
				l := inDirectory(dir)
				d := l.inject(fault)
				l.Keep, l.Source.Verify = 1, func(io.Reader) error {
					if d.has("invalid state") {
						return errors.New("cannot decode")
					}
					return nil
				}
				whole := l.Source.Copy
				l.Source.Copy = func(ctx context.Context) (Header, func(io.Writer) error, error) {
					if d.has("no copy") {
						return Header{}, nil, errBroken
					} else if d.has("partial copy") {
						return Header{}, func(io.Writer) error { return errBroken }, nil
					}
					return whole(ctx)
				}
				l.status.Last = first.Saved // as for a leader that has listed the store before the fault
				l.start(t)
				if time.Sleep(90 * time.Minute); l.Status().Overdue {
					t.Error("overdue within two intervals")
				}
				time.Sleep(time.Hour)
				status := l.Status()
				if wantError(t, status.Err, want); !status.Overdue || !status.Last.Equal(first.Saved) || status.Failures == 0 || status.Failures > 20 {
					t.Errorf("status %+v", status)
				}
				if got, err := Load(t.Context(), dir, nil, ignoreState); err != nil || got != first {
					t.Errorf("a restore reads %s: %v", got.File, err)
				}
				close(d.repaired)
				time.Sleep(2 * maxRetry)
				if status = l.Status(); status.Overdue || status.Err != nil {
					t.Errorf("status after the repair: %+v", status)
				}
				wantBackups(t, dir, status.Last.Format("15:04"))
			})
		})
	}
}

func TestAbandonedUploadsAreDeletedFromAFullStore(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		dir := t.TempDir()
		plant(t, dir, entry{Series{"a", 0}, time.Now().Add(-3 * time.Hour), 1, true})
		plant(t, dir, entry{Series{"a", 0}, time.Now().Add(-2 * time.Hour), 2, false})
		plant(t, dir, entry{Series{"a", 0}, time.Now().Add(-time.Minute), 3, false}) // may still be in progress
		plant(t, dir, entry{Series{"b", 0}, time.Now().Add(-4 * time.Hour), 1, false})
		l := inDirectory(dir)
		l.inject("full")
		l.runFor(t, time.Minute)
		wantBackups(t, dir, "21:00 23:59? 20:00?")
	})
}

func TestAHangingStoreHoldsNeitherTheHistoryNorAShutdown(t *testing.T) {
	for _, wait := range []time.Duration{stallTimeout / 2, 3 * stallTimeout / 2} {
		synctest.Test(t, func(t *testing.T) {
			l := inDirectory(t.TempDir())
			defer synctest.Wait()
			defer close(l.inject("hanging write").repaired)
			stop := l.start(t)
			time.Sleep(wait)
			if stalled := wait > stallTimeout; l.writing.Load() == stalled || l.Status().Overdue != stalled {
				t.Errorf("after %s: writing is %v, status %+v", wait, l.writing.Load(), l.Status())
			}
			began := time.Now()
			if stop(); time.Since(began) > 0 || l.writing.Load() {
				t.Errorf("the shutdown took %s, and writing is %v", time.Since(began), l.writing.Load())
			}
		})
	}
}

func TestBackupsContinueIfOldOnesCannotBeDeleted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		dir := t.TempDir()
		l := inDirectory(dir)
		l.inject("append-only")
		l.runFor(t, 270*time.Minute)
		wantBackups(t, dir, "00:00 01:00 02:00 03:00 04:00")
		if wantError(t, l.Status().Err, "delete "); l.Status().Overdue {
			t.Error("the backup is overdue")
		}
	})
}

func TestAnotherClustersBackupDoesNotPostponeTheFirst(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		dir := t.TempDir()
		plant(t, dir, entry{Series{"b", 0}, time.Now().Add(-time.Minute), 1, true})
		inDirectory(dir).runFor(t, time.Minute)
		wantBackups(t, dir, "00:00 23:59")
	})
}

func TestASlowFirstBackupIsOverdueAndAShutdownIsNotAFailure(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := inDirectory(t.TempDir())
		if l.Interval = time.Minute; l.Status().Overdue {
			t.Error("overdue before the first attempt")
		}
		defer time.Sleep(stallTimeout) // for the abandoned write
		l.inject("slow")
		stop := l.start(t)
		time.Sleep(2 * time.Minute)
		if status := l.Status(); !status.Overdue || status.Err != nil {
			t.Errorf("status %+v", status)
		}
		if stop(); l.Status().Failures > 0 {
			t.Errorf("status after the shutdown: %+v", l.Status())
		}
	})
}

func TestAFormerLeaderReportsNoFailure(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := inDirectory(t.TempDir())
		l.inject("full")
		l.start(t)
		time.Sleep(time.Minute)
		wantError(t, l.Status().Err, "no space left")
		l.deposed.Store(true)
		if time.Sleep(time.Minute); l.Status().Err != nil || l.Status().Overdue {
			t.Errorf("status %+v", l.Status())
		}
	})
}
