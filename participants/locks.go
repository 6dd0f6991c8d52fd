package participants

import (
	"context"

	"github.com/decree-tx/decree/fsm/txn"
)

// LockReporter is implemented by participants whose prepares can wait for locks, and that can say
// which ones do. The leader uses it to find deadlocks between participants, which no single one of
// them can see.
type LockReporter interface {
	// LockWaits lists the calls of Prepare on this Participant that are waiting for a lock now. It
	// must never list one that is merely slow, because the leader may abort it. The leader calls it
	// up to a hundred times a second while prepares take long, one call at a time, so it must be
	// cheap and must not wait for the connections that prepares use.
	LockWaits(ctx context.Context) ([]LockWait, error)
}

// LockWait is a prepare that waits for a lock, or for a prepared-transaction slot. A prepare that
// waits for a connection counts too, but only while every connection that it could get is waiting
// for a lock or belongs to a prepared branch.
type LockWait struct {
	TxID   txn.TxID
	Number int
	// Blockers are the transactions whose unfinished prepares at this participant it waits for. A
	// participant that ends its own deadlocks at once may leave it empty.
	Blockers []txn.TxID
}
