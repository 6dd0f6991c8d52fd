package mysql

import (
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/decree-tx/decree/participants/statements"
)

// A branch's statements are sent together as one multi-statement query. This file therefore checks
// that each is really a single statement, with no semicolon, comment or unterminated quote.

// compiled is a validated statement.
type compiled struct {
	parts         []string // the text before, between and after the placeholders
	reads         bool     // it is a query without a locking clause
	rows          bool     // it returns rows, which expect_rows counts
	calls         bool     // it is a CALL, which may return any number of result sets
	escapedQuotes string   // the quote characters that are escaped with a backslash
	upserts       bool     // it may change a row instead of inserting it: see countedRows
	names         []string // all words and quoted names, in upper case
	inserts       int64    // the number of rows that an INSERT or REPLACE lists; 0 if they come from a query
}

// verbs has the keywords that may start a statement. Other statements could end the branch's
// transaction, change its session, or have effects outside both.
var verbs = map[string]compiled{
	"SELECT":  {reads: true, rows: true},
	"VALUES":  {reads: true, rows: true},
	"WITH":    {reads: true, rows: true},
	"INSERT":  {},
	"UPDATE":  {},
	"DELETE":  {},
	"REPLACE": {upserts: true},
	"CALL":    {calls: true},
}

// refusedWords has the functions that could take or release the named lock that identifies a
// branch's owner.
var refusedWords = map[string]bool{"GET_LOCK": true, "RELEASE_LOCK": true, "RELEASE_ALL_LOCKS": true}

// compile validates and classifies a statement. An error is a reason to vote no.
func compile(sql string) (compiled, error) {
	sql = strings.TrimSuffix(strings.TrimSpace(sql), ";")
	l := lexer{sql: sql}
	if err := l.scan(); err != nil {
		return compiled{}, err
	}
	if len(l.words) == 0 {
		return compiled{}, errors.New("the statement is empty")
	}
	c, ok := verbs[l.words[0]]
	if !ok {
		return compiled{}, fmt.Errorf("%.32s is not allowed in a branch: use SELECT, INSERT, UPDATE, DELETE, REPLACE or CALL", l.words[0])
	}
	for _, name := range append(l.quotedNames, l.words...) {
		if refusedWords[name] {
			return compiled{}, fmt.Errorf("%s is not allowed in a branch: the driver uses named locks to identify its sessions", name)
		}
	}
	queries := c.reads
	for i, word := range l.words {
		switch {
		case word == "RETURNING":
			c.rows = true
		case word == "DUPLICATE" && l.words[i-1] == "ON":
			c.upserts = true
		case queries && word == "INTO": // also after FOR UPDATE
			return compiled{}, errors.New("SELECT INTO is not allowed in a branch: it cannot be rolled back")
		case c.reads && (word == "UPDATE" || word == "SHARE") && (l.words[i-1] == "FOR" || l.words[i-1] == "IN"):
			c.reads = false // the lock must be held until the decision
		}
	}
	c.parts = append(l.parts, sql[l.partStart:])
	c.escapedQuotes, c.inserts, c.names = l.escapedQuotes, l.inserts, slices.Concat(l.words, l.quotedNames, l.possibleNames)
	return c, nil
}

// countedRows corrects the affected-row count of an upsert. The server counts a row twice if ON
// DUPLICATE KEY UPDATE changed it or REPLACE replaced it. from is the number of rows that the
// statement tried to insert.
func countedRows(affected, from int64) int64 { return min(affected, from) }

// checkMode returns an error if the server and the lexer would disagree on where a string ends. The
// lexer assumes that a backslash escapes a quote, which NO_BACKSLASH_ESCAPES and ANSI_QUOTES
// change.
func (c compiled) checkMode(mode string) error {
	if c.escapedQuotes != "" && strings.Contains(mode, "NO_BACKSLASH_ESCAPES") ||
		strings.Contains(c.escapedQuotes, `"`) && strings.Contains(mode, "ANSI_QUOTES") {
		return errors.New("a backslash does not escape a quote in the server's sql_mode: double the quote, or pass the text as an argument")
	}
	return nil
}

// lexer finds a statement's placeholders and unquoted words.
type lexer struct {
	sql       string
	at        int
	partStart int // where the text after the last placeholder begins
	parts     []string
	words     []string // in upper case

	quotedNames   []string // in upper case; a quoted name can call a function
	possibleNames []string // in double quotes, so they are names only under ANSI_QUOTES
	escapedQuotes string   // see compiled
	inserts       int64
	depth         int  // of parentheses
	inValues      bool // inside the list of rows after VALUES
	valuesOver    bool // past the end of that list
}

func (l *lexer) scan() error {
	for l.at < len(l.sql) {
		c := l.sql[l.at]
		next := byte(0)
		if l.at+1 < len(l.sql) {
			next = l.sql[l.at+1]
		}
		switch {
		case c == '\'' || c == '"' || c == '`':
			if err := l.quoted(c); err != nil {
				return err
			}
			continue
		case c == ';':
			return errors.New("only one statement is allowed: pass text that contains a semicolon as an argument")
		case c == '#', c == '-' && next == '-', c == '/' && next == '*':
			return errors.New("comments are not allowed; separate two minus signs with a space")
		case c < ' ' && c != '\t' && c != '\n' && c != '\r':
			return errors.New("the statement contains a control character")
		case c == '(':
			if l.inValues && l.depth == 0 {
				l.inserts++
			}
			l.depth++
		case c == ')':
			l.depth--
		case c == '?':
			l.parts = append(l.parts, l.sql[l.partStart:l.at])
			l.partStart = l.at + 1
		case isLetter(c):
			l.word()
			continue
		}
		l.at++
	}
	return nil
}

