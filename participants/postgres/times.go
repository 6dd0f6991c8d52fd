package postgres

import (
	"regexp"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5/pgtype"

	"github.com/decree-tx/decree/participants/statements"
)

// The server reads some words, such as now, as the time at which the transaction began. The members of a batch would
// share that time, so every conversion of text to a time is an obstacle, unless the driver can see the text itself.
// This file checks the text that it can see: literals and arguments. proofQuery finds all other conversions.

// relativeTimes are the words that the server's input of dates and times resolves with the transaction's time. They
// can be anywhere in a value, as in "now()", "today 12:00" or the range "[now,)".
var relativeTimes = []string{"now", "today", "tomorrow", "yesterday"}

// verbatimTypes are common types whose input is never read as a time. An argument of any other type is checked.
var verbatimTypes = []uint32{
	pgtype.TextOID, pgtype.VarcharOID, pgtype.BPCharOID, pgtype.JSONOID, pgtype.JSONBOID, pgtype.ByteaOID,
	pgtype.TextArrayOID, pgtype.VarcharArrayOID, pgtype.BPCharArrayOID, pgtype.JSONArrayOID, pgtype.JSONBArrayOID, pgtype.ByteaArrayOID,
}

// mayBeRelativeTime reports whether the server could read a value, or an element of it, as the transaction's time.
// A backslash could spell any word, and the input of an array, range or row drops double quotes inside a word.
func mayBeRelativeTime(value string) bool {
	return strings.Contains(value, `\`) || hasRelativeTime(value) || hasRelativeTime(strings.ReplaceAll(value, `"`, ""))
}

func hasRelativeTime(value string) bool {
	notLetter := func(r rune) bool { return (r < 'a' || r > 'z') && (r < 'A' || r > 'Z') }
	for word := range strings.FieldsFuncSeq(value, notLetter) {
		if (statements.Token{Text: word}).Is(relativeTimes...) {
			return true
		}
	}
	return false
}

// spellsRelativeTime is mayBeRelativeTime for a literal as it is written, in which a word can span several lines.
func spellsRelativeTime(literal string) bool {
	if mayBeRelativeTime(literal) {
		return true
	}
	return strings.ContainsAny(literal, "\r\n") && mayBeRelativeTime(betweenLiterals.ReplaceAllString(literal, ""))
}

// betweenLiterals matches the gap between the parts of a literal that is continued on the next line.
var betweenLiterals = regexp.MustCompile(`'(\s|--[^\r\n]*)+'`)

// literalObstacle returns an obstacle if the server could read a literal as the transaction's time. The server does not
// report the types of literals, so this applies to all of them. The result has none of the user's data.
func literalObstacle(sql string) string {
	l := statements.PostgreSQL.Lex(sql)
	for t := l.Next(); t.Kind != statements.End; t = l.Next() {
		if t.Kind == statements.String && spellsRelativeTime(t.Text) {
			return "a literal that could spell now, today, tomorrow or yesterday"
		}
	}
	return ""
}

// verbatimArguments returns, for each parameter, whether any value is safe. A parameter with a cast can be text in
// one place and converted in another, and PL/pgSQL converts text without any cast.
func (text *sqlText) verbatimArguments(types []uint32) []bool {
	verbatim := make([]bool, len(types))
	for i, oid := range types {
		verbatim[i] = slices.Contains(verbatimTypes, oid) && !text.castArguments[i+1] && text.Read == nil
	}
	return verbatim
}

// passesRelativeTime reports whether the server could read an argument as the transaction's time. The literals of an
// inline statement count too, because its proof is for all statements of its shape.
func (st statement) passesRelativeTime(verbatim []bool) bool {
	for i, arg := range st.Args {
		if (i >= len(verbatim) || !verbatim[i]) && mayBeRelativeTime(string(text(arg))) {
			return true
		}
	}
	return st.Name == "" && literalObstacle(st.SQL) != ""
}
