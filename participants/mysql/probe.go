package mysql

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/google/uuid"
	"github.com/hashicorp/go-hclog"

	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/marker"
	"github.com/decree-tx/decree/participants/mysql/mysqlerr"
	"github.com/decree-tx/decree/participants/sqldriver"
)

// Probe implements [participants.Prober]. It creates the marker
// tables if they are missing and runs a test branch.
func (d Driver) Probe(ctx context.Context, r participants.Registration, log hclog.Logger) (identity string, err error) {
	unfit := func(err error) (string, error) {
		return "", fmt.Errorf("%w: %w", participants.ErrUnfit, err)
	}
	c, err := parseConfig(r.Config)
	if err != nil {
		return "", err
	}
	sql, err := marker.NewMySQL(c.Schema)
	if err != nil {
		return "", err
	}
	own, users := newDialers(c, sql, "", d.Budgets.Logins(), log)
	own.lockWait = users.lockWait // another node may be storing the identity at the same time
	// A stored registration must still connect, to finish its branches. dial reports a DSN that cannot be read.
	if cfg, err := own.config(); err == nil && r.Revision == 0 && cfg.AllowCleartextPasswords && cfg.AllowFallbackToPlaintext {
		return unfit(errCleartextPassword)
	}
	s, err := own.dial(ctx)
	if err != nil {
		return unfit(err)
	}
	defer s.close()
	theirs, err := users.dial(ctx)
	if err != nil {
		return unfit(err)
	}
	defer theirs.close()
	i := inspection{session: s, users: theirs, cfg: c, sql: sql, log: log}
	if err := i.multiplexing(ctx); err != nil {
		return unfit(err)
	}
	if err := s.checkReplicas(ctx); err != nil {
		return unfit(err) // the test branch would hang
	}
	problems := []error{i.settings(ctx), i.rights(ctx)}
	// A privileged login can write despite read_only, which would leave an errant transaction on a replica.
	if readOnly, err := s.number(ctx, "SELECT "+readOnlyServer); err != nil || readOnly != 0 && problems[0] != nil {
		return unfit(errors.Join(append(problems, err)...))
	}
	found, err := s.findings(ctx, nil)
	problems = append(problems, err, c.Accept.Refuse(found))
	// The tables and the test branch would be errant transactions on a writable replica too.
	if !c.Accept.Has(writableReplica) && slices.ContainsFunc(found, func(f participants.Finding) bool { return f.Name == writableReplica }) {
		return unfit(errors.Join(problems...))
	}
	if identity, err := i.pausedIdentity(ctx, r); err != nil || identity != "" {
		if err == nil && !sqldriver.IsPaused(r, identity) { // A restore has brought another database's contents.
			err = i.checkClusters(ctx, r.Newcomer)
		}
		if err := errors.Join(append(problems, err, i.catalogue(ctx))...); err != nil {
			return unfit(err)
		}
		return identity, nil
	}
	switch tables := i.tables(ctx, r.Identity != ""); {
	case tables == nil:
		problems = append(problems, i.checkClusters(ctx, r.Newcomer), i.runTestBranch(ctx))
	case mysqlerr.Number(tables) != errPrevented || problems[0] == nil:
		problems = append(problems, tables) // for a read-only server, the settings check has better advice
	}
	if err := errors.Join(append(problems, i.catalogue(ctx))...); err != nil {
		return unfit(err)
	}
	return readIdentity(ctx, s, sql)
}

// inspect checks the database again, because it may have changed since registration. It leaves findings
// to CheckFitness.
func (p *participant) inspect(ctx context.Context) error {
	users, err := p.branchPool.take(ctx)
	if err != nil {
		return err
	}
	defer p.branchPool.put(users)
	err = p.withSession(ctx, func(s *session) error {
		i := inspection{session: s, users: users, cfg: p.cfg, sql: p.sql, log: p.log}
		p.log.Info("the database is "+s.server.name, "version", s.version, "tried", s.server.tried)
		if err := i.multiplexing(ctx); err != nil {
			return err
		}
		if _, err := preparedXIDs(ctx, s); err != nil {
			return err
		}
		p.usable.Store(true)
		return errors.Join(i.catalogue(ctx), i.settings(ctx), i.rights(ctx))
	})
	if !p.usable.Load() {
		return err
	}
	// This takes a session too, and the server may allow only one for short work.
	err = errors.Join(err, p.refreshNontransactional(ctx))
	p.readUniqueIndexes(ctx)
	return err
}

// inspection checks whether a database can be a participant. Each problem that it reports includes
// the fix.
type inspection struct {
	session *session // for the driver's own statements
	users   *session // for users' statements
	cfg     Config
	sql     marker.MySQL
	log     hclog.Logger
}

// user returns the session's account, quoted for a GRANT statement.
func (s *session) user(ctx context.Context) string {
	var user string
	row, err := s.row(ctx, "SELECT CURRENT_USER()")
	if err != nil || row.scan(&user) != nil || !strings.Contains(user, "@") {
		return dsnUser
	}
	at := strings.LastIndex(user, "@") // the name can be an email address
	return fmt.Sprintf("'%s'@'%s'", user[:at], user[at+1:])
}

