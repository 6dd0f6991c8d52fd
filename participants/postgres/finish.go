package postgres

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/marker"
	"github.com/decree-tx/decree/participants/postgres/pgerr"
	"github.com/decree-tx/decree/participants/sqldriver"
)

// Commit implements participants.Participant.
func (p *participant) Commit(ctx context.Context, b participants.Branch) error {
	return p.deliver(ctx, "commit", b, p.tryCommit)
}

// Abort implements participants.Participant.
func (p *participant) Abort(ctx context.Context, b participants.Branch) error {
	graceEnd := sqldriver.GraceEnd(ctx)
	return p.deliver(ctx, "abort", b, func(ctx context.Context, s *session, b branch) (bool, error) {
		if time.Now().Before(graceEnd) {
			return p.tryAbort(ctx, s, b, p.sql.EndOwn)
		}
		return p.tryAbort(ctx, s, b, p.sql.End)
	})
}

// deliver calls try until the branch has finished, an error or heuristic outcome occurs, or ctx is done.
func (p *participant) deliver(ctx context.Context, what string, b participants.Branch, try func(context.Context, *session, branch) (bool, error)) error {
	name, err := sqldriver.NameOf(b)
	if err != nil {
		return fmt.Errorf("%s %s: %w", what, b.Name(), err)
	}
	p.share.Touch()
	if err := p.admitDecision(ctx, branch{b, name}); err != nil {
		return fmt.Errorf("%s %s: %w", what, b.Name(), err)
	}
	for retry := newBackoff(); ; {
		done := false
		err := p.withSession(ctx, func(s *session) (err error) {
			done, err = try(ctx, s, branch{b, name})
			return err
		})
		var damage *participants.Heuristic
		if errors.As(err, &damage) || done && err == nil {
			_, _ = p.fences.Admit(ctx, b) // The next call tries again. Until then, no row before the new horizon is deleted.
		}
		switch {
		case damage != nil:
			return damage
		case err != nil:
			if ctx.Err() != nil {
				p.suspectStandbys()
			}
			return fmt.Errorf("%s %s: %w", what, b.Name(), explainFinish(name.GID(), err))
		case done:
			select {
			case p.slotFreed <- struct{}{}:
			default:
			}
			return nil
		case !retry.Wait(ctx):
			return fmt.Errorf("%s %s: another session is working on the branch: %w", what, b.Name(), context.Cause(ctx))
		}
	}
}

func (s *session) commitPrepared(ctx context.Context, gid string) (tag string, err error) {
	if tag, err = s.command(ctx, "COMMIT PREPARED '"+gid+"'"); pgerr.Code(err) == permissionDenied {
		return s.finishAsOwner(ctx, "COMMIT PREPARED", gid)
	}
	return tag, err
}

// tryCommit makes one attempt to commit. It returns false and no error if the caller should try again shortly.
func (p *participant) tryCommit(ctx context.Context, s *session, b branch) (bool, error) {
	s.unreplicated = false
	tag, err := s.commitPrepared(ctx, b.name.GID())
	switch {
	case err == nil && tag == "COMMIT PREPARED":
		if s.unreplicated {
			err = p.awaitStandbys(ctx, s, b.Cluster)
		}
		return err == nil, err
	case err == nil:
		return false, fmt.Errorf("unexpected response to commit: %.40q", tag)
	case !notPrepared(err):
		return false, err
	}
	if applies, done, err := p.commitWithoutMarker(ctx, s, b); applies || err != nil {
		return done, err
	}
	// The branch is not prepared. If a tombstone can be written, there is no marker row, so the branch did not
	// commit. The tombstone also blocks any prepare that is still in flight, so the reported outcome is final.
	rec, damage := participants.Record{}.Commit(participants.Fence{}, b.Branch)
	written, err := p.writeTombstone(ctx, s, b, rec.Reason)
	switch {
	case err != nil:
		return false, err
	case written:
		return false, damage
	}
	seen, ended, err := p.readOutcome(ctx, s, b)
	if err != nil || !ended {
		return false, err
	}
	if _, damage := seen.row.Commit(seen.fence, b.Branch); damage != nil {
		return false, damage
	}
	return true, p.awaitStandbys(ctx, s, b.Cluster)
}

