package postgres

import (
	"fmt"
	"regexp"
	"strconv"
	"strings"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/decree-tx/decree/participants/statements"
)

// A statement of the catalogue that writes is checked by the server itself, once a
// connection has met it: then the branch is prepared in the trip that does its work. And
// such a statement is parsed once for each connection.
//
// The server parses it again by itself where its tables have changed, but keeps the types
// that its parameters had. This shows: 'now' in quotes is the beginning of the transaction
// in which the statement was parsed. So it fails before it has done anything, and the
// branch is run again with statements that are parsed anew.

const (
	// checkedForm runs a statement and fails with checkMark, and with how many rows it has
	// touched: no number begins like that. What is in WITH runs when its rows are asked for,
	// or at the end.
	checkedForm  = "WITH touched AS (\n%s\nRETURNING 1) SELECT ('" + checkMark + "' || CASE WHEN 'now'::timestamptz = now() THEN '" + reparsedMark + "'%s END || ']')::int"
	checkedRows  = " WHEN (SELECT count(*) FROM touched) <> %d THEN (SELECT count(*) FROM touched)::text"
	checkMark    = "touched ["
	reparsedMark = "?"

	// maxParsed bounds what a connection keeps parsed of a large catalogue: each statement
	// takes some ten kilobytes of the server's memory.
	maxParsed = 100
)

// literalsAreStable reports whether the literals of a statement mean the same in each branch. What
// reads as a time is read when the statement is parsed: in the time zone of that moment, and
// 'today' as that day.
func literalsAreStable(sql string) bool {
	parts := strings.Split(betweenLiterals.ReplaceAllString(sql, ""), "'")
	if len(parts) > 1 && hidesLiterals.MatchString(sql) {
		return false
	}
	for i, part := range parts {
		if i%2 == 1 && timeLiteral.MatchString(part) {
			return false
		}
	}
	return !dollarQuote.MatchString(sql)
}

var (
	betweenLiterals = regexp.MustCompile(`'\s*'`) // a quote in a literal, or the end of its line
	hidesLiterals   = regexp.MustCompile(`["\\]|--|/\*`)
	dollarQuote     = regexp.MustCompile(`\$[^0-9]`)
	timeLiteral     = regexp.MustCompile(`(?i)[0-9]|(^|[^a-z])(now|today|tomorrow|yesterday)($|[^a-z])`)
)

// checkedStatements has the checked form of each statement in a catalogue that may have
// one. Whether it does, the server says when it parses it: none has RETURNING.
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

// touchedRows reads how many rows a statement has touched out of the error of its checked
// form, where that is the reason.
func touchedRows(e *pgconn.PgError) (rows int64, miscounted bool) {
	_, after, marked := strings.Cut(e.Message, checkMark)
	number, _, _ := strings.Cut(after, "]")
	rows, err := strconv.ParseInt(number, 10, 64)
	return rows, marked && err == nil && e.Code == invalidText
}

// mayBeStale reports whether the error of a checked form may come from a table that has
// changed since it was parsed: it says so, or a value does not fit its parameter's type, or
// something is not there or not allowed.
func mayBeStale(e *pgconn.PgError) bool {
	switch e.Code[:min(len(e.Code), 2)] {
	case "0A", "22", "42":
		return true
	case "23":
		return e.TableName == "" // a domain's rule
	}
	return false
}
