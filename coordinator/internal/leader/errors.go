package leader

import (
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
)

// The errors that any call to the leader may return.
var (
	// ErrNotLeader means that nothing was written. Send the request to the leader.
	ErrNotLeader = errors.New("this node is not the leader")
	// ErrOutcomeUnknown means that the request may or may not have taken effect (R5). Retry it with the same
	// txid.
	ErrOutcomeUnknown = errors.New("the outcome is unknown")
	// ErrInvalid means that the request is malformed.
	ErrInvalid = errors.New("invalid request")
	// ErrUnknownParticipant means that a branch names a participant that is not registered.
	ErrUnknownParticipant = errors.New("unknown participant")
	// ErrTooLarge means that a payload or a transaction exceeds its size limit.
	ErrTooLarge = errors.New("too large")
)

// BusyError rejects a request that would exceed a resource limit (R14). Nothing was written.
type BusyError struct {
	What       string        // the limit that was reached
	RetryAfter time.Duration // when to try again
	// Participant is set if that participant or its server is overloaded. A block then rolls back
	// instead of retrying while it holds locks.
	Participant string
}

func (e *BusyError) Error() string {
	return fmt.Sprintf("%s: try again in %s", e.What, e.RetryAfter)
}

// PausedError is the BusyError for new work at a paused participant.
type PausedError struct{ Cause txn.PausedError }

// Busy returns the error as a client sees it.
func (e PausedError) Busy() *BusyError {
	return &BusyError{What: e.Cause.Error(), RetryAfter: time.Second, Participant: string(e.Cause)}
}

func (e PausedError) Error() string   { return e.Busy().Error() }
func (e PausedError) Unwrap() []error { return []error{e.Busy(), e.Cause} }

// DamageIn returns the damage that a delivery's error reports, or nil.
func DamageIn(err error) *participants.Heuristic {
	damage, _ := errors.AsType[*participants.Heuristic](err)
	return damage
}

// TruncateDetail shortens external text that will be replicated. It drops invalid UTF-8, such as a character
// that was cut in half, because the wire format rejects it.
func TruncateDetail(s string) string {
	return strings.ToValidUTF8(s[:min(len(s), txn.MaxReasonDetail)], "")
}

// ErrBatchFirst rejects an operator's action on a transaction whose changes may be in an unsettled batch.
var ErrBatchFirst = errors.New("a batch must be settled first")
