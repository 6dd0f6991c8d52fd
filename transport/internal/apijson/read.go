// Package apijson converts between the messages of the API and the JSON of the HTTP API.
package apijson

import (
	"bytes"
	"cmp"
	"encoding/base64"
	"encoding/json/jsontext"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/decree-tx/decree/participants/input"
)

// This file decodes API messages from JSON, and uses protojson only for rare forms. It accepts more
// than protojson does, such as "1m30s" for a timeout and "decision" for a wait. A branch's json is
// stored as its payload, because a google.protobuf.Value would round large numbers.

// MaxNesting limits the depth of JSON that is stored as a google.protobuf.Struct. Protobuf allows
// 10,000 nested messages, and one JSON level uses up to three. Exceeding that would look like a
// server error.
const MaxNesting = 1000

// Read reads a message from a text that input.JSON has accepted. Each mistake in it is an
// *input.Mistake in the error.
func Read(text []byte, into proto.Message) error {
	r := readers.Get().(*reader)
	defer r.release()
	r.reset(text)
	proto.Reset(into)
	r.message(into.ProtoReflect())
	return cmp.Or(errors.Join(r.mistakes...), r.rejected)
}

// protojsonPlace matches the prefix of a protojson error, whose position is relative to a fragment.
var protojsonPlace = regexp.MustCompile(`^proto:[\s\x{a0}]*(syntax error )?(\(line \d+:\d+\): )?`)

// reader fills a message from a JSON text.
type reader struct {
	text     []byte
	buffer   bytes.Buffer
	in       jsontext.Decoder // reads text, which is valid JSON, so it cannot fail
	mistakes []error
	rejected error // protojson's first error, which is reported only if there is no other
}

var readers = sync.Pool{New: func() any { return new(reader) }}

func (r *reader) reset(text []byte) {
	r.text, r.buffer, r.mistakes, r.rejected = text, *bytes.NewBuffer(text), nil, nil
	r.in.Reset(&r.buffer, jsontext.AllowDuplicateNames(true)) // input.JSON has checked the names.
}

func (r *reader) release() {
	r.reset(nil)
	readers.Put(r)
}

// unquote returns the content of a JSON string, or "" for any other value.
func unquote(value jsontext.Value) string {
	text, _ := input.String(value)
	return text
}

func (r *reader) next() jsontext.Value {
	value, _ := r.in.ReadValue()
	return value
}

// more reports whether the current object or array has another element.
func (r *reader) more(closing jsontext.Kind) bool {
	next := r.in.PeekKind()
	return next != closing && next != jsontext.KindInvalid
}

// maxMistakes limits the errors reported, because locating each one requires counting lines.
const maxMistakes = 20

// mistake records what is wrong with the value or name that was read last.
func (r *reader) mistake(last jsontext.Value, format string, args ...any) {
	if len(r.mistakes) == maxMistakes {
		return
	}
	at := int(r.in.InputOffset()) - len(last)
	r.mistakes = append(r.mistakes, input.At(r.text, at, r.in.StackPointer(), fmt.Sprintf(format, args...)))
}

// delegate lets protojson read a message.
func (r *reader) delegate(text []byte, into proto.Message) {
	if err := protojson.Unmarshal(text, into); err != nil && r.rejected == nil {
		r.rejected = &input.Mistake{Text: protojsonPlace.ReplaceAllString(err.Error(), "")}
	}
}

// delegateField lets protojson read one value of a field.
func (r *reader) delegateField(m protoreflect.Message, f protoreflect.FieldDescriptor, value jsontext.Value) {
	format := `{%q:%s}`
	if f.IsList() && value.Kind() != 'n' {
		format = `{%q:[%s]}`
	}
	part := m.New().Interface()
	r.delegate(fmt.Appendf(nil, format, f.JSONName(), value), part)
	proto.Merge(m.Interface(), part)
}

func (r *reader) message(m protoreflect.Message) {
	of := m.Descriptor()
	switch name := of.FullName(); {
	case name == durationName:
		r.duration(m, r.next())
	case name != valueName && r.in.PeekKind() != '{':
		r.mistake(r.next(), "must be %s", wantObject(of))
	case of.ParentFile().Package() == "google.protobuf":
		r.delegate(r.anyValue(), m.Interface())
	default:
		r.members(m)
	}
}

func (r *reader) members(m protoreflect.Message) {
	of := m.Descriptor()
	given := make([]protoreflect.FieldDescriptor, 0, 8)
	r.in.ReadToken()
	for r.more('}') {
		key := r.next()
		name := unquote(key)
		f := fieldOf(of, name)
		if f == nil {
			if near := input.Near(name, fieldNames(of)); near != "" {
				r.mistake(key, "unknown field; did you mean %s?", near)
			} else {
				r.mistake(key, "unknown field; valid fields are %s", strings.Join(fieldNames(of), ", "))
			}
			r.next()
			continue
		}
		other := slices.IndexFunc(given, func(g protoreflect.FieldDescriptor) bool {
			return g == f || f.ContainingOneof() != nil && f.ContainingOneof() == g.ContainingOneof()
		})
		switch {
		case other >= 0:
			r.mistake(key, conflict, given[other].TextName())
		case f.FullName() == branchWritten && m.Has(f):
			r.mistake(key, conflict, branchJSON.Name())
		default:
			given = append(given, f)
		}
		r.field(m, f)
	}
	r.in.ReadToken()
}

