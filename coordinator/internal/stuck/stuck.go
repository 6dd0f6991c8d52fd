// Package stuck lets an operator list, read, retry, redirect, resend and resolve deliveries that do not succeed.
//
// A retry makes the next attempt now, a redirect changes a message's destination, a resend makes a damaged delivery
// owed again, and a resolve records the outcome that the operator has arranged.
//
// decree never gives up on a delivery (R10), so only these actions end one that cannot succeed. A resend or a resolve
// applies only to the version of the delivery that the operator saw; see precondition.go.
package stuck

import (
	"context"

	"github.com/decree-tx/decree/coordinator/internal/delivery"
	"github.com/decree-tx/decree/coordinator/internal/drivers"
	"github.com/decree-tx/decree/coordinator/internal/leader"
	"github.com/decree-tx/decree/coordinator/internal/xarecovery"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
)

// Term is what an operator's actions need from the term.
type Term interface {
	// Stalled returns up to limit of the transactions after a txid whose delivery to the participant is stalled, in order.
	Stalled(participant string, after txn.TxID, limit int) []txn.TxID
	// Delivery describes a transaction's delivery to a participant.
	Delivery(participant string, id txn.TxID) State
	// Request builds the delivery to a branch of a decided transaction, which need not be owed.
	Request(tx *txn.Transaction, branch int) (txn.WorkKind, participants.Branch)
	// RetryNow makes a delivery due, and ends any pause of its participant.
	RetryNow(participant string, id txn.TxID)
	// Propose logs a command, and returns the transaction's state once it is applied.
	Propose(ctx context.Context, c txn.Command) (*txn.Transaction, error)
	// ProposeIf is Propose for a command about a decided branch, unless check returns an error. No attempt at the
	// delivery begins or ends between the check and the proposal, so check must neither block nor call the term.
	ProposeIf(ctx context.Context, c txn.Command, id txn.BranchID, check func(*txn.Transaction, State) error) (*txn.Transaction, error)
}

// State is a copy of what the term knows about one delivery.
type State struct {
	delivery.Status
	Participant  delivery.Stats
	CallsService bool // the participant's deliveries are requests to a service, and not messages or decisions

	// These are zero unless the term is driving the decided transaction.
	Transaction *txn.Transaction
	Attempts    int      // by this leader
	NextAt      txn.Time // Status.Next in cluster time
	Awaited     []Awaited
}

// Awaited is a branch that must commit before a delivery is sent.
type Awaited struct {
	Branch  txn.Branch
	Owed    bool // it has not acknowledged the decision
	Stalled bool
}

// API has the calls that package coordinator offers for this job. It returns the job of the current term, or nil on a
// follower.
type API func() *Job

// Job carries out an operator's actions during one term. It has no state, and is safe for concurrent use.
type Job struct {
	*leader.Env
	leader.OnRequest
	term Term
	pool *drivers.Pool
	xa   *xarecovery.Job
}

// New returns the job of a term.
func New(env *leader.Env, term Term, pool *drivers.Pool, xa *xarecovery.Job) *Job {
	return &Job{Env: env, term: term, pool: pool, xa: xa}
}

// eachBranch is [leader.Env.EachBranch] on the current term.
func (a API) eachBranch(ctx context.Context, ids []txn.BranchID, act func(context.Context, *Job, *txn.Transaction, int) error) ([]error, error) {
	j := a()
	if j == nil {
		return nil, leader.ErrNotLeader
	}
	return j.EachBranch(ctx, ids, func(ctx context.Context, tx *txn.Transaction, branch int) error { return act(ctx, j, tx, branch) })
}
