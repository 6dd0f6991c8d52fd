package coordinator

import (
	"errors"
	"slices"
	"time"

	"github.com/decree-tx/decree/fsm/async"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
)

// keyedScan is the state of the scans that run ahead of a term's first orphan scan.
//
// A leader that fails may leave a transaction prepared but not staged. A retry by txid takes
// those branches over, which is why the first scan waits for Config.OrphanGrace. A retry by key
// gets a new txid, and would wait all that time for the locks of its own first run. So during
// the grace period, starting a run also ends the orphans of its key. The run does not wait for
// this, because most keys have no orphans.
type keyedScan struct {
	// keys holds the keys for which this term has started a run. It is nil after the first orphan scan.
	keys map[txn.KeyHash]struct{}
	// due has an entry for each participant that scanKeyed is watching or that cannot list its
	// branches. The entry is true if a run has started there since the last listing.
	due map[string]bool
}

// keyedScanPause limits how often a busy participant is asked for its prepared branches. It is
// short compared with an election, which the retry has already waited for.
const keyedScanPause = 50 * time.Millisecond

// runStarted schedules a scan for orphans of a new run's key at each of its participants. mu is held.
func (s *orphanScanner) runStarted(d *drive) {
	if s.keyed.keys == nil {
		return
	}
	s.keyed.keys[d.id.KeyHash()] = struct{}{}
	for _, b := range d.Branches() {
		if b.Mode == txn.Deferred {
			continue
		}
		if _, watched := s.keyed.due[b.Participant]; !watched {
			q := s.t.queue(b.Participant)
			s.t.work.Go(func() { s.scanKeyed(q) })
		}
		s.keyed.due[b.Participant] = true
	}
}

// stopKeyedScans leaves all further orphans to the regular scan.
func (s *orphanScanner) stopKeyedScans() {
	s.t.mu.Lock()
	defer s.t.mu.Unlock()
	s.keyed.keys = nil
}

// scanKeyed ends the orphans of retried keys at one participant for as long as scans are due.
func (s *orphanScanner) scanKeyed(q *participantQueue) {
	for s.keyedScanDue(q) {
		switch err := s.endEarly(q, s.superseded); {
		case errors.Is(err, errors.ErrUnsupported): // it is never prepared before staging, so it has no such orphans (R4)
			return
		case err != nil: // the regular scan warns about it
			s.t.logger.Debug("cannot scan for orphaned branches of retried keys", "participant", q.name, "error", err)
		}
		if !async.Sleep(s.t.ctx, keyedScanPause) {
			return
		}
	}
}

// keyedScanDue reports whether a run has started since the last listing, or a prepare is in progress. That
// prepare may be waiting for an orphan that was not prepared yet at the last listing. After it returns false,
// the next run starts scanKeyed again.
func (s *orphanScanner) keyedScanDue(q *participantQueue) bool {
	s.t.mu.Lock()
	defer s.t.mu.Unlock()
	if s.keyed.keys == nil || !s.keyed.due[q.name] && q.preparing() == 0 {
		delete(s.keyed.due, q.name)
		return false
	}
	s.keyed.due[q.name] = false
	return true
}

// superseded reports whether a txid's key has a run in this term. mu is held.
func (s *orphanScanner) superseded(id txn.TxID) bool {
	_, retried := s.keyed.keys[id.KeyHash()]
	return retried
}

// endEarly ends the orphans at a participant that no retry can take over. It calls abandoned with mu held.
func (s *orphanScanner) endEarly(q *participantQueue, abandoned func(txn.TxID) bool) error {
	t := s.t
	if t.isXA(q.name) {
		return nil // See RecoverXA.
	}
	prepared, err := q.listPrepared(t.ctx)
	if err != nil {
		return err
	}
	cluster := t.view.Cluster()
	t.mu.Lock()
	prepared = slices.DeleteFunc(prepared, func(b participants.Branch) bool {
		return !abandoned(b.TxID) || t.live[b.TxID] != nil || neverPresumed(cluster, b.TxID)
	})
	t.mu.Unlock()
	orphans, err := s.confirm(t.ctx, q, prepared)
	if err != nil {
		return err
	}
	return s.endAll(t.ctx, q, orphans, new(leftBranches))
}
