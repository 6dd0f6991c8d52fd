package mysql

import (
	"context"
	"fmt"

	"github.com/decree-tx/decree/fsm/async"
	"github.com/decree-tx/decree/participants/marker"
)

// On MySQL a branch belongs to nobody once XA PREPARE has been answered. Until then it is
// as on MariaDB: if the session ends meanwhile, XA COMMIT and XA ROLLBACK may answer OK
// and end nothing, and the branch keeps its locks until the server is restarted. So a
// branch whose prepare may not be over is left alone until the session that was
// preparing it rests, or has left the server's list of sessions.

// release makes certain that a branch can be ended on any session. It ends the session that
// is in the way.
func (p *participant) release(ctx context.Context, name marker.Branch, owner string) error {
	o, ok := marker.ParseMySQLOwner(owner)
	if !ok {
		return errOwner(owner)
	}
	attached := false
	err := p.withSession(ctx, func(s *session) error {
		if s.owner.Started != o.Started {
			// A restarted server has forgotten its sessions, and gives their ids to others.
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

// awaitPrepared makes certain that the prepare of a branch that is listed is over: whoever
// hears that it is prepared may end it at once.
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

// settle waits until a session is done with preparing a branch. Where the branch is to be
// ended, it ends a session that is not.
func (p *participant) settle(ctx context.Context, s *session, name marker.Branch, o marker.MySQLOwner, end bool) error {
	for killed := false; ; {
		// In this order: a session has prepared the branch if it rests after the branch was
		// listed, or has given back the lock and is at work on something else.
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
		rests, released := command == "Sleep", holder != o.Connection
		switch {
		case command == "":
			return nil // leaving the list is the last thing that a session does
		case listed && (rests || released) && !(end && o.Keeps):
			return nil // it has prepared the branch
		case !listed && rests && released:
			return nil // it has given the branch up
		case end && !killed && holder == o.Connection:
			// The session may be done just now, and go on to other work.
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
