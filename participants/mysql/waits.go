package mysql

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/decree-tx/decree/participants/internal/rowhint"
	"github.com/decree-tx/decree/participants/statements"
)

// Only the first member of a pass may wait for a lock (see [sqldriver.RunBatch]). InnoDB looks for a deadlock as soon
// as a wait begins, and rolls back the smaller transaction, which is rarely the batch. The later members must therefore
// not even begin to wait.
//
// MariaDB accepts a lock timeout of 0, and then refuses a row lock or a metadata lock without queueing for it. It still
// queues for the AUTO-INC lock of a table, so a statement that could need that lock runs alone.
//
// On MySQL, only a query can refuse to wait. The pass therefore locks a member's rows with NOWAIT before it runs the
// member. That is enough only for an update that finds its row by the primary key, and changes no index. Any other
// write can wait for a gap, for an entry of another index, or for the row behind a foreign key, and runs alone.

const (
	// refuseWaits precedes the later members on MariaDB.
	refuseWaits = "SET SESSION innodb_lock_wait_timeout = 0, SESSION lock_wait_timeout = 0"
	// interleavedIDs is the value of innodb_autoinc_lock_mode with which no statement takes the AUTO-INC lock.
	interleavedIDs = 2
	autoIncAdvice  = " (set innodb_autoinc_lock_mode = 2 on the server)"
)

// keyedUpdate is an UPDATE of one table whose condition is a conjunction.
type keyedUpdate struct {
	assigned []string          // the columns that it sets, in lower case
	equal    map[string]string // see [rowhint.Equalities]
	setAt    int               // the offset of the keyword SET in the statement

	// These are set by the proof.
	lock      compiled // locks the row without waiting, and fails unless it exists
	arguments []int    // for each placeholder of lock, the index of the statement's argument
}

// readKeyedUpdate returns nil for any other statement.
func readKeyedUpdate(sql string, text *sqlText) *keyedUpdate {
	sql = strings.TrimSpace(sql)
	u := &keyedUpdate{equal: rowhint.Equalities(statements.MySQL, sql)}
	if u.equal == nil || len(text.tables) != 1 || !slices.Equal(text.tables[0].events, []string{"UPDATE"}) {
		return nil
	}
	ts, l, depth := tokensOf(sql), statements.MySQL.Lex(sql), 0
	for i, t := range ts {
		l.Next()
		switch word := ts.keyword(i); {
		case t.Is("("):
			depth++
		case t.Is(")"):
			depth--
		case depth > 0:
		case word == "WHERE":
			return u
		case word == "SET" && u.setAt == 0, t.Is(","):
			u.setAt = cmp.Or(u.setAt, len(sql)-len(l.Rest())-len(t.Text))
			column := i + 1
			for ts.at(column + 1).Is(".") {
				column += 2
			}
			u.assigned = append(u.assigned, strings.ToLower(ts.name(column)))
		}
	}
	return nil
}

// tableKeys is what a table's definition says about its indexes. The names are in lower case.
type tableKeys struct {
	primary   []string        // nil if it has no primary key, or one on the prefix of a column
	unindexed map[string]bool // the columns on which no index depends
	automatic []string        // the columns with ON UPDATE
}

// readKeys reads the output of SHOW CREATE TABLE, which lists the columns before the indexes. A generated column refers
// only to the generated columns before it, so one backward pass finds everything that an index depends on.
func readKeys(definition string) tableKeys {
	keys, indexed := tableKeys{unindexed: map[string]bool{}}, map[string]bool{}
	for _, item := range slices.Backward(definitionItems(tokensOf(definition))) {
		var names []string
		for i := range item {
			if name := item.name(i); name != "" {
				names = append(names, strings.ToLower(name))
			}
		}
		has := func(first, second string) bool {
			return slices.ContainsFunc(item.positions(first), func(i int) bool { return item.keyword(i+1) == second })
		}
		isColumn := len(names) > 0 && !item[0].Is("PRIMARY", "UNIQUE", "KEY", "FULLTEXT", "SPATIAL", "CONSTRAINT")
		switch {
		case has("PRIMARY", "KEY"):
			keys.primary = primaryColumns(item)
		case item.at(0).Is("CONSTRAINT"): // A foreign key has an index of its own.
			continue
		case isColumn && has("ON", "UPDATE"):
			keys.automatic = append(keys.automatic, names[0])
		}
		switch {
		case isColumn && !indexed[names[0]]:
			keys.unindexed[names[0]] = true
		case isColumn && !has("GENERATED", "ALWAYS"):
		default:
			if open := slices.IndexFunc(item, func(t statements.Token) bool { return t.Is("(") }); open >= 0 {
				for i := range item[open:] {
					indexed[strings.ToLower(item.name(open+i))] = true
				}
			}
		}
	}
	return keys
}

