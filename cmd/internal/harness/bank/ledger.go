package bank

import (
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/decree-tx/decree/transport/client"
)

// Ledger keeps every order, from before it is submitted, and its answer. It holds
// all of them in memory: some five hundred bytes for each. It is safe for
// concurrent use.
type Ledger struct {
	mu      sync.Mutex
	entries []Entry          // answered, in the order of the answers; guarded by mu
	running map[string]Order // not answered yet; guarded by mu
	refused []string         // calls of those who interfere, which nobody may refuse; guarded by mu
}

// begin writes an order down before it is submitted, so that whoever finds it at a
// participant finds it here too.
func (l *Ledger) begin(o Order) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.running == nil {
		l.running = map[string]Order{}
	}
	l.running[o.TxID] = o
}

func (l *Ledger) add(e Entry) {
	l.mu.Lock()
	defer l.mu.Unlock()
	delete(l.running, e.TxID)
	l.entries = append(l.entries, e)
}

// resolve writes down the outcome of the n-th entry, which had none.
func (l *Ledger) resolve(n int, r client.Result) {
	l.mu.Lock()
	defer l.mu.Unlock()
	e := &l.entries[n]
	e.Result, e.Err, e.Resolved = r, nil, true
}

// noteRefusal writes down that one who interfered with an order was refused.
func (l *Ledger) noteRefusal(what, txid string, err error) {
	if err == nil || noAnswer(err) {
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.refused = append(l.refused, fmt.Sprintf("%s (%s) was rejected: %v", txid, what, err))
}

// Refusals are those of clients who interfered with orders.
func (l *Ledger) Refusals() []string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.Clone(l.refused)
}

// Entries are a copy, in the order of the answers.
func (l *Ledger) Entries() []Entry {
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.Clone(l.entries)
}

// after returns a copy of the entries that follow the first n, and the number of all entries.
func (l *Ledger) after(n int) (entries []Entry, total int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.Clone(l.entries[min(n, len(l.entries)):]), len(l.entries)
}

// Running are the orders that have no answer yet.
func (l *Ledger) Running() []Order {
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.Collect(maps.Values(l.running))
}

// FirstAnswer is when the first order was answered after a moment; false while
// none was.
func (l *Ledger) FirstAnswer(after time.Time) (time.Time, bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, e := range l.entries {
		if e.Err == nil && e.Answered.After(after) {
			return e.Answered, true
		}
	}
	return time.Time{}, false
}
