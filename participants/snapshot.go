package participants

import (
	"context"
	"errors"
)

// MaxReadResult bounds the results of a consistent read, in bytes. It is larger than
// txn.MaxResult because they are not replicated.
const MaxReadResult = 1 << 20

// ReadRequest is one participant's part of a consistent read.
type ReadRequest struct {
	// Payload has the same form as that of a branch. It is empty if Export is set.
	Payload []byte
	// Export asks for a snapshot that other sessions of the database can import.
	Export bool
	// Dump, with Export, lets a database that cannot export a snapshot return a [PrepareWatcher].
	Dump bool
	// Lost, if it is not nil, is called at most once, between Run and the return of Close, when an
	// exported snapshot can no longer be imported. It does not block.
	Lost func(error)
}

// Snapshotter is implemented by participants that can take part in a consistent read.
type Snapshotter interface {
	// BeginRead validates the request and reserves a connection for it, so that
	// [Reader.Snapshot] has nothing to wait for. It blocks while other readers use all
	// connections that are meant for them. Readers must never use up the connections of
	// Prepare, Commit and Abort.
	BeginRead(ctx context.Context, r ReadRequest) (Reader, error)
}

// Reader is a read-only transaction. Its methods are called in the order below, by one goroutine
// at a time, and must return promptly when their context is done.
type Reader interface {
	// Snapshot fixes what Run will see: every branch whose Commit has returned, and none that is
	// only prepared. Commits to the participant wait meanwhile, so it should take a single round
	// trip. It fails if another server has taken over since BeginRead; see [Lineage].
	Snapshot(ctx context.Context) error
	// Run executes the payload in the snapshot and returns its result, of at most
	// [MaxReadResult] bytes. It must neither write nor take a lock that a branch could wait for.
	// For an export, Run returns the snapshot's identifier, which stays valid until Close.
	Run(ctx context.Context) (result string, err error)
	// Close ends the transaction, also if an earlier method failed or was not called. It does not
	// wait long for a server that hangs.
	Close()
}

// PrepareWatcher is the Reader of a database whose dump opens its own snapshot, and is complete only if no
// branch is prepared at that moment. Run returns no identifier, and Close may be called more than once.
type PrepareWatcher interface {
	Reader
	// Server returns the same text for all databases of one server. A watch covers all of them.
	Server() string
	// StartWatch is called before Snapshot. It returns an error that wraps [ErrBranchPrepared] if a
	// branch is prepared or being prepared, and may then be called again.
	StartWatch(ctx context.Context) error
	// CheckWatch is called after Run. It returns nil only if no branch has been prepared, by anyone,
	// at any time since StartWatch succeeded.
	CheckWatch(ctx context.Context) error
}

// ErrBranchPrepared is wrapped by the errors of a [PrepareWatcher] that has found a prepared branch.
var ErrBranchPrepared = errors.New("the server had prepared branches")

// ReadRejected is the error of a consistent read that would fail again, such as one that writes or
// has invalid SQL. The coordinator treats every other error as retryable.
type ReadRejected struct {
	Reason string // says what to change
}

func (e *ReadRejected) Error() string { return e.Reason }
