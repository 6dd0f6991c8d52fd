package participants

import (
	"errors"
	"fmt"
	"strings"

	"github.com/decree-tx/decree/fsm/txn"
)

// Every resource that keeps its own branch records follows the same rules for what to store and how
// to respond. This file implements those rules as pure functions. A driver supplies the storage and
// does the actual work.

// MaxClusterID is the maximum length of [Branch.Cluster] in bytes. The limit
// ensures that the ID fits in the keys under which participants store branches.
const MaxClusterID = 255

// Validate reports every problem with the fields that identify b. No
// participant accepts a branch that fails validation, so such a branch cannot
// have been prepared.
func (b Branch) Validate() error {
	var problems []error
	if b.Cluster == "" || len(b.Cluster) > MaxClusterID {
		problems = append(problems, fmt.Errorf("cluster id is %d bytes long; it must be 1 to %d", len(b.Cluster), MaxClusterID))
	}
	if err := b.TxID.Validate(); err != nil {
		problems = append(problems, err)
	}
	if b.Number < 1 || b.Number > txn.MaxBranches {
		problems = append(problems, fmt.Errorf("branch number %d is out of range; it must be 1 to %d", b.Number, txn.MaxBranches))
	}
	return errors.Join(problems...)
}

// Fence holds the highest epoch and the highest horizon that a participant has
// received from a cluster. A participant must store it durably. The zero value
// represents a cluster that has not made any calls.
type Fence struct {
	Epoch   uint64
	Horizon txn.Time
}

// Admit returns the fence raised to the epoch and horizon of b. If b has a
// stale epoch, Admit returns f unchanged and an error that wraps
// [ErrStaleEpoch] (rules R8 and R11).
func (f Fence) Admit(b Branch) (Fence, error) {
	if b.Epoch < f.Epoch {
		return f, fmt.Errorf("%w: got epoch %d, but the latest is %d", ErrStaleEpoch, b.Epoch, f.Epoch)
	}
	return Fence{Epoch: b.Epoch, Horizon: max(f.Horizon, b.Horizon)}, nil
}

// Expired reports whether id is older than the horizon. The records of such a
// transaction may have been deleted, so it must not be started again (rule
// R11).
func (f Fence) Expired(id txn.TxID) bool { return id.Time() < f.Horizon }

// Record is what a participant stores about a branch. The zero value represents
// an unknown branch. StatusCommitted and StatusAborted are final, and a record
// may be deleted only when its transaction ID is older than the horizon.
type Record struct {
	Status Status
	Digest txn.Digest // digest of the prepared payload; zero if never prepared
	Result string     // result of the vote, while the branch is prepared
	Reason string     // human-readable reason for an abort
	Retry  bool       // see Vote.Retry
}

// Prepared returns the record of a branch that voted yes without a result.
func (b Branch) Prepared() Record { return Record{Status: StatusPrepared, Digest: b.Digest} }

// Refused returns the record of a branch that voted no. Storing it makes a
// repeated Prepare return the same vote.
func Refused(v Vote) Record {
	reason := v.Reason
	if len(reason) > txn.MaxReasonDetail {
		reason = reason[:txn.MaxReasonDetail]
	}
	// Truncation may have split a character, and the protocols require valid UTF-8.
	return Record{Status: StatusAborted, Reason: strings.ToValidUTF8(reason, ""), Retry: v.Retry}
}

// Prepare returns the vote for b if the record and the fence determine it. It
// returns false if the branch is new, in which case the caller must prepare it
// in the resource.
func (r Record) Prepare(f Fence, b Branch) (Vote, bool) {
	switch {
	case r.Status == StatusAborted && (r.Reason != "" || r.Retry):
		return Vote{Kind: txn.VoteAbort, Reason: r.Reason, Retry: r.Retry}, true
	case r.Status == StatusAborted:
		return Conflict("the branch was already aborted"), true // R8
	case r.Status != StatusUnknown && r.Digest != b.Digest:
		return No("the branch is already %s with a different payload", r.Status), true // R8
	case r.Status != StatusUnknown:
		return Vote{Kind: txn.VoteCommit, Result: r.Result}, true
	case f.Expired(b.TxID):
		return No("the transaction id is older than the retention horizon"), true // R11
	default:
		return Vote{}, false
	}
}

// Commit returns the record to store after a commit of b, and a [*Heuristic]
// error if the branch had a different outcome. If the status changes from
// prepared to committed, the caller must make the staged changes visible
// atomically with storing the record.
//
// Committing an unknown branch is a heuristic outcome (rule R9). The returned
// record then refuses any Prepare that is still in flight, so that the reported
// outcome remains true.
func (r Record) Commit(f Fence, b Branch) (Record, error) {
	switch r.Status {
	case StatusPrepared, StatusCommitted:
		return Record{Status: StatusCommitted, Digest: r.Digest}, nil
	case StatusAborted:
		return r, &Heuristic{txn.HeuristicAbort, "the branch " + b.Name() + " was already aborted"}
	}
	if f.Expired(b.TxID) {
		return r, &Heuristic{txn.HeuristicHazard, "the branch " + b.Name() + " is older than the retention horizon, so its outcome may have been forgotten"}
	}
	return Record{Status: StatusAborted, Reason: "a commit arrived while the branch was not prepared"},
		&Heuristic{txn.HeuristicAbort, "the branch " + b.Name() + " is not prepared, and there is no record that it was committed"}
}

// Abort is like [Record.Commit], but for an abort. For an unknown branch it
// returns a tombstone (rule R8), unless the horizon already excludes the
// branch.
func (r Record) Abort(f Fence, b Branch) (Record, error) {
	switch {
	case r.Status == StatusCommitted:
		return r, &Heuristic{txn.HeuristicCommit, "the branch " + b.Name() + " was already committed"}
	case r.Status == StatusAborted, r.Status == StatusUnknown && f.Expired(b.TxID):
		return r, nil
	default:
		return Record{Status: StatusAborted}, nil
	}
}
