package postgres

import (
	"encoding/json"
	"encoding/json/jsontext"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/decree-tx/decree/participants/statements"
)

// needsType reports whether an argument is refused if its parameter is binary. A result has binary data in base64,
// and nothing in a string shows whether the client means that or its characters.
// Null and PostgreSQL's hexadecimal notation cannot be base64, so they cannot give a wrong result.
func (st statement) needsType(i int) bool {
	text, _ := st.Args[i].(string)
	return st.TypeOf(i) == "" && st.Args[i] != nil && !strings.HasPrefix(text, `\x`)
}

// hasList reports whether an argument is an untyped list, whose encoding depends on its parameter's type.
func (st statement) hasList() bool {
	for i, arg := range st.Args {
		if st.TypeOf(i) == "" && isList(arg) {
			return true
		}
	}
	return false
}

func isList(arg any) bool {
	text, ok := arg.(statements.JSONText)
	return ok && text[0] == '['
}

// checkTypes rejects the typed arguments that the server would misread.
func checkTypes(st statements.Statement) error {
	for i, t := range st.Types {
		if _, isNumber := st.Args[i].(json.Number); isNumber && t == statements.Bit {
			return fmt.Errorf(`arg %d: type "bit" needs a string of binary digits on PostgreSQL, such as "0101"`, i+1)
		}
	}
	return nil
}

// encode returns the arguments for parameters of the given kinds. Its error is a reason to
// vote no.
func (st statement) encode(k kinds) ([]any, error) {
	if k == "" {
		return st.Args, nil
	}
	args := slices.Clone(st.Args)
	for i, arg := range args {
		switch kind := k.of(i); {
		case st.TypeOf(i) != "", kind == kindOther:
		case kind == kindBytes:
			if st.needsType(i) {
				return nil, st.untypedBinary(i)
			}
		case isList(arg):
			literal, err := arrayLiteral(arg.(statements.JSONText), kind)
			if err != nil {
				return nil, fmt.Errorf("%s: arg %d: %w", st, i+1, err)
			}
			args[i] = literal
		}
	}
	return args, nil
}

func (st statement) untypedBinary(i int) error {
	if st.Name != "" {
		return untypedBinaryParam(st.Name, st.params[i])
	}
	return fmt.Errorf(`arg %d is binary and has no type: add "types": [%s"bytes"] to the statement %s (%s)`, i+1, strings.Repeat("null, ", i), bytesOrText, st)
}

func untypedBinaryParam(statement, param string) error {
	return fmt.Errorf(`catalogue %q: the binary parameter %q has no type: add "types": {%[2]q: "bytes"} %s`, statement, param, bytesOrText)
}

const bytesOrText = `to send base64, as results have it, or use "text" to send characters or \x and hexadecimal digits`

var escapeElement = strings.NewReplacer(`\`, `\\`, `"`, `\"`)

// arrayLiteral converts a JSON list to PostgreSQL's syntax for an array. A nested list is another
// dimension, except in an array of JSON values, where it is one element.
func arrayLiteral(list statements.JSONText, kind byte) (string, error) {
	delimiter := byte(',')
	if kind == kindBoxArray {
		delimiter = ';'
	}
	var out []byte
	d := jsontext.NewDecoder(strings.NewReader(string(list)), jsontext.AllowDuplicateNames(true))
	for len(out) == 0 || d.StackDepth() > 0 {
		next := d.PeekKind()
		if next != ']' && len(out) > 0 && out[len(out)-1] != '{' {
			out = append(out, delimiter)
		}
		var err error
		switch {
		case next == ']':
			out = append(out, '}')
			_, err = d.ReadToken()
		case next == '[' && (kind != kindJSONArray || len(out) == 0):
			out = append(out, '{')
			_, err = d.ReadToken()
		case next == 'n':
			out = append(out, "NULL"...)
			_, err = d.ReadToken()
		default:
			var element string
			element, err = readElement(d, kind)
			out = append(append(append(out, '"'), escapeElement.Replace(element)...), '"')
		}
		if err != nil {
			return "", err
		}
	}
	return string(out), nil
}

// readElement returns the text of the next element of an array.
func readElement(d *jsontext.Decoder, kind byte) (string, error) {
	value, err := d.ReadValue()
	if err != nil {
		return "", err
	}
	quoted := value.Kind() == '"'
	if quoted && kind != kindJSONArray {
		if value, err = jsontext.AppendUnquote(nil, value); err != nil {
			return "", err
		}
	}
	element := string(value)
	if kind != kindBytesArray || strings.HasPrefix(element, `\x`) {
		return element, nil
	}
	raw, ok := statements.Base64(element)
	if !ok || !quoted {
		return "", errors.New(`each element of a bytea array must be a string in base64, or \x followed by hexadecimal digits`)
	}
	return string(text(raw)), nil
}
