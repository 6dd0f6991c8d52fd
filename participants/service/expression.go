package service

import (
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"math"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"

	"cel.dev/cel-go/cel"
	"cel.dev/cel-go/common/types"
	"cel.dev/cel-go/common/types/ref"
	"cel.dev/cel-go/common/types/traits"
	"cel.dev/cel-go/ext"
	"cel.dev/cel-go/interpreter"
)

const (
	// maxExpression bounds the length of an expression, in characters.
	maxExpression = 2048
	// maxCost bounds one evaluation, in CEL's cost units. It allows a few passes over the largest
	// response, but not nested loops over it.
	maxCost = 200_000
)

// rules are the compiled expressions of an endpoint. A condition that is not set is nil.
type rules struct {
	ok, pending, unknown, no, retry, lost, gone *expression
	values                                      map[string]*expression
}

// expression is a compiled CEL expression. It is safe for concurrent use.
type expression struct {
	source  string
	program cel.Program
}

// compile compiles the expressions of every endpoint.
func (p *plan) compile() error {
	env := sync.OnceValues(newEnvironment)
	var problems []error
	for _, e := range p.endpoints() {
		for _, err := range e.compile(env) {
			problems = append(problems, fmt.Errorf("%s: %w", e.op, err))
		}
	}
	if p.lookup != nil && p.prepare != nil { // a lookup often returns the same object as the prepare
		values := maps.Clone(p.prepare.values)
		maps.Copy(values, p.lookup.values)
		p.lookup.values = values
	}
	return errors.Join(problems...)
}

func newEnvironment() (*cel.Env, error) {
	return cel.NewEnv(
		cel.Variable("status", cel.IntType),
		cel.Variable("headers", cel.MapType(cel.StringType, cel.StringType)),
		cel.Variable("body", cel.DynType),
		cel.Variable("text", cel.StringType),
		cel.Variable("payload", cel.DynType),
		cel.OptionalTypes(), cel.CrossTypeNumericComparisons(true), ext.Strings(),
		cel.ParserExpressionSizeLimit(maxExpression),
	)
}

func (e *endpoint) compile(env func() (*cel.Env, error)) (problems []error) {
	for _, c := range []struct {
		name, source string
		to           **expression
		in           []string // nil for every operation
	}{
		{"ok_if", e.OKIf, &e.ok, nil},
		{"pending_if", e.PendingIf, &e.pending, nil},
		{"unknown_if", e.UnknownIf, &e.unknown, nil},
		{"no_if", e.NoIf, &e.no, []string{opPrepare, opLookup}},
		{"retry_if", e.RetryIf, &e.retry, []string{opPrepare}},
		{"lost_if", e.LostIf, &e.lost, []string{opCommit}},
		{"gone_if", e.GoneIf, &e.gone, []string{opCommit, opAbort}},
	} {
		if c.source == "" {
			continue
		}
		var err error
		if *c.to, err = compileExpression(env, c.source, true); c.in != nil && !slices.Contains(c.in, e.op) {
			err = fmt.Errorf("allowed only in %s", strings.Join(c.in, " and "))
		}
		if err != nil {
			problems = append(problems, fmt.Errorf("%s: %w", c.name, err))
		}
	}
	e.values = make(map[string]*expression, len(e.Values))
	for _, name := range slices.Sorted(maps.Keys(e.Values)) {
		var err error
		if e.values[name], err = compileExpression(env, e.Values[name], false); name == "" || strings.ContainsAny(name, ".[]?@") {
			err = errors.New(`expected a plain name such as "id"`)
		}
		if err != nil {
			problems = append(problems, fmt.Errorf("values: %s: %w", name, err))
		}
	}
	return problems
}

func compileExpression(environment func() (*cel.Env, error), source string, condition bool) (*expression, error) {
	env, err := environment()
	if err != nil {
		return nil, err
	}
	ast, issues := env.Compile(source)
	if issues.Err() != nil {
		first := issues.Errors()[0]
		return nil, fmt.Errorf("column %d: %s", max(first.Location.Column(), 0)+1, first.Message)
	}
	if t := ast.OutputType(); condition && !t.IsExactType(cel.BoolType) && !t.IsExactType(cel.DynType) {
		return nil, fmt.Errorf("expected a condition such as status == 409, but the expression has type %s", t)
	}
	program, err := env.Program(ast, cel.CostLimit(maxCost))
	return &expression{source, program}, err
}

// scope holds the variables for the expressions about one response.
type scope struct {
	variables map[string]any
	written   map[float64]json.Number // how the response and the payload spell each fraction
}

