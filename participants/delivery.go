package participants

import (
	"time"

	"github.com/decree-tx/decree/fsm/txn"
)

// Undeliverable is an error of Commit or Abort that concerns only this branch:
// the participant is up, and other deliveries may succeed. The coordinator
// keeps retrying the delivery without delaying the others.
type Undeliverable struct{ Err error }

func (e *Undeliverable) Error() string { return e.Err.Error() }
func (e *Undeliverable) Unwrap() error { return e.Err }

// InDoubt wraps the error of a Commit or Abort whose request may have taken
// effect. The coordinator then rejects an operator's action that was based on
// the state before this attempt. Err still decides how the delivery is retried.
type InDoubt struct{ Err error }

func (e *InDoubt) Error() string { return e.Err.Error() }
func (e *InDoubt) Unwrap() error { return e.Err }

// Throttled is an error of Commit or Abort with which the participant asks for
// a pause. The coordinator delivers nothing to it until Wait has passed, unless
// it keeps throttling only this delivery.
type Throttled struct {
	Err  error
	Wait time.Duration
}

func (e *Throttled) Error() string { return e.Err.Error() }
func (e *Throttled) Unwrap() error { return e.Err }

// Postponed is an error of Commit or Abort that says that the delivery cannot be
// made until Wait has passed. It counts against neither the delivery nor the
// participant.
type Postponed struct {
	Err  error
	Wait time.Duration
}

func (e *Postponed) Error() string { return e.Err.Error() }
func (e *Postponed) Unwrap() error { return e.Err }

// Resender is implemented by participants that can deliver to a branch again
// after they have reported damage.
type Resender interface {
	// Resend returns the record with which the next Commit or Abort sends its
	// request again, under a new idempotency key if newKey is set. It performs
	// no I/O and does not save the journal.
	Resend(kind txn.WorkKind, b Branch, newKey bool) (record []byte, err error)
}

// Describer is implemented by participants that can show an operator what a
// delivery sends.
type Describer interface {
	// Describe returns the request that Commit or Abort would send for the
	// branch, without secrets. It performs no I/O and does not save the journal.
	Describe(kind txn.WorkKind, b Branch) string
}
