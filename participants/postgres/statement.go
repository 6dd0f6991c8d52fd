package postgres

import (
	"errors"
	"fmt"
	"strings"

	"github.com/decree-tx/decree/participants/statements"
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

// firstWord returns the first word or quoted name of sql in upper case, and the rest. It skips comments,
// semicolons and opening parentheses, and returns "" if anything else comes first.
func firstWord(sql string) (first, rest string) {
	l := statements.PostgreSQL.Lex(sql)
	t := l.Next()
	for t.Is("(", ";") {
		t = l.Next()
	}
	if t.Kind != statements.Word && t.Kind != statements.QuotedName {
		return "", ""
	}
	return strings.ToUpper(strings.Trim(t.Text, `"`)), l.Rest()
}
