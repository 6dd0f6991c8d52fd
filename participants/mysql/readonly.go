package mysql

import (
	"context"
	"errors"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/mysql/mysqlerr"
	"github.com/decree-tx/decree/participants/statements"
)

// errWrites means that a branch that looked read-only tried to write or lock rows.
var errWrites = errors.New("the branch is not read-only")

// readOnly runs a branch in a read-only transaction, which needs no marker row and no second phase.
func (p *participant) readOnly(ctx context.Context, w *work) (participants.Vote, error) {
	s, err := p.takeForBranch(ctx, w)
	if err != nil {
		return participants.Vote{}, err
	}
	var vote participants.Vote
	p.runBranch(ctx, s, w, func(ctx context.Context) { vote, err = p.read(ctx, s, w) })
	if _, over := s.exec(ctx, "ROLLBACK"); over != nil {
		s.close() // this rolls the transaction back
	}
	p.branchPool.put(s)
	if ctx.Err() != nil {
		return participants.Vote{}, ctx.Err()
	}
	if errors.Is(err, errOutdatedSession) || w.needsNewSession(err) {
		return p.readOnly(ctx, w)
	}
	if err == nil && vote.Kind == txn.VoteAbort {
		return p.voteNo(ctx, w, vote)
	}
	if !errors.Is(err, errFenced) {
		return vote, err
	}
	vote, known, err := p.knownVote(ctx, w)
	if err == nil && !known {
		err = errors.New("the marker tables changed while the branch was reading")
	}
	return vote, err
}

func (p *participant) read(ctx context.Context, s *session, w *work) (participants.Vote, error) {
	if refusal := w.checkMode(s.mode); refusal != nil {
		return participants.No("%v", refusal), nil
	}
	if refusal, err := p.bind(ctx, s, w); err != nil {
		return participants.Vote{}, err
	} else if w.needsNewSession(refusal) {
		return participants.Vote{}, errOutdatedSession
	} else if refusal != nil {
		vote := participants.No("%v", refusal)
		vote.Retry = mysqlerr.Retryable(refusal)
		return vote, nil
	}
	s.used, w.results = true, statements.Results{}
	// Inside the transaction, the guard would start the snapshot, or lock rows at SERIALIZABLE.
	row, err := s.row(ctx, p.sql.Guard+";\nSTART TRANSACTION READ ONLY", w.name.GID(), w.Cluster, w.Epoch, int64(w.TxID.Time()))
	if err != nil {
		return participants.Vote{}, err
	}
	var known, closed int64
	if err := row.scan(&known, &closed); err != nil {
		return participants.Vote{}, err
	}
	if known != 0 || closed != 0 {
		return participants.Vote{}, errFenced
	}
	for _, st := range w.statements {
		rows, err := p.count(ctx, s, w, st)
		refusal, err := classify(err)
		switch {
		case err != nil:
			return participants.Vote{}, err
		case mysqlerr.Number(refusal) == errReadOnlyTx:
			return participants.Vote{}, errWrites
		case w.needsNewSession(refusal):
			return participants.Vote{}, errOutdatedSession
		case isResultError(refusal):
		case refusal == nil:
			refusal = st.expect(rows)
		default:
			vote := participants.No("%s: %s", st, reasonOf(refusal))
			vote.Retry = isRetryable(refusal)
			return vote, nil
		}
		if refusal != nil {
			return participants.No("%v", refusal), nil
		}
	}
	return participants.ReadOnly().With(w.results.String()), nil
}
