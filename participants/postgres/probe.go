package postgres

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/hashicorp/go-hclog"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/marker"
	"github.com/decree-tx/decree/participants/statements"
)

// oldestServer is the oldest version that is taken. All that is used here came
// with 11; nobody repairs what is older than this, and nothing older was tried.
const oldestServer = 12_00_00

// Probe implements participants.Prober.
func (d Driver) Probe(ctx context.Context, r participants.Registration, log hclog.Logger) (string, error) {
	identity, warnings, err := d.ProbeWarnings(ctx, r, log)
	for _, warning := range warnings {
		log.Warn(warning)
	}
	return identity, err
}

// ProbeWarnings implements participants.WarningProber. It makes the marker tables
// where they are missing and the role may.
func (Driver) ProbeWarnings(ctx context.Context, r participants.Registration, log hclog.Logger) (string, []string, error) {
	cfg, err := parseConfig(r.Config)
	if err != nil {
		return "", nil, fmt.Errorf("%w: %w", participants.ErrUnfit, err)
	}
	r.Identity = "" // whatever it is, it is found out here
	found, err := probe(ctx, r, cfg, log)
	if err = errors.Join(found.badStatements, err); err != nil {
		return "", nil, fmt.Errorf("%w: %w", participants.ErrUnfit, err)
	}
	return found.identity, found.warnings, nil
}

// findings are what a look at a database has found, beside what keeps it from taking
// part.
type findings struct {
	identity      string
	badStatements error // of statements that cannot run, which hurts nobody else's branches
	warnings      []string
	atLimit       bool // the server allowed no connection for the probe
}

// probe looks at the database over a connection of its own. Its error is all that
// keeps the database from taking part.
func probe(ctx context.Context, r participants.Registration, cfg Config, log hclog.Logger) (findings, error) {
	cc, err := dial(r, cfg)
	if err != nil {
		return findings{}, err
	}
	conn, err := pgx.ConnectConfig(ctx, cc)
	if codeOf(err) == tooManyConnections {
		return findings{atLimit: true}, explainConnect(cfg.DSN, err)
	}
	if err != nil {
		return findings{}, explainConnect(cfg.DSN, err)
	}
	defer conn.Close(context.WithoutCancel(ctx)) //nolint:errcheck // nothing depends on it
	return probeSession(ctx, newSession(conn.PgConn()), r, cfg, log)
}

func probeSession(ctx context.Context, s *session, r participants.Registration, cfg Config, log hclog.Logger) (findings, error) {
	sql, err := marker.NewPostgres(cfg.Schema)
	if err != nil {
		return findings{}, err
	}
	i := &inspection{session: s, cfg: cfg, sql: sql, log: log}
	err = i.run(ctx, r.Identity)
	return i.findings, err
}

// inspect looks at the registered database again, which may have changed since, and logs
// what an operator should know.
func (p *participant) inspect(ctx context.Context) error {
	found, err := probe(ctx, p.registration, p.cfg, p.log)
	if found.atLimit && p.open.Load() > 0 { // the pool may never give one up
		err = p.withSession(ctx, func(s *session) (err error) {
			found, err = probeSession(ctx, s, p.registration, p.cfg, p.log)
			return err
		})
	}
	if err != nil {
		return err
	}
	p.fit.Store(true)
	if found.badStatements != nil {
		p.log.Error("statements of the catalogue cannot run, and their branches will vote no", "error", found.badStatements)
	}
	for _, warning := range found.warnings {
		p.log.Warn(warning)
	}
	return nil
}

// inspection looks for all that keeps a database from taking part.
type inspection struct {
	*session
	cfg      Config
	sql      marker.Postgres
	log      hclog.Logger
	role     string // as SQL writes it
	problems []error
	findings
}

func (i *inspection) problem(format string, args ...any) {
	i.problems = append(i.problems, fmt.Errorf(format, args...))
}

func (i *inspection) warn(format string, args ...any) {
	i.warnings = append(i.warnings, fmt.Sprintf(format, args...))
}

