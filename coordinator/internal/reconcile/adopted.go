package reconcile

import (
	"errors"
	"slices"
	"time"

	"github.com/decree-tx/decree/coordinator/internal/leader"
	"github.com/decree-tx/decree/coordinator/internal/recovery"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
)

// This file logs the branches that are found after a restore, so that drives deliver them like any others (R19).

// adopt logs some commands, and starts the deliveries that they make due.
func (j *Job) adopt(commands []txn.Adopt) error {
	all := make([]txn.Command, len(commands))
	for i, c := range commands {
		all[i] = c
	}
	states, failed := j.term.ProposeAll(j.Ctx, all...)
	if j.Ctx.Err() != nil {
		return leader.ErrNotLeader
	}
	var unfinished []txn.TxID
	for _, tx := range states {
		if tx != nil && !tx.State.Finished() {
			unfinished = append(unfinished, tx.ID)
		}
	}
	if failed != nil { // They may have been logged anyway (R5).
		if !j.AwaitBarrier() {
			return failed
		}
		for _, c := range commands {
			unfinished = append(unfinished, c.ID)
		}
	}
	_ = j.term.Resume(unfinished...) // It fails only if the term has ended.
	return failed
}

// addFound logs a branch that a participant has shown, and reports whether the log lacked it and can take it.
func (j *Job) addFound(tx *txn.Transaction, found txn.FoundBranch) (added bool, err error) {
	if j.state == nil || !tx.Lacks(found) {
		return false, nil
	}
	return true, j.adopt([]txn.Adopt{{ID: tx.ID, Hold: true, Found: []txn.FoundBranch{found}}})
}

// errWithheld is the reason why a commit is not sent during a possible rehearsal.
var errWithheld = errors.New(recovery.LeftShared)

// belongsToOldCluster reports whether a decision would fence a participant that this cluster has not been asked to use.
// Databases accept one without that, and applications end XA branches. mu is held.
func (j *Job) belongsToOldCluster(participant string) bool {
	return j.markers.shared && !j.HasMarkers(participant) && !j.IsXA(participant) && !j.participant(participant).requested
}

// withholds reports whether the commit of a found branch must wait for its participant's first request or for an
// operator. It takes mu.
func (j *Job) withholds(tx *txn.Transaction, participant string) bool {
	j.mu.Lock()
	defer j.mu.Unlock()
	return j.belongsToOldCluster(participant) && owesFoundCommit(tx, participant)
}

// owesFoundCommit reports whether a branch that a participant has prepared is part of a commit that the backup lacked.
func owesFoundCommit(tx *txn.Transaction, participant string) bool {
	n := tx.Branch(participant)
	return tx.Recovered && tx.Decision() == txn.Commit && (n == 0 || tx.Branches[n-1].Found && tx.Branches[n-1].Owed())
}

// CheckWithheld returns an error that postpones a delivery if it must wait.
func (j *Job) CheckWithheld(participant string, b participants.Branch) error {
	if b.KeepFence {
		if tx, known := j.View.Transaction(b.TxID); known && j.withholds(tx, participant) {
			return &participants.Postponed{Err: errWithheld, Wait: time.Second}
		}
	}
	return nil
}

// withheldAt returns the branches in the log whose commits wait at a participant. It takes mu.
func (j *Job) withheldAt(participant string) (branches []participants.Branch) {
	j.mu.Lock()
	withholds := j.belongsToOldCluster(participant)
	j.mu.Unlock()
	if !withholds {
		return nil
	}
	for tx := range j.View.Open {
		if n := tx.Branch(participant); n > 0 && owesFoundCommit(tx, participant) {
			branches = append(branches, participants.Branch{TxID: tx.ID, Number: n})
		}
	}
	return branches
}

// OrphanReport is the result of a participant's last orphan scan.
type OrphanReport struct {
	At      time.Time // zero before the first scan
	Count   int
	Left    int    // the branches that need an operator, including the withheld ones
	Example string // names one of those, and says why
}

// OrphansAt returns the result of a participant's last orphan scan.
func (j *Job) OrphansAt(participant string) OrphanReport {
	j.mu.Lock()
	scan := j.orphans.found[participant]
	j.mu.Unlock()
	if j.IsXA(participant) {
		reported := j.xa.Orphans(participant)
		scan = scanResult{at: reported.At, orphans: len(reported.Left) + reported.Unknown}
		for id, why := range reported.Left {
			scan.left.add(orphan{branchKey: branchKey{txid: id}}, why)
		}
	}
	restored := j.View.Cluster().RetainsRestore()
	left := slices.DeleteFunc(slices.Clone(scan.left), func(b leftBranch) bool {
		return restored && b.why == recovery.LeftUnresolved && j.DecidedState(b.txid) != nil // It has been adopted since that scan.
	})
	for _, b := range j.withheldAt(participant) {
		left.add(orphan{branchKey: branchKey{b.TxID, b.Number}}, recovery.LeftShared)
	}
	return OrphanReport{At: scan.at, Count: scan.orphans, Left: len(left), Example: left.example()}
}

// addWithheld adds the withheld branches that their participants have not listed. It takes mu.
func (j *Job) addWithheld(prepared map[string][]participants.Branch) {
	for _, name := range j.pool.Names() {
		for _, b := range j.withheldAt(name) {
			if !slices.ContainsFunc(prepared[name], func(listed participants.Branch) bool { return listed.TxID == b.TxID }) {
				prepared[name] = append(prepared[name], b)
			}
		}
	}
}
