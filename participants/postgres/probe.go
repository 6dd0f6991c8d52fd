package postgres

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/marker"
	"github.com/decree-tx/decree/participants/postgres/pgerr"
	"github.com/decree-tx/decree/participants/sqldriver"
)

// oldestServer is the oldest supported version. The features that the driver uses exist since 11, but older
// versions are unmaintained and untested.
const oldestServer = 12_00_00

// Probe implements participants.Prober.
func (d Driver) Probe(ctx context.Context, r participants.Registration, log hclog.Logger) (string, error) {
	identity, warnings, err := d.ProbeWarnings(ctx, r, log)
	for _, warning := range warnings {
		log.Warn(warning)
	}
	return identity, err
}

// ProbeWarnings implements [participants.WarningProber]. It creates the marker
// tables and the procedure if they are missing and the role is allowed to.
func (d Driver) ProbeWarnings(ctx context.Context, r participants.Registration, log hclog.Logger) (string, []string, error) {
	cfg, err := parseConfig(r.Config)
	if err != nil {
		return "", nil, fmt.Errorf("%w: %w", participants.ErrUnfit, err)
	}
	found, err := d.probe(ctx, r, "", cfg, log) // a new registration may lead to any database
	if err = errors.Join(found.badStatements, err); err != nil {
		return "", nil, fmt.Errorf("%w: %w", participants.ErrUnfit, err)
	}
	return found.identity, found.warnings, nil
}

// findings are the results of an inspection, apart from the problems that make the database unusable.
type findings struct {
	identity      string
	badStatements error // catalogue statements that cannot run; other branches are unaffected
	warnings      []string
}

// probe inspects the database on a dedicated connection. Its error lists every problem that makes the database
// unusable, such as an identity other than the required one.
func (d Driver) probe(ctx context.Context, r participants.Registration, required string, cfg Config, log hclog.Logger) (findings, error) {
	cc, err := connConfig(r, cfg)
	if err != nil {
		return findings{}, err
	}
	several := hasSeveralHosts(cc)
	logins := d.Budgets.Logins()
	var sessions []*session
	if several {
		sessions = survey(ctx, splitHosts(cc), logins, sqldriver.Login{Secret: cfg.DSN, Forced: true}, required)
	}
	if len(sessions) == 0 { // inspect the first host that responds, to report its problems
		conn, err := pgconn.ConnectConfig(ctx, guardLogins(&cc.Config, logins, sqldriver.Login{Secret: cfg.DSN, Forced: !several}))
		if err != nil {
			return findings{}, explainConnect(cfg.DSN, err)
		}
		sessions = append(sessions, newSession(conn))
	}
	defer closeAll(ctx, sessions)
	s := likelyPrimary(ctx, sessions, r.Database)
	found, err := probeSession(ctx, s, r, required, cfg, several, log)
	if err == nil && found.badStatements == nil {
		err = s.tryInstallProcedure(ctx, cfg.Schema, log)
	}
	return found, err
}

func probeSession(ctx context.Context, s *session, r participants.Registration, required string, cfg Config, severalHosts bool, log hclog.Logger) (findings, error) {
	sql, err := marker.NewPostgres(cfg.Schema)
	if err != nil {
		return findings{}, err
	}
	i := &inspection{session: s, cfg: cfg, sql: sql, log: log, previous: r.Identity, severalHosts: severalHosts}
	err = i.run(ctx, required)
	return i.findings, err
}

// inspect checks the registered database again, because it may have changed since registration, and logs any
// warnings.
func (p *participant) inspect(ctx context.Context) error {
	var found findings
	err := p.withOwnSession(ctx, func(s *session) (err error) {
		found, err = probeSession(ctx, s, p.registration, p.registration.Identity, p.cfg, p.severalHosts.Load(), p.log)
		if err == nil {
			err = p.readSchema(ctx, s)
		}
		return err
	})
	if err != nil {
		return err
	}
	p.usable.Store(true)
	if found.badStatements != nil {
		p.log.Error("some catalogue statements cannot run; branches that use them will vote no", "error", found.badStatements)
	}
	for _, warning := range found.warnings {
		p.log.Warn(warning)
	}
	return nil
}

