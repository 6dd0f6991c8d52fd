package postgres

import (
	"bytes"
	"regexp"
	"strings"

	"github.com/decree-tx/decree/participants/statements"
)

// This file reads a statement's text for the proof in proof.go.

// sqlText is what a statement's text shows. It errs on the side of listing too much.
type sqlText struct {
	obstacle  string // why the statement must run alone in any database, or ""
	cacheable bool   // a connection may parse it once for all members

	// proofQuery looks these up in the system catalogs.
	Events    int      `json:"events"`    // what it may do to the tables that it writes
	Names     []string `json:"names"`     // all identifiers
	Calls     []string `json:"calls"`     // those that may call a function
	Fields    []string `json:"fields"`    // those that follow a dot, which may call a function of a row
	Operators string   `json:"operators"` // all symbols
}

// These are the bits of sqlText.Events. The last three are those of pg_trigger.tgtype.
const (
	setsDefault = 1
	inserts     = 4
	deletes     = 8
	updates     = 16
)

var (
	eventKeywords = map[string]int{"default": setsDefault, "insert": inserts, "delete": deletes, "update": updates}
	// sharedState matches the keywords and names that expose a transaction's time, ID or locks. An escape could
	// spell any name.
	sharedState = regexp.MustCompile(`^(current_time(stamp)?|localtime(stamp)?|[xc](min|max)|ctid|nowait|uescape|.*\\.*)$`)
	// nowInput matches the text that the server reads as the transaction's time, also in an array, range or row.
	nowInput = regexp.MustCompile(`(?i)(^|[\[({,"'$])\s*now\s*($|[\])},"'$])`)
)

// readText examines a statement without the database.
func readText(sql string) *sqlText {
	text := &sqlText{cacheable: literalsAreStable(sql)}
	switch first, _ := firstWord(sql); first {
	case "INSERT", "UPDATE", "DELETE", "MERGE", "SELECT", "WITH", "VALUES":
	default:
		return &sqlText{obstacle: "the command " + first}
	}
	var earlier, previous statements.Token
	target := false // the current name follows INTO, so a parenthesis after it lists columns
	l := statements.PostgreSQL.Lex(sql)
	for t := l.Next(); t.Kind != statements.End; earlier, previous, t = previous, t, l.Next() {
		target = previous.Is("into") || target && (t.Is(".") || previous.Is("."))
		switch t.Kind {
		case statements.Symbol:
			text.Operators += t.Text
		case statements.String:
			if nowInput.MatchString(t.Text) {
				return &sqlText{obstacle: "the literal 'now'"}
			}
		case statements.Word, statements.QuotedName:
			name, ahead := foldName(t), l
			call := ahead.Next().Is("(") && !target || previous.Is(".") && earlier.Is(")")
			switch {
			case t.Is("into") && !previous.Is("insert", "merge"):
				return &sqlText{obstacle: "SELECT INTO"}
			case t.Is("locked") && previous.Is("skip"), sharedState.MatchString(name),
				strings.HasPrefix(name, "pg_") && name != "pg_catalog" && !call: // a system table or view
				return &sqlText{obstacle: "the word " + t.Text}
			case call:
				text.Calls = append(text.Calls, name)
			case previous.Is("."):
				text.Fields = append(text.Fields, name)
			}
			text.Events |= eventKeywords[name]
			text.Names = append(text.Names, name)
		}
	}
	return text
}

// foldName returns an identifier as the system catalogs store it. The server folds only ASCII letters.
func foldName(t statements.Token) string {
	if t.Kind == statements.QuotedName {
		return strings.ReplaceAll(t.Text[1:len(t.Text)-1], `""`, `"`)
	}
	return strings.Map(func(r rune) rune {
		if 'A' <= r && r <= 'Z' {
			return r + 'a' - 'A'
		}
		return r
	}, t.Text)
}

// passesNow reports whether the server could read an argument as the transaction's time.
func (st statement) passesNow() bool {
	for _, arg := range st.Args {
		switch arg.(type) {
		case string, statements.JSONText:
			if value := text(arg); bytes.ContainsAny(value, "wW") && nowInput.Match(value) {
				return true
			}
		}
	}
	return false
}

// batchableStatements returns the statements that have "batch": true, by name.
func batchableStatements(catalogue map[string]statements.Entry) map[string]*sqlText {
	all := map[string]*sqlText{}
	for name, entry := range catalogue {
		if entry.Batch {
			all[name] = readText(entry.SQL)
		}
	}
	return all
}