const conflict = "cannot be combined with %s; send only one of them"

const (
	durationName protoreflect.FullName = "google.protobuf.Duration"
	valueName    protoreflect.FullName = "google.protobuf.Value"
)

// branchJSON is the field that holds a branch's payload as JSON.
const branchJSON protoreflect.FullName = "decree.v1.NewBranch.json"

// branchWritten is derived from branchJSON, so a client of the HTTP API need not set it.
const branchWritten protoreflect.FullName = "decree.v1.NewBranch.written_json"

// voteResult is the result of an external branch. A string is decoded as base64, and any other
// value is kept as JSON.
const voteResult protoreflect.FullName = "decree.v1.BranchVote.result"

// commitValue is the JSON that a client stores with a commit. It is kept as it was written.
const commitValue protoreflect.FullName = "decree.v1.CommitRequest.value"

// The idempotency keys of requests.
const (
	submissionKey protoreflect.FullName = "decree.v1.SubmitRequest.key"
	beginKey      protoreflect.FullName = "decree.v1.BeginRequest.key"
)

// fieldOf finds a field by its .proto name or its JSON name, ignoring case.
func fieldOf(of protoreflect.MessageDescriptor, name string) protoreflect.FieldDescriptor {
	fields := of.Fields()
	if f := cmp.Or(fields.ByTextName(name), fields.ByJSONName(name)); f != nil {
		return f
	}
	for i := range fields.Len() {
		if f := fields.Get(i); strings.EqualFold(f.TextName(), name) || strings.EqualFold(f.JSONName(), name) {
			return f
		}
	}
	return nil
}

// fieldNames returns the fields to suggest in an error.
func fieldNames(of protoreflect.MessageDescriptor) (names []string) {
	for i := range of.Fields().Len() {
		if f := of.Fields().Get(i); f.FullName() != branchWritten {
			names = append(names, f.TextName())
		}
	}
	return names
}

func wantObject(of protoreflect.MessageDescriptor) string {
	if of.FullName() == "google.protobuf.Struct" {
		return "an object"
	}
	return "an object with " + strings.Join(fieldNames(of), ", ")
}

func (r *reader) field(m protoreflect.Message, f protoreflect.FieldDescriptor) {
	switch name, kind := f.FullName(), r.in.PeekKind(); {
	case name == branchJSON:
		r.payload(m)
	case name == commitValue:
		m.Set(m.Descriptor().Fields().ByName("raw_value"), protoreflect.ValueOfBytes(r.next().Clone()))
	case name == submissionKey || name == beginKey:
		m.Set(f, protoreflect.ValueOfString(r.key()))
	case kind == 'n':
		r.delegateField(m, f, r.next())
	case name == voteResult && kind != '"':
		m.Set(f, protoreflect.ValueOfBytes(r.next().Clone()))
	case f.IsMap():
		r.labels(m.Mutable(f).Map())
	case f.IsList():
		r.list(m, f)
	case f.Message() == nil:
		if v := r.scalar(m, f); v.IsValid() {
			m.Set(f, v)
		}
	case f.Message().FullName() == durationName:
		if value := r.next(); string(value) != `""` { // An empty string means the default.
			r.duration(m.Mutable(f).Message(), value)
		}
	default:
		r.message(m.Mutable(f).Message())
	}
}

// labels reads the only kind of map that a request has. A number or a Boolean becomes its text.
func (r *reader) labels(into protoreflect.Map) {
	if r.in.PeekKind() != '{' {
		r.mistake(r.next(), `must be an object such as {"order": "4711"}`)
		return
	}
	r.in.ReadToken()
	for r.more('}') {
		name := protoreflect.ValueOfString(unquote(r.next())).MapKey()
		switch value := r.next(); value.Kind() {
		case '"':
			into.Set(name, protoreflect.ValueOfString(unquote(value)))
		case '0', 't', 'f':
			into.Set(name, protoreflect.ValueOfString(string(value)))
		default:
			r.mistake(value, "must be a string or a number")
		}
	}
	r.in.ReadToken()
}

func (r *reader) list(m protoreflect.Message, f protoreflect.FieldDescriptor) {
	if r.in.PeekKind() != '[' {
		r.mistake(r.next(), "must be an array; wrap the value in [ ]")
		return
	}
	list := m.Mutable(f).List()
	r.in.ReadToken()
	for r.more(']') {
		if f.Message() != nil {
			r.message(list.AppendMutable().Message())
		} else if v := r.scalar(m, f); v.IsValid() {
			list.Append(v)
		}
	}
	r.in.ReadToken()
}

