// Package reconcile compares the log with what the participants have, and repairs the differences.
//
//   - A participant can have a prepared branch that no drive owns, because a leader failed before it staged the
//     transaction. The orphan scan logs an abort if there is no decision (R6), and ends the branch (orphans.go).
//   - A database can have commits that the log has lost. The job halts the cluster if it finds one (lostlog.go), and
//     adopts them after a restore (markerscan.go, servicescan.go).
//   - While a database has not been read, the term may not abort or repeat a request that it may have committed
//     (R19; verdicts.go).
//   - An operator decides the transactions that no evidence settles (R15; unresolved.go).
//
// The pure package recovery makes most of the decisions, and its DESIGN.md has the argument.
package reconcile

import (
	"context"
	"sync"

	"github.com/decree-tx/decree/coordinator/internal/commitcheck"
	"github.com/decree-tx/decree/coordinator/internal/drivers"
	"github.com/decree-tx/decree/coordinator/internal/leader"
	"github.com/decree-tx/decree/coordinator/internal/recovery"
	"github.com/decree-tx/decree/coordinator/internal/xarecovery"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
)

// Term is what the job needs from the term. It holds no lock while it calls it.
type Term interface {
	// ProposeAll logs some commands together, and returns the transactions' states once they are applied. The state is
	// nil for a command that has failed, and the error is that of the first.
	ProposeAll(ctx context.Context, commands ...txn.Command) ([]*txn.Transaction, error)
	// Resume starts the work that commands have made due for transactions without a drive.
	Resume(ids ...txn.TxID) error
	// Deliver retries the deliveries of decided transactions now, and waits for them as a client would.
	Deliver(ctx context.Context, txs []*txn.Transaction)
	// Reconsider repeats the requests and aborts that are waiting for an answer from this job.
	Reconsider()

	// Drives reports whether the term is working on a transaction, which need not be in the log yet.
	Drives(id txn.TxID) bool
	// Undriven returns those of a participant's prepared branches that no drive owns. The drives that own the others
	// stop waiting for admission.
	Undriven(participant string, prepared []participants.Branch) []participants.Branch
	// HasUnfinished reports whether a transaction has a branch at the participant that has not ended.
	HasUnfinished(participant string) bool
	// Branch builds the argument of a call to a participant about a branch without a payload.
	Branch(participant string, id txn.TxID, number int) participants.Branch
}

// State is what the coordinator needs besides [leader.View] and the log to detect and repair a loss of its log.
// Package node implements it.
type State interface {
	// Recovery returns the applied state. It must not block.
	Recovery() txn.Recovery
	// ForgottenRun returns a transaction for which [txn.Transaction.BlocksKey] is true, or nil.
	ForgottenRun(owner txn.Owner, key string) *txn.Transaction
	// BeganSince reports whether a request has begun a transaction after a time. It may read the history.
	BeganSince(txn.Time) bool
	// Record logs a command in an epoch, and returns once it is applied. Its errors are those of a Log.
	Record(ctx context.Context, epoch uint64, c txn.RecoveryCommand) error
	// DecidedWithoutBranches returns a page of the transactions before a txid for which
	// [txn.Transaction.MayHaveMoreBranches] is true, newest first. next is zero after the last page.
	DecidedWithoutBranches(before txn.TxID) (page []*txn.Transaction, next txn.TxID)
}

// API has the calls that package coordinator offers for this job. It returns the job of the current term, or nil on a
// follower.
type API func() *Job

// Config is what the job needs besides the term.
type Config struct {
	Pool    *drivers.Pool
	Commits *commitcheck.Job
	XA      *xarecovery.Job
	State   State // if nil, the job only ends orphans
	// WarnOnly makes the job record the evidence of a lost log without halting the cluster.
	WarnOnly bool
}

// Job compares the log with the participants during one term. It is safe for concurrent use.
type Job struct {
	// set once by New
	*leader.Env
	term     Term
	pool     *drivers.Pool
	commits  *commitcheck.Job
	xa       *xarecovery.Job
	state    State
	warnOnly bool
	wake     chan struct{} // wakes Run

	participants sync.Map // from the name to its *participant

	// The term takes mu while it holds its own lock, so mu is never held during a call to the term or to xa.
	mu       sync.Mutex
	schedule *recovery.Schedule // guarded by mu
	orphans  orphanScanner
	checks   logChecks
	markers  markerScan
	services serviceScan
}

// participant is what the term has learned of one participant. It is guarded by Job.mu.
type participant struct {
	name       string // set once
	reading    reading
	requested  bool        // a request of this term has named it; see mayFence
	cannotList bool        // see scanKeyed
	table      markerTable // see scope
}

// New returns the job of a term.
func New(env *leader.Env, term Term, cfg Config) *Job {
	j := &Job{
		Env: env, term: term, pool: cfg.Pool, commits: cfg.Commits, xa: cfg.XA, state: cfg.State, warnOnly: cfg.WarnOnly,
		wake:     make(chan struct{}, 1),
		schedule: recovery.NewSchedule(env.Began, env.OrphanGrace, env.ScanInterval, env.Halted),
		orphans:  orphanScanner{found: map[string]scanResult{}, retriedKeys: map[txn.KeyHash]struct{}{}},
	}
	j.startLogChecks()
	j.markers, j.services = j.newMarkerScan(), j.newServiceScan()
	return j
}

// Forget implements leader.Job.
func (j *Job) Forget(name string) {
	j.mu.Lock()
	defer j.mu.Unlock()
	j.participants.Delete(name)
	delete(j.orphans.found, name)
}

// participant returns a participant's state, and creates it if necessary.
func (j *Job) participant(name string) *participant {
	if q := j.known(name); q != nil {
		return q
	}
	j.pool.Get(name) // The term reports and forgets the participants that its pool has.
	q, _ := j.participants.LoadOrStore(name, &participant{name: name})
	return q.(*participant)
}

// known returns a participant's state, or nil if it has none.
func (j *Job) known(name string) *participant {
	found, _ := j.participants.Load(name)
	q, _ := found.(*participant)
	return q
}

// isKnown reports whether a transaction has a drive or is in the log. It asks in that order, because a drive ends only
// after its transaction's final state is applied.
func (j *Job) isKnown(id txn.TxID) bool {
	if j.term.Drives(id) {
		return true
	}
	_, logged := j.View.Transaction(id)
	return logged
}

func (j *Job) propose(ctx context.Context, c txn.Command) (*txn.Transaction, error) {
	states, err := j.term.ProposeAll(ctx, c)
	return states[0], err
}

func (j *Job) recoveryState() txn.Recovery {
	if j.state == nil {
		return txn.Recovery{}
	}
	return j.state.Recovery()
}
