package fsm

import (
	"cmp"
	"slices"

	"github.com/google/btree"

	"github.com/decree-tx/decree/fsm/txn"
)

// expiry is when the horizon will have passed both a finished transaction's id and its
// end. An id may be ahead of cluster time by txn.MaxSkew, so the end alone would not do:
// one such id would hold up all that finished later.
type expiry struct {
	at    txn.Time
	index uint64 // of the entry that finished it
	id    txn.TxID
}

func expiryOf(t *txn.Transaction) expiry {
	return expiry{at: max(t.Finished.At, t.ID.Time()), index: t.Finished.Index, id: t.ID}
}

func compareExpiry(a, b expiry) int {
	if c := cmp.Or(cmp.Compare(a.at, b.at), cmp.Compare(a.index, b.index)); c != 0 || a.id == b.id {
		return c
	}
	if a.id.Before(b.id) {
		return -1
	}
	return 1
}

// expires reports whether retention may end t one day.
func expires(t *txn.Transaction) bool {
	return t.State.Finished() && !t.Troubled()
}

// retentionQueue orders the transactions that retention will end by their expiry. Nearly
// all come in that order and are never taken out: they wait in a queue, which takes half
// of a tree's memory and less time. The others are in a tree.
type retentionQueue struct {
	pending []expiry   // of the entry that is being applied, or of a snapshot
	queue   [][]expiry // in order, in chunks; none is empty
	n       int        // in pending and queue
	tree    *btree.BTreeG[expiry]
}

// queueChunk is how many wait in one piece of memory, of 32 bytes each.
const queueChunk = 1024

func newRetentionQueue() retentionQueue {
	return retentionQueue{tree: btree.NewG(degree, func(a, b expiry) bool { return compareExpiry(a, b) < 0 })}
}

// outOfOrder reports a transaction whose id is ahead of its end, or that may be owed something
// again: an abort of unknown content takes over branches.
func outOfOrder(t *txn.Transaction) bool { return t.ID.Time() > t.Finished.At || t.Tombstone() }

// add takes a transaction that expires; flush must follow.
func (r *retentionQueue) add(t *txn.Transaction) {
	if outOfOrder(t) {
		r.tree.ReplaceOrInsert(expiryOf(t))
		return
	}
	r.pending = append(r.pending, expiryOf(t))
	r.n++
}

// remove takes a tombstone out again. No other transaction is taken out.
func (r *retentionQueue) remove(t *txn.Transaction) { r.tree.Delete(expiryOf(t)) }

// flush moves what was added to the end of the queue: it finished in a later entry than
// what is there, at no earlier time, unless a snapshot's clock was ahead of its own header.
func (r *retentionQueue) flush() {
	if len(r.pending) == 0 {
		return
	}
	slices.SortFunc(r.pending, compareExpiry)
	for _, one := range r.pending {
		last := len(r.queue) - 1
		if last >= 0 && compareExpiry(one, r.queue[last][len(r.queue[last])-1]) < 0 {
			r.tree.ReplaceOrInsert(one)
			r.n--
			continue
		}
		if last < 0 || len(r.queue[last]) == queueChunk {
			r.queue = append(r.queue, make([]expiry, 0, queueChunk))
			last++
		}
		r.queue[last] = append(r.queue[last], one)
	}
	if r.pending = r.pending[:0]; cap(r.pending) > queueChunk {
		r.pending = nil // a snapshot's
	}
}

func (r *retentionQueue) len() int { return r.n + r.tree.Len() }

// first is what expires first, of all that was flushed.
func (r *retentionQueue) first() (expiry, bool) {
	one, ok := r.tree.Min()
	if len(r.queue) > 0 && (!ok || compareExpiry(r.queue[0][0], one) < 0) {
		return r.queue[0][0], true
	}
	return one, ok
}

// pop removes what first returned.
func (r *retentionQueue) pop(one expiry) {
	if len(r.queue) == 0 || r.queue[0][0] != one {
		r.tree.Delete(one)
		return
	}
	r.n--
	if r.queue[0] = r.queue[0][1:]; len(r.queue[0]) == 0 {
		r.queue[0] = nil
		r.queue = r.queue[1:]
	}
}
