package statements

import (
	"cmp"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/go-json-experiment/json/jsontext"

	"github.com/decree-tx/decree/fsm/txn"
)

// Results are the rows of a branch's statements that have "returns", as JSON text:
// {"order": [{"id": 17, "total": "12.50"}]}. They never grow past their limit, however
// many rows there are. The zero Results is empty. Each error is a reason to vote no.
type Results struct {
	// Limit bounds the result of a consistent read, in bytes. Zero means a branch, whose limit
	// is txn.MaxResult.
	Limit int

	text      []byte
	statement string // whose rows come, for people
	columns   []string
	rows      int // of the statement
	recent    *RecentBinary
}

// ends closes the last statement's rows.
const ends = "]}"

// Begin starts the rows of a statement, which answers with these columns.
func (r *Results) Begin(s Statement, columns []string) error {
	r.statement, r.columns, r.rows, r.recent = s.String(), columns, 0, s.recent
	if err := CheckColumns(s.Returns, columns); err != nil {
		return r.refuse("%w", err)
	}
	if len(r.text) == 0 {
		r.text = append(r.text, '{')
	} else {
		r.text = append(r.text, "],"...)
	}
	r.text = append(strconv.AppendQuote(r.text, s.Returns), ":["...)
	return r.bound(0)
}

// Add takes one row, a value for each column: nil, bool, string, json.Number,
// json.RawMessage, or []byte for what is no text.
func (r *Results) Add(row []any) error {
	if r.rows++; r.rows > 1 {
		r.text = append(r.text, ',')
	}
	next := byte('{')
	for i, value := range row {
		r.text = append(r.text, next)
		next = ','
		if err := r.append(r.columns[i]); err != nil {
			return err
		}
		r.text = append(r.text, ':')
		if err := r.append(value); err != nil {
			return err
		}
	}
	r.text = append(r.text, '}')
	return r.bound(0)
}

// append writes one value, or a column's name.
func (r *Results) append(value any) (err error) {
	switch v := value.(type) {
	case nil:
		r.text = append(r.text, "null"...)
	case bool:
		r.text = strconv.AppendBool(r.text, v)
	case json.Number:
		r.text = append(r.text, v...)
	case string:
		if err := r.bound(len(v)); err != nil {
			return err
		}
		if r.text, err = jsontext.AppendQuote(r.text, v); err != nil {
			return r.refuse("a text value is not valid UTF-8: return it as binary data")
		}
	case []byte:
		if err := r.bound(len(v)); err != nil {
			return err
		}
		r.text = append(base64.StdEncoding.AppendEncode(append(r.text, '"'), v), '"')
		r.recent.add(v)
	case json.RawMessage:
		if err := r.bound(len(v)); err != nil {
			return err
		}
		if !jsontext.Value(v).IsValid() { // a name comes twice: what stands around it is to stay JSON
			return r.append(string(v))
		}
		r.text = append(r.text, v...)
	default:
		return r.refuse("a column has unsupported type %T", value)
	}
	return r.bound(0)
}

// bound refuses results that are too long once so many bytes are added.
func (r *Results) bound(more int) error {
	if len(r.text)+more+len(ends) <= cmp.Or(r.Limit, txn.MaxResult) {
		return nil
	}
	if r.Limit != 0 {
		return r.refuse("the result exceeds the limit of %d bytes for a consistent read: return fewer rows or columns", r.Limit)
	}
	return r.refuse("the result exceeds the limit of %d bytes per branch: return fewer rows or columns, and read the rest after the commit", txn.MaxResult)
}

func (r *Results) refuse(format string, args ...any) error {
	return fmt.Errorf("%s: %w", r.statement, fmt.Errorf(format, args...))
}

// Integer is a whole number as a value for Add. One that JavaScript would round is a string.
func Integer(text string) any {
	const most = 1<<53 - 1
	if n, err := strconv.ParseInt(text, 10, 64); err != nil || n < -most || n > most {
		return text
	}
	return json.Number(text)
}

// Timestamp is a time as ISO 8601 has it, where a database has written it with a space:
// 2026-12-24 18:00:00.5+01 becomes 2026-12-24T18:00:00.5+01:00.
func Timestamp(text string) string {
	date, clock, ok := strings.Cut(text, " ")
	if !ok {
		return text // infinity
	}
	clock, era, _ := strings.Cut(clock, " ") // BC
	if sign := len(clock) - len("+01"); sign > 0 && (clock[sign] == '+' || clock[sign] == '-') {
		clock += ":00"
	}
	if era != "" {
		clock += " " + era
	}
	return date + "T" + clock
}

// String is the branch's result, empty where no statement returns anything.
func (r *Results) String() string {
	if len(r.text) == 0 {
		return ""
	}
	return string(r.text) + ends
}

// CheckColumns refuses to return the rows of a statement that answers with these columns.
func CheckColumns(returns string, columns []string) error {
	if len(columns) == 0 {
		return fmt.Errorf(`the statement produces no result set to return as %q: add RETURNING or a SELECT, or remove "returns"`, returns)
	}
	for i, name := range columns {
		if slices.Contains(columns[:i], name) {
			return fmt.Errorf("duplicate column name %.64q: rename one with AS", name)
		}
	}
	return nil
}

// NamesResults reports whether a statement of the catalogue has a result.
func (s Set) NamesResults() bool {
	for _, e := range s.Catalogue {
		if e.Returns != "" {
			return true
		}
	}
	return false
}

// MayReturn reports whether the branch of a payload has a result. One that the set does not
// take, because the catalogue has changed since, may have.
func (s Set) MayReturn(payload []byte) bool {
	parsed, err := s.Parse(payload)
	return err != nil || slices.ContainsFunc(parsed, func(st Statement) bool { return st.Returns != "" })
}
