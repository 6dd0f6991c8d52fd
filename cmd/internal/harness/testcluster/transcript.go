package testcluster

import (
	"strings"
	"sync"
)

// Transcript records a command's output. It is safe for concurrent use.
type Transcript struct {
	OnWrite func(text string) // called with each write, unless it is nil

	mu   sync.Mutex
	text strings.Builder // guarded by mu
}

func (t *Transcript) Write(p []byte) (int, error) {
	t.mu.Lock()
	t.text.Write(p)
	t.mu.Unlock()
	if t.OnWrite != nil {
		t.OnWrite(string(p))
	}
	return len(p), nil
}

func (t *Transcript) String() string {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.text.String()
}
