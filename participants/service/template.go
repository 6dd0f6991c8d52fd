package service

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net/url"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/decree-tx/decree/participants/input"
)

// template is text with placeholders, such as "/orders/{{payload.order}}". Literal text is copied
// unchanged. Values are escaped, so that they cannot change the structure of the request.
type template []part

// part is literal text, or a placeholder if path is set.
type part struct {
	text     string
	path     []string
	optional bool // the value may be missing
}

// roots lists the names that a placeholder can begin with, and how many field names may follow
// each.
var roots = map[string]struct{ least, most int }{
	"payload": {0, maxFields}, "result": {1, maxFields}, "header": {1, 1},
	"location": {}, "txid": {}, "key": {}, "prepare_key": {}, "token": {},
}

// The result of a prepare keeps response headers, and the path that Location names, in these fields.
const (
	headersField  = "@headers"
	locationField = "@location"
)

var listIndex = regexp.MustCompile(`\[(\d+)\]`)

// splitPath splits the name of a field, such as "items[0].id" or "items.0.id".
func splitPath(name string) []string {
	if strings.Contains(name, "[") {
		name = strings.TrimPrefix(listIndex.ReplaceAllString(name, ".$1"), ".")
	}
	return strings.Split(name, ".")
}

// inResult returns where the result keeps a placeholder's value, or nil if the value does not come
// from the response to prepare.
func (p part) inResult() []string {
	switch p.path[0] {
	case "result":
		return p.path[1:]
	case "header":
		return []string{headersField, strings.ToLower(p.path[1])}
	case "location":
		return []string{locationField}
	}
	return nil
}

// maxFields limits the depth of a placeholder's path.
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
			return nil, fmt.Errorf("%q is missing the closing }}", "{{"+rest)
		}
		bare, optional := strings.CutSuffix(strings.TrimSpace(name), "?")
		path := splitPath(bare)
		fields, known := roots[path[0]]
		if n := len(path) - 1; !known || n < fields.least || n > fields.most || slices.Contains(path, "") || optional && fields.most == 0 {
			return nil, fmt.Errorf("unknown placeholder {{%s}}: use {{payload.FIELD}}, {{result.FIELD}}, {{header.NAME}}, {{location}}, {{txid}}, {{key}}, {{prepare_key}} or {{token}}", name)
		}
		t = append(t, part{path: path, optional: optional})
		text = after
	}
	return t, nil
}

// String returns the template in the form that parseTemplate reads.
func (t template) String() string {
	var b strings.Builder
	for _, p := range t {
		switch {
		case p.path == nil:
			b.WriteString(p.text)
		case p.optional:
			b.WriteString("{{" + strings.Join(p.path, ".") + "?}}")
		default:
			b.WriteString("{{" + strings.Join(p.path, ".") + "}}")
		}
	}
	return b.String()
}

func (p part) is(root string) bool { return p.path != nil && p.path[0] == root }

func (p part) isToken() bool { return p.is("token") }

// omitted reports whether the template is a single optional placeholder whose value is missing.
func (t template) omitted(v *values) bool {
	if len(t) != 1 || !t[0].optional {
		return false
	}
	value, err := v.lookup(t[0])
	return err != nil || value == nil
}

func (t template) hasToken() bool { return slices.ContainsFunc(t, part.isToken) }

// values holds the data for a request's placeholders.
type values struct {
	payload    any    // as JSON with exact numbers
	written    []byte // the payload as the client wrote it; nil if its keys are to be sorted
	result     any
	txid       string
	key        string // the request's idempotency key
	prepareKey string
	token      string
	// draft is set for validation before the service has responded. Any field of the result is then
	// accepted.
	draft bool
}

var errMissing = errors.New("no such field")

func (v *values) lookup(p part) (any, error) {
	switch p.path[0] {
	case "txid":
		return v.txid, nil
	case "key":
		return v.key, nil
	case "prepare_key":
		return v.prepareKey, nil
	}
	from, path := v.payload, p.path[1:]
	if kept := p.inResult(); kept != nil {
		if v.draft {
			return "draft", nil
		}
		from, path = v.result, kept
	}
	value, ok := field(from, path)
	if !ok {
		return nil, fmt.Errorf("%s: %w", strings.Join(p.path, "."), errMissing)
	}
	if p.is("payload") {
		value = withoutFloatNotation(value)
	}
	return value, nil
}

