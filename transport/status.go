package transport

import (
	"context"
	"errors"
	"fmt"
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
	"github.com/decree-tx/decree/transport/operatortoken"
)

// This file is the only place that maps errors to gRPC codes.
//
// refuse converts an error to a status. Its ErrorInfo has the domain "decree", a stable reason, and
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
// Conversely, classifyAttempt takes a local error or another node's status, and determines
// whether the attempt may have run.
const errorDomain = "decree"

// The reasons. transport/client has a sentinel for each.
const (
	reasonInvalidRequest      = "INVALID_REQUEST"
	reasonInvalidTimeout      = "INVALID_TIMEOUT"
	reasonMalformedTxID       = "MALFORMED_TXID"
	reasonExpired             = "TXID_EXPIRED"
	reasonFuture              = "TXID_FUTURE"
	reasonOtherGroup          = "TXID_OTHER_GROUP"
	reasonGroupStays          = "GROUP_STAYS"
	reasonTooLateForGroup     = "GROUP_TOO_LATE"
	reasonLost                = "TXID_LOST"
	reasonNotLost             = "TXID_NOT_LOST"
	reasonReused              = "TXID_REUSED"
	reasonKeyReused           = "KEY_REUSED"
	reasonKeyInProgress       = "KEY_IN_PROGRESS"
	reasonKeysLost            = "KEYS_LOST"
	reasonEmpty               = "EMPTY_TRANSACTION"
	reasonTooManyBranches     = "TOO_MANY_BRANCHES"
	reasonDuplicateBranch     = "DUPLICATE_BRANCH"
	reasonNoSuchBranch        = "NO_SUCH_BRANCH"
	reasonTooLarge            = "PAYLOAD_TOO_LARGE"
	reasonTemplateStale       = "TEMPLATE_STALE"
	reasonSealed              = "SEALED"
	reasonAborted             = "TRANSACTION_ABORTED"
	reasonCommitted           = "TRANSACTION_COMMITTED"
	reasonUndecided           = "NOT_DECIDED"
	reasonResolved            = "BRANCH_RESOLVED"
	reasonBatchFirst          = "BATCH_FIRST"
	reasonSettled             = "BRANCH_SETTLED"
	reasonChanged             = "BRANCH_CHANGED"
	reasonNotFound            = "NOT_FOUND"
	reasonUnknownParticipant  = "UNKNOWN_PARTICIPANT"
	reasonParticipantInUse    = "PARTICIPANT_IN_USE"
	reasonParticipantUnfit    = "PARTICIPANT_UNFIT"
	reasonUnknownDriver       = "UNKNOWN_DRIVER"
	reasonUnknownNode         = "UNKNOWN_NODE"
	reasonAlreadyMember       = "ALREADY_MEMBER"
	reasonNodeRefused         = "NODE_REFUSED"
	reasonNodeTooOld          = "NODE_TOO_OLD"
	reasonLevel               = "CLUSTER_LEVEL"
	reasonNodeUnreachable     = "NODE_UNREACHABLE"
	reasonLastVoter           = "LAST_VOTER"
	reasonNoMajority          = "NO_MAJORITY"
	reasonReadUnavailable     = "READ_UNAVAILABLE"
	reasonReadRejected        = "READ_REJECTED"
	reasonWatchLagged         = "WATCH_LAGGED"
	reasonNotLeader           = "NOT_LEADER"
	reasonBusy                = "BUSY"
	reasonShuttingDown        = "SHUTTING_DOWN"
	reasonOutcomeUnknown      = "OUTCOME_UNKNOWN"
	reasonCanceled            = "CANCELED"
	reasonInternal            = "INTERNAL"
	reasonUnauthenticated     = "UNAUTHENTICATED"
	reasonDenied              = "PERMISSION_DENIED"
	reasonUnreachable         = "UNREACHABLE" // internal: there was no connection, so nothing was sent
	maxMessage                = 2048          // in bytes; errors from participants can be long
	retryLeader               = 200 * time.Millisecond
	metadataTxID, metadataHop = "txid", "decree-hops"
	metadataParticipant       = "participant"
	metadataFirstTxID         = "first_txid"
	metadataFirstOutcome      = "first_outcome"
	metadataValues            = "values"
)

// refusal maps an error to its code and reason.
type refusal struct {
	err    error
	code   codes.Code
	reason string
}

