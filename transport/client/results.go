package client

import (
	"encoding/json"
	"fmt"
	"iter"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/decree-tx/decree/participants/input"
)

// A Value is the result of a branch, or what an application stores with a commit. It holds
// JSON text or arbitrary bytes, and is empty if there is none.
type Value string

// ValueOf encodes v with encoding/json.
func ValueOf(v any) (Value, error) {
	encoded, err := input.Marshal(v)
	if err != nil {
		return "", fmt.Errorf("decree: encode the value to store: %w", err)
	}
	return Value(encoded), nil
}

// Decode decodes the value into v with encoding/json.
func (value Value) Decode(v any) error {
	if err := json.Unmarshal([]byte(value), v); err != nil {
		return fmt.Errorf("decree: decode the value: %w", err)
	}
	return nil
}

// Results holds the values that the branches of a committed transaction returned when they
// were prepared, such as a generated ID or a new balance. The zero value is empty. Two
// Results that are equal under == hold the same values.
type Results struct {
	// encoded holds each participant's name and result as length-prefixed strings, sorted by name.
	// Using a string keeps Result comparable.
	encoded string
}

func resultsOf(answers map[string][]byte) Results {
	var b []byte
	for _, participant := range slices.Sorted(maps.Keys(answers)) {
		b = append(strconv.AppendInt(b, int64(len(participant)), 10), ':')
		b = append(b, participant...)
		b = append(strconv.AppendInt(b, int64(len(answers[participant])), 10), ':')
		b = append(b, answers[participant]...)
	}
	return Results{string(b)}
}

// cut splits off the first length-prefixed string.
func cut(encoded string) (first, rest string) {
	size, rest, _ := strings.Cut(encoded, ":")
	n, _ := strconv.Atoi(size) // resultsOf wrote it
	return rest[:n], rest[n:]
}

// JSON decodes a participant's result into v using encoding/json. It returns an error if
// the participant returned no result.
func (r Results) JSON(participant string, v any) error {
	answer := r.Bytes(participant)
	if answer == nil {
		return fmt.Errorf("decree: %q returned no result", participant)
	}
	if err := json.Unmarshal(answer, v); err != nil {
		return fmt.Errorf("decree: decode the result of %q: %w", participant, err)
	}
	return nil
}

// Bytes returns a participant's raw result, or nil if there is none.
func (r Results) Bytes(participant string) []byte {
	for name, answer := range r.All() {
		if name == participant {
			return answer
		}
	}
	return nil
}

// All returns an iterator over participant names and their results, sorted by name.
func (r Results) All() iter.Seq2[string, []byte] {
	return func(yield func(string, []byte) bool) {
		var participant, answer string
		for rest := r.encoded; rest != ""; {
			participant, rest = cut(rest)
			answer, rest = cut(rest)
			if !yield(participant, []byte(answer)) {
				return
			}
		}
	}
}

// String returns the results in a human-readable form, such as bank-a: {"alice":"70"}.
func (r Results) String() string {
	var all []string
	for participant, answer := range r.All() {
		all = append(all, participant+": "+string(answer))
	}
	return strings.Join(all, ", ")
}
