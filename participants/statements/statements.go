// Package statements defines the payload of the SQL drivers, and the catalogue of statements that
// an operator registers with a participant.
//
// It parses both, and resolves a payload against the catalogue. That is independent of the SQL
// dialect: statements pass through unchanged, and their arguments stay separate. The package also has
// the [Lexer] for each dialect.
package statements

import (
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/decree-tx/decree/participants/input"
)

// These limits apply to each payload and catalogue (R14).
const (
	// MaxStatements keeps one branch from holding a connection for long.
	MaxStatements = 256
	// MaxSQL is the maximum length of a statement in bytes. Bulk data belongs in parameters.
	MaxSQL = 64 << 10
	// MaxArgs limits the arguments of one statement. PostgreSQL and MariaDB both allow 65,535.
	MaxArgs = 4096
)

// Set defines the statements that a participant accepts. The zero value accepts none.
type Set struct {
	// Catalogue holds the statements that requests may name. Use an empty, non-nil catalogue if
	// applications run all of the database's branches themselves.
	Catalogue map[string]Entry `json:"catalogue,omitempty"`
	// RawSQL lets requests contain arbitrary SQL, which runs with all privileges of the
	// participant's role.
	RawSQL bool `json:"raw_sql,omitempty"`
	// Batch, if it is false, makes every statement run in a database transaction of its own.
	Batch *bool `json:"batch,omitempty"`
}

// Entry is one statement of a catalogue.
type Entry struct {
	SQL string `json:"sql"`
	// Params names the arguments in the order of the statement's placeholders. A name may repeat,
	// for dialects whose placeholders are not numbered.
	Params []string `json:"params,omitempty"`
	// Types gives the types of some of the arguments, by their names in Params.
	Types map[string]Type `json:"types,omitempty"`
	// ExpectRows is the number of rows that the statement must touch. Nil disables the check.
	ExpectRows *int64 `json:"expect_rows,omitempty"`
	// Returns is the key for the statement's rows in the branch's result; see [Results]. If it is
	// empty, the rows are not returned.
	Returns string `json:"returns,omitempty"`
	// Batch says whether the statement may share one database transaction with those of concurrent submissions.
	// By default it does if the driver can prove that nothing can notice. True also allows the user's own functions,
	// unless the driver finds that they depend on the transaction.
	Batch *bool `json:"batch,omitempty"`
}

// Statement is one statement to run.
type Statement struct {
	Name string // in the catalogue; empty for raw SQL
	SQL  string
	// Args are nil, bool, string or json.Number, which keeps every digit; a JSON
	// array or object is a JSONText. See [Type] for arguments that have a type.
	Args       []any
	Types      []Type // nil, or as long as Args
	ExpectRows *int64
	Returns    string // see Entry
	Batch      Batch
}

// maxShownSQL is the number of characters of a statement that an error message quotes. The rest of an
// abort's detail is needed for the cause.
const maxShownSQL = 80

// String describes the statement for error messages, without its arguments.
func (s Statement) String() string {
	if s.Name != "" {
		return fmt.Sprintf("statement %q", s.Name)
	}
	if utf8.RuneCountInString(s.SQL) > maxShownSQL {
		return fmt.Sprintf("statement %q", fmt.Sprintf("%.*s...", maxShownSQL, s.SQL))
	}
	return fmt.Sprintf("statement %q", s.SQL)
}

// Unexpected returns an error message if rows differs from ExpectRows, and otherwise an empty
// string.
func (s Statement) Unexpected(rows int64) string {
	if s.ExpectRows == nil || *s.ExpectRows == rows {
		return ""
	}
	return fmt.Sprintf("%s touched %d rows, expected %d", s, rows, *s.ExpectRows)
}

var identifier = regexp.MustCompile(`^[A-Za-z_][A-Za-z0-9_.-]{0,127}$`)

// Validate reports every problem with the set.
func (s Set) Validate() error {
	var problems []error
	if s.Catalogue == nil && !s.RawSQL {
		problems = append(problems, errors.New(`"catalogue" is missing and "raw_sql" is off, so no statement could run; set "catalogue": {} if applications run all branches themselves`))
	}
	for _, name := range slices.Sorted(maps.Keys(s.Catalogue)) {
		if !identifier.MatchString(name) {
			problems = append(problems, fmt.Errorf("catalogue: invalid statement name %.64q", name))
		}
		for _, problem := range s.Catalogue[name].problems() {
			problems = append(problems, fmt.Errorf("catalogue %q: %w", name, problem))
		}
	}
	return errors.Join(problems...)
}

