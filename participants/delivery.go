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

// Throttled is an error of Commit or Abort with which the participant asks for
// a pause. The coordinator delivers nothing to it until Wait has passed.
type Throttled struct {
	Err  error
	Wait time.Duration
}

func (e *Throttled) Error() string { return e.Err.Error() }
func (e *Throttled) Unwrap() error { return e.Err }

// Describer is implemented by participants that can show an operator what a
// delivery sends.
type Describer interface {
	// Describe returns the request that Commit or Abort would send for the
	// branch, without secrets. It performs no I/O and does not save the journal.
	Describe(kind txn.WorkKind, b Branch) string
}
