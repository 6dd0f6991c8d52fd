package bank

import (
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/decree-tx/decree/transport/client"
)

// Ledger records every order before it is submitted, and later its response. It keeps about 500
// bytes in memory for each order. It is safe for concurrent use.
type Ledger struct {
	mu      sync.Mutex
	entries []Entry          // answered, in the order of the answers; guarded by mu
	running map[string]Order // not answered yet; guarded by mu
	refused []string         // rejected calls of interfering clients; guarded by mu
}

// begin records an order before it is submitted, so that any order found at a participant is also
// in the ledger.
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

// resolve records the outcome of the n-th entry, which had none.
func (l *Ledger) resolve(n int, r client.Result) {
	l.mu.Lock()
	defer l.mu.Unlock()
	e := &l.entries[n]
	e.Result, e.Err, e.Resolved = r, nil, true
}

// noteRefusal records err if it is the rejection of an interfering call.
func (l *Ledger) noteRefusal(what, txid string, err error) {
	if err == nil || noAnswer(err) {
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.refused = append(l.refused, fmt.Sprintf("%s (%s) was rejected: %v", txid, what, err))
}

// Refusals returns the rejections that interfering clients received.
func (l *Ledger) Refusals() []string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.Clone(l.refused)
}

// Entries returns a copy of the entries, in response order.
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

// Running returns the orders that have no response yet.
func (l *Ledger) Running() []Order {
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.Collect(maps.Values(l.running))
}

// FirstAnswer returns the time of the first response after the given time, or false if there is
// none.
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