// readSchema refreshes what the participant remembers about the database's tables.
func (p *participant) readSchema(ctx context.Context, s *session) error {
	if err := p.chooseUnloggedCheck(ctx, s); err != nil {
		return err
	}
	p.readUniqueIndexes(ctx, s)
	return p.readConstraintModes(ctx, s)
}

// inspection collects a database's problems and warnings.
type inspection struct {
	*session
	cfg          Config
	sql          marker.Postgres
	log          hclog.Logger
	previous     string // the identity of the existing registration, if there is one
	role         string // quoted as an identifier
	severalHosts bool   // the DSN lists several hosts
	problems     []error
	findings
}

func (i *inspection) problem(format string, args ...any) {
	i.problems = append(i.problems, fmt.Errorf(format, args...))
}

func (i *inspection) warn(format string, args ...any) {
	i.warnings = append(i.warnings, fmt.Sprintf(format, args...))
}

// run performs all checks. It reads or creates tables only if the server is the primary of the registered
// database.
func (i *inspection) run(ctx context.Context, registered string) error {
	info, err := i.identify(ctx, i.cfg.Isolation)
	if err != nil {
		return i.explainIdentityDenied(ctx, err)
	}
	i.identity = info.identity
	wrongServer := info.check(registered)
	if wrongServer != nil {
		i.problems = append(i.problems, wrongServer)
	}
	steps := []func(context.Context) error{i.checkSettings, i.checkConnectionLimits, i.checkOtherRoles, i.checkOtherWriters}
	if wrongServer == nil {
		steps = append(steps, i.checkFailover, i.checkCutOver, i.checkCatalogue, i.checkBatches, i.checkTables) // tables last, so that their SQL ends the message
	}
	for _, step := range steps {
		if err := step(ctx); err != nil {
			return err
		}
	}
	return errors.Join(i.problems...)
}

// explainIdentityDenied adds advice if the role may not read the server's identity.
func (s *session) explainIdentityDenied(ctx context.Context, err error) error {
	if pgerr.Code(err) != permissionDenied {
		return err
	}
	a, queryErr := s.query(ctx, "SELECT quote_ident(current_user)")
	if queryErr != nil {
		return queryErr
	}
	return fmt.Errorf("the role is not allowed to read the server's identity (%w): run as superuser: GRANT EXECUTE ON FUNCTION pg_control_system() TO %s;", err, a.rows[0].text(0))
}

func (i *inspection) checkSettings(ctx context.Context) error {
	const query = `SELECT current_setting('server_version_num'), current_setting('server_version'),` +
		` current_setting('max_prepared_transactions'), current_setting('fsync'), current_setting('full_page_writes'), quote_ident(current_user)`
	a, err := i.query(ctx, query)
	if err != nil {
		return fmt.Errorf("reading the server's settings: %w", err)
	}
	r := a.rows[0]
	if version, err := r.number(0); err != nil || version < oldestServer {
		i.problem("the server is PostgreSQL %s: version %d or later is needed", r.text(1), oldestServer/10000)
	}
	switch slots, err := r.number(2); {
	case err != nil:
		return err
	case slots == 0:
		i.problem("max_prepared_transactions = 0 disables prepared transactions: set max_prepared_transactions = %d (or more) in postgresql.conf and restart the server", 2*i.cfg.MaxConnections)
	case slots < int64(i.cfg.MaxConnections):
		i.warn("the server allows %d prepared transactions, so additional branches will have to wait: set max_prepared_transactions = %d (or more) in postgresql.conf and restart the server", slots, 2*i.cfg.MaxConnections)
	}
	if r.text(3) != "on" {
		i.problem("fsync = off, so a crash of the database host can lose prepared branches: set fsync = on in postgresql.conf")
	}
	if r.text(4) != "on" {
		i.warn("full_page_writes is off, so a crash of the database host can corrupt the database: set full_page_writes = on in postgresql.conf")
	}
	i.role = r.text(5)
	return nil
}