// refusals is searched in order, so an error that wraps two entries gets the more specific one.
var refusals = [...]refusal{
	{txn.ErrMalformedTxID, codes.InvalidArgument, reasonMalformedTxID},
	{txn.ErrOtherGroup, codes.FailedPrecondition, reasonOtherGroup},
	{txn.ErrExpired, codes.OutOfRange, reasonExpired},
	{txn.ErrFuture, codes.OutOfRange, reasonFuture},
	{txn.ErrLost, codes.FailedPrecondition, reasonLost},
	{txn.ErrNotLost, codes.FailedPrecondition, reasonNotLost},
	{txn.ErrContentMismatch, codes.AlreadyExists, reasonReused},
	{txn.ErrKeyReused, codes.AlreadyExists, reasonKeyReused},
	{coordinator.ErrKeyInProgress, codes.Aborted, reasonKeyInProgress},
	{txn.ErrKeysLost, codes.FailedPrecondition, reasonKeysLost},
	{txn.ErrKeyOutcomeLost, codes.FailedPrecondition, reasonKeysLost},
	{txn.ErrKeyHeld, codes.DeadlineExceeded, reasonOutcomeUnknown}, // Another run holds the key, and its outcome is not known yet.
	{txn.ErrEmpty, codes.InvalidArgument, reasonEmpty},
	{txn.ErrTooManyBranches, codes.InvalidArgument, reasonTooManyBranches},
	{txn.ErrDuplicateBranch, codes.AlreadyExists, reasonDuplicateBranch},
	{txn.ErrNoSuchBranch, codes.InvalidArgument, reasonNoSuchBranch},
	{txn.ErrUndecided, codes.FailedPrecondition, reasonUndecided},
	{txn.ErrResolved, codes.FailedPrecondition, reasonResolved},
	{txn.ErrSettled, codes.FailedPrecondition, reasonSettled},
	{coordinator.ErrBatchFirst, codes.FailedPrecondition, reasonBatchFirst},
	{coordinator.ErrChanged, codes.FailedPrecondition, reasonChanged},
	{txn.ErrVotedTwice, codes.InvalidArgument, reasonInvalidRequest},
	{coordinator.ErrTemplateStale, codes.FailedPrecondition, reasonTemplateStale},
	{txn.ErrSealed, codes.FailedPrecondition, reasonSealed},
	{txn.ErrUnknown, codes.NotFound, reasonNotFound},
	{coordinator.ErrNotTheirs, codes.NotFound, reasonNotFound},
	{coordinator.ErrTooLarge, codes.InvalidArgument, reasonTooLarge},
	{coordinator.ErrAborted, codes.FailedPrecondition, reasonAborted},
	{coordinator.ErrCommitted, codes.FailedPrecondition, reasonCommitted},
	{coordinator.ErrUnknownParticipant, codes.NotFound, reasonUnknownParticipant},
	{fsm.ErrUnknownParticipant, codes.NotFound, reasonUnknownParticipant},
	{fsm.ErrParticipantInUse, codes.FailedPrecondition, reasonParticipantInUse},
	{coordinator.ErrNotDrained, codes.FailedPrecondition, reasonParticipantInUse},
	{fsm.ErrGroupStays, codes.FailedPrecondition, reasonGroupStays},
	{fsm.ErrTooLateForGroup, codes.FailedPrecondition, reasonTooLateForGroup},
	{fsm.ErrNoCluster, codes.FailedPrecondition, reasonInvalidRequest},
	{fsm.ErrTooManyParticipants, codes.FailedPrecondition, reasonInvalidRequest},
	{fsm.ErrLagged, codes.Aborted, reasonWatchLagged},
	{coordinator.ErrUnsafeDismissal, codes.FailedPrecondition, reasonParticipantUnfit},
	{coordinator.ErrUnverified, codes.FailedPrecondition, reasonParticipantUnfit},
	{coordinator.ErrServerRefused, codes.FailedPrecondition, reasonParticipantUnfit},
	{participants.ErrUnfit, codes.FailedPrecondition, reasonParticipantUnfit},
	{participants.ErrUnknownDriver, codes.InvalidArgument, reasonUnknownDriver},
	{cluster.ErrAlreadyMember, codes.AlreadyExists, reasonAlreadyMember},
	{cluster.ErrUnknownNode, codes.NotFound, reasonUnknownNode},
	{cluster.ErrLastVoter, codes.FailedPrecondition, reasonLastVoter},
	{cluster.ErrNoMajority, codes.FailedPrecondition, reasonNoMajority},
	{cluster.ErrNotEmpty, codes.FailedPrecondition, reasonNodeRefused},
	{cluster.ErrEmptyDisk, codes.FailedPrecondition, reasonNodeRefused},
	{cluster.ErrWrongNode, codes.FailedPrecondition, reasonNodeRefused},
	{cluster.ErrTooOld, codes.FailedPrecondition, reasonNodeTooOld},
	{fsm.ErrLevel, codes.FailedPrecondition, reasonLevel},
	{cluster.ErrUnreachable, codes.FailedPrecondition, reasonNodeUnreachable},
	{fsm.ErrInvalidEntry, codes.InvalidArgument, reasonInvalidRequest},
	{cluster.ErrInvalidPeer, codes.InvalidArgument, reasonInvalidRequest},
	{coordinator.ErrInvalid, codes.InvalidArgument, reasonInvalidRequest},

	{errUnauthenticated, codes.Unauthenticated, reasonUnauthenticated},
	{errDenied, codes.PermissionDenied, reasonDenied},

	{errStopping, codes.Unavailable, reasonShuttingDown},
	{errUnreachable, codes.Unavailable, reasonUnreachable},
	{coordinator.ErrOutcomeUnknown, codes.DeadlineExceeded, reasonOutcomeUnknown},
	{cluster.ErrUnknown, codes.DeadlineExceeded, reasonOutcomeUnknown},
	// The proposal was rejected by a newer epoch. The new leader continues the transaction, so the
	// call's outcome is unknown.
	{txn.ErrStaleEpoch, codes.DeadlineExceeded, reasonOutcomeUnknown},
	{coordinator.ErrNotLeader, codes.Unavailable, reasonNotLeader},
	{cluster.ErrNotLeader, codes.Unavailable, reasonNotLeader},
	{context.DeadlineExceeded, codes.DeadlineExceeded, reasonOutcomeUnknown},
	{context.Canceled, codes.Canceled, reasonCanceled},
}

