package input

import (
	"bytes"
	"encoding/json/jsontext"
)

// maxPadded is the default limit on a payload. A longer text may still fit that limit without its
// spaces and optional escapes, so it loses them instead of being rejected.
const maxPadded = 1 << 20

// Forms returns the two forms of a branch's JSON: the [Canonical] one, which identifies the
// request, and a copy of the text as it was written. written is nil if the two are the same.
func Forms(saved []byte) (canonical, written []byte, err error) {
	if canonical, err = Canonical(saved); err != nil {
		return nil, nil, err
	}
	text, err := Text(saved)
	if text = bytes.TrimSpace(text); err != nil || bytes.Equal(text, canonical) {
		return canonical, nil, err
	}
	value := jsontext.Value(text).Clone()
	if len(value) > maxPadded {
		err = value.Format() // keeps the key order and the numbers
	}
	return canonical, value, err
}

// SameValue reports whether two texts are valid JSON with the same [Canonical] form.
func SameValue(a, b []byte) bool {
	a, err := Canonical(a)
	if err != nil {
		return false
	}
	if bytes.Equal(a, b) {
		return true
	}
	b, err = Canonical(b)
	return err == nil && bytes.Equal(a, b)
}
