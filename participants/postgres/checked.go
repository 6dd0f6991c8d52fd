package postgres

import (
	"fmt"
	"strconv"
	"strings"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/decree-tx/decree/participants/statements"
)

// A catalogue statement that writes has a "checked form", which makes the server fail if the row count differs
// from expect_rows. The driver can then send PREPARE TRANSACTION in the same round trip as the statement. Each
// connection parses the checked form once and reuses it.
//
// When a table changes, the server parses a cached statement again but keeps its old parameter types, which
// could misread an argument. The checked form detects this, because the literal 'now' equals now() only in the
// transaction that parsed it. It then fails, and the driver reruns the branch with freshly parsed statements.

const (
	// checkedForm wraps a statement. To fail, it casts a string that starts with checkMark to int, so the error
	// message carries the row count or reparsedMark. The statement in WITH runs even if nothing reads its rows.
	checkedForm  = "WITH touched AS (\n%s\nRETURNING 1) SELECT ('" + checkMark + "' || CASE WHEN 'now'::timestamptz = now() THEN '" + reparsedMark + "'%s END || ']')::int"
	checkedRows  = " WHEN (SELECT count(*) FROM touched) <> %d THEN (SELECT count(*) FROM touched)::text"
	checkMark    = "touched ["
	reparsedMark = "?"

	// maxParsed limits the statements that one connection caches outside batches. Each takes about ten kilobytes on the server.
	maxParsed = 100
)

// literalsAreStable reports whether the statement's literals mean the same in every branch. Date and time
// literals do not: the server evaluates them at parse time, with that moment's date and time zone.
func literalsAreStable(sql string) bool {
	l := statements.PostgreSQL.Lex(sql)
	for t := l.Next(); t.Kind != statements.End; t = l.Next() {
		if t.Kind == statements.String && (t.Text[0] == '$' || strings.ContainsAny(t.Text, "0123456789") || spellsRelativeTime(t.Text)) {
			return false
		}
	}
	return true
}

// checkedStatements returns the checked forms of a catalogue's statements, by name. The server may still reject
// a form when it parses it, for example if the statement already has RETURNING.
func checkedStatements(catalogue map[string]statements.Entry) map[string]string {
	all := map[string]string{}
	for name, entry := range catalogue {
		switch first, _ := firstWord(entry.SQL); first {
		case "INSERT", "UPDATE", "DELETE":
		default:
			continue
		}
		if entry.Returns != "" || !literalsAreStable(entry.SQL) {
			continue
		}
		rows := ""
		if entry.ExpectRows != nil {
			rows = fmt.Sprintf(checkedRows, *entry.ExpectRows)
		}
		all[name] = fmt.Sprintf(checkedForm, entry.SQL, rows)
	}
	return all
}

// touchedRows extracts the row count from the error of a checked form that failed because of that count.
func touchedRows(e *pgconn.PgError) (rows int64, miscounted bool) {
	_, after, marked := strings.Cut(e.Message, checkMark)
	number, _, _ := strings.Cut(after, "]")
	rows, err := strconv.ParseInt(number, 10, 64)
	return rows, marked && err == nil && e.Code == invalidText
}

// mayBeStale reports whether a checked form may have failed because a table changed after it was parsed. That
// includes the form's own check, an argument that does not fit its type, and a missing object, type or privilege.
func mayBeStale(e *pgconn.PgError) bool {
	switch e.Code[:min(len(e.Code), 2)] {
	case "0A", "22", "42", "XX":
		return true
	case "23":
		return e.TableName == "" // a domain constraint
	}
	return false
}
