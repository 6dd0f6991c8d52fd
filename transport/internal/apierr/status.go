// Package apierr is the only place that maps errors to gRPC codes.
//
// Status converts an error to a status. Its ErrorInfo has the domain "decree", a stable reason, and
// the txid in the metadata. Clients should branch on the reason. The code is for generic clients:
//
//	INVALID_ARGUMENT     the request is invalid in any state
//	NOT_FOUND            it names something that does not exist
//	ALREADY_EXISTS       it would recreate something with different content
//	OUT_OF_RANGE         its txid is older than the horizon or too far in the future
//	FAILED_PRECONDITION  the current state forbids it; a retry does not help
//	RESOURCE_EXHAUSTED   a limit was reached; RetryInfo says when to retry
//	UNAVAILABLE          it definitely had no effect; RetryInfo says when to retry
//	DEADLINE_EXCEEDED    it timed out before the outcome was known
//	ABORTED              a stream was interrupted, or another attempt holds the key; retry
//	UNAUTHENTICATED      the caller could not be identified
//	PERMISSION_DENIED    the caller may not make this request
//
// OUTCOME_UNKNOWN uses DEADLINE_EXCEEDED because generic clients retry UNAVAILABLE, and a retry
// without a txid would run the transaction again.
//
// KEY_REUSED describes the request that first used the key in the metadata first_txid and
// first_outcome (committed, aborted or undecided), if the caller may see that request.
//
// READ_UNAVAILABLE and READ_REJECTED have the metadata participant, if one is the cause.
//
// Conversely, ClassifyAttempt takes a local error or another node's status, and determines
// whether the attempt may have run. It never takes an ambiguous error for a definite one (R5).
package apierr

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"time"

	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/protoadapt"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/decree-tx/decree/cluster"
	"github.com/decree-tx/decree/coordinator"
	"github.com/decree-tx/decree/fsm"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/internal/apijson"
	"github.com/decree-tx/decree/transport/internal/grpcerr"
)

// The reasons. transport/client has a sentinel for each.
const (
	ReasonInvalidRequest     = "INVALID_REQUEST"
	ReasonInvalidTimeout     = "INVALID_TIMEOUT"
	ReasonMalformedTxID      = "MALFORMED_TXID"
	ReasonExpired            = "TXID_EXPIRED"
	ReasonFuture             = "TXID_FUTURE"
	ReasonOtherGroup         = "TXID_OTHER_GROUP"
	ReasonGroupStays         = "GROUP_STAYS"
	ReasonTooLateForGroup    = "GROUP_TOO_LATE"
	ReasonLost               = "TXID_LOST"
	ReasonNotLost            = "TXID_NOT_LOST"
	ReasonReused             = "TXID_REUSED"
	ReasonKeyReused          = "KEY_REUSED"
	ReasonKeyInProgress      = "KEY_IN_PROGRESS"
	ReasonKeysLost           = "KEYS_LOST"
	ReasonEmpty              = "EMPTY_TRANSACTION"
	ReasonTooManyBranches    = "TOO_MANY_BRANCHES"
	ReasonDuplicateBranch    = "DUPLICATE_BRANCH"
	ReasonNoSuchBranch       = "NO_SUCH_BRANCH"
	ReasonTooLarge           = "PAYLOAD_TOO_LARGE"
	ReasonTemplateStale      = "TEMPLATE_STALE"
	ReasonSealed             = "SEALED"
	ReasonAborted            = "TRANSACTION_ABORTED"
	ReasonCommitted          = "TRANSACTION_COMMITTED"
	ReasonUndecided          = "NOT_DECIDED"
	ReasonResolved           = "BRANCH_RESOLVED"
	ReasonBatchFirst         = "BATCH_FIRST"
	ReasonSettled            = "BRANCH_SETTLED"
	ReasonChanged            = "BRANCH_CHANGED"
	ReasonNotFound           = "NOT_FOUND"
	ReasonUnknownParticipant = "UNKNOWN_PARTICIPANT"
	ReasonParticipantInUse   = "PARTICIPANT_IN_USE"
	ReasonParticipantUnfit   = "PARTICIPANT_UNFIT"
	ReasonUnknownDriver      = "UNKNOWN_DRIVER"
	ReasonUnknownNode        = "UNKNOWN_NODE"
	ReasonAlreadyMember      = "ALREADY_MEMBER"
	ReasonNodeRefused        = "NODE_REFUSED"
	ReasonNodeTooOld         = "NODE_TOO_OLD"
	ReasonLevel              = "CLUSTER_LEVEL"
	ReasonNodeUnreachable    = "NODE_UNREACHABLE"
	ReasonLastVoter          = "LAST_VOTER"
	ReasonNoMajority         = "NO_MAJORITY"
	ReasonReadUnavailable    = "READ_UNAVAILABLE"
	ReasonReadRejected       = "READ_REJECTED"
	ReasonWatchLagged        = "WATCH_LAGGED"
	ReasonNotLeader          = "NOT_LEADER"
	ReasonBusy               = "BUSY"
	ReasonShuttingDown       = "SHUTTING_DOWN"
	ReasonOutcomeUnknown     = "OUTCOME_UNKNOWN"
	ReasonCanceled           = "CANCELED"
	ReasonInternal           = "INTERNAL"
	ReasonUnauthenticated    = "UNAUTHENTICATED"
	ReasonDenied             = "PERMISSION_DENIED"
	ReasonUnreachable        = "UNREACHABLE" // internal: there was no connection, so nothing was sent
)

