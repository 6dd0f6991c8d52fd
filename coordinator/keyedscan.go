package coordinator

import (
	"errors"
	"slices"

	"github.com/decree-tx/decree/coordinator/internal/recovery"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
)

// This file has the scans that run ahead of a term's first orphan scan.
//
// A leader that fails may leave a transaction prepared but not staged. A retry by txid takes
// those branches over, which is why the first scan waits for Config.OrphanGrace. A retry by key
// gets a new txid, and would wait all that time for the locks of its own first run. So during
// the grace period, starting a run also ends the orphans of its key. The run does not wait for
// this, because most keys have no orphans.

// runStarted schedules a scan for orphans of a new run's key at each of its participants. mu is held.
func (s *orphanScanner) runStarted(d *txDrive) {
	if !s.t.scans.schedule.WantsKeys() {
		return
	}
	s.retriedKeys[d.id.KeyHash()] = struct{}{}
	for _, b := range d.Branches() {
		if b.Mode != txn.Deferred && !s.t.queue(b.Participant).cannotList {
			s.t.scans.request(recovery.Job{Kind: recovery.Keys, Participant: b.Participant})
		}
	}
}

// scanKeyed ends the orphans of retried keys at one participant. It reports whether a transaction is in progress
// there, which may be waiting for an orphan that was not prepared yet.
func (s *orphanScanner) scanKeyed(q *participantQueue) (more bool) {
	err := s.endEarly(q, func(id txn.TxID) bool {
		_, retried := s.retriedKeys[id.KeyHash()]
		return retried && !neverPresumed(s.t.View.Cluster(), id)
	})
	if err != nil { // the regular scan warns about it
		s.t.Logger.Debug("cannot scan for orphaned branches of retried keys", "participant", q.name, "error", err)
	}
	s.t.mu.Lock()
	defer s.t.mu.Unlock()
	q.cannotList = errors.Is(err, errors.ErrUnsupported) // It is never prepared before staging, so it has no such orphans (R4).
	return !q.cannotList && q.unfinished.Len() > 0
}

// endEarly ends the orphans at a participant that no retry can take over. It calls abandoned with mu held.
func (s *orphanScanner) endEarly(q *participantQueue, abandoned func(txn.TxID) bool) error {
	t := s.t
	if t.IsXA(q.name) {
		return nil // See RecoverXA.
	}
	prepared, err := q.listPrepared(t.Ctx)
	if err != nil {
		return err
	}
	t.mu.Lock()
	prepared = slices.DeleteFunc(prepared, func(b participants.Branch) bool {
		return !abandoned(b.TxID) || t.live[b.TxID] != nil
	})
	t.mu.Unlock()
	orphans, err := s.confirm(t.Ctx, q, prepared)
	if err != nil {
		return err
	}
	return s.endAll(t.Ctx, q, orphans, new(leftBranches))
}
