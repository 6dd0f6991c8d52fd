package coordinator

import (
	"context"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/participanttest"
)

// If the votes arrive immediately, the staging and then the commit are proposed together, and the decision
// takes one log entry (R4).
func TestStagingAndCommitShareAnEntry(t *testing.T) {
	run(t, Config{}, func(r *rig) {
		r.log.latency = time.Second
		r.learnPrepareTime("a", "b")
		var log []string
		r.log.injectFaults(func(c txn.Command) fault {
			switch c := c.(type) {
			case txn.Stage:
				log = append(log, "stage")
			case txn.Decide:
				log = append(log, c.Decision.String())
			}
			return fault{}
		})
		began := time.Now()
		s := transfer(r.id(), "a", "b")
		s.Wait = WaitDecision
		r.mustRun(s, txn.Commit)
		if took := time.Since(began); took != r.log.latency {
			t.Errorf("decided after %s, want one entry's %s", took, r.log.latency)
		}
		if !slices.Equal(log, []string{"stage", "commit"}) {
			t.Errorf("the log has %v", log)
		}
	})
}

// learnPrepareTime runs one transaction, so that the term knows how long prepares take.
func (r *rig) learnPrepareTime(participants ...string) {
	r.mustRun(transfer(r.id(), participants...), txn.Commit)
}

// A staging is held until the votes arrive, up to a limit, however fast or slow the log is.
func TestStagingIsHeldForTheVotes(t *testing.T) {
	const ms = time.Millisecond
	for _, c := range []struct{ entry, vote, leaves time.Duration }{
		{1 * ms, 2 * ms, 2 * ms},
		{100 * ms, 8 * ms, 8 * ms},
		{1 * ms, 2 * StagingHold, StagingHold},
	} {
		run(t, Config{}, func(r *rig) {
			r.log.latency = c.entry
			r.learnPrepareTime("a")
			id := r.id()
			r.fakes["a"].Script(participanttest.Prepare, id, participanttest.Answer{Delay: c.vote})
			r.mustRun(transfer(id, "a"), txn.Commit)
			tl := r.timeline(id)
			wantAt(t, "staging", tl.Begun, tl.Staging, c.leaves)
		})
	}
}

// A staging is held for at most StagingHold. It is not held after a no vote, or if votes have been slow.
func TestStagingIsHeldBriefly(t *testing.T) {
	run(t, Config{}, func(r *rig) {
		r.learnPrepareTime("a", "b")
		before := r.written("txn.Stage")
		silent, refused, slow := r.id(), r.id(), r.id()
		vote := make(chan struct{})
		r.fakes["a"].Script(participanttest.Prepare, silent, participanttest.Answer{Hold: vote})
		waiting := r.submit(context.Background(), transfer(silent, "a", "b"))
		synctest.Wait()
		if n := r.written("txn.Stage") - before; n != 0 {
			t.Errorf("%d stagings written at once", n)
		}
		time.Sleep(StagingHold + r.log.latency)
		if tx := r.stored(silent); tx == nil || tx.State != txn.Preparing {
			t.Errorf("after the hold the log has %+v", tx)
		}

		r.fakes["b"].Script(participanttest.Prepare, refused, participanttest.Answer{Vote: participants.No("no")})
		r.fakes["a"].Script(participanttest.Prepare, refused, participanttest.Answer{Hold: vote})
		began := time.Now()
		r.mustRun(transfer(refused, "a", "b"), txn.Abort)
		if took := time.Since(began); took >= StagingHold+2*r.log.latency {
			t.Errorf("the abort took %s", took)
		}

		time.Sleep(time.Second)
		close(vote) // this raises the estimate of a's prepare time far above StagingHold
		<-waiting.done
		r.fakes["a"].Script(participanttest.Prepare, slow, participanttest.Answer{Delay: StagingHold})
		late := r.submit(context.Background(), transfer(slow, "a", "b"))
		time.Sleep(r.log.latency)
		if tx := r.stored(slow); tx == nil {
			t.Error("held for votes that are known to be slow")
		}
		<-late.done
	})
}

// A prepare that is in flight when its transaction is decided frees its slot for the next one, even if its
// participant never responds (R14).
func TestDecisionFreesPrepareSlots(t *testing.T) {
	run(t, Config{PreparesInFlight: 1, PrepareTimeout: time.Hour}, func(r *rig) {
		stuck, next := r.id(), r.id()
		r.fakes["a"].Script(participanttest.Prepare, stuck, participanttest.Answer{Hold: make(chan struct{})})
		r.fakes["b"].Script(participanttest.Prepare, stuck, participanttest.Answer{Vote: participants.No("no")})
		r.mustRun(transfer(stuck, "a", "b"), txn.Abort)
		began := time.Now()
		r.mustRun(transfer(next, "a"), txn.Commit)
		if took := time.Since(began); took > time.Second {
			t.Errorf("the next one waited %s", took)
		}
	})
}
