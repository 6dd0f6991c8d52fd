package statements

import (
	"fmt"
	"hash/maphash"
	"sync"
)

// A result has binary data in base64, but an untyped string for a binary column stands for its own
// characters. A client that passes such a result back without a type would corrupt it silently.
// Being valid base64 proves nothing, because "John" and every hexadecimal digest are. The drivers
// therefore reject only the strings that they have returned themselves.

// recentGeneration is the least number of values that RecentBinary remembers. It holds at most
// twice as many hashes.
const recentGeneration = 1 << 16

// RecentBinary remembers the binary values of recent results. The zero value is ready to use, and
// is safe for concurrent use. A nil RecentBinary remembers nothing.
type RecentBinary struct {
	mu           sync.Mutex
	hash         maphash.Hash        // guarded by mu
	newer, older map[uint64]struct{} // guarded by mu
}

func (r *RecentBinary) add(value []byte) {
	if r == nil || len(value) == 0 { // the empty string means the same as text and as base64
		return
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.newer == nil || len(r.newer) >= recentGeneration {
		r.newer, r.older = map[uint64]struct{}{}, r.newer
	}
	r.newer[maphash.Bytes(r.hash.Seed(), value)] = struct{}{}
}

func (r *RecentBinary) has(value []byte) bool {
	if r == nil {
		return false
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	sum := maphash.Bytes(r.hash.Seed(), value)
	_, newer := r.newer[sum]
	_, older := r.older[sum]
	return newer || older
}

// RememberBinary makes the statements of the set record their binary results in shared, or in a
// memory of their own if shared is nil. It must be called before Parse.
func (s *Set) RememberBinary(shared *RecentBinary) {
	if s.recent = shared; shared == nil {
		s.recent = &RecentBinary{}
	}
}

// IsBinaryResult reports whether the argument at index i has no type, and is a string that a
// recent result had for a binary value.
func (s Statement) IsBinaryResult(i int) bool {
	text, _ := s.Args[i].(string)
	if text == "" || len(text)%4 != 0 || s.TypeOf(i) != "" {
		return false
	}
	value, ok := Base64(text)
	return ok && s.recent.has(value)
}

// UntypedBinaryWarning returns the warning for a catalogue statement whose parameter is binary and
// has no type.
func UntypedBinaryWarning(statement, param string) string {
	return fmt.Sprintf(`catalogue %q: the binary parameter %q has no type, so a string is stored as its characters, although results are in base64: add "types": {%[2]q: "bytes"} to decode base64, or use "text" to keep the characters`, statement, param)
}
