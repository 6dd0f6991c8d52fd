package mysql

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"

	"github.com/decree-tx/decree/participants/mysql/mysqlerr"
	"github.com/decree-tx/decree/participants/sqldriver"
)

// A rollback does not undo writes to MyISAM, Aria, MEMORY or CSV tables, so branches must not write
// to them. The driver finds a direct write with EXPLAIN, and rejects the statement before it runs.
// A write by a trigger or procedure can be detected only afterwards, from a server warning. The
// branch then votes no, and the reason says that the write could not be rolled back.

// nontransactionalTable is a table whose engine has no transactions. It is also the error for a
// write to that table.
type nontransactionalTable struct{ schema, name, engine string }

func (t *nontransactionalTable) Error() string {
	return fmt.Sprintf("the table %s.%s (%s) is not transactional, so an abort could not undo writes to it: ALTER TABLE %s.%s ENGINE = InnoDB",
		t.schema, t.name, t.engine, quoteName(t.schema), quoteName(t.name))
}

// nontransactionalTables lists such tables in all user databases, by upper-case table name.
type nontransactionalTables map[string][]*nontransactionalTable

// maxNontransactionalTables limits the list. A write to a table beyond the limit is detected only
// afterwards, like a write by a trigger.
const maxNontransactionalTables = 10000

func listNontransactionalTables(ctx context.Context, s *session) (nontransactionalTables, error) {
	rows, err := s.query(ctx, "SELECT t.table_schema, t.table_name, t.engine FROM information_schema.tables t"+
		" JOIN information_schema.engines e ON e.engine = t.engine"+
		" WHERE t.table_schema NOT IN ('information_schema', 'performance_schema', 'mysql', 'sys')"+
		" AND t.table_type = 'BASE TABLE' AND e.transactions <> 'YES' ORDER BY 1, 2 LIMIT ?", int64(maxNontransactionalTables))
	if err != nil {
		return nil, fmt.Errorf("read the storage engines of the tables: %w", err)
	}
	all := nontransactionalTables{}
	for _, r := range rows {
		t := &nontransactionalTable{}
		if err := r.scan(&t.schema, &t.name, &t.engine); err != nil {
			return nil, err
		}
		key := strings.ToUpper(t.name)
		all[key] = append(all[key], t)
	}
	return all, nil
}

// refreshNontransactional reloads the list, to include newly created tables. It has a timeout,
// because a concurrent ALTER TABLE can block the query.
func (p *participant) refreshNontransactional(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, sqldriver.InspectTimeout)
	defer cancel()
	return p.withSession(ctx, func(s *session) error {
		tables, err := listNontransactionalTables(ctx, s)
		if err == nil {
			p.nontransactional.Store(&tables)
		}
		return err
	})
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
	if mysqlerr.Retryable(err) {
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

var errLeftBehind = errors.New("a trigger or procedure wrote to a non-transactional table, which is not allowed in a branch, and that write cannot be rolled back: ALTER TABLE ... ENGINE = InnoDB")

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

// maxWarnings keeps a list of warnings short enough to read.
const maxWarnings = 20

// nontransactionalWarnings returns warnings about non-transactional tables that raw SQL, triggers
// or routines might write to.
func (i inspection) nontransactionalWarnings(ctx context.Context, tables nontransactionalTables) ([]string, error) {
	row, err := i.session.row(ctx, "SELECT DATABASE()")
	if err != nil || len(tables) == 0 {
		return nil, err
	}
	programs, err := i.session.query(ctx, "SELECT CONCAT('the trigger ', trigger_name), action_statement FROM information_schema.triggers WHERE trigger_schema = DATABASE()"+
		" UNION ALL SELECT CONCAT('the ', LOWER(routine_type), ' ', routine_name), IFNULL(routine_definition, '') FROM information_schema.routines WHERE routine_schema = DATABASE()")
	if err != nil {
		return nil, fmt.Errorf("inspect triggers and procedures: %w", err)
	}
	var warnings []string
	for _, key := range slices.Sorted(maps.Keys(tables)) {
		for _, t := range tables[key] {
			if t.schema != fmt.Sprint(row[0]) {
				continue
			}
			if i.cfg.RawSQL {
				warnings = append(warnings, "requests that write to this table will be refused: "+t.Error())
			}
			mention := regexp.MustCompile(`(?i)(^|[^\pL\pN_$])` + regexp.QuoteMeta(t.name) + `($|[^\pL\pN_$])`)
			for _, program := range programs {
				if mention.MatchString(fmt.Sprint(program[1])) {
					warnings = append(warnings, fmt.Sprintf("%s refers to a table that branches must not write to: %v", program[0], t))
				}
			}
		}
	}
	if more := len(warnings) - maxWarnings; more > 0 {
		warnings = append(warnings[:maxWarnings], fmt.Sprintf("and %d more similar warnings", more))
	}
	return warnings, nil
}
