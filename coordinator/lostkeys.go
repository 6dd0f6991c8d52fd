package coordinator

import (
	"cmp"
	"errors"
	"slices"

	"github.com/decree-tx/decree/coordinator/internal/recovery"
	"github.com/decree-tx/decree/fsm/txn"
)

// This file decides which idempotency keys may run after a restore or during a halt (R19).

// resolveKey is txn.Cluster.ResolveKey with what the scan has proved. mu is held.
func (t *term) resolveKey(s txn.Stage, fingerprint txn.Fingerprint, runs []*txn.Transaction) (*txn.Transaction, error) {
	cluster := t.View.Cluster()
	// The scan's result is read before the adopted runs, which precede it in the log. An application that
	// has not named its participants yet is checked when it does.
	if cluster.KeysLost() && t.recoveryState().Scan.Complete && (len(s.Branches) == 0 || t.scanCovers(s.Branches)) {
		cluster.Restored.KeysAccepted = true
	}
	run, err := cluster.ResolveKey(s.Owner, fingerprint, runs)
	switch {
	case cluster.Halted && (run == nil || !run.State.Decided()):
		return nil, txn.HaltedError{Keyed: true}
	case run != nil: // A forgotten commit outranks a run that has not committed.
		return run, cmp.Or(t.checkForgottenRun(s.Owner, s.Key, run), err)
	}
	unknown := t.checkRun(runOf(s))
	if errors.Is(err, txn.ErrKeysLost) && !t.recoveryState().Scan.Complete && (MayWait(unknown) || unknown == nil && t.markers.unfinished) {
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

// checkForgottenRun returns an error if a run of the key that a restore has forgotten has or may have committed, unless
// the given run, which may be nil, has committed too. mu is held.
func (t *term) checkForgottenRun(owner txn.Owner, key string, run *txn.Transaction) error {
	if run != nil && run.Decision() == txn.Commit {
		return nil
	}
	q := recovery.Question{Owner: owner, Key: key, Limited: true}
	return forgottenRun(q, t.judge(q))
}

// checkKeyAt returns an error if a block's key may have committed at one of the branches that it adds. mu is held.
func (d *txDrive) checkKeyAt(added []txn.Branch) error {
	tx := d.Transaction()
	if tx == nil || tx.Key() == "" || tx.State != txn.Active {
		return nil
	}
	return d.t.checkRun(recovery.Question{Owner: tx.Owner, Key: tx.Key(), Limited: true, At: added})
}

// scanCovers is txn.Scan.Covers for branches that have not voted, and may not have their traits yet. mu is held.
func (t *term) scanCovers(branches []txn.Branch) bool {
	cluster := t.View.Cluster()
	return !slices.ContainsFunc(branches, func(b txn.Branch) bool {
		r, registered := t.View.Participant(b.Participant)
		return registered && (t.Drivers.PreparesLast(r) || t.queue(r.Name).awaitsScan(cluster))
	}) && t.recoveryState().Scan.Covers(branches)
}

// keyUnproven reports whether an interactive transaction must not prepare its branches and the added ones, because
// its key may have run before the restore. mu is held.
func (d *txDrive) keyUnproven(added []txn.Branch) bool {
	t, tx, cluster := d.t, d.Transaction(), d.t.View.Cluster()
	if tx == nil || tx.Key() == "" || !cluster.RetainsRestore() {
		return false
	}
	// The scan may have found the key since the transaction was opened.
	return t.checkForgottenRun(tx.Owner, tx.Key(), nil) != nil ||
		t.recoveryState().Scan.Guards(cluster, tx) && !t.scanCovers(slices.Concat(tx.Branches, added))
}

// hideUnproven replaces an abort for [txn.KeyUnproven] with an error, because the key may have committed earlier.
func hideUnproven(r Result, err error) (Result, error) {
	if err == nil && r.Transaction != nil && r.Transaction.Reason == txn.KeyUnproven {
		return Result{}, txn.ErrKeysLost
	}
	return r, err
}
