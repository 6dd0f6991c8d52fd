package mysql

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"

	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/mysql/mysqlerr"
	"github.com/decree-tx/decree/participants/sqldriver"
)

// A table of MyISAM, Aria, MEMORY or CSV keeps what was written to it, whatever
// becomes of the transaction. So no branch may write to one. A statement that does
// so itself is refused before it runs: the server says which table it would change.
// What triggers and procedures do shows only once it is done, by a warning of the
// server's; then the branch is refused, and the reason says what stays.

// nontransactionalTable is a table without transactions. It is the error of writing to it.
type nontransactionalTable struct{ schema, name, engine string }

func (t *nontransactionalTable) Error() string {
	return fmt.Sprintf("the table %s.%s (%s) is not transactional, so an abort could not undo writes to it: ALTER TABLE %s.%s ENGINE = InnoDB",
		t.schema, t.name, t.engine, quoteName(t.schema), quoteName(t.name))
}

// nontransactionalTables are all of a server's, by their names in upper case.
type nontransactionalTables map[string][]*nontransactionalTable

// maxNontransactionalTables bounds the list. What writes to those beyond it is refused
// after the fact, like a trigger.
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

// refreshNontransactional keeps up with tables that are made while the driver runs.
// Somebody who alters a table can keep the server from answering.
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

// changes is what the server makes of a statement in EXPLAIN: the first table is the
// one that is changed. Its quotes are those of the sql_mode.
var changes = regexp.MustCompile("^(?:/\\* select#1 \\*/ )?(?:insert|replace|update|delete)[a-z_ ]* [`\"]([^`\"]+)[`\"]\\.[`\"]([^`\"]+)[`\"]")

// changedBy is the table without transactions that a statement changes, or nil. The
// server is asked only where the statement has such a table's name in it.
func (p nontransactionalTables) changedBy(ctx context.Context, s *session, c compiled, text string, args ...any) (*nontransactionalTable, error) {
	if c.reads || c.calls || !p.named(c.names) {
		return nil, nil
	}
	_, err := s.exec(ctx, s.server.explain+text, args...)
	if mysqlerr.Retryable(err) {
		return nil, err // the statement itself might get the lock, and would run unchecked
	}
	if refusal, err := classify(err); refusal != nil || err != nil {
		return nil, err // a refusal will be told when the statement runs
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

// checkNontransactional is the end of a branch's statements where the server has such
// tables. A rollback to a savepoint that undoes nothing tells by a warning whether the
// whole rollback would leave something, and the logarithm's inverse overflows by that.
func (b *batch) checkNontransactional() {
	b.add(nil, "SAVEPOINT decree")
	b.add(nil, "ROLLBACK TO SAVEPOINT decree")
	b.add(nil, "SELECT EXP(710 * @@warning_count)")
}

// suspectsNontransactional reports whether an error is that of checkNontransactional. It
// may be wrong: Aria refuses savepoints even where it was only read, and temporary tables
// count as well. The branch's rollback has the truth.
func suspectsNontransactional(err error) bool {
	number := mysqlerr.Number(err)
	return number == errNoSavepoint || number == errOutOfRange && strings.Contains(err.Error(), "@@warning_count")
}

var errLeftBehind = errors.New("a trigger or procedure wrote to a non-transactional table, which is not allowed in a branch, and that write cannot be rolled back: ALTER TABLE ... ENGINE = InnoDB")

// leftBehind reports whether the rollback that the session has just answered left
// something behind.
func (s *session) leftBehind(ctx context.Context, warnings []row) bool {
	for _, w := range warnings {
		if fmt.Sprint(w[1]) != errNotUndone {
			continue
		}
		// Temporary tables are not undone either, and end with the session's use.
		made, err := s.row(ctx, "SHOW SESSION STATUS LIKE 'Com_create_temporary_table'")
		return err != nil || fmt.Sprint(made[1]) == "0"
	}
	return false
}

// maxWarnings are what a person reads.
const maxWarnings = 20

// nontransactionalWarnings tell whoever registers the database of tables without
// transactions that branches may come upon.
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

var _ participants.WarningProber = Driver{}