func newScope(a *answer) *scope {
	s := &scope{written: map[float64]json.Number{}}
	body := a.json
	if body == nil {
		body = map[string]any{}
	}
	s.variables = map[string]any{
		"status": a.Status, "headers": a.headers(), "text": strings.ToValidUTF8(string(a.Body), "?"),
		"body": s.fromJSON(body), "payload": s.fromJSON(a.payload),
	}
	if a.Truncated { // CEL calls a function when an expression reads its variable
		unreadable := func() ref.Val {
			a.needsBody()
			return types.NewErr("%s", a.note)
		}
		s.variables["body"], s.variables["text"] = unreadable, unreadable
	}
	return s
}

// fromJSON replaces the exact numbers of a JSON value with the numbers that CEL has.
func (s *scope) fromJSON(value any) any {
	switch value := value.(type) {
	case json.Number:
		if n, err := value.Int64(); err == nil {
			return n
		}
		if n, err := strconv.ParseUint(value.String(), 10, 64); err == nil {
			return n
		}
		f, _ := value.Float64() // a number that is out of range becomes an infinity
		if _, seen := s.written[f]; !seen {
			s.written[f] = value
		}
		return f
	case []any:
		list := make([]any, len(value))
		for i, item := range value {
			list[i] = s.fromJSON(item)
		}
		return list
	case map[string]any:
		object := make(map[string]any, len(value))
		for _, name := range slices.Sorted(maps.Keys(value)) {
			object[name] = s.fromJSON(value[name])
		}
		return object
	}
	return value
}

// toJSON converts the value of an expression. A number from the response keeps its spelling.
func (s *scope) toJSON(value ref.Val) (any, error) {
	switch value := value.(type) {
	case types.String, types.Bool:
		return value.Value(), nil
	case types.Null:
		return nil, nil
	case types.Int, types.Uint:
		return json.Number(fmt.Sprint(value.Value())), nil
	case types.Double:
		f := float64(value)
		if text, ok := s.written[f]; ok {
			return text, nil
		}
		if !math.IsInf(f, 0) && !math.IsNaN(f) {
			return json.Number(strconv.FormatFloat(f, 'f', -1, 64)), nil
		}
	case traits.Mapper:
		object := map[string]any{}
		for keys := value.Iterator(); keys.HasNext() == types.True; {
			key := keys.Next()
			item, err := s.toJSON(value.Get(key))
			if err != nil {
				return nil, err
			}
			object[fmt.Sprint(key.Value())] = item
		}
		return object, nil
	case traits.Lister:
		list := []any{}
		for items := value.Iterator(); items.HasNext() == types.True; {
			item, err := s.toJSON(items.Next())
			if err != nil {
				return nil, err
			}
			list = append(list, item)
		}
		return list, nil
	}
	return nil, fmt.Errorf("a value of type %s has no JSON form", value.Type().TypeName())
}

// value evaluates an expression to a JSON value.
func (a *answer) value(x *expression) (any, error) {
	if a.scope == nil {
		a.scope = newScope(a)
	}
	value, _, err := x.program.Eval(a.scope.variables)
	if err != nil {
		return nil, err
	}
	return a.scope.toJSON(value)
}

// meets evaluates a condition. One that is not set, or that reads a missing field, is false. One
// that exceeds its cost limit is neither true nor false, which a.undecided records.
func (a *answer) meets(x *expression) bool {
	if x == nil {
		return false
	}
	value, err := a.value(x)
	if errors.As(err, new(interpreter.EvalCancelledError)) {
		a.undecided, a.note = true, fmt.Sprintf("%.80s exceeds the cost limit", x.source)
	} else if err != nil && x == a.to.no && a.to.op == opPrepare && a.to.Get != "" && a.Status < 300 {
		// Taking this for false would confirm or cancel a reservation that may be someone else's.
		a.undecided, a.note = true, "no_if reads a field that is missing or has another type; use has() for an optional field"
	}
	return value == true
}

var bodyField = regexp.MustCompile(`\bbody((?:\.\??\w+|\[\d+\])+)`)

// fieldsOf describes the fields of the body that a condition reads, for the reason of a rejection.
func (a *answer) fieldsOf(x *expression) string {
	var found []string
	for _, match := range bodyField.FindAllStringSubmatch(x.source, -1) {
		// The path may end in a method, as in body.code.startsWith.
		for path := splitPath(strings.TrimPrefix(strings.ReplaceAll(match[1], "?", ""), ".")); len(path) > 0; path = path[:len(path)-1] {
			if value, ok := field(a.json, path); ok {
				if text := strings.Join(path, ".") + " is " + a.quote(value); !slices.Contains(found, text) {
					found = append(found, text)
				}
				break
			}
		}
	}
	return strings.Join(found, ", ")
}
