package fsm

import (
	"encoding/binary"
	"errors"
	"slices"

	"github.com/decree-tx/decree/fsm/txn"
)

const (
	// defaultPage and maxPage are the default and maximum page sizes of List.
	defaultPage = 100
	maxPage     = 1000
	// scanLimit is the maximum number of transactions that one List call examines. It limits the
	// call to a few milliseconds of work, however few of them match.
	scanLimit = 20_000
)

// Query selects transactions; the zero Query selects all.
type Query struct {
	States      []txn.State // empty means every state
	Participant string      // only with a branch on this participant
	Damaged     bool        // only with a heuristic branch that no operator has resolved
	Owner       txn.Owner   // only with this owner; the zero Owner selects all
	Key         string      // only with this idempotency key; see txn.Transaction.IsRunOf
	Labels      txn.Labels  // only with all of these
	Since       txn.Time    // only with a txid from this time or later
	Until       txn.Time    // unless it is zero, only with a txid from before this time
	// Before is an exclusive cursor: only lower ids are returned. Zero starts at the newest.
	Before txn.TxID
	Limit  int // the page size; at most 1000, and 100 if it is not positive
	// Match, if set, must also accept a transaction. It must not call the Machine.
	Match func(*txn.Transaction) bool
}

// List returns a page of transactions, newest id first. If more is true, set Before to next to get
// the following page. Each call examines a limited number of transactions, so a page may be short
// or empty even if more is true.
func (m *Machine) List(q Query) (page []*txn.Transaction, next txn.TxID, more bool) {
	v := m.view()
	limit := min(q.Limit, maxPage)
	if limit <= 0 {
		limit = defaultPage
	}
	scanned := 0
	err := v.descend(q, func(id txn.TxID, t *txn.Transaction) bool {
		if q.Key == "" && id.Time() < q.Since { // Only the runs of a key can come in another order.
			return false
		}
		if len(page) == limit || scanned == scanLimit {
			more = true
			return false
		}
		scanned++
		next = id
		if t != nil && q.selects(t) {
			page = append(page, t)
		}
		return true
	})
	m.checkRead(err)
	if !more {
		next = txn.TxID{}
	}
	return page, next, more
}

func (q Query) selects(t *txn.Transaction) bool {
	switch {
	case len(q.States) > 0 && !slices.Contains(q.States, t.State):
		return false
	case q.Participant != "" && t.Branch(q.Participant) == 0:
		return false
	case q.Key == "" && q.Owner.Known() && t.Owner != q.Owner:
		return false
	case q.Damaged && !t.Troubled(), !t.Labels().Has(q.Labels), t.ID.Time() < q.Since, q.Until != 0 && t.ID.Time() >= q.Until:
		return false
	case q.Key != "" && !t.IsRunOf(q.Owner, q.Key):
		return false
	}
	return q.Match == nil || q.Match(t)
}

// unfinishedOnly reports whether the query selects only unfinished states.
func (q Query) unfinishedOnly() bool {
	return len(q.States) > 0 && !slices.ContainsFunc(q.States, txn.State.Finished)
}

// greatestID returns the txid that sorts after all others.
func greatestID() (id txn.TxID) {
	for i := range id {
		id[i] = 0xff
	}
	return id
}

// descend walks the smallest index that covers q, starting at the newest id below the cursor. It
// passes nil to visit for a transaction that has expired.
func (r reader) descend(q Query, visit func(txn.TxID, *txn.Transaction) bool) (err error) {
	start := q.Before
	if start == (txn.TxID{}) {
		start = greatestID()
	}
	if q.Until != 0 && q.Until < start.Time() {
		start = greatestID() // of the last millisecond in the range
		binary.BigEndian.PutUint64(start[:], uint64((q.Until-1).Std().UnixMilli())<<16|0xffff)
	}
	each := func(i item) bool {
		if i.id == q.Before || start.Before(i.id) {
			return true
		}
		var t *txn.Transaction
		t, err = r.resolve(i)
		return err == nil && visit(i.id, t)
	}
	switch {
	case q.Key != "":
		like := txn.KeyedID(txn.Owner{}, q.Key, 0)
		runs, failed := r.withStoredRuns(r.runsInMemory(like), like)
		for _, run := range runs {
			if !each(run) {
				break
			}
		}
		return errors.Join(err, failed)
	case q.Damaged:
		r.damaged.DescendLessOrEqual(start, func(id txn.TxID) bool { return each(r.transactions.get(id)) })
	case q.unfinishedOnly():
		r.transactions.live.DescendLessOrEqual(item{id: start}, each)
	default:
		var failed error
		for i := range merge(r.transactions.descend(start), r.descendStored(start, q.terms(), &failed), newerFirst) {
			if !each(i) {
				break
			}
		}
		return errors.Join(err, failed)
	}
	return err
}