// run inspects, and looks at tables, and makes them, only in the place that was
// registered.
func (i *inspection) run(ctx context.Context, registered string) error {
	info, err := i.identify(ctx, i.cfg.Isolation)
	if err != nil {
		return i.controlRights(ctx, err)
	}
	i.identity = info.identity
	misled := info.check(registered)
	if misled != nil {
		i.problems = append(i.problems, misled)
	}
	steps := []func(context.Context) error{i.settings, i.connectionLimits, i.otherRoles}
	if misled == nil {
		steps = append(steps, i.catalogue, i.tables) // whose SQL, to be run by hand, is the last word
	}
	for _, step := range steps {
		if err := step(ctx); err != nil {
			return err
		}
	}
	return errors.Join(i.problems...)
}

// controlRights says what to change where the server does not tell the role what
// it is.
func (i *inspection) controlRights(ctx context.Context, err error) error {
	if codeOf(err) != notPermitted {
		return err
	}
	a, unnamed := i.query(ctx, "SELECT quote_ident(current_user)")
	if unnamed != nil {
		return unnamed
	}
	return fmt.Errorf("the role may not ask which server this is (%w): run as superuser: "+
		"GRANT EXECUTE ON FUNCTION pg_control_system() TO %s;", err, a.rows[0].text(0))
}

// settings looks at the server's settings.
func (i *inspection) settings(ctx context.Context) error {
	const ask = `SELECT current_setting('server_version_num'), current_setting('server_version'),` +
		` current_setting('max_prepared_transactions'), current_setting('fsync'), current_setting('full_page_writes'), quote_ident(current_user)`
	a, err := i.query(ctx, ask)
	if err != nil {
		return fmt.Errorf("reading the server's settings: %w", err)
	}
	r := a.rows[0]
	if version, err := r.number(0); err != nil || version < oldestServer {
		i.problem("the server is PostgreSQL %s: version %d or later is needed", r.text(1), oldestServer/10000)
	}
	switch room, err := r.number(2); {
	case err != nil:
		return err
	case room == 0:
		i.problem("max_prepared_transactions = 0, so nothing can be prepared: "+
			"set max_prepared_transactions = %d (or more) in postgresql.conf and restart the server", 2*i.cfg.MaxConnections)
	case room < int64(i.cfg.MaxConnections):
		i.warn("the server allows %d prepared transactions, and branches beyond them will wait for their turn: "+
			"set max_prepared_transactions = %d (or more) in postgresql.conf and restart the server", room, 2*i.cfg.MaxConnections)
	}
	if r.text(3) != "on" {
		i.problem("fsync = off, so a crash of the server's machine loses branches that voted yes: set fsync = on in postgresql.conf")
	}
	if r.text(4) != "on" {
		i.warn("full_page_writes is off, and a crash of the server's machine may damage the database: set full_page_writes = on in postgresql.conf")
	}
	i.role = r.text(5)
	return nil
}

// connectionLimits warns if the pool is larger than the lowest limit that applies to the role.
// Superusers are exempt from CONNECTION LIMIT, and may use the connections that are reserved.
func (i *inspection) connectionLimits(ctx context.Context) error {
	const ask = `SELECT n, name FROM pg_roles r, pg_database d, LATERAL (VALUES` +
		` (CASE WHEN NOT rolsuper THEN rolconnlimit END, 'the CONNECTION LIMIT of the role'),` +
		` (CASE WHEN NOT rolsuper THEN datconnlimit END, 'the CONNECTION LIMIT of the database'),` +
		` (current_setting('max_connections')::int - CASE WHEN rolsuper THEN 0 ELSE current_setting('superuser_reserved_connections')::int END,` +
		` 'max_connections in postgresql.conf')) l (n, name)` +
		` WHERE rolname = session_user AND datname = current_database() AND n >= 0 AND n < $1 ORDER BY n LIMIT 1`
	a, err := i.query(ctx, ask, i.cfg.MaxConnections)
	if err != nil {
		return fmt.Errorf("reading the connection limits: %w", err)
	}
	for _, r := range a.rows {
		i.warn(`the server allows %s connections and the participant may open %d, so branches will wait for their turn and other clients may be refused: `+
			`raise %s, or lower "max_connections" of the participant`, r.text(0), i.cfg.MaxConnections, r.text(1))
	}
	return nil
}

