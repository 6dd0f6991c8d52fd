package mysql

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/decree-tx/decree/fsm/support/async"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/marker"
	"github.com/decree-tx/decree/participants/mysql/mysqlerr"
	"github.com/decree-tx/decree/participants/sqldriver"
)

// A branch that this driver instance prepared is ended in one round trip (see attached.go). For any
// other branch, the driver reads the marker row, ends the branch if it is prepared, and reads the
// row again. Only the row counts as proof of the outcome.

// maxTries limits the attempts of one call while the branch's state keeps changing. After that the
// call fails, and the coordinator retries it later.
const maxTries = 8

// Commit implements participants.Participant.
func (p *participant) Commit(ctx context.Context, b participants.Branch) error {
	ctx = allowUnidentified(ctx, true)
	d, err := p.newDelivery(ctx, b)
	if errors.Is(err, errInvalidName) {
		return &participants.Heuristic{Receipt: txn.HeuristicAbort, Detail: err.Error()}
	}
	if err != nil {
		return err
	}
	defer d.done()
	if d.entry.held != nil {
		if done, err := d.endHeld(ctx, "XA COMMIT "); done || err != nil {
			return err
		}
	}
	return d.repeat(ctx, d.tryCommit)
}

// Abort implements participants.Participant.
func (p *participant) Abort(ctx context.Context, b participants.Branch) error {
	if name, err := sqldriver.NameOf(b); err == nil {
		p.branches.interrupt(name.GID())
	}
	ctx = allowUnidentified(ctx, true)
	d, err := p.newDelivery(ctx, b)
	if errors.Is(err, errInvalidName) {
		return nil // its prepare is refused for the same reason
	}
	if err != nil {
		return err
	}
	defer d.done()
	if d.entry.held != nil {
		if _, err := d.endHeld(ctx, "XA ROLLBACK "); err != nil {
			return err
		}
		// The tombstone still has to be written.
	}
	return d.repeat(ctx, d.tryAbort)
}

// delivery is a decided branch, locked for one call.
type delivery struct {
	*participant
	branch
	fence participants.Fence
	entry *entry
}

func (p *participant) newDelivery(ctx context.Context, b participants.Branch) (*delivery, error) {
	name, err := sqldriver.NameOf(b)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", errInvalidName, err)
	}
	d := &delivery{participant: p, branch: branch{b, name}}
	if d.entry, err = p.branches.lock(ctx, name.GID()); err != nil {
		return nil, err
	}
	p.share.Touch()
	if d.fence, err = p.fences.Admit(ctx, b); err != nil {
		d.done()
		return nil, err
	}
	return d, nil
}

func (d *delivery) done() { d.branches.unlock(d.name.GID(), d.entry) }

// repeat calls try until the outcome is settled or try fails, at most maxTries times.
func (d *delivery) repeat(ctx context.Context, try func(context.Context) (settled bool, err error)) error {
	for range maxTries {
		if settled, err := try(ctx); settled || err != nil {
			return err
		}
	}
	return errors.New("the branch's state keeps changing, or a backup has locked the marker table")
}

// tryCommit reads the branch's state and takes one step towards committing it.
func (d *delivery) tryCommit(ctx context.Context) (settled bool, err error) {
	seen, err := d.readPrepared(ctx, d.name)
	if err != nil {
		return false, err
	}
	if seen.detached {
		d.entry.held = foreignBranch()
		if done, err := d.endHeld(ctx, "XA COMMIT "); done || err != nil {
			return done, err
		}
	}
	if seen.known && !seen.visible {
		return false, d.endElsewhere(ctx, "XA COMMIT ", seen.branchState)
	}
	next, err := seen.record().Commit(d.fence, d.Branch)
	if seen.visible || next.Status == participants.StatusUnknown {
		return true, err
	}
	if err := d.checkAbsence(allowUnidentified(ctx, false)); err != nil {
		return true, err
	}
	// There is no marker row, so the branch did not commit. Write a tombstone before reporting
	// that, so that a prepare that is still in flight cannot succeed afterwards.
	if written, failure := d.writeTombstone(ctx, next.Reason); !written {
		return false, failure
	}
	return true, err
}

// checkAbsence returns a hazard if the lack of a marker row does not prove that the
// branch was rolled back.
func (d *delivery) checkAbsence(ctx context.Context) error {
	listed, err := d.isPrepared(ctx, d.name)
	if err != nil {
		return err
	}
	if listed {
		return &participants.Heuristic{Receipt: txn.HeuristicHazard,
			Detail: "the branch is still prepared, but has no marker row in the registered database; run XA COMMIT " + d.name.XID().String()}
	}
	lost, err := d.proofLost(ctx, d.Branch)
	if lost {
		return sqldriver.LostProof()
	}
	return err
}

// tryAbort writes the tombstone, or else rolls back the branch whose row prevents that.
func (d *delivery) tryAbort(ctx context.Context) (settled bool, err error) {
	if !d.fence.Expired(d.TxID) {
		if written, err := d.writeTombstone(ctx, ""); written || err != nil {
			return written, err
		}
	}
	seen, err := d.readState(ctx, d.name)
	if err != nil {
		return false, err
	}
	if seen.known && !seen.visible {
		if ended, err := d.awaitApplication(ctx, seen); ended || err != nil {
			return false, err
		}
		return false, d.endElsewhere(ctx, "XA ROLLBACK ", seen)
	}
	if next, err := seen.record().Abort(d.fence, d.Branch); seen.visible || next.Status == participants.StatusUnknown {
		return true, err
	}
	return false, nil
}

// awaitApplication gives an application time to roll back a branch that it has not
// prepared, and reports whether it did. Only an application's marker row has no digest.
func (d *delivery) awaitApplication(ctx context.Context, seen branchState) (ended bool, err error) {
	const pause = 10 * time.Millisecond
	for end := sqldriver.GraceEnd(ctx); seen.digest == [32]byte{} && time.Now().Before(end); {
		if prepared, err := d.isPrepared(ctx, d.name); prepared || err != nil {
			return false, err
		}
		if !async.Sleep(ctx, pause) {
			return false, context.Cause(ctx)
		}
		if seen, err = d.readState(ctx, d.name); err != nil || !seen.known || seen.visible {
			return true, err
		}
	}
	return false, nil
}

// writeTombstone reports whether it inserted the tombstone. It returns false and no error if the
// key is already taken or locked.
func (d *delivery) writeTombstone(ctx context.Context, reason string) (written bool, err error) {
	err = d.insertTombstone(ctx, d.name, reason)
	switch mysqlerr.Number(err) {
	case errDuplicateKey, mysqlerr.LockWaitTimeout, mysqlerr.Deadlock, mysqlerr.RecordChanged, mysqlerr.LockNoWait:
		return false, nil
	}
	if err != nil {
		return false, fmt.Errorf("write the tombstone: %w", err)
	}
	return true, nil
}

func (p *participant) insertTombstone(ctx context.Context, name marker.Branch, reason string) error {
	return p.withSession(ctx, func(s *session) error {
		sql, args := p.sql.Tombstone, []any{name.GID(), reason}
		if s.server.shortestWait > 0 {
			sql, args = p.sql.Free+";\n"+sql, append([]any{name.GID()}, args...)
		}
		_, err := s.exec(ctx, sql, args...)
		return err
	})
}
