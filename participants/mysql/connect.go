package mysql

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/go-sql-driver/mysql"
	"github.com/google/uuid"
	"github.com/hashicorp/go-hclog"

	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/marker"
	"github.com/decree-tx/decree/participants/mysql/mysqlerr"
	"github.com/decree-tx/decree/participants/sqldriver"
)

// dialer makes sessions with one database.
type dialer struct {
	dsn      participants.Reference
	sql      marker.MySQL
	identity string // what the server must have; empty while it is being registered
	timeout  time.Duration
	lockWait int          // seconds; 0 refuses to wait, where the server can
	mode     string       // the sessions' sql_mode, as SQL
	refused  *atomic.Bool // the server, or what stands before it, refuses resets
	log      hclog.Logger
	servers  *sqldriver.Servers // nil while it is being registered
}

const (
	// ownMode is for sessions in which nobody's statements run but the driver's.
	ownMode = "'STRICT_ALL_TABLES,ERROR_FOR_DIVISION_BY_ZERO,NO_ENGINE_SUBSTITUTION'"
	// usersMode leaves a statement the meaning that it has to the server's other
	// clients. Where they are not strict, the two modes are added that refuse a value
	// instead of storing another one; the others bend the meaning of what is valid.
	usersMode = "IF(@@sql_mode LIKE '%STRICT%', @@sql_mode, CONCAT_WS(',', @@sql_mode, 'STRICT_ALL_TABLES,ERROR_FOR_DIVISION_BY_ZERO'))"
)

// newDialers makes the dialer for the driver's own work, whose sessions never wait
// for a lock, and the one for users' statements.
func newDialers(c Config, sql marker.MySQL, identity string, log hclog.Logger) (own, users *dialer) {
	own = &dialer{dsn: c.DSN, sql: sql, identity: identity, timeout: time.Duration(c.ConnectTimeout), mode: ownMode, refused: new(atomic.Bool), log: log}
	both := *own
	users = &both
	users.mode, users.lockWait = usersMode, int(time.Duration(c.LockTimeout)/time.Second)
	return own, users
}

// dial makes a session. Its errors name neither password nor DSN.
func (d *dialer) dial(ctx context.Context) (*session, error) {
	dsn, err := d.dsn.Resolve() // each time: it may have been rotated
	if err != nil {
		return nil, err
	}
	cfg, err := parseDSN(dsn, d.log)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", d.dsn, err)
	}
	if cfg.Timeout == 0 {
		cfg.Timeout = d.timeout
	}
	variables := cfg.Params
	cfg.Params = nil // setUp sets them
	connector, err := mysql.NewConnector(cfg)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", d.dsn, errBadDSN)
	}
	ctx, cancel := context.WithTimeout(ctx, d.timeout)
	defer cancel()
	conn, err := connector.Connect(ctx)
	if err != nil {
		return nil, fmt.Errorf("connect: %w", err)
	}
	s := &session{conn: conn, resettable: makeResettable(conn, d.refused)}
	if err := d.setUp(ctx, s, cfg, variables); err != nil {
		s.close()
		return nil, fmt.Errorf("connect: %w", err)
	}
	return s, nil
}

// setUp makes a new connection the driver's own: its settings, its lock, and the
// certainty that the server is the right one.
func (d *dialer) setUp(ctx context.Context, s *session, cfg *mysql.Config, variables map[string]string) error {
	if err := s.identify(ctx); err != nil {
		return err
	}
	theirs, err := s.setVariables(ctx, variables)
	if err != nil {
		return err
	}
	names := "SET NAMES utf8mb4"
	if cfg.Collation != "" {
		names += " COLLATE " + cfg.Collation
	}
	ours := func(mode string) string {
		return fmt.Sprintf("%s, SESSION sql_mode = %s, "+s.server.settings, names, mode, max(d.lockWait, s.server.shortestWait))
	}
	s.owner.Lock = marker.MySQLLock(uuid.NewString())
	row, err := s.row(ctx, ours(d.mode)+", SESSION autocommit = 1;\n"+marker.MySQLClaim+", @@sql_mode, CURRENT_ROLE(), @@global.init_connect", s.owner.Lock)
	if err != nil {
		return err
	}
	var taken int64
	var role, initConnect string
	if err := row.scan(&s.owner.Connection, &s.owner.Started, &taken, &s.mode, &role, &initConnect); err != nil {
		return err
	}
	if taken != 1 {
		return errors.New("failed to acquire the session's named lock, although the name is new")
	}
	if initConnect != "" {
		s.resettable = nil // a reset would not run it again
	}
	// The mode stays the one that the library quotes for, whatever becomes of the
	// server's meanwhile.
	s.setup = append(setup{s.server.defaultRole(role)}, append(theirs, ours("'"+s.mode+"'"))...)
	s.database = cfg.DBName
	if strings.HasPrefix(s.version, "8.0.") && cfg.DBName != "" {
		// After a reset and SET ROLE, MySQL 8.0.33 denies the privileges that were granted on the
		// current database until it is selected again.
		s.setup = slices.Insert(s.setup, 1, s.useDatabase())
	}
	if d.identity == "" {
		return nil
	}
	if err := d.checkServer(ctx, s); err != nil {
		return d.logUnusable(err)
	}
	return d.logUnusable(d.admit(ctx, s))
}

