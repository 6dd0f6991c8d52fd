package participants

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/decree-tx/decree/fsm/txn"
)

// Branch is one participant's part of a transaction. Cluster, TxID and Number
// together identify the branch, and every call must be idempotent for that
// identity.
type Branch struct {
	Cluster string // the ID of the calling decree cluster
	TxID    txn.TxID
	Number  int // starts at 1; unique within the transaction

	// Epoch is the Raft term of the calling leader. A participant must return
	// [ErrStaleEpoch] if it has already seen a higher epoch from the same
	// cluster (rule R8).
	Epoch uint64
	// Horizon is the cluster's retention horizon. A participant stores the
	// highest horizon that it has seen and votes no on any transaction whose ID
	// is older. It may delete the record of a finished branch only if the
	// transaction ID is older than the horizon (rule R11).
	Horizon txn.Time

	// Digest and Payload are set for Prepare. A participant must refuse a
	// second Prepare of the same branch with a different digest (rule R8). If
	// the participant's mode is not txn.Prepared, both fields are also set for
	// Commit and Abort.
	Digest  txn.Digest
	Payload []byte
	// Result is set for Commit. It is the result from Prepare that was recorded
	// with the decision.
	Result string
	// Journal is set if [Traits.KeepsJournal] asks for it. It is nil if the
	// record cannot be trusted to be complete: the branch began under
	// a release before 0.3.0, or the cluster has been restored since.
	Journal Journal
	// Sequence is set for Commit if the driver has [Traits.Keys]. It has a fixed length,
	// sorts as text in the order in which branches with a common key are
	// committed, and is the same in every attempt.
	Sequence string
	// LockTimeout may be set for the batch in [Batcher.RunBatch], in place of
	// [BatchLockTimeout].
	LockTimeout time.Duration
	// LockWaited is how long a Prepare has waited at the leader for the lock on the row that its [RowNamer] has
	// named. It counts towards the lock timeout of the first statement.
	LockWaited time.Duration
	// Retried is set for the first Commit or Abort after an operator has asked
	// for a retry, unless a restore may have lost a part of the journal.
	Retried bool
	// MayRerun is set for Abort if the same work may follow in another
	// transaction (see [txn.Transaction.WorkMayRerun]).
	MayRerun bool
	// Undecided is set for [CommitChecker.CheckCommits] if the log has no decision
	// for the branch. It may never have committed, so its absence shows no loss.
	Undecided bool
	// Legacy is set if the branch is not of mode txn.Prepared and began under
	// a release before 0.4.0, which may have sent its
	// requests or may repeat them, so they must be the same in both releases.
	Legacy bool
	// KeepFence asks a [MarkerReader] to check Epoch, but to store neither it nor
	// Horizon. It is set when a cluster finishes a branch although another copy
	// of it may still be running. It is never set for Prepare.
	KeepFence bool

	// Traceparent identifies the coordinator's span for the call, in W3C Trace
	// Context format. It is empty if there is no span.
	Traceparent string
	// Tracestate is the client's W3C tracestate, if it sent one with its span.
	Tracestate string
}

// Name returns the name of the branch for use in logs and errors.
func (b Branch) Name() string { return fmt.Sprintf("%s/%d", b.TxID, b.Number) }

// Vote is a participant's definite answer to Prepare.
type Vote struct {
	Kind   txn.Vote // never VoteNone
	Reason string   // explains a no vote; truncated to txn.MaxReasonDetail bytes
	// Retry reports that a no vote was caused by a lock or a conflict, so the
	// same work may succeed in a new transaction. A no vote without Retry is a
	// permanent failure.
	Retry bool
	// Result is returned to the client after the transaction commits. It holds
	// JSON or arbitrary bytes, up to txn.MaxResult bytes. Until the branch has
	// finished, preparing it again must return the same result.
	Result string
	// Values is a JSON object that the client receives with a no vote. It is
	// left out if it exceeds txn.MaxResult bytes.
	Values string
}

// Yes returns the vote of a branch that is prepared and can commit.
func Yes() Vote { return Vote{Kind: txn.VoteCommit} }

// ReadOnly returns the vote of a branch that needs neither a commit nor an
// abort.
func ReadOnly() Vote { return Vote{Kind: txn.VoteReadOnly} }

// With returns a copy of a yes vote or read-only vote with the given result. If
// the result is too large, With returns a no vote that says so. A branch that
// is already prepared is then rolled back by the Abort that follows every no
// vote.
func (v Vote) With(result string) Vote {
	if len(result) > txn.MaxResult {
		return No("the result is %d bytes; the limit is %d", len(result), txn.MaxResult)
	}
	v.Result = result
	return v
}

// No returns the vote of a branch that was refused and left no changes. The
// reason is formatted as by [fmt.Sprintf].
func No(format string, args ...any) Vote {
	return Vote{Kind: txn.VoteAbort, Reason: fmt.Sprintf(format, args...)}
}

// Conflict is like [No], but sets [Vote.Retry].
func Conflict(format string, args ...any) Vote {
	v := No(format, args...)
	v.Retry = true
	return v
}

