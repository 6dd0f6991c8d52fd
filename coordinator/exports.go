package coordinator

import (
	"github.com/decree-tx/decree/coordinator/internal/fitness"
	"github.com/decree-tx/decree/coordinator/internal/leader"
	"github.com/decree-tx/decree/coordinator/internal/templates"
	"github.com/decree-tx/decree/fsm/txn"
)

// This file gives callers the types and errors that belong to internal packages, where they are documented.

// From package leader.
type (
	View      = leader.View
	BusyError = leader.BusyError
	Damage    = leader.Damage
	BranchID  = txn.BranchID
)

// From package templates.
type (
	Template = templates.Template
)

// From package fitness.
type (
	Finding = fitness.Finding
)

// The errors that any call may return.
var (
	ErrNotLeader          = leader.ErrNotLeader
	ErrOutcomeUnknown     = leader.ErrOutcomeUnknown
	ErrInvalid            = leader.ErrInvalid
	ErrUnknownParticipant = leader.ErrUnknownParticipant
	ErrTooLarge           = leader.ErrTooLarge
	ErrTemplateStale      = templates.ErrStale
)

// The limits on requests.
const (
	MaxBulk = leader.MaxBulk
)

// MayWait reports whether an error of SubmitAsync is one that Submit would first wait for.
func MayWait(err error) bool { return leader.MayWait(err) }
