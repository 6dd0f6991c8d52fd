package mysql

import (
	"context"
	"sync"
	"sync/atomic"
	"time"
)

// branchTable is what this instance of the driver knows of branches by itself: which of
// them a call is at work on, and which it has prepared.
type branchTable struct {
	mu      sync.Mutex
	entries map[string]*entry // by gid

	inherited atomic.Pointer[time.Time] // when noteInherited last recorded a branch
}

// entry is one branch. Calls about it take turns.
type entry struct {
	turn chan struct{} // a lock that heeds contexts

	// guarded by branchTable.mu
	users  int
	cancel context.CancelFunc // ends the prepare under way; nil where there is none

	// owned by whose turn it is
	held *heldBranch
}

// heldFor is how long a branch is remembered that no session belongs to. It is a shortcut
// for its end, and nobody tells this instance what others have ended.
const heldFor = 10 * time.Minute

func newBranchTable() *branchTable { return &branchTable{entries: map[string]*entry{}} }

// lock waits for the caller's turn at a branch, which unlock ends.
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

// interruptible lets interrupt end the caller's turn early, through its context.
func (t *branchTable) interruptible(e *entry, cancel context.CancelFunc) {
	t.mu.Lock()
	defer t.mu.Unlock()
	e.cancel = cancel
}

// interrupt ends a prepare of the branch that is under way: its abort is here.
func (t *branchTable) interrupt(gid string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if e := t.entries[gid]; e != nil && e.cancel != nil {
		e.cancel()
	}
}

// takeEnded forgets branches that somebody else has ended, or will: those whose sessions
// have ended, which are returned, and old ones.
func (t *branchTable) takeEnded(ctx context.Context, now time.Time) []*session {
	t.mu.Lock()
	defer t.mu.Unlock()
	var gone []*session
	for gid, e := range t.entries {
		select {
		case e.turn <- struct{}{}:
		default:
			continue // a call is at work on it, and will notice
		}
		if e.held != nil && e.held.over(ctx, now) {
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

// attachedCount is how many sessions belong to prepared branches that wait for their decision.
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

// heldSessions are those that branches are attached to. It is for when no call is
// under way any more.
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
