package postgres

import (
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/decree-tx/decree/participants/statements"
)

// This file reads a statement's text for the proof in proof.go.

// sqlText is what the text of a statement shows, together with that of the functions which the user vouches for. It
// errs on the side of listing too much. proofQuery looks its fields up in the system catalogs.
type sqlText struct {
	Events    int     `json:"events"`    // what it may do to the tables that it writes
	Names     nameSet `json:"names"`     // all identifiers
	Calls     nameSet `json:"calls"`     // those that may call a function
	Fields    nameSet `json:"fields"`    // those that follow a dot, which may call a function of a row
	Casts     nameSet `json:"casts"`     // the types to which it may convert a value that is not a literal or an argument
	Unary     nameSet `json:"unary"`     // the calls with one argument, which are casts if they name a type
	Operators nameSet `json:"operators"` // the characters of all symbols

	Trusted   bool     `json:"trusted"`   // the statement has "batch": true
	Read      []string `json:"read"`      // the versions of the functions whose source is included
	Mentioned nameSet  `json:"mentioned"` // the identifiers in their source, any of which may be a table

	castArguments map[int]bool // the numbers of the placeholders that it may convert to a time
}

// nameSet is encoded as a sorted list, or as null if it is empty.
type nameSet map[string]bool

func (s nameSet) MarshalJSON() ([]byte, error) { return json.Marshal(slices.Sorted(maps.Keys(s))) }

// These are the bits of sqlText.Events. The last three are those of pg_trigger.tgtype.
const (
	setsDefault = 1
	inserts     = 4
	deletes     = 8
	updates     = 16
)

var (
	eventKeywords = map[string]int{"default": setsDefault, "insert": inserts, "delete": deletes, "update": updates}
	// sharedState matches the keywords and names that expose a transaction's ID or locks. An escape could
	// spell any name.
	sharedState = regexp.MustCompile(`^([xc](min|max)|ctid|nowait|uescape|setof|.*\\.*)$`)
)

// readText examines a statement without the database. An obstacle makes it run alone in any database.
func readText(st statements.Statement) (text *sqlText, obstacle string) {
	switch first, _ := firstWord(st.SQL); first {
	case "INSERT", "UPDATE", "DELETE", "MERGE", "SELECT", "WITH", "VALUES":
	default:
		return nil, "the command " + first
	}
	text = &sqlText{
		Names: nameSet{}, Calls: nameSet{}, Fields: nameSet{}, Casts: nameSet{}, Unary: nameSet{}, Operators: nameSet{}, Mentioned: nameSet{},
		Trusted: st.Batch == statements.BatchTrusted, castArguments: map[int]bool{},
	}
	obstacle = text.add(st.SQL, func(previous, t, _ statements.Token) bool { return t.Is("into") && !previous.Is("insert", "merge") })
	if obstacle == "" && st.Name != "" { // See passesRelativeTime for the others.
		obstacle = literalObstacle(st.SQL)
	}
	return text, obstacle
}

func textObstacle(st statements.Statement) string {
	_, obstacle := readText(st)
	return obstacle
}

// function is one of the user's functions that is written in SQL or PL/pgSQL.
type function struct {
	Version      string // changes when the function is replaced
	Name, Source string
}

// addFunctions calls addFunction for a list in JSON.
func (text *sqlText) addFunctions(list []byte) (obstacle string, err error) {
	var functions []function
	if err := json.Unmarshal(list, &functions); err != nil {
		return "", fmt.Errorf("read the statement's functions: %w", err)
	}
	if len(text.Read)+len(functions) > maxFunctions {
		return fmt.Sprintf("more than %d functions", maxFunctions), nil
	}
	for _, f := range functions {
		obstacle = cmp.Or(obstacle, text.addFunction(f))
	}
	return obstacle, nil
}

// addFunction includes a function's source, and returns the obstacle that it shows. The source must also leave the
// session as it was, run no SQL that is computed, and not catch a lock timeout, which is shorter in a batch.
func (text *sqlText) addFunction(f function) string {
	obstacle := text.add(f.Source, func(previous, t, next statements.Token) bool {
		if isName(t) {
			text.Mentioned[foldName(t)] = true
		}
		startsCommand := (previous.Text == "" || previous.Is(";", "begin", "then", "else", "loop")) && !next.Is(":", "=")
		return t.Is("execute", "others", "lock_not_available", "deadlock_detected", "'55P03'", "'40P01'") ||
			startsCommand && t.Is("alter", "create", "discard", "do", "drop", "listen", "lock", "notify", "open", "prepare", "reset", "set", "truncate")
	})
	obstacle = cmp.Or(obstacle, literalObstacle(f.Source))
	if obstacle != "" {
		return obstacle + " in the function " + f.Name
	}
	text.Read = append(text.Read, f.Version)
	text.Calls[f.Name] = true
	return ""
}

