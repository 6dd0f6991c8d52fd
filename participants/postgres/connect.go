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

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/sqldriver"
)

const (
	// connectTimeout applies unless the DSN sets connect_timeout. It is well below the timeout of a call.
	connectTimeout = 3 * time.Second
	// idleInTransaction makes the server roll back, and release the locks, if a node stalls between the two
	// round trips of a prepare.
	idleInTransaction = 10 * time.Second
	// pingTimeout limits the liveness check of an idle connection.
	pingTimeout = 2 * time.Second
	// Idle connections are closed, and every connection is replaced eventually.
	idleConnection     = 5 * time.Minute
	connectionLifetime = time.Hour
)

// connConfig builds the connection settings from the current value of the DSN secret. Its errors never quote
// any part of the DSN, because one misplaced character can make the password parse as any other field.
func connConfig(r participants.Registration, c Config) (*pgx.ConnConfig, error) {
	secret, err := c.DSN.Resolve()
	if err != nil {
		return nil, err
	}
	return connConfigFor(secret, r, c)
}

func connConfigFor(secret string, r participants.Registration, c Config) (*pgx.ConnConfig, error) {
	cc, err := parseDSN(secret)
	if err != nil {
		return nil, fmt.Errorf("secret %s: %w", c.DSN, err)
	}
	if cc.ConnectTimeout == 0 {
		cc.ConnectTimeout = connectTimeout
	}
	cc.OnNotice = onNotice
	// Startup parameters take precedence over the settings of the role, the database and the server.
	for name, value := range map[string]string{
		"application_name":                    "decree/" + r.Name,
		"client_encoding":                     "UTF8",
		"lock_timeout":                        milliseconds(time.Duration(c.LockTimeout)),
		"statement_timeout":                   milliseconds(time.Duration(c.StatementTimeout)),
		"idle_in_transaction_session_timeout": milliseconds(idleInTransaction),
		"bytea_output":                        "hex",     // for parseRecord
		"extra_float_digits":                  "1",       // at 0 or less, the server rounds floating-point results
		"client_min_messages":                 "warning", // onNotice needs warnings
	} {
		cc.RuntimeParams[name] = value
	}
	return cc, nil
}

func milliseconds(d time.Duration) string { return strconv.FormatInt(d.Milliseconds(), 10) }

// serverQuery returns the server's identity and state, and the session's defaults.
const serverQuery = `SELECT 'postgresql:' || system_identifier || '/' || current_database(),` +
	` pg_is_in_recovery(), current_setting('transaction_read_only') = 'on',` +
	` current_setting('default_transaction_isolation'), pg_backend_pid(),` +
	` session_user, current_setting('role'),` +
	` (SELECT oid FROM pg_database WHERE datname = current_database()),` +
	` current_setting('max_prepared_transactions'),` +
	` current_setting('max_connections')::int - current_setting('superuser_reserved_connections')::int,` +
	` coalesce((SELECT rolconnlimit FROM pg_roles WHERE rolname = session_user AND NOT rolsuper AND rolconnlimit > 0), 0),` +
	` current_setting('credcheck.max_auth_failure', true), ` + deadlockTimeoutSetting + ` FROM pg_control_system()`