// catalogue has the server parse the catalogue, each statement in a transaction of
// its own, whose locks then tell which tables it writes.
func (i *inspection) catalogue(ctx context.Context) error {
	names := slices.Sorted(maps.Keys(i.cfg.Catalogue))
	b := i.batch(ctx)
	for _, name := range names {
		b.exec("BEGIN")
		b.describe(i.cfg.Catalogue[name].SQL)
		b.query(unloggedWritten)
		b.endPart()
		b.exec("ROLLBACK")
		b.endPart()
	}
	answers, err := b.send()
	if err != nil {
		return fmt.Errorf("trying the catalogue: %w", err)
	}
	var problems []error
	for n, name := range names {
		parsed, written := answers[4*n+1], answers[4*n+2]
		entry := i.cfg.Catalogue[name]
		var refused *pgconn.PgError
		switch want := len(entry.Params); {
		case errors.As(parsed.err, &refused):
			problems = append(problems, fmt.Errorf("catalogue %q: %s (SQLSTATE %s)", name, refused.Message, refused.Code))
		case errors.Join(parsed.err, written.err) != nil:
			return fmt.Errorf("trying the catalogue: %q: %w", name, errors.Join(parsed.err, written.err))
		case len(parsed.described.ParamOIDs) != want:
			problems = append(problems, fmt.Errorf(`catalogue %q: the statement has %d parameters, and "params" has %d names`, name, len(parsed.described.ParamOIDs), want))
		case written.rows[0][0] != nil:
			problems = append(problems, fmt.Errorf("catalogue %q: %s: %s", name, written.rows[0].text(0), losesRows))
		case entry.Returns != "":
			if err := statements.CheckColumns(entry.Returns, namesOf(parsed.described.Fields)); err != nil {
				problems = append(problems, fmt.Errorf("catalogue %q: %w", name, err))
			}
		}
	}
	i.badStatements = errors.Join(problems...)
	return nil
}

// tables makes the marker tables where they are missing, and looks at the rights
// that the role has on them.
func (i *inspection) tables(ctx context.Context) error {
	missing, err := i.missing(ctx)
	if err != nil {
		return err
	}
	if len(missing) > 0 {
		if err := i.makeTables(ctx); err != nil {
			i.problem("the tables %s are missing in schema %s, and this role could not make them (%w): run as the schema's owner: %s",
				strings.Join(missing, ", "), i.cfg.Schema, err, i.setupSQL())
			return nil
		}
		i.log.Info("made the marker tables", "schema", i.cfg.Schema)
	}
	if err := i.unloggedTables(ctx); err != nil {
		return err
	}
	return i.rights(ctx)
}

// unloggedTables looks whether a crash of the server would empty the marker tables, and
// leave commits without their proof.
func (i *inspection) unloggedTables(ctx context.Context) error {
	const ask = `SELECT format('ALTER TABLE %I.%I SET LOGGED', nspname, relname) FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace` +
		` WHERE nspname = $1 AND relname IN ('decree_branch', 'decree_fence', 'decree_schema') AND relpersistence <> 'p' ORDER BY 1`
	a, err := i.query(ctx, ask, i.cfg.Schema)
	if err != nil {
		return fmt.Errorf("looking at the marker tables: %w", err)
	}
	if len(a.rows) > 0 {
		i.problem("a crash of the server would empty marker tables: run as their owner: %s;", script(a.rows))
	}
	return nil
}

// script joins statements that the server has written, one a row.
func script(rows []row) string {
	var all []string
	for _, r := range rows {
		all = append(all, r.text(0))
	}
	return strings.Join(all, "; ")
}

