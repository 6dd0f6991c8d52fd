package delivery

import (
	"time"

	"github.com/decree-tx/decree/fsm/txn"
)

// This file handles deliveries that the application makes itself (see Config.AcknowledgeWithin). They stay blocked
// until the caller removes them, and count as stalled once they are overdue.

type awaitedEntry struct {
	*entry
	overdueAt time.Time
}

// markOverdue stalls the deliveries whose time is up, and returns when the next one's is, or zero.
func (s *Scheduler) markOverdue(now time.Time) time.Time {
	for ; len(s.awaited) > 0; s.awaited = s.awaited[1:] {
		if e := s.awaited[0]; e.state != ended && !e.failed {
			if now.Before(e.overdueAt) {
				return e.overdueAt
			}
			s.Stall(e.ID, "no instance of the application has acknowledged the branch")
		}
		s.awaited[0] = awaitedEntry{}
	}
	return time.Time{}
}

// Stall records why the application has not made a transaction's delivery.
func (s *Scheduler) Stall(id txn.TxID, why string) {
	if e := s.entries[id]; e != nil {
		e.failed, e.lastError = true, why
		s.stalled = append(s.stalled, id)
	}
}
