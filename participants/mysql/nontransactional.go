package mysql

import (
	"context"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/mysql/mysqlerr"
	"github.com/decree-tx/decree/participants/sqldriver"
)

// A rollback does not undo writes to MyISAM, Aria, MEMORY or CSV tables, so a branch may write to one only if the
// registration accepts it. The driver refuses a statement before it runs if EXPLAIN shows such a write, or if the
// statement reaches one through triggers and routines (programs.go). Any other write is detected at the end of the
// branch, from a server warning. The branch then votes no, and the reason says that the write remains.

// nontransactionalTable is a table whose engine has no transactions. It is also the error for a
// write to that table.
type nontransactionalTable struct {
	schema, name, engine string
	finding              string // the entry of "accept" for it
	accepted             bool
}

func (t *nontransactionalTable) Error() string {
	return fmt.Sprintf("the table %s (%s) is not transactional, so an abort could not undo writes to it: run ALTER TABLE %s.%s ENGINE = InnoDB, or add %q to \"accept\"",
		t.name, t.engine, quoteName(t.schema), quoteName(t.name), t.finding)
}

// nontransactionalTables lists such tables in all user databases, by upper-case table name.
type nontransactionalTables map[string][]*nontransactionalTable

// engines is what the driver knows about non-transactional tables and the ways to reach them. It is immutable.
type engines struct {
	tables     nontransactionalTables
	unaccepted []*nontransactionalTable
	programs   programs
	views      map[string][]string // those of the participant's database; see viewsOf
	read       time.Time           // when the queries began
	expires    time.Time
}

const (
	// maxTables limits the list of tables. A write to a table beyond the limit is detected only afterwards.
	maxTables = 10000
	// The list is used for a second, or for enginesCostFactor times as long as it took to read.
	minEnginesLifetime = time.Second
	enginesCostFactor  = 200
)

// readEngines lists the non-transactional tables of all databases, and the views and programs of the session's own.
func readEngines(ctx context.Context, s *session, accept participants.Accepted) (*engines, error) {
	results, err := s.queryAll(ctx, "SELECT t.table_schema, t.table_name, t.engine, e.transactions = 'YES' FROM information_schema.tables t"+
		" JOIN information_schema.engines e ON e.engine = t.engine"+
		" WHERE t.table_schema NOT IN ('information_schema', 'performance_schema', 'mysql', 'sys')"+
		" AND t.table_type IN ('BASE TABLE', 'SYSTEM VERSIONED') AND (e.transactions <> 'YES' OR t.table_schema = DATABASE())"+
		" ORDER BY 4, 1, 2 LIMIT ?;\n"+viewsQuery+"DATABASE() LIMIT ?", int64(maxTables), int64(maxTables))
	if err != nil {
		return nil, fmt.Errorf("read the storage engines of the tables: %w", err)
	}
	e, known := &engines{tables: nontransactionalTables{}, views: viewsOf(results[1])}, map[object]*nontransactionalTable{}
	for _, r := range results[0] {
		t := &nontransactionalTable{}
		var transactional int64
		if err := r.scan(&t.schema, &t.name, &t.engine, &transactional); err != nil {
			return nil, err
		}
		key := objectOf(t.schema, t.name)
		if transactional != 0 {
			known[key] = nil
			continue
		}
		qualified := nontransactionalFinding + ":" + t.schema + "." + t.name
		if t.finding = qualified; t.schema == s.database {
			t.finding = nontransactionalFinding + ":" + t.name
		}
		if t.accepted = accept.Has(t.finding) || accept.Has(qualified); !t.accepted {
			e.unaccepted = append(e.unaccepted, t)
		}
		known[key], e.tables[key.name] = t, append(e.tables[key.name], t)
	}
	e.programs, err = readPrograms(ctx, s, known)
	return e, err
}

// currentEngines returns the engines, and first reads them again if they have expired. Under load, one caller does
// that while the others use the previous ones.
func (p *participant) currentEngines(ctx context.Context) (*engines, error) {
	now, e := time.Now(), p.engines.Load()
	if e != nil && (now.Before(e.expires) || len(p.readingEngines) > 0 && now.Before(e.expires.Add(minEnginesLifetime))) {
		return e, nil
	}
	fresh, err := p.enginesSince(ctx, now.Add(-minEnginesLifetime))
	if err != nil && e != nil && ctx.Err() == nil {
		return e, nil // A migration can block the query, which must not stop branches on other tables.
	}
	return fresh, err
}

// enginesSince returns the engines as they were at the given time or later.
func (p *participant) enginesSince(ctx context.Context, since time.Time) (e *engines, err error) {
	select {
	case p.readingEngines <- struct{}{}:
		defer func() { <-p.readingEngines }()
	case <-ctx.Done():
		return nil, context.Cause(ctx)
	}
	old := p.engines.Load()
	if old != nil && !old.read.Before(since) {
		return old, nil
	}
	ctx, cancel := context.WithTimeout(ctx, sqldriver.InspectTimeout)
	defer cancel()
	err = p.withSession(ctx, func(s *session) (err error) {
		began := time.Now()
		if e, err = readEngines(ctx, s, p.cfg.Accept); err != nil && old == nil {
			return err
		} else if err != nil {
			e = new(*old) // Otherwise every waiting caller would repeat the blocked query.
		}
		e.read, e.expires = began, time.Now().Add(max(minEnginesLifetime, enginesCostFactor*time.Since(began)))
		p.engines.Store(e)
		return err
	})
	return e, err
}

