// Package meter defines the metrics that a leader reports, and judges from its latest transactions whether a
// participant is failing.
package meter

import (
	"time"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
)

// Meter receives a leader's metrics. Decided, Delivered and Called are called for every transaction and with
// locks held, so they must not block and should not allocate.
type Meter interface {
	// Decided is called for each transaction whose decision is applied under this leader.
	Decided(Decided)
	// Delivered is called once every branch has acknowledged the decision. took is the time since the
	// decision was applied, or since this leader took the transaction over.
	Delivered(id txn.TxID, took time.Duration)
	// Refused is called for each new transaction that was not admitted.
	Refused(error)
	// Participant returns the meter of one participant, and is called once for each participant in a term. It
	// must return the same meter for the same name until Unregistered is called with that name.
	Participant(name string) Participant
	Unregistered(name string)
}

// Participant counts the calls to one participant.
type Participant interface {
	// Called is called after each call to the participant. The duration of a prepare includes any time that
	// it had to wait for its staging.
	Called(kind txn.WorkKind, result CallResult, took time.Duration)
}

// Decided describes a transaction whose decision was just applied.
type Decided struct {
	TxID     txn.TxID
	Decision txn.Decision
	Reason   txn.ReasonCode // of an abort
	// Preparing is the time until the decision was proposed, and Deciding the time from then until it was
	// applied. Preparing starts when the transaction is admitted, sealed if it is interactive, or taken over
	// by this leader. It is zero if an interactive transaction is aborted before it is sealed.
	Preparing, Deciding time.Duration
	// InOrder means that the prepares were sequential: one waited until another branch had voted. LockWait
	// means that a participant reported a prepare waiting for a lock, and Deadlock that the transaction was
	// aborted as a deadlock victim.
	InOrder, LockWait, Deadlock bool
	// Tombstone marks the abort of a txid that was never staged (R6).
	Tombstone bool
	// Batched means that the transaction committed in a batch. The batch itself is not reported.
	Batched bool
}

// CallResult is how one call to a participant ended.
type CallResult uint8

// The results. The first three are votes.
const (
	CallYes       CallResult = iota
	CallReadOnly             // a vote, with nothing to do in phase two
	CallNo                   // a no vote
	CallDone                 // a delivery was acknowledged
	CallHeuristic            // the branch had ended against the decision
	CallFailed               // an error; a failed prepare counts as a no vote, and a failed delivery is retried
	CallGivenUp              // a prepare that was canceled because its vote no longer mattered
	CallResults              // the number of results
)

var callResultNames = [CallResults]string{"yes", "read-only", "no", "done", "heuristic", "failed", "given-up"}

func (r CallResult) String() string { return callResultNames[r] }

// Answers reports whether r is a possible result for a kind of call.
func (r CallResult) Answers(kind txn.WorkKind) bool {
	switch r {
	case CallYes, CallReadOnly, CallNo, CallGivenUp:
		return kind == txn.PrepareBranch
	case CallDone, CallHeuristic:
		return kind != txn.PrepareBranch
	default:
		return true
	}
}

// PrepareResult classifies the result of a prepare.
func PrepareResult(v participants.Vote, err error) CallResult {
	switch {
	case err != nil:
		return CallFailed
	case v.Kind == txn.VoteCommit:
		return CallYes
	case v.Kind == txn.VoteReadOnly:
		return CallReadOnly
	default:
		return CallNo
	}
}

// Nop is the default Meter, which counts nothing.
type Nop struct{}

func (Nop) Decided(Decided)                                {}
func (Nop) Delivered(txn.TxID, time.Duration)              {}
func (Nop) Refused(error)                                  {}
func (Nop) Unregistered(string)                            {}
func (Nop) Participant(string) Participant                 { return Nop{} }
func (Nop) Called(txn.WorkKind, CallResult, time.Duration) {}
