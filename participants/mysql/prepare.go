package mysql

import (
	"cmp"
	"context"
	"encoding/hex"
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"time"

	"github.com/decree-tx/decree/fsm/async"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/mysql/mysqlerr"
	"github.com/decree-tx/decree/participants/sqldriver"
	"github.com/decree-tx/decree/participants/statements"
)

// Prepare implements participants.Participant.
func (p *participant) Prepare(ctx context.Context, b participants.Branch) (participants.Vote, error) {
	if err := p.servers.Paused(); err != nil {
		return participants.Vote{}, err
	}
	name, err := sqldriver.NameOf(b)
	if err != nil {
		return participants.No("%v", err), nil
	}
	e, err := p.branches.lock(ctx, name.GID())
	if err != nil {
		return participants.Vote{}, err
	}
	defer p.branches.unlock(name.GID(), e)
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	p.branches.interruptible(e, cancel)

	fence, err := p.fences.Admit(ctx, b)
	if err != nil {
		return participants.Vote{}, err
	}
	if p.stillHolds(ctx, e) {
		r := participants.Record{Status: participants.StatusPrepared, Digest: e.held.digest}
		vote, _, err := p.remembered(ctx, r, fence, branch{b, name})
		return vote, err
	}
	if fence.Expired(b.TxID) {
		// It never begins, but it may have begun.
		r, err := p.readRecord(ctx, name)
		if err != nil {
			return participants.Vote{}, err
		}
		vote, _, err := p.remembered(ctx, r, fence, branch{b, name})
		return vote, err
	}
	parsed, err := p.cfg.Parse(b.Payload)
	if err != nil {
		return participants.No("%v", err), nil
	}
	w, err := newWork(branch{b, name}, parsed)
	if err != nil {
		return participants.No("%v", err), nil
	}
	if tables := p.nontransactional.Load(); tables != nil {
		w.nontransactional = *tables
	}
	w.tracked = p.prepares.Begin(b)
	defer w.tracked.End()
	if w.reads {
		if vote, err := p.readOnly(ctx, w); !errors.Is(err, errWrites) {
			return vote, err
		}
	}
	return p.vote(ctx, e, w)
}

// work is what one branch is to do.
type work struct {
	branch
	statements       []statement
	reads            bool                   // all of it
	nontransactional nontransactionalTables // that it must not write to
	cleared          bool                   // it was seen not to
	counted          bool                   // its rows are counted here, to say what is wrong with them
	results          statements.Results     // of the try under way
	interrupted      atomic.Bool            // its caller has given up, and its statement is being interrupted
	tracked          *sqldriver.Prepare
}

func newWork(b branch, parsed []statements.Statement) (*work, error) {
	w := &work{branch: b, reads: true}
	for _, s := range parsed {
		c, err := compile(s.SQL)
		if err != nil {
			return nil, fmt.Errorf("%s: %w", s, err)
		}
		text, args, err := c.text(s.Args)
		if err != nil {
			return nil, fmt.Errorf("%s: %w", s, err)
		}
		w.statements = append(w.statements, statement{Statement: s, compiled: c, text: text, args: args})
		w.reads = w.reads && c.reads
	}
	return w, nil
}

// fits refuses a branch whose statements the session would read in another way.
func (w *work) fits(mode string) error {
	for _, st := range w.statements {
		if err := st.fits(mode); err != nil {
			return fmt.Errorf("%s: %w", st, err)
		}
	}
	return nil
}

// takenPause is between two looks at a branch that somebody else is preparing.
const takenPause = 20 * time.Millisecond

// vote prepares a branch that this instance does not hold. It is the branch's
// turn.
func (p *participant) vote(ctx context.Context, e *entry, w *work) (participants.Vote, error) {
	for {
		vote, err := p.try(ctx, e, w)
		switch {
		case errors.Is(err, errCleared):
			w.cleared = true
			continue
		case errors.Is(err, errMiscounted):
			w.counted = true
			continue
		case !errors.Is(err, errTaken):
			return vote, err
		}
		// The server knows the branch's id. Where nobody has prepared it, somebody is
		// about to, or about to give up.
		vote, known, err := p.knownVote(ctx, w)
		if err != nil || known {
			return vote, err
		}
		if !async.Sleep(ctx, takenPause) {
			return participants.Vote{}, fmt.Errorf("another session is working on the branch: %w", ctx.Err())
		}
	}
}

// errTaken says that the server knows the branch's id already.
var errTaken = errors.New("the branch's XID is already in use")

