package coordinator

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"github.com/decree-tx/decree/coordinator/internal/recovery"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
)

// This file logs the branches that are found after a restore, so that drives deliver them like any others (R19).

// EvidenceLog is the part of a [RecoveryState] that keeps what the participants have shown.
type EvidenceLog interface {
	// AllowsEvidence reports whether every node can read the branches of a txn.Adopt. It must not block.
	AllowsEvidence() bool
	// TryToAllowEvidence asks the nodes at once whether they can, instead of waiting for the next regular attempt.
	TryToAllowEvidence(ctx context.Context)
	// DecidedWithoutBranches returns a page of the transactions before a txid for which
	// [txn.Transaction.MayHaveMoreBranches] is true, newest first. next is zero after the last page.
	DecidedWithoutBranches(before txn.TxID) (page []*txn.Transaction, next txn.TxID)
}

func (c *Coordinator) allowsEvidence() bool {
	return c.cfg.Recovery != nil && c.cfg.Recovery.AllowsEvidence()
}

// adopt logs some commands, and starts the deliveries that they make due. During an upgrade it leaves out their branches,
// and the orphan scan ends those directly.
func (s *markerScan) adopt(commands []txn.Adopt) (failed error) {
	t, keepsBranches := s.t, s.t.allowsEvidence()
	var answers []<-chan commandResult
	t.mu.Lock()
	for _, c := range commands {
		if !keepsBranches {
			c.Found = nil
		}
		if failed = t.commands.reserve(c); failed != nil {
			break
		}
		answers = append(answers, t.commands.write(c))
	}
	t.mu.Unlock()
	var unfinished []txn.TxID
	for _, answer := range answers {
		tx, err := t.commands.await(t.Ctx, answer)
		if failed = cmp.Or(failed, err); t.Ctx.Err() != nil {
			return ErrNotLeader
		}
		if err == nil && tx != nil && !tx.State.Finished() {
			unfinished = append(unfinished, tx.ID)
		}
	}
	if failed != nil { // They may have been logged anyway (R5).
		if !t.AwaitBarrier() {
			return failed
		}
		for _, c := range commands {
			unfinished = append(unfinished, c.ID)
		}
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if !keepsBranches && len(commands) > 0 {
		t.services.lastDecided = t.View.AppliedIndex()
	}
	for _, id := range unfinished {
		if tx, known := t.View.Transaction(id); known && t.View.Cluster().Held(tx) {
			t.countHeld(tx)
		} else if known {
			_, _, _ = t.lookup(id) // It starts a drive, and fails only if the term has ended.
		}
	}
	return failed
}

// addFound logs a branch that a participant has shown, and reports whether the log lacked it and can take it.
func (s *markerScan) addFound(tx *txn.Transaction, found txn.FoundBranch) (added bool, err error) {
	if !s.t.allowsEvidence() || !tx.Lacks(found) {
		return false, nil
	}
	return true, s.adopt([]txn.Adopt{{ID: tx.ID, Hold: true, Found: []txn.FoundBranch{found}}})
}

// errWithheld is the reason why a commit is not sent during a possible rehearsal.
var errWithheld = errors.New(recovery.LeftShared)

// belongsToOldCluster reports whether a decision would fence a participant that this cluster has not been asked to use.
// Databases accept one without that, and applications end XA branches. mu is held.
func (s *markerScan) belongsToOldCluster(participant string) bool {
	return s.shared && !s.t.HasMarkers(participant) && !s.t.IsXA(participant) && !s.t.queue(participant).requested
}

// withholds reports whether the commit of a found branch must wait for its participant's first request or for an
// operator. It takes mu.
func (s *markerScan) withholds(tx *txn.Transaction, participant string) bool {
	s.t.mu.Lock()
	defer s.t.mu.Unlock()
	return s.belongsToOldCluster(participant) && owesFoundCommit(tx, participant)
}

// owesFoundCommit reports whether a branch that a participant has prepared is part of a commit that the backup lacked.
func owesFoundCommit(tx *txn.Transaction, participant string) bool {
	n := tx.Branch(participant)
	return tx.Recovered && tx.Decision() == txn.Commit && (n == 0 || tx.Branches[n-1].Found && tx.Branches[n-1].Owed())
}

// checkWithheld returns an error that postpones a delivery if it must wait. It takes mu.
func (j *workerCall) checkWithheld() error {
	q := j.c.queue
	if j.branch.KeepFence {
		if tx, known := q.t.View.Transaction(j.branch.TxID); known && q.t.markers.withholds(tx, q.name) {
			return &participants.Postponed{Err: errWithheld, Wait: time.Second}
		}
	}
	return nil
}

// withheldAt returns the branches in the log whose commits wait at a participant. mu is held.
func (s *markerScan) withheldAt(q *participantQueue) (branches []participants.Branch) {
	if !s.belongsToOldCluster(q.name) {
		return nil
	}
	q.unfinished.Ascend(func(id txn.TxID) bool {
		if d := s.t.decidedDrive(id); d != nil && owesFoundCommit(d.Transaction(), q.name) {
			branches = append(branches, participants.Branch{TxID: id, Number: d.Transaction().Branch(q.name)})
		}
		return true
	})
	return branches
}

// OrphanReport is the result of a participant's last orphan scan.
type OrphanReport struct {
	At      time.Time // zero before the first scan
	Count   int
	Left    int    // the branches that need an operator, including the withheld ones
	Example string // names one of those, and says why
}

// orphansAt returns the result of a participant's last orphan scan.
func (t *term) orphansAt(participant string) OrphanReport {
	t.mu.Lock()
	scan, withheld := t.orphans.found[participant], t.markers.withheldAt(t.queue(participant))
	t.mu.Unlock()
	if t.IsXA(participant) {
		reported := t.xa.Orphans(participant)
		scan = scanResult{at: reported.At, orphans: len(reported.Left) + reported.Unknown}
		for id, why := range reported.Left {
			scan.left.add(orphan{branchKey: branchKey{txid: id}}, why)
		}
	}
	restored := t.View.Cluster().RetainsRestore()
	left := slices.DeleteFunc(slices.Clone(scan.left), func(b leftBranch) bool {
		return restored && b.why == recovery.LeftUnresolved && t.DecidedState(b.txid) != nil // It has been adopted since that scan.
	})
	for _, b := range withheld {
		left.add(orphan{branchKey: branchKey{b.TxID, b.Number}}, recovery.LeftShared)
	}
	return OrphanReport{At: scan.at, Count: scan.orphans, Left: len(left), Example: left.example()}
}

// addWithheld adds the withheld branches that their participants have not listed. It takes mu.
func (s *markerScan) addWithheld(prepared map[string][]participants.Branch) {
	s.t.mu.Lock()
	defer s.t.mu.Unlock()
	for name, q := range s.t.queues {
		for _, b := range s.withheldAt(q) {
			if !slices.ContainsFunc(prepared[name], func(listed participants.Branch) bool { return listed.TxID == b.TxID }) {
				prepared[name] = append(prepared[name], b)
			}
		}
	}
}