// These are the keys in the metadata of an ErrorInfo.
const (
	MetadataTxID         = "txid"
	MetadataParticipant  = "participant"
	MetadataFirstTxID    = "first_txid"
	MetadataFirstOutcome = "first_outcome"
	MetadataValues       = "values"
)

const (
	errorDomain = "decree"
	maxMessage  = 2048 // in bytes; errors from participants can be long
	retryLeader = 200 * time.Millisecond
)

// refusal maps an error to its code and reason.
type refusal struct {
	err    error
	code   codes.Code
	reason string
}

// refusals is searched in order, so an error that wraps two entries gets the more specific one.
var refusals = [...]refusal{
	{txn.ErrMalformedTxID, codes.InvalidArgument, ReasonMalformedTxID},
	{txn.ErrOtherGroup, codes.FailedPrecondition, ReasonOtherGroup},
	{txn.ErrExpired, codes.OutOfRange, ReasonExpired},
	{txn.ErrFuture, codes.OutOfRange, ReasonFuture},
	{txn.ErrLost, codes.FailedPrecondition, ReasonLost},
	{txn.ErrNotLost, codes.FailedPrecondition, ReasonNotLost},
	{txn.ErrContentMismatch, codes.AlreadyExists, ReasonReused},
	{txn.ErrKeyReused, codes.AlreadyExists, ReasonKeyReused},
	{coordinator.ErrKeyInProgress, codes.Aborted, ReasonKeyInProgress},
	{txn.ErrKeysLost, codes.FailedPrecondition, ReasonKeysLost},
	{txn.ErrKeyOutcomeLost, codes.FailedPrecondition, ReasonKeysLost},
	{txn.ErrKeyHeld, codes.DeadlineExceeded, ReasonOutcomeUnknown}, // Another run holds the key, and its outcome is not known yet.
	{txn.ErrEmpty, codes.InvalidArgument, ReasonEmpty},
	{txn.ErrTooManyBranches, codes.InvalidArgument, ReasonTooManyBranches},
	{txn.ErrDuplicateBranch, codes.AlreadyExists, ReasonDuplicateBranch},
	{txn.ErrNoSuchBranch, codes.InvalidArgument, ReasonNoSuchBranch},
	{txn.ErrUndecided, codes.FailedPrecondition, ReasonUndecided},
	{txn.ErrResolved, codes.FailedPrecondition, ReasonResolved},
	{txn.ErrSettled, codes.FailedPrecondition, ReasonSettled},
	{coordinator.ErrBatchFirst, codes.FailedPrecondition, ReasonBatchFirst},
	{coordinator.ErrChanged, codes.FailedPrecondition, ReasonChanged},
	{txn.ErrVotedTwice, codes.InvalidArgument, ReasonInvalidRequest},
	{coordinator.ErrTemplateStale, codes.FailedPrecondition, ReasonTemplateStale},
	{txn.ErrSealed, codes.FailedPrecondition, ReasonSealed},
	{txn.ErrUnknown, codes.NotFound, ReasonNotFound},
	{coordinator.ErrNotTheirs, codes.NotFound, ReasonNotFound},
	{coordinator.ErrTooLarge, codes.InvalidArgument, ReasonTooLarge},
	{coordinator.ErrAborted, codes.FailedPrecondition, ReasonAborted},
	{coordinator.ErrCommitted, codes.FailedPrecondition, ReasonCommitted},
	{coordinator.ErrUnknownParticipant, codes.NotFound, ReasonUnknownParticipant},
	{fsm.ErrUnknownParticipant, codes.NotFound, ReasonUnknownParticipant},
	{fsm.ErrParticipantInUse, codes.FailedPrecondition, ReasonParticipantInUse},
	{coordinator.ErrNotDrained, codes.FailedPrecondition, ReasonParticipantInUse},
	{fsm.ErrGroupStays, codes.FailedPrecondition, ReasonGroupStays},
	{fsm.ErrTooLateForGroup, codes.FailedPrecondition, ReasonTooLateForGroup},
	{fsm.ErrNoCluster, codes.FailedPrecondition, ReasonInvalidRequest},
	{fsm.ErrTooManyParticipants, codes.FailedPrecondition, ReasonInvalidRequest},
	{fsm.ErrLagged, codes.Aborted, ReasonWatchLagged},
	{coordinator.ErrUnsafeDismissal, codes.FailedPrecondition, ReasonParticipantUnfit},
	{coordinator.ErrUnverified, codes.FailedPrecondition, ReasonParticipantUnfit},
	{coordinator.ErrServerRefused, codes.FailedPrecondition, ReasonParticipantUnfit},
	{participants.ErrUnfit, codes.FailedPrecondition, ReasonParticipantUnfit},
	{participants.ErrUnknownDriver, codes.InvalidArgument, ReasonUnknownDriver},
	{cluster.ErrAlreadyMember, codes.AlreadyExists, ReasonAlreadyMember},
	{cluster.ErrUnknownNode, codes.NotFound, ReasonUnknownNode},
	{cluster.ErrLastVoter, codes.FailedPrecondition, ReasonLastVoter},
	{cluster.ErrNoMajority, codes.FailedPrecondition, ReasonNoMajority},
	{cluster.ErrNotEmpty, codes.FailedPrecondition, ReasonNodeRefused},
	{cluster.ErrEmptyDisk, codes.FailedPrecondition, ReasonNodeRefused},
	{cluster.ErrWrongNode, codes.FailedPrecondition, ReasonNodeRefused},
	{cluster.ErrTooOld, codes.FailedPrecondition, ReasonNodeTooOld},
	{fsm.ErrLevel, codes.FailedPrecondition, ReasonLevel},
	{cluster.ErrUnreachable, codes.FailedPrecondition, ReasonNodeUnreachable},
	{fsm.ErrInvalidEntry, codes.InvalidArgument, ReasonInvalidRequest},
	{cluster.ErrInvalidPeer, codes.InvalidArgument, ReasonInvalidRequest},
	{coordinator.ErrInvalid, codes.InvalidArgument, ReasonInvalidRequest},

	{ErrUnauthenticated, codes.Unauthenticated, ReasonUnauthenticated},
	{ErrDenied, codes.PermissionDenied, ReasonDenied},

	{ErrStopping, codes.Unavailable, ReasonShuttingDown},
	{ErrUnreachable, codes.Unavailable, ReasonUnreachable},
	{coordinator.ErrOutcomeUnknown, codes.DeadlineExceeded, ReasonOutcomeUnknown},
	{cluster.ErrUnknown, codes.DeadlineExceeded, ReasonOutcomeUnknown},
	// The proposal was rejected by a newer epoch. The new leader continues the transaction, so the
	// call's outcome is unknown.
	{txn.ErrStaleEpoch, codes.DeadlineExceeded, ReasonOutcomeUnknown},
	{coordinator.ErrNotLeader, codes.Unavailable, ReasonNotLeader},
	{cluster.ErrNotLeader, codes.Unavailable, ReasonNotLeader},
	{context.DeadlineExceeded, codes.DeadlineExceeded, ReasonOutcomeUnknown},
	{context.Canceled, codes.Canceled, ReasonCanceled},
}