// withoutFloatNotation returns a copy of a JSON value in which 1999.0 is 1999 and 1.0E7 is 10000000.
// Python and Java write floats that way, and many services then reject them as integers. Other
// trailing zeros, as in 10.50 and 10.00, were chosen by the client and stay.
func withoutFloatNotation(value any) any {
	switch value := value.(type) {
	case json.Number:
		if !strings.ContainsAny(string(value), "eE") {
			return json.Number(strings.TrimSuffix(string(value), ".0"))
		}
		if shortest, err := input.Canonical([]byte(value)); err == nil {
			return json.Number(shortest)
		}
	case []any:
		list := make([]any, len(value))
		for i, item := range value {
			list[i] = withoutFloatNotation(item)
		}
		return list
	case map[string]any:
		object := make(map[string]any, len(value))
		for name, item := range value {
			object[name] = withoutFloatNotation(item)
		}
		return object
	}
	return value
}

// field follows a path of field names and list indexes through a JSON value.
func field(value any, path []string) (_ any, ok bool) {
	for _, name := range path {
		switch at := value.(type) {
		case map[string]any:
			if value, ok = at[name]; !ok {
				return nil, false
			}
		case []any:
			i, err := strconv.Atoi(name)
			if err != nil || i < 0 || i >= len(at) {
				return nil, false
			}
			value = at[i]
		default:
			return nil, false
		}
	}
	return value, true
}

// maxText limits the length of a value in a path or header. Services reject longer ones, and a
// commit that is always rejected would never finish.
const maxText = 1024

// text fills in the template, passing each value through escape.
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
		value, err := v.lookup(p)
		if p.optional && value == nil {
			continue
		}
		if err != nil {
			return "", err
		}
		text, err := textOf(value)
		if err == nil && !p.is("location") { // a location is a path that is already escaped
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
		return "", errors.New("must be a string, a number or a boolean")
	}
}

func asItIs(text string) (string, error) { return text, nil }

// asSegment escapes text as one path segment. It rejects dot segments, which would change the path.
func asSegment(text string) (string, error) {
	if text == "" || text == "." || text == ".." || len(text) > maxText {
		return "", fmt.Errorf("%.40q is not allowed in a path", text)
	}
	return url.PathEscape(text), nil
}

func asQuery(text string) (string, error) {
	if len(text) > maxText {
		return "", fmt.Errorf("the value is %d bytes; the limit in a path is %d", len(text), maxText)
	}
	return url.QueryEscape(text), nil
}

var errNotInHeader = fmt.Errorf("is not allowed in a header: use at most %d printable ASCII characters, without leading or trailing spaces", maxText)

// asHeader checks that text is a valid header value (RFC 9110). It rejects leading and trailing
// spaces, which some servers strip.
func asHeader(text string) (string, error) {
	if len(text) > maxText || strings.TrimSpace(text) != text || strings.ContainsFunc(text, func(r rune) bool { return r < ' ' || r > '~' }) {
		return "", fmt.Errorf("%.40q %w", text, errNotInHeader)
	}
	return text, nil
}

// body is a JSON value whose strings are templates. A string that consists of a single placeholder
// is replaced by the value itself, so a number stays a number.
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
				return nil, fmt.Errorf("%q: placeholders are allowed only in values, not in names", name)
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

// fill returns b with its placeholders filled in.
func fill(b body, v *values) (any, error) {
	switch b := b.(type) {
	case template:
		if b.omitted(v) {
			return nil, nil
		}
		if len(b) == 1 && b[0].path != nil {
			return v.lookupInOrder(b[0])
		}
		return b.text(v, asItIs)
	case []body:
		list := make([]any, 0, len(b))
		for _, item := range b {
			if t, ok := item.(template); ok && t.omitted(v) {
				continue
			}
			value, err := fill(item, v)
			if err != nil {
				return nil, err
			}
			list = append(list, value)
		}
		return list, nil
	case map[string]body:
		object := make(map[string]any, len(b))
		for name, item := range b {
			if t, ok := item.(template); ok && t.omitted(v) {
				continue
			}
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

// addToForm sets a form field. An object or a list becomes one field for each of its values, named
// with brackets as in metadata[order] and items[0][price].
func addToForm(form url.Values, name string, value any) error {
	switch value := value.(type) {
	case map[string]any:
		for _, key := range slices.Sorted(maps.Keys(value)) {
			if key == "" || strings.ContainsAny(key, "[]") {
				return fmt.Errorf("%s: %.40q is not allowed in the name of a form field", name, key)
			}
			if err := addToForm(form, name+"["+key+"]", value[key]); err != nil {
				return err
			}
		}
	case []any:
		for i, item := range value {
			if err := addToForm(form, fmt.Sprintf("%s[%d]", name, i), item); err != nil {
				return err
			}
		}
	default:
		text, err := textOf(value)
		if err != nil {
			return fmt.Errorf("%s: %w", name, err)
		}
		if !form.Has(name) {
			form.Set(name, text)
		}
	}
	return nil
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
