package grpcparticipant_test

import (
	"context"
	"errors"
	"time"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
)

// asyncCaller makes each call with Start, as the coordinator does. It cancels a call when its
// context is done, and falls back to a blocking call if Start declines.
type asyncCaller struct {
	participants.Participant
	participants.StatusReporter
}

func newAsyncCaller(p participants.Participant) participants.Participant {
	return asyncCaller{p, p.(participants.StatusReporter)}
}

// ending is how a call ended.
type ending struct {
	vote participants.Vote
	err  error
}

type endings chan ending

func (e endings) Ended(v participants.Vote, err error) { e <- ending{v, err} }

func (s asyncCaller) begin(ctx context.Context, kind txn.WorkKind, b participants.Branch) (ending, bool) {
	deadline, ok := ctx.Deadline()
	if !ok {
		deadline = time.Now().Add(time.Minute)
	}
	to := make(endings, 1)
	started, ok := s.Participant.(participants.Starter).Start(participants.Call{Kind: kind, Branch: b, Deadline: deadline}, to)
	if !ok {
		return ending{}, false
	}
	var e ending
	select {
	case e = <-to:
	case <-ctx.Done():
		if started.Cancel() {
			return ending{err: ctx.Err()}, true
		}
		e = <-to
	}
	return e, !errors.Is(e.err, participants.ErrNotStarted)
}

func (s asyncCaller) Prepare(ctx context.Context, b participants.Branch) (participants.Vote, error) {
	if e, ok := s.begin(ctx, txn.PrepareBranch, b); ok {
		return e.vote, e.err
	}
	return s.Participant.Prepare(ctx, b)
}

func (s asyncCaller) Commit(ctx context.Context, b participants.Branch) error {
	if e, ok := s.begin(ctx, txn.CommitBranch, b); ok {
		return e.err
	}
	return s.Participant.Commit(ctx, b)
}

func (s asyncCaller) Abort(ctx context.Context, b participants.Branch) error {
	if e, ok := s.begin(ctx, txn.AbortBranch, b); ok {
		return e.err
	}
	return s.Participant.Abort(ctx, b)
}
