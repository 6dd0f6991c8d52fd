package coordinator

import (
	"context"
	"maps"
	"slices"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
)

// This file commits the prepared branches of adopted transactions, which the log does not list (R19).

// endAdopted commits all that it can find. The orphan scan finds those that it misses, if their participant lists them.
func (s *markerScan) endAdopted() {
	t, unfinished := s.t, map[txn.TxID]bool{} // guarded by term.mu
	t.orphans.each(participantNames(t.view), func(_ context.Context, name string) error {
		return t.orphans.endEarly(t.queueFor(name), func(id txn.TxID) bool {
			if tx, known := t.view.Transaction(id); known && tx.Recovered && tx.Decision() == txn.Commit {
				unfinished[id] = true
			}
			return unfinished[id]
		})
	})
	resolver{t}.endUnlisted(t.ctx, slices.Collect(maps.Keys(unfinished)))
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

// withheldAt returns a participant's withheld branches. It takes mu.
func (s *markerScan) withheldAt(participant string) (branches []participants.Branch) {
	s.t.mu.Lock()
	defer s.t.mu.Unlock()
	for b := range s.withheld[participant] {
		branches = append(branches, participants.Branch{TxID: b.txid, Number: b.number})
	}
	return branches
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
		q, orphans := t.queue(name), []orphan{}
		for b := range branches {
			orphans = append(orphans, orphan{branchKey: b})
		}
		t.work.Go(func() { _ = t.orphans.endAll(t.ctx, q, orphans, new(leftBranches)) }) // It logs its failures.
	}
}
