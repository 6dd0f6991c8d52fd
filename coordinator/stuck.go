package coordinator

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/decree-tx/decree/coordinator/internal/delivery"
	"github.com/decree-tx/decree/coordinator/internal/leader"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
)

// This file lets an operator list, read, retry, redirect and resolve deliveries that do not succeed.

// StuckDelivery is a commit or an abort that the scheduler reports as stalled: it has failed, its
// participant is down or throttled, or it waits for a failed one with the same key.
type StuckDelivery struct {
	Transaction *txn.Transaction
	Branch      int // from 1
	SetAside    bool
	Attempts    int    // by this leader
	LastError   string // the participant's last error if this delivery has not been tried
	// Reason says what the delivery is waiting for, such as "backoff" or "key-order".
	Reason string
	Next   txn.Time // the time of the next attempt; zero while one is in flight or none has failed
	// OrderingKeys are the sorted keys of the branch's messages. They must not be modified.
	OrderingKeys []string

	inDoubt attemptsInDoubt
}

// StuckQuery selects stuck deliveries.
type StuckQuery struct {
	Participant string // empty for all
	// AfterParticipant and AfterID are those of the last delivery of the previous page.
	AfterParticipant string
	AfterID          txn.TxID
	Limit            int
	// Match must be quick and must not call the coordinator: a lock is held.
	Match func(StuckDelivery) bool
}

// StuckDeliveries returns up to q.Limit stuck deliveries, ordered by participant and then by txid.
// The error is ErrNotLeader.
func (c *Coordinator) StuckDeliveries(q StuckQuery) (page []StuckDelivery, err error) {
	t := c.current()
	if t == nil {
		return nil, ErrNotLeader
	}
	for _, r := range t.View.Participants() {
		name := r.Name
		if name < q.AfterParticipant || q.Participant != "" && name != q.Participant {
			continue
		}
		var after txn.TxID
		if name == q.AfterParticipant {
			after = q.AfterID
		}
		t.mu.Lock()
		if queue := t.queues[name]; queue != nil {
			queue.unfinished.AscendGreaterOrEqual(after, func(id txn.TxID) bool {
				if s, ok := queue.describeDelivery(id); ok && id != after && len(page) < q.Limit && q.Match(s) {
					page = append(page, s)
				}
				return len(page) < q.Limit
			})
		}
		t.mu.Unlock()
	}
	return page, nil
}

// describeDelivery describes a transaction's delivery to this participant, and reports whether it is stuck.
// mu is held.
func (q *participantQueue) describeDelivery(id txn.TxID) (s StuckDelivery, stuck bool) {
	d, status := q.t.decidedDrive(id), q.deliveryStatus(id)
	if s.Reason, s.inDoubt = string(status.Reason), q.inDoubt(status); d == nil || !status.Stalled {
		return s, false
	}
	s.Transaction, s.Branch = d.Transaction(), d.Transaction().Branch(q.name)
	s.SetAside, s.Attempts, s.Next = status.SetAside, d.recording.Branch(s.Branch).Attempts(), q.t.clock.ClusterTime(status.Next)
	s.OrderingKeys = status.Keys
	switch stats := q.deliveries.Stats(); {
	case status.Reason == delivery.Database:
		s.LastError = q.whyWaiting(id)
	case status.Behind != nil && status.Reason == delivery.Batch:
		s.LastError = "waits for its batch, " + status.Behind.ID.String() + ": " + q.whyWaiting(status.Behind.ID)
	case status.Behind != nil && !status.Failing:
		s.LastError = "waits for an earlier message with the same key, in transaction " + status.Behind.ID.String() +
			": " + q.whyWaiting(status.Behind.ID)
	case status.LastError == "" && stats.Failures >= delivery.DownAfter:
		s.LastError = stats.LastError
	default:
		s.LastError = status.LastError
	}
	return s, true
}

// whyWaiting names the database that a delivery waits for, or else returns the delivery's last error. mu is held.
func (q *participantQueue) whyWaiting(id txn.TxID) string {
	if d := q.t.decidedDrive(id); d != nil {
		for _, n := range d.AwaitedBy(d.Transaction().Branch(q.name)) {
			if name := d.Branches()[n-1].Participant; d.Branches()[n-1].Resolved == txn.Abort {
				return fmt.Sprintf("waits for %s, whose branch was resolved as aborted: discard or resend this delivery", name)
			} else if !d.Owes(n) {
				return fmt.Sprintf("waits for %s, which may have lost the commit: repair it and resolve its branch as committed, or resend or discard this delivery", name)
			} else if q.t.queue(name).deliveryStatus(id).Stalled {
				return fmt.Sprintf("waits for %s to acknowledge the commit", name)
			}
		}
	}
	return q.deliveryStatus(id).LastError
}

