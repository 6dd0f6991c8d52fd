package history

import (
	"bytes"

	"github.com/cockroachdb/pebble/v2"

	"github.com/decree-tx/decree/fsm/txn"
)

// Get returns the data of a transaction, or nil if the view has none. The caller owns the data.
func (s *Store) Get(v View, id txn.TxID) (data []byte, err error) {
	// A new txid is nearly always greater than all finished ones, and then costs no read.
	if v.Index == 0 || s.newest.Load().Before(id) {
		return nil, nil
	}
	bounds := &pebble.IterOptions{LowerBound: recordKey(id, 0), UpperBound: recordKey(id, v.Index+1)}
	err = s.iterate(s.records, bounds, func(it *pebble.Iterator) error {
		if !it.Last() {
			return nil
		}
		r, err := recordAt(it)
		if err == nil && v.shows(r) {
			data = bytes.Clone(r.Data)
		}
		return err
	})
	return data, err
}

// Descend visits the transactions of a view whose id is at most from, the greatest first, until
// visit returns false. It includes expired ones, so that the caller can bound its work. The record's data is valid only during the call, which must not use the
// store.
func (s *Store) Descend(v View, from txn.TxID, visit func(Record) bool) error {
	if v.Index == 0 {
		return nil
	}
	return s.iterate(s.records, &pebble.IterOptions{UpperBound: recordKey(from, v.Index+1)}, func(it *pebble.Iterator) error {
		var last txn.TxID
		for it.Last(); it.Valid(); it.Prev() {
			r, err := recordAt(it)
			if err != nil {
				return err
			}
			if r.Index > v.Index || r.ID == last {
				continue // a later or an earlier version of the transaction
			}
			if last = r.ID; !visit(r) {
				break
			}
		}
		return nil
	})
}
