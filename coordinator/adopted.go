package coordinator

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
)

// This file commits the prepared branches of adopted transactions, which the log does not list (R19).

// endAdopted commits all that it can find. The orphan scan finds those that it misses, if their participant lists them.
func (s *markerScan) endAdopted() {
	t := s.t
	t.orphans.each(participantNames(t.view), func(_ context.Context, name string) error {
		return t.orphans.endEarly(t.queueFor(name), func(id txn.TxID) bool {
			tx, known := t.view.Transaction(id)
			return known && tx.Recovered && tx.Decision() == txn.Commit
		})
	})
}

// recordUnfinished must succeed before an orphan is committed. That orphan may be the last sign that a recovered
// transaction is also prepared at a participant that cannot list it.
func (s *markerScan) recordUnfinished(ctx context.Context, tx *txn.Transaction) error {
	t := s.t
	scan, branchesUnknown := t.recoveryState().Scan, tx.Decision() == txn.Commit && tx.Tombstone()
	if !branchesUnknown || !scan.Active(t.view.Cluster()) || slices.Contains(scan.Unfinished, tx.ID) {
		return nil
	}
	return t.cfg.Recovery.Record(ctx, t.epoch, txn.RecordUnfinished{ID: tx.ID})
}

// askUnlisted commits or withholds the branches of those transactions at such participants. It asks each until that has
// succeeded once in the term, and reports whether it must be called again.
func (s *markerScan) askUnlisted(ctx context.Context) (more bool) {
	t, scan := s.t, s.t.recoveryState().Scan
	if !scan.Active(t.view.Cluster()) {
		return false
	}
	names := slices.DeleteFunc(participantNames(t.view), func(name string) bool { return t.hasMarkers(name) || t.isXA(name) })
	forEachParticipant(ctx, names, func(name string) {
		t.mu.Lock()
		if s.asked[name] == nil {
			s.asked[name] = new(sync.Map)
		}
		q, asked := t.queue(name), s.asked[name]
		t.mu.Unlock()
		var err error
		for _, id := range scan.Unfinished {
			if q.driver.recovers() {
				return
			}
			if _, done := asked.Load(id); done || id.Time() < t.view.Cluster().Expired() {
				continue
			}
			if err == nil { // Otherwise the participant cannot report a status either.
				err = resolver{t}.endReported(ctx, q, id)
			}
			if err != nil && !errors.Is(err, errors.ErrUnsupported) && !errors.Is(err, errNoEvidence) {
				t.logger.Debug("cannot finish the branches of a recovered commit; will retry", "txid", id, "participant", name, "error", err)
				return
			}
			asked.Store(id, true)
		}
	})
	return true
}

// belongsToOldCluster reports whether a commit would fence a participant that this cluster has not been asked to use.
// Databases accept one without that, and applications end XA branches. mu is held.
func (s *markerScan) belongsToOldCluster(participant string) bool {
	return s.shared && !s.t.hasMarkers(participant) && !s.t.isXA(participant) && !s.t.queue(participant).requested
}

// withhold reports whether a prepared branch must wait for its participant's first request or for an operator, and
// then remembers it. It takes mu.
func (s *markerScan) withhold(tx *txn.Transaction, participant string, number int) bool {
	s.t.mu.Lock()
	defer s.t.mu.Unlock()
	if !tx.Recovered || tx.Decision() != txn.Commit || tx.Branch(participant) != 0 || !s.belongsToOldCluster(participant) {
		return false
	}
	if s.withheld[participant] == nil {
		s.withheld[participant] = map[branchKey]bool{}
	}
	s.withheld[participant][branchKey{tx.ID, number}] = true
	return true
}

// leftAt returns the branches that a participant's last orphan scan has left, or else its withheld ones, which that scan
// may be unable to list. mu is held.
func (s *markerScan) leftAt(participant string) leftBranches {
	left := s.t.orphans.found[participant].left
	if left.count == 0 && s.shared && !s.t.queue(participant).driver.recovers() {
		for b := range s.withheld[participant] {
			left.add(orphan{branchKey: b}, leftShared)
		}
	}
	return left
}

// unlistedPatience limits how long a participant that hangs can delay withheldUnlisted.
const unlistedPatience = time.Second

// withheldUnlisted returns the withheld branches of the participants that cannot list them. It covers the transactions
// that were just found prepared elsewhere, even if endAdopted has not reached them yet. It takes mu.
func (s *markerScan) withheldUnlisted(ctx context.Context, prepared []*txn.Transaction) (map[string][]participants.Branch, error) {
	t, branches := s.t, map[string][]participants.Branch{}
	if !t.recoveryState().Scan.Shared {
		return branches, nil
	}
	for _, tx := range prepared {
		if err := s.recordUnfinished(ctx, tx); err != nil {
			return nil, err
		}
	}
	ctx, cancel := context.WithTimeout(ctx, unlistedPatience)
	defer cancel()
	s.askUnlisted(ctx)
	t.mu.Lock()
	defer t.mu.Unlock()
	for name, withheld := range s.withheld {
		for b := range withheld {
			if !t.queue(name).driver.recovers() {
				branches[name] = append(branches[name], participants.Branch{TxID: b.txid, Number: b.number})
			}
		}
	}
	return branches, nil
}

// releaseWithheld starts to commit the branches that no longer have to wait. It takes mu.
func (s *markerScan) releaseWithheld() {
	t := s.t
	t.mu.Lock()
	defer t.mu.Unlock()
	for name, branches := range s.withheld {
		if s.belongsToOldCluster(name) {
			continue
		}
		delete(s.withheld, name)
		delete(s.asked, name) // If a commit fails, askUnlisted or the orphan scan repeats it.
		q, orphans := t.queue(name), []orphan{}
		for b := range branches {
			orphans = append(orphans, orphan{branchKey: b})
		}
		t.work.Go(func() { _ = t.orphans.endAll(t.ctx, q, orphans, new(leftBranches)) }) // It logs its failures.
	}
}
