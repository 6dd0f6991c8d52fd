package fsm

import (
	"fmt"
	"iter"

	"github.com/google/btree"

	"github.com/decree-tx/decree/fsm/txn"
)

// item is a transaction with its id, either as a struct or as the record that snapshots and the
// history store hold. An item with neither stands for a transaction that is not in memory.
type item struct {
	id     txn.TxID
	live   *txn.Transaction // unfinished or damaged
	record []byte           // any other transaction; immutable
	expiry txn.Time         // set with record
}

// transaction returns the item's transaction, or nil if it is not in memory.
func (i item) transaction() *txn.Transaction {
	if i.live != nil || i.record == nil {
		return i.live
	}
	t, err := decodeTransaction(i.id, i.record)
	if err != nil {
		panic("fsm: " + err.Error())
	}
	return t
}

func olderFirst(a, b item) bool { return a.id.Before(b.id) }
func newerFirst(a, b item) bool { return b.id.Before(a.id) }

// transactionTable holds the transactions that are in memory. A clone does not change with the
// original, and any goroutine may read it.
type transactionTable struct {
	live *btree.BTreeG[item] // unfinished or damaged
	// finished holds all others. They move to the disk after each entry.
	finished *btree.BTreeG[item]
}

func newTransactionTable() transactionTable {
	return transactionTable{live: btree.NewG(degree, olderFirst), finished: btree.NewG(degree, olderFirst)}
}

func (c transactionTable) len() int { return c.live.Len() + c.finished.Len() }

func (c transactionTable) clone() transactionTable {
	return transactionTable{live: c.live.Clone(), finished: c.finished.Clone()}
}

func (c transactionTable) get(id txn.TxID) item {
	if found, ok := c.live.Get(item{id: id}); ok {
		return found
	}
	if found, ok := c.finished.Get(item{id: id}); ok {
		return found
	}
	return item{id: id}
}

// put adds a transaction or replaces a live one.
func (c transactionTable) put(t *txn.Transaction) {
	if !expires(t) {
		c.live.ReplaceOrInsert(item{id: t.ID, live: t})
		return
	}
	c.live.Delete(item{id: t.ID})
	record, err := marshal.Marshal(transactionRecord(t))
	if err != nil { // Only invalid UTF-8 can fail, and every string in t has passed the decoder.
		panic(fmt.Sprintf("fsm: cannot encode transaction %s: %v", t.ID, err))
	}
	c.finished.ReplaceOrInsert(item{id: t.ID, record: record, expiry: expiryOf(t).at})
}

// max returns the greatest id, or zero if the table is empty.
func (c transactionTable) max() txn.TxID {
	live, _ := c.live.Max()
	finished, _ := c.finished.Max()
	if olderFirst(finished, live) {
		return live.id
	}
	return finished.id
}

// unfinished visits the unfinished transactions in id order until visit returns false.
func (c transactionTable) unfinished(visit func(*txn.Transaction) bool) {
	c.live.Ascend(func(i item) bool { return i.live.State.Finished() || visit(i.live) })
}

// ascend yields all items in id order.
func (c transactionTable) ascend() iter.Seq[item] {
	return merge(
		func(yield func(item) bool) { c.live.Ascend(yield) },
		func(yield func(item) bool) { c.finished.Ascend(yield) },
		olderFirst)
}

// descend yields the items in descending id order, starting at from.
func (c transactionTable) descend(from txn.TxID) iter.Seq[item] {
	return merge(
		func(yield func(item) bool) { c.live.DescendLessOrEqual(item{id: from}, yield) },
		func(yield func(item) bool) { c.finished.DescendLessOrEqual(item{id: from}, yield) },
		newerFirst)
}

// merge merges two sorted sequences. If an id is in both, it yields only the item from first.
func merge(first, second iter.Seq[item], before func(a, b item) bool) iter.Seq[item] {
	return func(yield func(item) bool) {
		next, stop := iter.Pull(first)
		defer stop()
		a, more := next()
		for b := range second {
			for ; more && before(a, b); a, more = next() {
				if !yield(a) {
					return
				}
			}
			if (!more || a.id != b.id) && !yield(b) {
				return
			}
		}
		for more && yield(a) {
			a, more = next()
		}
	}
}