// positions returns where a keyword occurs.
func (ts tokens) positions(word string) (found []int) {
	for i := range ts {
		if ts.keyword(i) == word {
			found = append(found, i)
		}
	}
	return found
}

// definitionItems splits the first list in parentheses at its commas.
func definitionItems(ts tokens) (items []tokens) {
	depth, start := 0, 0
	for i, t := range ts {
		if depth == 1 && t.Is(",", ")") {
			items, start = append(items, ts[start:i]), i+1
		}
		switch {
		case t.Is("(") && depth == 0:
			depth, start = 1, i+1
		case t.Is("("):
			depth++
		case t.Is(")") && depth == 1:
			return items
		case t.Is(")"):
			depth--
		}
	}
	return nil
}

func primaryColumns(key tokens) (columns []string) {
	for _, part := range definitionItems(key) {
		if part.at(1).Is("(") {
			return nil
		}
		columns = append(columns, strings.ToLower(part.name(0)))
	}
	return columns
}

// prove returns an obstacle unless locking one row keeps the update from waiting, and otherwise builds that lock. u may be nil.
func (u *keyedUpdate) prove(t *examinedTable) (obstacle string) {
	const notKeyed = "a lock wait, which MySQL can rule out only for an UPDATE of one row by its primary key, as in WHERE id = ?"
	if u == nil {
		return notKeyed
	}
	keys := readKeys(fmt.Sprint(t.definition[0][1]))
	if keys.primary == nil {
		return notKeyed
	}
	for _, column := range slices.Concat(u.assigned, keys.automatic) {
		if !keys.unindexed[column] {
			return fmt.Sprintf("a lock wait, which MySQL cannot rule out for a change of the indexed column %s.%s", t.name, column)
		}
	}
	// The sum overflows unless there is exactly one row. A missing row has no lock, and another session could insert it.
	var parts []string
	sql := "DO (SELECT ~0 + (COUNT(*) <> 1) FROM " + t.quoted() + forcePrimary + "WHERE TRUE"
	u.arguments = nil
	for _, column := range keys.primary {
		value, ok := u.equal[column]
		if !ok {
			return notKeyed
		}
		sql += " AND " + quoteName(column) + " = "
		if number, isArgument := strings.CutPrefix(value, "$"); isArgument {
			position, _ := strconv.Atoi(number) // Equalities has written it.
			parts, u.arguments, sql = append(parts, sql), append(u.arguments, position-1), ""
		} else {
			sql += value
		}
	}
	u.lock = compiled{parts: append(parts, sql+" FOR UPDATE NOWAIT)")}
	return ""
}

// forcePrimary keeps the server from reaching a row through another index, whose entry it would lock too.
const forcePrimary = " FORCE INDEX (PRIMARY) "

// lockStep returns the step that locks the row of a statement, and makes the statement use the same index.
func (u *keyedUpdate) lockStep(st *statement) (step, error) {
	values := make([]any, len(u.arguments))
	for n, i := range u.arguments {
		if i >= len(st.bound) {
			return step{}, fmt.Errorf("the key is argument %d, which the statement lacks", i+1)
		}
		values[n] = st.bound[i]
	}
	sql, args, err := u.lock.text(values)
	st.text = st.text[:u.setAt] + forcePrimary + st.text[u.setAt:]
	return step{sql: sql, args: args}, err
}

// forbidWaits gives each member after the first the steps that keep it from waiting.
func (r *pass) forbidWaits() {
	for _, m := range r.members[1:] {
		switch {
		case m.failed:
		case r.s.server.refusesWaits():
			m.before = []step{{sql: refuseWaits}}
		default:
			for n, text := range m.texts {
				lock, err := text.keyed.lockStep(&m.statements[n])
				m.before, m.failed = append(m.before, lock), m.failed || err != nil
			}
		}
	}
}

// allowWaits undoes refuseWaits for the metadata locks that the end of a transaction needs, as a backup holds those briefly.
func (r *pass) allowWaits() {
	if r.s.server.refusesWaits() {
		seconds := max(int(time.Duration(r.p.cfg.LockTimeout)/time.Second), 1)
		r.s.unsent = r.s.unsent.and(fmt.Sprintf("SESSION lock_wait_timeout = %d", seconds))
	}
}

// refusesWaits reports whether the server accepts a lock timeout of 0.
func (s *server) refusesWaits() bool { return s.shortestWait == 0 }
