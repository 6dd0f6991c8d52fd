package timeline

import (
	"cmp"
	"slices"
	"sync"

	"github.com/decree-tx/decree/fsm/txn"
)

// How many recordings an Archive keeps. One with two branches takes about 250 bytes.
const (
	maxRecent   = 16384
	maxTroubled = 4096
)

// Archive keeps the recordings of the transactions that a node drove last. Those with a failure have
// their own buffer and so stay longer, because people ask about them later. The zero Archive is ready
// for use, and it is safe for concurrent use.
type Archive struct {
	mu               sync.Mutex
	recent, troubled ring
}

// Add keeps a recording, unless it was added before. It ignores the recording's later events.
func (a *Archive) Add(id txn.TxID, c *Clock, r *Recording) {
	if r.closed {
		return
	}
	r.closed = true
	a.mu.Lock()
	defer a.mu.Unlock()
	if slices.ContainsFunc(r.branches, func(b Branch) bool { return b.trouble != nil }) {
		a.troubled.add(maxTroubled, id, kept{c, *r})
	} else {
		a.recent.add(maxRecent, id, kept{c, *r})
	}
}

// Find returns a transaction's timelines, oldest first. An epoch has several if a resend reopened the transaction.
func (a *Archive) Find(id txn.TxID) []Timeline {
	a.mu.Lock()
	defer a.mu.Unlock()
	all := append(a.recent.find(id), a.troubled.find(id)...)
	slices.SortStableFunc(all, func(x, y Timeline) int { return cmp.Or(cmp.Compare(x.Epoch, y.Epoch), cmp.Compare(x.Begun, y.Begun)) })
	return all
}

// ring is a ring buffer of recordings. The txids have their own slice, which makes a search fast.
type ring struct {
	ids  []txn.TxID
	kept []kept
	next int
}

type kept struct {
	clock *Clock
	Recording
}

func (r *ring) add(capacity int, id txn.TxID, k kept) {
	if len(r.ids) < capacity {
		r.ids, r.kept = append(r.ids, id), append(r.kept, k)
		return
	}
	r.ids[r.next], r.kept[r.next] = id, k
	r.next = (r.next + 1) % capacity
}

func (r *ring) find(id txn.TxID) (all []Timeline) {
	for i := range r.ids {
		if r.ids[i] == id {
			all = append(all, r.kept[i].Timeline(r.kept[i].clock))
		}
	}
	return all
}
