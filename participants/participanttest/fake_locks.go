package participanttest

import (
	"context"
	"slices"
	"time"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
)

// Locks makes a [Fake] lock rows like a database. A prepare locks its rows one
// at a time, and waiters acquire a row in order of arrival. The locks are held
// until the branch finishes, or released immediately if it does not vote yes.
// The fake does not detect deadlocks.
type Locks struct {
	// Rows returns the rows that a prepare locks, in order. It must not call
	// the fake.
	Rows func(participants.Branch) []string
	// Timeout is how long a prepare waits for one row before it votes a retryable no with the reason
	// [LockTimeout]. Zero means that it waits until its context ends.
	Timeout time.Duration
	// Report makes the participants that [Fakes] opens implement [participants.LockReporter].
	Report bool
	// Hint, if set together with Report, returns the key for [participants.RowNamer]. It need not agree with Rows.
	Hint func(payload []byte) string
}

// LockTimeout is the reason in the no vote of a prepare that waited longer than
// [Locks.Timeout].
const LockTimeout = "lock timeout"

// lockTable is the row locks of a fake. It is guarded by the fake's mu.
type lockTable struct {
	Locks
	queues   map[string][]branchID // by row; the first branch holds the lock
	calls    map[branchID]int      // prepares that are taking locks; two leaders may both send one
	waited   map[txn.TxID]bool
	timeouts int
	changed  chan struct{} // closed and replaced whenever a branch leaves a queue
}

// UseLocks turns row locks on. Call it before the fake is opened or used.
func (f *Fake) UseLocks(l Locks) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.locks = lockTable{
		Locks: l, queues: map[string][]branchID{}, calls: map[branchID]int{},
		waited: map[txn.TxID]bool{}, changed: make(chan struct{}),
	}
}

// Waited reports whether a prepare of the transaction has ever had to wait for a lock.
func (f *Fake) Waited(id txn.TxID) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.locks.waited[id]
}

// LockTimeouts is the number of prepares that gave up waiting for a lock.
func (f *Fake) LockTimeouts() int {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.locks.timeouts
}

// Waiting returns the prepares that are currently waiting for a lock, sorted by
// transaction ID.
func (f *Fake) Waiting() (waits []participants.LockWait) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, queue := range f.locks.queues {
		for i := 1; i < len(queue); i++ {
			w := participants.LockWait{TxID: queue[i].txid, Number: queue[i].number}
			if holder := queue[0]; f.records[holder].Status != participants.StatusPrepared {
				w.Blockers = []txn.TxID{holder.txid}
			}
			waits = append(waits, w)
		}
	}
	slices.SortFunc(waits, func(a, b participants.LockWait) int { return slices.Compare(a.TxID[:], b.TxID[:]) })
	return waits
}

// lockRows takes the locks of a new branch. It returns early without an error if the branch gets a
// record meanwhile, as it does from an abort or a lock timeout. The caller holds mu, which is
// released during waits, and calls releaseRows afterwards.
func (f *Fake) lockRows(ctx context.Context, b participants.Branch) error {
	k := idOf(b)
	if f.locks.Rows == nil {
		return nil
	}
	f.locks.calls[k]++
	defer func() { f.locks.calls[k]-- }()
	for _, row := range f.locks.Rows(b) {
		if f.records[k].Status != participants.StatusUnknown {
			break
		}
		if !slices.Contains(f.locks.queues[row], k) {
			f.locks.queues[row] = append(f.locks.queues[row], k)
		}
		if err := f.awaitRow(ctx, k, row, b.LockWaited); err != nil {
			return err
		}
		b.LockWaited = 0
	}
	return nil
}

func (f *Fake) awaitRow(ctx context.Context, k branchID, row string, waited time.Duration) (err error) {
	var timeout <-chan time.Time
	if f.locks.Timeout > 0 {
		timeout = time.After(max(f.locks.Timeout-waited, f.locks.Timeout/10))
	}
	for expired := false; err == nil && slices.Index(f.locks.queues[row], k) > 0; {
		if expired {
			f.locks.timeouts++
			f.records[k] = participants.Refused(participants.Conflict(LockTimeout))
			break
		}
		f.locks.waited[k.txid] = true
		changed := f.locks.changed
		f.mu.Unlock()
		select {
		case <-changed:
		case <-timeout:
			expired = true
		case <-ctx.Done():
			err = ctx.Err()
		case <-f.done:
			err = ErrCut
		}
		f.mu.Lock()
	}
	return err
}

// releaseRows takes a branch out of every queue, unless it is prepared or is still taking its
// locks. The caller holds mu.
func (f *Fake) releaseRows(k branchID) {
	status := f.records[k].Status
	if f.locks.Rows == nil || status == participants.StatusPrepared || status == participants.StatusUnknown && f.locks.calls[k] > 0 {
		return
	}
	for row, queue := range f.locks.queues {
		if f.locks.queues[row] = slices.DeleteFunc(queue, func(o branchID) bool { return o == k }); len(f.locks.queues[row]) == 0 {
			delete(f.locks.queues, row)
		}
	}
	close(f.locks.changed)
	f.locks.changed = make(chan struct{})
}

// reportingFake is a nodeFake that reports lock waits.
type reportingFake struct{ *nodeFake }

// FirstRow implements participants.RowNamer.
func (h reportingFake) FirstRow(payload []byte) participants.Row {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.locks.Hint == nil {
		return participants.Row{}
	}
	return participants.Row{Key: h.locks.Hint(payload), MaxWait: h.locks.Timeout * 9 / 10}
}

// LockWaits implements participants.LockReporter. It is not recorded as a call.
func (h reportingFake) LockWaits(ctx context.Context) ([]participants.LockWait, error) {
	waits := h.Waiting()
	h.hmu.Lock()
	defer h.hmu.Unlock()
	if h.closed {
		h.violation("LockWaits after Close")
	}
	return slices.DeleteFunc(waits, func(w participants.LockWait) bool { return h.preparing[w.TxID] == 0 }), ctx.Err()
}
