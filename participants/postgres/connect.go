package postgres

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/postgres/pgerr"
	"github.com/decree-tx/decree/participants/sqldriver"
)

const (
	// connectTimeout bounds the making of a connection, unless the DSN says
	// otherwise: well below the time of a call.
	connectTimeout = 3 * time.Second
	// idleInTransaction ends the transaction of a node that was paused between the
	// two round trips of a prepare, and its locks with it. Nothing is prepared then.
	idleInTransaction = 10 * time.Second
	// pingTimeout bounds the question whether a connection that was idle for a while
	// is alive.
	pingTimeout = 2 * time.Second
	// idleConnections are given back to the server, and all of them now and then,
	// so that what changed on the way to it is noticed.
	idleConnection     = 5 * time.Minute
	connectionLifetime = time.Hour
)

// dial describes a connection for a registration: what its secret says now, and
// what every session of ours has. Errors do not show the secret, nor what was read
// out of it: a password with a character out of place ends up in any part of it.
func connConfig(r participants.Registration, c Config) (*pgx.ConnConfig, error) {
	secret, err := c.DSN.Resolve()
	if err != nil {
		return nil, err
	}
	cc, err := parseDSN(secret)
	if err != nil {
		return nil, fmt.Errorf("secret %s: %w", c.DSN, err)
	}
	if cc.ConnectTimeout == 0 {
		cc.ConnectTimeout = connectTimeout
	}
	cc.OnNotice = onNotice
	// These are set while connecting, and so go before what is set for the role,
	// for the database and in the server's configuration.
	for name, value := range map[string]string{
		"application_name":                    "decree/" + r.Name,
		"client_encoding":                     "UTF8",
		"lock_timeout":                        milliseconds(time.Duration(c.LockTimeout)),
		"statement_timeout":                   milliseconds(time.Duration(c.StatementTimeout)),
		"idle_in_transaction_session_timeout": milliseconds(idleInTransaction),
		"bytea_output":                        "hex",     // what parseRecord reads
		"client_min_messages":                 "warning", // what notice waits for is one
	} {
		cc.RuntimeParams[name] = value
	}
	return cc, nil
}

func milliseconds(d time.Duration) string { return strconv.FormatInt(d.Milliseconds(), 10) }

// serverQuery asks a server what it is.
const serverQuery = `SELECT 'postgresql:' || system_identifier || '/' || current_database(),` +
	` pg_is_in_recovery(), current_setting('transaction_read_only') = 'on',` +
	` current_setting('default_transaction_isolation'), pg_backend_pid(),` +
	` session_user, current_setting('role') FROM pg_control_system()`

// configure describes a connection to the current primary. Each host of the DSN is tried in turn
// until setUp accepts one, which makes target_session_attrs unnecessary.
func (p *participant) configure(ctx context.Context) (*pgx.ConnConfig, error) {
	cc, err := connConfig(p.registration, p.cfg)
	if err != nil {
		return nil, err
	}
	several := hasSeveralHosts(cc)
	p.severalHosts.Store(several)
	if several {
		p.awaitSurvey(ctx)
	}
	// This runs within the connect timeout, so a server that falls silent after the login does not
	// keep the connection's place in the pool.
	cc.ValidateConnect = func(ctx context.Context, conn *pgconn.PgConn) error {
		switch err := p.setUp(ctx, conn); {
		case err == nil:
			return nil
		case errors.Is(err, sqldriver.ErrFormerPrimary):
			return formerPrimaryError{err}
		default:
			return setUpError{err}
		}
	}
	return cc, nil
}

// These types let explainConnect find the driver's own errors among those of all hosts.
type (
	setUpError         struct{ error }
	formerPrimaryError struct{ error }
)

func (e setUpError) Unwrap() error         { return e.error }
func (e formerPrimaryError) Unwrap() error { return e.error }

var errWrongServer = errors.New("connected to the wrong database or server")

// setUp takes a new connection into service, or refuses it: a standby, a former
// primary or another database may know nothing of our branches, and its ignorance
// must not be taken for proof.
func (p *participant) setUp(ctx context.Context, conn *pgconn.PgConn) error {
	s := newSession(conn)
	s.lockTimeout, s.statementTimeout = p.cfg.LockTimeout, p.cfg.StatementTimeout
	info, err := s.identify(ctx, p.cfg.Isolation)
	if err != nil {
		return s.explainIdentityDenied(ctx, err)
	}
	if err := info.check(p.registration.Identity); err != nil {
		return fmt.Errorf("%w: %w", errWrongServer, err)
	}
	if err := s.readTimeline(ctx); err != nil {
		return err
	}
	return p.admit(ctx, s)
}