func (e Entry) problems() []error {
	var problems []error
	if err := checkSQL(e.SQL); err != nil {
		problems = append(problems, err)
	}
	if err := checkRows(e.ExpectRows); err != nil {
		problems = append(problems, err)
	}
	if err := checkReturns(e.Returns); err != nil {
		problems = append(problems, err)
	}
	if len(e.Params) > MaxArgs {
		problems = append(problems, fmt.Errorf("too many params: %d (the limit is %d)", len(e.Params), MaxArgs))
	}
	for _, p := range e.Params {
		if !identifier.MatchString(p) {
			problems = append(problems, fmt.Errorf("invalid param name %.64q", p))
		}
	}
	return append(problems, e.typeProblems()...)
}

func checkSQL(sql string) error {
	switch {
	case strings.TrimSpace(sql) == "":
		return errors.New(`"sql" is missing or empty`)
	case len(sql) > MaxSQL:
		return fmt.Errorf(`"sql" is %d bytes; the limit is %d`, len(sql), MaxSQL)
	case strings.ContainsRune(sql, 0):
		return errors.New(`"sql" contains a NUL byte`)
	}
	return nil
}

func checkRows(expect *int64) error {
	if expect != nil && *expect < 0 {
		return fmt.Errorf(`"expect_rows" is %d; it must be 0 or more`, *expect)
	}
	return nil
}

func checkReturns(name string) error {
	if name != "" && !identifier.MatchString(name) {
		return fmt.Errorf(`"returns": invalid name %.64q: use letters, digits, '_', '.' and '-'`, name)
	}
	return nil
}

// item is one statement of a payload.
type item struct {
	Name       string
	SQL        string
	Args       json.RawMessage
	Types      []Type
	ExpectRows *int64
	Returns    string
	Alone      bool // it has "batch": false
}

// set decodes one field of a statement. Field names are case-insensitive.
func (it *item) set(name string, value []byte) error {
	var err error
	switch strings.ToLower(name) {
	case "name":
		err = input.Value(value, &it.Name)
	case "sql":
		err = input.Value(value, &it.SQL)
	case "args":
		it.Args = value
	case "types":
		err = json.Unmarshal(value, &it.Types)
	case "expect_rows":
		err = input.Value(value, &it.ExpectRows)
	case "returns":
		err = input.Value(value, &it.Returns)
	case "batch":
		if it.Alone = string(value) == "false"; !it.Alone {
			err = errors.New("a request can only set it to false; true belongs in the catalogue")
		}
	default:
		return fmt.Errorf("unknown field %.64q", name)
	}
	if err != nil {
		return fmt.Errorf("%q: %w", name, err)
	}
	return nil
}

// request is a decoded payload.
type request struct {
	statements []item // nil if the payload has no list
	item              // the single top-level statement, if any
}

func (r *request) set(name string, value []byte) error {
	if !strings.EqualFold(name, "statements") {
		return r.item.set(name, value)
	}
	list, err := input.Elements(value)
	if err != nil {
		return errors.New(`"statements": expected an array`)
	}
	if list == nil {
		return nil
	}
	if len(list) > MaxStatements {
		return fmt.Errorf("too many statements: %d (the limit is %d)", len(list), MaxStatements)
	}
	r.statements = make([]item, len(list))
	for i, one := range list {
		if err := input.EachField(one, r.statements[i].set); err != nil {
			return fmt.Errorf("statement %d: %w", i+1, err)
		}
	}
	return nil
}

// HasRawSQL reports whether a payload has a statement with SQL of its own. It reads the payload as
// [Set.Parse] does, so a payload for which it returns false cannot run such a statement.
func HasRawSQL(payload []byte) bool {
	var r request
	if input.EachField(payload, r.set) != nil {
		return false
	}
	return r.SQL != "" || slices.ContainsFunc(r.statements, func(it item) bool { return it.SQL != "" })
}

// Parse decodes a payload, which is {"statements": [...]} or a single statement. An error is
// permanent, and is a reason to vote no.
func (s Set) Parse(payload []byte) ([]Statement, error) {
	var r request
	if err := input.EachField(payload, r.set); err != nil {
		return nil, fmt.Errorf(`invalid payload (expected {"statements": [...]}): %w`, err)
	}
	items := r.statements
	switch alone := r.Name != "" || r.SQL != "" || r.Args != nil || r.Types != nil || r.ExpectRows != nil || r.Returns != ""; {
	case alone && items != nil:
		return nil, errors.New(`payload: use either "statements" or a single top-level statement, not both`)
	case alone:
		items = []item{r.item}
	case len(items) == 0:
		return nil, errors.New("payload: at least one statement is required")
	}
	parsed := make([]Statement, len(items))
	for i, it := range items {
		var err error
		it.Alone = it.Alone || r.Alone
		if parsed[i], err = s.resolve(it); err != nil {
			return nil, fmt.Errorf("statement %d: %w", i+1, err)
		}
		name := parsed[i].Returns
		if name != "" && slices.ContainsFunc(parsed[:i], func(other Statement) bool { return other.Returns == name }) {
			return nil, fmt.Errorf(`statement %d: result name %q is already in use: choose another with "returns"`, i+1, name)
		}
	}
	return parsed, nil
}