// refreshNontransactional reads the engines again.
func (p *participant) refreshNontransactional(ctx context.Context) error {
	_, err := p.enginesSince(ctx, time.Now())
	return err
}

// writesOf returns the non-transactional writes that a statement is known to make or to reach.
func (e *engines) writesOf(ctx context.Context, s *session, c compiled, text string, args ...any) (reach, error) {
	r := e.programs.reachOf(text, s.database)
	table, err := e.tables.changedBy(ctx, s, c, text, args...)
	if table != nil {
		r.writes = slices.Insert(r.writes, 0, write{table: table})
	}
	return r, err
}

// checkWrites refuses a branch that is known to write to a non-transactional table which is not accepted, and decides
// whether the branch needs checkNontransactional. See classify for the two results.
func (p *participant) checkWrites(ctx context.Context, s *session, w *work) (refusal, err error) {
	w.suspect = len(w.engines.unaccepted) > 0
	for _, st := range w.statements {
		r, err := w.engines.writesOf(ctx, s, st.compiled, st.text, st.args...)
		if err != nil {
			return classify(err)
		}
		if refusal := r.refusal(); refusal != nil {
			return fmt.Errorf("%w (%s)", refusal, st), nil
		}
		w.suspect = w.suspect || r.hidden && len(acceptedTables(p.cfg.Accept)) == 0
		w.leavesWrites = w.leavesWrites || len(r.writes) > 0
	}
	// The server's warning names no table, and a second attempt to count rows would repeat an accepted write.
	if w.leavesWrites || p.cfg.Accept.Has(nontransactionalFinding) {
		w.suspect, w.counted = false, true
	}
	return nil, nil
}

// acceptedTables returns the names of the tables that are accepted one by one.
func acceptedTables(accept participants.Accepted) (names []string) {
	for _, entry := range accept {
		if name, ok := strings.CutPrefix(entry, nontransactionalFinding+":"); ok {
			names = append(names, name)
		}
	}
	return names
}

// changes matches the rewritten statement in EXPLAIN's note, and captures its first table, which is
// the one that it modifies. The quote character depends on the sql_mode.
var changes = regexp.MustCompile("^(?:/\\* select#1 \\*/ )?(?:insert|replace|update|delete)[a-z_ ]* [`\"]([^`\"]+)[`\"]\\.[`\"]([^`\"]+)[`\"]")

// changedBy returns the non-transactional table that a statement modifies, or nil. It queries the
// server only if the statement contains the name of such a table.
func (p nontransactionalTables) changedBy(ctx context.Context, s *session, c compiled, text string, args ...any) (*nontransactionalTable, error) {
	if c.reads || c.calls || !p.named(c.names) {
		return nil, nil
	}
	_, err := s.exec(ctx, s.server.explain+text, args...)
	if mysqlerr.Retryable(err) || lostRole(err) {
		return nil, err // the statement itself might get the lock, and would run unchecked
	}
	if refusal, err := classify(err); refusal != nil || err != nil {
		return nil, err // the server will report a refusal again when the statement runs
	}
	notes, err := s.query(ctx, "SHOW WARNINGS")
	if err != nil {
		return nil, err
	}
	for _, note := range notes {
		if found := changes.FindStringSubmatch(fmt.Sprint(note[2])); found != nil {
			for _, t := range p[strings.ToUpper(found[2])] {
				if strings.EqualFold(t.schema, found[1]) {
					return t, nil
				}
			}
		}
	}
	return nil, nil
}

func (p nontransactionalTables) named(names []string) bool {
	for _, name := range names {
		if len(p[name]) > 0 {
			return true
		}
	}
	return false
}

// checkNontransactional adds statements that fail if the branch wrote to a non-transactional table.
// In that case even a rollback to a new savepoint raises a warning, and EXP turns the warning count
// into an overflow error.
func (b *batch) checkNontransactional() {
	b.add(nil, "SAVEPOINT decree")
	b.add(nil, "ROLLBACK TO SAVEPOINT decree")
	b.add(nil, "SELECT EXP(710 * @@warning_count)")
}

// suspectsNontransactional reports whether err came from checkNontransactional. That can be a false
// alarm: Aria rejects savepoints even after a read, and temporary tables also raise the warning.
// The branch's rollback gives the definite answer (see leftBehind).
func suspectsNontransactional(err error) bool {
	number := mysqlerr.Number(err)
	return number == errNoSavepoint || number == errOutOfRange && strings.Contains(err.Error(), "@@warning_count")
}

// errLeftBehind explains a write that was detected only after it had happened.
func (e *engines) errLeftBehind() error {
	finding := nontransactionalFinding + ":NAME"
	if len(e.unaccepted) == 1 {
		finding = e.unaccepted[0].finding
	}
	return fmt.Errorf("the branch wrote to a non-transactional table, and that write cannot be rolled back: run ALTER TABLE ... ENGINE = InnoDB, or add %q to \"accept\"", finding)
}

// leftBehind reports whether the warnings of the session's last rollback show a write that was not
// undone.
func (s *session) leftBehind(ctx context.Context, warnings []row) bool {
	for _, w := range warnings {
		if fmt.Sprint(w[1]) != errNotUndone {
			continue
		}
		// Temporary tables raise the same warning, but the session's reset drops them.
		made, err := s.row(ctx, "SHOW SESSION STATUS LIKE 'Com_create_temporary_table'")
		return err != nil || fmt.Sprint(made[1]) == "0"
	}
	return false
}