// configure returns the settings for a connection to the current primary. pgx tries each host of the DSN until
// setUp accepts one, which makes target_session_attrs unnecessary. It may first close an idle connection of another database.
// needed means that the caller has no other connection to use.
func (p *participant) configure(ctx context.Context, needed bool) (*pgx.ConnConfig, error) {
	dsn, err := p.servers.DSN(ctx)
	if err != nil {
		return nil, err
	}
	cc, err := connConfigFor(dsn, p.registration, p.cfg)
	if err != nil {
		return nil, err
	}
	p.share.Expect(hostName(cc.Host, cc.Port), cc.User)
	p.share.MakeRoom()
	several := hasSeveralHosts(cc)
	p.severalHosts.Store(several)
	if several {
		p.hosts.primaryFirst(ctx, cc)
	}
	// This runs within the connect timeout, so a server that hangs after the login does not keep a pool slot
	// occupied.
	cc.ValidateConnect = func(ctx context.Context, conn *pgconn.PgConn) error {
		switch err := p.setUp(ctx, conn, dsn); {
		case err == nil:
			return nil
		case errors.Is(err, sqldriver.ErrFormerPrimary), errors.Is(err, sqldriver.ErrTwoPrimaries):
			return formerPrimaryError{err}
		default:
			return setUpError{err}
		}
	}
	cc.Config = *guardLogins(cc.Config.Copy(), p.logins, p.login(needed))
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

// setUp accepts a new connection only if it leads to the current primary of the registered database. On a
// standby, a former primary or another database, a missing branch would prove nothing.
func (p *participant) setUp(ctx context.Context, conn *pgconn.PgConn, dsn string) error {
	s := newSession(conn)
	s.dsn = dsn
	s.lockTimeout, s.statementTimeout = p.cfg.LockTimeout, p.cfg.StatementTimeout
	info, err := s.identify(ctx, p.cfg.Isolation)
	if err != nil {
		return s.explainIdentityDenied(ctx, err)
	}
	if err := info.check(p.registration.Identity); err != nil {
		return p.servers.WrongServer(fmt.Errorf("%w: %w", errWrongServer, err))
	}
	p.deadlockTimeout.Store(s.deadlockTimeout)
	p.readCommitted.Store(s.isolation == readCommitted)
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

// connect opens a session outside the pool. Its error may quote the DSN until it has passed connectError.
func (p *participant) connect(ctx context.Context, needed bool) (*session, error) {
	cc, err := p.configure(ctx, needed)
	if err != nil {
		return nil, err
	}
	conn, err := pgconn.ConnectConfig(ctx, &cc.Config)
	if err != nil {
		return nil, err
	}
	return sessionOf(conn), nil
}

// withOwnSession runs a call on a connection outside the pool. If the server allows no further
// connection, the call waits for one of the pool's.
func (p *participant) withOwnSession(ctx context.Context, call func(*session) error) error {
	turn, ok := p.share.Enter(ctx, sqldriver.ForFinish, txn.TxID{})
	if !ok {
		return fmt.Errorf("no connection is free: %w", context.Cause(ctx))
	}
	leave := sync.OnceFunc(turn.Leave)
	defer leave()
	s, err := p.connect(ctx, false)
	if p.refused(err) && p.share.Server().Connections > 0 || p.loginRejected(err) && p.open.Load() > 0 {
		leave()
		return p.withSession(ctx, call)
	}
	if err != nil {
		return p.connectError(err)
	}
	defer s.close(ctx)
	return call(s)
}

// serverInfo is the result of serverQuery.
type serverInfo struct {
	identity string
	recovery bool
	readOnly bool
	pooled   bool // the backend's process ID differs from the one announced at login
}

// identify runs serverQuery, applies sessionSettings, and sets the session's BEGIN statements, user and role.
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
	s.databaseID, s.user, s.role, s.databaseOID = r.text(0), r.text(5), r.text(6), r.text(7)
	s.server.PreparedSlots, _ = strconv.Atoi(r.text(8)) // these three are integers
	s.server.MaxConnections, _ = strconv.Atoi(r.text(9))
	s.server.LoginConnections, _ = strconv.Atoi(r.text(10))
	if s.loginLimit, _ = strconv.Atoi(r.text(11)); s.loginLimit <= 0 { // Only an extension locks roles.
		s.loginLimit = sqldriver.NoLockout
	}
	s.deadlockTimeout, _ = r.number(12) // a bigint
	s.begin = "BEGIN"
	if isolation != readCommitted { // the session's default, and naming it costs the server time
		s.begin += " ISOLATION LEVEL " + isolation
	}
	// A DEFERRABLE transaction could block until others end.
	s.beginReadOnly = "BEGIN ISOLATION LEVEL " + isolation + " READ ONLY NOT DEFERRABLE"
	s.isolation, s.serializable = isolation, isolation == "serializable"
	return serverInfo{
		identity: r.text(0),
		recovery: r.bool(1),
		readOnly: r.bool(2),
		pooled:   r.text(4) != strconv.FormatUint(uint64(s.conn.PID()), 10),
	}, nil
}

var errReadOnly = errors.New("transactions are read-only by default: set default_transaction_read_only = off for the server, the database and the role")

// check returns an error if the server is unusable or is not the registered one. An empty identity matches any
// server.
func (i serverInfo) check(registered string) error {
	switch {
	case registered != "" && i.identity != registered:
		return fmt.Errorf("found %s, but %s was registered", i.identity, registered)
	case i.pooled:
		return errors.New("connection pooler detected (the backend process ID does not match the connection's): point the DSN directly at the server, because a pooler can hand a branch's transaction to another client")
	case i.recovery:
		return errors.New("the server is a standby (in recovery): point the DSN at the primary, or list all of the servers in it")
	case i.readOnly:
		return errReadOnly
	}
	return nil
}

// alarmEvery is the minimum interval between identical alarms.
const alarmEvery = time.Minute

// alarm logs problems that need an operator. It suppresses repeats, because every call runs into the same
// problem.
type alarm struct {
	log hclog.Logger // set once

	mu   sync.Mutex // guards the fields below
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
