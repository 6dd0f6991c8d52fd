package coordinator

// These tests cover what the coordinator reports to the rounds of consistent reads, and their timers.

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants/participanttest"
)

func TestReadFailsWhenAnAwaitedCommitFails(t *testing.T) {
	runWithSnapshots(t, Config{}, func(r *rig, _ *snapshots) {
		id := r.id()
		r.fakes["b"].Script(participanttest.Commit, id, participanttest.Answer{Delay: time.Second, Err: errors.New("disk full"), Fate: participanttest.Dropped})
		r.decide(id)
		_, err := r.startRead("", "")()
		wantReadError(t, err, true, "disk full")
	})
}

func TestReadDoesNotWaitForAbortsOrUndecidedTransactions(t *testing.T) {
	runWithSnapshots(t, Config{}, func(r *rig, _ *snapshots) {
		aborted, undecided, slow := r.id(), r.id(), participanttest.Answer{Delay: 4 * time.Second}
		r.fakes["a"].Script(participanttest.Abort, aborted, slow)
		r.fakes["b"].Script(participanttest.Prepare, aborted, participanttest.Answer{Delay: time.Millisecond, Err: errors.New("down")})
		r.fakes["b"].Script(participanttest.Prepare, undecided, slow)
		r.submit(context.Background(), transfer(aborted, "a", "b"))
		r.submit(context.Background(), transfer(undecided, "a", "b"))
		time.Sleep(100 * time.Millisecond)
		r.wantRead(r.startRead("", ""))
	})
}

func TestReadFailsWhileARestoreHasLeftAnOutcomeUnknown(t *testing.T) {
	for want, prepare := range map[string]func(*rig){
		"an operator must decide it": func(r *rig) {
			id := r.id()
			r.fakes["a"].Script(participanttest.Prepare, id, participanttest.Answer{Delay: time.Second})
			r.submit(context.Background(), transfer(id, "c", "a"))
			time.Sleep(100 * time.Millisecond)
		},
		"it has prepared branches": func(r *rig) { r.fakes["a"].Stage(r.branch(r.id(), 1)) },
	} {
		runWithSnapshots(t, Config{}, func(r *rig, _ *snapshots) {
			prepare(r)
			r.depose()
			r.log.mu.Lock()
			r.log.cluster.Restored = txn.Restored{Epoch: r.epoch + 1, Until: r.log.Now().Add(time.Second)}
			r.log.mu.Unlock()
			r.lead()
			time.Sleep(time.Minute)
			_, err := r.startRead("", "")()
			wantReadError(t, err, true, want)
		})
	}
}

func TestNextRoundWaitsAsLongAsTheLastOneTook(t *testing.T) {
	runWithSnapshots(t, Config{}, func(r *rig, d *snapshots) {
		const round = 200 * time.Millisecond
		began := time.Now()
		first, second := r.startRead("snapshot", ""), r.startRead("", "")
		time.Sleep(round)
		close(d.gate)
		r.wantRead(first)
		r.wantRead(second)
		if took, want := time.Since(began), 2*round+r.log.latency; took != want {
			t.Errorf("the second read took %s of virtual time, want %s", took, want)
		}
	})
}

func TestReadThatIsCanceledBeforeItsRoundHoldsNothingBack(t *testing.T) {
	runWithSnapshots(t, Config{}, func(r *rig, d *snapshots) {
		const timeout = 10 * time.Millisecond
		first := r.startRead("snapshot", "")
		_, err := r.c.Read(context.Background(), transfer(r.id(), "a").Branches, timeout)
		wantReadError(t, err, true, "the timeout of 10ms has passed")
		close(d.gate)
		r.wantRead(first)
		time.Sleep(2 * timeout)
		writer := r.submit(context.Background(), transfer(r.id(), "a"))
		if time.Sleep(timeout); !writer.answered() {
			t.Error("a commit is held back")
		}
	})
}

func TestWaitingReadsEndWithTheTerm(t *testing.T) {
	runWithSnapshots(t, Config{}, func(r *rig, _ *snapshots) {
		inRound, waiting := r.startRead("snapshot", ""), r.startRead("", "")
		r.depose()
		for _, result := range []func() (ReadResult, error){inRound, waiting} {
			if _, err := result(); !errors.Is(err, ErrNotLeader) {
				t.Errorf("got %v, want ErrNotLeader", err)
			}
		}
	})
}

func TestReadsInProgressAreBounded(t *testing.T) {
	runWithSnapshots(t, Config{}, func(r *rig, _ *snapshots) {
		ctx, cancel := context.WithCancel(context.Background())
		const limit = 256
		for range limit {
			go func() { _ = r.c.Export(ctx, []string{"a"}, 0, func(ReadResult) error { return nil }) }()
		}
		time.Sleep(time.Second)
		_, err := r.startRead("", "")()
		wantBusy(t, "past the limit", err)
		cancel()
		synctest.Wait()
		r.wantRead(r.startRead("", ""))
	})
}