// setupSQL is the SQL that makes the tables for this role, on one line: it can be copied
// from a log, which writes line ends in its own way.
func (i *inspection) setupSQL() string {
	var sql []string
	if i.cfg.Schema != marker.PostgresSchema {
		sql = append(sql, fmt.Sprintf(`CREATE SCHEMA IF NOT EXISTS "%s"`, i.cfg.Schema))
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

// missing are the tables that are not there.
func (i *inspection) missing(ctx context.Context) ([]string, error) {
	const ask = `SELECT name FROM unnest($1::text[]) name WHERE NOT EXISTS (SELECT FROM pg_class c` +
		` JOIN pg_namespace n ON n.oid = c.relnamespace WHERE n.nspname = $2 AND c.relname = name) ORDER BY 1`
	a, err := i.query(ctx, ask, "{decree_branch,decree_fence,decree_schema}", i.cfg.Schema)
	if err != nil {
		return nil, fmt.Errorf("looking for the marker tables: %w", err)
	}
	var names []string
	for _, r := range a.rows {
		names = append(names, r.text(0))
	}
	return names, nil
}

// makeTables makes what is missing, once, however many nodes do so at a time.
func (i *inspection) makeTables(ctx context.Context) error {
	b := i.batch(ctx)
	b.execOnce("BEGIN")
	b.execOnce(i.sql.LockTables)
	for _, table := range i.sql.Tables {
		b.execOnce(table)
	}
	b.execOnce("COMMIT")
	answers, err := b.send()
	for _, a := range answers {
		if err == nil {
			err = a.err
		}
	}
	i.rollback(ctx)
	return err
}

// rights looks at the role's rights, and at the version of the tables.
func (i *inspection) rights(ctx context.Context) error {
	const ask = `WITH needed (relation, privilege) AS (VALUES` +
		` ('decree_branch', 'SELECT'), ('decree_branch', 'INSERT'), ('decree_branch', 'DELETE'),` +
		` ('decree_fence', 'SELECT'), ('decree_fence', 'INSERT'), ('decree_fence', 'UPDATE'), ('decree_schema', 'SELECT'))` +
		` SELECT format('GRANT USAGE ON SCHEMA %I TO %I', nspname, current_user)` +
		` FROM pg_namespace WHERE nspname = $1 AND NOT has_schema_privilege(oid, 'USAGE')` +
		` UNION ALL SELECT format('GRANT %s ON %I.%I TO %I', string_agg(privilege, ', ' ORDER BY privilege), nspname, relation, current_user)` +
		` FROM needed JOIN pg_class c ON relname = relation JOIN pg_namespace n ON n.oid = relnamespace` +
		` WHERE nspname = $1 AND NOT has_table_privilege(c.oid, privilege) GROUP BY nspname, relation`
	a, err := i.query(ctx, ask, i.cfg.Schema)
	if err != nil {
		return fmt.Errorf("looking at the rights on the marker tables: %w", err)
	}
	if len(a.rows) > 0 {
		i.problem("the role lacks rights on the marker tables: run as their owner: %s;", script(a.rows))
		return nil
	}
	return i.version(ctx)
}

func (i *inspection) version(ctx context.Context) error {
	a, err := i.query(ctx, i.sql.Version)
	if err != nil {
		return fmt.Errorf("reading the version of the marker tables: %w", err)
	}
	if len(a.rows) != 1 {
		i.problem("table decree_schema has %d rows, want 1: it was changed by hand", len(a.rows))
		return nil
	}
	version, err := a.rows[0].number(0)
	if err == nil && version > marker.PostgresVersion {
		i.problem("the marker tables have version %d, and this release knows %d: they belong to a later one", version, marker.PostgresVersion)
	}
	return err
}

// otherRoles warns of branches that were prepared by another role, which this one
// cannot end.
func (i *inspection) otherRoles(ctx context.Context) error {
	const ask = `SELECT owner, count(*) FROM pg_prepared_xacts WHERE database = current_database() AND starts_with(gid, 'decree_')` +
		` AND owner <> current_user AND NOT (SELECT rolsuper FROM pg_roles WHERE rolname = current_user) GROUP BY 1`
	a, err := i.query(ctx, ask)
	if err != nil {
		return fmt.Errorf("reading pg_prepared_xacts: %w", err)
	}
	for _, r := range a.rows {
		i.warn("another role has prepared branches here, which only it or a superuser can end: use one role on every node (%s has prepared %s)",
			r.text(0), r.text(1))
	}
	return nil
}