// errCleared says that a branch was rolled back for what it had not done.
var errCleared = errors.New("the branch did not write to a non-transactional table")

// errMiscounted says that a branch was rolled back because a statement has not touched
// the rows that it was expected to.
var errMiscounted = errors.New("a statement touched an unexpected number of rows")

// try prepares a branch on a session of its own.
func (p *participant) try(ctx context.Context, e *entry, w *work) (participants.Vote, error) {
	if p.branchPool.full() {
		p.dropEnded(ctx)
	}
	s, err := p.takeForBranch(ctx, w)
	if err != nil {
		return participants.Vote{}, err
	}
	var refusal error
	p.runBranch(ctx, s, w, func(ctx context.Context) { refusal, err = p.stage(ctx, s, w) })
	if err == nil && !s.current() {
		err = errFailedOver // the new primary may not have the branch
	}
	switch {
	case ctx.Err() != nil && (err != nil || refusal != nil || s.dead):
		p.abandon(s, w)
		p.branchPool.put(s)
		return participants.Vote{}, ctx.Err()
	case err != nil:
		// What the server does with it now is not known, so neither is the vote.
		s.close()
		p.branchPool.put(s)
		return participants.Vote{}, err
	case refusal != nil:
		return p.refuse(ctx, s, w, refusal)
	}
	unreplicated := w.interrupted.Load() && s.server.killEndsSemiSync
	p.keep(e, s, w.Digest)
	if unreplicated {
		return participants.Vote{}, ctx.Err() // a repeated prepare waits for the replicas
	}
	return participants.Yes().With(w.results.String()), nil
}

// stage does a branch's work and prepares it, in one trip where nothing has to be read in
// between. A refusal is the server's, or a row count that was not as expected. The error is
// of the connection.
//
// The server's answer to XA PREPARE is the promise. A crash just before it leaves
// a branch that the abort, or the orphan scan, rolls back; one just after it
// leaves a branch that waits for its decision on the disk.
func (p *participant) stage(ctx context.Context, s *session, w *work) (refusal, err error) {
	if refusal := w.fits(s.mode); refusal != nil {
		return refusal, nil
	}
	badArgument, err := p.bind(ctx, s, w)
	if err != nil {
		return nil, err
	}
	for _, st := range w.statements {
		if badArgument != nil {
			break
		}
		if table, err := w.nontransactional.changedBy(ctx, s, st.compiled, st.text, st.args...); err != nil {
			return classify(err)
		} else if table != nil {
			return fmt.Errorf("%s: %w", st, table), nil
		}
	}
	s.used, s.ranBranch, w.results = true, true, statements.Results{}
	b := batch{session: s, counts: !w.counted}
	b.add(nil, "XA START "+w.name.XID().String())
	b.add(nil, p.sql.InsertOpen, w.name.GID(), hex.EncodeToString(w.Digest[:]), s.owner.String(), w.Cluster, w.Epoch, int64(w.TxID.Time()))
	if badArgument != nil { // another leader may have accepted it, and then its vote stands
		refusal, err := b.send(ctx)
		return cmp.Or(refusal, badArgument), err
	}
	for _, st := range w.statements {
		if refusal, err := p.run(ctx, &b, w, st); refusal != nil || err != nil {
			return refusal, err
		}
	}
	if w.interrupted.Load() { // an interrupted SLEEP returns a value instead of failing
		return context.Canceled, nil
	}
	p.keepResult(&b, w)
	if len(w.nontransactional) > 0 && !w.cleared {
		b.checkNontransactional()
	}
	b.add(nil, "XA END "+w.name.XID().String())
	if w.counted {
		if refusal, err := b.send(ctx); refusal != nil || err != nil {
			return refusal, err
		}
	}
	b.add(nil, "XA PREPARE "+w.name.XID().String())
	return b.send(ctx)
}

// errFenced says that the database has heard of a later epoch or horizon.
var errFenced = errors.New("the branch is fenced")

