package input

import (
	"bytes"
	jsonv1 "encoding/json"
	"encoding/json/jsontext"
	"encoding/json/v2"
	"errors"
	"fmt"
	"io"
	"reflect"
	"regexp"
	"strconv"
	"strings"
	"sync"
	"unicode/utf8"
)

// MaxDepth is how deep objects and arrays may be nested.
const MaxDepth = 10_000

// strictOptions are the rules for user-supplied JSON. Field names are case-insensitive, as in
// encoding/json, because programs rely on that.
var strictOptions = json.JoinOptions(
	jsonv1.DefaultOptionsV1(),
	jsonv1.ReportErrorsWithLegacySemantics(false),
	jsontext.AllowDuplicateNames(false),
	jsontext.AllowInvalidUTF8(false),
)

// JSON checks that saved is a single JSON value, and returns it as UTF-8. It returns a Mistake for
// a wrong encoding, a syntax error, a duplicate key, an invalid string, or nesting deeper than
// MaxDepth.
func JSON(saved []byte) ([]byte, error) {
	text, err := Text(saved)
	if err != nil {
		return nil, err
	}
	if jsontext.Value(text).IsValid() { // This does not allocate, but it cannot explain a mistake.
		return text, nil
	}
	d := jsontext.NewDecoder(bytes.NewBuffer(text))
	if err := d.SkipValue(); err != nil {
		return nil, explain(text, err)
	}
	return text, end(d, text)
}

// end returns an error if anything but whitespace follows the value that d has read.
func end(d *jsontext.Decoder, text []byte) error {
	rest := bytes.TrimLeft(text[d.InputOffset():], " \t\r\n")
	if len(rest) == 0 {
		return nil
	}
	return mistakeAt(text, len(text)-len(rest), errFollows)
}

const errFollows = "unexpected data after the JSON value"

// Decode unmarshals one JSON value into a pointer. In addition to the checks of [JSON], it rejects
// unknown fields and values of the wrong type.
func Decode(saved []byte, into any) error {
	return decode(saved, into, json.RejectUnknownMembers(true))
}

func decode(saved []byte, into any, rules ...json.Options) error {
	text, err := Text(saved)
	if err != nil {
		return err
	}
	return explain(text, json.Unmarshal(text, into, append(rules, strictOptions)...))
}

// decoders pools the decoders of EachField, which runs for every payload.
var decoders = sync.Pool{New: func() any { return new(jsontext.Decoder) }}

var (
	fieldRules = json.JoinOptions(jsontext.AllowDuplicateNames(true), jsontext.AllowInvalidUTF8(true))
	noText     = new(bytes.Buffer)
)

// EachField calls fn with the name and raw value of each field of a JSON object, in order, until fn
// fails. It does not apply the strict checks inside the values, which may be an application's own
// JSON.
func EachField(object []byte, fn func(name string, value []byte) error) error {
	text, err := Text(object)
	if err != nil {
		return err
	}
	d := decoders.Get().(*jsontext.Decoder)
	d.Reset(bytes.NewBuffer(text), fieldRules)
	defer func() {
		d.Reset(noText) // Drop the reference to text.
		decoders.Put(d)
	}()
	if d.PeekKind() != '{' {
		if inside, err := String(bytes.TrimSpace(text)); err == nil && strings.HasPrefix(strings.TrimSpace(inside), "{") {
			return errors.New("want a JSON object, but got a string that contains one: remove the outer quotes (check shell quoting and double encoding)")
		}
		return errors.New("want a JSON object")
	}
	next := func() []byte { // Returns a slice of text, because the decoder's slice is temporary.
		if err != nil {
			return nil
		}
		var value jsontext.Value
		value, err = d.ReadValue()
		behind := int(d.InputOffset())
		return text[behind-len(value) : behind]
	}
	seen := map[string]bool{}
	_, err = d.ReadToken()
	for err == nil && d.PeekKind() != '}' {
		key := next()
		value := next()
		if err != nil {
			break
		}
		name, err := String(key)
		switch {
		case err != nil:
			return fmt.Errorf("invalid field name: %w", err)
		case seen[name]:
			return fmt.Errorf("duplicate field %.64q", name)
		}
		seen[name] = true
		if err := fn(name, value); err != nil {
			return err
		}
	}
	if err == nil {
		_, err = d.ReadToken()
	}
	if err != nil {
		return explain(text, err)
	}
	return end(d, text)
}

