package mysql

import (
	"slices"
	"strings"

	"github.com/decree-tx/decree/participants/statements"
)

// term is a token of a statement, or a group of terms. This is all the structure that is needed
// to see what a placeholder is assigned to or compared with, and unlike a full grammar it
// accepts every statement of both servers.
type term struct {
	kind      termKind
	text      string // a keyword or function in upper case, or a name or operator as written
	qualifier string // the table of a column, or the database of a table or procedure
	inner     []term // of a group
	arg       int    // the position of a placeholder
}

type termKind int

const (
	nameTerm      termKind = iota
	separatorTerm          // a keyword, comma or comparison, which ends an operand
	operatorTerm
	numberTerm
	stringTerm
	placeholderTerm
	groupTerm // parentheses or CASE ... END; its text is the name before it, if any
)

func wordSet(words string) map[string]bool {
	set := map[string]bool{}
	for word := range strings.FieldsSeq(words) {
		set[word] = true
	}
	return set
}

var (
	comparisons = wordSet("= <=> <> != < > <= >=")
	arithmetic  = wordSet("+ - * / % DIV MOD")
	// keywords are reserved, so none of them is the unquoted name of a column.
	keywords = wordSet(`SELECT INSERT REPLACE UPDATE DELETE CALL WITH RECURSIVE INTO VALUES SET FROM WHERE JOIN
		STRAIGHT_JOIN INNER CROSS LEFT RIGHT OUTER NATURAL ON USING AS AND OR XOR NOT IN BETWEEN LIKE REGEXP RLIKE IS
		WHEN THEN ELSE GROUP ORDER BY ASC DESC HAVING LIMIT UNION EXCEPT INTERSECT ALL DISTINCT RETURNING FOR LOCK
		IGNORE USE FORCE LOW_PRIORITY HIGH_PRIORITY DELAYED PARTITION`)
	keywordFunctions = wordSet("LEFT RIGHT INSERT REPLACE MOD")
)

// maxNesting bounds the recursion over groups. Deeper parentheses are read as operators.
const maxNesting = 200

// termReader splits a statement that compile has accepted.
type termReader struct {
	statements.Lexer
	ansiQuotes   bool
	placeholders int
}

func readTerms(sql, mode string) []term {
	r := termReader{Lexer: statements.MySQL.Lex(sql), ansiQuotes: strings.Contains(mode, "ANSI_QUOTES")}
	return r.until("", 0)
}

// until reads terms up to the token that closes the current group.
func (r *termReader) until(end string, depth int) (terms []term) {
	for token := r.Next(); token.Kind != statements.End; token = r.Next() {
		t, bare := r.termOf(token)
		n := len(terms)
		qualified := n > 1 && terms[n-1].kind == operatorTerm && terms[n-1].text == "." && terms[n-2].kind == nameTerm
		switch {
		case qualified && t.kind == nameTerm:
			t.qualifier, terms = terms[n-2].text, terms[:n-2]
		case bare == "":
		case bare == end && (end == ")" || n > 0 && terms[n-1].kind != separatorTerm):
			return terms
		case bare == "CASE" && depth < maxNesting:
			t = term{kind: groupTerm, text: bare, inner: r.until("END", depth+1)}
		case bare == "(" && depth < maxNesting:
			t = term{kind: groupTerm, inner: r.until(")", depth+1)}
			if n > 0 && terms[n-1].kind == nameTerm {
				t.text, t.qualifier, terms = terms[n-1].text, terms[n-1].qualifier, terms[:n-1]
			}
		case keywordFunctions[bare] && strings.HasPrefix(r.Rest(), "("):
		case keywords[bare], comparisons[bare], bare == ",":
			t = term{kind: separatorTerm, text: bare}
		case arithmetic[bare], bare == "INTERVAL":
			t = term{kind: operatorTerm, text: bare}
		}
		terms = append(terms, t)
	}
	return terms
}

// termOf converts a token. For an unquoted word or an operator, it also returns it in upper case.
func (r *termReader) termOf(token statements.Token) (t term, bare string) {
	text, quote := token.Text, token.Text[:1]
	switch kind := token.Kind; {
	case kind == statements.QuotedName, kind == statements.String && quote == `"` && r.ansiQuotes:
		return term{kind: nameTerm, text: strings.ReplaceAll(text[1:len(text)-1], quote+quote, quote)}, ""
	case kind == statements.Placeholder:
		r.placeholders++
		return term{kind: placeholderTerm, arg: r.placeholders - 1}, ""
	case kind == statements.Number && !strings.ContainsAny(text, "eE"):
		return term{kind: numberTerm, text: text}, text
	case kind == statements.Word, kind == statements.Number:
		return term{kind: nameTerm, text: text}, strings.ToUpper(text)
	case kind == statements.Symbol:
		return term{kind: operatorTerm, text: text}, text
	}
	return term{kind: stringTerm}, ""
}

// operand is an expression between two separators. It is empty where two separators meet.
type operand struct {
	before string // the separator
	terms  []term
}

func operandsOf(terms []term) []operand {
	operands := []operand{{}}
	start := 0
	for i, t := range terms {
		if t.kind == separatorTerm {
			operands, start = append(operands, operand{before: t.text}), i+1
		} else {
			operands[len(operands)-1].terms = terms[start : i+1]
		}
	}
	return operands
}

// withoutAlias separates an expression from an alias that follows it without AS.
func withoutAlias(terms []term) (expression []term, alias string) {
	n := len(terms)
	if n < 2 || terms[n-1].kind != nameTerm || terms[n-2].kind == operatorTerm || hasOperator(terms, "INTERVAL") {
		return terms, ""
	}
	return terms[:n-1], terms[n-1].text
}

func hasOperator(terms []term, operator string) bool {
	return slices.ContainsFunc(terms, func(t term) bool { return t.kind == operatorTerm && t.text == operator })
}

// calculates reports whether an operand is arithmetic on numbers.
func calculates(terms []term) bool {
	return len(terms) > 1 && !hasOperator(terms, "INTERVAL") && !hasOperator(terms, "|") && !hasOperator(terms, "||") &&
		slices.ContainsFunc(terms, func(t term) bool { return t.kind == operatorTerm && arithmetic[t.text] })
}

// isRow reports whether an operand is a list in parentheses, as opposed to a function call.
func isRow(terms []term) bool {
	return len(terms) == 1 && terms[0].kind == groupTerm && (terms[0].text == "" || strings.EqualFold(terms[0].text, "ROW"))
}

func isQuery(terms []term) bool {
	return len(terms) > 0 && terms[0].kind == separatorTerm && (terms[0].text == "SELECT" || terms[0].text == "WITH")
}
