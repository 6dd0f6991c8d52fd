package callmany

import (
	"fmt"
	"math"
	"time"
	"unicode/utf8"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/anypb"

	participantv1 "github.com/decree-tx/decree/transport/api/decree/participant/v1"
)

const (
	// maxText limits the human-readable text in one answer, in bytes. A message that is too long or
	// has invalid UTF-8 would break the stream for all calls. decree stores only half this much.
	maxText = 1024
	// maxResult is the largest result that decree accepts from a branch, in bytes.
	maxResult = 4 << 10
)

// fillBranches copies the message's cluster, epoch and horizon into the call's branch.
func fillBranches(w *participantv1.Call, frame *participantv1.CallManyRequest) {
	for _, b := range [...]*participantv1.Branch{
		w.GetPrepare().GetBranch(), w.GetCommit().GetBranch(), w.GetAbort().GetBranch(),
	} {
		if b != nil {
			b.Cluster, b.Epoch, b.Horizon = frame.GetCluster(), frame.GetEpoch(), frame.GetHorizon()
		}
	}
}

func microseconds(n uint64) time.Duration {
	return time.Duration(min(n, math.MaxInt64/uint64(time.Microsecond))) * time.Microsecond
}

// run passes the call to h, unless the call's context is already done.
func (c *call) run(h Handler) *participantv1.CallAnswer {
	defer c.ctx.end()
	answer := &participantv1.CallAnswer{Sequence: c.GetSequence()}
	err := c.ctx.Err()
	if err == nil {
		err = c.dispatch(h, answer)
	}
	if err != nil {
		return &participantv1.CallAnswer{Sequence: c.GetSequence(), Error: errorOf(err)}
	}
	return answer
}

func (c *call) dispatch(h Handler, answer *participantv1.CallAnswer) (err error) {
	switch {
	case c.GetPrepare() != nil:
		answer.Prepare, err = h.Prepare(&c.ctx, c.GetPrepare())
		answer.Prepare = boundVote(answer.GetPrepare())
	case c.GetCommit() != nil:
		answer.Commit, err = h.Commit(&c.ctx, c.GetCommit())
		if r := answer.GetCommit(); !fits(r.GetDetail()) {
			answer.Commit = &participantv1.CommitResponse{Receipt: r.GetReceipt(), Detail: clip(r.GetDetail())}
		}
	case c.GetAbort() != nil:
		answer.Abort, err = h.Abort(&c.ctx, c.GetAbort())
		if r := answer.GetAbort(); !fits(r.GetDetail()) {
			answer.Abort = &participantv1.AbortResponse{Receipt: r.GetReceipt(), Detail: clip(r.GetDetail())}
		}
	default:
		err = status.Error(codes.InvalidArgument, "the call has no recognized request")
	}
	return err
}

// boundVote enforces the size limits on a vote's result and reason. An oversized result turns the
// vote into a no vote. decree sends an abort after every no vote, which rolls back the prepared
// work.
func boundVote(r *participantv1.PrepareResponse) *participantv1.PrepareResponse {
	switch n := len(r.GetResult()); {
	case n > maxResult:
		return &participantv1.PrepareResponse{
			Vote: participantv1.Vote_VOTE_ABORT, Reason: fmt.Sprintf("the result is %d bytes; the limit is %d", n, maxResult),
		}
	case !fits(r.GetReason()):
		return &participantv1.PrepareResponse{Vote: r.GetVote(), Reason: clip(r.GetReason()), Result: r.GetResult(), Retry: r.GetRetry()}
	default:
		return r
	}
}

// errorOf converts err to the status that gRPC would send for a unary RPC.
func errorOf(err error) *participantv1.Error {
	s, ok := status.FromError(err)
	if !ok {
		s = status.FromContextError(err)
	}
	e := &participantv1.Error{Code: int32(s.Code()), Message: clip(s.Message())}
	if details := s.Proto().GetDetails(); detailsFit(details) {
		e.Details = details
	}
	return e
}

func detailsFit(details []*anypb.Any) bool {
	size := 0
	for _, d := range details {
		if size += proto.Size(d); size > maxText || !utf8.ValidString(d.GetTypeUrl()) {
			return false
		}
	}
	return true
}

func fits(s string) bool { return len(s) <= maxText && utf8.ValidString(s) }

func clip(s string) string { return Clip(s, maxText) }
