package mysql

import (
	"context"
	"sync"
	"sync/atomic"
	"time"
)

// branchTable is the driver's in-memory state for branches. It has an entry for each branch that
// has a call in progress or is held (see heldBranch).
type branchTable struct {
	mu      sync.Mutex
	entries map[string]*entry // by gid

	inherited atomic.Pointer[time.Time] // when noteInherited last recorded a branch
}

// entry is the state of one branch. Calls for the same branch run one at a time.
type entry struct {
	turn chan struct{} // a mutex whose wait can be cancelled

	// guarded by branchTable.mu
	users  int
	cancel context.CancelFunc // cancels the prepare in progress, if any

	// guarded by turn
	held *heldBranch
}

// heldFor is how long the driver tracks a prepared branch that has no session. The entry only
// speeds up the commit or abort. It must expire, because the driver is not notified when another
// node ends the branch.
const heldFor = 10 * time.Minute

func newBranchTable() *branchTable { return &branchTable{entries: map[string]*entry{}} }

// lock waits for exclusive access to a branch's entry. The caller must call unlock.
func (t *branchTable) lock(ctx context.Context, gid string) (*entry, error) {
	t.mu.Lock()
	e := t.entries[gid]
	if e == nil {
		e = &entry{turn: make(chan struct{}, 1)}
		t.entries[gid] = e
	}
	e.users++
	t.mu.Unlock()
	select {
	case e.turn <- struct{}{}:
		return e, nil
	case <-ctx.Done():
		t.release(gid, e)
		return nil, ctx.Err()
	}
}

func (t *branchTable) unlock(gid string, e *entry) {
	t.mu.Lock()
	e.cancel = nil
	t.mu.Unlock()
	<-e.turn
	t.release(gid, e)
}

func (t *branchTable) release(gid string, e *entry) {
	t.mu.Lock()
	defer t.mu.Unlock()
	e.users--
	if e.users == 0 && e.held == nil {
		delete(t.entries, gid)
	}
}

// interruptible registers the function with which interrupt cancels the holder of the entry's lock.
func (t *branchTable) interruptible(e *entry, cancel context.CancelFunc) {
	t.mu.Lock()
	defer t.mu.Unlock()
	e.cancel = cancel
}

// interrupt cancels the branch's prepare if one is in progress, so that an abort need not wait for
// it.
func (t *branchTable) interrupt(gid string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if e := t.entries[gid]; e != nil && e.cancel != nil {
		e.cancel()
	}
}

// takeEnded drops the held branches that have expired or whose sessions have died. It returns those
// sessions.
func (t *branchTable) takeEnded(ctx context.Context, now time.Time) []*session {
	t.mu.Lock()
	defer t.mu.Unlock()
	var gone []*session
	for gid, e := range t.entries {
		select {
		case e.turn <- struct{}{}:
		default:
			continue // the call that holds the lock will notice
		}
		if e.held != nil && e.held.stale(ctx, now) {
			if e.held.session != nil {
				gone = append(gone, e.held.session)
			}
			e.held = nil
			if e.users == 0 {
				delete(t.entries, gid)
			}
		}
		<-e.turn
	}
	return gone
}

// attachedCount returns the number of sessions whose prepared branches are waiting for a decision.
func (t *branchTable) attachedCount() (n int) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, e := range t.entries {
		if e.users == 0 && e.held != nil && e.held.session != nil {
			n++
		}
	}
	return n
}

// heldSessions returns the sessions that have a branch attached. No other call may be in progress.
func (t *branchTable) heldSessions() []*session {
	t.mu.Lock()
	defer t.mu.Unlock()
	var all []*session
	for _, e := range t.entries {
		if e.held != nil && e.held.session != nil {
			all = append(all, e.held.session)
		}
	}
	return all
}
