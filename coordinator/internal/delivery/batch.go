package delivery

import "github.com/decree-tx/decree/fsm/txn"

// The commit of a batch commits its members. Their own commits are needed only if the batch has no such receipt,
// and must not be sent earlier, because their marker rows are invisible while the batch is prepared.

func (s *Scheduler) addMember(e *entry) {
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
