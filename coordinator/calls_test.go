package coordinator

import (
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
	"github.com/decree-tx/decree/participants/participanttest"
)

// R10 and R14: a delivery that hangs is tried again when its own timeout is over,
// however long that of a prepare which left before it.
func TestDeliveryTimeoutIsIndependentOfPrepareTimeout(t *testing.T) {
	cfg := Config{PrepareTimeout: time.Hour, DeliveryTimeout: time.Second, MaxTimeout: time.Hour}
	run(t, cfg, func(r *rig) {
		vote, never := make(chan struct{}), make(chan struct{})
		held, hung := r.id(), r.id()
		r.fakes["a"].Script(prepareOp, held, participanttest.Answer{Hold: vote})
		r.fakes["a"].Script(commitOp, hung, participanttest.Answer{Hold: never})
		s := transfer(held, "a")
		s.Timeout = time.Hour
		waiting := r.submit(background, s)
		synctest.Wait()

		began := time.Now()
		res := r.mustRun(transfer(hung, "a"), txn.Commit)
		if took := time.Since(began); !res.Delivered || took > 2*time.Second {
			t.Errorf("delivered, %t, after %s", res.Delivered, took)
		}
		close(vote)
		<-waiting.done
	})
}

// neverSent is a driver whose participant holds the calls that were started, and lets
// none of them leave. Only prepares can be started.
type neverSent struct {
	participants.Participant
	cancelable bool // its calls can be given up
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

// Cancel comes too late, unless it is silent: the listener is about to hear.
func (u *neverSent) Cancel() bool { return u.cancelable }

func (u *neverSent) release() { u.fail(participants.ErrNotStarted) }

func (u *neverSent) fail(err error) {
	u.mu.Lock()
	defer u.mu.Unlock()
	for _, to := range u.held {
		to.Ended(participants.Vote{}, err)
	}
	u.held = nil
}

// withNeverSent has c be such a participant, opened, and returns it.
func withNeverSent(r *rig) *neverSent {
	u := &neverSent{Participant: r.fakes["c"]}
	r.c.drivers["never-sent"] = u
	r.log.mu.Lock()
	r.log.participants["c"] = participants.Registration{Name: "c", Driver: "never-sent", Revision: 2}
	r.log.mu.Unlock()
	res, err := r.run(background, transfer(r.id(), "c")) // by a call, which opens it
	r.mustDecide(res, err, txn.Commit)
	return u
}

// R8: a prepare that has not left by the decision never leaves.
func TestNoPrepareIsSentAfterTheDecision(t *testing.T) {
	runWithDriver(t, Config{}, false, func(d participants.Driver) participants.Driver { return d }, func(r *rig) {
		late, refused := withNeverSent(r), r.id()
		r.fakes["a"].Script(prepareOp, refused, participanttest.Answer{Vote: participants.No("no")})
		r.mustRun(transfer(refused, "a", "c"), txn.Abort)
		late.release()
		r.wantIdle("c")
		r.wantCalls("c", refused, participanttest.Abort)
	})
}

// R14: a call that ends as it is given up is counted once, and leaves when it
// turns out not to have left.
func TestCallThatEndsWhileBeingCanceledIsCountedOnce(t *testing.T) {
	cfg := Config{PrepareTimeout: time.Second}
	runWithDriver(t, cfg, false, func(d participants.Driver) participants.Driver { return d }, func(r *rig) {
		late, id := withNeverSent(r), r.id()
		waiting := r.submit(background, transfer(id, "c"))
		time.Sleep(cfg.PrepareTimeout)
		if waiting.answered() {
			t.Errorf("answered %v, %v before the call has ended", waiting.result, waiting.err)
		}
		late.release()
		r.mustEnd(waiting, txn.Commit)
		r.wantIdle("c")
	})
}

// A participant is told the deadline, and may be the first to give up.
func TestTimeoutFlagIsNamedWhenTheParticipantTimesOutFirst(t *testing.T) {
	cfg := Config{PrepareTimeout: time.Second}
	for after, want := range map[time.Duration]bool{cfg.PrepareTimeout - 1: false, cfg.PrepareTimeout: true} {
		runWithDriver(t, cfg, false, func(d participants.Driver) participants.Driver { return d }, func(r *rig) {
			late := withNeverSent(r)
			waiting := r.submit(background, transfer(r.id(), "c"))
			time.Sleep(after)
			late.fail(errors.New("out of time"))
			r.mustEnd(waiting, txn.Abort)
			why := waiting.result.Transaction.Reason.Detail
			if strings.Contains(why, "--prepare-timeout") != want || !strings.Contains(why, "out of time") {
				t.Errorf("after %s: %q", after, why)
			}
		})
	}
}

func TestLateDamageIsNotMistakenForATimeout(t *testing.T) {
	damage := &participants.Heuristic{Receipt: txn.HeuristicAbort}
	limit := &limitError{time.Second, "delivery-timeout"}
	if err := limit.before(damage); damageIn(err) != damage {
		t.Errorf("the report is lost in %v", err)
	}
}

// R14: calls that left together, to a participant that does not answer, are due together.
// They are given up some at a time, and others have their turn between.
func TestExpiredCallsAreCanceledInBatches(t *testing.T) {
	cfg := Config{PrepareTimeout: time.Second}
	runWithDriver(t, cfg, false, func(d participants.Driver) participants.Driver { return d }, func(r *rig) {
		withNeverSent(r).cancelable = true
		var waiting []*submission
		for range 2*expiredAtOnce + 1 {
			waiting = append(waiting, r.submit(background, transfer(r.id(), "c")))
		}
		synctest.Wait()
		term := r.c.current()
		term.mu.Lock()
		calls := &term.queue("c").startedPrepares
		for _, want := range []int{2*expiredAtOnce + 1, expiredAtOnce + 1, 1} {
			if n := calls.len(); n != want {
				t.Errorf("%d calls are under way, want %d", n, want)
			}
			term.queue("c").expireCalls(calls, time.Now().Add(cfg.PrepareTimeout))
		}
		term.mu.Unlock()
		for _, w := range waiting {
			r.mustEnd(w, txn.Abort)
		}
	})
}

func (s *startedCalls) len() (n int) {
	for c := s.first; c != nil; c = c.startedCall.next {
		n++
	}
	return n
}

// wantIdle checks that no prepare of a participant is under way, or counted so.
func (r *rig) wantIdle(name string) {
	r.t.Helper()
	synctest.Wait()
	t := r.c.current()
	t.mu.Lock()
	defer t.mu.Unlock()
	if q := t.queue(name); q.preparing != 0 || q.startedPrepares.first != nil {
		r.t.Errorf("%d prepares of %s are under way", q.preparing, name)
	}
}

// A client may stop waiting while its submission is being started, and
// has left when it does so again afterwards (rule R5).
func TestStopWaitingRacesWithSubmitAsync(t *testing.T) {
	runWithDriver(t, Config{}, true, func(d participants.Driver) participants.Driver { return d }, func(r *rig) {
		vote := make(chan struct{})
		r.fakes["a"].Script(prepareOp, participanttest.AnyTx, participanttest.Answer{Hold: vote, Stay: true})
		for range 20 {
			var w Waiter
			results, stopped := make(resultChan, 1), make(chan struct{})
			go func() {
				defer close(stopped)
				r.c.StopWaiting(&w, context.Canceled)
			}()
			if err := r.c.SubmitAsync(transfer(r.id(), "a"), &w, results); err != nil {
				t.Fatal(err)
			}
			<-stopped
			r.c.StopWaiting(&w, context.Canceled)
			if a := <-results; !errors.Is(a.err, ErrOutcomeUnknown) {
				t.Errorf("told %v", a.err)
			}
		}
		close(vote)
		synctest.Wait()
	})
}

type jobFunc func()

func (f jobFunc) run() { f() }

// No job waits for another one, goroutines stay for the next jobs up to a bound, and
// none outlives the term (rules R3 and R14).
func TestWorkerPool(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var work sync.WaitGroup
		ended := make(chan struct{})
		p := newWorkerPool(&work, ended)
		const jobs = maxIdleWorkers + 100
		var running sync.WaitGroup // would wait for ever if a job waited for another
		running.Add(jobs)
		for range jobs {
			p.run(jobFunc(func() {
				running.Done()
				running.Wait()
			}))
		}
		synctest.Wait()
		if n := len(p.idle); n != maxIdleWorkers {
			t.Errorf("%d goroutines stay, want %d", n, maxIdleWorkers)
		}
		done := false
		p.run(jobFunc(func() { done = true }))
		synctest.Wait()
		if n := len(p.idle); !done || n != maxIdleWorkers {
			t.Errorf("a later job is done: %t, by one of %d that stay", done, n)
		}
		close(ended)
		work.Wait()
	})
}

// Contexts last their length at least, and those of one moment are one.
func TestSharedTimeout(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		parent, cancel := context.WithCancel(t.Context())
		s := &sharedTimeout{parent: parent, length: 16 * time.Second}
		start := time.Now()
		first := s.contextAt(start)
		if s.contextAt(start.Add(time.Second)) != first {
			t.Error("two contexts within a sixteenth of their length")
		}
		second := s.contextAt(start.Add(time.Second + 1))
		if second == first {
			t.Error("a context is given out too late")
		}
		synctest.Wait()
		<-first.Done()
		if time.Since(start) != 17*time.Second || second.Err() != nil {
			t.Errorf("the first ended after %s, want 17s, and the second: %v", time.Since(start), second.Err())
		}
		cancel()
		if second.Err() == nil {
			t.Error("a context outlives the leadership")
		}
	})
}
