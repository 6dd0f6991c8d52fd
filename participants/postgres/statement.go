package postgres

import (
	"errors"
	"fmt"
	"strings"
)

// checkStatement refuses the statements that would end or bend the transaction that the
// branch is, or leave something behind in the connection that the next branch
// would find. It reads words, not SQL: what gets past it meets the tag that PREPARE
// TRANSACTION must answer with, and the server takes one statement at a time.
func checkStatement(sql string) error {
	first, rest := firstWord(sql)
	switch first {
	case "":
		return errors.New("the statement is empty")
	case "BEGIN", "START", "COMMIT", "END", "ROLLBACK", "ABORT", "SAVEPOINT", "RELEASE", "PREPARE":
		return fmt.Errorf("%s is not allowed in a branch: decree begins and ends the transaction", first)
	case "SET":
		return checkSet(rest)
	case "RESET", "DISCARD", "LISTEN", "UNLISTEN", "NOTIFY", "LOAD", "DECLARE", "FETCH", "MOVE", "CLOSE", "DEALLOCATE", "EXECUTE", "COPY":
		return fmt.Errorf("%s is not allowed in a branch: it affects the connection, which other branches reuse", first)
	}
	return nil
}

func checkSet(rest string) error {
	scope, rest := firstWord(rest)
	what, _ := firstWord(rest)
	switch {
	case scope == "CONSTRAINTS":
		return nil
	case scope != "LOCAL":
		return errors.New("SET would outlive the branch: use SET LOCAL")
	case what == "ROLE" || what == "SESSION":
		// Only the role that is set while it prepares may finish the branch.
		return errors.New("changing the role is not allowed in a branch: it must run as the participant's role")
	}
	return nil
}

// allLookReadOnly reports whether all statements look as if they only read. It is a guess
// that saves a prepare: read finds out what they do.
func allLookReadOnly(work []statement) bool {
	for _, s := range work {
		// An advisory lock is held until the decision, like any other.
		if !looksReadOnly(s.SQL) || strings.Contains(strings.ToLower(s.SQL), "advisory") {
			return false
		}
	}
	return true
}

func looksReadOnly(sql string) bool {
	switch first, rest := firstWord(sql); first {
	case "SELECT", "VALUES", "TABLE", "SHOW":
		return true
	case "WITH":
		// A query that writes in its WITH would be asked twice each time.
		rest = strings.ToUpper(rest)
		for _, keyword := range []string{"INSERT", "UPDATE", "DELETE", "MERGE"} {
			if strings.Contains(rest, keyword) {
				return false
			}
		}
		return true
	}
	return false
}

// firstWord is the first word of some SQL, in capitals, and what follows it. Spaces,
// comments and opening parentheses before it do not count.
func firstWord(sql string) (first, rest string) {
	sql = skipToWord(sql)
	end := strings.IndexFunc(sql, func(r rune) bool {
		return !(r >= 'a' && r <= 'z' || r >= 'A' && r <= 'Z' || r == '_')
	})
	if end < 0 {
		end = len(sql)
	}
	return strings.ToUpper(sql[:end]), sql[end:]
}

// skipToWord passes over what may stand before a statement.
func skipToWord(sql string) string {
	for {
		sql = strings.TrimLeft(sql, " \t\r\n\f\v(;")
		switch {
		case strings.HasPrefix(sql, "--"):
			if end := strings.IndexAny(sql, "\r\n"); end >= 0 {
				sql = sql[end:]
			} else {
				sql = ""
			}
		case strings.HasPrefix(sql, "/*"):
			sql = skipComment(sql[len("/*"):])
		default:
			return sql
		}
	}
}

// skipComment passes over a comment that has begun; PostgreSQL's may hold others.
func skipComment(sql string) string {
	for depth := 1; depth > 0; {
		next := strings.IndexAny(sql, "/*")
		switch {
		case next < 0:
			return ""
		case strings.HasPrefix(sql[next:], "*/"):
			depth--
			next += 2
		case strings.HasPrefix(sql[next:], "/*"):
			depth++
			next += 2
		default:
			next++
		}
		sql = sql[next:]
	}
	return sql
}
