package postgres

import (
	"context"
	"errors"
	"net"
	"sync/atomic"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/decree-tx/decree/participants/sqldriver"
)

// loginGuard passes the logins of one call of pgconn.ConnectConfig through [sqldriver.Logins]. It uses pgx's hooks,
// because that call may log in at several addresses. Only connected is used after the call has returned.
type loginGuard struct {
	logins    *sqldriver.Logins
	login     sqldriver.Login
	attempt   *sqldriver.LoginAttempt // at login.Address, or nil
	connected atomic.Bool
}

// guardLogins returns a copy of config that is good for one connection. Only the Secret, Needed and Forced of login are used.
func guardLogins(config *pgconn.Config, logins *sqldriver.Logins, login sqldriver.Login) *pgconn.Config {
	login.User, login.Password, login.TLS = config.User, config.Password, config.TLSConfig
	g, guarded := &loginGuard{logins: logins, login: login}, config.Copy()
	guarded.DialFunc = func(ctx context.Context, network, address string) (net.Conn, error) {
		if g.connected.Load() { // a cancel request
			return config.DialFunc(ctx, network, address)
		}
		if err := g.begin(ctx, address); err != nil {
			return nil, err
		}
		conn, err := config.DialFunc(ctx, network, address)
		if err != nil {
			g.attempt.End()
		}
		return conn, err
	}
	guarded.OnPgError = func(conn *pgconn.PgConn, e *pgconn.PgError) bool {
		if !g.connected.Load() {
			g.refused(e)
		}
		return config.OnPgError == nil || config.OnPgError(conn, e)
	}
	guarded.ValidateConnect = func(ctx context.Context, conn *pgconn.PgConn) (err error) {
		g.attempt.Accepted()
		g.connected.Store(true)
		if config.ValidateConnect != nil {
			err = config.ValidateConnect(ctx, conn)
		}
		if s := sessionOf(conn); s != nil && s.loginLimit > 0 {
			g.attempt.Describe(s.loginLimit, "")
		}
		g.connected.Store(err == nil)
		return err
	}
	return guarded
}

// begin continues the attempt if pgx dials the same address again, as it does to try with and without TLS.
func (g *loginGuard) begin(ctx context.Context, address string) (err error) {
	if g.attempt != nil && g.login.Address == address {
		return nil
	}
	if g.attempt != nil {
		g.attempt.End()
	}
	g.login.Address = address
	if g.attempt, err = g.logins.Begin(ctx, g.login); err != nil {
		return delayedLoginError{err}
	}
	return nil
}

func (g *loginGuard) refused(e *pgconn.PgError) {
	if !rejectsPassword(e) || e.Code != invalidPassword && g.login.Password == "" {
		g.attempt.End()
		return
	}
	if e.Code == invalidPassword {
		g.attempt.AssumeNoLockout() // PostgreSQL itself locks no account.
	} else {
		g.attempt.Describe(0, "") // LDAP, PAM and RADIUS may.
	}
	_ = g.attempt.Rejected(errors.New(connectRejection(e)), false) // pgx returns e.
}

// rejectsPassword is false if pg_hba.conf or NOLOGIN refuses the role, which no server counts as a failed login.
func rejectsPassword(e *pgconn.PgError) bool {
	return e != nil && (e.Code == invalidPassword || e.Routine == "auth_failed")
}

// delayedLoginError lets explainConnect find a login that was not attempted among the errors of all hosts.
type delayedLoginError struct{ error }

func (e delayedLoginError) Unwrap() error { return e.error }

// login describes a login of the open participant.
func (p *participant) login(needed bool) sqldriver.Login {
	return sqldriver.Login{Secret: p.cfg.DSN, Needed: needed || p.servers.NeedsLogin()}
}

// loginRejected reports whether a connection failed because of its credentials.
func (p *participant) loginRejected(err error) bool {
	if rejectsPassword(serverError(err)) {
		err = sqldriver.ErrLoginRejected
	}
	return p.servers.LoginRejected(err)
}
