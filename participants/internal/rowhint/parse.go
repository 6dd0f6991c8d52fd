package rowhint

import (
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/decree-tx/decree/participants/statements"
)

// target is what the text of an UPDATE or DELETE says about its rows.
type target struct {
	table []string           // the parts of its name, as written
	equal map[string]operand // by the column's name in lower case
}

// operand is an argument, or a literal if position is 0.
type operand struct {
	position int // from 1
	literal  string
	text     string // as it is written, with $1 for the first ?
}

var name = regexp.MustCompile(`^(?:[\pL_][\pL\d_$]*|"[^"]+"|` + "`[^`]+`)$")

// Equalities returns what the condition of an UPDATE or DELETE of one table requires its columns to equal, or nil if
// the condition is not a conjunction. The keys are the columns' names in lower case. Each value is a literal as it is
// written, or a numbered placeholder such as $1.
func Equalities(dialect statements.Dialect, sql string) map[string]string {
	t, ok := parse(dialect, sql, maxNesting)
	if !ok {
		return nil
	}
	equal := map[string]string{}
	for column, value := range t.equal {
		equal[column] = value.text
	}
	return equal
}

// parse recognizes a statement that changes one table, and whose WHERE clause is a conjunction. It looks into
// that many levels of parentheses.
func parse(dialect statements.Dialect, sql string, nesting int) (t target, ok bool) {
	words := numberedTokens(dialect, sql)
	head, rest := cut(words, "SET", "WHERE")
	switch {
	case hasPrefix(head, "UPDATE") && hasPrefix(rest, "SET"):
		head = head[1:]
		_, rest = cut(rest, "FROM", "WHERE")
	case hasPrefix(head, "DELETE", "FROM"):
		head = head[2:]
	default:
		return t, false
	}
	if t.table = tableOf(head); t.table == nil || !hasPrefix(rest, "WHERE") {
		return t, false
	}
	condition, _ := cut(rest[1:], "RETURNING", "ORDER", "LIMIT", ";")
	t.equal = map[string]operand{}
	return t, t.addConjunction(condition, nesting)
}

// maxNesting limits the parentheses around a term, which ORMs add, so that the work stays linear.
const maxNesting = 4

// addConjunction records the equalities of a condition, and reports whether it is a conjunction.
func (t target) addConjunction(condition []string, nesting int) bool {
	if _, other := cut(condition, "OR", "XOR", "||", "CASE", "SELECT", "WITH", "VALUES", "TABLE", ","); len(other) > 0 {
		return false
	}
	for bounds := 0; len(condition) > 0; { // bounds counts the following ANDs that belong to a BETWEEN.
		var term []string
		term, condition = cut(condition, "AND")
		left, right := cut(term, "=")
		switch {
		case bounds > 0:
		case len(right) > 0:
			t.addEquality(left, right[1:])
			t.addEquality(right[1:], left)
		case hasPrefix(term, "(") && nesting > 0:
			if inner, end := cut(term[1:], ")"); len(end) == 1 {
				t.addConjunction(inner, nesting-1)
			}
		}
		bounds = max(bounds-1, 0)
		for _, rest := cut(term, "BETWEEN"); len(rest) > 0; _, rest = cut(rest[1:], "BETWEEN") {
			bounds++
		}
		condition = condition[min(1, len(condition)):]
	}
	return true
}

// numberedTokens returns the tokens outside comments. It numbers the placeholder ? like $1. It returns nil
// if a string has a backslash, because the server's settings then decide where the string ends.
func numberedTokens(dialect statements.Dialect, sql string) (words []string) {
	placeholders := 0
	l := dialect.Lex(sql)
	for t := l.Next(); t.Kind != statements.End; t = l.Next() {
		word := t.Text
		switch {
		case t.Kind == statements.Unterminated, t.Kind == statements.String && strings.Contains(word, `\`):
			return nil
		case t.Kind == statements.Placeholder && word == "?":
			placeholders++
			word = "$" + strconv.Itoa(placeholders)
		}
		words = append(words, word)
	}
	return words
}

// cut splits words before the first of some keywords that is outside brackets.
func cut(words []string, keywords ...string) (before, rest []string) {
	depth := 0
	for i, word := range words {
		switch {
		case depth == 0 && (statements.Token{Text: word}).Is(keywords...):
			return words[:i], words[i:]
		case word == "(", word == "[":
			depth++
		case word == ")", word == "]":
			depth--
		}
	}
	return words, nil
}

func hasPrefix(words []string, keywords ...string) bool {
	return len(words) >= len(keywords) && slices.EqualFunc(words[:len(keywords)], keywords, strings.EqualFold)
}

// qualifiedName splits off a name such as a.b, and returns its parts.
func qualifiedName(words []string) (parts, rest []string) {
	for len(words) > 0 && name.MatchString(words[0]) {
		if parts = append(parts, words[0]); !hasPrefix(words[1:], ".") {
			return parts, words[1:]
		}
		words = words[2:]
	}
	return nil, words
}

// tableOf returns the name in "[ONLY] name [[AS] alias]", or nil.
func tableOf(words []string) []string {
	if hasPrefix(words, "ONLY") {
		words = words[1:]
	}
	table, alias := qualifiedName(words)
	if hasPrefix(alias, "AS") {
		alias = alias[1:]
	}
	if len(alias) > 1 {
		return nil
	}
	return table
}

// addEquality records a comparison of a column with an argument or a literal, which may have a cast.
func (t target) addEquality(left, right []string) {
	column, rest := qualifiedName(left)
	if len(right) == 3 && right[1] == "::" {
		right = right[:1]
	}
	if column == nil || len(rest) > 0 || len(right) != 1 {
		return
	}
	key, value := strings.ToLower(Unquote(column[len(column)-1])), right[0]
	switch first := value[0]; {
	case first == '$':
		if position, err := strconv.Atoi(value[1:]); err == nil {
			t.equal[key] = operand{position: position, text: value}
		}
	case first == '\'':
		t.equal[key] = operand{literal: strings.ReplaceAll(value[1:len(value)-1], "''", "'"), text: value}
	case strings.Trim(value, "0123456789") == "":
		t.equal[key] = operand{literal: value, text: value}
	}
}

// Unquote removes the quotes of an identifier.
func Unquote(identifier string) string { return strings.Trim(identifier, "\"`") }
