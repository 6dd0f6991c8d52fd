package postgres

import (
	"errors"
	"fmt"
	"strings"
)

// checkStatement rejects statements that would end the branch's transaction, change its role, or leave state in
// the connection. It looks only at the leading keywords. Two more defences catch the rest: the extended
// protocol accepts only one statement at a time, and the driver checks the command tag of PREPARE TRANSACTION.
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
		// Only the role that prepares a branch may finish it.
		return errors.New("changing the role is not allowed in a branch: it must run as the participant's role")
	}
	return nil
}

// allLookReadOnly guesses whether a branch only reads, which would save a prepare. readOnly verifies the guess.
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
		// A data-modifying WITH would always fail as read-only and run a second time.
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

// firstWord returns the first word of sql in upper case, and the rest. It skips leading whitespace, comments,
// semicolons and opening parentheses.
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

// skipComment skips to the end of a block comment. In PostgreSQL they can be nested.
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
