package coordinator

import (
	"errors"
	"slices"

	"github.com/decree-tx/decree/fsm/txn"
)

// This file decides which idempotency keys may run after a restore or during a halt (R19).

// resolveKey is txn.Cluster.ResolveKey with what the scan has proved. mu is held.
func (t *term) resolveKey(s txn.Stage, fingerprint txn.Fingerprint, runs []*txn.Transaction) (*txn.Transaction, error) {
	cluster := t.view.Cluster()
	reading := t.markers.checkRead(cluster, s.Branches)
	// The scan's result is read before the adopted runs, which precede it in the log. An application that
	// has not named its participants yet is checked when it does.
	if cluster.KeysLost() && t.recoveryState().Scan.Complete && (len(s.Branches) == 0 || t.scanCovers(s.Branches)) {
		cluster.Restored.KeysAccepted, reading = true, nil
	}
	run, err := cluster.ResolveKey(s.Owner, fingerprint, runs)
	if lost := t.checkForgottenKey(cluster, s.Owner, s.Key, run); lost != nil {
		return nil, lost
	}
	switch {
	case err == nil: // An operator may have accepted the keys before the scan could find this one.
		err = reading
	case errors.Is(err, txn.ErrKeysLost):
		if busy := t.markers.requestFences(s.Branches); busy != nil && t.recoveryState().Scan.Complete {
			err = busy // The key is about to be admitted.
		} else if reading != nil || t.markers.unfinished {
			err = scanningError{}
		}
	}
	return run, err
}

// scanningError is [txn.ErrKeysLost] without its advice to accept the keys. That would let those run again that the
// scan has yet to find.
type scanningError struct{}

func (scanningError) Error() string {
	return "the cluster was restored, and is still searching its databases for the keys that were used after the backup: " +
		"send the request again later, and see decree status if this continues"
}

func (scanningError) Unwrap() error { return txn.ErrKeysLost }

// checkForgottenKey returns an error if the log may lack a commit with the key. That outranks the run that would
// answer the request, which may be nil, unless that run has committed too.
func (t *term) checkForgottenKey(cluster txn.Cluster, owner txn.Owner, key string, run *txn.Transaction) error {
	switch {
	case cluster.Halted && (run == nil || !run.State.Decided()):
		return txn.HaltedError{Keyed: true}
	case !cluster.RetainsRestore() || t.cfg.Recovery == nil || run != nil && run.Decision() == txn.Commit:
		return nil
	}
	if tx := t.cfg.Recovery.ForgottenRun(owner, key); tx != nil {
		return txn.ForgottenRunError{ID: tx.ID, Committed: tx.Decision() == txn.Commit}
	}
	return nil
}

// scanCovers is txn.Scan.Covers for branches that have not voted, and may not have their traits yet. mu is held.
func (t *term) scanCovers(branches []txn.Branch) bool {
	cluster := t.view.Cluster()
	return !slices.ContainsFunc(branches, func(b txn.Branch) bool {
		r, registered := t.view.Participant(b.Participant)
		return registered && (t.drivers.PreparesLast(r) || t.queue(r.Name).awaitsScan(cluster))
	}) && t.recoveryState().Scan.Covers(branches)
}

// keyUnproven reports whether an interactive transaction must not prepare its branches and the added ones, because
// its key may have run before the restore. mu is held.
func (d *drive) keyUnproven(added []txn.Branch) bool {
	t, tx, cluster := d.t, d.Transaction(), d.t.view.Cluster()
	if tx == nil || !cluster.KeysLost() || !t.recoveryState().Scan.Guards(cluster, tx) {
		return false
	}
	// The scan of a newly registered database may have found the key since the transaction was opened.
	return !t.scanCovers(slices.Concat(tx.Branches, added)) || t.checkForgottenKey(cluster, tx.Owner, tx.Key(), nil) != nil
}

// hideUnproven replaces an abort for [txn.KeyUnproven] with an error, because the key may have committed earlier.
func hideUnproven(r Result, err error) (Result, error) {
	if err == nil && r.Transaction != nil && r.Transaction.Reason == txn.KeyUnproven {
		return Result{}, txn.ErrKeysLost
	}
	return r, err
}
