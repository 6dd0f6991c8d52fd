package grpcparticipant

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/transport/api/decree/participant/callmany"
	participantv1 "github.com/decree-tx/decree/transport/api/decree/participant/v1"
)

func branchToWire(b participants.Branch) *participantv1.Branch {
	return &participantv1.Branch{
		Cluster: b.Cluster,
		Txid:    b.TxID.String(),
		Number:  uint32(b.Number),
		Epoch:   b.Epoch,
		Horizon: int64(b.Horizon),

		Traceparent: b.Traceparent,
	}
}

// branchFromWire converts a branch and validates its fields. The error lists every problem.
func branchFromWire(w *participantv1.Branch) (participants.Branch, error) {
	if w == nil {
		return participants.Branch{}, errors.New("branch: missing")
	}
	var problems []error
	if err := checkCluster(w.GetCluster()); err != nil {
		problems = append(problems, fmt.Errorf("branch.%w", err))
	}
	id, err := txn.ParseTxID(w.GetTxid())
	if err != nil {
		problems = append(problems, fmt.Errorf("branch.txid: %w", err))
	}
	if n := w.GetNumber(); n < 1 || n > txn.MaxBranches {
		problems = append(problems, fmt.Errorf("branch.number: %d is out of range; it must be 1 to %d", n, txn.MaxBranches))
	}
	if w.GetHorizon() < 0 {
		problems = append(problems, fmt.Errorf("branch.horizon: %d is before 1970", w.GetHorizon()))
	}
	return participants.Branch{
		Cluster: w.GetCluster(),
		TxID:    id,
		Number:  int(w.GetNumber()),
		Epoch:   w.GetEpoch(),
		Horizon: txn.Time(w.GetHorizon()),

		Traceparent: w.GetTraceparent(),
	}, errors.Join(problems...)
}

func checkCluster(cluster string) error {
	if cluster == "" || len(cluster) > participants.MaxClusterID {
		return fmt.Errorf("cluster: the ID is %d bytes long; it must be 1 to %d", len(cluster), participants.MaxClusterID)
	}
	return nil
}

// recoveredBranch converts one branch of a Recover response. The service may omit the cluster,
// because the request names it.
func recoveredBranch(cluster string, w *participantv1.Branch) (participants.Branch, error) {
	if got := w.GetCluster(); got != "" && got != cluster {
		return participants.Branch{}, fmt.Errorf("got cluster %q, expected %q", got, cluster)
	}
	b, err := branchFromWire(&participantv1.Branch{Cluster: cluster, Txid: w.GetTxid(), Number: w.GetNumber()})
	if err != nil {
		return participants.Branch{}, err
	}
	return b, nil
}

// receiptFromWire converts a receipt to the error that Commit or Abort returns. against is the
// heuristic outcome that contradicts the call. For example, a heuristic commit is a valid response
// only to an abort.
func receiptFromWire(call string, b participants.Branch, r participantv1.Receipt, detail string, against txn.Receipt) error {
	var got txn.Receipt
	switch r {
	case participantv1.Receipt_RECEIPT_DONE:
		return nil
	case participantv1.Receipt_RECEIPT_HEURISTIC_COMMIT:
		got = txn.HeuristicCommit
	case participantv1.Receipt_RECEIPT_HEURISTIC_ABORT:
		got = txn.HeuristicAbort
	case participantv1.Receipt_RECEIPT_HEURISTIC_HAZARD:
		got = txn.HeuristicHazard
	}
	if got != against && got != txn.HeuristicHazard {
		return fmt.Errorf("%s %s: the service returned %s, which is not a valid response to %s", call, b.Name(), r, call)
	}
	return &participants.Heuristic{Receipt: got, Detail: clip(detail)}
}

func receiptToWire(r txn.Receipt) participantv1.Receipt {
	switch r {
	case txn.HeuristicCommit:
		return participantv1.Receipt_RECEIPT_HEURISTIC_COMMIT
	case txn.HeuristicAbort:
		return participantv1.Receipt_RECEIPT_HEURISTIC_ABORT
	case txn.HeuristicHazard:
		return participantv1.Receipt_RECEIPT_HEURISTIC_HAZARD
	default:
		return participantv1.Receipt_RECEIPT_UNSPECIFIED
	}
}

// failure converts a gRPC error. A stale epoch is a definite rejection, UNIMPLEMENTED wraps
// errors.ErrUnsupported, and any other code means that the outcome is unknown. After a timeout or a
// cancellation, the error wraps the context's error, even if the service noticed the deadline
// first.
func failure(ctx context.Context, call string, b participants.Branch, err error) error {
	switch s := status.Convert(err); {
	case callmany.IsStaleEpoch(s):
		detail := strings.TrimPrefix(s.Message(), participants.ErrStaleEpoch.Error()+": ")
		return fmt.Errorf("%s %s: %w: %s", call, b.Name(), participants.ErrStaleEpoch, clip(detail))
	case s.Code() == codes.Unimplemented:
		return fmt.Errorf("%s %s: %w by the service: %w", call, b.Name(), errors.ErrUnsupported, err)
	case ctx.Err() != nil:
		return fmt.Errorf("%s %s: %w: %w", call, b.Name(), ctx.Err(), err)
	case s.Code() == codes.DeadlineExceeded:
		return fmt.Errorf("%s %s: %w: %w", call, b.Name(), context.DeadlineExceeded, err)
	default:
		return fmt.Errorf("%s %s: %w", call, b.Name(), serviceError{err})
	}
}

// serviceError shows a service's error with its message before the code.
type serviceError struct{ error }

func (e serviceError) Error() string {
	s := status.Convert(e.error)
	message := s.Message()
	if s.Code() != codes.Unavailable || !strings.Contains(message, "connection error") { // gRPC's own text belongs in the log
		message = participants.Quote(message)
	}
	return fmt.Sprintf("%s (%s)", message, s.Code())
}

func (e serviceError) Unwrap() error { return e.error }

// statusError converts a participant's error to a gRPC status. The driver converts it back with
// failure.
func statusError(err error) error {
	switch {
	case errors.Is(err, participants.ErrStaleEpoch):
		return callmany.StaleEpoch(clip(err.Error()))
	case errors.Is(err, errors.ErrUnsupported):
		return status.Error(codes.Unimplemented, clip(err.Error()))
	case errors.Is(err, context.DeadlineExceeded):
		return status.Error(codes.DeadlineExceeded, clip(err.Error()))
	case errors.Is(err, context.Canceled):
		return status.Error(codes.Canceled, clip(err.Error()))
	default:
		return status.Error(codes.Unknown, clip(err.Error()))
	}
}

// clip truncates a reason or an error message to the length that decree stores.
func clip(s string) string { return callmany.Clip(s, txn.MaxReasonDetail) }
