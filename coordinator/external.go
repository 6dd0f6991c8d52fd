package coordinator

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"

	"github.com/decree-tx/decree/coordinator/internal/leader"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
)

// This file confirms the votes of external branches, which applications run themselves.

// branchAt returns the queue of a branch's participant, and the branch in the form that drivers take.
func (t *term) branchAt(id txn.TxID, branches []txn.Branch, number int) (*participantQueue, participants.Branch) {
	t.mu.Lock()
	defer t.mu.Unlock()
	q := t.queue(branches[number-1].Participant)
	return q, q.branch(id, number, branches[number-1])
}

// checkJoinable rejects a joined branch whose vote the leader could not get from its participant.
func (t *term) checkJoinable(participant string) error {
	r, _ := t.View.Participant(participant)
	if _, ok := t.Drivers[r.Driver].(participants.SQLDriver); !ok {
		return fmt.Errorf("%w: a service that joins can run its own branch only in a SQL database, and %q is not one", ErrInvalid, participant)
	}
	return nil
}

// withJoined returns a copy of a client's votes with a yes vote, still to be confirmed, for each joined
// branch that has none.
func withJoined(tx *txn.Transaction, votes []txn.BranchVote) []txn.BranchVote {
	votes = slices.Clone(votes)
	for i, b := range tx.Branches {
		if b.Joined && !slices.ContainsFunc(votes, func(v txn.BranchVote) bool { return v.Branch == i+1 }) {
			votes = append(votes, txn.BranchVote{Branch: i + 1, Vote: txn.VoteCommit})
		}
	}
	return votes
}

// confirmVotes asks the participants, in parallel, whether the branches that vote yes are prepared. It
// returns the reason to abort, if there is one. After an error, the votes are neither confirmed nor refuted.
func (t *term) confirmVotes(ctx context.Context, tx *txn.Transaction, votes []txn.BranchVote) (txn.Reason, error) {
	size := 0
	for _, r := range tx.Results() {
		size += len(r.Result)
	}
	var yes []int
	for _, v := range votes {
		if v.Vote == txn.VoteAbort || v.Branch < 1 || v.Branch > len(tx.Branches) || !tx.Branches[v.Branch-1].External {
			return txn.Reason{}, nil // the state machine aborts the transaction or rejects the votes
		}
		if size += len(v.Result); size > txn.MaxResults {
			return txn.Reason{}, fmt.Errorf("%w: the results exceed the limit of %d bytes", ErrTooLarge, txn.MaxResults)
		}
		if v.Vote == txn.VoteCommit {
			yes = append(yes, v.Branch)
		}
	}
	return t.checkPrepared(ctx, tx.ID, tx.Branches, yes, func(ctx context.Context, p participants.Participant, b participants.Branch) (participants.Vote, error) {
		if confirmer, ok := p.(participants.Confirmer); ok {
			return confirmer.ConfirmPrepared(ctx, b)
		}
		if tx.Branches[b.Number-1].Joined {
			return participants.No("the participant cannot confirm that the joined branch is prepared"), nil
		}
		return participants.Yes(), nil // the application's vote is trusted
	})
}

// preparedCheck asks a participant about a branch that has voted yes.
type preparedCheck func(context.Context, participants.Participant, participants.Branch) (participants.Vote, error)

// checkPrepared runs a check for the branches with the given numbers, in parallel. It returns the reason to abort,
// if there is one. It returns an error only if ctx or the term has ended.
func (t *term) checkPrepared(ctx context.Context, id txn.TxID, branches []txn.Branch, numbers []int, check preparedCheck) (txn.Reason, error) {
	ctx, done, err := t.Enter(ctx)
	if err != nil {
		return txn.Reason{}, err
	}
	defer done()
	timed, cancel := context.WithTimeoutCause(ctx, t.DeliveryTimeout, t.timeoutErrorFor(txn.CommitBranch))
	defer cancel()
	reasons := make([]txn.Reason, len(numbers))
	var calls sync.WaitGroup
	for i, number := range numbers {
		q, b := t.branchAt(id, branches, number)
		calls.Add(1)
		t.startOnWorker(func() {
			defer calls.Done()
			reasons[i] = q.checkPrepared(timed, b, check)
		})
	}
	calls.Wait()
	if ctx.Err() != nil || t.Ctx.Err() != nil {
		return txn.Reason{}, errors.Join(ErrOutcomeUnknown, context.Cause(ctx))
	}
	for _, why := range reasons {
		if why.Code != txn.ReasonNone {
			return why, nil
		}
	}
	return txn.Reason{}, nil
}

// startOnWorker starts f on a goroutine whose stack has already grown, if there is one. The caller must wait for f.
func (t *term) startOnWorker(f taskFunc) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.ended { // The pool may be closed.
		go f()
		return
	}
	t.workers.Start(f)
}

// taskFunc adapts a function to async.Task.
type taskFunc func()

func (f taskFunc) Run() { f() }

// checkPrepared returns a reason to abort unless the check votes yes.
func (q *participantQueue) checkPrepared(ctx context.Context, b participants.Branch, check preparedCheck) txn.Reason {
	var vote participants.Vote
	err := q.use(ctx, func(p participants.Participant) (err error) {
		vote, err = check(ctx, p, b)
		return err
	}, b)
	switch {
	case err != nil:
		return prepareFailedReason(b.TxID, b.Number, explainTimeout(ctx, err))
	case vote.Kind != txn.VoteCommit:
		return txn.Reason{Code: txn.ReasonVote, Branch: b.Number, Detail: leader.TruncateDetail(vote.Reason), Retry: vote.Retry}
	}
	return txn.Reason{}
}
