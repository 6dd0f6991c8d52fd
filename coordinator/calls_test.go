package coordinator_test

import (
	"context"
	"errors"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/decree-tx/decree/coordinator"
	ct "github.com/decree-tx/decree/coordinator/internal/coordinatortest"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/participanttest"
)

// A delivery that hangs is retried after the delivery timeout, even if an earlier prepare with a much longer
// timeout is still in flight (R10, R14).
func TestDeliveryTimeoutIsIndependentOfPrepareTimeout(t *testing.T) {
	cfg := coordinator.Config{PrepareTimeout: time.Hour, DeliveryTimeout: time.Second, MaxTimeout: time.Hour}
	ct.Run(t, cfg, func(r *ct.Rig) {
		vote, never := make(chan struct{}), make(chan struct{})
		held, hung := r.NewID(), r.NewID()
		r.Fakes["a"].Script(participanttest.Prepare, held, participanttest.Answer{Hold: vote})
		r.Fakes["a"].Script(participanttest.Commit, hung, participanttest.Answer{Hold: never})
		s := ct.Transfer(held, "a")
		s.Timeout = time.Hour
		waiting := r.Submit(context.Background(), s)
		synctest.Wait()

		began := time.Now()
		res := r.MustRun(ct.Transfer(hung, "a"), txn.Commit)
		if took := time.Since(began); !res.Delivered || took > 2*time.Second {
			t.Errorf("delivered, %t, after %s", res.Delivered, took)
		}
		close(vote)
		<-waiting.Done
	})
}

// neverSent is a driver that accepts asynchronous prepares and never sends them. It declines to start other
// kinds of call asynchronously.
type neverSent struct {
	participants.Participant
	cancelable bool // whether Cancel succeeds
	mu         sync.Mutex
	held       []participants.Listener // guarded by mu
}

func (u *neverSent) Check([]byte) error { return nil }

func (u *neverSent) Open(context.Context, participants.Registration, hclog.Logger) (participants.Participant, error) {
	return u, nil
}

func (u *neverSent) Start(c participants.Call, to participants.Listener) (participants.Started, bool) {
	if c.Kind != txn.PrepareBranch {
		return nil, false
	}
	u.mu.Lock()
	defer u.mu.Unlock()
	u.held = append(u.held, to)
	return u, true
}

// Cancel normally reports that it is too late, which means that the listener is about to be called.
func (u *neverSent) Cancel() bool { return u.cancelable }

func (u *neverSent) reportNotSent() { u.fail(participants.ErrNotStarted) }

func (u *neverSent) fail(err error) {
	u.mu.Lock()
	defer u.mu.Unlock()
	for _, to := range u.held {
		to.Ended(participants.Vote{}, err)
	}
	u.held = nil
}

// withNeverSent registers c with a neverSent driver, opens it and returns the driver.
func withNeverSent(r *ct.Rig) *neverSent {
	u := &neverSent{Participant: r.Fakes["c"]}
	r.Drivers["never-sent"] = u
	r.Log.Mu.Lock()
	r.Log.Registrations["c"] = participants.Registration{Name: "c", Driver: "never-sent", Revision: 2}
	r.Log.Mu.Unlock()
	res, err := r.Run(context.Background(), ct.Transfer(r.NewID(), "c")) // the first call is a blocking one, and opens the driver
	r.MustDecide(res, err, txn.Commit)
	return u
}

// A prepare that has not been sent by the time of the decision is never sent (R8).
func TestNoPrepareIsSentAfterTheDecision(t *testing.T) {
	ct.RunWithDriver(t, coordinator.Config{}, false, func(d participants.Driver) participants.Driver { return d }, func(r *ct.Rig) {
		late, refused := withNeverSent(r), r.NewID()
		r.Fakes["a"].Script(participanttest.Prepare, refused, participanttest.Answer{Vote: participants.No("no")})
		r.MustRun(ct.Transfer(refused, "a", "c"), txn.Abort)
		late.reportNotSent()
		wantIdle(r, "c")
		r.WantCalls("c", refused, participanttest.Abort)
	})
}

