package postgres

import (
	"context"
	"fmt"

	"github.com/decree-tx/decree/participants/postgres/pgerr"
)

// PostgreSQL lets only a superuser or the role that prepared a transaction finish it. Membership in
// that role is not enough, so after a rotation of logins the session has to switch to it.

// ownerQuery describes the owner of a prepared transaction: its name, its quoted name, the quoted
// login, whether a grant to the login would be circular or make it a superuser, the option that
// such a grant needs from version 16 on, and whether the login may already switch to the owner.
const ownerQuery = `SELECT owner, quote_ident(owner), quote_ident(session_user), pg_has_role(owner, session_user, 'MEMBER'),` +
	` CASE WHEN v16 THEN ' WITH SET TRUE' END, pg_has_role(session_user, owner, CASE WHEN v16 THEN 'SET' ELSE 'MEMBER' END)` +
	` FROM pg_prepared_xacts, (SELECT current_setting('server_version_num')::int >= 160000 AS v16) version WHERE gid = $1`

// finishAsOwner runs COMMIT PREPARED or ROLLBACK PREPARED as the owner of the branch, and returns the
// command tag. Afterwards the session has its own role again, or is closed.
func (s *session) finishAsOwner(ctx context.Context, command, gid string) (string, error) {
	const setRole = `SELECT set_config('role', $1, false)`
	finish := command + " '" + gid + "'"
	a, err := s.query(ctx, ownerQuery, gid)
	if err != nil {
		return "", err
	}
	if len(a.rows) == 0 || a.rows[0][0] == nil { // it has just ended, or its owner was dropped
		return s.command(ctx, finish)
	}
	owner := a.rows[0]
	if _, err := s.query(ctx, setRole, owner.text(0)); pgerr.Code(err) == permissionDenied {
		return "", fmt.Errorf("role %s prepared the branch, and the login %s cannot SET ROLE to it: %s", owner.text(1), owner.text(2), ownerAdvice(owner))
	} else if err != nil {
		return "", err
	}
	tag, err := s.command(ctx, finish)
	if _, err := s.query(ctx, setRole, s.role); err != nil {
		s.close(ctx)
	}
	return tag, err
}

// adviceToFinish returns "" if the login can finish a prepared branch, and otherwise the fix.
func (s *session) adviceToFinish(ctx context.Context, gid string) (string, error) {
	a, err := s.query(ctx, ownerQuery, gid)
	if err != nil || len(a.rows) == 0 || a.rows[0][0] == nil || a.rows[0].bool(5) {
		return "", err
	}
	return ownerAdvice(a.rows[0]), nil
}

// ownerAdvice says how to let decree finish the branch that a row of ownerQuery describes.
func ownerAdvice(r row) string {
	owner, login := r.text(1), r.text(2)
	if r.bool(3) {
		return fmt.Sprintf("use the role that prepared it in the DSN until the branch has finished. If the two logins alternate, prevent this with: ALTER ROLE %s SET role = %s;", owner, login)
	}
	return fmt.Sprintf("run as an administrator: GRANT %s TO %s%s;", owner, login, r.text(4))
}
