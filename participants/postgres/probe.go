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

// Probe implements [participants.Prober]. It creates the marker tables and the
// procedure if they are missing and the role is allowed to.
func (d Driver) Probe(ctx context.Context, r participants.Registration, log hclog.Logger) (string, error) {
	cfg, err := parseConfig(r.Config)
	if err != nil {
		return "", fmt.Errorf("%w: %w", participants.ErrUnfit, err)
	}
	identity, err := d.probe(ctx, r, cfg, log)
	if err != nil {
		return "", fmt.Errorf("%w: %w", participants.ErrUnfit, err)
	}
	return identity, nil
}

// probe inspects the database on a dedicated connection. Its error lists every problem at once.
func (d Driver) probe(ctx context.Context, r participants.Registration, cfg Config, log hclog.Logger) (identity string, err error) {
	cc, err := connConfig(r, cfg)
	if err != nil {
		return "", err
	}
	several := hasSeveralHosts(cc)
	logins := d.Budgets.Logins()
	var sessions []*session
	if several {
		sessions = survey(ctx, splitHosts(cc), logins, sqldriver.Login{Secret: cfg.DSN, Forced: true}, "") // a new registration may lead to any database
	}
	if len(sessions) == 0 { // inspect the first host that responds, to report its problems
		conn, err := pgconn.ConnectConfig(ctx, guardLogins(&cc.Config, logins, sqldriver.Login{Secret: cfg.DSN, Forced: !several}))
		if err != nil {
			return "", explainConnect(cfg.DSN, err)
		}
		sessions = append(sessions, newSession(conn))
	}
	defer closeAll(ctx, sessions)
	s := likelyPrimary(ctx, sessions, r.Database)
	sql, err := marker.NewPostgres(cfg.Schema)
	if err != nil {
		return "", err
	}
	i := &inspection{session: s, cfg: cfg, sql: sql, log: log, previous: r.Identity, severalHosts: several, probed: r}
	err = i.run(ctx, "", i.checkFindings)
	if err = errors.Join(i.badStatements, err); err != nil {
		return "", err
	}
	if i.paused() {
		return i.identity, nil
	}
	if err := i.checkClusters(ctx, r.Newcomer); err != nil {
		return "", err
	}
	return i.identity, s.tryInstallProcedure(ctx, cfg.Schema, log)
}

// inspect checks the registered database again, because it may have changed since registration. It leaves findings
// to CheckFitness, because decisions must still be delivered to a database that has some.
func (p *participant) inspect(ctx context.Context) error {
	i := &inspection{cfg: p.cfg, sql: p.sql, log: p.log, previous: p.registration.Identity}
	err := p.withOwnSession(ctx, func(s *session) error {
		i.session, i.problems = s, nil
		if err := i.run(ctx, p.registration.Identity); err != nil {
			return err
		}
		return p.readSchema(ctx, s)
	})
	if err != nil {
		return err
	}
	p.usable.Store(true)
	if i.badStatements != nil {
		p.log.Error("some catalogue statements cannot run; branches that use them will vote no", "error", i.badStatements)
	}
	return nil
}

// readSchema refreshes what the participant remembers about the database's tables.
func (p *participant) readSchema(ctx context.Context, s *session) error {
	if err := p.chooseUnloggedCheck(ctx, s); err != nil {
		return err
	}
	p.readUniqueIndexes(ctx, s)
	return p.readQuietPeriod(ctx, s) // It notices when a deadlock_timeout that ruled out batches has been raised.
}

// inspection collects the problems that make a database unusable.
type inspection struct {
	*session
	cfg          Config
	sql          marker.Postgres
	log          hclog.Logger
	previous     string                    // the identity of the existing registration, if there is one
	role         string                    // quoted as an identifier
	severalHosts bool                      // the DSN lists several hosts
	probed       participants.Registration // zero unless this is a probe

	identity      string
	problems      []error
	badStatements error // catalogue statements that cannot run; other branches are unaffected
}

// paused reports whether a probe must not write to the database.
func (i *inspection) paused() bool { return sqldriver.IsPaused(i.probed, i.identity) }

func (i *inspection) problem(format string, args ...any) {
	i.problems = append(i.problems, fmt.Errorf(format, args...))
}

// run performs all checks. It runs the additional ones, and reads or creates tables, only if the server is the
// primary of the registered database.
func (i *inspection) run(ctx context.Context, registered string, additional ...func(context.Context) error) error {
	info, err := i.identify(ctx, i.cfg.Isolation)
	if err != nil {
		return i.explainIdentityDenied(ctx, err)
	}
	i.identity = info.identity
	wrongServer := info.check(registered)
	if wrongServer != nil {
		i.problems = append(i.problems, wrongServer)
	}
	steps := []func(context.Context) error{i.checkSettings}
	if wrongServer == nil {
		steps = append(append(steps, additional...), i.checkCutOver, i.checkCatalogue, i.checkTables) // tables last, so that their SQL ends the message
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
		` current_setting('max_prepared_transactions'), quote_ident(current_user)`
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
	}
	i.role = r.text(3)
	return nil
}

// checkFindings refuses the findings that the registration does not accept.
func (i *inspection) checkFindings(ctx context.Context) error {
	if err := i.readInstance(ctx); err != nil {
		return err
	}
	replicas, err := i.readReplication(ctx)
	if err != nil {
		return err
	}
	found, err := i.findings(ctx, i.cfg)
	if refusal := i.cfg.Accept.Refuse(append(found, replicas.findings(i.severalHosts, false)...)); refusal != nil {
		i.problems = append(i.problems, refusal)
	}
	return err
}

// checkTables creates any missing marker tables and checks that the role can use them.
func (i *inspection) checkTables(ctx context.Context) error {
	missing, err := missingTables(ctx, i.session, i.cfg.Schema)
	if err != nil {
		return err
	}
	if len(missing) > 0 && i.paused() {
		return nil // A restore may have dropped them. Otherwise the driver creates them when the participant is resumed.
	}
	if len(missing) > 0 {
		if err := i.makeTables(ctx, i.identity == i.previous && slices.Contains(missing, "decree_branch")); err != nil {
			i.problem("the tables %s are missing in schema %s, and this role could not create them (%w): run as the schema's owner: %s",
				strings.Join(missing, ", "), i.cfg.Schema, err, i.setupSQL())
			return nil
		}
		i.log.Info("created the marker tables", "schema", i.cfg.Schema)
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
