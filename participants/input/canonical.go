package input

import (
	"bytes"
	"encoding/json/jsontext"
	"slices"
)

// maxSortedDepth limits how often the sorter copies a value: once for each object around it.
const maxSortedDepth = 16

// canonicalBySorting is the fast path of [Canonical]. In most JSON, every string and number already
// has its canonical form, so it is enough to remove spaces and sort keys. For any other text, ok
// is false.
func canonicalBySorting(text []byte) (canonical []byte, ok bool) {
	if bytes.IndexByte(text, '\\') >= 0 || bytes.Contains(text, []byte("\u2028")) || bytes.Contains(text, []byte("\u2029")) ||
		!jsontext.Value(text).IsValid() {
		return nil, false
	}
	s := sorter{rest: text, out: make([]byte, 0, len(text))}
	ok = s.value(0)
	return s.out, ok
}

// sorter copies valid JSON that has no escapes.
type sorter struct{ rest, out []byte }

// peek skips spaces, and returns the next byte.
func (s *sorter) peek() byte {
	for s.rest[0] <= ' ' {
		s.rest = s.rest[1:]
	}
	return s.rest[0]
}

// take copies the next n bytes, and returns them.
func (s *sorter) take(n int) []byte {
	taken := s.rest[:n]
	s.out, s.rest = append(s.out, taken...), s.rest[n:]
	return taken
}

// takeIf copies the next byte if it is c.
func (s *sorter) takeIf(c byte) bool {
	if s.peek() != c {
		return false
	}
	s.take(1)
	return true
}

// stringTail copies a string after its opening quote, and returns its content.
func (s *sorter) stringTail() []byte {
	n := bytes.IndexByte(s.rest, '"')
	return s.take(n + 1)[:n]
}

func (s *sorter) value(depth int) bool {
	switch {
	case depth > maxSortedDepth:
		return false
	case s.takeIf('"'):
		s.stringTail()
		return true
	case s.takeIf('{'):
		return s.members(depth + 1)
	case s.takeIf('['):
		for !s.takeIf(']') {
			if s.takeIf(','); !s.value(depth + 1) {
				return false
			}
		}
		return true
	}
	n := slices.IndexFunc(s.rest, func(c byte) bool { return c <= ' ' || c == ',' || c == ']' || c == '}' })
	if n < 0 {
		n = len(s.rest)
	}
	word := s.take(n)
	return word[0] >= 'a' || isCanonicalNumber(word) // true, false and null start with a letter.
}

// members copies an object after its opening brace.
func (s *sorter) members(depth int) bool {
	type member struct {
		key      []byte
		from, to int // in s.out[start:]
	}
	start, members := len(s.out), make([]member, 0, 8)
	for s.peek() != '}' {
		s.takeIf(',')
		from := len(s.out) - start
		s.takeIf('"')
		key := s.stringTail()
		if s.takeIf(':'); !s.value(depth) {
			return false
		}
		members = append(members, member{key, from, len(s.out) - start})
	}
	if byKey := func(a, b member) int { return bytes.Compare(a.key, b.key) }; !slices.IsSortedFunc(members, byKey) {
		slices.SortFunc(members, byKey)
		unsorted := append(make([]byte, 0, 256), s.out[start:]...)
		s.out = s.out[:start]
		for i, m := range members {
			if i > 0 {
				s.out = append(s.out, ',')
			}
			s.out = append(s.out, unsorted[m.from:m.to]...)
		}
	}
	return s.takeIf('}')
}

// isCanonicalNumber reports whether Canonical certainly leaves a number unchanged. encoding/json
// drops the trailing zeros of a fraction, and uses an exponent below 1e-6 and from 1e21.
func isCanonicalNumber(number []byte) bool {
	_, fraction, _ := bytes.Cut(number, []byte("."))
	return len(number) <= 21 && !bytes.ContainsAny(number, "eE") &&
		!bytes.HasSuffix(fraction, []byte("0")) && !bytes.HasPrefix(fraction, []byte("000000"))
}
