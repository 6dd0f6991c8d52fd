// Package txntest has what the tests of the state machine and of the leader's drive share.
package txntest

import (
	"errors"
	"slices"
	"time"

	"github.com/decree-tx/decree/fsm/txn"
)

// Beginning is the time at which every transcript and simulation starts.
const Beginning = txn.Time(1_700_000_000 * int64(time.Second))

// NewID returns the txid with the number n among those that were made at a time.
func NewID(at txn.Time, n byte) (id txn.TxID) {
	ms := int64(at) / int64(time.Millisecond)
	for i := range 6 {
		id[i] = byte(ms >> (40 - 8*i))
	}
	id[6], id[8], id[15] = 0x70, 0x80, n
	return id
}

// CheckStep checks the invariants of every step: an error changes nothing, the returned work is exactly what
// has become pending, a decision never changes (R1), and the state passes Check.
func CheckStep(t interface {
	Helper()
	Fatalf(string, ...any)
}, prev, next *txn.Transaction, due []txn.Work, err error) {
	t.Helper()
	if err != nil {
		if next != prev || due != nil {
			t.Fatalf("the error %q came with a new state or effects", err)
		}
		if errors.Is(err, txn.ErrStaleEpoch) {
			t.Fatalf("Step checked the epoch, which is Admit's job")
		}
		return
	}
	if err := next.Check(); err != nil {
		t.Fatalf("invalid state: %s: %+v", err, next)
	}
	if prev != nil && prev.State.Decided() && next.Decision() != prev.Decision() {
		t.Fatalf("R1: %s became %s", prev.Decision(), next.Decision())
	}
	var want []txn.Work
	for _, w := range txn.Pending(next) {
		if prev == nil || !slices.Contains(txn.Pending(prev), w) {
			want = append(want, w)
		}
	}
	if !slices.Equal(due, want) {
		t.Fatalf("effects %v, want %v", due, want)
	}
}
