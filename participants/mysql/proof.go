package mysql

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/decree-tx/decree/participants/mysql/mysqlerr"
)

// A statement may share a transaction only with a proof that it cannot observe the difference. batchable.go rules out
// what its text shows, and lists its tables. Each pass then takes the metadata locks of those tables, and reads their
// definitions and triggers before any member runs. A change to either needs an exclusive metadata lock, so the proof
// holds until the pass ends. Nothing is cached. The proof also shows that the pass can keep the statement from waiting for
// a lock (waits.go).

// examination is what a transaction has found out about its session and its locked tables.
type examination struct {
	s        *session
	tables   []*examinedTable
	settings []row
	grants   [2][]row // from before the session's privileges were refreshed, and from after the triggers were read
}

type examinedTable struct {
	tableUse
	failure    error // why the server has refused to lock or describe it
	definition []row
	triggers   []row
}

// newExamination prepares to examine the tables of some statements.
func newExamination(s *session, texts []*sqlText) *examination {
	e := &examination{s: s}
	for _, text := range texts {
		for _, use := range text.tables {
			if t := e.table(use); t != nil {
				t.events = slices.Concat(t.events, use.events)
			} else {
				use.database = cmp.Or(use.database, s.database)
				e.tables = append(e.tables, &examinedTable{tableUse: use})
			}
		}
	}
	return e
}

func (e *examination) table(use tableUse) *examinedTable {
	for _, t := range e.tables {
		if t.name == use.name && t.database == cmp.Or(use.database, e.s.database) {
			return t
		}
	}
	return nil
}

func (r relation) quoted() string { return quoteName(r.database) + "." + quoteName(r.name) }

// lockedOut is the error of an examination that had to wait for a table, so that its transaction may have ended.
type lockedOut struct {
	error
	table *examinedTable
}

func (e lockedOut) Unwrap() error { return e.error }

// run starts a transaction with the given steps, and examines the tables in it. That takes one round trip, and one
// more for each table that the server refuses.
func (e *examination) run(ctx context.Context, begin ...step) error {
	var steps []step
	var about []*examinedTable
	add := func(t *examinedTable, more ...step) {
		steps, about = append(steps, more...), append(about, slices.Repeat([]*examinedTable{t}, len(more))...)
	}
	needsGrants := !e.s.listsTriggersToWriters()
	if needsGrants { // SHOW GRANTS is always current, but a session learns of some privileges only from these statements.
		add(nil, step{sql: "SHOW GRANTS", read: into(&e.grants[0])}, step{sql: e.s.setup[0]})
		if e.s.database != "" {
			add(nil, step{sql: e.s.useDatabase()})
		}
	}
	add(nil, begin...)
	for _, t := range e.tables { // All locks come first, because MySQL reads the triggers from the transaction's snapshot.
		if slices.Contains(t.events, "INSERT") { // The user may lack the SELECT privilege.
			add(t, step{sql: e.s.noWait + "EXPLAIN INSERT INTO " + t.quoted() + " VALUES ()"})
			continue
		}
		query := "SELECT RAND() FROM " + t.quoted() + " LIMIT 0" // RAND keeps it out of MariaDB's query cache, which takes no lock.
		if len(t.events) > 0 {                                   // A member must not have to wait for the stronger metadata lock of a write.
			query += " FOR UPDATE"
		}
		add(t, step{sql: e.s.noWait + query})
	}
	for _, t := range e.tables {
		add(t, step{sql: "SHOW CREATE TABLE " + t.quoted(), read: into(&t.definition)})
		if len(t.events) > 0 {
			add(t, step{sql: triggersQuery, args: []any{t.database, t.name}, read: into(&t.triggers)})
		}
	}
	add(nil, step{sql: settingsQuery, read: into(&e.settings)})
	if needsGrants {
		add(nil, step{sql: "SHOW GRANTS", read: into(&e.grants[1])})
	}
	for {
		done, err := e.s.pipeline(ctx, steps)
		if err == nil || done < 0 || about[done] == nil {
			return err
		}
		if mysqlerr.Retryable(err) {
			return lockedOut{err, about[done]}
		}
		about[done].failure = err
		rest, theirs := steps[done:], about[done:]
		steps, about = nil, nil
		for i, t := range theirs {
			if t == nil || t.failure == nil {
				add(t, rest[i])
			}
		}
	}
}

// The limits override sql_select_limit.
const (
	triggersQuery = "SELECT trigger_name, event_manipulation, action_statement FROM information_schema.triggers" +
		" WHERE event_object_schema = ? AND event_object_table = ? LIMIT 1000000"
	// With the first setting, IS NULL finds the row that the session inserted last.
	settingsQuery = "SELECT @@sql_auto_is_null, @@innodb_autoinc_lock_mode LIMIT 1"
)

