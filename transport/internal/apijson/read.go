// Package apijson converts between the messages of the API and the JSON of the HTTP API.
package apijson

import (
	"bytes"
	"cmp"
	"encoding/base64"
	"errors"
	"fmt"
	"regexp"
	"strconv"
	"strings"
	"time"

	"github.com/go-json-experiment/json/jsontext"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/decree-tx/decree/participants/input"
)

// This file reads messages of the API from the JSON that people write. protojson does it,
// after a pass that puts each value into the one form which protojson knows: a timeout may
// be "1m30s", and a wait "decision". A branch's json becomes its payload there, so that a
// number keeps every digit, which a google.protobuf.Value would round.

// MaxNesting bounds how deep values lie in each other in what stays a
// google.protobuf.Struct. Protobuf ends at 10,000 messages and takes up to three for a
// level of JSON; past that the call would fail as if the server were broken.
const MaxNesting = 1000

// Read reads a message from a text that input.JSON has accepted. Each mistake in it is an
// *input.Mistake in the error.
func Read(text []byte, into proto.Message) error {
	r := normalizer{text: text, in: jsontext.NewDecoder(bytes.NewBuffer(text))}
	r.message(into.ProtoReflect().Descriptor())
	if err := errors.Join(r.mistakes...); err != nil {
		return err
	}
	if err := protojson.Unmarshal(r.out, into); err != nil {
		return &input.Mistake{Text: protojsonPlace.ReplaceAllString(err.Error(), "")}
	}
	return nil
}

// protojsonPlace matches the place of a mistake in normalized text, which the caller never saw.
var protojsonPlace = regexp.MustCompile(`^proto:[\s\x{a0}]*(syntax error )?(\(line \d+:\d+\): )?`)

// normalizer writes a JSON text anew, in protojson's forms.
type normalizer struct {
	text     []byte
	in       *jsontext.Decoder // of text, which is JSON: it does not fail
	out      []byte
	mistakes []error
}

func (r *normalizer) next() jsontext.Value {
	value, _ := r.in.ReadValue()
	return value
}

// more reports whether an object or an array goes on, up to its closing bracket.
func (r *normalizer) more(closing jsontext.Kind) bool {
	next := r.in.PeekKind()
	return next != closing && next != jsontext.KindInvalid
}

// maxMistakes bounds the mistakes that are reported: to place each one, lines are counted.
const maxMistakes = 20

// mistake records what is wrong with the value or name that was read last.
func (r *normalizer) mistake(last jsontext.Value, format string, args ...any) {
	if len(r.mistakes) == maxMistakes {
		return
	}
	at := int(r.in.InputOffset()) - len(last)
	r.mistakes = append(r.mistakes, input.At(r.text, at, r.in.StackPointer(), fmt.Sprintf(format, args...)))
}

func (r *normalizer) message(of protoreflect.MessageDescriptor) {
	switch name := of.FullName(); {
	case name == "google.protobuf.Duration":
		r.duration()
		return
	case name == "google.protobuf.Value":
		r.copyAny()
		return
	case r.in.PeekKind() != '{':
		r.copyOnly(wantObject(of), 'n')
		return
	case name == "google.protobuf.Struct":
		r.copyAny()
		return
	}
	r.in.ReadToken()
	r.out = append(r.out, '{')
	given := map[string]string{} // protojson's names, and those that were read
	for r.more('}') {
		key := r.next().Clone()
		name, _ := jsontext.AppendUnquote(nil, key)
		f := fieldOf(of, string(name))
		if f == nil {
			if near := input.Near(string(name), fieldNames(of)); near != "" {
				r.mistake(key, "unknown field; did you mean %s?", near)
			} else {
				r.mistake(key, "unknown field; valid fields are %s", strings.Join(fieldNames(of), ", "))
			}
			r.next()
			continue
		}
		as := f.JSONName()
		switch f.FullName() {
		case branchJSON:
			as = "payload"
		case commitValue:
			as = "rawValue"
		}
		if other := given[as]; other != "" {
			r.mistake(key, "cannot be combined with %s; send only one of them", other)
		}
		if len(given) > 0 {
			r.out = append(r.out, ',')
		}
		given[as] = f.TextName()
		r.out = append(strconv.AppendQuote(r.out, as), ':')
		r.field(f)
	}
	r.in.ReadToken()
	r.out = append(r.out, '}')
}

// branchJSON is what a branch is asked to do as JSON.
const branchJSON protoreflect.FullName = "decree.v1.NewBranch.json"

// branchWritten is derived from branchJSON, so a client of the HTTP API need not set it.
const branchWritten protoreflect.FullName = "decree.v1.NewBranch.written_json"

// voteResult is what an application's own branch has answered: in base64, or JSON of any other kind
// than a string.
const voteResult protoreflect.FullName = "decree.v1.BranchVote.result"

// commitValue is the JSON that a client stores with a commit. It is kept as it was written.
const commitValue protoreflect.FullName = "decree.v1.CommitRequest.value"

// The idempotency keys of requests.
const (
	submissionKey protoreflect.FullName = "decree.v1.SubmitRequest.key"
	beginKey      protoreflect.FullName = "decree.v1.BeginRequest.key"
)

// fieldOf finds a field by its name in the .proto file or as protojson writes it, in any
// case.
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

