package coordinator_test

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/decree-tx/decree/coordinator"
	ct "github.com/decree-tx/decree/coordinator/internal/coordinatortest"
	"github.com/decree-tx/decree/coordinator/internal/timeline"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/participanttest"
)

// A leader's timeline of a transaction has the cluster time of each event, and shows whether the leader took
// the transaction over. Recent timelines are kept after the transaction and the term have ended.

// timelineOf returns a transaction's only timeline.
func timelineOf(r *ct.Rig, id txn.TxID) coordinator.Timeline {
	r.T.Helper()
	synctest.Wait()
	all := r.Coordinator.Timelines(id)
	if len(all) != 1 {
		r.T.Fatalf("%d timelines, want 1", len(all))
	}
	return all[0]
}

// wantAt checks how long after begun an event happened. A negative duration means that it must not have
// happened.
func wantAt(t testing.TB, what string, begun, got txn.Time, after time.Duration) {
	t.Helper()
	switch {
	case after < 0 && got != 0:
		t.Errorf("%s at %s, want never", what, got.Sub(begun))
	case after >= 0 && got == 0:
		t.Errorf("%s never, want at %s", what, after)
	case after >= 0 && got.Sub(begun) != after:
		t.Errorf("%s at %s, want at %s", what, got.Sub(begun), after)
	}
}

const never = time.Duration(-1)

// Each log entry takes one millisecond.
func TestTimelineOfACommit(t *testing.T) {
	ct.Run(t, coordinator.Config{}, func(r *ct.Rig) {
		const ms = time.Millisecond
		learnPrepareTime(r, "a", "b")
		id := r.NewID()
		r.Fakes["a"].Script(participanttest.Prepare, id, participanttest.Answer{Delay: 3 * time.Millisecond})
		r.Fakes["b"].Script(participanttest.Prepare, id, participanttest.Answer{Delay: 5 * time.Millisecond})
		r.Fakes["b"].Script(participanttest.Commit, id, participanttest.Answer{Delay: 2 * time.Millisecond})
		time.Sleep(time.Second)
		begun := r.Log.Now()
		r.MustRun(ct.Transfer(id, "a", "b"), txn.Commit)
		time.Sleep(time.Second)

		tl := timelineOf(r, id)
		if tl.Epoch != 1 || tl.TakenOver || tl.AsOf != 0 {
			t.Errorf("got epoch %d, taken over %t, as of %d", tl.Epoch, tl.TakenOver, tl.AsOf)
		}
		if since := tl.Since.Sub(begun); since != -time.Second-ms {
			t.Errorf("the term began %s from it", since)
		}
		wantAt(t, "begun", begun, tl.Begun, 0)
		wantAt(t, "staging", begun, tl.Staging, 5*ms)
		wantAt(t, "staged", begun, tl.Staged, 6*ms)
		wantAt(t, "deciding", begun, tl.Deciding, 5*ms)
		wantAt(t, "decided", begun, tl.Decided, 6*ms)
		wantAt(t, "delivered", begun, tl.Delivered, 8*ms)
		for i, want := range []struct{ voted, answered time.Duration }{{3 * ms, 6 * ms}, {5 * ms, 8 * ms}} {
			b := tl.Branches[i]
			wantAt(t, "prepared", begun, b.Prepared, 0)
			wantAt(t, "voted", begun, b.Voted, want.voted)
			wantAt(t, "first sent", begun, b.FirstSent, 6*ms)
			wantAt(t, "last sent", begun, b.LastSent, 6*ms)
			wantAt(t, "answered", begun, b.Answered, want.answered)
			wantAt(t, "next", begun, b.Next, never)
			if b.Branch != i+1 || b.Vote != txn.VoteCommit || b.Receipt != txn.Done || b.Prepares != 1 || b.Attempts != 1 || b.LastError != "" || b.Failed != nil {
				t.Errorf("branch %d: %+v", i+1, b)
			}
		}
	})
}

func TestTimelineOfRetries(t *testing.T) {
	ct.Run(t, coordinator.Config{}, func(r *ct.Rig) {
		id := r.NewID()
		down := participanttest.Answer{Fate: participanttest.Dropped, Err: errors.New("down"), Delay: time.Millisecond}
		for i := range timeline.MaxTries + 2 {
			down.Err = fmt.Errorf("down %d", i+1)
			r.Fakes["b"].Script(participanttest.Commit, id, down)
		}
		down.Stay, down.Err = true, errors.New("still down")
		r.Fakes["b"].Script(participanttest.Commit, id, down)
		begun := r.Log.Now()
		s := ct.Transfer(id, "a", "b")
		s.Wait = coordinator.WaitDecision
		r.MustRun(s, txn.Commit)
		decided := r.Log.Now()
		time.Sleep(5 * time.Minute)

		tl := timelineOf(r, id)
		if tl.AsOf != r.Log.Now() || tl.Delivered != 0 {
			t.Errorf("as of %s, delivered at %d", tl.AsOf.Sub(r.Log.Now()), tl.Delivered)
		}
		b := tl.Branches[1]
		wantAt(t, "first sent", begun, b.FirstSent, decided.Sub(begun))
		if b.Attempts < timeline.MaxTries || b.LastError != "still down" || b.Answered != 0 || len(b.Failed) != timeline.MaxTries {
			t.Errorf("after five minutes of retries: %+v", b)
		}
		if b.Next <= tl.AsOf || b.Next.Sub(tl.AsOf) > 10*time.Second {
			t.Errorf("the next try is in %s", b.Next.Sub(tl.AsOf))
		}
		last := b.Failed[timeline.MaxTries-1]
		if last.Sent != b.LastSent || last.Failed <= last.Sent && last.Failed.Sub(last.Sent) != 0 {
			t.Errorf("the last try was sent at %s and failed %s later; the last sent %s", last.Sent.Sub(begun), last.Failed.Sub(last.Sent), b.LastSent.Sub(begun))
		}
		for i := 1; i < timeline.MaxTries; i++ {
			if b.Failed[i].Sent <= b.Failed[i-1].Failed {
				t.Errorf("try %d was sent before the previous one had failed: %+v", i, b.Failed)
			}
		}

		r.Fakes["b"].Unscript(participanttest.Commit, id)
		before := b.Next
		time.Sleep(time.Minute)
		b = timelineOf(r, id).Branches[1]
		wantAt(t, "the try that succeeded", before, b.LastSent, 0)
		wantAt(t, "answered", before, b.Answered, 0)
		wantAt(t, "next", before, b.Next, never)
		if b.LastError != "still down" || b.Receipt != txn.Done {
			t.Errorf("after its end: %+v", b)
		}
	})
}