// obstacle returns why a statement of the examination must run alone, or "". It queries the server only for the
// routines of a statement with "batch": true.
func (e *examination) obstacle(ctx context.Context, text *sqlText) (string, error) {
	var autoIsNull, autoIncMode int64
	if len(e.settings) != 1 || e.settings[0].scan(&autoIsNull, &autoIncMode) != nil {
		return "", fmt.Errorf("the server returned the unexpected settings %v", e.settings)
	}
	refusesWaits := e.s.server.refusesWaits()
	trusted := text.trusted && refusesWaits // Nothing else keeps the user's code from waiting.
	switch call := text.unsafeCall(e.s.server); {
	case autoIsNull != 0:
		return "the setting sql_auto_is_null", nil
	case strings.Contains(e.s.mode, "ORACLE"):
		return "the sql_mode ORACLE", nil
	case call != "" && !trusted:
		return call, nil
	}
	routines := wordSet(strings.Join(slices.Concat(text.calls, text.schemas), " "))
	var last *examinedTable
	hiddenCode := false
	for _, use := range text.tables {
		if obstacle := e.tableObstacle(use, trusted, routines); obstacle != "" {
			return obstacle, nil
		}
		last = e.table(use)
		hiddenCode = hiddenCode || e.mayHideTriggers(use)
		if autoIncMode != interleavedIDs && refusesWaits && slices.Contains(use.events, "INSERT") && e.mayAutoIncrement(last) {
			return "the AUTO-INC lock of the table " + last.name + autoIncAdvice, nil
		}
	}
	switch {
	case !refusesWaits:
		return text.keyed.prove(last), nil
	case !trusted:
		return "", nil
	case autoIncMode != interleavedIDs && (hiddenCode || len(routines) > 0):
		return "the AUTO-INC locks that its triggers or routines could need" + autoIncAdvice, nil
	}
	return routineObstacle(ctx, e.s, routines)
}

// mayAutoIncrement reports whether a table has an AUTO_INCREMENT column, or the sql_mode would hide one.
func (e *examination) mayAutoIncrement(t *examinedTable) bool {
	return strings.Contains(e.s.mode, "NO_FIELD_OPTIONS") || tokensOf(fmt.Sprint(t.definition[0][1])).positions("AUTO_INCREMENT") != nil
}

// mayHideTriggers reports whether a use of a table could run a trigger that the user may not see.
func (e *examination) mayHideTriggers(use tableUse) bool {
	table := e.table(use).relation
	visible := e.s.listsTriggersToWriters() || (grantsTrigger(e.grants[0], table) && grantsTrigger(e.grants[1], table))
	return len(use.events) > 0 && !visible
}

// tableObstacle examines one use of a table. It adds the words of the triggers that the user vouches for to routines.
func (e *examination) tableObstacle(use tableUse, trusted bool, routines map[string]bool) string {
	t := e.table(use)
	switch {
	case t.failure != nil:
		return fmt.Sprintf("the table %s, which decree cannot examine (%v)", t.name, t.failure)
	case len(t.definition) != 1 || len(t.definition[0]) != 2:
		return "the view " + t.name
	}
	if obstacle := tableObstacle(fmt.Sprint(t.definition[0][1]), e.s.server); obstacle != "" {
		return obstacle + " of the table " + t.name
	}
	for _, trigger := range t.triggers {
		name, events, body := fmt.Sprint(trigger[0]), fmt.Sprint(trigger[1]), fmt.Sprint(trigger[2])
		if !slices.ContainsFunc(use.events, func(event string) bool { return strings.Contains(events, event) }) {
			continue
		}
		if !trusted {
			return "the trigger " + name + " on " + t.name
		}
		if obstacle := bodyObstacle(body); obstacle != "" {
			return obstacle + " in the trigger " + name
		}
		addWords(routines, body)
	}
	if e.mayHideTriggers(use) && !trusted {
		return fmt.Sprintf("the triggers that %s may have, which decree can see only after GRANT TRIGGER ON %s to its user", t.name, t.quoted())
	}
	return ""
}

func addWords(names map[string]bool, body string) {
	maps.Copy(names, wordSet(strings.Join(routineWord.FindAllString(strings.ToUpper(body), -1), " ")))
}

// routineObstacle examines the visible routines among the names, and those that they mention.
func routineObstacle(ctx context.Context, s *session, names map[string]bool) (obstacle string, err error) {
	err = eachRoutine(ctx, s, names, func(_, name, body string) bool {
		if found := bodyObstacle(body); found != "" {
			obstacle = found + " in the routine " + name
		}
		addWords(names, body)
		return obstacle == ""
	})
	return obstacle, err
}