// Participant is a resource that can prepare, commit and abort branches. Its
// methods must be safe for concurrent use and must return promptly when their
// context is done.
type Participant interface {
	// Prepare stages the branch's changes durably and in isolation, and returns
	// a vote.
	//
	// A vote with a nil error is binding. After a yes vote, the branch must
	// survive any crash and wait indefinitely for the decision (rule R7).
	// A no vote guarantees that no changes were kept and that none will be.
	//
	// An error is ambiguous: the branch may be prepared, or may become prepared
	// later. The coordinator counts an error as a no vote, and the Abort that
	// follows fences the branch.
	//
	// Preparing the same branch again returns the same vote and has no further
	// effect. Once a branch has been aborted, Prepare always votes no, even if
	// the Abort arrived first (rule R8).
	Prepare(ctx context.Context, b Branch) (Vote, error)

	// Commit makes the changes of a prepared branch visible. It returns nil if
	// the branch is durably committed, by this call or an earlier one. A
	// [*Heuristic] error is final; the coordinator retries any other error
	// indefinitely.
	//
	// If the branch is not prepared, Commit succeeds only if there is durable
	// proof that it was already committed. Otherwise it reports
	// txn.HeuristicAbort (rule R9).
	Commit(ctx context.Context, b Branch) error

	// Abort rolls the branch back. If the branch is unknown, Abort records it
	// so that a late Prepare is refused (rule R8). Errors have the same meaning
	// as for Commit.
	Abort(ctx context.Context, b Branch) error

	// Recover returns the cluster's branches that are prepared and have been
	// neither committed nor aborted. Only TxID and Number need to be set.
	Recover(ctx context.Context, cluster string) ([]Branch, error)

	// Recovers reports whether Recover is known to list every prepared branch.
	// Only then may the coordinator call Prepare before it has replicated the
	// transaction's staging record (rule R4). Recovers must not block.
	Recovers() bool

	// Close releases the participant's resources. It is called when no other
	// call is in progress, and no call follows it.
	Close() error
}

// Starter is implemented by participants that send calls in batches, so that a
// call in progress does not need its own goroutine. The coordinator uses Start
// when it can, and otherwise falls back to the methods of [Participant].
type Starter interface {
	// Start begins a call without blocking. It returns false if the call cannot
	// be started at this time, in which case nothing was sent. Otherwise the
	// listener is called exactly once when the call ends, unless
	// [Started.Cancel] prevents it.
	Start(c Call, to Listener) (Started, bool)
}

// Listener receives the outcome of a call begun by [Starter.Start].
type Listener interface {
	// Ended receives what Prepare, Commit or Abort would have returned, or
	// [ErrNotStarted]. It runs on one of the participant's goroutines and must
	// not block. It is never called from within Start.
	Ended(Vote, error)
}

// Call describes a call for [Starter.Start].
type Call struct {
	Kind txn.WorkKind // PrepareBranch, CommitBranch or AbortBranch
	Branch
	// Deadline is the time at which the caller stops waiting. The caller is
	// responsible for canceling the call.
	Deadline time.Time
}

// Started is a call in progress.
type Started interface {
	// Cancel abandons the call. As with a canceled context, the call may still
	// take effect. Cancel returns true if the listener will not be called, and
	// false if it has been or is about to be. It does not block.
	Cancel() bool
}

// ErrNotStarted reports that Start accepted a call but never sent it.
var ErrNotStarted = errors.New("the call was not sent")

// Status is the state of a branch, as far as the resource can prove it.
type Status uint8

// The possible states of a branch.
const (
	StatusUnknown      Status = iota // the resource has no record of it
	StatusPrepared                   // waiting for the decision
	StatusCommitted                  // durable proof of a commit
	StatusAborted                    // durable proof of an abort
	StatusPossiblyLost               // committed, but perhaps erased since; only the coordinator sets it
)

var statusNames = [...]string{"unknown", "prepared", "committed", "aborted", "possibly lost"}

func (s Status) String() string {
	if int(s) < len(statusNames) {
		return statusNames[s]
	}
	return fmt.Sprintf("invalid(%d)", s)
}

// StatusReporter is implemented by participants that can prove the outcome of a
// branch.
type StatusReporter interface {
	Status(ctx context.Context, b Branch) (Status, error)
}

// ErrStaleEpoch is returned for a call whose epoch is lower than one that the
// participant has already seen. It means that the cluster has a newer leader.
var ErrStaleEpoch = errors.New("the caller's epoch is stale")

// Heuristic is the error for a branch whose outcome contradicts the decision or
// cannot be determined. XA calls this a heuristic outcome. decree reports it as
// damage and does not retry the call (rule R9).
type Heuristic struct {
	Receipt txn.Receipt // HeuristicCommit, HeuristicAbort or HeuristicHazard
	Detail  string      // a human-readable description of the evidence
}

func (h *Heuristic) Error() string { return fmt.Sprintf("%s: %s", h.Receipt, h.Detail) }
