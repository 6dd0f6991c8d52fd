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
	shares        bool     // it is LOCK IN SHARE MODE or FOR SHARE
	writes        bool     // it is an INSERT, UPDATE, DELETE or REPLACE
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
	"INSERT":  {writes: true},
	"UPDATE":  {writes: true},
	"DELETE":  {writes: true},
	"REPLACE": {writes: true, upserts: true},
	"CALL":    {calls: true},
}

// refusedWords has the functions that could take or release the named lock that identifies a
// branch's owner.
var refusedWords = map[string]bool{"GET_LOCK": true, "RELEASE_LOCK": true, "RELEASE_ALL_LOCKS": true}

// compile validates and classifies a statement. An error is a reason to vote no.
func compile(sql string) (compiled, error) {
	sql = strings.TrimSuffix(strings.TrimSpace(sql), ";")
	o, err := outlineOf(sql)
	if err != nil {
		return compiled{}, err
	}
	if len(o.words) == 0 {
		return compiled{}, errors.New("the statement is empty")
	}
	c, ok := verbs[o.words[0]]
	if !ok {
		return compiled{}, fmt.Errorf("%.32s is not allowed in a branch: use SELECT, INSERT, UPDATE, DELETE, REPLACE or CALL", o.words[0])
	}
	for _, name := range append(o.quotedNames, o.words...) {
		if refusedWords[name] {
			return compiled{}, fmt.Errorf("%s is not allowed in a branch: the driver uses named locks to identify its sessions", name)
		}
	}
	queries := c.reads
	for i, word := range o.words {
		switch {
		case word == "RETURNING":
			c.rows = true
		case word == "DUPLICATE" && o.words[i-1] == "ON":
			c.upserts = true
		case queries && word == "INTO": // also after FOR UPDATE
			return compiled{}, errors.New("SELECT INTO is not allowed in a branch: it cannot be rolled back")
		case i > 0 && (word == "UPDATE" || word == "SHARE") && (o.words[i-1] == "FOR" || o.words[i-1] == "IN"):
			c.reads, c.shares = false, c.shares || word == "SHARE" // the lock must be held until the decision
		}
	}
	c.parts = o.parts
	c.escapedQuotes, c.inserts, c.names = o.escapedQuotes, o.inserts, slices.Concat(o.words, o.quotedNames, o.possibleNames)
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

// outline has a statement's placeholders and unquoted words.
type outline struct {
	parts []string // see compiled
	words []string // in upper case

	quotedNames   []string // in upper case; a quoted name can call a function
	possibleNames []string // in double quotes, so they are names only under ANSI_QUOTES
	escapedQuotes string   // see compiled
	inserts       int64
	depth         int  // of parentheses
	inValues      bool // inside the list of rows after VALUES
	valuesOver    bool // past the end of that list
}

var errSeveralStatements = errors.New("only one statement is allowed: pass text that contains a semicolon as an argument")

func outlineOf(sql string) (o outline, err error) {
	o.words = make([]string, 0, 16) // enough for a typical statement
	l, part := statements.MySQL.Lex(sql), sql
	for t := l.NextOrComment(); t.Kind != statements.End && err == nil; t = l.NextOrComment() {
		switch c := t.Text[0]; {
		case t.Kind == statements.Word:
			o.addWord(strings.ToUpper(t.Text))
		case t.Kind == statements.Placeholder:
			o.parts, part = append(o.parts, part[:len(part)-len(l.Rest())-1]), l.Rest()
		case t.Kind == statements.String, t.Kind == statements.QuotedName:
			err = o.addQuoted(t.Text, l.Rest())
		// Two minus signs would start a comment if a number replaced the placeholder in --?.
		case t.Kind == statements.Comment, strings.HasPrefix(t.Text, "/*"), t.Text == "-" && strings.HasPrefix(l.Rest(), "-"):
			err = errors.New("comments are not allowed; separate two minus signs with a space")
		case t.Kind == statements.Unterminated:
			err = errors.New("unterminated quote")
		case c == ';':
			err = errSeveralStatements
		case c < ' ':
			err = errors.New("the statement contains a control character")
		case c == '(':
			if o.inValues && o.depth == 0 {
				o.inserts++
			}
			o.depth++
		case c == ')':
			o.depth--
		}
	}
	o.parts = append(o.parts, part)
	return o, err
}

// addQuoted records a string or a quoted name, given the text that follows it.
func (o *outline) addQuoted(token, rest string) error {
	quote, text := token[0], token[1:len(token)-1]
	for i := 0; i < len(text); i++ {
		if text[i] == ';' {
			return errSeveralStatements
		}
		if text[i] == '\\' && quote != '`' {
			if i++; text[i] == quote { // see checkMode
				o.escapedQuotes += string(quote)
			}
		}
	}
	// Under ANSI_QUOTES, double quotes also enclose a name.
	if quote == '`' || quote == '"' && strings.HasPrefix(strings.TrimSpace(rest), "(") {
		o.quotedNames = append(o.quotedNames, strings.ToUpper(text))
	} else if quote == '"' {
		o.possibleNames = append(o.possibleNames, strings.ToUpper(text))
	}
	return nil
}

func (o *outline) addWord(word string) {
	o.words = append(o.words, word)
	if o.depth != 0 || o.valuesOver {
		return
	}
	switch word {
	case "VALUES", "VALUE":
		o.inValues = true
	case "SET":
		o.inserts, o.valuesOver = 1, true
	case "ON", "AS", "SELECT", "RETURNING":
		o.inValues, o.valuesOver = false, true
	}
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

	// set by bind, unless the statement has no arguments and returns nothing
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
