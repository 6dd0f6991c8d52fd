package branch

import (
	"encoding/json"
	"errors"
	"fmt"
)

// A State is the state of a branch in its [Record]. The zero State represents an unknown
// branch. States are stored by name.
type State uint8

// A branch in stateIntent or statePrepared is waiting for the decision. The states after those are
// final.
const (
	stateUnknown  State = iota // there is no record
	stateIntent                // Foreign.Prepare may have run; no vote was given
	statePrepared              // voted yes
	stateReadOnly              // voted read-only
	stateCommitted
	stateAborted // voted no, was aborted, or is a HeuristicAbort
	stateHazard  // the outcome cannot be determined
)

var stateNames = [...]string{"unknown", "intent", "prepared", "read-only", "committed", "aborted", "hazard"}

func (s State) String() string {
	if int(s) < len(stateNames) {
		return stateNames[s]
	}
	return fmt.Sprintf("invalid(%d)", s)
}

// Open reports whether the branch is waiting for its decision. All other states are final.
func (s State) Open() bool { return s == stateIntent || s == statePrepared }

// MarshalText returns the name of the state. Storing names allows new states to be added
// without renumbering the data on disk.
func (s State) MarshalText() ([]byte, error) { return []byte(s.String()), nil }

// UnmarshalText parses the output of MarshalText. It returns an error for anything else,
// such as a state from a newer version.
func (s *State) UnmarshalText(text []byte) error {
	for i, name := range stateNames {
		if name == string(text) && State(i) != stateUnknown {
			*s = State(i)
			return nil
		}
	}
	return fmt.Errorf("unknown branch state %q: written by a newer version", text)
}

// A Record is the stored state of one branch. The zero Record represents an unknown
// branch.
type Record struct {
	State  State  `json:"state"`
	Digest []byte `json:"digest,omitempty"` // the digest of the prepared content
	// Result is the result of a read-only vote, or of a yes vote while the branch is open.
	Result  []byte   `json:"result,omitempty"`
	Payload []byte   `json:"payload,omitempty"` // while the branch is open
	Holds   []string `json:"holds,omitempty"`   // while the branch is open
	Reason  string   `json:"reason,omitempty"`  // the reason for an abort or a hazard
	Retry   bool     `json:"retry,omitempty"`   // whether a no vote was a Conflict
}

func (r Record) marshal() ([]byte, error) { return json.Marshal(r) }

// A Fence holds the highest epoch and horizon received from a cluster. The zero Fence
// means that the cluster has sent no messages.
type Fence struct {
	Epoch   uint64
	Horizon int64 // nanoseconds since the Unix epoch
}

// admit returns the fence raised to the message's epoch and horizon. It rejects a message from an
// older epoch (R8).
func (f Fence) admit(m message) (Fence, error) {
	if m.epoch < f.Epoch {
		return f, fmt.Errorf("%w: got epoch %d, but the latest is %d", errStaleEpoch, m.epoch, f.Epoch)
	}
	return Fence{Epoch: m.epoch, Horizon: max(f.Horizon, m.horizon)}, nil
}

// expired reports whether a txid is older than the retention horizon. The records of such a
// transaction may have been deleted, so it must never start again.
func (f Fence) expired(id txid) bool { return id.time() < f.Horizon }

func unmarshalRecord(raw []byte) (Record, error) {
	var r Record
	if err := json.Unmarshal(raw, &r); err != nil {
		return Record{}, fmt.Errorf("cannot decode a branch record: %w", err)
	}
	return r, nil
}

// ErrClusters is returned when too many different clusters have used a service. The number
// is limited because each cluster's state is kept forever.
var ErrClusters = errors.New("too many clusters have used this service")

// These errors reject a request.
var (
	errStaleEpoch = errors.New("the caller's epoch is stale")
	errFull       = errors.New("too many branches are waiting for a decision")

	errHazard = errors.New("the outcome of the branch is unknown")
	errResult = errors.New("result too large")
	errStuck  = errors.New("the branch is older than the retention horizon and has an unfinished prepare; it must be aborted")
)

// prepare answers a prepare from the stored record. It returns false if the service must be called.
func (r Record) prepare(f Fence, m message) (Vote, bool, error) {
	switch {
	case r.State == stateUnknown && f.expired(m.id):
		return No("the transaction id is older than the retention horizon"), true, nil // An expired txid never runs (R11).
	case r.State == stateUnknown:
		return Vote{}, false, nil
	case r.State == stateAborted && (r.Reason != "" || r.Retry):
		return Vote{kind: voteNo, reason: r.Reason, retry: r.Retry}, true, nil // Repeat the stored no vote.
	case r.State == stateAborted:
		return Conflict("the branch was already aborted"), true, nil // A prepare after its abort is rejected (R8).
	case r.State == stateHazard:
		return Vote{}, true, errHazard
	case string(r.Digest) != string(m.digest):
		return No("the branch is already %s with a different payload", r.State), true, nil // A retry must have the same content (R8).
	case r.State == stateReadOnly:
		return ReadOnly().With(string(r.Result)), true, nil
	case r.State == stateIntent && f.expired(m.id):
		return Vote{}, true, errStuck
	case r.State == stateIntent:
		return Vote{}, false, nil
	default:
		return Yes().With(string(r.Result)), true, nil
	}
}

