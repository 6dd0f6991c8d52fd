package coordinator_test

import (
	"context"
	"fmt"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/decree-tx/decree/coordinator"
	ct "github.com/decree-tx/decree/coordinator/internal/coordinatortest"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/participanttest"
)

// These tests run orders with the real service driver, and change the leader between their steps.

const (
	holds          = `"prepare": {"post": "/hold"}, "commit": {"post": "/capture"}, "abort": {"post": "/void"}, "settles_within": "1s", `
	keyedHolds     = holds + `"keeps_keys": "1h"`
	unkeyedHolds   = holds + `"without_keys": "at-most-once"`
	logRound       = 2 * time.Millisecond
	serviceLatency = 5 * time.Millisecond
)

func runOrders(t *testing.T, settings string, scenario func(*ct.Rig, *ct.HTTPAPI)) {
	t.Helper()
	ct.RunWithAPI(t, settings, func(r *ct.Rig, api *ct.HTTPAPI) {
		r.Log.Mu.Lock()
		r.Log.Latency, r.Log.Batches = logRound, true
		r.Log.Mu.Unlock()
		api.Answer(http.StatusOK, serviceLatency)
		scenario(r, api)
		time.Sleep(time.Minute) // lets the handlers return
	})
}

func newOrder(r *ct.Rig, others ...string) coordinator.Submission {
	s := ct.Transfer(r.NewID(), others...)
	s.Branches, s.Wait = append(s.Branches, txn.NewBranch("api", []byte("{}"))), coordinator.WaitDelivery
	return s
}

// changeLeader loses every command that the old leader still has in flight.
func changeLeader(r *ct.Rig, outage time.Duration) {
	synctest.Wait()
	r.Log.InjectFaults(func(txn.Command) ct.Fault { return ct.Fault{Lost: true, Err: coordinator.ErrOutcomeUnknown} })
	r.Depose()
	time.Sleep(outage)
	r.Log.InjectFaults(nil)
	r.Lead()
}

// wantOrder waits until the order has ended, and checks its state, the service's receipt and the requests.
func wantOrder(r *ct.Rig, api *ct.HTTPAPI, id txn.TxID, want string) {
	r.T.Helper()
	time.Sleep(time.Minute)
	got := "unknown"
	if tx := r.Stored(id); tx != nil {
		if got = tx.State.String(); tx.Branches[len(tx.Branches)-1].Receipt == txn.HeuristicHazard {
			got += " with a hazard"
		}
	}
	paths, keys := api.Seen()
	if got = strings.ToLower(got) + ": " + paths; got != want || len(keys) > 2 {
		r.T.Errorf("got %q under %d keys, want %q", got, len(keys), want)
	}
}

// This is a budget, like those in node/cost_test.go.
func TestServiceOrderWaitsForTwoRoundsOfTheLog(t *testing.T) {
	for _, settings := range []string{keyedHolds, unkeyedHolds, holds + `"without_keys": "at-least-once"`} {
		runOrders(t, settings, func(r *ct.Rig, api *ct.HTTPAPI) {
			second := r.Log.Registrations["api"]
			second.Name = "second"
			r.Log.Mu.Lock()
			r.Log.Registrations[second.Name] = second
			r.Log.Mu.Unlock()
			for _, more := range [][]txn.Branch{nil, {txn.NewBranch(second.Name, []byte("{}"))}} {
				s, began := newOrder(r, "a"), time.Now()
				s.Branches = append(s.Branches, more...)
				r.MustRun(s, txn.Commit)
				if rounds := float64(time.Since(began)-2*serviceLatency) / float64(logRound); rounds > 2 {
					t.Errorf("%s: an order with %d branches waits for %g rounds, and the budget is 2", settings, len(s.Branches), rounds)
				}
				time.Sleep(time.Minute)
			}
		})
	}
}

func TestFailoverAtEachStepOfAServiceOrder(t *testing.T) {
	const (
		staged   = logRound
		answered = staged + serviceLatency
		decided  = answered + logRound
		moment   = time.Millisecond
	)
	for _, tc := range []struct {
		step           string
		after, outage  time.Duration
		keyed, unkeyed string
	}{
		{"before the staging", staged - moment, time.Second, "unknown: ", "unknown: "},
		{"during the prepare", staged + moment, time.Second, "committed: /hold /hold /capture", "aborted with a hazard: /hold"},
		{"before the decision", answered + moment, time.Second, "committed: /hold /hold /capture", "aborted with a hazard: /hold"},
		{"during the commit", decided + moment, time.Second, "committed: /hold /capture /capture", "committed with a hazard: /hold /capture"},
		{"until the key has expired", decided + moment, time.Hour, "committed with a hazard: /hold /capture", "committed with a hazard: /hold /capture"},
	} {
		for settings, want := range map[string]string{keyedHolds: tc.keyed, unkeyedHolds: tc.unkeyed} {
			t.Run(fmt.Sprintf("%s, keyed=%t", tc.step, settings == keyedHolds), func(t *testing.T) {
				runOrders(t, settings, func(r *ct.Rig, api *ct.HTTPAPI) {
					s := newOrder(r)
					r.Submit(context.Background(), s)
					time.Sleep(tc.after)
					changeLeader(r, tc.outage)
					wantOrder(r, api, s.ID, want)
				})
			})
		}
	}
}

