package mysql

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants/marker"
	"github.com/decree-tx/decree/participants/mysql/mysqlerr"
)

// How a prepared branch is ended. Where this instance prepared it that takes one trip,
// whose answer is certain: on MariaDB on the branch's own session, on MySQL on another.

// heldBranch is a branch that this instance has prepared, or has found detached.
type heldBranch struct {
	// session is the one that the server has attached the branch to; nil where it
	// attaches none, and anybody may have ended the branch.
	session *session
	digest  txn.Digest
	since   time.Time
	// foreign means that someone else prepared the branch, so only its row proves a commit.
	foreign bool
}

func foreignBranch() *heldBranch { return &heldBranch{since: time.Now(), foreign: true} }

// over reports whether there is no use any more in remembering the branch.
func (h *heldBranch) over(ctx context.Context, now time.Time) bool {
	if h.session == nil {
		return now.Sub(h.since) > heldFor
	}
	return !h.session.alive(ctx)
}

// keep notes that a branch is prepared. Its session goes back to the pool, unless the
// server has attached the branch to it.
func (p *participant) keep(e *entry, s *session, digest txn.Digest) {
	e.held = &heldBranch{digest: digest, since: time.Now()}
	if s.server.detaches {
		p.branchPool.put(s)
		return
	}
	e.held.session = s
}

// stillHolds reports whether it is certain that the branch is prepared: while the session
// lives that it is attached to, nobody else can end it. Without one, only the database
// knows.
func (p *participant) stillHolds(ctx context.Context, e *entry) bool {
	if e.held == nil || e.held.session == nil {
		return false
	}
	s := e.held.session
	if s.ping(ctx) == nil {
		return true
	}
	s.close()
	e.held = nil
	p.branchPool.put(s)
	return false
}

// endHeld ends the entry's heldBranch. False without an error means
// that this cannot be done any more.
func (d *delivery) endHeld(ctx context.Context, verb string) (done bool, err error) {
	s := d.entry.held.session
	attached := s != nil
	if !attached {
		var pool *pool
		if s, pool, err = d.takeToEnd(ctx); err != nil {
			return false, err
		}
		defer pool.put(s)
	}
	end, proven := s.server.guard+verb+d.name.XID().String(), true
	switch {
	case attached && !s.alive(ctx):
		s.close()
	case d.entry.held.foreign:
		var after branchState
		after, err = d.readRow(ctx, s, end+";\n", d.name)
		proven = after.state == marker.Prepared
	default:
		_, err = s.exec(ctx, end)
	}
	switch number := mysqlerr.Number(err); {
	case !s.current():
		// What the previous primary did no longer counts. The row on the new one decides.
		s.close()
	case !s.dead && err == nil:
		done = proven
	case attached && s.misdirected:
		// The branch stays prepared without its session, and the next attempt reconnects.
		s.close()
	case !s.dead && number != errUnknownXID && number != errXAState && number != mysqlerr.XARolledBack:
		return false, fmt.Errorf("%s: %w", verb, readOnlyOr(err)) // it is as it was: a read-only server, a lock
	case attached:
		// The session's end detaches what may be left of the branch.
		s.close()
	}
	d.entry.held = nil
	if attached {
		d.branchPool.put(s)
	}
	return done, nil
}

// takeToEnd lends a session to end a branch on. Branches may wait for the locks of those
// that are to end, so these never wait for the sessions of branches.
//
// The session has never run a branch, because that could crash MySQL. XA RECOVER keeps a reference
// to the transaction object of each session that was inside an XA transaction when it began. If
// such a session is ending a detached branch when XA RECOVER finishes, the server frees the object
// while the session still uses it (transaction_free_hash in sql/xa/transaction_cache.cc).
func (p *participant) takeToEnd(ctx context.Context) (*session, *pool, error) {
	if !p.pool.hasSpare() {
		if s, err := p.branchPool.takeBranchless(ctx); err == nil {
			return s, p.branchPool, nil
		}
	}
	s, err := p.pool.take(ctx)
	return s, p.pool, err
}

// readOnlyOr is the error of the end of a branch, in words where it is that of the guard.
func readOnlyOr(err error) error {
	if mysqlerr.Number(err) == errWrongValue {
		return errReadOnly
	}
	return err
}

// endElsewhere ends a branch of which it is not certain that its prepare is over.
//
// XA COMMIT and XA ROLLBACK may answer OK here and have ended nothing, where the session
// that prepared the branch is not quite gone. So that is made certain first, and the
// caller believes the row alone.
func (d *delivery) endElsewhere(ctx context.Context, verb string, seen branchState) error {
	if err := d.release(ctx, d.name, seen.owner); err != nil {
		return err
	}
	err := d.withSession(ctx, func(s *session) error {
		_, err := s.exec(ctx, s.server.guard+verb+d.name.XID().String())
		return err
	})
	switch mysqlerr.Number(err) {
	case errUnknownXID, mysqlerr.XARolledBack:
		return d.explainMissing(ctx, seen)
	}
	if err != nil {
		return fmt.Errorf("%s: %w", verb, readOnlyOr(err))
	}
	return nil
}

// errLost is the mark of a fault of the server's (DESIGN.md): somebody has tried
// to end the branch at a moment at which the server forgets it and keeps its
// locks.
var errLost = errors.New("the server still holds the prepared branch but has lost its XID: restart the database server to make it visible again")

// explainMissing judges a branch that the server does not know by its id though its row
// was just seen: the row went with it, or the server has lost it.
func (d *delivery) explainMissing(ctx context.Context, before branchState) error {
	seen, err := d.readState(ctx, d.name)
	if err != nil || !seen.known || seen.visible || seen.owner != before.owner {
		return err
	}
	listed, err := d.isPrepared(ctx, d.name)
	if err != nil || listed {
		return err
	}
	// A rollback of many rows takes its time, too.
	return fmt.Errorf("%w (unless the branch is being rolled back right now)", errLost)
}

// dropEnded forgets the branches that somebody else has ended, or will. On MariaDB that
// makes room in the pool for others.
func (p *participant) dropEnded(ctx context.Context) {
	for _, s := range p.branches.takeEnded(ctx, time.Now()) {
		s.close()
		p.branchPool.put(s)
	}
}
