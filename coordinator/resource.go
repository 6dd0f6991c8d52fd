package coordinator

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/decree-tx/decree/coordinator/internal/leader"
	"github.com/decree-tx/decree/fsm/support/async"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
)

// This file lets an operator inspect and replace the resource behind a participant.

// Inspection is what Check found.
type Inspection struct {
	Recovers bool // the participant can list its prepared branches
	Prepared int  // the number of this cluster's prepared branches
	// Leftovers are other clusters' prepared branches in its resource, if the driver can list them.
	Leftovers []participants.Leftover
	// Holders are other applications' sessions that hold locks there, if the driver can list them.
	Holders []participants.Holder
	// Locking are the oldest of this cluster's transactions that hold locks there.
	Locking []LockingTransaction
	// Findings are the results of its driver's fitness check.
	Findings []Finding
	// Server has any participants.DSNWarning and participants.CutOverWarning.
	Server []string
}

// Check inspects a participant over the connection that transactions use. The error is the participant's or
// ErrNotLeader, or wraps ErrUnknownParticipant.
func (c *Coordinator) Check(ctx context.Context, participant string) (Inspection, error) {
	t, ctx, done, err := leader.Enter(ctx, c.current())
	if err != nil {
		return Inspection{}, err
	}
	defer done()
	if _, ok := t.View.Participant(participant); !ok {
		return Inspection{}, fmt.Errorf("%w %q", ErrUnknownParticipant, participant)
	}
	q := t.queueFor(participant)
	// The resource is checked first, because its problem may make the other calls hang.
	findings, err := q.checkResource(ctx)
	if err != nil && t.Ctx.Err() == nil {
		return Inspection{}, err
	}
	prepared, err := t.reconcile.ListPrepared(ctx, participant)
	var leftovers []participants.Leftover
	if err == nil {
		leftovers, err = q.leftovers(ctx)
	}
	switch {
	case t.Ctx.Err() != nil:
		return Inspection{}, ErrNotLeader
	case errors.Is(err, errors.ErrUnsupported): // it is reachable, but cannot list its branches
		return Inspection{Findings: findings}, nil
	case err != nil:
		return Inspection{}, err
	}
	holders, locking, err := q.holders(ctx, prepared)
	if err != nil { // not fatal, because the participant is reachable
		q.t.Logger.Debug("cannot determine which sessions hold locks at a participant", "participant", participant, "error", err)
	}
	return Inspection{
		Recovers: q.driver.Recovers(), Prepared: len(prepared), Leftovers: leftovers, Holders: holders, Locking: locking,
		Findings: findings, Server: t.commits.ServerWarnings(ctx, participant),
	}, nil
}

// Leftovers returns other clusters' prepared branches in a participant's resource. It returns none if the
// driver cannot list them.
func (c *Coordinator) Leftovers(ctx context.Context, participant string) ([]participants.Leftover, error) {
	t, ctx, done, err := leader.Enter(ctx, c.current())
	if err != nil {
		return nil, err
	}
	defer done()
	return t.queueFor(participant).leftovers(ctx)
}

// leftovers asks the participant for other clusters' prepared branches.
func (q *participantQueue) leftovers(ctx context.Context) (found []participants.Leftover, err error) {
	ctx, cancel := context.WithTimeout(ctx, q.t.DeliveryTimeout)
	defer cancel()
	err = q.driver.Call(ctx, func(p participants.Participant) error {
		if lister, ok := p.(participants.LeftoverLister); ok {
			found, err = lister.Leftovers(ctx, q.t.View.ClusterID())
		}
		return err
	})
	return found, err
}

// checkResource asks the participant whether its resource is still usable and safe.
func (q *participantQueue) checkResource(ctx context.Context) ([]Finding, error) {
	ctx, cancel := context.WithTimeout(ctx, q.t.DeliveryTimeout)
	defer cancel()
	if err := q.t.commits.FollowDSN(ctx, q.name); err != nil {
		return nil, err
	}
	return q.t.fitness.Check(ctx, q.name)
}

// replaceTimeout limits how long Replace waits for the new resource to acknowledge the old one's pending
// deliveries. Any that remain are retried as usual.
const replaceTimeout = 5 * time.Second

// Replace switches a participant to a new resource after an operator has declared the old one lost. change
// must write the new registration to the log. Replace returns the transactions whose branch turned out to
// have ended against the decision.
//
// No branch may be prepared in one resource and committed in the other, so new transactions are rejected
// meanwhile and undecided ones are aborted. Decisions are delivered to the new resource as usual. An abort
// finds nothing there and succeeds. A commit succeeds only if the restored data proves it, and is otherwise
// reported as damage (R9).
func (c *Coordinator) Replace(ctx context.Context, participant string, change func(context.Context) error) (damaged []txn.TxID, err error) {
	t, ctx, done, err := leader.Enter(ctx, c.current())
	if err != nil {
		return nil, err
	}
	defer done()
	unblock, err := port{t}.Block(participant)
	if err != nil {
		return nil, err
	}
	defer unblock()
	if err := (port{t}).AbortUndecided(ctx, participant); err != nil {
		return nil, err
	}
	if err := change(ctx); err != nil {
		return nil, err
	}
	return t.deliver(ctx, participant), nil
}

// Repoint switches a participant to another resource. change must write the new registration to the log, where
// it is rejected if the participant has unfinished transactions. Repoint makes sure that the log has all of
// them first, because a branch can be prepared in the old resource before its transaction is staged.
func (c *Coordinator) Repoint(ctx context.Context, participant string, change func(context.Context) error) error {
	t, ctx, done, err := leader.Enter(ctx, c.current())
	if err != nil {
		return err
	}
	defer done()
	unblock, err := port{t}.Block(participant)
	if err != nil {
		return err
	}
	defer unblock()
	port{t}.AwaitStaged(ctx, participant)
	return change(ctx)
}

// deliver retries the pending deliveries immediately, waits for them, and returns the transactions that ended
// with damage.
func (t *term) deliver(ctx context.Context, participant string) (damaged []txn.TxID) {
	ctx, cancel := context.WithTimeout(ctx, replaceTimeout)
	defer cancel()
	owed := port{t}.Driven(participant)
	port{t}.RetryAll(participant)
	for len(port{t}.Driven(participant)) > 0 && async.Sleep(ctx, leader.PollInterval) {
	}
	for _, id := range owed {
		tx, known := t.View.Transaction(id)
		if !known {
			continue
		}
		if n := tx.Branch(participant); n > 0 && tx.Branches[n-1].Receipt.Heuristic() {
			damaged = append(damaged, id)
		}
	}
	return damaged
}
