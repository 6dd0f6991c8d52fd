package history

import (
	"errors"
	"fmt"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/decree-tx/decree/participants/participanttest/tier"
)

// interruptedScrub returns a store with a pass that was saved after some of its four steps.
func interruptedScrub(t *testing.T, steps int) *fixture {
	f := newFixture(t, vfs.NewMem())
	t.Cleanup(func() { must(t, f.Close()) })
	f.fill(8000)
	p := newPass(f.contents())
	err := f.verify(p, func() error {
		if steps--; steps == 0 {
			return ErrClosed
		}
		return nil
	})
	if !errors.Is(err, ErrClosed) {
		t.Fatalf("the pass was not interrupted: %v", err)
	}
	f.saveScrub(p)
	return f
}

// restartScrub reopens the store, and returns a count of the passes that start from the beginning.
func (f *fixture) restartScrub() *atomic.Int32 {
	must(f.t, errors.Join(f.Close(), f.open()))
	var begun atomic.Int32
	f.Scrub(func() (Contents, func(Counts)) {
		begun.Add(1)
		return f.contents(), func(Counts) {}
	})
	return &begun
}

func TestTheScrubResumesAfterARestart(t *testing.T) {
	tier.From(t, tier.CI)
	for steps := 1; steps <= 4; steps++ {
		t.Run(fmt.Sprint(steps), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := interruptedScrub(t, steps)
				left := 0
				must(t, f.verify(f.loadScrub(), func() error { left++; return nil }))
				if left != 4-steps {
					t.Errorf("%d of 4 steps are left after %d", left, steps)
				}
				f.fill(10)
				f.expire(noon.Add(7500 * time.Second))
				begun := f.restartScrub()
				time.Sleep(2 * scrubDelay)
				completed := f.Scrubbed()
				if completed.IsZero() || begun.Load() != 0 || f.failure.Load() != nil {
					t.Fatalf("completed at %v after %d new passes: %v", completed, begun.Load(), f.failure.Load())
				}
				if f.restartScrub(); !f.Scrubbed().Equal(completed) {
					t.Errorf("after a restart the last pass is %v instead of %v", f.Scrubbed(), completed)
				}
			})
		})
	}
}

func TestAResumedScrubWaitsForTheLogToBeReplayed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := interruptedScrub(t, 1)
		unsynced := record(8001, noon.Add(8001*time.Second))
		f.store(unsynced)
		f.saveScrub(newPass(f.contents()))
		begun := f.restartScrub()
		time.Sleep(time.Minute)
		if !f.Scrubbed().IsZero() {
			t.Error("the pass ended before the replay")
		}
		must(t, f.Put([]Record{unsynced}, unsynced.Index))
		if time.Sleep(time.Minute); f.Scrubbed().IsZero() || begun.Load() != 0 {
			t.Errorf("completed at %v after %d new passes", f.Scrubbed(), begun.Load())
		}
	})
}

func TestAResumedScrubReportsOnlyRealDamage(t *testing.T) {
	for name, change := range map[string]func(*fixture) error{
		"lost record": func(f *fixture) error {
			return errors.Join(f.Store.records.Delete(recordKey(f.records[7999].ID, 8000), pebble.NoSync), f.Sync())
		},
		"outdated progress": func(f *fixture) error {
			p := f.loadScrub()
			p.sums[0].hash++
			f.saveScrub(p)
			return nil
		},
		"empty progress file": func(f *fixture) error {
			file, err := f.fs.Create("history/"+scrubFile, vfs.WriteCategoryUnspecified)
			must(f.t, err)
			return file.Close()
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := interruptedScrub(t, 1)
				must(t, change(f))
				f.restartScrub()
				time.Sleep(2 * scrubDelay)
				if damaged := name == "lost record"; (f.failure.Load() != nil) != damaged || f.Scrubbed().IsZero() != damaged {
					t.Errorf("completed at %v, failure %v", f.Scrubbed(), f.failure.Load())
				}
			})
		})
	}
}
