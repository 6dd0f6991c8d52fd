package service

import (
	"bytes"
	"encoding/json"
	"encoding/json/jsontext"
	"errors"
	"io"
	"strconv"
)

// lookupInOrder is lookup, except that an object or a list from the payload is returned as JSON with the
// client's key order. Some services need a field such as the type to come first.
func (v *values) lookupInOrder(p part) (any, error) {
	value, err := v.lookup(p)
	if _, notContainer := textOf(value); err != nil || notContainer == nil || value == nil || !p.is("payload") || v.written == nil {
		return value, err
	}
	text := json.RawMessage(v.written)
	for _, name := range p.path[1:] { // lookup has found every one of them
		var object map[string]json.RawMessage
		var list []json.RawMessage
		if json.Unmarshal(text, &object) == nil {
			text = object[name]
		} else if i, err := strconv.Atoi(name); err == nil && json.Unmarshal(text, &list) == nil {
			text = list[i]
		}
	}
	return rewriteFloats(text)
}

// rewriteFloats applies withoutFloatNotation to each number in a JSON text.
func rewriteFloats(text []byte) (json.RawMessage, error) {
	var out bytes.Buffer
	from, to := jsontext.NewDecoder(bytes.NewReader(text)), jsontext.NewEncoder(&out)
	for {
		token, err := from.ReadToken()
		switch {
		case errors.Is(err, io.EOF):
			return out.Bytes(), nil
		case err == nil && token.Kind() == '0':
			number, _ := withoutFloatNotation(json.Number(token.String())).(json.Number)
			err = to.WriteValue(jsontext.Value(number))
		case err == nil:
			err = to.WriteToken(token)
		}
		if err != nil {
			return nil, err
		}
	}
}