// Elements splits a JSON array from EachField without copying it. It returns nil for null.
func Elements(value []byte) ([]jsonv1.RawMessage, error) {
	if !bytes.HasPrefix(value, []byte("[")) {
		var none []jsonv1.RawMessage
		return nil, jsonv1.Unmarshal(value, &none)
	}
	d := decoders.Get().(*jsontext.Decoder)
	d.Reset(bytes.NewBuffer(value), fieldRules)
	defer func() {
		d.Reset(noText)
		decoders.Put(d)
	}()
	elements := make([]jsonv1.RawMessage, 0, 4)
	_, err := d.ReadToken()
	for err == nil && d.PeekKind() != ']' {
		var element jsontext.Value
		element, err = d.ReadValue()
		behind := int(d.InputOffset())
		elements = append(elements, value[behind-len(element):behind])
	}
	return elements, err
}

// String decodes a JSON string value from EachField.
func String(value []byte) (string, error) {
	if len(value) == 0 || value[0] != '"' {
		return "", errors.New("want a string")
	}
	if text, ok := plain(value); ok {
		return text, nil
	}
	text, err := jsontext.AppendUnquote(nil, value)
	if err != nil {
		return "", errors.New("the string has an unpaired surrogate, such as a truncated emoji")
	}
	return string(text), nil
}

// plain is the fast path for a JSON string that is ASCII and has no escapes.
func plain(value []byte) (text string, ok bool) {
	last := len(value) - 1
	if last < 1 || value[0] != '"' || value[last] != '"' {
		return "", false
	}
	for _, c := range value[1:last] {
		if c < ' ' || c >= utf8.RuneSelf || c == '"' || c == '\\' {
			return "", false
		}
	}
	return string(value[1:last]), true
}

// Value is Decode for a value from EachField. Its mistakes have no line and column, because the
// surrounding text is not known.
func Value(value []byte, into any) error {
	if to, ok := into.(*string); ok {
		if text, ok := plain(value); ok {
			*to = text
			return nil
		}
	}
	err := Decode(value, into)
	var m *Mistake
	if errors.As(err, &m) {
		m.Line = 0
	}
	return err
}

// Marshal is json.Marshal that refuses strings that are not UTF-8, where json.Marshal would
// replace characters.
func Marshal(v any) ([]byte, error) {
	return json.Marshal(v, jsonv1.DefaultOptionsV1(), jsontext.AllowInvalidUTF8(false))
}

// Canonical returns the canonical form of a JSON value, with sorted keys and no whitespace. The
// form must never change, because branch digests are computed from it. A number that fits a float64
// exactly is formatted as encoding/json would format it. Other numbers are unchanged.
func Canonical(saved []byte) ([]byte, error) {
	if canonical, ok := canonicalBySorting(saved); ok {
		return canonical, nil
	}
	return canonicalByDecoding(saved)
}

func canonicalByDecoding(saved []byte) ([]byte, error) {
	var v any
	if err := decode(saved, &v, json.WithUnmarshalers(exactNumbers)); err != nil {
		return nil, err
	}
	var b bytes.Buffer
	encoder := jsonv1.NewEncoder(&b)
	encoder.SetEscapeHTML(false)
	if err := encoder.Encode(v); err != nil {
		return nil, err
	}
	return bytes.TrimSuffix(b.Bytes(), []byte("\n")), nil
}