var (
	errStopping = errors.New("this node is shutting down")
	// errUnreachable is definite: nothing was sent to the leader.
	errUnreachable = errors.New("the leader is unreachable")
)

// violation describes one invalid field of a request.
type violation struct {
	reason string
	field  string // as in the .proto, such as branches[2].participant
	text   string
}

// invalidError lists all violations in a request. The first one determines the reason.
type invalidError []violation

func (e invalidError) Error() string {
	texts := make([]string, len(e))
	for i, v := range e {
		texts[i] = v.field + ": " + v.text
	}
	return strings.Join(texts, "; ")
}

// refuse converts err to the status that the client receives. A status from another node is
// returned unchanged, because that node had the original error.
func refuse(err error, txid string) error {
	if err == nil {
		return nil
	}
	if st, ok := status.FromError(err); ok {
		if _, made := infoOf(st); made {
			return st.Err()
		}
	}
	code, reason := classify(err)
	return detailed(code, reason, err, txid).Err()
}

// classify returns the code and reason for an error.
func classify(err error) (codes.Code, string) {
	var invalid invalidError
	var busy *coordinator.BusyError
	var read *coordinator.ReadError
	switch {
	case errors.As(err, &read) && read.Retry:
		return codes.Unavailable, reasonReadUnavailable
	case read != nil:
		return codes.FailedPrecondition, reasonReadRejected
	case errors.As(err, &invalid):
		return codes.InvalidArgument, invalid[0].reason
	case errors.As(err, &busy), errors.Is(err, fsm.ErrTooManyWatches), errors.Is(err, fsm.ErrRegisteredAnew):
		return codes.ResourceExhausted, reasonBusy
	}
	for _, r := range refusals {
		if errors.Is(err, r.err) {
			return r.code, r.reason
		}
	}
	if st, ok := status.FromError(err); ok { // gRPC failed while forwarding to the leader.
		return st.Code(), reasonInternal
	}
	return codes.Internal, reasonInternal
}

