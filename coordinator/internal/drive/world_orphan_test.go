package drive_test

import (
	"slices"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
)

// scan ends orphaned branches at a participant: list, barrier, list again.
func (l *leader) scan(r *resource) {
	if l.over() {
		return
	}
	l.w.after(scanInterval, func() { l.scan(r) })
	l.endOrphans(r, slices.Clone(r.prepared))
}

// scanKeyed ends the orphans of a key that has a new run, ahead of the first scan.
func (l *leader) scanKeyed(run txn.Stage) {
	if l.w.now.Sub(l.since) > orphanGrace {
		return
	}
	for _, b := range run.Branches {
		if r := l.w.resource(b.Participant); r.canList {
			l.endOrphans(r, slices.DeleteFunc(slices.Clone(r.prepared), func(k branchID) bool { return k.txid.KeyHash() != run.ID.KeyHash() }))
		}
	}
}

// endOrphans ends the orphans among branches that a participant has listed.
func (l *leader) endOrphans(r *resource, first []branchID) {
	if len(first) == 0 || l.w.chance(50) {
		return
	}
	l.barrier(func() {
		suspects := slices.DeleteFunc(first, func(b branchID) bool {
			d := l.find(b.txid)
			return d != nil && d.OwnsBranch(r.name, b.number)
		})
		l.w.after(l.w.latency(), func() {
			for _, b := range suspects {
				if slices.Contains(r.prepared, b) && !l.over() {
					l.endOrphan(r, b)
				}
			}
		})
	})
}

// endOrphan sends a branch its transaction's decision. For an unknown transaction, it first logs a presumed
// abort (R6).
func (l *leader) endOrphan(r *resource, b branchID) {
	end := func(tx *txn.Transaction, err error) {
		if l.over() || err != nil {
			return
		}
		kind := txn.Orphan(tx, r.name, b.number, true) // no resource here has two names
		if kind == 0 {
			return
		}
		l.w.logf("epoch %d ends the orphaned branch %d of %s at %s: %s", l.epoch, b.number, l.w.name(b.txid), r.name, kind)
		l.w.checkDelivery(b.txid, kind, r, b.number)
		l.w.send(r, kind, l.branch(r, b.txid, b.number, txn.Digest{}), func(participants.Vote, error) {})
	}
	if tx := l.view(b.txid); tx != nil {
		end(tx, nil)
		return
	}
	l.w.countIfBatch(b.txid, "an orphan is aborted")
	l.command(txn.Presume{ID: b.txid}, end)
}
