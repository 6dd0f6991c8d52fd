package reconcile

import (
	"cmp"
	"errors"
	"slices"

	"github.com/decree-tx/decree/coordinator/internal/leader"
	"github.com/decree-tx/decree/coordinator/internal/recovery"
	"github.com/decree-tx/decree/fsm/txn"
)

// This file decides which idempotency keys may run after a restore or during a halt (R19). The term calls its
// exported functions with its lock held.

// ResolveKey is txn.Cluster.ResolveKey with what the scan has proved.
func (j *Job) ResolveKey(s txn.Stage, fingerprint txn.Fingerprint, runs []*txn.Transaction) (*txn.Transaction, error) {
	j.mu.Lock()
	defer j.mu.Unlock()
	cluster := j.View.Cluster()
	// The scan's result is read before the adopted runs, which precede it in the log. An application that
	// has not named its participants yet is checked when it does.
	if cluster.KeysLost() && j.recoveryState().Scan.Complete && (len(s.Branches) == 0 || j.scanCovers(s.Branches)) {
		cluster.Restored.KeysAccepted = true
	}
	run, err := cluster.ResolveKey(s.Owner, fingerprint, runs)
	switch {
	case cluster.Halted && (run == nil || !run.State.Decided()):
		return nil, txn.HaltedError{Keyed: true}
	case run != nil: // A forgotten commit outranks a run that has not committed.
		return run, cmp.Or(j.checkForgottenRun(s.Owner, s.Key, run), err)
	}
	unknown := j.checkRun(runOf(s))
	if errors.Is(err, txn.ErrKeysLost) && !j.recoveryState().Scan.Complete && (leader.MayWait(unknown) || unknown == nil && j.markers.unfinished) {
		return nil, scanningError{}
	}
	return nil, cmp.Or(unknown, err)
}

// scanningError is [txn.ErrKeysLost] without its advice to accept the keys, because the scan may make that unnecessary.
type scanningError struct{}

func (scanningError) Error() string {
	return "the cluster was restored, and is still searching its databases for the keys that were used after the backup: " +
		"send the request again later, and see decree status if this continues"
}

func (scanningError) Unwrap() error { return txn.ErrKeysLost }

// CheckForgottenRun returns an error if a run of the key that a restore has forgotten has or may have committed, unless
// the given run, which may be nil, has committed too.
func (j *Job) CheckForgottenRun(owner txn.Owner, key string, run *txn.Transaction) error {
	j.mu.Lock()
	defer j.mu.Unlock()
	return j.checkForgottenRun(owner, key, run)
}

func (j *Job) checkForgottenRun(owner txn.Owner, key string, run *txn.Transaction) error {
	if run != nil && run.Decision() == txn.Commit {
		return nil
	}
	q := recovery.Question{Owner: owner, Key: key, Limited: true}
	return forgottenRun(q, j.judge(q))
}

// CheckKeyAt returns an error if a block's key may have committed at one of the branches that it adds. tx may be nil.
func (j *Job) CheckKeyAt(tx *txn.Transaction, added []txn.Branch) error {
	if tx == nil || tx.Key() == "" || tx.State != txn.Active {
		return nil
	}
	j.mu.Lock()
	defer j.mu.Unlock()
	return j.checkRun(recovery.Question{Owner: tx.Owner, Key: tx.Key(), Limited: true, At: added})
}

// scanCovers is txn.Scan.Covers for branches that have not voted, and may not have their traits yet. mu is held.
func (j *Job) scanCovers(branches []txn.Branch) bool {
	cluster := j.View.Cluster()
	return !slices.ContainsFunc(branches, func(b txn.Branch) bool {
		r, registered := j.View.Participant(b.Participant)
		return registered && (j.Drivers.PreparesLast(r) || j.awaitsScan(j.participant(r.Name), cluster))
	}) && j.recoveryState().Scan.Covers(branches)
}

// KeyUnproven reports whether an interactive transaction must not prepare its branches and the added ones, because
// its key may have run before the restore. tx may be nil.
func (j *Job) KeyUnproven(tx *txn.Transaction, added []txn.Branch) bool {
	cluster := j.View.Cluster()
	if tx == nil || tx.Key() == "" || !cluster.RetainsRestore() {
		return false
	}
	j.mu.Lock()
	defer j.mu.Unlock()
	// The scan may have found the key since the transaction was opened.
	return j.checkForgottenRun(tx.Owner, tx.Key(), nil) != nil ||
		j.recoveryState().Scan.Guards(cluster, tx) && !j.scanCovers(slices.Concat(tx.Branches, added))
}
