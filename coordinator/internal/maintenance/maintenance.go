// Package maintenance carries out an operator's commands about a whole participant: it checks, verifies, pauses,
// resumes and replaces the resource behind one.
//
// The log records a pause. The term refuses new transactions under the lock that also counts them, and the state
// machine rejects a branch that an open transaction adds later, so the work in progress can only shrink. A block that
// started from a template is admitted and aborted at once, because it may have prepared branches already. A paused
// participant is not scanned for orphans, so their locks would otherwise block the maintenance.
package maintenance

import (
	"context"

	"github.com/decree-tx/decree/coordinator/internal/commitcheck"
	"github.com/decree-tx/decree/coordinator/internal/delivery"
	"github.com/decree-tx/decree/coordinator/internal/drivers"
	"github.com/decree-tx/decree/coordinator/internal/fitness"
	"github.com/decree-tx/decree/coordinator/internal/leader"
	"github.com/decree-tx/decree/coordinator/internal/reconcile"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
)

// Term is what the job needs from the term.
type Term interface {
	// Work describes what is in progress at a participant.
	Work(participant string) Work
	// Driven returns the transactions that the term drives and that have an unfinished branch at a participant.
	Driven(participant string) []txn.TxID
	// Branch builds the argument of a call that asks a participant about a branch.
	Branch(participant string, id txn.TxID, number int) participants.Branch
	// Block refuses new branches at a participant until unblock is called. It fails if they are refused already.
	Block(participant string) (unblock func(), err error)
	// AbortUndecided aborts the participant's undecided transactions, and waits until none is left.
	AbortUndecided(ctx context.Context, participant string) error
	// AwaitStaged waits until each of the participant's transactions is in the log, or can no longer commit.
	AwaitStaged(ctx context.Context, participant string)
	// RetryAll makes the participant's queued deliveries due.
	RetryAll(participant string)
}

// Work is what is in progress at a participant.
type Work struct {
	Unfinished bool     // a transaction has a branch there that has not ended
	Oldest     txn.TxID // of those
	Preparing  bool     // a prepare is in flight, although its transaction may have ended
	Deliveries delivery.Stats
}

// API has the calls that package coordinator offers for this job. It returns the job of the current term, or nil on a
// follower.
type API func() *Job

// Job carries out an operator's commands during one term. It has no state, and is safe for concurrent use.
type Job struct {
	*leader.Env
	leader.OnRequest
	term      Term
	pool      *drivers.Pool
	fitness   *fitness.Job
	commits   *commitcheck.Job
	reconcile *reconcile.Job
}

// New returns the job of a term.
func New(env *leader.Env, term Term, pool *drivers.Pool, f *fitness.Job, c *commitcheck.Job, r *reconcile.Job) *Job {
	return &Job{Env: env, term: term, pool: pool, fitness: f, commits: c, reconcile: r}
}