// connectError explains why no host was usable, and raises an alarm if that needs an operator.
func (p *participant) connectError(err error) error {
	err = explainConnect(p.cfg.DSN, err)
	if errors.Is(err, errWrongServer) || errors.Is(err, sqldriver.ErrFormerPrimary) {
		p.alarm.raise("the participant is paused until its DSN leads to the current primary", "secret", string(p.cfg.DSN), "error", err)
	}
	return err
}

// withOwnSession runs a call on a connection outside the pool. If the server allows no further
// connection, the call waits for one of the pool's.
func (p *participant) withOwnSession(ctx context.Context, call func(*session) error) error {
	cc, err := p.configure(ctx)
	if err != nil {
		return err
	}
	conn, err := pgconn.ConnectConfig(ctx, &cc.Config)
	if pgerr.Code(err) == tooManyConnections && p.open.Load() > 0 {
		return p.withSession(ctx, call)
	}
	if err != nil {
		return p.connectError(err)
	}
	s := sessionOf(conn)
	defer s.close(ctx)
	return call(s)
}

// serverInfo is what a server says that it is.
type serverInfo struct {
	identity string
	recovery bool
	readOnly bool
	pooled   bool // another process answers than the one that the connection was given
}

// identify asks the server what it is, and settles how the session's branches begin
// and end.
func (s *session) identify(ctx context.Context, isolation string) (serverInfo, error) {
	b := s.batch(ctx)
	b.query(serverQuery)
	b.query(applySettings)
	responses, err := b.send()
	for _, a := range responses {
		err = errors.Join(err, a.err)
	}
	if err != nil {
		return serverInfo{}, fmt.Errorf("identify the server: %w", err)
	}
	if len(responses[0].rows) != 1 {
		return serverInfo{}, fmt.Errorf("identify the server: got %d rows, expected 1", len(responses[0].rows))
	}
	r := responses[0].rows[0]
	if isolation == "" {
		isolation = r.text(3)
	}
	s.user, s.role = r.text(5), r.text(6)
	s.begin = "BEGIN"
	if isolation != "read committed" { // the session's, and saying so costs the server more than it seems
		s.begin += " ISOLATION LEVEL " + isolation
	}
	// A deferrable one could wait for others to end before it begins.
	s.beginReadOnly = "BEGIN ISOLATION LEVEL " + isolation + " READ ONLY NOT DEFERRABLE"
	s.serializable = isolation == "serializable"
	return serverInfo{
		identity: r.text(0),
		recovery: r.bool(1),
		readOnly: r.bool(2),
		pooled:   r.text(4) != strconv.FormatUint(uint64(s.conn.PID()), 10),
	}, nil
}

// check refuses a server that cannot be worked with, or is not the registered one. An
// empty identity is not known yet.
func (i serverInfo) check(registered string) error {
	switch {
	case registered != "" && i.identity != registered:
		return fmt.Errorf("found %s, but %s was registered: after upgrading or restoring the server, register the participant again", i.identity, registered)
	case i.pooled:
		return errors.New("connection pooler detected (the backend process ID does not match the connection's): point the DSN directly at the server, because a pooler can hand a branch's transaction to another client")
	case i.recovery:
		return errors.New("the server is a standby (in recovery): point the DSN at the primary, or list all of the servers in it")
	case i.readOnly:
		return errors.New("transactions are read-only by default: set default_transaction_read_only = off for the server, the database and the role")
	}
	return nil
}

// alarmEvery is how often the same alarm is raised: each call meets its cause.
const alarmEvery = time.Minute

// alarm logs what an operator has to change, and not for each call again.
type alarm struct {
	log hclog.Logger // set once

	mu   sync.Mutex // guards what follows
	last string
	at   time.Time
}

func (a *alarm) raise(what string, details ...any) {
	a.mu.Lock()
	defer a.mu.Unlock()
	now, text := time.Now(), what+fmt.Sprint(details...)
	if text == a.last && now.Sub(a.at) < alarmEvery {
		return
	}
	a.last, a.at = text, now
	a.log.Error(what, details...)
}
