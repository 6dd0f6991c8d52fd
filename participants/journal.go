package participants

import "context"

// Journal is one small record about a branch, replicated through the Raft log.
// Its content belongs to the driver. A driver that saves the record before it
// sends a request knows, after any failover, whether the request may have been
// sent. The record is kept until the branch has ended, and after damage until
// an operator has resolved the branch.
//
// The coordinator does not call Abort for a branch with a journal until its
// Prepare has returned. A Journal is valid for one call, and is not safe for
// concurrent use.
type Journal interface {
	// Last returns the record that was saved last, by any leader, or nil.
	Last() []byte
	// Save replaces the record, and blocks until it is replicated or this node
	// stops leading. A record has at most txn.MaxRecord bytes, and an empty one
	// removes it. Save fails if another call has changed the record meanwhile.
	// After an error, the record may or may not have been replaced.
	Save(record []byte) error
	// Leadership returns a context that ends when this node stops leading. Use
	// it for a request whose answer matters even after the call's own context
	// has ended.
	Leadership() context.Context
}