// scalar reads one value of a field. The result is invalid after a mistake, and if protojson has
// already stored the value in m.
func (r *reader) scalar(m protoreflect.Message, f protoreflect.FieldDescriptor) (v protoreflect.Value) {
	value := r.next()
	var want string
	switch kind := value.Kind(); {
	case f.Kind() == protoreflect.StringKind:
		if want = "a string"; kind == '"' {
			return protoreflect.ValueOfString(unquote(value))
		}
	case f.Kind() == protoreflect.BoolKind:
		if want = "true or false"; kind == 't' || kind == 'f' {
			return protoreflect.ValueOfBool(kind == 't')
		}
	case f.Kind() == protoreflect.BytesKind:
		if content, err := decodeBase64(unquote(value)); err == nil && kind == '"' {
			return protoreflect.ValueOfBytes(content)
		}
		if want = "a base64 string; to send JSON, use the json field"; f.FullName() == voteResult {
			want = "a JSON value other than a string, or a base64 string"
		}
	case f.Enum() != nil && kind != '0':
		name, words := FindValue(f.Enum(), unquote(value))
		if name != "" {
			return protoreflect.ValueOfEnum(f.Enum().Values().ByName(protoreflect.Name(name)).Number())
		}
		want = "one of " + words
	case kind != '0' && kind != '"':
		want = "a number"
	default:
		if n, err := strconv.ParseUint(string(value), 10, 32); err == nil && f.Kind() == protoreflect.Uint32Kind {
			return protoreflect.ValueOfUint32(uint32(n))
		}
		r.delegateField(m, f, value)
		return v
	}
	r.mistake(value, "must be %s", want)
	return v
}

// key reads an idempotency key. An empty key is an error, because a client that sends the field
// expects retries to be safe.
func (r *reader) key() string {
	value := r.next()
	key := unquote(value)
	if key == "" {
		r.mistake(value, "must be a non-empty string; omit it if you will not retry the request")
	}
	return key
}

// payload stores a branch's json as its payload, and as written_json too if the two differ.
func (r *reader) payload(branch protoreflect.Message) {
	value := r.next()
	content, written, err := input.Forms(value)
	if err != nil {
		r.mistake(nil, "%v", err)
	}
	fields := branch.Descriptor().Fields()
	branch.Set(fields.ByName("payload"), protoreflect.ValueOfBytes(content))
	if f := fields.ByName(branchWritten.Name()); written != nil {
		if branch.Has(f) {
			r.mistake(value, conflict, f.Name())
		}
		branch.Set(f, protoreflect.ValueOfBytes(written))
	}
}

// decodeBase64 accepts either alphabet, with or without padding.
func decodeBase64(text string) ([]byte, error) {
	if text = strings.TrimRight(text, "="); strings.ContainsAny(text, "-_") {
		return base64.RawURLEncoding.DecodeString(text)
	}
	return base64.RawStdEncoding.DecodeString(text)
}

// plainDuration matches protojson's duration format, which has a larger range than time.Duration.
var plainDuration = regexp.MustCompile(`^"-?[0-9]+(\.[0-9]{1,9})?s"$`)

func (r *reader) duration(m protoreflect.Message, value jsontext.Value) {
	if plainDuration.Match(value) {
		r.delegate(value, m.Interface())
		return
	}
	var d input.Duration
	if err := d.UnmarshalJSON(value); err != nil {
		r.mistake(value, "%v", err)
	}
	proto.Merge(m.Interface(), durationpb.New(time.Duration(d)))
}

// FindValue returns the full name of an enum value, given that name (WAIT_DECISION) or the short
// form that the CLI uses (decision). If there is no match, it returns the list of short forms.
func FindValue(of protoreflect.EnumDescriptor, given string) (name, words string) {
	var all []string
	for i := range of.Values().Len() {
		name, word := string(of.Values().Get(i).Name()), wordOf(of.Values().Get(i))
		if given == name || i > 0 && strings.EqualFold(given, word) {
			return name, ""
		}
		all = append(all, word)
	}
	return "", strings.Join(all[1:], ", ")
}

// anyValue reads arbitrary JSON for a google.protobuf.Value.
func (r *reader) anyValue() jsontext.Value {
	value := r.next()
	for d := jsontext.NewDecoder(bytes.NewBuffer(value)); ; {
		token, err := d.ReadToken()
		switch {
		case err != nil:
			return value
		case d.StackDepth() > MaxNesting:
			r.mistake(value, "values are nested more than %d levels deep", MaxNesting)
			return nil
		case token.Kind() == '0' && !input.FitsFloat(token.String()):
			r.mistake(value, "the number %.40s would be rounded: write it as a string", token)
			return nil
		}
	}
}