// The old leader never learns that its decision was logged, but the new one cannot know that.
func TestNewLeaderTakesADecidedCommitAsPossiblySent(t *testing.T) {
	for settings, want := range map[string]string{keyedHolds: "committed: /hold /capture", unkeyedHolds: "committed with a hazard: /hold"} {
		runOrders(t, settings, func(r *ct.Rig, api *ct.HTTPAPI) {
			r.FailBarriers(true)
			r.FailFirst(func(c txn.Command) bool { _, decides := c.(txn.Decide); return decides }, ct.Fault{Err: coordinator.ErrOutcomeUnknown})
			s := newOrder(r)
			<-r.Submit(context.Background(), s).Done
			changeLeader(r, time.Second)
			r.FailBarriers(false)
			wantOrder(r, api, s.ID, want)
		})
	}
}

func TestCommitThatWaitsIsNotInDoubtAfterAFailover(t *testing.T) {
	for _, settings := range []string{keyedHolds, unkeyedHolds} {
		runOrders(t, settings, func(r *ct.Rig, api *ct.HTTPAPI) {
			r.FailBarriers(true) // The drive stops, so nothing is delivered.
			r.FailFirst(func(c txn.Command) bool { _, decides := c.(txn.Decide); return decides }, ct.Fault{Err: coordinator.ErrOutcomeUnknown})
			s := newOrder(r)
			r.Submit(context.Background(), s)
			time.Sleep(time.Second)
			changeLeader(r, 2*time.Hour) // longer than keeps_keys
			r.FailBarriers(false)
			wantOrder(r, api, s.ID, "committed: /hold /capture")
		})
	}
}

func TestCommitThatWasTurnedAwayIsNotInDoubtAfterAFailover(t *testing.T) {
	runOrders(t, unkeyedHolds, func(r *ct.Rig, api *ct.HTTPAPI) {
		s := newOrder(r)
		r.Submit(context.Background(), s)
		time.Sleep(logRound + serviceLatency/2)
		api.Answer(http.StatusForbidden, 0)
		time.Sleep(serviceLatency + 3*logRound)
		changeLeader(r, time.Second)
		api.Answer(http.StatusOK, 0)
		wantOrder(r, api, s.ID, "committed: /hold /capture /capture")
	})
}

func TestYesVoteIsLoggedWhileAnotherBranchIsSlow(t *testing.T) {
	runOrders(t, unkeyedHolds, func(r *ct.Rig, api *ct.HTTPAPI) {
		s := newOrder(r, "a")
		r.Fakes["a"].Script(participanttest.Prepare, s.ID, participanttest.Answer{Vote: participants.Yes(), Delay: 2 * time.Second})
		r.Submit(context.Background(), s)
		time.Sleep(time.Second)
		changeLeader(r, time.Second)
		wantOrder(r, api, s.ID, "committed: /hold /capture")
	})
}

func TestAbortFindsTheYesVoteThatWasHeld(t *testing.T) {
	runOrders(t, unkeyedHolds, func(r *ct.Rig, api *ct.HTTPAPI) {
		s := newOrder(r, "a")
		r.Fakes["a"].Script(participanttest.Prepare, s.ID, participanttest.Answer{Vote: participants.No("sold out"), Delay: 2 * serviceLatency})
		r.FailBarriers(true)
		r.FailFirst(func(c txn.Command) bool { _, decides := c.(txn.Decide); return decides }, ct.Fault{Err: coordinator.ErrOutcomeUnknown})
		<-r.Submit(context.Background(), s).Done
		changeLeader(r, time.Second)
		r.FailBarriers(false)
		wantOrder(r, api, s.ID, "aborted: /hold /void")
	})
}

func TestServiceIsNotCalledIfTheStagingIsRejected(t *testing.T) {
	runOrders(t, keyedHolds, func(r *ct.Rig, api *ct.HTTPAPI) {
		r.FailFirst(func(c txn.Command) bool { _, stages := c.(txn.Stage); return stages }, ct.Fault{Lost: true, Err: txn.ErrInvalidKey})
		s := newOrder(r, "a")
		r.Submit(context.Background(), s)
		wantOrder(r, api, s.ID, "unknown: ")
	})
}

// Without its record in the log, the commit must save one before it is sent.
func TestCommitSavesItsRecordIfTheDecisionLacksIt(t *testing.T) {
	runOrders(t, unkeyedHolds, func(r *ct.Rig, api *ct.HTTPAPI) {
		r.FailFirst(func(c txn.Command) bool {
			save, _ := c.(txn.SaveRecord)
			return strings.Contains(save.Record, `"op":"commit"`)
		}, ct.Fault{Lost: true, Err: txn.ErrRecordChanged})
		s := newOrder(r)
		r.Submit(context.Background(), s)
		time.Sleep(3*logRound + serviceLatency + serviceLatency/2)
		changeLeader(r, time.Second)
		wantOrder(r, api, s.ID, "committed with a hazard: /hold /capture")
	})
}

func TestDecisionDoesNotRepeatAYesVoteThatIsLogged(t *testing.T) {
	saves := func(delay time.Duration) (n int) {
		runOrders(t, keyedHolds, func(r *ct.Rig, api *ct.HTTPAPI) {
			s := newOrder(r, "a")
			r.Fakes["a"].Script(participanttest.Prepare, s.ID, participanttest.Answer{Vote: participants.No("sold out"), Delay: delay})
			r.Submit(context.Background(), s)
			wantOrder(r, api, s.ID, "aborted: /hold /void")
			n = r.Written("txn.SaveRecord")
		})
		return n
	}
	if quick, slow := saves(2*serviceLatency), saves(time.Second); slow != quick {
		t.Errorf("an order saves %d records if another branch is slow, and %d otherwise", slow, quick)
	}
}
