package delivery

import (
	"slices"

	"github.com/decree-tx/decree/fsm/txn"
)

// The commit of a batch commits its members. Their own commits are needed only if the batch has no such receipt,
// and must not be sent earlier, because their marker rows are invisible while the batch is prepared.

// awaitsBatch also holds back aborts. An abort cannot succeed while a prepared batch has its marker row, and the log
// does not list the members of an aborted batch. So no other abort may take the slot of a batch's retry.
func (s *Scheduler) awaitsBatch(e *entry) bool {
	if e.Work.Kind == txn.CommitBranch {
		return e.Batch != txn.TxID{}
	}
	return len(s.abortedBatches) > 0 && !e.ID.IsBatch() && (e.failed || s.health.down())
}

// releaseAborts stops waiting for the aborts of batches that have ended or keep failing.
func (s *Scheduler) releaseAborts() {
	if len(s.abortedBatches) == 0 {
		return
	}
	s.abortedBatches = slices.DeleteFunc(s.abortedBatches, func(e *entry) bool { return e.state == ended || e.isAside() })
	if len(s.abortedBatches) == 0 {
		s.recheckBlocked()
	}
}

// trackBatches records a new delivery if it is the abort of a batch or the commit of a member.
func (s *Scheduler) trackBatches(e *entry) {
	if e.Work.Kind == txn.AbortBranch && e.ID.IsBatch() {
		s.abortedBatches = append(s.abortedBatches, e)
	}
	if e.Batch == (txn.TxID{}) {
		return
	}
	if s.members == nil {
		s.members = map[txn.TxID][]*entry{}
	}
	s.members[e.Batch] = append(s.members[e.Batch], e)
}

// HasMembers reports whether deliveries wait for a batch.
func (s *Scheduler) HasMembers(batch txn.TxID) bool { return s.members[batch] != nil }

// EndBatch reports that a batch is no longer owed its commit. If the participant has acknowledged that, the members'
// deliveries end without a call, and EndBatch returns them. Otherwise they are queued.
func (s *Scheduler) EndBatch(batch txn.TxID, committed bool) (acknowledged []*Delivery) {
	for _, e := range s.members[batch] {
		if e.Batch = (txn.TxID{}); committed && e.state != ended {
			s.Remove(e.ID)
			acknowledged = append(acknowledged, &e.Delivery)
		} else {
			s.recheck(e)
		}
	}
	delete(s.members, batch)
	return acknowledged
}

// failingBatch returns the delivery of an entry's batch if an attempt at it has failed.
func (s *Scheduler) failingBatch(e *entry) *entry {
	if e.Batch == (txn.TxID{}) {
		return nil
	}
	if batch := s.entries[e.Batch]; batch != nil && batch.failed {
		return batch
	}
	return nil
}

// stallMembers adds the members of stalled batches to the stalled deliveries.
func (s *Scheduler) stallMembers() {
	for _, id := range s.stalled {
		for _, e := range s.members[id] {
			s.stalled = append(s.stalled, e.ID)
		}
	}
}
