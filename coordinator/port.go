package coordinator

import "github.com/decree-tx/decree/participants"

// port implements the interfaces that the jobs declare under the name Term, where its methods are documented. It is
// their only way to the transactions in progress. Each method takes term.mu, and returns no drive or queue.
type port struct{ t *term }

// at runs a function on a participant's queue, with the lock held.
func at[T any](p port, participant string, f func(q *participantQueue) T) T {
	p.t.mu.Lock()
	defer p.t.mu.Unlock()
	return f(p.t.queue(participant))
}

func (p port) HasUnfinished(participant string) bool {
	return at(p, participant, func(q *participantQueue) bool { return q.unfinished.Len() > 0 })
}

func (p port) Needs(participant string) bool {
	return p.t.checks.keepsChecking(participant) || p.HasUnfinished(participant)
}

func (p port) Lineage(r participants.Registration) participants.Lineage {
	if p.t.hooks.lineage == nil {
		return nil
	}
	return p.t.hooks.lineage(r)
}