// tryAbort makes one attempt to abort. It returns false and no error if the caller should try again shortly.
// end is the SQL that terminates a session that is still running the branch.
//
// Even a branch that was rolled back needs a tombstone, because a duplicate of its prepare may be in flight.
func (p *participant) tryAbort(ctx context.Context, s *session, b branch, end string) (bool, error) {
	batch := s.batch(ctx)
	batch.execOnce("ROLLBACK PREPARED '" + b.name.GID() + "'")
	batch.endPart()
	batch.exec(p.sql.Tombstone, tombstoneArgs(b, nil)...)
	batch.endPart()
	batch.query(p.sql.Look, b.name.GID(), b.Cluster) // the branch may have voted no, which left a tombstone
	responses, err := batch.send()
	if err != nil {
		return false, err
	}
	if pgerr.Code(responses[0].err) == permissionDenied {
		if _, err := s.finishAsOwner(ctx, "ROLLBACK PREPARED", b.name.GID()); !notPrepared(err) {
			return false, err
		}
		return false, nil // the next try writes the tombstone
	}
	if err := responses[0].err; err != nil && !notPrepared(err) {
		return false, err
	}
	if written, err := tombstoneWritten(responses[1]); written || err != nil {
		return written, err
	}
	if look := responses[2]; look.err == nil && len(look.rows) == 1 && look.rows[0].text(0) == marker.Aborted {
		return true, nil
	}
	seen, ended, err := p.readOutcome(ctx, s, b)
	switch {
	case err != nil:
		return false, err
	case !ended && seen.worker:
		// A prepare is still running. It could wait for locks for a long time, and would then have to be rolled
		// back anyway.
		return false, explainKill(s.terminate(ctx, end, b.name.PostgresLock()))
	case !ended:
		return false, nil
	}
	_, damage := seen.row.Abort(seen.fence, b.Branch)
	return damage == nil, damage
}

// terminate runs a query that terminates other sessions. A session that has changed its role must
// switch back to its login role to signal that login's other sessions.
func (s *session) terminate(ctx context.Context, end string, args ...any) error {
	_, err := s.query(ctx, end, args...)
	if pgerr.Code(err) != permissionDenied || s.role == "none" {
		return err
	}
	batch := s.batch(ctx)
	batch.exec(`SELECT set_config('role', 'none', true)`)
	batch.query(end, args...)
	responses, err := batch.send()
	if err != nil {
		return err
	}
	return responses[1].err
}

// writeTombstone reports whether it wrote a tombstone. It does not if the branch already has a row, another
// session holds the branch, or the fence rejects the call.
func (p *participant) writeTombstone(ctx context.Context, s *session, b branch, reason string) (bool, error) {
	a, err := s.query(ctx, p.sql.Tombstone, tombstoneArgs(b, reason)...)
	a.err = err
	return tombstoneWritten(a)
}

func tombstoneArgs(b branch, reason any) []any {
	return []any{b.name.GID(), reason, b.name.PostgresLock(), b.Cluster, int64(b.Epoch), int64(b.TxID.Time())}
}

func tombstoneWritten(a response) (bool, error) {
	if pgerr.Code(a.err) == pgerr.LockNotAvailable {
		return false, nil // Another session has an uncommitted row, which it inserted without the advisory lock.
	}
	return a.err == nil && a.tag.RowsAffected() == 1, a.err
}

// readOutcome reads the state of a branch that could be neither finished nor given a tombstone. It returns
// false if the outcome is not visible yet.
func (p *participant) readOutcome(ctx context.Context, s *session, b branch) (branchState, bool, error) {
	seen, err := p.readState(ctx, s, b)
	if err != nil {
		return seen, false, err
	}
	if _, err := seen.fence.Admit(b.Branch); err != nil {
		return seen, false, err
	}
	if seen.row.Status != participants.StatusUnknown {
		return seen, true, nil
	}
	// A branch older than the horizon needs no tombstone, because the fence rejects its prepares.
	return seen, !seen.prepared && !seen.held && seen.fence.Expired(b.TxID), nil
}

// notPrepared reports whether err means that the gid is not prepared, or that another session is finishing it.
func notPrepared(err error) bool {
	code := pgerr.Code(err)
	return code == undefinedObject || code == wrongObjectState
}

// explainKill adds advice if the role lacks the privilege to terminate a session.
func explainKill(err error) error {
	if pgerr.Code(err) == permissionDenied {
		return fmt.Errorf("a session of another role is working on the branch, and this role cannot terminate it: GRANT pg_signal_backend TO this role, or wait: %w", err)
	}
	return err
}