// record returns the record to store for a vote from the service. failed is the error that the
// service returned with the vote; if it is not nil, the vote is ignored.
func (v Vote) record(function string, m message, failed error) (Record, error) {
	if n := len(v.result); failed == nil && n > maxResult {
		failed = fmt.Errorf("%w: %d bytes exceeds the limit of %d", errResult, n, maxResult)
	}
	if failed != nil {
		return Record{}, &serviceError{function, failed}
	}
	switch v.kind {
	case voteYes:
		return Record{State: statePrepared, Digest: m.digest, Result: []byte(v.result), Payload: m.branch.Payload}, nil
	case voteReadOnly:
		return Record{State: stateReadOnly, Digest: m.digest, Result: []byte(v.result)}, nil
	case voteNo:
		return Record{State: stateAborted, Reason: v.reason, Retry: v.retry}, nil
	default:
		return Record{}, &serviceError{function, errors.New("returned neither a vote nor an error")}
	}
}

// A decision describes how a commit or an abort finishes an open branch.
type decision struct {
	name      string // the name of the service's method
	state     State  // the branch's state if the method returns nil
	against   State  // the branch's state if the method reports the opposite outcome
	tombstone string // the reason to store if the branch is unknown
	// fromRecord answers the call from the stored record: nil if the decision is already applied,
	// or a *Heuristic if it cannot be applied. If known is false, the service must be called.
	fromRecord func(r Record, expired bool) (known bool, answer error)
}

func commitDecision() decision {
	return decision{
		name:       "Commit",
		state:      stateCommitted,
		against:    stateAborted,
		tombstone:  "a commit arrived while the branch was not prepared",
		fromRecord: Record.commit,
	}
}

func abortDecision() decision {
	return decision{
		name:       "Abort",
		state:      stateAborted,
		against:    stateCommitted,
		fromRecord: Record.abort,
	}
}

// commit answers a commit from the stored record. A commit of an unknown branch never succeeds
// (R9).
func (r Record) commit(expired bool) (known bool, answer error) {
	switch {
	case r.State == statePrepared:
		return false, nil
	case r.State == stateCommitted, r.State == stateReadOnly:
		return true, nil
	case r.State == stateAborted:
		return true, HeuristicAbort(r.reasonOr("the branch was already aborted"))
	case r.State == stateHazard:
		return true, HeuristicHazard(r.Reason)
	case r.State == stateIntent:
		return true, HeuristicHazard("the branch has no recorded vote, so the effect of its prepare is unknown")
	case expired:
		return true, HeuristicHazard("the branch is older than the retention horizon, so its record may have been deleted")
	default:
		return true, HeuristicAbort("the branch is not prepared, and there is no record of a commit")
	}
}

// abort answers an abort from the stored record.
func (r Record) abort(bool) (known bool, answer error) {
	switch r.State {
	case statePrepared, stateIntent:
		return false, nil
	case stateCommitted:
		return true, HeuristicCommit(r.reasonOr("the branch was already committed"))
	case stateHazard:
		return true, HeuristicHazard(r.Reason)
	default:
		return true, nil
	}
}

func (r Record) reasonOr(otherwise string) string {
	if r.Reason != "" {
		return r.Reason
	}
	return otherwise
}

// answer answers a commit or an abort from the stored record, if possible. If closing is not nil,
// the caller must store it as a tombstone, so that a prepare still in flight is rejected (R8). This
// applies to an unknown branch, and to a read-only branch that is aborted. An unknown branch older
// than the horizon needs no tombstone, because its prepare is rejected anyway.
func (d decision) answer(r Record, expired bool) (known bool, closing *Record, answer error) {
	known, answer = d.fromRecord(r, expired)
	if r.State == stateUnknown && !expired || r.State == stateReadOnly && d.state == stateAborted {
		closing = &Record{State: stateAborted, Reason: d.tombstone}
	}
	return known, closing, answer
}

// record returns the record to store after the service's method returned answer. It returns an
// error if answer leaves the outcome unknown.
func (d decision) record(was Record, answer error) (Record, error) {
	var h *Heuristic
	switch {
	case answer == nil:
		return Record{State: d.state, Digest: was.Digest}, nil
	case !errors.As(answer, &h):
		return Record{}, &serviceError{d.name, answer}
	case h.outcome != d.against && h.outcome != stateHazard:
		// Do not wrap answer, or callers would find it with errors.As and accept the heuristic.
		return Record{}, &serviceError{d.name, fmt.Errorf("returned a heuristic that does not apply to this call: %v", answer)}
	default:
		return Record{State: h.outcome, Digest: was.Digest, Reason: h.detail}, nil
	}
}

// serviceError is an error from one of the service's methods. It means that the outcome is unknown.
type serviceError struct {
	function string
	err      error
}

func (e *serviceError) Error() string { return fmt.Sprintf("the service's %s: %s", e.function, e.err) }
func (e *serviceError) Unwrap() error { return e.err }
