package fsm

import (
	"bytes"
	"iter"
	"slices"

	"github.com/google/btree"

	"github.com/decree-tx/decree/fsm/internal/history"
	"github.com/decree-tx/decree/fsm/txn"
)

// reader finds the transactions of one state, first in memory and then on disk. Its trees are the
// state's, and need the state's lock unless they are cloned. Reading the disk needs no lock,
// because the view does not change.
type reader struct {
	transactions transactionTable
	damaged      *btree.BTreeG[txn.TxID]
	keyed        *btree.BTreeG[txn.TxID]

	store historyStore
	view  history.View // selects nothing if store is nil
}

func (s *state) reader() reader {
	return reader{
		transactions: s.transactions, damaged: s.damaged, keyed: s.keyed,
		store: s.store, view: history.View{Index: s.stored.index, Forgotten: s.cluster.Forgotten},
	}
}

// transaction returns the transaction with this id, or nil if it is unknown.
func (r reader) transaction(id txn.TxID) (*txn.Transaction, error) {
	return r.resolve(r.transactions.get(id))
}

// resolve returns an item's transaction, from the disk if the item has none. It returns nil for a
// transaction that is unknown or forgotten. It does not use the trees.
func (r reader) resolve(i item) (_ *txn.Transaction, err error) {
	switch {
	case i.live != nil:
		return i.live, nil
	case i.record != nil && i.expiry < r.view.Forgotten:
		return nil, nil
	case i.record == nil && r.view.Index > 0:
		i.record, err = r.store.Get(r.view, i.id)
	}
	if i.record == nil {
		return nil, err
	}
	return decodeTransaction(i.id, i.record)
}

// descendStored yields the transactions on disk in descending id order, starting at from, and sets
// *err when it ends. If terms are given, it skips most transactions that match none of them.
func (r reader) descendStored(from txn.TxID, terms [][]history.Term, err *error) iter.Seq[item] {
	return func(yield func(item) bool) {
		if r.view.Index > 0 {
			*err = r.store.Descend(r.view, from, terms, func(stored history.Record) bool {
				return yield(item{id: stored.ID, record: bytes.Clone(stored.Data), expiry: stored.Expires})
			})
		}
	}
}

// lastRun returns the newest transaction with this owner and key, or nil if there is none. like is
// any txid that txn.KeyedID returns for the owner and key.
func (r reader) lastRun(owner txn.Owner, key string, like txn.TxID) (*txn.Transaction, error) {
	return r.lastOf(r.runsInMemory(like), owner, key, like)
}

// lastOf is the part of lastRun that does not read the trees, and so needs no lock.
func (r reader) lastOf(inMemory []item, owner txn.Owner, key string, like txn.TxID) (*txn.Transaction, error) {
	runs, err := r.withStoredRuns(inMemory, like)
	for _, run := range runs {
		if !sameOwnerHash(run.id, like) {
			continue
		}
		// Hashes can collide, so the transaction itself must be compared.
		if t, err := r.resolve(run); err != nil || t != nil && t.Key() == key && t.Owner == owner {
			return t, err
		}
	}
	return nil, err
}

// sameOwnerHash compares the bits that txn.KeyedID derives from the owner.
func sameOwnerHash(a, b txn.TxID) bool { return [2]byte(a[6:]) == [2]byte(b[6:]) }

// runsInMemory returns the transactions of all owners whose key has the same hash as that of like.
func (r reader) runsInMemory(like txn.TxID) (runs []item) {
	var first txn.TxID
	copy(first[8:], like[8:])
	r.keyed.AscendGreaterOrEqual(first, func(id txn.TxID) bool {
		same := id.KeyHash() == like.KeyHash()
		if same {
			runs = append(runs, r.transactions.get(id))
		}
		return same
	})
	return runs
}

// withStoredRuns adds the runs on disk to those in memory, and sorts the result newest first.
func (r reader) withStoredRuns(runs []item, like txn.TxID) ([]item, error) {
	if r.view.Index > 0 {
		ids, err := r.store.Runs(like)
		if err != nil {
			return nil, err
		}
		for _, id := range ids {
			runs = append(runs, item{id: id})
		}
	}
	// During a replay, a run can be both in memory and in the store. The stable sort ensures that
	// the one in memory is kept.
	slices.SortStableFunc(runs, func(a, b item) int { return bytes.Compare(b.id[:], a.id[:]) })
	return slices.CompactFunc(runs, func(a, b item) bool { return a.id == b.id }), nil
}
