package mysql

import (
	"context"
	"fmt"
	"strconv"
	"strings"

	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/sqldriver"
)

var _ participants.LockReporter = (*participant)(nil)

// LockWaits implements participants.LockReporter. It names no blockers, because InnoDB ends its own
// deadlocks at once.
func (p *participant) LockWaits(ctx context.Context) ([]participants.LockWait, error) {
	snapshot := p.prepares.Snapshot()
	var waiting map[uint64][]uint64
	if len(snapshot.Sessions) > 0 {
		err := p.withSession(ctx, func(s *session) (err error) {
			waiting, err = waitingSessions(ctx, s, snapshot.Sessions)
			return err
		})
		if err != nil {
			return nil, fmt.Errorf("list lock waits: %w", err)
		}
	}
	return snapshot.LockWaits(waiting, p.branchPool.gate, p.branches.attachedCount()), nil
}

// waitingSessions returns the connections that wait for a lock of InnoDB. Unless that explains all
// of the given ones, it adds those that wait for a metadata lock or a named lock.
//
// The monitor's text is the only current list that PROCESS may read. INNODB_TRX does not change
// while it is read more often than every 100 ms, and performance_schema needs another right.
func waitingSessions(ctx context.Context, s *session, ours []uint64) (map[uint64][]uint64, error) {
	status, err := s.row(ctx, "SHOW ENGINE INNODB STATUS")
	if err != nil {
		return nil, err
	}
	var engine, name, text string
	if err := status.scan(&engine, &name, &text); err != nil {
		return nil, err
	}
	waiting := parseLockWaits(text)
	explained := true
	for _, connection := range ours {
		_, waits := waiting[connection]
		explained = explained && waits
	}
	if explained {
		return waiting, nil
	}
	sessions, err := s.query(ctx, s.server.processList)
	if err != nil {
		return nil, err
	}
	const idColumn, stateColumn = 0, 6
	for _, r := range sessions {
		if len(r) <= stateColumn {
			return nil, fmt.Errorf("the process list has only %d columns", len(r))
		}
		if state, _ := r[stateColumn].(string); strings.HasSuffix(state, "metadata lock") || state == "User lock" {
			var connection uint64
			if err := scan(r[idColumn], &connection); err != nil {
				return nil, err
			}
			waiting[connection] = nil
		}
	}
	return waiting, nil
}

// parseLockWaits finds the waiting connections in the text of the InnoDB monitor:
//
//	---TRANSACTION 1290, ACTIVE 1 sec starting index read
//	mysql tables in use 1, locked 1
//	LOCK WAIT 2 lock struct(s), heap size 1128, 1 row lock(s)
//	MariaDB thread id 41, OS thread handle 1401, query id 77 localhost shop Updating
//
// The report of the latest deadlock has similar lines, but no heading with dashes.
func parseLockWaits(status string) map[uint64][]uint64 {
	waiting := map[uint64][]uint64{}
	inHeading, waits := false, false
	for line := range strings.Lines(status) {
		switch {
		case strings.HasPrefix(line, "---TRANSACTION "):
			inHeading, waits = true, false
		case !inHeading:
		case strings.HasPrefix(line, "LOCK WAIT "):
			waits = true
		case strings.HasPrefix(line, "MariaDB thread id "), strings.HasPrefix(line, "MySQL thread id "):
			inHeading = false // the statement's own text follows
			_, rest, _ := strings.Cut(line, " id ")
			id, _, _ := strings.Cut(rest, ",")
			if connection, err := strconv.ParseUint(id, 10, 64); err == nil && waits {
				waiting[connection] = nil
			}
		}
	}
	return waiting
}

// takeForBranch lends a session from the branch pool to a prepare.
func (p *participant) takeForBranch(ctx context.Context, w *work) (*session, error) {
	w.tracked.Queued()
	defer w.tracked.Working()
	s, err := p.branchPool.takeFor(ctx, w.TxID)
	if err == nil && s.opened.Before(w.denied) {
		return p.branchPool.renew(ctx, s)
	}
	return s, err
}

// runBranch runs a branch's statements on its session, where LockWaits can find them, and has the
// server interrupt them if ctx ends.
//
// Closing the connection would not do: the server does not notice that during a lock wait, so the
// branch would stay in the queue, take the lock, and be prepared without a session. On MariaDB its
// rollback would then wait for INNODB_TRX, with the lock held.
func (p *participant) runBranch(ctx context.Context, s *session, w *work, run func(context.Context)) {
	w.tracked.Running(s.owner.Connection)
	defer w.tracked.Working()
	p.runInterruptibly(ctx, s, w, run)
}

// runInterruptibly calls run, and has the server interrupt the session's statement if ctx ends.
func (p *participant) runInterruptibly(ctx context.Context, s *session, w *work, run func(context.Context)) {
	interrupted, err := sqldriver.Interruptible(ctx, func(ctx context.Context) error {
		w.interrupted.Store(true)
		return p.killQuery(ctx, s)
	}, run)
	if err != nil {
		s.close() // the KILL QUERY may still arrive
	} else if interrupted && !s.dead {
		// This statement absorbs a KILL QUERY that arrived after run had finished.
		grace, cancel := context.WithTimeout(p.ctx, sqldriver.InterruptGrace)
		defer cancel()
		s.exec(grace, "DO 0") // a lost connection marks the session as dead
	}
}

// abandon rolls back a cancelled branch if it is certainly not prepared, and otherwise closes its
// session. A prepared branch is left to its decision: another node may have voted yes for it.
func (p *participant) abandon(s *session, w *work) {
	ctx, cancel := context.WithTimeout(p.ctx, sqldriver.InterruptGrace)
	defer cancel()
	xid := w.name.XID().String()
	if !s.dead {
		if _, err := s.exec(ctx, "XA END "+xid+";\nXA ROLLBACK "+xid); err == nil {
			return
		}
	}
	s.close()
}
