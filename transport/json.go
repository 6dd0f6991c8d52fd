package transport

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"reflect"
	"regexp"
	"strings"

	"github.com/grpc-ecosystem/grpc-gateway/v2/runtime"
	"google.golang.org/protobuf/proto"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants/input"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/internal/apijson"
)

// This file connects the gateway to package apijson, which reads and writes the API's JSON.

// ReadJSON reads a message from a JSON text, as the HTTP API does. Each mistake in it is an
// *input.Mistake in the error.
func ReadJSON(saved []byte, into proto.Message) error {
	text, err := input.JSON(saved)
	if err != nil {
		return err
	}
	return apijson.Read(text, into)
}

// WriteJSON writes a message on one line, as the HTTP API does.
func WriteJSON(m proto.Message) ([]byte, error) { return apijson.Write(m) }

// requestBody carries a request's JSON through the gateway, with the keys that its header gives,
// and the mistakes in them, of which the gateway would keep only the text.
type requestBody struct {
	text    []byte
	keys    []string
	mistake error
}

// Read reports the end, for callers that check whether there is more.
func (*requestBody) Read([]byte) (int, error) { return 0, io.EOF }
func (*requestBody) Close() error             { return nil }

// NewDecoder implements runtime.Marshaler.
func (j *jsonMessages) NewDecoder(r io.Reader) runtime.Decoder {
	body, ok := r.(*requestBody)
	if !ok {
		return j.JSONPb.NewDecoder(r)
	}
	return runtime.DecoderFunc(func(v any) error {
		m, ok := v.(proto.Message)
		if !ok { // a pointer to a message's field
			field := reflect.ValueOf(v).Elem()
			field.Set(reflect.New(field.Type().Elem()))
			m = field.Interface().(proto.Message) // the API's bodies are messages
		}
		var bad invalidError
		req, submits := m.(*decreev1.SubmitRequest)
		if len(body.text) > 0 {
			bad = invalidBody(apijson.Read(body.text, m))
		} else if submits {
			bad.add(reasonEmpty, "body", "is empty; expected JSON, "+bodyExample)
		}
		if submits {
			req.Key = takeKey(req, body.keys, &bad)
		} else if begin, ok := m.(*decreev1.BeginRequest); ok {
			begin.Key = takeKey(begin, body.keys, &bad)
		}
		body.mistake = bad.err()
		return body.mistake
	})
}

// keyHeader is an alternative to the field key of Submit and Begin. Some HTTP libraries send it with
// every POST, so it is ignored in other requests, and in a request that has its own txid.
const keyHeader = "Idempotency-Key"

// quotedKey is the form that the IETF's draft of the header has; most programs send the bare key.
var quotedKey = regexp.MustCompile(`^"((?:[^"\\]|\\["\\])*)"$`)

// takeKey returns a request's key, from its headers or its body.
func takeKey(req keyedRequest, sent []string, bad *invalidError) string {
	taken := req.GetKey()
	if txid := req.GetTxid(); txid != "" && txid != noTxID {
		return taken // the txid already makes a retry safe
	}
	for _, key := range sent {
		if m := quotedKey.FindStringSubmatch(key); m != nil {
			key = strings.NewReplacer(`\"`, `"`, `\\`, `\`).Replace(m[1])
		}
		switch {
		case txn.CheckKey(key) != nil:
			bad.add(reasonInvalidRequest, keyHeader, "%v", txn.ErrInvalidKey)
		case taken != "" && taken != key:
			bad.add(reasonInvalidRequest, keyHeader, "%q conflicts with the key %q; send only one", key, taken)
		}
		taken = key
	}
	return taken
}

// invalidBody puts the mistakes in a request's JSON into the API's terms.
func invalidBody(err error) invalidError {
	if err == nil {
		return nil
	}
	all := []error{err}
	if several, ok := err.(interface{ Unwrap() []error }); ok {
		all = several.Unwrap()
	}
	var bad invalidError
	for _, err := range all {
		field, text := "", err.Error()
		var m *input.Mistake
		if errors.As(err, &m) {
			field, text = m.Field, m.Text
			if m.Line > 0 {
				text += fmt.Sprintf(" (line %d, column %d)", m.Line, m.Column)
			}
		}
		bad.add(reasonInvalidRequest, cmp.Or(field, "body"), "%s", text)
	}
	return bad
}