// DeliveryRequest is what a branch's delivery sends.
type DeliveryRequest struct {
	StuckDelivery      // if Stuck is false, only Transaction, Branch and Reason are set
	Stuck         bool // false for a branch that has ended, with or without damage
	// Request is the driver's description. It is empty if the driver has none or cannot be opened.
	Request string
}

// DescribeDelivery returns the request of a branch of a decided transaction. It sends nothing, but
// may have to open the participant's driver. Errors are ErrNotLeader, txn.ErrUnknown,
// txn.ErrUndecided and txn.ErrNoSuchBranch.
func (c *Coordinator) DescribeDelivery(ctx context.Context, id BranchID) (DeliveryRequest, error) {
	t, ctx, done, err := leader.Enter(ctx, c.current())
	if err != nil {
		return DeliveryRequest{}, err
	}
	defer done()
	tx, err := t.DecidedBranch(id)
	if err != nil {
		return DeliveryRequest{}, err
	}
	var found DeliveryRequest
	stored := tx.Branches[id.Branch-1]
	if _, registered := t.View.Participant(stored.Participant); registered && (stored.Owed() || stored.Record != "" || stored.CheckResend() == nil) {
		t.mu.Lock()
		q := t.queue(stored.Participant)
		found.StuckDelivery, found.Stuck = q.describeDelivery(id.ID)
		t.mu.Unlock()
		found.Request = q.describeRequest(ctx, tx, id.Branch)
	}
	found.Transaction, found.Branch = tx, id.Branch
	return found, nil
}

// describeTimeout bounds the wait for a driver to open. Without it the operator still gets the payload.
const describeTimeout = 2 * time.Second

func (q *participantQueue) describeRequest(ctx context.Context, tx *txn.Transaction, branch int) (request string) {
	ctx, cancel := context.WithTimeout(ctx, describeTimeout)
	defer cancel()
	kind, b := q.storedDelivery(tx, branch)
	err := q.driver.Call(ctx, func(p participants.Participant) error {
		if describer, ok := p.(participants.Describer); ok {
			request = describer.Describe(kind, b)
		}
		return nil
	})
	if err != nil {
		q.t.Logger.Debug("cannot open a participant's driver to describe a delivery", "participant", q.name, "error", err)
	}
	return request
}

// storedDelivery builds the delivery to a branch of a decided transaction, which need not have a drive. It takes mu.
func (q *participantQueue) storedDelivery(tx *txn.Transaction, branch int) (txn.WorkKind, participants.Branch) {
	q.t.mu.Lock()
	b := q.branch(tx.ID, branch, tx.Branches[branch-1])
	q.t.mu.Unlock()
	b.Journal = q.t.journalOf(tx.ID, branch, tx.Branches[branch-1].Journaled)
	b.Result, b.MayRerun = string(tx.Result(branch)), tx.WorkMayRerun()
	if tx.Decision() == txn.Abort {
		return txn.AbortBranch, b
	}
	return txn.CommitBranch, b
}

// RetryDeliveries makes deliveries due immediately, and ends any pause of their participants. It does not
// wait for the attempts. skipped has an entry for each branch: nil, or why it was skipped.
func (c *Coordinator) RetryDeliveries(ctx context.Context, ids []BranchID) (skipped []error, err error) {
	return c.eachBranch(ctx, ids, func(_ context.Context, t *term, tx *txn.Transaction, branch int) error {
		if stored := tx.Branches[branch-1]; !stored.Owed() {
			return notOwed(stored)
		}
		t.queueFor(tx.Branches[branch-1].Participant).retryNow(tx.ID)
		return nil
	})
}

// notOwedError explains why a branch has no delivery. It matches txn.ErrSettled but replaces its
// text, which would claim that the branch applied the decision.
type notOwedError string

func (e notOwedError) Error() string { return string(e) }
func (notOwedError) Unwrap() error   { return txn.ErrSettled }

