// Package leader has what two-phase commit and the leader's other jobs share: the life cycle of a term, read access to
// the replicated state, and the errors of their calls.
//
// It has no access to transactions in progress, and cannot write to the log. A job gets those from the term, through
// an interface named Term that the job declares itself.
//
// Each job guards its own state. The term may call a job with its lock held, and the job's method then says so. If that
// method takes a lock, the job must never call the term while it holds the same lock, because the two would deadlock.
package leader

import (
	"context"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/decree-tx/decree/coordinator/internal/delivery"
	"github.com/decree-tx/decree/coordinator/meter"
	"github.com/decree-tx/decree/fsm/support/async"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
)

// Settings are the parts of coordinator.Config that every job may need.
type Settings struct {
	Limits
	// DeliveryTimeout limits one call to a participant, other than a prepare.
	DeliveryTimeout time.Duration
	// OrphanGrace delays the first orphan scan of a term, and ScanInterval is the pause between two.
	OrphanGrace, ScanInterval time.Duration
	Backoff                   delivery.Backoff
	Meter                     meter.Meter
	OnDamage                  func(Damage) // may be nil
}

// Env is the environment of one term. Its fields are set before [Env.Begin] and never change, and its methods are safe
// for concurrent use.
type Env struct {
	Settings
	View    View
	Log     Log
	Drivers participants.Drivers
	Logger  hclog.Logger
	Epoch   uint64

	// Set by Begin.
	Began   time.Time
	Halted  bool            // the term only reports known outcomes
	Ctx     context.Context // canceled when the node loses leadership, or by Restart
	Restart context.CancelFunc

	ended chan struct{} // closed by End, with mu held
	work  sync.WaitGroup

	mu      sync.Mutex
	changed chan struct{} // closed by WakeWaiters, and nil until it is needed; guarded by mu
	waiters int           // the requests in AwaitChange; guarded by mu
	damage  sync.Mutex    // held during a call of OnDamage
}

// Job is work of the leader besides two-phase commit. A job lives for one term.
type Job interface {
	// Run does the job's background work, and returns at the latest when Env.Ctx ends.
	Run()
	// Forget drops the state of a participant that is no longer registered. It is called with the term's lock held, so
	// it must neither block nor call the term.
	Forget(participant string)
}

// OnRequest implements Job for one that has no background work, and no state for a participant.
type OnRequest struct{}

// Run implements Job.
func (OnRequest) Run() {}

// Forget implements Job.
func (OnRequest) Forget(string) {}

// Begin starts the term, which lasts until ctx ends or Restart is called.
func (e *Env) Begin(ctx context.Context) {
	e.Began, e.Halted, e.ended = time.Now(), e.View.Cluster().Halted, make(chan struct{})
	e.Ctx, e.Restart = context.WithCancel(ctx)
}

// End makes Go and Enter refuse more work. Ctx must have ended.
func (e *Env) End() {
	e.mu.Lock()
	defer e.mu.Unlock()
	close(e.ended)
}

// Ended is closed by End.
func (e *Env) Ended() <-chan struct{} { return e.ended }

// HasEnded reports whether End has been called.
func (e *Env) HasEnded() bool { return async.IsClosed(e.ended) }

// Wait blocks until all work has returned, so that two terms never overlap (R3). It must follow End.
func (e *Env) Wait() { e.work.Wait() }

// Go runs f on a goroutine that the term waits for. After End, it returns false instead.
func (e *Env) Go(f func()) bool {
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.HasEnded() {
		return false
	}
	e.work.Go(f)
	return true
}

// Enter ties a caller's work to the term, so that it cannot outlive the term (R3). termCtx is canceled when
// the node loses leadership, and the term does not end until done is called.
func (e *Env) Enter(ctx context.Context) (termCtx context.Context, done func(), err error) {
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.HasEnded() {
		return nil, nil, ErrNotLeader
	}
	e.work.Add(1)
	termCtx, cancel := context.WithCancelCause(ctx)
	stop := context.AfterFunc(e.Ctx, func() { cancel(ErrNotLeader) })
	return termCtx, func() {
		stop()
		cancel(nil)
		e.work.Done()
	}, nil
}

// Enter calls [Env.Enter] on a job of the current term, and passes the job on. A nil job means that this node is not
// the leader.
func Enter[J interface {
	comparable
	Enter(context.Context) (context.Context, func(), error)
}](ctx context.Context, job J) (_ J, termCtx context.Context, done func(), err error) {
	var none J
	if job == none {
		return none, nil, nil, ErrNotLeader
	}
	termCtx, done, err = job.Enter(ctx)
	return job, termCtx, done, err
}

// AwaitBarrier repeats a barrier until it passes, and returns false if the term ends first. The applied state then
// shows whether an earlier command was logged (R5).
func (e *Env) AwaitBarrier() bool {
	for attempt := 0; e.Log.Barrier(e.Ctx) != nil; attempt++ {
		if !async.Sleep(e.Ctx, e.Backoff.Pause(attempt)) {
			return false
		}
	}
	return true
}

// ReportDamage calls OnDamage, one call at a time.
func (e *Env) ReportDamage(d Damage) {
	if e.OnDamage != nil {
		e.damage.Lock()
		defer e.damage.Unlock()
		e.OnDamage(d)
	}
}

// Damage is one branch that ended against its transaction's decision.
type Damage struct {
	TxID        txn.TxID
	Participant string
	Branch      int // from 1
	Receipt     txn.Receipt
	Evidence    string // the participant's explanation, for operators
}