func (r *normalizer) field(f protoreflect.FieldDescriptor) {
	if !f.IsList() {
		r.value(f)
		return
	}
	if r.in.PeekKind() != '[' {
		r.copyOnly("an array; wrap the value in [ ]", 'n')
		return
	}
	r.in.ReadToken()
	r.out = append(r.out, '[')
	for i := 0; r.more(']'); i++ {
		if i > 0 {
			r.out = append(r.out, ',')
		}
		r.value(f)
	}
	r.in.ReadToken()
	r.out = append(r.out, ']')
}

func (r *normalizer) value(f protoreflect.FieldDescriptor) {
	switch {
	case f.FullName() == branchJSON:
		r.payload()
	case f.FullName() == commitValue:
		r.base64(r.next())
	case f.FullName() == voteResult && r.in.PeekKind() != '"' && r.in.PeekKind() != 'n':
		r.base64(r.next())
	case f.Message() != nil:
		r.message(f.Message())
	case f.Enum() != nil:
		r.enum(f.Enum())
	case f.FullName() == submissionKey || f.FullName() == beginKey:
		r.key()
	case f.Kind() == protoreflect.StringKind:
		r.copyOnly("a string", '"', 'n')
	case f.FullName() == voteResult:
		r.bytes("a JSON value other than a string, or a base64 string")
	case f.Kind() == protoreflect.BytesKind:
		r.bytes("a base64 string; to send JSON, use the json field")
	case f.Kind() == protoreflect.BoolKind:
		r.copyOnly("true or false", 't', 'f', 'n')
	default:
		r.copyOnly("a number", '0', '"', 'n')
	}
}

// copyOnly copies a value that is of one of the kinds.
func (r *normalizer) copyOnly(want string, kinds ...jsontext.Kind) {
	value := r.next()
	for _, k := range kinds {
		if value.Kind() == k {
			r.out = append(r.out, value...)
			return
		}
	}
	r.mistake(value, "must be %s", want)
}

// key copies a key, which is never empty: who sends one relies on it.
func (r *normalizer) key() {
	value := r.next()
	if value.Kind() != '"' || string(value) == `""` {
		r.mistake(value, "must be a non-empty string; omit it if you will not retry the request")
	}
	r.out = append(r.out, value...)
}

// payload writes a branch's json as its payload, followed by written_json if the two differ.
func (r *normalizer) payload() {
	content, written, err := input.Forms(r.next())
	if err != nil {
		r.mistake(nil, "%v", err)
	}
	r.base64(content)
	if written != nil {
		r.out = append(r.out, `,"writtenJson":`...)
		r.base64(written)
	}
}

// bytes copies base64 of any kind.
func (r *normalizer) bytes(want string) {
	value := r.next()
	if value.Kind() != 'n' {
		text, _ := jsontext.AppendUnquote(nil, value)
		plain := strings.NewReplacer("-", "+", "_", "/").Replace(strings.TrimRight(string(text), "="))
		if _, err := base64.RawStdEncoding.DecodeString(plain); err != nil || value.Kind() != '"' {
			r.mistake(value, "must be %s", want)
		}
	}
	r.out = append(r.out, value...)
}

func (r *normalizer) base64(content []byte) {
	r.out = append(r.out, '"')
	r.out = append(base64.StdEncoding.AppendEncode(r.out, content), '"')
}

// plainDuration is protojson's own form, which reaches further than a time.Duration.
var plainDuration = regexp.MustCompile(`^("-?[0-9]+(\.[0-9]{1,9})?s"|null)$`)

func (r *normalizer) duration() {
	value := r.next()
	if plainDuration.Match(value) {
		r.out = append(r.out, value...)
		return
	}
	if string(value) == `""` { // the default
		r.out = append(r.out, "null"...)
		return
	}
	var d input.Duration
	if err := d.UnmarshalJSON(value); err != nil {
		r.mistake(value, "%v", err)
	}
	whole, _ := protojson.Marshal(durationpb.New(time.Duration(d))) // it is in range
	r.out = append(r.out, whole...)
}

func (r *normalizer) enum(of protoreflect.EnumDescriptor) {
	value := r.next()
	if kind := value.Kind(); kind == '0' || kind == 'n' {
		r.out = append(r.out, value...)
		return
	}
	given, _ := jsontext.AppendUnquote(nil, value)
	name, words := FindValue(of, string(given))
	if name == "" {
		r.mistake(value, "must be one of %s", words)
	}
	r.out = strconv.AppendQuote(r.out, name)
}

// FindValue finds a value of an enum by its full name, such as WAIT_DECISION, or by the word that
// commands use, decision. Without one, it returns the words that there are.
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

// copyAny copies any JSON, which is a google.protobuf.Value to the API.
func (r *normalizer) copyAny() {
	value := r.next()
	r.out = append(r.out, value...)
	for d := jsontext.NewDecoder(bytes.NewBuffer(value)); ; {
		token, err := d.ReadToken()
		switch {
		case err != nil:
			return
		case d.StackDepth() > MaxNesting:
			r.mistake(value, "values are nested more than %d levels deep", MaxNesting)
			return
		case token.Kind() == '0' && !input.FitsFloat(token.String()):
			r.mistake(value, "the number %.40s would be rounded: write it as a string", token)
			return
		}
	}
}
