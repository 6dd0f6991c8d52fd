// Package transcript records the output of a process or a logger while a test reads it.
package transcript

import (
	"strings"
	"sync"
)

// Buffer keeps all that is written to it. It is safe for concurrent use, and the zero value is empty.
type Buffer struct {
	OnWrite func(text string) // called with each write, unless it is nil

	mu   sync.Mutex
	text strings.Builder // guarded by mu
}

// Write appends p to the buffer.
func (b *Buffer) Write(p []byte) (int, error) {
	b.mu.Lock()
	b.text.Write(p)
	b.mu.Unlock()
	if b.OnWrite != nil {
		b.OnWrite(string(p))
	}
	return len(p), nil
}

// String returns everything written so far.
func (b *Buffer) String() string {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.text.String()
}
