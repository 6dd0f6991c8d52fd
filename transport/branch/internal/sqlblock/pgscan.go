package sqlblock

import (
	"strings"

	"github.com/decree-tx/decree/participants/statements"
)

// EndsTransaction reports whether any of the PostgreSQL statements in query would end the open
// transaction. This must be known before the query is sent, because the statements after a
// ROLLBACK commit automatically, even those in the same query. A procedure or a DO block cannot
// end a transaction that began with BEGIN.
func EndsTransaction(query string) bool {
	return hasStatement(query, func(first statements.Token, l statements.Lexer) bool {
		switch {
		case first.Is("ROLLBACK"):
			next := l.Next()
			if next.Is("WORK", "TRANSACTION") {
				next = l.Next()
			}
			return !next.Is("TO")
		case first.Is("PREPARE"): // A prepared statement can be named "transaction".
			return l.Next().Is("TRANSACTION") && !l.Next().Is("AS", "(")
		}
		return first.Is("COMMIT", "END", "ABORT")
	})
}

// ClosesAllCursors reports whether one of the PostgreSQL statements in query is CLOSE ALL.
func ClosesAllCursors(query string) bool {
	return hasStatement(query, func(first statements.Token, l statements.Lexer) bool {
		return first.Is("CLOSE") && l.Next().Is("ALL")
	})
}

// hasStatement reports whether any statement in query matches, given its first token and a lexer for the rest.
func hasStatement(query string, matches func(statements.Token, statements.Lexer) bool) bool {
	l := statements.PostgreSQL.Lex(query)
	inBody := false // between BEGIN ATOMIC and its END
	for token := l.Next(); token.Kind != statements.End; token = l.Next() {
		if inBody && token.Is("END") {
			inBody = false
		} else if matches(token, l) {
			return true
		}
		if token.Text != ";" && !strings.Contains(l.Rest(), ";") {
			return false
		}
		routine := token.Is("CREATE") && createsRoutine(l)
		for previous := token; token.Text != ";" && token.Kind != statements.End; previous, token = token, l.Next() {
			if routine && previous.Is("BEGIN") && token.Is("ATOMIC") {
				inBody = true
				break
			}
		}
	}
	return false
}

// createsRoutine reports whether the text after CREATE defines a function or a procedure.
func createsRoutine(l statements.Lexer) bool {
	next := l.Next()
	if next.Is("OR") && l.Next().Is("REPLACE") {
		next = l.Next()
	}
	return next.Is("FUNCTION", "PROCEDURE")
}
