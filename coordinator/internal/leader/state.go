package leader

import (
	"context"
	"fmt"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
)

// Log is the part of the replicated log that writes nothing.
type Log interface {
	// Now returns the cluster time that the next entry would carry, from the leader's monotonic clock.
	Now() txn.Time

	// Barrier returns once every entry that was committed before the call is applied on this node, and the
	// node has confirmed its leadership since the call began. Concurrent callers share one round trip.
	Barrier(ctx context.Context) error
}

// View reads the state that this node has applied. The transactions that it returns are immutable.
type View interface {
	Transaction(id txn.TxID) (*txn.Transaction, bool)
	// LastRun returns the latest transaction that an owner began with a key.
	LastRun(owner txn.Owner, key string) (*txn.Transaction, bool)
	// LastRuns returns the LastRun of each owner that has used the key, in any order. The caller may modify
	// the slice.
	LastRuns(key string) []*txn.Transaction
	// Runs returns all transactions with a key, of all owners.
	Runs(key string) []*txn.Transaction
	// DamagedBytes returns the size of the payloads that finished transactions keep for a participant's damaged
	// branches.
	DamagedBytes(participant string) int
	// Open calls yield for every unfinished transaction in a snapshot of the state, oldest txid first, until
	// yield returns false.
	Open(yield func(*txn.Transaction) bool)
	// Participant returns one registration. Participants returns all of them, sorted by name.
	Participant(name string) (participants.Registration, bool)
	Participants() []participants.Registration
	// Cluster returns the replicated cluster-wide state, such as the epoch and the horizon. ClusterID returns
	// the id by which participants know this cluster.
	Cluster() txn.Cluster
	ClusterID() string
	// AppliedIndex is the index of the last log entry that the view shows.
	AppliedIndex() uint64
}

// HaltedError returns why a halted term cannot do any work, or nil for another term.
func (e *Env) HaltedError() error {
	switch {
	case !e.Halted:
		return nil
	case !e.View.Cluster().Halted: // The halt was just dismissed, and the next term will take the request.
		return ErrNotLeader
	}
	return txn.HaltedError{}
}

// UnknownError explains why a txid is not in the log: it belongs to another group, is older than the
// horizon, may have been lost in a restore, or was never used.
func (e *Env) UnknownError(id txn.TxID) error {
	cluster := e.View.Cluster()
	if err := cluster.CheckGroup(id); err != nil {
		return err
	}
	switch {
	case cluster.Halted:
		return txn.HaltedError{}
	case id.Time() < cluster.Horizon:
		return fmt.Errorf("%w: %w", txn.ErrUnknown, txn.ErrExpired)
	case cluster.Lost(id):
		return txn.LostIDError{Until: cluster.Restored.Until, Now: max(cluster.Now, e.Log.Now())}
	}
	return txn.ErrUnknown
}

// DecidedState returns a transaction's applied state, or nil unless it is decided.
func (e *Env) DecidedState(id txn.TxID) *txn.Transaction {
	if tx, known := e.View.Transaction(id); known && tx.State.Decided() {
		return tx
	}
	return nil
}

// DecidedBranch returns the transaction of a branch, if the branch exists and is decided.
func (e *Env) DecidedBranch(id txn.BranchID) (*txn.Transaction, error) {
	tx, known := e.View.Transaction(id.ID)
	switch {
	case !known:
		return nil, e.UnknownError(id.ID)
	case id.Branch < 1 || id.Branch > len(tx.Branches):
		return nil, fmt.Errorf("%w: the transaction has %d, numbered from 1", txn.ErrNoSuchBranch, len(tx.Branches))
	case !tx.State.Decided():
		return nil, txn.ErrUndecided
	}
	return tx, nil
}

// BatchOf returns the batch in which a transaction committed at a participant, or nil.
func (e *Env) BatchOf(tx *txn.Transaction, participant string) *txn.Transaction {
	if id, batched := tx.Batch(); batched {
		if batch, ok := e.View.Transaction(id); ok && batch.Branch(participant) != 0 {
			return batch
		}
	}
	return nil
}

// Paused reports whether the log has a pause of the participant.
func (e *Env) Paused(name string) bool {
	r, _ := e.View.Participant(name)
	return r.Paused
}

// IsXA reports whether applications make the participant's deliveries, because the leader cannot call it.
func (e *Env) IsXA(participant string) bool {
	r, _ := e.View.Participant(participant)
	return e.Drivers.Traits(r.Driver).XA
}

// HasMarkers reports whether the participant is a database with marker rows.
func (e *Env) HasMarkers(participant string) bool {
	r, _ := e.View.Participant(participant)
	return e.Drivers.Traits(r.Driver).Markers
}

// DatabaseNames returns the participants that have marker rows, sorted by name.
func (e *Env) DatabaseNames() (names []string) {
	for _, r := range e.View.Participants() {
		if e.Drivers.Traits(r.Driver).Markers {
			names = append(names, r.Name)
		}
	}
	return names
}

// PreparingNames returns the participants that can have prepared branches.
func (e *Env) PreparingNames() (names []string) {
	for _, r := range e.View.Participants() {
		if r.Mode != txn.Deferred {
			names = append(names, r.Name)
		}
	}
	return names
}