// checkFailover warns if a failover can lose commits or go unnoticed, or if a standby blocks commits now.
func (i *inspection) checkFailover(ctx context.Context) error {
	if err := i.readInstance(ctx); err != nil {
		return err
	}
	if i.timeline == 0 && i.instance == "" { // either one changes with a failover
		i.warn("the server reveals neither its timeline nor its start time and address, so decree cannot detect a failover: GRANT EXECUTE ON FUNCTION pg_postmaster_start_time(), inet_server_addr() TO %s;", i.role)
	}
	found, err := i.readReplication(ctx)
	i.warnings = append(i.warnings, found.warnings(i.severalHosts)...)
	if blocked := found.check(); blocked != nil {
		i.warn("%v", blocked)
	}
	return err
}

// checkConnectionLimits warns if the pool is larger than the lowest limit that applies to the role.
// Superusers are exempt from CONNECTION LIMIT, and may use the connections that are reserved.
func (i *inspection) checkConnectionLimits(ctx context.Context) error {
	const query = `SELECT n, name FROM pg_roles r, pg_database d, LATERAL (VALUES` +
		` (CASE WHEN NOT rolsuper THEN rolconnlimit END, 'the CONNECTION LIMIT of the role'),` +
		` (CASE WHEN NOT rolsuper THEN datconnlimit END, 'the CONNECTION LIMIT of the database'),` +
		` (current_setting('max_connections')::int - CASE WHEN rolsuper THEN 0 ELSE current_setting('superuser_reserved_connections')::int END,` +
		` 'max_connections in postgresql.conf')) l (n, name)` +
		` WHERE rolname = session_user AND datname = current_database() AND n >= 0 AND n < $1 ORDER BY n LIMIT 1`
	a, err := i.query(ctx, query, i.cfg.MaxConnections)
	if err != nil {
		return fmt.Errorf("reading the connection limits: %w", err)
	}
	for _, r := range a.rows {
		i.warn(`the server allows %s connections and the participant may open %d, so branches may have to wait and other clients may be refused: raise %s, or lower the participant's "max_connections"`, r.text(0), i.cfg.MaxConnections, r.text(1))
	}
	return nil
}

// checkTables creates any missing marker tables and checks that the role can use them.
func (i *inspection) checkTables(ctx context.Context) error {
	missing, err := missingTables(ctx, i.session, i.cfg.Schema)
	if err != nil {
		return err
	}
	if len(missing) > 0 {
		if err := i.makeTables(ctx, i.identity == i.previous && slices.Contains(missing, "decree_branch")); err != nil {
			i.problem("the tables %s are missing in schema %s, and this role could not create them (%w): run as the schema's owner: %s",
				strings.Join(missing, ", "), i.cfg.Schema, err, i.setupSQL())
			return nil
		}
		i.log.Info("created the marker tables", "schema", i.cfg.Schema)
		if strings.Trim(i.role, `"`) == i.cfg.Schema {
			i.warn("the schema has the same name as the role, so by default the role creates its tables there: if your migrations use this role, run: ALTER ROLE %s SET search_path = public;", i.role)
		}
	}
	if err := i.checkTablesLogged(ctx); err != nil {
		return err
	}
	return i.checkPrivileges(ctx)
}

// checkTablesLogged rejects unlogged marker tables. A server crash would empty them and lose the proof of
// commits.
func (i *inspection) checkTablesLogged(ctx context.Context) error {
	const query = `SELECT format('ALTER TABLE %I.%I SET LOGGED', nspname, relname) FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace` +
		` WHERE nspname = $1 AND relname IN ('decree_branch', 'decree_fence', 'decree_schema') AND relpersistence <> 'p' ORDER BY 1`
	a, err := i.query(ctx, query, i.cfg.Schema)
	if err != nil {
		return fmt.Errorf("inspecting the marker tables: %w", err)
	}
	if len(a.rows) > 0 {
		i.problem("marker tables are UNLOGGED, so a server crash would empty them: run as their owner: %s;", script(a.rows))
	}
	return nil
}

// script joins rows of generated SQL into one line.
func script(rows []row) string {
	var all []string
	for _, r := range rows {
		all = append(all, r.text(0))
	}
	return strings.Join(all, "; ")
}

