package limits

import (
	"bytes"
	"encoding/json/jsontext"
	"fmt"

	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/decree-tx/decree/transport/internal/apierr"
)

// This file rejects a request with more values than a valid one can have, before memory is allocated
// for each of them.

const (
	// maxValues is the limit for the default Config.MaxRequestBytes, and rises with it. 1 MiB of
	// payloads has at most 524,288 values, and the rest is for the request around them.
	maxValues = 550_000
	// minValueBytes is the least that a value takes in JSON, with its comma, or in protobuf.
	minValueBytes = 2
)

// CheckJSON rejects valid JSON that has too many values.
func (l *Limiter) CheckJSON(text []byte) error {
	return l.checkValues(text, func(limit int) int { return countJSON(text, limit) })
}

// checkValues calls count only if the body is long enough to exceed the limit. count may stop at any
// number above the limit.
func (l *Limiter) checkValues(body []byte, count func(limit int) int) error {
	limit := int(maxValues * max(1, float64(l.cfg.MaxRequestBytes)/DefaultRequestBytes))
	if len(body)/minValueBytes <= limit || count(limit) <= limit {
		return nil
	}
	return apierr.InvalidField(apierr.ReasonTooLarge, "body", fmt.Sprintf("must have at most %d values", limit))
}

// countJSON counts the values and names in valid JSON.
func countJSON(text []byte, limit int) (n int) {
	for in := jsontext.NewDecoder(bytes.NewBuffer(text), jsontext.AllowDuplicateNames(true)); n <= limit; {
		token, err := in.ReadToken()
		if err != nil {
			break
		}
		if kind := token.Kind(); kind != ']' && kind != '}' {
			n++
		}
	}
	return n
}

// countProto counts the elements of the lists and maps in a message. A packed list counts as one,
// because its elements need no allocation. Malformed input is left for proto.Unmarshal to report.
func countProto(wire []byte, of protoreflect.MessageDescriptor, depth, limit int) (n int) {
	for len(wire) > 0 && n <= limit && depth <= protowire.DefaultRecursionLimit {
		number, kind, length := protowire.ConsumeField(wire)
		if length < 0 {
			break
		}
		if f := of.Fields().ByNumber(number); f != nil && kind == protowire.BytesType {
			if f.Cardinality() == protoreflect.Repeated {
				n++
			}
			if f.Message() != nil {
				_, _, tag := protowire.ConsumeTag(wire)
				content, _ := protowire.ConsumeBytes(wire[tag:])
				n += countProto(content, f.Message(), depth+1, limit-n)
			}
		}
		wire = wire[length:]
	}
	return n
}