// These are the errors that the API adds to those of the packages below it.
var (
	ErrUnauthenticated = errors.New("authentication failed")
	ErrDenied          = errors.New("permission denied")
	ErrStopping        = errors.New("this node is shutting down")
	// ErrUnreachable is definite: nothing was sent to the leader.
	ErrUnreachable = errors.New("the leader is unreachable")
)

// WithMetadata returns an error like err, whose status has one more entry in the metadata of its ErrorInfo.
func WithMetadata(err error, key, value string) error { return metadataError{err, key, value} }

type metadataError struct {
	error
	key, value string
}

func (e metadataError) Unwrap() error { return e.error }

// Status converts err to the status that the client receives. A status from another node is
// returned unchanged, because that node had the original error.
func Status(err error, txid string) error {
	if err == nil {
		return nil
	}
	if st, ok := status.FromError(err); ok {
		if _, made := InfoOf(st); made {
			return st.Err()
		}
	}
	code, reason := classify(err)
	return detailed(code, reason, err, txid).Err()
}

// classify returns the code and reason for an error.
func classify(err error) (codes.Code, string) {
	var invalid Invalid
	var busy *coordinator.BusyError
	var read *coordinator.ReadError
	switch {
	case errors.As(err, &read) && read.Retry:
		return codes.Unavailable, ReasonReadUnavailable
	case read != nil:
		return codes.FailedPrecondition, ReasonReadRejected
	case errors.As(err, &invalid):
		return codes.InvalidArgument, invalid[0].reason
	case errors.As(err, &busy), errors.Is(err, fsm.ErrTooManyWatches), errors.Is(err, fsm.ErrRegisteredAnew):
		return codes.ResourceExhausted, ReasonBusy
	}
	for _, r := range refusals {
		if errors.Is(err, r.err) {
			return r.code, r.reason
		}
	}
	if st, ok := status.FromError(err); ok { // gRPC failed while forwarding to the leader.
		return st.Code(), ReasonInternal
	}
	return codes.Internal, ReasonInternal
}

