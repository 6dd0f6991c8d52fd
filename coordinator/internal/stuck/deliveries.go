package stuck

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

// Delivery is a commit or an abort that the scheduler reports as stalled: it has failed, its
// participant is down or throttled, or it waits for a failed one with the same key.
type Delivery struct {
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

// Query selects stuck deliveries.
type Query struct {
	Participant string // empty for all
	// AfterParticipant and AfterID are those of the last delivery of the previous page.
	AfterParticipant string
	AfterID          txn.TxID
	Limit            int
	Match            func(Delivery) bool
}

// StuckDeliveries returns up to q.Limit stuck deliveries, ordered by participant and then by txid.
// The error is ErrNotLeader.
func (a API) StuckDeliveries(q Query) (page []Delivery, err error) {
	j := a()
	if j == nil {
		return nil, leader.ErrNotLeader
	}
	for _, r := range j.View.Participants() {
		name := r.Name
		if name < q.AfterParticipant || q.Participant != "" && name != q.Participant {
			continue
		}
		var after txn.TxID
		if name == q.AfterParticipant {
			after = q.AfterID
		}
		for more := true; more && len(page) < q.Limit; {
			ids := j.term.Stalled(name, after, q.Limit)
			more = len(ids) == q.Limit
			for _, after = range ids {
				if s, ok := j.describe(name, after); ok && len(page) < q.Limit && q.Match(s) {
					page = append(page, s)
				}
			}
		}
	}
	return page, nil
}

// describe describes a transaction's delivery to a participant, and reports whether it is stuck.
func (j *Job) describe(participant string, id txn.TxID) (s Delivery, stuck bool) {
	now := j.term.Delivery(participant, id)
	if s.Reason, s.inDoubt = string(now.Reason), j.inDoubt(now); now.Transaction == nil || !now.Stalled {
		return s, false
	}
	s.Transaction, s.Branch = now.Transaction, now.Transaction.Branch(participant)
	s.SetAside, s.Attempts, s.Next, s.OrderingKeys = now.SetAside, now.Attempts, now.NextAt, now.Keys
	switch behind := now.Behind; {
	case now.Reason == delivery.Database:
		s.LastError = now.whyWaiting()
	case behind != nil && now.Reason == delivery.Batch:
		s.LastError = "waits for its batch, " + behind.ID.String() + ": " + j.term.Delivery(participant, behind.ID).whyWaiting()
	case behind != nil && !now.Failing:
		s.LastError = "waits for an earlier message with the same key, in transaction " + behind.ID.String() +
			": " + j.term.Delivery(participant, behind.ID).whyWaiting()
	case now.LastError == "" && now.Participant.Failures >= delivery.DownAfter:
		s.LastError = now.Participant.LastError
	default:
		s.LastError = now.LastError
	}
	return s, true
}

// whyWaiting names the database that a delivery waits for, or else returns the delivery's last error.
func (s State) whyWaiting() string {
	for _, a := range s.Awaited {
		switch name := a.Branch.Participant; {
		case a.Branch.Resolved == txn.Abort:
			return fmt.Sprintf("waits for %s, whose branch was resolved as aborted: discard or resend this delivery", name)
		case !a.Owed:
			return fmt.Sprintf("waits for %s, which may have lost the commit: repair it and resolve its branch as committed, or resend or discard this delivery", name)
		case a.Stalled:
			return fmt.Sprintf("waits for %s to acknowledge the commit", name)
		}
	}
	return s.LastError
}

// Request is what a branch's delivery sends.
type Request struct {
	Delivery      // if Stuck is false, only Transaction, Branch and Reason are set
	Stuck    bool // false for a branch that has ended, with or without damage
	// Request is the driver's description. It is empty if the driver has none or cannot be opened.
	Request string
}

// DescribeDelivery returns the request of a branch of a decided transaction. It sends nothing, but
// may have to open the participant's driver. Errors are ErrNotLeader, txn.ErrUnknown,
// txn.ErrUndecided and txn.ErrNoSuchBranch.
func (a API) DescribeDelivery(ctx context.Context, id txn.BranchID) (Request, error) {
	j, ctx, done, err := leader.Enter(ctx, a())
	if err != nil {
		return Request{}, err
	}
	defer done()
	tx, err := j.DecidedBranch(id)
	if err != nil {
		return Request{}, err
	}
	var found Request
	stored := tx.Branches[id.Branch-1]
	if _, registered := j.View.Participant(stored.Participant); registered && (stored.Owed() || stored.Record != "" || stored.CheckResend() == nil) {
		found.Delivery, found.Stuck = j.describe(stored.Participant, id.ID)
		found.Request = j.describeRequest(ctx, tx, id.Branch)
	}
	found.Transaction, found.Branch = tx, id.Branch
	return found, nil
}

// describeTimeout bounds the wait for a driver to open. Without it the operator still gets the payload.
const describeTimeout = 2 * time.Second

func (j *Job) describeRequest(ctx context.Context, tx *txn.Transaction, branch int) (request string) {
	ctx, cancel := context.WithTimeout(ctx, describeTimeout)
	defer cancel()
	participant := tx.Branches[branch-1].Participant
	kind, b := j.term.Request(tx, branch)
	err := j.pool.Get(participant).Call(ctx, func(p participants.Participant) error {
		if describer, ok := p.(participants.Describer); ok {
			request = describer.Describe(kind, b)
		}
		return nil
	})
	if err != nil {
		j.Logger.Debug("cannot open a participant's driver to describe a delivery", "participant", participant, "error", err)
	}
	return request
}

// RetryDeliveries makes deliveries due immediately, and ends any pause of their participants. It does not
// wait for the attempts. skipped has an entry for each branch: nil, or why it was skipped.
func (a API) RetryDeliveries(ctx context.Context, ids []txn.BranchID) (skipped []error, err error) {
	return a.eachBranch(ctx, ids, func(_ context.Context, j *Job, tx *txn.Transaction, branch int) error {
		if stored := tx.Branches[branch-1]; !stored.Owed() {
			return notOwed(stored)
		}
		j.retryNow(tx.Branches[branch-1].Participant, tx.ID)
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

// retryNow makes a transaction's delivery due, whether the leader or an application makes it.
func (j *Job) retryNow(participant string, id txn.TxID) {
	j.xa.Retry(participant, id)
	j.term.RetryNow(participant, id)
}

var errNoRedirect = errors.New("only messages can be redirected")

// RedirectDeliveries changes the destination of waiting messages that are addressed to from, and retries them
// immediately. An empty from matches every destination. The redirect is replicated. skipped is as for
// RetryDeliveries. After an error, the call can be repeated.
func (a API) RedirectDeliveries(ctx context.Context, ids []txn.BranchID, from, to string) (skipped []error, err error) {
	return a.eachBranch(ctx, ids, func(ctx context.Context, j *Job, tx *txn.Transaction, branch int) error {
		stored := tx.Branches[branch-1]
		if !stored.Owed() {
			return notOwed(stored)
		}
		_, b := j.term.Request(tx, branch)
		err := j.pool.Get(stored.Participant).Call(ctx, func(p participants.Participant) error {
			if redirector, ok := p.(participants.Redirector); ok {
				return redirector.Redirect(b, from, to)
			}
			return errNoRedirect
		})
		if err == nil {
			j.Logger.Info("an operator redirected a delivery", "txid", tx.ID, "branch", branch, "from", from, "to", to)
			j.retryNow(stored.Participant, tx.ID)
		}
		return err
	})
}

// ResolveDeliveries is Resolve for many branches. With txn.Undecided, each branch is resolved as its
// transaction was decided. The caller writes the audit record. skipped is as for RetryDeliveries.
// After an error, some branches may be resolved; the call can be repeated.
func (a API) ResolveDeliveries(ctx context.Context, ids []txn.BranchID, as txn.Decision) (skipped []error, err error) {
	return a.eachBranch(ctx, ids, func(ctx context.Context, j *Job, tx *txn.Transaction, branch int) error {
		command := txn.Resolve{ID: tx.ID, Branch: branch, As: as}
		if as == txn.Undecided {
			command.As = tx.Decision()
		}
		_, err := j.resolve(ctx, command)
		if err == nil {
			j.Logger.Info("an operator resolved a branch", "txid", tx.ID, "branch", branch, "as", command.As)
		}
		return err
	})
}