// refuse undoes a branch that the server, or an expectation, has refused, gives its
// session back, and says why. After most errors the transaction lives on and could
// even be prepared (1062, 1205); after a deadlock it is over, and XA END fails.
func (p *participant) refuse(ctx context.Context, s *session, w *work, refusal error) (participants.Vote, error) {
	number := mysqlerr.Number(refusal)
	taken, stays := number == errDuplicateXID && !begun(ctx, s, w), false
	if !taken {
		stays = p.undo(ctx, s, w.name.XID().String())
	}
	p.branchPool.put(s)
	switch {
	case taken:
		return participants.Vote{}, errTaken
	case !w.counted && miscounted(refusal) && !stays:
		return participants.Vote{}, errMiscounted
	case suspectsNontransactional(refusal) && !stays:
		return participants.Vote{}, errCleared
	case suspectsNontransactional(refusal):
		refusal = errLeftBehind
	case stays:
		refusal = fmt.Errorf("%w; and %w", refusal, errLeftBehind)
	}
	if number == errNull || number == errDuplicateKey || number == mysqlerr.LockWaitTimeout {
		// It may be the fence, or another row of the branch, that stood in the way.
		vote, known, err := p.knownVote(ctx, w)
		if err != nil || known {
			return vote, err
		}
	}
	reason := w.failedStatement(refusal) + reasonOf(refusal)
	if own := signalled(refusal); own != "" { // it comes first, to be kept whole
		reason = fmt.Sprintf("%s (%serror %d)", own, w.failedStatement(refusal), number)
	} else if number == mysqlerr.LockWaitTimeout {
		reason = fmt.Sprintf("%s%s (lock_timeout %s)", p.listing(ctx).LockTimeoutHint(w.Cluster), reason, time.Duration(p.cfg.LockTimeout))
	}
	vote := participants.No("%s", reason)
	vote.Retry = mysqlerr.Retryable(refusal) && !stays
	return p.voteNo(ctx, w, vote)
}

// begun reports whether the branch's transaction is open on the session: then it
// is not XA START that has failed with 1440, but a procedure that signals what it
// likes. A session is never given back in the middle of a branch.
func begun(ctx context.Context, s *session, w *work) bool {
	_, err := s.exec(ctx, "XA END "+w.name.XID().String())
	return err == nil
}

// failedStatement names the statement that the server has refused, where it can only be
// one.
func (w *work) failedStatement(refusal error) string {
	if mysqlerr.Number(refusal) == 0 || len(w.statements) != 1 {
		return ""
	}
	return w.statements[0].String() + ": "
}

// undo rolls a transaction back that was not prepared, and reports whether
// something of it stays. Where that fails, the session's end does it.
//
// Where the server has done so by itself the id is free, and a copy of the branch may
// have been prepared under it by now: that is not this session's to end.
func (p *participant) undo(ctx context.Context, s *session, xid string) (stays bool) {
	if _, err := s.exec(ctx, "XA END "+xid); s.dead || mysqlerr.Number(err) == errXAState && strings.Contains(err.Error(), "NON-EXISTING") {
		return false
	}
	warnings, err := s.query(ctx, "XA ROLLBACK "+xid+";\nSHOW WARNINGS")
	if err != nil && mysqlerr.Number(err) != mysqlerr.XARolledBack {
		s.close()
	}
	return err == nil && s.leftBehind(ctx, warnings)
}

// voteNo makes a no the answer for ever: prepared again, the branch might be
// done by now, and has been promised not to be (rule R8).
func (p *participant) voteNo(ctx context.Context, w *work, no participants.Vote) (participants.Vote, error) {
	no, reason := sqldriver.Refused(no)
	err := p.insertTombstone(ctx, w.name, reason)
	switch mysqlerr.Number(err) {
	case mysqlerr.LockWaitTimeout:
		return participants.Vote{}, fmt.Errorf("the branch was refused (%s), but a backup or another session has locked its marker row", no.Reason)
	case errDuplicateKey, mysqlerr.LockNoWait:
		return participants.Vote{}, fmt.Errorf("the branch was refused (%s), but another session has written its marker row", no.Reason)
	}
	if err != nil {
		return participants.Vote{}, fmt.Errorf("the branch was refused (%s), but recording the refusal failed: %w", no.Reason, err)
	}
	return no, nil
}

// knownVote answers a branch by what the database says of it and of its cluster.
// Not known means that it says nothing.
func (p *participant) knownVote(ctx context.Context, w *work) (vote participants.Vote, known bool, err error) {
	stored, err := p.readFence(ctx, w.Cluster)
	if err != nil {
		return participants.Vote{}, false, err
	}
	fence := p.fences.Learn(w.Cluster, stored)
	if _, err := fence.Admit(w.Branch); err != nil {
		return participants.Vote{}, false, err
	}
	r, err := p.readRecord(ctx, w.name)
	if err != nil {
		return participants.Vote{}, false, err
	}
	return p.remembered(ctx, r, fence, w.branch)
}