// setupSQL returns the SQL that creates the tables for this role. It is one line, so that it can be copied from
// a log that escapes newlines.
func (i *inspection) setupSQL() string {
	var sql []string
	if i.cfg.Schema != marker.PostgresSchema {
		sql = append(sql, i.createSchema())
	}
	sql = append(sql, i.sql.Tables...)
	sql = append(sql, fmt.Sprintf(`GRANT USAGE ON SCHEMA "%s" TO %s`, i.cfg.Schema, i.role))
	for _, grant := range []string{
		"SELECT, INSERT, DELETE ON %s.decree_branch", "SELECT, INSERT, UPDATE ON %s.decree_fence", "SELECT ON %s.decree_schema",
	} {
		sql = append(sql, "GRANT "+fmt.Sprintf(grant, `"`+i.cfg.Schema+`"`)+" TO "+i.role)
	}
	return strings.NewReplacer("\n  ", " ", "\n", " ").Replace(strings.Join(sql, "; ")) + ";"
}

func (i *inspection) createSchema() string {
	return fmt.Sprintf(`CREATE SCHEMA IF NOT EXISTS "%s"`, i.cfg.Schema)
}

// makeTables creates the missing schema and tables under a lock, because several nodes may try at once. If the marker rows
// of earlier branches are lost, it records that in the same transaction.
func (i *inspection) makeTables(ctx context.Context, rowsLost bool) error {
	// Even with IF NOT EXISTS, CREATE SCHEMA needs a privilege that the schema's owner may lack.
	schemas, err := i.query(ctx, `SELECT 1 FROM pg_namespace WHERE nspname = $1`, i.cfg.Schema)
	if err != nil {
		return err
	}
	b := i.batch(ctx)
	b.execOnce("BEGIN")
	b.execOnce(i.sql.LockTables)
	if len(schemas.rows) == 0 {
		b.execOnce(i.createSchema())
	}
	for _, table := range i.sql.Tables {
		b.execOnce(table)
	}
	if rowsLost {
		b.execOnce(i.sql.Restored, time.Now().UnixNano())
	}
	b.execOnce("COMMIT")
	_, err = sendAll(b)
	i.rollback(ctx)
	return err
}

// checkPrivileges checks the role's privileges on the marker tables, and then their version.
func (i *inspection) checkPrivileges(ctx context.Context) error {
	const query = `WITH needed (relation, privilege) AS (VALUES` +
		` ('decree_branch', 'SELECT'), ('decree_branch', 'INSERT'), ('decree_branch', 'DELETE'),` +
		` ('decree_fence', 'SELECT'), ('decree_fence', 'INSERT'), ('decree_fence', 'UPDATE'), ('decree_schema', 'SELECT'))` +
		` SELECT format('GRANT USAGE ON SCHEMA %I TO %I', nspname, current_user)` +
		` FROM pg_namespace WHERE nspname = $1 AND NOT has_schema_privilege(oid, 'USAGE')` +
		` UNION ALL SELECT format('GRANT %s ON %I.%I TO %I', string_agg(privilege, ', ' ORDER BY privilege), nspname, relation, current_user)` +
		` FROM needed JOIN pg_class c ON relname = relation JOIN pg_namespace n ON n.oid = relnamespace` +
		` WHERE nspname = $1 AND NOT has_table_privilege(c.oid, privilege) GROUP BY nspname, relation`
	a, err := i.query(ctx, query, i.cfg.Schema)
	if err != nil {
		return fmt.Errorf("checking privileges on the marker tables: %w", err)
	}
	if len(a.rows) > 0 {
		i.problem("the role lacks privileges on the marker tables: run as their owner: %s;", script(a.rows))
		return nil
	}
	return i.checkVersion(ctx)
}

// checkOtherRoles warns about prepared branches that belong to another role and that this login cannot finish.
func (i *inspection) checkOtherRoles(ctx context.Context) error {
	const query = `SELECT min(gid), count(*) FROM pg_prepared_xacts WHERE database = current_database() AND starts_with(gid, 'decree_') GROUP BY owner`
	a, err := i.query(ctx, query)
	if err != nil {
		return fmt.Errorf("reading pg_prepared_xacts: %w", err)
	}
	for _, r := range a.rows {
		advice, err := i.adviceToFinish(ctx, r.text(0))
		if err != nil {
			return err
		}
		if advice != "" {
			i.warn("another role has prepared branches here (%s), which this login cannot finish: %s", r.text(1), advice)
		}
	}
	return nil
}
