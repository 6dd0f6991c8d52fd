package cluster

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/hashicorp/raft"
)

// followers tracks whether each follower is responding, and how many bytes to send it in one message.
//
// After each failed RPC, Raft doubles its delay before it sends entries again, up to ten seconds. A follower
// that comes back would wait that long for its entries. Heartbeats continue in the meantime. So the transport
// blocks appends to an unresponsive follower, which Raft does not count as failures, until a heartbeat
// succeeds.
type followers struct {
	// replicatesTo reports whether this node is the leader of the term and id is a member.
	replicatesTo func(id raft.ServerID, term uint64) bool

	mu    sync.Mutex
	known map[raft.ServerID]*follower // guarded by mu
	// bypasses is guarded by mu. While it is positive, no RPC blocks here, because a leadership transfer
	// waits for the replication goroutine. See transferWatch.
	bypasses int
}

// follower is guarded by followers.mu.
type follower struct {
	failedTerm uint64        // term of the last failed RPC; a successful heartbeat resets it to 0
	changed    chan struct{} // closed and replaced after each heartbeat
	batch      int           // maximum bytes of entries in one message
}

// errUnresponsive fails an RPC that waited for a follower and is now obsolete.
var errUnresponsive = errors.New("the follower did not respond")

func newFollowers(replicatesTo func(raft.ServerID, uint64) bool) *followers {
	return &followers{replicatesTo: replicatesTo, known: make(map[raft.ServerID]*follower)}
}

// get returns a follower's state, and creates it on first use. f.mu must be held.
func (f *followers) get(id raft.ServerID) *follower {
	if f.known[id] == nil {
		f.known[id] = &follower{changed: make(chan struct{}), batch: minBatch}
	}
	return f.known[id]
}

// wake wakes the RPCs that are waiting for the follower. followers.mu must be held.
func (f *follower) wake() {
	close(f.changed)
	f.changed = make(chan struct{})
}

// onHeartbeat records the result of a heartbeat.
func (f *followers) onHeartbeat(id raft.ServerID, err error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	peer := f.get(id)
	if err == nil {
		peer.failedTerm = 0
	}
	peer.wake()
}

// mustWait reports whether RPCs to a follower must wait. The channel is closed when that may have changed.
func (f *followers) mustWait(id raft.ServerID, term uint64) (wait bool, changed <-chan struct{}) {
	f.mu.Lock()
	defer f.mu.Unlock()
	peer := f.get(id)
	return peer.failedTerm == term && f.bypasses == 0, peer.changed
}

// awaitResponsive blocks until entries may be sent to a follower. It fails if this node no longer replicates
// to the follower, and checks that after each heartbeat. Heartbeats are a reliable wake-up, because Raft
// stops them only after the replication goroutine, which is the caller, has returned.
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

// bypassWait disables waiting until the returned function is called.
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

// Limits for the bytes of entries in one message. The slowest supported link carries minBatch within the
// timeout. At maxBatch, the fixed cost of a message, mainly its disk write, is negligible.
const (
	minBatch = minBytesPerTimeout
	maxBatch = 4 << 20
)

// trim shortens a message to the follower's batch size and returns the bytes that remain. It always keeps the
// first entry, which is what makes the follower truncate a conflicting log.
func (f *followers) trim(id raft.ServerID, m *raft.AppendEntriesRequest) (bytes int) {
	f.mu.Lock()
	limit := f.get(id).batch
	f.mu.Unlock()
	for i, e := range m.Entries {
		if i > 0 && bytes+len(e.Data) > limit {
			m.Entries = m.Entries[:i] // Raft continues after the last entry that remains in m
			break
		}
		bytes += len(e.Data)
	}
	return bytes
}

// onReplicated records the result of an append or a snapshot, and adapts the batch size. The size doubles
// after a fast batch that was more than half full, drops to a quarter after a slow one, and resets after a
// failure.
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
