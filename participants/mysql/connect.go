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

// dialer opens sessions to one database.
type dialer struct {
	dsn       participants.Reference
	sql       marker.MySQL
	identity  string // the expected identity; empty during registration
	timeout   time.Duration
	lockWait  int          // in seconds; 0 means no wait, if the server supports that
	mode      string       // the sessions' sql_mode, as SQL
	isolation string       // as in Config
	refused   *atomic.Bool // the server or a proxy has rejected a session reset
	log       hclog.Logger
	logins    *sqldriver.Logins
	servers   *sqldriver.Servers // nil during registration
	share     *sqldriver.Share   // nil during registration
}

const (
	// ownMode is the sql_mode of sessions that run only the driver's own statements.
	ownMode = "'STRICT_ALL_TABLES,ERROR_FOR_DIVISION_BY_ZERO,NO_ENGINE_SUBSTITUTION'"
	// usersMode keeps the server's sql_mode, so that a statement means the same as it does for
	// other clients. If that mode is not strict, it adds the two modes that reject an invalid value
	// instead of storing a different one. Adding others would change the meaning of valid
	// statements.
	usersMode = "IF(@@sql_mode LIKE '%STRICT%', @@sql_mode, CONCAT_WS(',', @@sql_mode, 'STRICT_ALL_TABLES,ERROR_FOR_DIVISION_BY_ZERO'))"
)

// newDialers returns a dialer for the driver's own statements, whose sessions wait for locks as
// briefly as the server allows, and one for users' statements.
func newDialers(c Config, sql marker.MySQL, identity string, logins *sqldriver.Logins, log hclog.Logger) (own, users *dialer) {
	own = &dialer{dsn: c.DSN, sql: sql, identity: identity, timeout: time.Duration(c.ConnectTimeout), mode: ownMode, isolation: readCommitted, refused: new(atomic.Bool), logins: logins, log: log}
	both := *own
	users = &both
	users.mode, users.isolation, users.lockWait = usersMode, c.Isolation, int(time.Duration(c.LockTimeout)/time.Second)
	return own, users
}

// config reads the DSN.
func (d *dialer) config() (*mysql.Config, error) {
	dsn, err := d.dsn.Resolve() // not cached, because the secret may have been rotated
	if err != nil {
		return nil, err
	}
	return d.parse(dsn)
}

func (d *dialer) parse(dsn string) (*mysql.Config, error) {
	cfg, err := parseDSN(dsn, d.log)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", d.dsn, err)
	}
	return cfg, nil
}

// dial opens a session. Its errors contain neither the password nor the DSN.
func (d *dialer) dial(ctx context.Context) (*session, error) { return d.dialFor(ctx, false) }

// dialFor is dial for a caller that says whether it fails without a new session.
func (d *dialer) dialFor(ctx context.Context, needed bool) (*session, error) {
	resolve := d.dsn.Resolve
	if d.servers != nil {
		resolve = func() (string, error) { return d.servers.DSN(ctx) }
	}
	dsn, err := resolve()
	if err != nil {
		return nil, err
	}
	return d.dialDSN(ctx, dsn, needed)
}

