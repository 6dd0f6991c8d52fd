package kv

import (
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strconv"

	"github.com/decree-tx/decree/participants/input"
)

// Limits for one branch (rule R14).
const (
	// MaxOps is the maximum number of operations. It keeps one branch from
	// delaying its group commit: 1,000 operations take a few milliseconds of
	// B+tree work.
	MaxOps = 1000
	// MaxKey is the maximum key size in bytes. It is well below bbolt's limit
	// of 32 KiB and short enough for error messages.
	MaxKey = 512
	// MaxValue is the maximum value size in bytes. Keep larger values in a blob
	// store and save their names here.
	MaxValue = 64 << 10
	// MaxPayload is the maximum size of the JSON payload in bytes.
	MaxPayload = 1 << 20
)

type opKind uint8

const (
	opCheck opKind = iota + 1
	opPut
	opDelete
	opAdd
	opGet
)

// reads reports whether the operation is read-only.
func (k opKind) reads() bool { return k == opCheck || k == opGet }

func kindOf(name string) (opKind, error) {
	switch name {
	case "check":
		return opCheck, nil
	case "put":
		return opPut, nil
	case "delete":
		return opDelete, nil
	case "add":
		return opAdd, nil
	case "get":
		return opGet, nil
	default:
		return 0, fmt.Errorf("unknown operation %.64q: use check, put, delete, add or get", name)
	}
}

// fields returns the required and optional fields of this kind of operation, other than op and key.
func (k opKind) fields() (must, may []string) {
	switch k {
	case opCheck:
		return nil, []string{"value", "absent", "min", "max"}
	case opPut:
		return []string{"value"}, nil
	case opAdd:
		return []string{"amount"}, []string{"min", "max"}
	default:
		return nil, nil
	}
}

// op is one operation of a payload. Pointers are nil where the field was absent.
type op struct {
	kind     opKind
	key      string
	value    *string
	absent   bool
	amount   int64
	min, max *int64
}

// errPayload is wrapped by every payload validation error.
var errPayload = errors.New("bad payload")

// parsePayload parses a payload strictly, because its amounts may be money. In addition to the
// checks of package input, it rejects unknown fields, field names in the wrong case, and numbers
// that are not exact 64-bit integers.
func parsePayload(payload []byte) ([]op, error) {
	if len(payload) > MaxPayload {
		return nil, fmt.Errorf("%w: it is %d bytes; the limit is %d", errPayload, len(payload), MaxPayload)
	}
	var raw []byte
	if err := input.EachField(payload, func(name string, value []byte) error {
		if name != "ops" {
			return fmt.Errorf(`unknown field %.64q; expected {"ops": [...]}`, name)
		}
		raw = value
		return nil
	}); err != nil {
		return nil, fmt.Errorf("%w: %w", errPayload, err)
	}
	var items []json.RawMessage
	if raw == nil || json.Unmarshal(raw, &items) != nil || len(items) == 0 {
		return nil, fmt.Errorf(`%w: expected {"ops": [...]} with at least one operation`, errPayload)
	}
	if len(items) > MaxOps {
		return nil, fmt.Errorf("%w: it has %d operations; the limit is %d", errPayload, len(items), MaxOps)
	}
	ops := make([]op, len(items))
	for i, item := range items {
		var err error
		if ops[i], err = parseOp(item); err != nil {
			return nil, fmt.Errorf("%w: operation %d: %w", errPayload, i+1, err)
		}
	}
	return ops, nil
}

func parseOp(item json.RawMessage) (op, error) {
	var o op
	var seen []string
	err := input.EachField(item, func(name string, value []byte) error {
		seen = append(seen, name)
		if err := o.set(name, value); err != nil {
			return fmt.Errorf("field %.64q: %w", name, err)
		}
		return nil
	})
	if err != nil {
		return op{}, err
	}
	return o, o.validate(seen)
}

func (o *op) set(name string, value []byte) (err error) {
	switch name {
	case "op":
		var kind string
		if kind, err = parseString(value, MaxKey); err == nil {
			o.kind, err = kindOf(kind)
		}
	case "key":
		o.key, err = parseString(value, MaxKey)
	case "value":
		var s string
		s, err = parseString(value, MaxValue)
		o.value = &s
	case "absent":
		o.absent = true
		if string(value) != "true" {
			err = errors.New("must be true")
		}
	case "amount":
		o.amount, err = parseInt(value)
	case "min":
		o.min, err = parseBound(value)
	case "max":
		o.max, err = parseBound(value)
	default:
		err = errors.New("unknown")
	}
	return err
}

func (o *op) validate(seen []string) error {
	switch {
	case o.kind == 0:
		return errors.New(`field "op" is missing`)
	case o.key == "":
		return errors.New(`field "key" is missing or empty`)
	case o.min != nil && o.max != nil && *o.min > *o.max:
		return fmt.Errorf("min %d is above max %d", *o.min, *o.max)
	}
	must, may := o.kind.fields()
	for _, name := range seen {
		if name != "op" && name != "key" && !slices.Contains(must, name) && !slices.Contains(may, name) {
			return fmt.Errorf("field %q is not allowed in this operation", name)
		}
	}
	for _, name := range must {
		if !slices.Contains(seen, name) {
			return fmt.Errorf("field %q is missing", name)
		}
	}
	if o.kind == opCheck && o.conditions() != 1 {
		return errors.New("check requires exactly one of value, absent, or min and max")
	}
	return nil
}

func (o *op) conditions() (n int) {
	for _, given := range []bool{o.value != nil, o.absent, o.min != nil || o.max != nil} {
		if given {
			n++
		}
	}
	return n
}

func parseString(value []byte, limit int) (string, error) {
	s, err := input.String(value)
	if err == nil && len(s) > limit {
		err = fmt.Errorf("the text is %d bytes; the limit is %d", len(s), limit)
	}
	return s, err
}

// parseInt reads an integer given as a number or as a string of one.
func parseInt(value []byte) (int64, error) {
	text := string(value)
	if len(text) > 0 && text[0] == '"' {
		if err := json.Unmarshal(value, &text); err != nil {
			return 0, err
		}
	}
	return parseStored(text)
}

func parseBound(value []byte) (*int64, error) {
	n, err := parseInt(value)
	return &n, err
}

// parseStored parses an integer in the canonical form that this package writes, with no plus sign
// or leading zeros.
func parseStored(text string) (int64, error) {
	n, err := strconv.ParseInt(text, 10, 64)
	if err != nil || strconv.FormatInt(n, 10) != text {
		return 0, fmt.Errorf("%.64q is not a 64-bit whole number", text)
	}
	return n, nil
}
