package cluster

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/hashicorp/raft"
)

// followers is what a leader's transport knows of those to whom it replicates.
//
// After each call that failed Raft waits twice as long, up to ten seconds, before it sends
// entries to a follower again. One that was away for a while would be without them for as
// long once it is back. But heartbeats go on: so entries for a follower that does not
// answer wait here, where that is no failure, until it has answered a heartbeat.
type followers struct {
	// replicatesTo is whether this node leads in a term, and a node is a member.
	replicatesTo func(id raft.ServerID, term uint64) bool

	mu    sync.Mutex
	known map[raft.ServerID]*follower // guarded by mu
	// bypasses is guarded by mu. While it is above zero nothing waits: a transfer of
	// leadership hangs on the goroutine that replicates; see transferWatch.
	bypasses int
}

// follower is guarded by the mutex of its followers.
type follower struct {
	failedTerm uint64        // the term in which a call failed, if no heartbeat was answered since
	changed    chan struct{} // closed and replaced after each heartbeat
	batch      int           // bytes of entries to send at once
}

// errUnresponsive is what a call fails with that waited for a follower, and is of no use any more.
var errUnresponsive = errors.New("the follower did not respond")

func newFollowers(replicatesTo func(raft.ServerID, uint64) bool) *followers {
	return &followers{replicatesTo: replicatesTo, known: make(map[raft.ServerID]*follower)}
}

// get is what is known of a follower. f.mu must be held.
func (f *followers) get(id raft.ServerID) *follower {
	if f.known[id] == nil {
		f.known[id] = &follower{changed: make(chan struct{}), batch: minBatch}
	}
	return f.known[id]
}

// wake wakes what waits for a follower. Its mutex must be held.
func (f *follower) wake() {
	close(f.changed)
	f.changed = make(chan struct{})
}

// onHeartbeat notes how a heartbeat went.
func (f *followers) onHeartbeat(id raft.ServerID, err error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	peer := f.get(id)
	if err == nil {
		peer.failedTerm = 0
	}
	peer.wake()
}

// mustWait is whether entries for a follower wait, and a channel that is closed when that
// may have changed.
func (f *followers) mustWait(id raft.ServerID, term uint64) (wait bool, changed <-chan struct{}) {
	f.mu.Lock()
	defer f.mu.Unlock()
	peer := f.get(id)
	return peer.failedTerm == term && f.bypasses == 0, peer.changed
}

// awaitResponsive returns once entries for a follower need not wait. It fails when this node no longer
// replicates to it, which each heartbeat is an occasion to see: Raft ends them after the
// goroutine that waits here.
func (f *followers) awaitResponsive(ctx context.Context, id raft.ServerID, term uint64) error {
	for waited := false; ; waited = true {
		wait, changed := f.mustWait(id, term)
		switch {
		case !wait && !waited:
			return nil
		case !f.replicatesTo(id, term):
			return errUnresponsive
		case !wait:
			return nil
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// bypassWait lets nothing wait until the returned function is called.
func (f *followers) bypassWait() (done func()) {
	f.addBypasses(1)
	return func() { f.addBypasses(-1) }
}

func (f *followers) addBypasses(n int) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.bypasses += n
	for _, peer := range f.known {
		peer.wake()
	}
}

// Bytes of entries that go in one message. The least is what a slow link carries in time.
// With the most, what a message costs beside its bytes, a write to the disk above all, does
// not show any more.
const (
	minBatch = minBytesPerTimeout
	maxBatch = 4 << 20
)

// trim leaves as many entries in a message as the link has shown to carry in time. One must
// stay: the first replaces what a follower has in its place, and all after it.
func (f *followers) trim(id raft.ServerID, m *raft.AppendEntriesRequest) (bytes int) {
	f.mu.Lock()
	limit := f.get(id).batch
	f.mu.Unlock()
	for i, e := range m.Entries {
		if i > 0 && bytes+len(e.Data) > limit {
			m.Entries = m.Entries[:i] // Raft goes on behind the last one that it finds here
			break
		}
		bytes += len(e.Data)
	}
	return bytes
}

// onReplicated notes how a message with so many bytes of entries went. Where that many took a
// sixteenth of the timeout at most, the next may have twice as many.
func (f *followers) onReplicated(id raft.ServerID, term uint64, bytes int, took, timeout time.Duration, err error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	peer := f.get(id)
	switch {
	case err != nil:
		peer.failedTerm, peer.batch = term, minBatch
	case took > timeout/4:
		peer.batch = max(peer.batch/4, minBatch)
	case took <= timeout/16 && bytes > peer.batch/2:
		peer.batch = min(2*peer.batch, maxBatch)
	}
}