func detailed(code codes.Code, reason string, err error, txid string) *status.Status {
	info := &errdetails.ErrorInfo{Domain: errorDomain, Reason: reason, Metadata: map[string]string{}}
	if txid != "" {
		info.Metadata[MetadataTxID] = strings.ToValidUTF8(txid, "�")
	}
	if first, ok := errors.AsType[*coordinator.KeyReusedError](err); ok {
		info.Metadata[MetadataFirstTxID] = first.TxID.String()
		info.Metadata[MetadataFirstOutcome] = apijson.OutcomeWord(decreev1.Outcome(first.Decision))
	}
	// Only hashes link this run to the key, so txid is not set to it. A consumer needs the outcome to move on.
	if run, ok := errors.AsType[txn.ForgottenRunError](err); ok {
		info.Metadata[MetadataFirstTxID] = run.ID.String()
		if run.Committed {
			info.Metadata[MetadataFirstOutcome] = apijson.OutcomeWord(decreev1.Outcome_OUTCOME_COMMITTED)
		}
	}
	if read, ok := errors.AsType[*coordinator.ReadError](err); ok && read.Participant != "" {
		info.Metadata[MetadataParticipant] = read.Participant
	}
	if busy, ok := errors.AsType[*coordinator.BusyError](err); ok && busy.Participant != "" {
		info.Metadata[MetadataParticipant] = busy.Participant
	}
	if _, ok := errors.AsType[coordinator.TransientError](err); ok {
		info.Metadata[metadataTransient] = "true"
	}
	if extra, ok := errors.AsType[metadataError](err); ok {
		info.Metadata[extra.key] = extra.value
	}
	// With the cluster's group, a client that generates its own txids can generate one that belongs to it.
	if elsewhere, ok := errors.AsType[*txn.GroupError](err); ok {
		info.Metadata["group"], info.Metadata["groups"] = strconv.Itoa(elsewhere.Asked.Number), strconv.Itoa(elsewhere.Asked.Of)
	}
	details := []protoadapt.MessageV1{protoadapt.MessageV1Of(info)}
	if wait := retryAfter(reason, err); wait > 0 {
		details = append(details, protoadapt.MessageV1Of(&errdetails.RetryInfo{RetryDelay: durationpb.New(wait)}))
	}
	var invalid Invalid
	if errors.As(err, &invalid) {
		details = append(details, protoadapt.MessageV1Of(badRequest(invalid)))
	}
	st := status.New(code, Message(err))
	with, derr := st.WithDetails(details...)
	if derr != nil { // the details above always marshal
		return status.New(codes.Internal, fmt.Sprintf("%v (cannot encode the error details: %v)", err, derr))
	}
	return with
}