// add includes some SQL. It returns an obstacle if that exposes the transaction, or has a token that refuse selects.
func (text *sqlText) add(sql string, refuse func(previous, t, next statements.Token) bool) (obstacle string) {
	var earlier, previous statements.Token
	target := false // the current name follows INTO, so a parenthesis after it lists columns
	casts := castReader{text: text, results: nameSet{}, fields: map[[2]string]bool{}}
	l := statements.PostgreSQL.Lex(sql)
	for t := l.Next(); t.Kind != statements.End; earlier, previous, t = previous, t, l.Next() {
		ahead := l
		next := ahead.Next()
		target = previous.Is("into") || (target && (t.Is(".") || previous.Is(".")))
		isType := casts.read(earlier, previous, t, next)
		switch {
		case refuse(previous, t, next):
			return "the word " + t.Text
		case t.Kind == statements.Symbol:
			for i := range len(t.Text) {
				text.Operators[t.Text[i:i+1]] = true
			}
		case isName(t):
			name := foldName(t)
			call := (next.Is("(") && !target && !isType) || (previous.Is(".") && earlier.Is(")", "]")) || (previous.Is(".") && earlier.Kind == statements.Placeholder)
			switch {
			case t.Is("current_date", "current_time", "current_timestamp", "localtime", "localtimestamp"):
				return strings.ToUpper(t.Text) + timeAdvice
			case t.Is("locked") && previous.Is("skip"):
				return "SKIP LOCKED"
			case !text.Names[name] && sharedState.MatchString(name),
				strings.HasPrefix(name, "pg_") && name != "pg_catalog" && !call: // a system table or view
				return "the word " + t.Text
			case call:
				text.Calls[name] = true
				if !next.Is("(") {
					text.Unary[name] = true
				}
			case previous.Is("."):
				text.Fields[name] = true
			}
			text.Events |= eventKeywords[name]
			text.Names[name] = true
		}
	}
	casts.finish()
	return ""
}

func isName(t statements.Token) bool {
	return t.Kind == statements.Word || t.Kind == statements.QuotedName
}

// castReader fills sqlText.Casts, Unary and castArguments. Text becomes a time only through a cast that names its type, in
// one of these forms: x::date, CAST(x AS date), date(x), and x.date if x is the result of a function in FROM.
type castReader struct {
	text    *sqlText
	open    []parenthesis    // those that are not closed yet
	closed  parenthesis      // the last one that was
	inType  bool             // the previous token began or continued the name of a type
	operand statements.Token // what is converted to that type, if that is a literal, a placeholder or the clock

	results nameSet            // the names that may stand for the result of a function
	fields  map[[2]string]bool // the names before and after each dot
}

// parenthesis is a part of a statement in parentheses.
type parenthesis struct {
	after statements.Token // the token before it
	list  bool             // it has a comma of its own
}

// read takes the next token t, and reports whether it is part of the name of a cast's type.
func (c *castReader) read(earlier, previous, t, next statements.Token) (isType bool) {
	isType = c.inType
	c.inType = isType && (t.Is(".") || next.Is("."))
	switch depth := len(c.open); {
	case t.Is("(", "["):
		c.open = append(c.open, parenthesis{after: previous})
	case t.Is(",") && depth > 0:
		c.open[depth-1].list = true
	case t.Is(")", "]") && depth > 0:
		c.closed, c.open = c.open[depth-1], c.open[:depth-1]
		if t.Is(")") && isName(c.closed.after) && !c.closed.list && c.text.Calls[foldName(c.closed.after)] {
			c.text.Unary[foldName(c.closed.after)] = true
		}
	case t.Is("::") && previous.Is(")") && c.closed.after.Is("clock_timestamp", "statement_timestamp"):
		c.inType, c.operand = true, c.closed.after
	case t.Is("::"):
		c.inType, c.operand = true, statements.Token{}
		if isConstant(previous) {
			c.operand = previous
		}
	case t.Is("as") && depth > 0 && c.open[depth-1].after.Is("cast"):
		c.inType, c.operand = true, statements.Token{}
		if earlier.Is("(") && isConstant(previous) {
			c.operand = previous
		}
	case !isName(t):
	case isType:
		c.convertTo(foldName(t))
	case next.Is("("), previous.Is(")", "ordinality"), previous.Is("as") && earlier.Is(")", "ordinality"):
		c.results[foldName(t)] = true
	case previous.Is(".") && isName(earlier):
		c.fields[[2]string{foldName(earlier), foldName(t)}] = true
	}
	return isType
}

func isConstant(t statements.Token) bool {
	return t.Kind == statements.String || t.Kind == statements.Placeholder || t.Is("null")
}

func (c *castReader) convertTo(name string) {
	switch {
	case c.operand.Text == "":
		c.text.Casts[name] = true
	case c.operand.Kind != statements.Placeholder: // literalObstacle checks a literal, and the clock is not text.
	case name != "text" && name != "varchar" && name != "json" && name != "jsonb" && name != "bytea":
		number, _ := strconv.Atoi(c.operand.Text[1:]) // The server rejects a number that is too large.
		c.text.castArguments[number] = true
	}
}

func (c *castReader) finish() {
	for pair := range c.fields {
		if c.results[pair[0]] {
			c.text.Casts[pair[1]] = true
		}
	}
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
