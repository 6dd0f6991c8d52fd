package sqldriver

import (
	"context"
	"time"

	"github.com/decree-tx/decree/fsm/support/async"
)

const (
	// idleAfter is how long a database must be without transactions and reads before it counts as idle.
	idleAfter = 10 * time.Second
	// visitEvery is the time between two visits to the idle databases of a server. A visit allows one round of each
	// kind of background work, which costs a new connection and about ten statements.
	visitEvery = time.Second
)

// Touch records that a transaction or a read uses the database.
func (s *Share) Touch() {
	s.all.mu.Lock()
	defer s.all.mu.Unlock()
	s.touched = time.Now()
}

func (s *Share) idle() bool {
	return s.turns[ForPrepare]+s.turns[ForRead] == 0 && time.Since(s.touched) >= idleAfter
}

// Visits implements the method of [participants.ServerSharer].
func (s *Share) Visits() (count uint64, paced bool) {
	s.all.mu.Lock()
	defer s.all.mu.Unlock()
	idle := 0
	for _, other := range s.server.shares {
		if other.idle() {
			if idle++; idle > keptIdle {
				return s.visits, s.idle()
			}
		}
	}
	return s.visits, false
}

// AwaitVisit blocks while the database's background work has to wait. It reports false if ctx ends first.
func (s *Share) AwaitVisit(ctx context.Context) bool {
	for before, _ := s.Visits(); ; {
		if count, paced := s.Visits(); !paced || count != before {
			return true
		}
		if !async.Sleep(ctx, visitEvery) {
			return false
		}
	}
}

// alertOthers lets all databases of the server do their background work now.
func (s *Share) alertOthers() {
	s.all.mu.Lock()
	defer s.all.mu.Unlock()
	s.server.visitAll()
}

func (b *budget) visitAll() {
	for _, s := range b.shares {
		s.visits++
	}
}

func (b *budget) visitNext() {
	for range b.shares {
		b.cursor = (b.cursor + 1) % len(b.shares)
		if s := b.shares[b.cursor]; s.idle() {
			s.visits++
			return
		}
	}
}

// scheduleUpkeep visits and trims for as long as the server has several participants.
func (b *Budgets) scheduleUpkeep(server *budget) {
	if server.upkeep != nil || len(server.shares) < 2 {
		return
	}
	server.upkeep = time.AfterFunc(visitEvery, func() {
		b.mu.Lock()
		defer b.mu.Unlock()
		server.visitNext()
		b.trim(server)
		server.upkeep = nil
		b.scheduleUpkeep(server)
	})
}
