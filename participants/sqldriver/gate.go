package sqldriver

import (
	"context"
	"slices"
	"sync"
	"time"
)

const (
	// loweredFor is how long a lowered limit holds. A server at its limit refuses, and logs, about
	// one connection in this time.
	loweredFor = time.Second
	// raiseEvery is how often the limit then grows by one, until the server refuses again.
	raiseEvery = 50 * time.Millisecond
)

// Gate limits the number of callers that use connections at the same time, and admits them in order
// of arrival. A driver lowers the limit when its server refuses a connection. The limit grows back
// automatically, because other clients of the server come and go. It is safe for concurrent use.
type Gate struct {
	size int // set once by NewGate

	mu      sync.Mutex // guards what follows
	limit   int
	inUse   int
	waiters []chan struct{}
	raising *time.Timer // nil until the limit is first lowered
}

// NewGate returns a Gate that admits at most size callers.
func NewGate(size int) *Gate { return &Gate{size: size, limit: size} }

// Enter blocks until it is the caller's turn, which Leave ends. It reports false if ctx ends first.
func (g *Gate) Enter(ctx context.Context) bool {
	g.mu.Lock()
	if g.inUse < g.limit {
		g.inUse++
		g.mu.Unlock()
		return true
	}
	turn := make(chan struct{})
	g.waiters = append(g.waiters, turn)
	g.mu.Unlock()
	select {
	case <-turn:
		return true
	case <-ctx.Done():
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	if i := slices.Index(g.waiters, turn); i >= 0 {
		g.waiters = slices.Delete(g.waiters, i, i+1)
	} else { // the turn came at the same moment
		g.inUse--
		g.admit()
	}
	return false
}

// TryEnter is Enter for a caller that does not wait.
func (g *Gate) TryEnter() bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.inUse >= g.limit {
		return false
	}
	g.inUse++
	return true
}

// Leave ends a turn.
func (g *Gate) Leave() {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.inUse--
	g.admit()
}

func (g *Gate) admit() {
	for len(g.waiters) > 0 && g.inUse < g.limit {
		close(g.waiters[0])
		g.waiters = g.waiters[1:]
		g.inUse++
	}
}

// Load returns the number of admitted callers and the current limit.
func (g *Gate) Load() (inUse, limit int) {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.inUse, g.limit
}

// Limit admits only n callers for a while, but at least one. Turns that have begun continue.
func (g *Gate) Limit(n int) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.limit = min(max(n, 1), g.size)
	g.admit()
	if g.raising == nil {
		g.raising = time.AfterFunc(loweredFor, g.raise)
	} else {
		g.raising.Reset(loweredFor)
	}
}

// AtLeast raises a lowered limit to n. Connections that were being made when the server refused
// one can still succeed.
func (g *Gate) AtLeast(n int) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.limit = min(max(g.limit, n), g.size)
	g.admit()
}

func (g *Gate) raise() {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.limit < g.size {
		g.limit++
		g.admit()
		g.raising.Reset(raiseEvery)
	}
}