// useDatabase is the statement that leads back to the login's database.
func (s *session) useDatabase() string { return "USE " + quoteName(s.database) }

func quoteName(name string) string { return "`" + strings.ReplaceAll(name, "`", "``") + "`" }

// setVariables gives the session the variables that the DSN has, and returns how.
// What the server says about them is not passed on, because it quotes values.
func (s *session) setVariables(ctx context.Context, variables map[string]string) (setup, error) {
	if len(variables) == 0 {
		return nil, nil
	}
	names := slices.Sorted(maps.Keys(variables))
	var assignments []string
	for _, name := range names {
		assignments = append(assignments, name+" = "+variables[name])
	}
	set := "SET " + strings.Join(assignments, ", ")
	results, err := s.exec(ctx, set)
	if number := mysqlerr.Number(err); number != 0 || err == nil && len(results) != 1 {
		return nil, fmt.Errorf("the server refused (error %d) to set one of these DSN parameters as a session variable: %s", number, strings.Join(names, ", "))
	}
	return setup{set}, err
}

// logUnusable logs a connection that leads to the wrong place: it needs a person, and
// everything waits until then.
func (d *dialer) logUnusable(err error) error {
	if errors.Is(err, errOtherDatabase) || errors.Is(err, errReadOnly) || errors.Is(err, sqldriver.ErrFormerPrimary) {
		d.log.Error("the DSN points to an unusable database", "error", err)
	}
	return err
}

// errOtherDatabase answers on a connection that leads elsewhere than it did when the
// participant was registered.
var errOtherDatabase = errors.New("connected to a different database than the one that was registered; after a restore, register the participant again")

// errReadOnly answers on a connection to a replica, or to a server that was made
// read-only: what is missing there says nothing about what was committed.
var errReadOnly = errors.New("the server is read-only")

// checkServer refuses a server that is not the registered one, or cannot write.
func (d *dialer) checkServer(ctx context.Context, s *session) error {
	identity, err := readIdentity(ctx, s, d.sql)
	switch {
	case isMissingTable(err):
		missing, failed := missingTables(ctx, s, d.sql)
		return fmt.Errorf("%w: %w", errOtherDatabase, cmp.Or(failed, sqldriver.MissingTables(missing), err))
	case err != nil:
		return err
	case identity != d.identity:
		return fmt.Errorf("%w: found %s, expected %s", errOtherDatabase, identity, d.identity)
	}
	readOnly, err := s.number(ctx, "SELECT @@global.read_only")
	if err == nil && readOnly != 0 {
		return errReadOnly
	}
	return err
}

// readIdentity names the database that a session is connected to.
func readIdentity(ctx context.Context, s *session, sql marker.MySQL) (string, error) {
	row, err := s.row(ctx, sql.Identity)
	if err != nil {
		return "", err
	}
	var id, database string
	var version int64
	if err := row.scan(&id, &version, &database); err != nil {
		return "", err
	}
	if version > marker.MySQLVersion {
		return "", fmt.Errorf("the marker tables have version %d, but this release supports version %d and will not use them", version, marker.MySQLVersion)
	}
	return strings.ToLower(s.server.name) + ":" + id + "/" + database, nil
}