func TestTimelineOfAnAbort(t *testing.T) {
	ct.Run(t, coordinator.Config{}, func(r *ct.Rig) {
		id := r.NewID()
		no := participants.Vote{Kind: txn.VoteAbort, Reason: "not enough"}
		r.Fakes["a"].Script(participanttest.Prepare, id, participanttest.Answer{Vote: no, Delay: 2 * time.Millisecond})
		r.Fakes["b"].Script(participanttest.Prepare, id, participanttest.Answer{Delay: time.Minute})
		begun := r.Log.Now()
		r.MustRun(ct.Transfer(id, "a", "b"), txn.Abort)
		time.Sleep(time.Minute)
		tl := timelineOf(r, id)
		a, b := tl.Branches[0], tl.Branches[1]
		wantAt(t, "a's vote", begun, a.Voted, 2*time.Millisecond)
		wantAt(t, "b's vote", begun, b.Voted, never)
		wantAt(t, "deciding", begun, tl.Deciding, 2*time.Millisecond)
		if a.Vote != txn.VoteAbort || a.VoteDetail != "not enough" || b.Vote != txn.VoteNone {
			t.Errorf("votes: %+v and %+v", a, b)
		}
	})
}

// The new leader's timeline has the events that it saw, and is marked as taken over. The old leader's
// timelineOf is still available.
func TestTimelineAfterFailover(t *testing.T) {
	ct.Run(t, coordinator.Config{}, func(r *ct.Rig) {
		id := r.NewID()
		r.Fakes["b"].Script(participanttest.Commit, id, participanttest.Answer{Fate: participanttest.Dropped, Err: errors.New("down"), Stay: true})
		s := ct.Transfer(id, "a", "b")
		s.Wait = coordinator.WaitDecision
		r.MustRun(s, txn.Commit)
		time.Sleep(time.Minute)
		r.Depose()
		r.Fakes["b"].Unscript(participanttest.Commit, id)
		taken := r.Log.Now()
		r.Lead()
		time.Sleep(time.Minute)
		all := r.Coordinator.Timelines(id)
		if len(all) != 2 {
			t.Fatalf("%d timelines, want one of each leader", len(all))
		}
		first, second := all[0], all[1]
		if first.Epoch != 1 || first.TakenOver || first.Decided == 0 || first.Branches[1].Attempts < 2 || first.AsOf != 0 {
			t.Errorf("the first leader reports %+v", first)
		}
		wantAt(t, "taken over", taken, second.Begun, 0)
		wantAt(t, "since", taken, second.Since, 0)
		if second.Epoch != 2 || !second.TakenOver {
			t.Errorf("the second leader reports %+v", second)
		}
		for what, at := range map[string]txn.Time{
			"staging": second.Staging, "staged": second.Staged, "deciding": second.Deciding, "decided": second.Decided,
			"prepared": second.Branches[1].Prepared, "voted": second.Branches[1].Voted,
		} {
			wantAt(t, what, taken, at, never)
		}
		wantAt(t, "b's delivery", taken, second.Branches[1].FirstSent, 0)
		wantAt(t, "b's receipt", taken, second.Branches[1].Answered, 0)
	})
}

// The drive that resumes after an unknown outcome continues the same timeline.
func TestTimelineAfterAnUnknownOutcome(t *testing.T) {
	ct.Run(t, coordinator.Config{}, func(r *ct.Rig) {
		id := r.NewID()
		lost := false
		r.Log.InjectFaults(func(c txn.Command) ct.Fault {
			if _, ok := c.(txn.Decide); !ok || lost {
				return ct.Fault{}
			}
			lost = true
			return ct.Fault{Lost: true, Err: coordinator.ErrOutcomeUnknown}
		})
		begun := r.Log.Now()
		if _, err := r.Run(context.Background(), ct.Transfer(id, "a", "b")); !errors.Is(err, coordinator.ErrOutcomeUnknown) {
			t.Fatalf("got %v", err)
		}
		time.Sleep(time.Second)
		tl := timelineOf(r, id)
		wantAt(t, "begun", begun, tl.Begun, 0)
		b := tl.Branches[0]
		wantAt(t, "prepared", begun, b.Prepared, 0)
		if b.Prepares != 2 || b.Voted.Sub(begun) == 0 || tl.TakenOver || tl.Decided == 0 {
			t.Errorf("got %+v", tl)
		}
	})
}