func badRequest(invalid Invalid) *errdetails.BadRequest {
	out := &errdetails.BadRequest{}
	for _, v := range invalid {
		out.FieldViolations = append(out.FieldViolations, &errdetails.BadRequest_FieldViolation{
			Field: v.field, Description: strings.ToValidUTF8(v.text, "�"), Reason: v.reason,
		})
	}
	return out
}

// retryAfter returns how long to wait before a retry, or 0 if retrying does not help.
func retryAfter(reason string, err error) time.Duration {
	var busy *coordinator.BusyError
	switch {
	case errors.As(err, &busy):
		return busy.RetryAfter
	case reason == ReasonBusy, reason == ReasonKeyInProgress:
		return time.Second
	case reason == ReasonNotLeader, reason == ReasonUnreachable, reason == ReasonShuttingDown, reason == ReasonReadUnavailable:
		return retryLeader
	}
	return 0
}

// Message returns an error's text, truncated and as valid UTF-8.
func Message(err error) string {
	text := err.Error()
	if st, ok := status.FromError(err); ok {
		text = st.Message()
	}
	return Clean(text)
}

// Clean truncates text for a response and replaces invalid UTF-8.
func Clean(text string) string {
	if len(text) > maxMessage {
		text = text[:maxMessage] + "..."
	}
	return strings.ToValidUTF8(text, "�")
}

// InfoOf reads the ErrorInfo that decree put into a status.
func InfoOf(st *status.Status) (*errdetails.ErrorInfo, bool) {
	for _, d := range st.Details() {
		if info, ok := d.(*errdetails.ErrorInfo); ok && info.GetDomain() == errorDomain {
			return info, true
		}
	}
	return nil, false
}

// ReasonOf returns the reason of a local error or of another node's status.
func ReasonOf(err error) string {
	if st, ok := status.FromError(err); ok {
		if info, ok := InfoOf(st); ok {
			return info.GetReason()
		}
	}
	_, reason := classify(err)
	return reason
}

// metadataTransient is set on a TRANSACTION_ABORTED whose cause may pass, such as a timeout.
const metadataTransient = "transient"

// IsFinalAbort reports whether a local error or another node's status says that the transaction was aborted for a reason
// that a retry would not change, such as a declined card.
func IsFinalAbort(err error) bool {
	info, _ := InfoOf(status.Convert(Status(err, "")))
	return info.GetReason() == ReasonAborted && info.GetMetadata()[metadataTransient] == ""
}

// AttemptResult classifies a failed attempt by whether it may have taken effect.
type AttemptResult uint8

const (
	Answered   AttemptResult = iota // a definite error, which is returned to the client
	NotRun                          // the attempt had no effect and can be retried
	MayHaveRun                      // the outcome is unknown
)

// ClassifyAttempt classifies an attempt's error and returns the minimum delay before a retry. Only a busy
// node asks for a delay. After NOT_LEADER, the call is retried as soon as there may be a new
// leader.
func ClassifyAttempt(err error) (AttemptResult, time.Duration) {
	st, remote := status.FromError(err)
	if remote {
		if _, ours := InfoOf(st); !ours { // The status comes from gRPC or a proxy.
			if grpcerr.IsUnknownMethod(st) {
				return Answered, 0
			}
			return MayHaveRun, 0
		}
	}
	switch reason := ReasonOf(err); reason {
	case ReasonBusy:
		return NotRun, delayOf(st, err)
	case ReasonNotLeader, ReasonUnreachable:
		return NotRun, 0
	case ReasonOutcomeUnknown, ReasonShuttingDown, ReasonCanceled, ReasonInternal:
		return MayHaveRun, 0 // An unrecognized error proves nothing.
	default:
		return Answered, 0
	}
}

// delayOf returns the retry delay in a status's RetryInfo or in a local BusyError.
func delayOf(st *status.Status, err error) time.Duration {
	for _, d := range st.Details() {
		if r, ok := d.(*errdetails.RetryInfo); ok {
			return r.GetRetryDelay().AsDuration()
		}
	}
	var busy *coordinator.BusyError
	if errors.As(err, &busy) {
		return busy.RetryAfter
	}
	return 0
}