var exactNumbers = json.UnmarshalFromFunc(func(d *jsontext.Decoder, v *any) error {
	if d.PeekKind() != '0' {
		return errors.ErrUnsupported
	}
	number, err := d.ReadValue()
	if err != nil {
		return err
	}
	if FitsFloat(string(number)) {
		*v, err = strconv.ParseFloat(string(number), 64)
	} else {
		*v = jsonv1.Number(number)
	}
	return err
})

// explain turns a JSON error into a readable message with a position.
func explain(text []byte, err error) error {
	if err == nil {
		return nil
	}
	var syntax *jsontext.SyntacticError
	var meaning *json.SemanticError
	switch {
	case errors.As(err, &syntax):
		return explainSyntax(text, syntax)
	case errors.As(err, &meaning):
		at := int(meaning.ByteOffset)
		if name := meaning.JSONPointer; errors.Is(err, json.ErrUnknownName) {
			return At(text, at, name.Parent(), fmt.Sprintf("unknown field %.64q", name.LastToken()))
		}
		return At(text, at, meaning.JSONPointer, wanted(meaning))
	case errors.Is(err, io.EOF), errors.Is(err, io.ErrUnexpectedEOF):
		return endsTooEarly(text)
	default:
		return err
	}
}

func endsTooEarly(text []byte) *Mistake {
	if len(bytes.TrimSpace(text)) == 0 {
		return &Mistake{Text: "empty: want JSON"}
	}
	if missing := unclosed(text); missing != "" {
		return mistakeAt(text, len(text), "not JSON: it ends too early, without %s", missing)
	}
	return mistakeAt(text, len(text), "not JSON: it ends too early")
}

// maxUnclosed is the maximum number of missing brackets that an error lists.
const maxUnclosed = 8

// unclosed returns the closing quote and brackets that a truncated JSON text lacks.
func unclosed(text []byte) string {
	d := jsontext.NewDecoder(bytes.NewBuffer(text))
	for {
		if _, err := d.ReadToken(); err != nil {
			break
		}
	}
	if d.StackDepth() > maxUnclosed {
		return ""
	}
	var missing strings.Builder
	if rest := bytes.TrimLeft(text[d.InputOffset():], " \t\r\n,:"); bytes.HasPrefix(rest, []byte{'"'}) {
		missing.WriteByte('"')
	}
	for depth := d.StackDepth(); depth > 0; depth-- {
		if kind, _ := d.StackIndex(depth); kind == jsontext.KindBeginObject {
			missing.WriteByte('}')
		} else {
			missing.WriteByte(']')
		}
	}
	return missing.String()
}

// halfCharacter matches an escaped UTF-16 surrogate.
var halfCharacter = regexp.MustCompile(`^\\u[dD][89a-fA-F][0-9a-fA-F]{2}`)

// expected matches the decoder's message about a missing comma, colon or bracket.
var expected = regexp.MustCompile(`\(expecting (.+)\)$`)

// bareWord matches an unquoted word.
var bareWord = regexp.MustCompile(`^[\pL_$@][\pL\d_$@./-]*`)

func explainSyntax(text []byte, err *jsontext.SyntacticError) *Mistake {
	at := min(int(err.ByteOffset), len(text))
	next, size := utf8.DecodeRune(text[at:])
	behind := bytes.TrimLeft(text[at+size:], " \t\r\n")
	problem := fmt.Sprintf("not JSON: %v", err.Err)
	switch {
	case errors.Is(err, io.ErrUnexpectedEOF):
		return endsTooEarly(text)
	case strings.HasSuffix(problem, "after top-level value"):
		problem = errFollows
	case errors.Is(err, jsontext.ErrDuplicateName):
		problem = "duplicate key"
	case halfCharacter.Match(text[at:]):
		problem = fmt.Sprintf("%s is an unpaired surrogate: the text was probably truncated inside a character, such as an emoji", halfCharacter.Find(text[at:]))
	case next == ',' && len(behind) > 0 && (behind[0] == '}' || behind[0] == ']'):
		problem = fmt.Sprintf("trailing comma before %c: remove it", behind[0])
	case next == '/' || next == '#':
		problem = "JSON does not allow comments: remove this one"
	case strings.ContainsRune("'“”„‘’«»", next):
		problem = fmt.Sprintf(`want plain double quotes ("), not %c`, next)
	case expected.MatchString(problem):
		problem = fmt.Sprintf("not JSON: want %s here", expected.FindStringSubmatch(problem)[1])
	case bareWord.Match(text[at:]) && strings.HasSuffix(problem, "at start of value"):
		problem = "not JSON: " + explainWord(string(bareWord.Find(text[at:])))
	}
	return At(text, at, err.JSONPointer, problem)
}

