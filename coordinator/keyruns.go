package coordinator

import (
	"slices"
	"time"

	"github.com/decree-tx/decree/fsm/txn"
)

// keyRuns finds the runs of an idempotency key, including those that are not in the log yet. All methods
// require term.mu.
type keyRuns struct {
	t    *term
	live map[txn.KeyHash][]*txDrive // each owner's latest live run of a key
}

// drives returns each owner's latest run of a key that has a drive.
func (k *keyRuns) drives(key txn.KeyHash) []*txDrive { return k.live[key] }

// latest returns the applied runs plus those that have a drive, which may not be staged yet.
func (k *keyRuns) latest(owner txn.Owner, key string) []*txn.Transaction {
	runs := k.applied(owner, key)
	for _, d := range k.live[txn.KeyedID(owner, key, 0).KeyHash()] {
		runs = append(runs, d.Run())
	}
	return runs
}

// nextID returns an unused txid that is later than those of the owner's runs.
func (k *keyRuns) nextID(owner txn.Owner, key string, runs []*txn.Transaction) txn.TxID {
	begin := k.t.log.Now()
	for _, run := range runs {
		if run.Owner == owner {
			begin = max(begin, run.ID.Time().Add(time.Millisecond))
		}
	}
	for ; ; begin = begin.Add(time.Millisecond) {
		if id := txn.KeyedID(owner, key, begin); !k.txidInUse(id) {
			return id
		}
	}
}

// applied returns the latest applied run of each owner whose use of a key counts for a
// request (see [txn.Cluster.ResolveKey]).
func (k *keyRuns) applied(owner txn.Owner, key string) (runs []*txn.Transaction) {
	if !owner.Known() {
		return k.t.View.LastRuns(key)
	}
	for _, o := range []txn.Owner{owner, {}} {
		if run, ok := k.t.View.LastRun(o, key); ok {
			runs = append(runs, run)
		}
	}
	return runs
}

// add records a drive as its owner's latest run of its key, unless there is a later one.
func (k *keyRuns) add(d *txDrive) {
	key := d.id.KeyHash()
	runs := k.live[key]
	switch i := slices.IndexFunc(runs, func(other *txDrive) bool { return other.Owner() == d.Owner() }); {
	case i < 0:
		k.live[key] = append(runs, d)
	case runs[i].id.Time() <= d.id.Time():
		runs[i] = d
	}
}

// remove undoes add.
func (k *keyRuns) remove(d *txDrive) {
	key := d.id.KeyHash()
	runs := k.live[key]
	switch i := slices.Index(runs, d); {
	case i < 0:
	case len(runs) == 1:
		delete(k.live, key)
	default:
		k.live[key] = slices.Delete(runs, i, i+1)
	}
}

// txidInUse reports whether a txid already has a transaction. That can be a run of another owner with
// colliding txids, or the tombstone of a run that was aborted before it was staged.
func (k *keyRuns) txidInUse(id txn.TxID) bool {
	_, known := k.t.View.Transaction(id)
	return known || k.t.live[id] != nil
}
