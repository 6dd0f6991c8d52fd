package service

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net/url"
	"slices"
	"strings"
)

// template is a text with places that values fill: "/orders/{{payload.order}}". Texts between
// them stand as they are; a value never becomes more than a value.
type template []part

// part is a piece of text, or where path is set the name of a value.
type part struct {
	text string
	path []string
}

// roots are what a value's name can begin with, and how many names of fields may follow.
var roots = map[string]struct{ least, most int }{"payload": {0, maxFields}, "result": {1, maxFields}, "txid": {}, "key": {}, "token": {}}

// maxFields bounds how deep a value may stand.
const maxFields = 16

func parseTemplate(text string) (t template, err error) {
	for text != "" {
		before, rest, found := strings.Cut(text, "{{")
		if before != "" {
			t = append(t, part{text: before})
		}
		if !found {
			break
		}
		name, after, closed := strings.Cut(rest, "}}")
		if !closed {
			return nil, fmt.Errorf("%q has no }}", "{{"+rest)
		}
		path := strings.Split(strings.TrimSpace(name), ".")
		fields, known := roots[path[0]]
		if n := len(path) - 1; !known || n < fields.least || n > fields.most || slices.Contains(path, "") {
			return nil, fmt.Errorf("{{%s}}: want {{payload.FIELD}}, {{result.FIELD}}, {{txid}}, {{key}} or {{token}}", name)
		}
		t = append(t, part{path: path})
		text = after
	}
	return t, nil
}

func (p part) isToken() bool { return p.path != nil && p.path[0] == "token" }

func (t template) hasToken() bool { return slices.ContainsFunc(t, part.isToken) }

// values are what the places of a request are filled with.
type values struct {
	payload any // as JSON with exact numbers
	result  any
	txid    string
	key     string // the request's idempotency key
	token   string
	// draft says that the service has not answered yet: any field of its result will do.
	draft bool
}

var errMissing = errors.New("there is none")

func (v *values) lookup(path []string) (any, error) {
	var at any
	switch path[0] {
	case "txid":
		return v.txid, nil
	case "key":
		return v.key, nil
	case "result":
		if v.draft {
			return "draft", nil
		}
		at = v.result
	default:
		at = v.payload
	}
	for _, field := range path[1:] {
		object, _ := at.(map[string]any)
		value, ok := object[field]
		if !ok {
			return nil, fmt.Errorf("%s: %w", strings.Join(path, "."), errMissing)
		}
		at = value
	}
	return at, nil
}

// maxText bounds a value in a path or a header: services refuse longer ones, and a commit that
// is refused for ever would wait for ever.
const maxText = 1024

// text fills a template with texts, each as escape makes it.
func (t template) text(v *values, escape func(string) (string, error)) (string, error) {
	var b strings.Builder
	for _, p := range t {
		if p.path == nil {
			b.WriteString(p.text)
			continue
		}
		if p.isToken() { // it was checked when it was read, and no error may quote it
			b.WriteString(v.token)
			continue
		}
		value, err := v.lookup(p.path)
		if err != nil {
			return "", err
		}
		text, err := textOf(value)
		if err == nil {
			text, err = escape(text)
		}
		if err != nil {
			return "", fmt.Errorf("%s: %w", strings.Join(p.path, "."), err)
		}
		b.WriteString(text)
	}
	return b.String(), nil
}

func textOf(value any) (string, error) {
	switch value := value.(type) {
	case string:
		return value, nil
	case json.Number:
		return value.String(), nil
	case bool:
		return fmt.Sprint(value), nil
	default:
		return "", errors.New("want a text, a number, true or false")
	}
}

func asItIs(text string) (string, error) { return text, nil }

// asSegment makes a text one segment of a path. A dot segment would change the path.
func asSegment(text string) (string, error) {
	if text == "" || text == "." || text == ".." || len(text) > maxText {
		return "", fmt.Errorf("%.40q can't stand in a path", text)
	}
	return url.PathEscape(text), nil
}

func asQuery(text string) (string, error) {
	if len(text) > maxText {
		return "", fmt.Errorf("%d bytes, at most %d in a path", len(text), maxText)
	}
	return url.QueryEscape(text), nil
}

// asHeader takes what RFC 9110 has in a field's value, without what some servers cut off.
func asHeader(text string) (string, error) {
	if len(text) > maxText || strings.TrimSpace(text) != text || strings.ContainsFunc(text, func(r rune) bool { return r < ' ' || r > '~' }) {
		return "", fmt.Errorf("%.40q can't stand in a header: want at most %d printable characters of ASCII, and no space at the ends", text, maxText)
	}
	return text, nil
}

// body is a JSON value whose strings are templates. A string that is one place and nothing else
// becomes the value itself: a number stays a number.
type body any

// parseBody compiles the strings of a value that encoding/json has made.
func parseBody(value any) (body, error) {
	switch value := value.(type) {
	case string:
		return parseTemplate(value)
	case []any:
		list := make([]body, len(value))
		var err error
		for i, item := range value {
			if list[i], err = parseBody(item); err != nil {
				return nil, err
			}
		}
		return list, nil
	case map[string]any:
		object := make(map[string]body, len(value))
		for _, name := range slices.Sorted(maps.Keys(value)) {
			if strings.Contains(name, "{{") {
				return nil, fmt.Errorf("%q: only values can be filled, no names", name)
			}
			var err error
			if object[name], err = parseBody(value[name]); err != nil {
				return nil, err
			}
		}
		return object, nil
	default:
		return value, nil
	}
}

// fill gives the value that is sent.
func fill(b body, v *values) (any, error) {
	switch b := b.(type) {
	case template:
		if len(b) == 1 && b[0].path != nil {
			return v.lookup(b[0].path)
		}
		return b.text(v, asItIs)
	case []body:
		list := make([]any, len(b))
		var err error
		for i, item := range b {
			if list[i], err = fill(item, v); err != nil {
				return nil, err
			}
		}
		return list, nil
	case map[string]body:
		object := make(map[string]any, len(b))
		for name, item := range b {
			var err error
			if object[name], err = fill(item, v); err != nil {
				return nil, err
			}
		}
		return object, nil
	default:
		return b, nil
	}
}

// readValue reads JSON with exact numbers.
func readValue(text []byte) (value any, err error) {
	d := json.NewDecoder(bytes.NewReader(text))
	d.UseNumber()
	err = d.Decode(&value)
	return value, err
}

func writeValue(value any) ([]byte, error) {
	var b bytes.Buffer
	e := json.NewEncoder(&b)
	e.SetEscapeHTML(false)
	err := e.Encode(value)
	return bytes.TrimSuffix(b.Bytes(), []byte("\n")), err
}
