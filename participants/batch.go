package participants

import (
	"context"
	"time"
)

// BatchLockTimeout is how long a batch may usually wait for a member's lock. All other members wait with it.
const BatchLockTimeout = 50 * time.Millisecond

// Batcher is implemented by participants that can run the branches of several transactions, the members, in one
// prepared branch. That branch belongs to a transaction of its own, the batch, and is listed, committed and aborted
// like any other. The driver must also set [Traits.Batches].
type Batcher interface {
	// Batchable reports whether a branch with this payload may be a member. It performs no I/O.
	Batchable(payload []byte) bool

	// RunBatch makes one pass: it runs the members in order, each seeing the changes of those before it. It then
	// calls decide exactly once, unless it has failed. decide may block, and a clean pass keeps its locks
	// meanwhile. If decide returns false, RunBatch rolls back and leaves no record of the batch or its members, so
	// it can be called again for the same batch.
	//
	// A pass never waits for one member's lock while it holds another's, so it adds no deadlock to the resource.
	//
	// decide returns true only for a clean pass. RunBatch then prepares the batch, and a nil error is
	// a yes vote. The prepared branch includes each member's proof of commit, so the prepare fails if a member is
	// already running, prepared, committed, aborted or expired. Until the batch has ended, Prepare, Commit and
	// Abort of a member wait or return an error that is not a [Heuristic].
	RunBatch(ctx context.Context, batch Branch, members []Branch, decide func(Pass) bool) error
}

// Pass is the result of running the members of a batch at one participant. It refers to them by their index.
type Pass struct {
	// Failed lists the members that did not succeed. That is not a vote, because another member may be the cause.
	Failed []int
	// Blocked has the member that ended the pass with a lock timeout, if one did.
	Blocked []int
	// Results has each member's [Vote.Result] after a clean pass. It may be nil if all are empty.
	Results []string
}

// Clean reports whether every member has succeeded.
func (p Pass) Clean() bool { return len(p.Failed)+len(p.Blocked) == 0 }

// BatchExplainer is implemented by a [Batcher] that has named statements.
type BatchExplainer interface {
	// RunsAlone examines the named statements, and returns those that cannot be members, followed by some inline
	// ones that were refused. It changes nothing in the resource, and can take milliseconds for each statement.
	RunsAlone(ctx context.Context) ([]Unbatched, error)
}

// Unbatched says why a statement runs alone.
type Unbatched struct {
	Statement string // empty if the cause applies to all statements, including inline ones
	Cause     string // a noun phrase, such as "the trigger history on account"
}
