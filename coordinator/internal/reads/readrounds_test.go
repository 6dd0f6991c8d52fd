package reads_test

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/decree-tx/decree/coordinator"
	ct "github.com/decree-tx/decree/coordinator/internal/coordinatortest"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants/participanttest"
)

// These tests cover what the coordinator reports to the rounds of consistent reads, and their timers.

func TestReadFailsWhenAnAwaitedCommitFails(t *testing.T) {
	runWithSnapshots(t, coordinator.Config{}, func(r *ct.Rig, _ *snapshots) {
		id := r.NewID()
		r.Fakes["b"].Script(participanttest.Commit, id, participanttest.Answer{Delay: time.Second, Err: errors.New("disk full"), Fate: participanttest.Dropped})
		decide(r, id)
		_, err := startRead(r, "", "")()
		wantReadError(t, err, true, "disk full")
	})
}

func TestReadDoesNotWaitForAbortsOrUndecidedTransactions(t *testing.T) {
	runWithSnapshots(t, coordinator.Config{}, func(r *ct.Rig, _ *snapshots) {
		aborted, undecided, slow := r.NewID(), r.NewID(), participanttest.Answer{Delay: 4 * time.Second}
		r.Fakes["a"].Script(participanttest.Abort, aborted, slow)
		r.Fakes["b"].Script(participanttest.Prepare, aborted, participanttest.Answer{Delay: time.Millisecond, Err: errors.New("down")})
		r.Fakes["b"].Script(participanttest.Prepare, undecided, slow)
		r.Submit(context.Background(), ct.Transfer(aborted, "a", "b"))
		r.Submit(context.Background(), ct.Transfer(undecided, "a", "b"))
		time.Sleep(100 * time.Millisecond)
		wantRead(r, startRead(r, "", ""))
	})
}

func TestReadFailsWhileARestoreHasLeftAnOutcomeUnknown(t *testing.T) {
	for want, prepare := range map[string]func(*ct.Rig){
		"an operator must decide it": func(r *ct.Rig) {
			id := r.NewID()
			r.Fakes["a"].Script(participanttest.Prepare, id, participanttest.Answer{Delay: time.Second})
			r.Submit(context.Background(), ct.Transfer(id, "c", "a"))
			time.Sleep(100 * time.Millisecond)
		},
		"it has prepared branches": func(r *ct.Rig) { r.Fakes["a"].Stage(r.Branch(r.NewID(), 1)) },
	} {
		runWithSnapshots(t, coordinator.Config{}, func(r *ct.Rig, _ *snapshots) {
			prepare(r)
			r.Depose()
			r.Log.Mu.Lock()
			r.Log.ClusterState.Restored = txn.Restored{Epoch: r.Epoch + 1, Until: r.Log.Now().Add(time.Second)}
			r.Log.Mu.Unlock()
			r.Lead()
			time.Sleep(time.Minute)
			_, err := startRead(r, "", "")()
			wantReadError(t, err, true, want)
		})
	}
}

func TestNextRoundWaitsAsLongAsTheLastOneTook(t *testing.T) {
	runWithSnapshots(t, coordinator.Config{}, func(r *ct.Rig, d *snapshots) {
		const round = 200 * time.Millisecond
		began := time.Now()
		first, second := startRead(r, "snapshot", ""), startRead(r, "", "")
		time.Sleep(round)
		close(d.gate)
		wantRead(r, first)
		wantRead(r, second)
		if took, want := time.Since(began), 2*round+r.Log.Latency; took != want {
			t.Errorf("the second read took %s of virtual time, want %s", took, want)
		}
	})
}

func TestReadThatIsCanceledBeforeItsRoundHoldsNothingBack(t *testing.T) {
	runWithSnapshots(t, coordinator.Config{}, func(r *ct.Rig, d *snapshots) {
		const timeout = 10 * time.Millisecond
		first := startRead(r, "snapshot", "")
		_, err := r.Coordinator.Read(context.Background(), ct.Transfer(r.NewID(), "a").Branches, timeout)
		wantReadError(t, err, true, "the timeout of 10ms has passed")
		close(d.gate)
		wantRead(r, first)
		time.Sleep(2 * timeout)
		writer := r.Submit(context.Background(), ct.Transfer(r.NewID(), "a"))
		if time.Sleep(timeout); !writer.Answered() {
			t.Error("a commit is held back")
		}
	})
}

func TestWaitingReadsEndWithTheTerm(t *testing.T) {
	runWithSnapshots(t, coordinator.Config{}, func(r *ct.Rig, _ *snapshots) {
		inRound, waiting := startRead(r, "snapshot", ""), startRead(r, "", "")
		r.Depose()
		for _, result := range []func() (coordinator.ReadResult, error){inRound, waiting} {
			if _, err := result(); !errors.Is(err, coordinator.ErrNotLeader) {
				t.Errorf("got %v, want ErrNotLeader", err)
			}
		}
	})
}

func TestReadsInProgressAreBounded(t *testing.T) {
	runWithSnapshots(t, coordinator.Config{}, func(r *ct.Rig, _ *snapshots) {
		ctx, cancel := context.WithCancel(context.Background())
		const limit = 256
		for range limit {
			go func() {
				_ = r.Coordinator.Export(ctx, []string{"a"}, 0, func(coordinator.ReadResult) error { return nil })
			}()
		}
		time.Sleep(time.Second)
		_, err := startRead(r, "", "")()
		ct.WantBusy(t, "past the limit", err)
		cancel()
		synctest.Wait()
		wantRead(r, startRead(r, "", ""))
	})
}