// tables creates any missing marker tables and gives the database an identity. Several nodes can
// run it concurrently. It needs the CREATE privilege only if a table is missing. If decree_branch
// was missing for a registered participant, it records the loss of the marker rows.
func (i inspection) tables(ctx context.Context, registered bool) error {
	missing, unreadable := missingTables(ctx, i.session, i.sql)
	var create []string
	if len(missing) > 0 || unreadable != nil {
		create = i.sql.Tables
	}
	for _, table := range create {
		_, err := i.session.exec(ctx, table)
		if mysqlerr.Number(err) == errNoSuchDatabase {
			_, err = i.session.exec(ctx, i.createSchema()+table)
		}
		for mysqlerr.Number(err) == mysqlerr.Deadlock { // another node is creating the same table
			_, err = i.session.exec(ctx, table)
		}
		if err != nil {
			return fmt.Errorf("create the marker tables: %w; run as a privileged user:\n%s", err, i.setupSQL(ctx))
		}
	}
	if registered && slices.Contains(missing, "decree_branch") {
		if _, err := i.session.exec(ctx, i.sql.Restored, strconv.FormatInt(time.Now().UnixNano(), 10)); err != nil {
			return fmt.Errorf("record that the marker tables were restored: %w", err)
		}
	}
	if _, err := i.session.exec(ctx, i.sql.Identify, uuid.NewString(), int64(marker.MySQLVersion)); err != nil {
		return fmt.Errorf("store the database's identity: %w; run as a privileged user: %s", err, i.grants(i.session.user(ctx)))
	}
	_, err := readIdentity(ctx, i.session, i.sql)
	return err
}

// createSchema returns the statement that creates the configured schema, if there is one.
func (i inspection) createSchema() string {
	if i.cfg.Schema == "" {
		return ""
	}
	return "CREATE DATABASE IF NOT EXISTS " + quoteName(i.cfg.Schema) + ";\n"
}

// setupSQL returns the SQL that creates the tables, and gives access to a separate schema.
func (i inspection) setupSQL(ctx context.Context) string {
	if i.cfg.Schema == "" {
		return i.sql.Script()
	}
	return i.createSchema() + i.sql.Script() + "\n" + i.grants(i.session.user(ctx))
}

// dsnUser is a placeholder for the account in error messages, for when the session may be unusable.
const dsnUser = "<the DSN's user>"

// grants returns the GRANT statements for the marker tables.
func (i inspection) grants(user string) string {
	at := ""
	if i.cfg.Schema != "" {
		at = "`" + i.cfg.Schema + "`."
	}
	var all []string
	for _, table := range []string{"decree_branch", "decree_fence", "decree_resource"} {
		all = append(all, "GRANT SELECT, INSERT, UPDATE, DELETE ON "+at+table+" TO "+user+";")
	}
	return strings.Join(all, " ")
}

// runTestBranch prepares a test branch and rolls it back. It then tries the other statements on the
// marker tables, and rolls those back too.
func (i inspection) runTestBranch(ctx context.Context) error {
	id := uuid.NewString()
	xid := marker.XID{GTRID: id, BQUAL: "rehearsal"}.String()
	rollback := "XA ROLLBACK " + xid
	steps := []struct {
		sql  string
		args []any
	}{
		{i.sql.CheckFence, []any{id, uint64(0), int64(0)}},
		{"XA START " + xid, nil},
		{i.sql.InsertOpen, []any{id, strings.Repeat("00", 32), i.session.owner.String()}},
		{"XA END " + xid, nil},
		{"XA PREPARE " + xid, nil},
		{rollback, nil},
		{"START TRANSACTION", nil},
		{i.sql.Tombstone, []any{id, ""}},
		{i.sql.Look, []any{id}},
		{i.sql.RaiseFence, []any{id, uint64(0), int64(0)}},
		{i.sql.Forget, []any{id}},
		{"ROLLBACK", nil},
		// Only a commit flushes the rollback. A crash or a snapshot would otherwise bring the test branch back.
		{"START TRANSACTION;\n" + i.sql.Mark + ";\n" + i.sql.Forget + ";\nCOMMIT", []any{id, id}},
	}
	for _, step := range steps {
		// Another session ends the branch (see takeToEnd). If it cannot, for example because
		// xa_detach_on_prepare is off, this one does, so that nothing stays prepared.
		if step.sql == rollback && i.session.server.detaches {
			if _, err := i.users.exec(ctx, rollback); err == nil {
				continue
			}
		}
		if _, err := i.session.exec(ctx, step.sql, step.args...); err != nil {
			i.session.close() // this rolls back an open transaction
			return fmt.Errorf("a test branch failed at %.40q: %w; if a privilege is missing, run: %s", step.sql, err, i.grants(dsnUser))
		}
	}
	return nil
}