// notOwed returns the reason why a branch that is not owed a delivery cannot be retried or redirected.
func notOwed(b txn.Branch) error {
	const repair = "; decree no longer delivers to it, so repair the participant's data and then run decree delivery resolve"
	switch {
	case b.Resolved == txn.Commit:
		return notOwedError("an operator has resolved the branch as committed")
	case b.Resolved == txn.Abort:
		return notOwedError("an operator has resolved the branch as aborted")
	case b.CheckResend() == nil:
		return notOwedError("the branch is damaged, so decree no longer delivers to it; check the service's records, and then run decree delivery resend or decree delivery resolve")
	case b.Receipt == txn.HeuristicCommit:
		return notOwedError("the branch is damaged: it committed although the decision was to abort" + repair)
	case b.Receipt == txn.HeuristicAbort:
		return notOwedError("the branch is damaged: it was rolled back or lost although the decision was to commit" + repair)
	case b.Receipt.Heuristic():
		return notOwedError("the branch is damaged: its outcome is unknown; decree no longer delivers to it, so check the participant's data and then run decree delivery resolve")
	default:
		return notOwedError("the branch has already applied the decision or had nothing to apply")
	}
}

// retryNow makes a transaction's delivery due. It takes mu.
func (q *participantQueue) retryNow(id txn.TxID) {
	q.t.xa.Retry(q.name, id)
	q.t.mu.Lock()
	defer q.t.mu.Unlock()
	q.deliveries.RetryNow(id, time.Now())
	q.dispatchDeliveries()
}

var errNoRedirect = errors.New("only messages can be redirected")

// RedirectDeliveries changes the destination of waiting messages that are addressed to from, and retries them
// immediately. An empty from matches every destination. The redirect is replicated. skipped is as for
// RetryDeliveries. After an error, the call can be repeated.
func (c *Coordinator) RedirectDeliveries(ctx context.Context, ids []BranchID, from, to string) (skipped []error, err error) {
	return c.eachBranch(ctx, ids, func(ctx context.Context, t *term, tx *txn.Transaction, branch int) error {
		stored := tx.Branches[branch-1]
		if !stored.Owed() {
			return notOwed(stored)
		}
		q := t.queueFor(stored.Participant)
		_, b := q.storedDelivery(tx, branch)
		err := q.driver.Call(ctx, func(p participants.Participant) error {
			if redirector, ok := p.(participants.Redirector); ok {
				return redirector.Redirect(b, from, to)
			}
			return errNoRedirect
		})
		if err == nil {
			t.Logger.Info("an operator redirected a delivery", "txid", tx.ID, "branch", branch, "from", from, "to", to)
			q.retryNow(tx.ID)
		}
		return err
	})
}

// ResolveDeliveries is Resolve for many branches. With txn.Undecided, each branch is resolved as its
// transaction was decided. The caller writes the audit record. skipped is as for RetryDeliveries.
// After an error, some branches may be resolved; the call can be repeated.
func (c *Coordinator) ResolveDeliveries(ctx context.Context, ids []BranchID, as txn.Decision) (skipped []error, err error) {
	return c.eachBranch(ctx, ids, func(ctx context.Context, t *term, tx *txn.Transaction, branch int) error {
		command := txn.Resolve{ID: tx.ID, Branch: branch, As: as}
		if as == txn.Undecided {
			command.As = tx.Decision()
		}
		_, err := t.resolve(ctx, command)
		if err == nil {
			t.Logger.Info("an operator resolved a branch", "txid", tx.ID, "branch", branch, "as", command.As)
		}
		return err
	})
}

// eachBranch is EachBranch on the current term.
func (c *Coordinator) eachBranch(ctx context.Context, ids []BranchID, act func(context.Context, *term, *txn.Transaction, int) error) ([]error, error) {
	t := c.current()
	if t == nil {
		return nil, ErrNotLeader
	}
	return t.EachBranch(ctx, ids, func(ctx context.Context, tx *txn.Transaction, branch int) error { return act(ctx, t, tx, branch) })
}

// Resolve logs an operator's statement of a branch's outcome, and returns the new state. The command is a
// txn.Resolve or wraps one. Delivery to that branch then stops (R10), and clients no longer wait for a call
// in flight. Errors are txn.ErrUndecided, txn.ErrResolved, txn.ErrSettled, [ErrChanged], [ErrBatchFirst] and those of [Log].
func (c *Coordinator) Resolve(ctx context.Context, command txn.Command) (*txn.Transaction, error) {
	t, ctx, done, err := leader.Enter(ctx, c.current())
	if err != nil {
		return nil, err
	}
	defer done()
	return t.resolve(ctx, command)
}
