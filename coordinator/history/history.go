// Package history is the former name of package linearizability.
//
// Deprecated: Import github.com/decree-tx/decree/coordinator/linearizability.
package history

import "github.com/decree-tx/decree/coordinator/linearizability"

// Aliases of the types in package linearizability.
type (
	Kind      = linearizability.Kind
	Answer    = linearizability.Answer
	Op        = linearizability.Op
	Recorder  = linearizability.Recorder
	Violation = linearizability.Violation
)

// Aliases of its constants.
const (
	Run       = linearizability.Run
	Abort     = linearizability.Abort
	Inquire   = linearizability.Inquire
	Observe   = linearizability.Observe
	Committed = linearizability.Committed
	Aborted   = linearizability.Aborted
	Undecided = linearizability.Undecided
	Unknown   = linearizability.Unknown
)

// NewRecorder calls [linearizability.NewRecorder].
func NewRecorder() *Recorder { return linearizability.NewRecorder() }

// Judge calls [linearizability.Check].
func Judge(ops []Op) []Violation { return linearizability.Check(ops) }

// Save calls [linearizability.Save].
func Save(dir, replay string, ops []Op, found []Violation) error {
	return linearizability.Save(dir, replay, ops, found)
}
