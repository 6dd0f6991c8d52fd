package httpapi

import (
	"cmp"
	"errors"
	"fmt"
	"net/http"
	"unicode/utf8"

	"google.golang.org/protobuf/proto"

	"github.com/decree-tx/decree/participants/input"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/internal/apierr"
	"github.com/decree-tx/decree/transport/internal/apijson"
	"github.com/decree-tx/decree/transport/internal/apireq"
)

// decodeBody fills a request from its JSON, and from the headers that stand for fields.
func decodeBody(text []byte, header http.Header, m proto.Message) (bad apierr.Invalid) {
	if len(text) > 0 {
		bad = invalidBody(apijson.Read(text, m))
	}
	switch req := m.(type) {
	case *decreev1.SubmitRequest:
		if len(text) == 0 {
			bad.Add(apierr.ReasonEmpty, "body", "is empty; expected JSON, "+bodyExample)
		}
		req.Key = apireq.TakeKey(req, header[apireq.KeyHeader], &bad)
	case *decreev1.BeginRequest:
		req.Key = apireq.TakeKey(req, header[apireq.KeyHeader], &bad)
	case *decreev1.EnlistRequest:
		req.CallId = cmp.Or(req.GetCallId(), header.Get(callIDHeader))
		req.Append = req.GetAppend() || header.Get(appendHeader) == "true"
		if !utf8.ValidString(req.GetCallId()) {
			bad.Add(apierr.ReasonInvalidRequest, callIDHeader, "not UTF-8")
		}
	}
	return bad
}

// These are the defaults for the fields call_id and append of Enlist.
const (
	callIDHeader = "Decree-Call-Id"
	appendHeader = "Decree-Append"
)

// invalidBody converts JSON decoding errors to field violations.
func invalidBody(err error) apierr.Invalid {
	if err == nil {
		return nil
	}
	all := []error{err}
	if several, ok := err.(interface{ Unwrap() []error }); ok {
		all = several.Unwrap()
	}
	var bad apierr.Invalid
	for _, err := range all {
		field, text := "", err.Error()
		var m *input.Mistake
		if errors.As(err, &m) {
			field, text = m.Field, m.Text
			if m.Line > 0 {
				text += fmt.Sprintf(" (line %d, column %d)", m.Line, m.Column)
			}
		}
		bad.Add(apierr.ReasonInvalidRequest, cmp.Or(field, "body"), "%s", text)
	}
	return bad
}
