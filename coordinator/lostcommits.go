package coordinator

import (
	"context"
	"errors"
	"fmt"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
)

// lostCommit is the evidence of a commit that a database does not have.
const lostCommit = "the database acknowledged the commit, but no longer has it"

// ErrUnverified is wrapped by the error for a full check of a participant's commits that has not finished.
var ErrUnverified = errors.New("cannot verify the commits")

// Verification is the result of such a check. Lost includes unresolved damage that was reported earlier.
type Verification struct {
	CommitCheck
	Intact  int
	Oldest  txn.Time // of the oldest txid that could be checked, or zero
	Horizon txn.Time // earlier txids were not checked
}

// Add includes the result for some other commits.
func (v *Verification) Add(other Verification) {
	v.Intact += other.Intact
	v.Lost += other.Lost
	v.Completed += other.Completed
	v.Unknown += other.Unknown
	v.Horizon = max(v.Horizon, other.Horizon)
	if v.Oldest == 0 || other.Oldest != 0 && other.Oldest < v.Oldest {
		v.Oldest = other.Oldest
	}
}

// CommitCheck counts what [Coordinator.CheckCommits] found.
type CommitCheck struct {
	Lost      int // now reported as damage
	Completed int // found prepared, and committed again
	Unknown   int // the participant no longer has proof either way
}

// CheckCommits asks a participant whether it still has the commits that it acknowledged for up to
// participants.MaxCheckedCommits transactions. It commits the branches that are only prepared, and
// records the missing ones as damage. After an error, the call can be repeated.
func (c *Coordinator) CheckCommits(ctx context.Context, participant string, txs []*txn.Transaction) (found CommitCheck, err error) {
	t, ctx, done, err := c.enterTerm(ctx)
	if err != nil {
		return found, err
	}
	defer done()
	q, ids := t.queueFor(participant), make([]BranchID, len(txs))
	for i, tx := range txs {
		ids[i] = BranchID{tx.ID, tx.Branch(participant)}
	}
	before, _ := t.view.Participant(participant)
	statuses, err := q.commitStatuses(ctx, ids)
	if err != nil {
		return found, err
	}
	if after, _ := t.view.Participant(participant); after.Revision != before.Revision {
		return found, errReopened // The answer may be from another marker table.
	}
	var lost []BranchID
	for i, id := range ids {
		switch statuses[i] {
		case participants.StatusCommitted:
		case participants.StatusAborted:
			lost = append(lost, id)
		case participants.StatusPrepared:
			switch err := q.commitAgain(ctx, txs[i], id.Branch); {
			case damageIn(err) != nil:
				lost = append(lost, id)
			case err != nil:
				return found, err
			default:
				found.Completed++
			}
		default:
			found.Unknown++
		}
	}
	found.Lost = len(lost)
	_, err = c.eachBranch(ctx, lost, reportLoss)
	return found, err
}

// CommitStatuses asks as CheckCommits does, but changes nothing. The error wraps errors.ErrUnsupported if the
// participant is not a participants.CommitChecker.
func (c *Coordinator) CommitStatuses(ctx context.Context, participant string, ids []BranchID) ([]participants.Status, error) {
	t, ctx, done, err := c.enterTerm(ctx)
	if err != nil {
		return nil, err
	}
	defer done()
	return t.queueFor(participant).commitStatuses(ctx, ids)
}

func (q *participantQueue) commitStatuses(ctx context.Context, ids []BranchID) (statuses []participants.Status, err error) {
	q.t.mu.Lock()
	b := q.branch(txn.TxID{}, 0, txn.Branch{})
	q.t.mu.Unlock()
	branches := make([]participants.Branch, len(ids))
	for i, id := range ids {
		b.TxID, b.Number = id.ID, id.Branch
		branches[i] = b
	}
	err = q.askDatabase(ctx, func(ctx context.Context, p participants.Participant) (err error) {
		checker, ok := p.(participants.CommitChecker)
		if !ok {
			return fmt.Errorf("the driver cannot look for lost commits: %w", errors.ErrUnsupported)
		}
		statuses, err = checker.CheckCommits(ctx, branches)
		return err
	})
	if err == nil && len(statuses) != len(branches) {
		err = fmt.Errorf("the driver returned %d statuses for %d branches", len(statuses), len(branches))
	}
	return statuses, err
}

// askDatabase makes a call that changes nothing. If that fails, it tries the other names that use the same marker
// table, so that one with a broken DSN does not stop the checks and reads of the whole database.
func (q *participantQueue) askDatabase(ctx context.Context, ask func(context.Context, participants.Participant) error) error {
	through := func(q *participantQueue) error {
		ctx, cancel := context.WithTimeout(ctx, q.t.cfg.DeliveryTimeout)
		defer cancel()
		return q.driver.call(ctx, func(p participants.Participant) error { return ask(ctx, p) })
	}
	err := through(q)
	if err == nil {
		return nil
	}
	own, _ := q.t.view.Participant(q.name)
	for _, other := range q.t.view.Participants() {
		if other.Name == own.Name || own.Database == "" || other.Database != own.Database || q.t.drivers.Scope(other) != q.t.drivers.Scope(own) {
			continue
		}
		failed := through(q.t.queueFor(other.Name))
		if now, _ := q.t.view.Participant(other.Name); failed == nil && now.Revision == other.Revision {
			return nil
		}
	}
	return err
}

// PrimaryState returns the highest state that some participants report for the primary that they share; see
// participants.PrimaryWitness. It does not wait beyond ctx, because a driver's call may be the caller, and
// opening another driver can wait for such calls.
func (c *Coordinator) PrimaryState(ctx context.Context, names []string, key string) (highest participants.PrimaryState) {
	states := make(chan participants.PrimaryState, len(names))
	for _, name := range names {
		t, ctx, done, err := c.enterTerm(ctx)
		if err != nil {
			return highest
		}
		go func() {
			defer done()
			state := participants.PrimaryUnreachable // also if the driver cannot be opened
			_ = t.queueFor(name).driver.call(ctx, func(p participants.Participant) error {
				if witness, ok := p.(participants.PrimaryWitness); ok {
					state = witness.PrimaryState(ctx, key)
				}
				return nil
			})
			states <- state
		}()
	}
	for range names {
		select {
		case state := <-states:
			highest = max(highest, state)
		case <-ctx.Done():
		}
	}
	return highest
}

func (q *participantQueue) commitAgain(ctx context.Context, tx *txn.Transaction, branch int) error {
	defer q.beginRepair()()
	_, b := q.storedDelivery(tx, branch)
	ctx, cancel := context.WithTimeout(ctx, q.t.cfg.DeliveryTimeout)
	defer cancel()
	return q.driver.call(ctx, func(p participants.Participant) error { return p.Commit(ctx, b) })
}

func reportLoss(ctx context.Context, t *term, tx *txn.Transaction, branch int) error {
	if _, err := t.propose(ctx, txn.ReportLoss{ID: tx.ID, Branch: branch}); err != nil {
		var busy *BusyError
		if errors.As(err, &busy) { // eachBranch would skip the branch, and the loss would go unreported
			return fmt.Errorf("%w: %w", ErrOutcomeUnknown, err)
		}
		return err
	}
	participant := tx.Branches[branch-1].Participant
	t.logger.Error("damaged transaction: a database has lost a commit", "txid", tx.ID, "participant", participant, "branch", branch)
	if report := t.cfg.OnDamage; report != nil {
		t.mu.Lock()
		defer t.mu.Unlock()
		report(Damage{tx.ID, participant, branch, txn.HeuristicAbort, lostCommit})
	}
	return nil
}