// resolve looks an item up in the catalogue, or validates its raw SQL.
func (s Set) resolve(it item) (Statement, error) {
	switch {
	case it.Name != "" && it.SQL != "":
		return Statement{}, errors.New(`set either "name" or "sql", not both`)
	case it.Name != "":
		return s.named(it)
	case it.SQL == "":
		return Statement{}, errors.New(`either "name" or "sql" is required`)
	case !s.RawSQL:
		return Statement{}, errors.New(`raw SQL is disabled for this participant: use "name" to run a statement from its catalogue`)
	}
	if err := errors.Join(checkSQL(it.SQL), checkRows(it.ExpectRows), checkReturns(it.Returns)); err != nil {
		return Statement{}, err
	}
	args, err := positional(it.Args, it.Types)
	if err != nil {
		return Statement{}, err
	}
	if len(it.Types) > len(args) {
		return Statement{}, fmt.Errorf("got %d types for %d args", len(it.Types), len(args))
	}
	if it.Types != nil {
		it.Types = append(it.Types, make([]Type, len(args)-len(it.Types))...)
	}
	return Statement{SQL: it.SQL, Args: args, Types: it.Types, ExpectRows: it.ExpectRows, Returns: it.Returns, Batch: s.batch(it)}, nil
}

func (s Set) named(it item) (Statement, error) {
	entry, ok := s.Catalogue[it.Name]
	if !ok {
		return Statement{}, fmt.Errorf("statement %.64q is not in the catalogue", it.Name)
	}
	if it.ExpectRows != nil {
		return Statement{}, errors.New(`"expect_rows" of a named statement can be set only in the catalogue`)
	}
	if it.Types != nil {
		return Statement{}, errors.New(`"types" of a named statement can be set only in the catalogue`)
	}
	returns := entry.Returns
	if it.Returns != "" {
		if returns == "" {
			return Statement{}, errors.New(`"returns" of a named statement can be enabled only in the catalogue; a request can only rename the result`)
		}
		if err := checkReturns(it.Returns); err != nil {
			return Statement{}, err
		}
		returns = it.Returns
	}
	types := entry.ParamTypes()
	args, err := entry.arguments(it.Args, types)
	if err != nil {
		return Statement{}, fmt.Errorf("%q: %w", it.Name, err)
	}
	return Statement{Name: it.Name, SQL: entry.SQL, Args: args, Types: types, ExpectRows: entry.ExpectRows, Returns: returns, Batch: s.batch(it)}, nil
}

// arguments puts a request's arguments, by name or in order, into the order of the
// placeholders.
func (e Entry) arguments(raw json.RawMessage, types []Type) ([]any, error) {
	if len(raw) == 0 || raw[0] != '{' {
		args, err := positional(raw, types)
		if err == nil && len(args) != len(e.Params) {
			err = fmt.Errorf("got %d args, expected %d: %s", len(args), len(e.Params), strings.Join(e.Params, ", "))
		}
		return args, err
	}
	byName := map[string]json.RawMessage{}
	if err := input.EachField(raw, func(name string, value []byte) error {
		byName[name] = value
		return nil
	}); err != nil {
		return nil, fmt.Errorf(`"args": %w`, err)
	}
	args := make([]any, len(e.Params))
	for i, name := range e.Params {
		value, ok := byName[name]
		if !ok {
			return nil, fmt.Errorf("arg %q is missing", name)
		}
		var err error
		if args[i], err = argument(value, e.Types[name]); err != nil {
			return nil, fmt.Errorf("arg %q: %w", name, err)
		}
	}
	for name := range byName {
		if !slices.Contains(e.Params, name) {
			return nil, fmt.Errorf("unknown arg %.64q; expected %s", name, strings.Join(e.Params, ", "))
		}
	}
	return args, nil
}

func positional(raw json.RawMessage, types []Type) ([]any, error) {
	if len(raw) == 0 {
		return nil, nil
	}
	values, err := input.Elements(raw)
	if err != nil {
		return nil, fmt.Errorf(`"args": %w`, err)
	}
	if len(values) > MaxArgs {
		return nil, fmt.Errorf("too many args: %d (the limit is %d)", len(values), MaxArgs)
	}
	args := make([]any, len(values))
	for i, value := range values {
		var t Type
		if i < len(types) {
			t = types[i]
		}
		err := t.check()
		if err == nil {
			args[i], err = argument(value, t)
		}
		if err != nil {
			return nil, fmt.Errorf("arg %d: %w", i+1, err)
		}
	}
	return args, nil
}