func detailed(code codes.Code, reason string, err error, txid string) *status.Status {
	info := &errdetails.ErrorInfo{Domain: errorDomain, Reason: reason, Metadata: map[string]string{}}
	if txid != "" {
		info.Metadata[metadataTxID] = strings.ToValidUTF8(txid, "�")
	}
	if first, ok := errors.AsType[*coordinator.KeyReusedError](err); ok {
		info.Metadata[metadataFirstTxID] = first.TxID.String()
		info.Metadata[metadataFirstOutcome] = apijson.OutcomeWord(decreev1.Outcome(first.Decision))
	}
	// Only hashes link this run to the key, so txid is not set to it. A consumer needs the outcome to move on.
	if run, ok := errors.AsType[txn.ForgottenRunError](err); ok {
		info.Metadata[metadataFirstTxID] = run.ID.String()
		if run.Committed {
			info.Metadata[metadataFirstOutcome] = apijson.OutcomeWord(decreev1.Outcome_OUTCOME_COMMITTED)
		}
	}
	if read, ok := errors.AsType[*coordinator.ReadError](err); ok && read.Participant != "" {
		info.Metadata[metadataParticipant] = read.Participant
	}
	if busy, ok := errors.AsType[*coordinator.BusyError](err); ok && busy.Participant != "" {
		info.Metadata[metadataParticipant] = busy.Participant
	}
	if rejected, ok := errors.AsType[valuesError](err); ok {
		info.Metadata[metadataValues] = rejected.values
	}
	if missing, ok := errors.AsType[*operatorTokenError](err); ok {
		info.Metadata[operatortoken.ChallengeKey] = missing.gate.challenge
	}
	var elsewhere *txn.GroupError
	if errors.As(err, &elsewhere) {
		addGroupMetadata(info, elsewhere.Asked)
	}
	details := []protoadapt.MessageV1{protoadapt.MessageV1Of(info)}
	if wait := retryAfter(reason, err); wait > 0 {
		details = append(details, protoadapt.MessageV1Of(&errdetails.RetryInfo{RetryDelay: durationpb.New(wait)}))
	}
	var invalid invalidError
	if errors.As(err, &invalid) {
		details = append(details, protoadapt.MessageV1Of(badRequest(invalid)))
	}
	st := status.New(code, message(err))
	with, derr := st.WithDetails(details...)
	if derr != nil { // the details above always marshal
		return status.New(codes.Internal, fmt.Sprintf("%v (cannot encode the error details: %v)", err, derr))
	}
	return with
}

func badRequest(invalid invalidError) *errdetails.BadRequest {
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
	case reason == reasonBusy, reason == reasonKeyInProgress:
		return time.Second
	case reason == reasonNotLeader, reason == reasonUnreachable, reason == reasonShuttingDown, reason == reasonReadUnavailable:
		return retryLeader
	}
	return 0
}

// message returns an error's text, truncated and as valid UTF-8.
func message(err error) string {
	text := err.Error()
	if st, ok := status.FromError(err); ok {
		text = st.Message()
	}
	return clean(text)
}

// clean truncates text for a response and replaces invalid UTF-8.
func clean(text string) string {
	if len(text) > maxMessage {
		text = text[:maxMessage] + "..."
	}
	return strings.ToValidUTF8(text, "�")
}

// infoOf reads the ErrorInfo that decree put into a status.
func infoOf(st *status.Status) (*errdetails.ErrorInfo, bool) {
	for _, d := range st.Details() {
		if info, ok := d.(*errdetails.ErrorInfo); ok && info.GetDomain() == errorDomain {
			return info, true
		}
	}
	return nil, false
}

// reasonOf returns the reason of a local error or of another node's status.
func reasonOf(err error) string {
	if st, ok := status.FromError(err); ok {
		if info, ok := infoOf(st); ok {
			return info.GetReason()
		}
	}
	_, reason := classify(err)
	return reason
}

// attemptResult classifies a failed attempt by whether it may have taken effect.
type attemptResult uint8

const (
	answered   attemptResult = iota // a definite error, which is returned to the client
	notRun                          // the attempt had no effect and can be retried
	mayHaveRun                      // the outcome is unknown
)

// classifyAttempt classifies an attempt's error and returns the minimum delay before a retry. Only a busy
// node asks for a delay. After NOT_LEADER, the call is retried as soon as there may be a new
// leader.
func classifyAttempt(err error) (attemptResult, time.Duration) {
	st, remote := status.FromError(err)
	if remote {
		if _, ours := infoOf(st); !ours { // The status comes from gRPC or a proxy.
			if grpcerr.IsUnknownMethod(st) {
				return answered, 0
			}
			return mayHaveRun, 0
		}
	}
	switch reason := reasonOf(err); reason {
	case reasonBusy:
		return notRun, delayOf(st, err)
	case reasonNotLeader, reasonUnreachable:
		return notRun, 0
	case reasonOutcomeUnknown, reasonShuttingDown, reasonCanceled, reasonInternal:
		return mayHaveRun, 0 // An unrecognized error proves nothing.
	default:
		return answered, 0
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
