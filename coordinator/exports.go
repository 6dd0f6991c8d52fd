package coordinator

import (
	"context"

	"github.com/decree-tx/decree/coordinator/internal/commitcheck"
	"github.com/decree-tx/decree/coordinator/internal/commitcheck/rules"
	"github.com/decree-tx/decree/coordinator/internal/fitness"
	"github.com/decree-tx/decree/coordinator/internal/leader"
	"github.com/decree-tx/decree/coordinator/internal/maintenance"
	"github.com/decree-tx/decree/coordinator/internal/reads"
	"github.com/decree-tx/decree/coordinator/internal/reconcile"
	"github.com/decree-tx/decree/coordinator/internal/stuck"
	"github.com/decree-tx/decree/coordinator/internal/templates"
	"github.com/decree-tx/decree/coordinator/internal/xarecovery"
	"github.com/decree-tx/decree/fsm/txn"
)

// This file gives callers the types and errors that belong to internal packages, where they are documented.

// The types of the calls that [Coordinator] gets from its jobs.
type (
	View      = leader.View
	BusyError = leader.BusyError
	Damage    = leader.Damage
	BranchID  = txn.BranchID

	Template = templates.Template

	Finding = fitness.Finding

	DatabaseState = commitcheck.State
	Verification  = rules.Verification
	CommitCheck   = rules.CommitCheck

	ReadResult = reads.Result
	ReadError  = reads.Error

	XAScan    = xarecovery.Scan
	XAWork    = xarecovery.Work
	XAEnding  = xarecovery.Ending
	XAReport  = xarecovery.Report
	XAReceipt = xarecovery.Receipt

	RecoveryState  = reconcile.State
	Unresolved     = reconcile.Unresolved
	Evidence       = reconcile.Evidence
	UnreadDatabase = reconcile.UnreadDatabase

	StuckDelivery   = stuck.Delivery
	StuckQuery      = stuck.Query
	DeliveryRequest = stuck.Request
	DeliveryVersion = stuck.Version

	Inspection         = maintenance.Inspection
	LockingTransaction = maintenance.LockingTransaction
	Resumption         = maintenance.Resumption
)

// The errors of those calls.
var (
	ErrNotLeader          = leader.ErrNotLeader
	ErrOutcomeUnknown     = leader.ErrOutcomeUnknown
	ErrInvalid            = leader.ErrInvalid
	ErrUnknownParticipant = leader.ErrUnknownParticipant
	ErrTooLarge           = leader.ErrTooLarge
	ErrTemplateStale      = templates.ErrStale
	ErrUnverified         = commitcheck.ErrUnverified
	ErrServerRefused      = commitcheck.ErrServerRefused
	ErrBatchFirst         = leader.ErrBatchFirst
	ErrUnsafeDismissal    = reconcile.ErrUnsafeDismissal
	ErrChanged            = stuck.ErrChanged
	ErrNotDrained         = maintenance.ErrNotDrained
)

// The limits on requests, and the values of XAEnding and Resumption.
const (
	MaxBulk              = leader.MaxBulk
	MaxDumpPause         = reads.MaxDumpPause
	DefaultExportTimeout = reads.DefaultExportTimeout
	XACommitted          = xarecovery.Committed
	XARolledBack         = xarecovery.RolledBack
	XAUnknown            = xarecovery.Unknown
	XAMissing            = xarecovery.Missing
	XAFailed             = xarecovery.Failed
	MaxArbitrated        = reconcile.MaxArbitrated
	CheckFirst           = maintenance.CheckFirst
	SkipCheck            = maintenance.SkipCheck
	AcceptContents       = maintenance.AcceptContents
)

// MayWait reports whether an error of SubmitAsync is one that Submit would first wait for.
func MayWait(err error) bool { return leader.MayWait(err) }

// IfUnchanged returns a context with the versions of the deliveries that an operator saw.
func IfUnchanged(ctx context.Context, seen map[BranchID]DeliveryVersion) context.Context {
	return stuck.IfUnchanged(ctx, seen)
}

// ParseDeliveryVersion reads the result of DeliveryVersion.String.
func ParseDeliveryVersion(text string) (v DeliveryVersion, ok bool) { return stuck.ParseVersion(text) }