// A call that ends while it is being canceled is counted once. If it turns out never to have been sent, it is
// sent then (R14).
func TestCallThatEndsWhileBeingCanceledIsCountedOnce(t *testing.T) {
	cfg := coordinator.Config{PrepareTimeout: time.Second}
	ct.RunWithDriver(t, cfg, false, func(d participants.Driver) participants.Driver { return d }, func(r *ct.Rig) {
		late, id := withNeverSent(r), r.NewID()
		waiting := r.Submit(context.Background(), ct.Transfer(id, "c"))
		time.Sleep(cfg.PrepareTimeout)
		if waiting.Answered() {
			t.Errorf("answered %v, %v before the call has ended", waiting.Result, waiting.Err)
		}
		late.reportNotSent()
		r.MustEnd(waiting, txn.Commit)
		wantIdle(r, "c")
	})
}

// A participant receives the deadline, so it may time out before the coordinator does.
func TestTimeoutFlagIsNamedWhenTheParticipantTimesOutFirst(t *testing.T) {
	cfg := coordinator.Config{PrepareTimeout: time.Second}
	for after, want := range map[time.Duration]bool{cfg.PrepareTimeout - 1: false, cfg.PrepareTimeout: true} {
		ct.RunWithDriver(t, cfg, false, func(d participants.Driver) participants.Driver { return d }, func(r *ct.Rig) {
			late := withNeverSent(r)
			waiting := r.Submit(context.Background(), ct.Transfer(r.NewID(), "c"))
			time.Sleep(after)
			late.fail(errors.New("out of time"))
			r.MustEnd(waiting, txn.Abort)
			why := waiting.Result.Transaction.Reason.Detail
			if strings.Contains(why, "--prepare-timeout") != want || !strings.Contains(why, "out of time") {
				t.Errorf("after %s: %q", after, why)
			}
		})
	}
}

// Calls that were sent together to an unresponsive participant expire together. They are canceled in batches,
// so that other work can run in between (R14).
func TestExpiredCallsAreCanceledInBatches(t *testing.T) {
	cfg := coordinator.Config{PrepareTimeout: time.Second}
	ct.RunWithDriver(t, cfg, false, func(d participants.Driver) participants.Driver { return d }, func(r *ct.Rig) {
		withNeverSent(r).cancelable = true
		var waiting []*ct.Pending
		for range 2*coordinator.MaxExpiredPerBatch + 1 {
			waiting = append(waiting, r.Submit(context.Background(), ct.Transfer(r.NewID(), "c")))
		}
		synctest.Wait()
		want := []int{2*coordinator.MaxExpiredPerBatch + 1, coordinator.MaxExpiredPerBatch + 1, 1}
		if got := r.Coordinator.ExpirePrepares("c", time.Now().Add(cfg.PrepareTimeout), len(want)); !slices.Equal(got, want) {
			t.Errorf("%d calls are in flight before each expiry, want %d", got, want)
		}
		for _, w := range waiting {
			r.MustEnd(w, txn.Abort)
		}
	})
}

// wantIdle checks that a participant has no prepare in flight or counted as in flight.
func wantIdle(r *ct.Rig, name string) {
	r.T.Helper()
	synctest.Wait()
	if counted, started := r.Coordinator.PreparesInFlight(name); counted != 0 || started != 0 {
		r.T.Errorf("%d prepares of %s are counted as in flight, and %d are started", counted, name, started)
	}
}

// StopWaiting may run concurrently with SubmitAsync. A second call after both have returned always ends the
// wait with an unknown outcome (R5).
func TestStopWaitingRacesWithSubmitAsync(t *testing.T) {
	ct.RunWithDriver(t, coordinator.Config{}, true, func(d participants.Driver) participants.Driver { return d }, func(r *ct.Rig) {
		vote := make(chan struct{})
		r.Fakes["a"].Script(participanttest.Prepare, participanttest.AnyTx, participanttest.Answer{Hold: vote, Stay: true})
		for range 20 {
			var w coordinator.Waiter
			results, stopped := make(ct.AnswerChan, 1), make(chan struct{})
			go func() {
				defer close(stopped)
				r.Coordinator.StopWaiting(&w, context.Canceled)
			}()
			if err := r.Coordinator.SubmitAsync(ct.Transfer(r.NewID(), "a"), &w, results); err != nil {
				t.Fatal(err)
			}
			<-stopped
			r.Coordinator.StopWaiting(&w, context.Canceled)
			if a := <-results; !errors.Is(a.Err, coordinator.ErrOutcomeUnknown) {
				t.Errorf("got %v", a.Err)
			}
		}
		close(vote)
		synctest.Wait()
	})
}
