package coordinator_test

import (
	"context"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/decree-tx/decree/coordinator"
	ct "github.com/decree-tx/decree/coordinator/internal/coordinatortest"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/participanttest"
)

// If the votes arrive immediately, the staging and then the commit are proposed together, and the decision
// takes one log entry (R4).
func TestStagingAndCommitShareAnEntry(t *testing.T) {
	ct.Run(t, coordinator.Config{}, func(r *ct.Rig) {
		r.Log.Latency = time.Second
		learnPrepareTime(r, "a", "b")
		var log []string
		r.Log.InjectFaults(func(c txn.Command) ct.Fault {
			switch c := c.(type) {
			case txn.Stage:
				log = append(log, "stage")
			case txn.Decide:
				log = append(log, c.Decision.String())
			}
			return ct.Fault{}
		})
		began := time.Now()
		s := ct.Transfer(r.NewID(), "a", "b")
		s.Wait = coordinator.WaitDecision
		r.MustRun(s, txn.Commit)
		if took := time.Since(began); took != r.Log.Latency {
			t.Errorf("decided after %s, want one entry's %s", took, r.Log.Latency)
		}
		if !slices.Equal(log, []string{"stage", "commit"}) {
			t.Errorf("the log has %v", log)
		}
	})
}

// learnPrepareTime runs one transaction, so that the term knows how long prepares take.
func learnPrepareTime(r *ct.Rig, participants ...string) {
	r.MustRun(ct.Transfer(r.NewID(), participants...), txn.Commit)
}

// A staging is held until the votes arrive, up to a limit, however fast or slow the log is.
func TestStagingIsHeldForTheVotes(t *testing.T) {
	const ms = time.Millisecond
	for _, c := range []struct{ entry, vote, leaves time.Duration }{
		{1 * ms, 2 * ms, 2 * ms},
		{100 * ms, 8 * ms, 8 * ms},
		{1 * ms, 2 * coordinator.StagingHold, coordinator.StagingHold},
	} {
		ct.Run(t, coordinator.Config{}, func(r *ct.Rig) {
			r.Log.Latency = c.entry
			learnPrepareTime(r, "a")
			id := r.NewID()
			r.Fakes["a"].Script(participanttest.Prepare, id, participanttest.Answer{Delay: c.vote})
			r.MustRun(ct.Transfer(id, "a"), txn.Commit)
			tl := timelineOf(r, id)
			wantAt(t, "staging", tl.Begun, tl.Staging, c.leaves)
		})
	}
}

// A staging is held for at most StagingHold. It is not held after a no vote, or if votes have been slow.
func TestStagingIsHeldBriefly(t *testing.T) {
	ct.Run(t, coordinator.Config{}, func(r *ct.Rig) {
		learnPrepareTime(r, "a", "b")
		before := r.Written("txn.Stage")
		silent, refused, slow := r.NewID(), r.NewID(), r.NewID()
		vote := make(chan struct{})
		r.Fakes["a"].Script(participanttest.Prepare, silent, participanttest.Answer{Hold: vote})
		waiting := r.Submit(context.Background(), ct.Transfer(silent, "a", "b"))
		synctest.Wait()
		if n := r.Written("txn.Stage") - before; n != 0 {
			t.Errorf("%d stagings written at once", n)
		}
		time.Sleep(coordinator.StagingHold + r.Log.Latency)
		if tx := r.Stored(silent); tx == nil || tx.State != txn.Preparing {
			t.Errorf("after the hold the log has %+v", tx)
		}

		r.Fakes["b"].Script(participanttest.Prepare, refused, participanttest.Answer{Vote: participants.No("no")})
		r.Fakes["a"].Script(participanttest.Prepare, refused, participanttest.Answer{Hold: vote})
		began := time.Now()
		r.MustRun(ct.Transfer(refused, "a", "b"), txn.Abort)
		if took := time.Since(began); took >= coordinator.StagingHold+2*r.Log.Latency {
			t.Errorf("the abort took %s", took)
		}

		time.Sleep(time.Second)
		close(vote) // this raises the estimate of a's prepare time far above StagingHold
		<-waiting.Done
		r.Fakes["a"].Script(participanttest.Prepare, slow, participanttest.Answer{Delay: coordinator.StagingHold})
		late := r.Submit(context.Background(), ct.Transfer(slow, "a", "b"))
		time.Sleep(r.Log.Latency)
		if tx := r.Stored(slow); tx == nil {
			t.Error("held for votes that are known to be slow")
		}
		<-late.Done
	})
}

// A prepare that is in flight when its transaction is decided frees its slot for the next one, even if its
// participant never responds (R14).
func TestDecisionFreesPrepareSlots(t *testing.T) {
	ct.Run(t, coordinator.Config{PreparesInFlight: 1, PrepareTimeout: time.Hour}, func(r *ct.Rig) {
		stuck, next := r.NewID(), r.NewID()
		r.Fakes["a"].Script(participanttest.Prepare, stuck, participanttest.Answer{Hold: make(chan struct{})})
		r.Fakes["b"].Script(participanttest.Prepare, stuck, participanttest.Answer{Vote: participants.No("no")})
		r.MustRun(ct.Transfer(stuck, "a", "b"), txn.Abort)
		began := time.Now()
		r.MustRun(ct.Transfer(next, "a"), txn.Commit)
		if took := time.Since(began); took > time.Second {
			t.Errorf("the next one waited %s", took)
		}
	})
}
