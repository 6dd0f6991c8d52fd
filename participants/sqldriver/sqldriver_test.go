//test:race

package sqldriver

// These tests check that a fence is stored once and before it is used, that deletion lags the
// stored horizon by one round, and that a failed inspection is retried with backoff and logged
// once.

import (
	"bytes"
	"context"
	"errors"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
)

// database is a fake that stores a fence and a row count for each cluster.
type database struct {
	mu     sync.Mutex
	fences map[string]participants.Fence
	raised int
	rows   int
	before []txn.Time // of each deletion
	from   []string   // of each deletion
}

func (d *database) raise(_ context.Context, cluster string, heard participants.Fence) (participants.Fence, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.raised++
	if heard.Epoch >= d.fences[cluster].Epoch {
		d.fences[cluster] = heard
	}
	return d.fences[cluster], nil
}

func (d *database) forget(_ context.Context, _, from string, before txn.Time, limit int) (string, error) {
	n := min(d.rows, limit)
	d.rows -= n
	d.before = append(d.before, before)
	d.from = append(d.from, from)
	if n < limit {
		return "", nil
	}
	return from + "x", nil
}

func message(epoch uint64, horizon txn.Time) participants.Branch {
	return participants.Branch{Cluster: "c1", Epoch: epoch, Horizon: horizon}
}

func TestFencesAreStoredOnce(t *testing.T) {
	d := &database{fences: map[string]participants.Fence{}}
	f := NewFences(hclog.NewNullLogger(), d.raise)
	var all sync.WaitGroup
	for range 20 {
		all.Go(func() {
			if fence, err := f.Admit(t.Context(), message(2, 100)); err != nil || fence != (participants.Fence{Epoch: 2, Horizon: 100}) {
				t.Errorf("admitted with %v, %v", fence, err)
			}
		})
	}
	all.Wait()
	if d.raised != 1 {
		t.Errorf("the fence was stored %d times, want once", d.raised)
	}
	if _, err := f.Admit(t.Context(), message(1, 200)); !errors.Is(err, participants.ErrStaleEpoch) {
		t.Errorf("an older epoch: %v, want ErrStaleEpoch", err)
	}
	if _, err := f.Admit(t.Context(), message(2, 50)); err != nil || d.raised != 1 {
		t.Errorf("an older horizon: %v, stored %d times, want once", err, d.raised)
	}
	// Another node has stored a later epoch.
	d.fences["c1"] = participants.Fence{Epoch: 4, Horizon: 300}
	if _, err := f.Admit(t.Context(), message(3, 100)); !errors.Is(err, participants.ErrStaleEpoch) {
		t.Errorf("an epoch that the database knows to be over: %v, want ErrStaleEpoch", err)
	}
	if fence := f.Learn("c1", participants.Fence{}); fence != d.fences["c1"] {
		t.Errorf("%v is remembered, want what is stored", fence)
	}
}

func TestDeletionLagsTheHorizonByOneRound(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d := &database{fences: map[string]participants.Fence{}, rows: 2*forgetBatch + 1}
		f := NewFences(hclog.NewNullLogger(), d.raise)
		if _, err := f.Admit(t.Context(), message(1, 100)); err != nil {
			t.Fatal(err)
		}
		due := f.DeleteExpired(t.Context(), nil, d.forget)
		if len(d.before) != 0 {
			t.Fatal("rows were deleted by a horizon that was just stored")
		}
		if _, err := f.Admit(t.Context(), message(1, 200)); err != nil {
			t.Fatal(err)
		}
		due = f.DeleteExpired(t.Context(), due, d.forget)
		if d.rows != 0 || len(d.before) != 3 || d.before[2] != 100 || due["c1"] != 200 {
			t.Errorf("%d rows are left after deletions before %v, and %v is next; want 3 deletions before 100, and 200 next", d.rows, d.before, due)
		}
		f.DeleteExpired(t.Context(), due, d.forget)
		if got, want := strings.Join(d.from, " "), "decree_c1_ decree_c1_x decree_c1_xx decree_c1_"; got != want {
			t.Errorf("the batches of two rounds started at %q, want %q", got, want)
		}
	})
}

func TestFailedInspectionIsRetriedWithBackoff(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var said bytes.Buffer
		log := hclog.New(&hclog.LoggerOptions{Output: &said})
		begun, tries := time.Now(), 0
		fit := UntilFit(t.Context(), log, func(context.Context) error {
			if tries++; tries < 12 {
				return errors.New("the server is read-only")
			}
			return nil
		})
		if took := time.Since(begun); !fit || took < 2*time.Minute || took > 4*time.Minute {
			t.Errorf("fit %t after %s and %d tries", fit, took, tries)
		}
		if n := strings.Count(said.String(), "the server is read-only"); n != 1 || !strings.Contains(said.String(), "usable again") {
			t.Errorf("the log says, want the reason once and the end of it:\n%s", said.String())
		}
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		if UntilFit(ctx, log, func(context.Context) error { return errors.New("no server") }) {
			t.Error("fit, although the context has ended")
		}
	})
}
