package mysql

import (
	"context"
	"fmt"

	"github.com/decree-tx/decree/fsm/support/async"
	"github.com/decree-tx/decree/participants/marker"
)

// On MySQL, a branch is detached from its session once XA PREPARE returns. Until then, the same
// race exists as on MariaDB (see detach.go). If the session disconnects during the prepare, XA
// COMMIT and XA ROLLBACK can return OK without ending the branch, which then keeps its locks until
// the server restarts. The driver therefore does not end a branch until the session that was
// preparing it has finished or has left the process list.

// release waits until any session can safely end a branch. It kills the branch's owner if
// necessary.
func (p *participant) release(ctx context.Context, name marker.Branch, owner string) error {
	o, ok := marker.ParseMySQLOwner(owner)
	if !ok {
		return errOwner(owner)
	}
	attached := false
	err := p.withSession(ctx, func(s *session) error {
		if s.owner.Started != o.Started {
			// The owner did not survive the restart, and its connection ID may belong to another
			// client.
			return p.noteInherited(ctx, s, name)
		}
		if s.server.detaches {
			return p.settle(ctx, s, name, o, true)
		}
		attached = true
		return p.killOwner(ctx, s, o)
	})
	if err != nil || !attached {
		return err
	}
	return p.awaitDetached(ctx, o)
}

// awaitPrepared waits until the XA PREPARE of a listed branch has finished. The branch must not be
// reported as prepared earlier, because the coordinator may then end it immediately.
func (p *participant) awaitPrepared(ctx context.Context, name marker.Branch, owner string) error {
	o, ok := marker.ParseMySQLOwner(owner)
	if !ok {
		return errOwner(owner)
	}
	return p.withSession(ctx, func(s *session) error {
		if !s.server.detaches || s.owner.Started != o.Started {
			return nil
		}
		return p.settle(ctx, s, name, o, false)
	})
}

func errOwner(owner string) error {
	return fmt.Errorf("the branch's marker row has owner %.96q, which this release cannot parse", owner)
}

// settle waits until a session has finished preparing a branch. If end is true, it kills a session
// that still holds the branch.
func (p *participant) settle(ctx context.Context, s *session, name marker.Branch, o marker.MySQLOwner, end bool) error {
	for killed := false; ; {
		// The order of the two queries matters. The prepare has finished if the branch is listed,
		// and the session is idle or has released its lock after that.
		listed, err := isListed(ctx, s, name)
		if err != nil {
			return err
		}
		row, err := s.row(ctx, "SELECT IS_USED_LOCK(?), (SELECT command FROM performance_schema.processlist WHERE id = ?)", o.Lock, int64(o.Connection))
		if err != nil {
			return err
		}
		var holder uint64
		var command string
		if err := row.scan(&holder, &command); err != nil {
			return err
		}
		idle, released := command == "Sleep", holder != o.Connection
		switch {
		case command == "":
			return nil // leaving the list is the last thing that a session does
		case listed && (idle || released) && !(end && o.Keeps):
			return nil // it has prepared the branch
		case !listed && idle && released:
			return nil // it has rolled the branch back
		case end && !killed && holder == o.Connection:
			// Check the lock again, because the session may have just moved on to another branch.
			const unless = "DO IF(IS_USED_LOCK(?) <=> ?, 0, (SELECT 1 UNION SELECT 2));\n"
			if err := p.kill(ctx, s, holder, unless, o.Lock, int64(holder)); err != nil {
				return err
			}
			killed = true
		}
		if !async.Sleep(ctx, killPause) {
			return fmt.Errorf("the session that was preparing the branch (connection %d) has not ended: %w", o.Connection, ctx.Err())
		}
	}
}