// explainWord suggests valid JSON for an unquoted word, which may be another language's literal,
// such as None or nil.
func explainWord(word string) string {
	switch word := strings.ToLower(word); word {
	case "true", "false", "null":
		return "want " + word + ", in lower case"
	case "none", "nil", "undefined":
		return "want null"
	case "nan", "inf", "infinity":
		return "JSON cannot represent this number: use a string or null"
	}
	return fmt.Sprintf("want double quotes around %.64s", word)
}

// wanted says what a value should be.
func wanted(err *json.SemanticError) string {
	isNumber := errors.Is(err.Err, strconv.ErrSyntax) || errors.Is(err.Err, strconv.ErrRange)
	if err.GoType == nil || err.Err != nil && !isNumber {
		return fmt.Sprint(err.Err)
	}
	return "want " + kindOf(err.GoType)
}

func kindOf(t reflect.Type) string {
	switch t.Kind() {
	case reflect.Pointer:
		return kindOf(t.Elem())
	case reflect.Bool:
		return "true or false"
	case reflect.String:
		return "a string"
	case reflect.Slice, reflect.Array:
		return "an array"
	case reflect.Map, reflect.Struct:
		return "an object"
	case reflect.Float32, reflect.Float64:
		return "a number"
	default:
		return "a whole number"
	}
}

// maxField bounds the path to a value in an error.
const maxField = 256

// field formats a JSON pointer as a path such as branches[0].json.
func field(p jsontext.Pointer) string {
	var b strings.Builder
	for token := range p.Tokens() {
		if b.Len() > maxField {
			return b.String() + "…"
		}
		if _, err := strconv.ParseUint(token, 10, 31); err == nil {
			fmt.Fprintf(&b, "[%s]", token)
			continue
		}
		if b.Len() > 0 {
			b.WriteByte('.')
		}
		fmt.Fprintf(&b, "%.64s", token)
	}
	return b.String()
}

// FitsFloat reports whether a JSON number survives a round trip through float64. For example, 0.1
// does, but 9007199254740993 and 1e400 do not.
func FitsFloat(number string) bool {
	f, err := strconv.ParseFloat(number, 64)
	return err == nil && sameDecimal(number, strconv.FormatFloat(f, 'e', -1, 64))
}

// sameDecimal compares two decimal numbers by their values.
func sameDecimal(a, b string) bool {
	return scientific(a) == scientific(b)
}

// decimal is 0.digits * 10^exponent, without zeros at either end of the digits.
type decimal struct {
	negative bool
	digits   string
	exponent int
}

func scientific(s string) (d decimal) {
	s, d.negative = strings.CutPrefix(s, "-")
	mantissa, exponent, _ := strings.Cut(strings.ToLower(s), "e")
	d.exponent, _ = strconv.Atoi(exponent) // ParseFloat checked the syntax. An overflow is clamped, and compares unequal.
	whole, fraction, _ := strings.Cut(mantissa, ".")
	d.digits = strings.TrimLeft(whole+fraction, "0")
	d.exponent += len(d.digits) - len(fraction)
	if d.digits = strings.TrimRight(d.digits, "0"); d.digits == "" {
		return decimal{} // All zeros are equal.
	}
	return d
}
