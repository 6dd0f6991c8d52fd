package apijson

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"

	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/structpb"

	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
)

// Canonical encodes a value with sorted keys and without HTML escapes, so that equal values
// have equal bytes and digests. It takes the value both as a message and as plain Go data, because
// only the message reveals values that are invalid in JSON, such as NaN.
func Canonical(v proto.Message, plain any) ([]byte, error) {
	if _, err := protojson.Marshal(v); err != nil {
		return nil, fmt.Errorf("write JSON: %w", err)
	}
	if err := checkExact(plain); err != nil {
		return nil, err
	}
	var buf bytes.Buffer
	enc := json.NewEncoder(&buf)
	enc.SetEscapeHTML(false)
	if err := enc.Encode(plain); err != nil {
		return nil, fmt.Errorf("write JSON: %w", err)
	}
	return bytes.TrimSuffix(buf.Bytes(), []byte("\n")), nil
}

// errInexact means that a google.protobuf.Value, which holds a double, may not be the number that its sender meant.
var errInexact = errors.New("may have been rounded, as any number from 2^53 upwards is in this field: send it as a string")

// checkExact rejects the numbers that stand for more than one integer.
func checkExact(plain any) error {
	var children []any
	switch v := plain.(type) {
	case float64:
		if math.Abs(v) >= 1<<53 {
			text, _ := json.Marshal(v) // Canonical has rejected infinities.
			return fmt.Errorf("the number %s %w", text, errInexact)
		}
	case []any:
		children = v
	case map[string]any:
		children = slices.Collect(maps.Values(v))
	}
	for _, child := range children {
		if err := checkExact(child); err != nil {
			return err
		}
	}
	return nil
}

// Value is Canonical for a field that has an alternative for bytes.
func Value(v *structpb.Value, bytesField string) ([]byte, error) {
	text, err := Canonical(v, v.AsInterface())
	if errors.Is(err, errInexact) {
		err = fmt.Errorf("%w, or send the JSON text in the bytes field %s", err, bytesField)
	}
	return text, err
}

// Payload returns what a branch sends to its participant, whether the request has it as bytes or as JSON.
func Payload(b *decreev1.NewBranch) ([]byte, error) {
	if content, ok := b.GetContent().(*decreev1.NewBranch_Json); ok {
		return Value(content.Json, "payload")
	}
	return b.GetPayload(), nil
}