func (d *dialer) dialDSN(ctx context.Context, dsn string, needed bool) (*session, error) {
	cfg, err := d.parse(dsn)
	if err != nil {
		return nil, err
	}
	if d.share != nil {
		d.share.Expect(cfg.Addr, cfg.User)
		d.share.MakeRoom()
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
	opened := time.Now()
	s, err := d.logIn(ctx, connector, cfg, needed)
	if err != nil {
		return nil, fmt.Errorf("connect: %w", err)
	}
	s.dsn, s.opened = dsn, opened
	if err := d.setUp(ctx, s, cfg, variables); err != nil {
		s.close()
		return nil, fmt.Errorf("connect: %w", err)
	}
	return s, nil
}

// setUp applies the driver's settings to a new connection, takes the session's named lock, and
// checks that the server is the registered database's primary.
func (d *dialer) setUp(ctx context.Context, s *session, cfg *mysql.Config, variables map[string]string) error {
	if err := s.identify(ctx); err != nil {
		return err
	}
	if err := s.describeAccount(ctx); err != nil {
		return err
	}
	theirs, err := s.setVariables(ctx, variables)
	if err != nil {
		return err
	}
	if err := s.findSnapshotIsolation(ctx); err != nil {
		return err
	}
	names := "SET NAMES utf8mb4"
	if cfg.Collation != "" {
		names += " COLLATE " + cfg.Collation
	}
	ours := func(mode string) string {
		return fmt.Sprintf("%s, SESSION sql_mode = %s, "+s.server.settings, names, mode, max(d.lockWait, s.server.shortestWait)) +
			", SESSION " + s.server.isolationVariable + " = " + s.server.level(d.isolation)
	}
	s.owner.Lock = marker.MySQLLock(uuid.NewString())
	row, err := s.row(ctx, ours(d.mode)+", SESSION autocommit = 1;\n"+marker.MySQLClaim+", @@sql_mode, CURRENT_ROLE(), @@global.init_connect, @@global.max_connections, @@max_user_connections", s.owner.Lock)
	if err != nil {
		return err
	}
	var taken, serverLimit, loginLimit int64
	var role, initConnect string
	if err := row.scan(&s.owner.Connection, &s.owner.Started, &taken, &s.mode, &role, &initConnect, &serverLimit, &loginLimit); err != nil {
		return err
	}
	if taken != 1 {
		return errors.New("failed to acquire the session's named lock, although the name is new")
	}
	if initConnect != "" {
		s.resettable = nil // a reset would not run it again
	}
	// Keep this sql_mode after a reset even if the global one changes, because the client library's
	// quoting depends on it.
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
	if err := d.checkServer(ctx, s); err != nil && !d.admitsUnidentified(ctx, s, err) {
		return d.logUnusable(d.servers.WrongServer(err))
	}
	info := sqldriver.ServerInfo{MaxConnections: int(serverLimit), LoginConnections: int(max(0, loginLimit)), Attached: !s.server.detaches}
	return d.logUnusable(d.admit(ctx, s, info))
}

// useDatabase returns the statement that selects the DSN's database again.
func (s *session) useDatabase() string { return "USE " + quoteName(s.database) }

func quoteName(name string) string { return "`" + strings.ReplaceAll(name, "`", "``") + "`" }

// setVariables sets the session variables from the DSN, and returns the statement so that it can be
// repeated after a reset. It omits the server's error message, which would quote the values.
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

// logUnusable logs err if the DSN leads to the wrong server, because all calls fail until an
// operator fixes that. It returns err.
func (d *dialer) logUnusable(err error) error {
	if errors.Is(err, errOtherDatabase) || errors.Is(err, errReadOnly) || errors.Is(err, sqldriver.ErrFormerPrimary) {
		d.log.Error("the DSN points to an unusable database", "error", err)
	}
	return err
}

// errOtherDatabase means that the database's identity differs from the registered one.
var errOtherDatabase = errors.New("connected to a different database than the one that was registered; after a restore, register the participant again")

// errReadOnly means that the server is a replica or was made read-only. A marker row that is
// missing there proves nothing about a commit.
var errReadOnly = errors.New("the server is read-only")

// readOnlyServer is a condition that holds on a server that refuses an ordinary login's writes. Aurora's readers have
// only innodb_read_only.
const readOnlyServer = "(CONCAT(@@global.read_only) NOT IN ('0', 'OFF') OR @@global.innodb_read_only)"

// checkServer returns an error if the database is not the registered one, or is read-only.
func (d *dialer) checkServer(ctx context.Context, s *session) error {
	switch identity, err := d.identityAt(ctx, s); {
	case err != nil:
		return err
	case identity != d.identity:
		return fmt.Errorf("%w: found %s, expected %s", errOtherDatabase, identity, d.identity)
	}
	readOnly, err := s.number(ctx, "SELECT "+readOnlyServer)
	if err == nil && readOnly != 0 {
		return errReadOnly
	}
	return err
}

// identityAt is readIdentity with an error that names any missing marker tables.
func (d *dialer) identityAt(ctx context.Context, s *session) (string, error) {
	identity, err := readIdentity(ctx, s, d.sql)
	if errors.Is(err, errNoRow) {
		return "", fmt.Errorf("%w: %w, so %w", errOtherDatabase, errNoIdentity, sqldriver.MissingTables([]string{"decree_resource"}))
	}
	if isMissingTable(err) {
		missing, failed := missingTables(ctx, s, d.sql)
		return "", fmt.Errorf("%w: %w", errOtherDatabase, cmp.Or(failed, sqldriver.MissingTables(missing), err))
	}
	return identity, err
}

// readIdentity returns the identity of the session's database.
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