// quoted skips a string or a quoted name. It treats a doubled quote as two adjacent strings, which
// cover the same text.
func (l *lexer) quoted(quote byte) error {
	start := l.at + 1
	for l.at++; l.at < len(l.sql); l.at++ {
		switch c := l.sql[l.at]; {
		case c == quote:
			name := l.sql[start:l.at]
			l.at++
			// Under ANSI_QUOTES, double quotes also enclose a name.
			if quote == '`' || quote == '"' && strings.HasPrefix(strings.TrimSpace(l.sql[l.at:]), "(") {
				l.quotedNames = append(l.quotedNames, strings.ToUpper(name))
			} else if quote == '"' {
				l.possibleNames = append(l.possibleNames, strings.ToUpper(name))
			}
			return nil
		case c == ';':
			return errors.New("only one statement is allowed: pass text that contains a semicolon as an argument")
		case c == '\\' && quote != '`':
			l.at++ // see checkMode
			if l.at < len(l.sql) && l.sql[l.at] == quote {
				l.escapedQuotes += string(quote)
			}
		}
	}
	return errors.New("unterminated quote")
}

func (l *lexer) word() {
	start := l.at
	for l.at < len(l.sql) && (isLetter(l.sql[l.at]) || l.sql[l.at] >= '0' && l.sql[l.at] <= '9' || l.sql[l.at] == '$') {
		l.at++
	}
	word := strings.ToUpper(l.sql[start:l.at])
	l.words = append(l.words, word)
	if l.depth != 0 || l.valuesOver {
		return
	}
	switch word {
	case "VALUES", "VALUE":
		l.inValues = true
	case "SET":
		l.inserts, l.valuesOver = 1, true
	case "ON", "AS", "SELECT", "RETURNING":
		l.inValues, l.valuesOver = false, true
	}
}

func isLetter(c byte) bool {
	return c >= 'a' && c <= 'z' || c >= 'A' && c <= 'Z' || c == '_' || c >= 0x80
}

// text substitutes the arguments into the statement. Strings keep their placeholders and are
// returned separately, for the client library to quote. A number becomes a literal with the same
// digits, because the server would use floating-point arithmetic on a quoted number.
func (c compiled) text(args []any) (string, []any, error) {
	if len(args) != len(c.parts)-1 {
		return "", nil, fmt.Errorf("the statement has %d placeholders for %d args", len(c.parts)-1, len(args))
	}
	var sql strings.Builder
	var rest []any
	for i, arg := range args {
		sql.WriteString(c.parts[i])
		switch arg := arg.(type) {
		case nil:
			sql.WriteString("NULL")
		case bool:
			sql.WriteString(strconv.Itoa(map[bool]int{true: 1}[arg]))
		case json.Number:
			literal, err := number(arg)
			if err != nil {
				return "", nil, err
			}
			sql.WriteString(literal)
		case literal:
			sql.WriteString(" " + string(arg) + " ")
		case []byte:
			fmt.Fprintf(&sql, " _binary x'%x' ", arg)
		case string:
			sql.WriteByte('?')
			rest = append(rest, arg)
		case statements.JSONText:
			sql.WriteByte('?')
			rest = append(rest, string(arg))
		case jsonValue:
			sql.WriteString(" CAST(? AS JSON) ")
			rest = append(rest, string(arg))
		default:
			return "", nil, fmt.Errorf("unsupported argument type %T", arg)
		}
	}
	sql.WriteString(c.parts[len(args)])
	return sql.String(), rest, nil
}

// maxNumber limits the length of a number. MariaDB's DECIMAL has at most 65 digits.
const maxNumber = 80

// number validates a JSON number and returns it as an SQL literal, which has the same syntax.
func number(n json.Number) (string, error) {
	if len(n) > maxNumber || !json.Valid([]byte(n)) || strings.Trim(string(n), "0123456789+-.eE") != "" {
		return "", fmt.Errorf("invalid number %.32s: expected a decimal number of at most %d characters", string(n), maxNumber)
	}
	// Without the space, a negative number after a minus sign could start a comment.
	return " " + string(n) + " ", nil
}

// statement is one of a branch's statements, ready to be sent.
type statement struct {
	statements.Statement
	compiled
	text string
	args []any // the strings that the client library quotes

	resultLimit int // in bytes; 0 means that of a branch

	// set by bind, unless the statement returns nothing and its arguments need no conversion
	analysis  *analysis
	bound     []any          // the arguments as they are sent, except that instants are time.Time
	fixedZone *time.Location // the offset that the statement must run at, or nil
}

// expect checks a row count against expect_rows.
func (s statement) expect(rows int64) error {
	if s.upserts && !s.rows && s.inserts > 0 {
		return s.expectOf(rows, s.inserts)
	}
	if wrong := s.Unexpected(rows); wrong != "" {
		return errors.New(wrong)
	}
	return nil
}

// unexpected returns an SQL condition that holds if the statement, having just run, violated
// expect_rows.
func (s statement) unexpected() string {
	if s.upserts {
		return fmt.Sprintf("%d NOT IN (ROW_COUNT(), LEAST(ROW_COUNT(), %d))", *s.ExpectRows, s.inserts)
	}
	return fmt.Sprintf("ROW_COUNT() <> %d", *s.ExpectRows)
}

// expectOf checks expect_rows for an upsert (see countedRows). It also accepts the server's own
// count, because existing catalogues rely on it.
func (s statement) expectOf(affected, from int64) error {
	wrong := s.Unexpected(countedRows(affected, from))
	if wrong != "" && s.Unexpected(affected) != "" {
		return errors.New(wrong)
	}
	return nil
}
