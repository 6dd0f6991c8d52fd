package grpcparticipant

import (
	"context"
	"errors"
	"fmt"
	"net"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/transport/api/decree/participant/callmany"
	participantv1 "github.com/decree-tx/decree/transport/api/decree/participant/v1"
)

// NewServer returns a gRPC service that calls p. It rejects malformed branches
// with INVALID_ARGUMENT, so p receives only valid ones. The caller owns p and
// should close it after the gRPC server has stopped.
func NewServer(p participants.Participant) participantv1.ParticipantServer {
	return &server{participant: p}
}

type server struct {
	participantv1.UnimplementedParticipantServer
	participant participants.Participant
}

func (s *server) Prepare(ctx context.Context, r *participantv1.PrepareRequest) (*participantv1.PrepareResponse, error) {
	b, err := branchFromWire(r.GetBranch())
	if n := len(r.GetDigest()); n != len(b.Digest) {
		err = errors.Join(err, fmt.Errorf("digest: got %d bytes, expected %d", n, len(b.Digest)))
	}
	if err != nil {
		return nil, invalid(err)
	}
	copy(b.Digest[:], r.GetDigest())
	b.Payload = r.GetPayload()
	vote, err := s.participant.Prepare(ctx, b)
	if err != nil {
		return nil, statusError(err)
	}
	switch vote.Kind {
	case txn.VoteCommit:
		return &participantv1.PrepareResponse{Vote: participantv1.Vote_VOTE_COMMIT, Result: []byte(vote.Result)}, nil
	case txn.VoteReadOnly:
		return &participantv1.PrepareResponse{Vote: participantv1.Vote_VOTE_READ_ONLY, Result: []byte(vote.Result)}, nil
	case txn.VoteAbort:
		return &participantv1.PrepareResponse{Vote: participantv1.Vote_VOTE_ABORT, Reason: clip(vote.Reason), Retry: vote.Retry}, nil
	default:
		return nil, status.Errorf(codes.Internal, "the participant returned invalid vote %s", vote.Kind)
	}
}

func (s *server) Commit(ctx context.Context, r *participantv1.CommitRequest) (*participantv1.CommitResponse, error) {
	b, err := branchFromWire(r.GetBranch())
	if err != nil {
		return nil, invalid(err)
	}
	receipt, detail, err := receiptOf(s.participant.Commit(ctx, b))
	if err != nil {
		return nil, err
	}
	return &participantv1.CommitResponse{Receipt: receipt, Detail: detail}, nil
}

func (s *server) Abort(ctx context.Context, r *participantv1.AbortRequest) (*participantv1.AbortResponse, error) {
	b, err := branchFromWire(r.GetBranch())
	if err != nil {
		return nil, invalid(err)
	}
	receipt, detail, err := receiptOf(s.participant.Abort(ctx, b))
	if err != nil {
		return nil, err
	}
	return &participantv1.AbortResponse{Receipt: receipt, Detail: detail}, nil
}

// CallMany handles each call on the stream as Prepare, Commit or Abort would.
func (s *server) CallMany(stream callmany.Stream) error { return callmany.Serve(stream, s) }

// Recover returns UNIMPLEMENTED unless the participant is known to list all of its prepared
// branches, because the caller relies on a complete list (R4).
func (s *server) Recover(r *participantv1.RecoverRequest, out grpc.ServerStreamingServer[participantv1.RecoverResponse]) error {
	if err := checkCluster(r.GetCluster()); err != nil {
		return invalid(err)
	}
	branches, err := s.participant.Recover(out.Context(), r.GetCluster())
	if err != nil {
		return statusError(err)
	}
	if !s.participant.Recovers() {
		return status.Error(codes.Unimplemented, "the participant does not support listing its prepared branches")
	}
	return callmany.SendRecovered(out, branches, func(b participants.Branch) *participantv1.Branch {
		b.Cluster = r.GetCluster()
		return branchToWire(b)
	})
}

func (s *server) Status(ctx context.Context, r *participantv1.StatusRequest) (*participantv1.StatusResponse, error) {
	b, err := branchFromWire(r.GetBranch())
	if err != nil {
		return nil, invalid(err)
	}
	reporter, ok := s.participant.(participants.StatusReporter)
	if !ok {
		return nil, status.Error(codes.Unimplemented, "the participant does not support reporting branch status")
	}
	fate, err := reporter.Status(ctx, b)
	if err != nil {
		return nil, statusError(err)
	}
	answer := &participantv1.StatusResponse{}
	switch fate {
	case participants.StatusPrepared:
		answer.Status = participantv1.BranchStatus_BRANCH_STATUS_PREPARED
	case participants.StatusCommitted:
		answer.Status = participantv1.BranchStatus_BRANCH_STATUS_COMMITTED
	case participants.StatusAborted:
		answer.Status = participantv1.BranchStatus_BRANCH_STATUS_ABORTED
	}
	return answer, nil
}

// receiptOf converts the result of Commit or Abort to its wire form. Success and a heuristic
// outcome become receipts, and any other error becomes a gRPC status.
func receiptOf(err error) (participantv1.Receipt, string, error) {
	var h *participants.Heuristic
	switch {
	case err == nil:
		return participantv1.Receipt_RECEIPT_DONE, "", nil
	case errors.As(err, &h):
		return receiptToWire(h.Receipt), clip(h.Detail), nil
	default:
		return 0, "", statusError(err)
	}
}

func invalid(err error) error { return status.Error(codes.InvalidArgument, err.Error()) }

// stopGrace is how long calls in progress may take during shutdown. It is short because callers
// retry.
const stopGrace = 5 * time.Second

// Serve serves p on l, with the health and reflection services, until ctx is
// done. It then stops accepting calls, gives those in progress a few seconds to
// finish, cancels the rest, and returns nil when all have ended. It returns an
// error if the listener fails. Serve always closes l and never closes p.
//
// Most calls arrive as messages on a stream, so unary interceptors in opts do
// not see them.
func Serve(ctx context.Context, l net.Listener, p participants.Participant, opts ...grpc.ServerOption) error {
	return callmany.Process{MaxMessage: maxMessage, Grace: stopGrace}.Run(ctx, l, NewServer(p), opts...)
}
