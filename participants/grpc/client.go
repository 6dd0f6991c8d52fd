package grpcparticipant

import (
	"context"
	"errors"
	"fmt"
	"io"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/remote"
	participantv1 "github.com/decree-tx/decree/transport/api/decree/participant/v1"
)

// client is an open gRPC participant. It is safe for concurrent use.
type client struct {
	// Set once by Open.
	conn *grpc.ClientConn
	api  participantv1.ParticipantClient

	*remote.Lister // provides Recover and Recovers
	streams        streamOpener
}

var _ interface {
	participants.Participant
	participants.StatusReporter
	participants.Starter
} = (*client)(nil)

// Prepare implements participants.Participant.
func (c *client) Prepare(ctx context.Context, b participants.Branch) (participants.Vote, error) {
	answer, err := c.prepare(ctx, b)
	if err != nil {
		return participants.Vote{}, failure(ctx, "prepare", b, err)
	}
	return voteFromWire(b, answer)
}

func voteFromWire(b participants.Branch, answer *participantv1.PrepareResponse) (participants.Vote, error) {
	switch answer.GetVote() {
	case participantv1.Vote_VOTE_COMMIT:
		return participants.Yes().With(string(answer.GetResult())), nil
	case participantv1.Vote_VOTE_READ_ONLY:
		return participants.ReadOnly().With(string(answer.GetResult())), nil
	case participantv1.Vote_VOTE_ABORT:
		return participants.Vote{Kind: txn.VoteAbort, Reason: clip(answer.GetReason()), Retry: answer.GetRetry()}, nil
	default:
		return participants.Vote{}, fmt.Errorf("prepare %s: the service returned an unknown vote: %s",
			b.Name(), answer.GetVote())
	}
}

// Commit implements participants.Participant.
func (c *client) Commit(ctx context.Context, b participants.Branch) error {
	answer, err := c.commit(ctx, b)
	if err != nil {
		return failure(ctx, "commit", b, err)
	}
	return receiptFromWire("commit", b, answer.GetReceipt(), answer.GetDetail(), txn.HeuristicAbort)
}

// Abort implements participants.Participant.
func (c *client) Abort(ctx context.Context, b participants.Branch) error {
	answer, err := c.abort(ctx, b)
	if err != nil {
		return failure(ctx, "abort", b, err)
	}
	return receiptFromWire("abort", b, answer.GetReceipt(), answer.GetDetail(), txn.HeuristicCommit)
}

// prepare, commit and abort use the stream if it accepts the call, and a unary RPC otherwise.
func (c *client) prepare(ctx context.Context, b participants.Branch) (*participantv1.PrepareResponse, error) {
	answer, err := c.streams.call(ctx, callPrepare, b)
	if errors.Is(err, errNotSent) {
		return c.api.Prepare(ctx, &participantv1.PrepareRequest{Branch: branchToWire(b), Payload: b.Payload, Digest: b.Digest[:]})
	}
	return answer.GetPrepare(), err
}

func (c *client) commit(ctx context.Context, b participants.Branch) (*participantv1.CommitResponse, error) {
	answer, err := c.streams.call(ctx, callCommit, b)
	if errors.Is(err, errNotSent) {
		return c.api.Commit(ctx, &participantv1.CommitRequest{Branch: branchToWire(b)})
	}
	return answer.GetCommit(), err
}

func (c *client) abort(ctx context.Context, b participants.Branch) (*participantv1.AbortResponse, error) {
	answer, err := c.streams.call(ctx, callAbort, b)
	if errors.Is(err, errNotSent) {
		return c.api.Abort(ctx, &participantv1.AbortRequest{Branch: branchToWire(b)})
	}
	return answer.GetAbort(), err
}

// Status implements participants.StatusReporter. The error of a service that
// does not offer it wraps errors.ErrUnsupported.
func (c *client) Status(ctx context.Context, b participants.Branch) (participants.Status, error) {
	answer, err := c.api.Status(ctx, &participantv1.StatusRequest{Branch: branchToWire(b)})
	if err != nil {
		return participants.StatusUnknown, failure(ctx, "status", b, err)
	}
	switch answer.GetStatus() {
	case participantv1.BranchStatus_BRANCH_STATUS_UNSPECIFIED:
		return participants.StatusUnknown, nil
	case participantv1.BranchStatus_BRANCH_STATUS_PREPARED:
		return participants.StatusPrepared, nil
	case participantv1.BranchStatus_BRANCH_STATUS_COMMITTED:
		return participants.StatusCommitted, nil
	case participantv1.BranchStatus_BRANCH_STATUS_ABORTED:
		return participants.StatusAborted, nil
	default:
		return participants.StatusUnknown, fmt.Errorf("status %s: the service returned unknown status %s",
			b.Name(), answer.GetStatus())
	}
}

// Close implements participants.Participant.
func (c *client) Close() error {
	c.streams.close()
	c.Lister.Close()
	return c.conn.Close()
}

// listPrepared asks the service for its prepared branches. With waitForReady, it waits for a
// connection instead of failing while the service is down.
func (c *client) listPrepared(ctx context.Context, cluster string, waitForReady bool) ([]participants.Branch, error) {
	ctx, cancel := context.WithCancel(ctx) // Canceling frees the stream after an early return.
	defer cancel()
	stream, err := c.api.Recover(ctx, &participantv1.RecoverRequest{Cluster: cluster}, grpc.WaitForReady(waitForReady))
	if err != nil {
		return nil, recoverFailure(err)
	}
	var branches []participants.Branch
	for {
		page, err := stream.Recv()
		if errors.Is(err, io.EOF) {
			return branches, nil
		}
		if err != nil {
			return nil, recoverFailure(err)
		}
		if len(branches)+len(page.GetBranches()) > remote.MaxRecovered {
			return nil, fmt.Errorf("recover: the service lists more than %d branches", remote.MaxRecovered)
		}
		for _, w := range page.GetBranches() {
			b, err := recoveredBranch(cluster, w)
			if err != nil {
				return nil, fmt.Errorf("recover: the service listed an invalid branch: %w", err)
			}
			branches = append(branches, b)
		}
	}
}

// recoverFailure distinguishes a service that does not implement Recover from a call that failed.
func recoverFailure(err error) error {
	if status.Code(err) == codes.Unimplemented {
		return fmt.Errorf("recover: %w by the service: %w", errors.ErrUnsupported, err)
	}
	return fmt.Errorf("recover: %w", err)
}

// Start implements participants.Starter. A call on the stream needs no goroutine to wait for its
// answer. If there is no stream or it is full, Start returns false and the caller makes a blocking
// call.
func (c *client) Start(of participants.Call, to participants.Listener) (participants.Started, bool) {
	s := c.streams.forCall(of.Branch)
	if s == nil {
		return nil, false
	}
	started := &call{
		kind: kindOf(of.Kind), branch: of.Branch, txid: of.TxID.String(), deadline: of.Deadline,
		listener: to, stream: s,
	}
	if !s.enqueue(started) {
		return nil, false
	}
	return started, true
}

func kindOf(k txn.WorkKind) kind {
	switch k {
	case txn.PrepareBranch:
		return callPrepare
	case txn.CommitBranch:
		return callCommit
	default:
		return callAbort
	}
}

// Cancel implements participants.Started.
func (c *call) Cancel() bool { return c.stream.cancelCall(c) }

// outcome converts r to the values that Prepare, Commit or Abort would have returned.
func (c *call) outcome(r result) (participants.Vote, error) {
	err := r.err
	if errors.Is(err, errNotSent) {
		return participants.Vote{}, participants.ErrNotStarted
	}
	if e := r.answer.GetError(); e != nil {
		err = errorFromWire(e)
	}
	if err != nil {
		return participants.Vote{}, failure(context.Background(), c.kind.String(), c.branch, err)
	}
	switch c.kind {
	case callPrepare:
		return voteFromWire(c.branch, r.answer.GetPrepare())
	case callCommit:
		a := r.answer.GetCommit()
		return participants.Vote{}, receiptFromWire(c.kind.String(), c.branch, a.GetReceipt(), a.GetDetail(), txn.HeuristicAbort)
	default:
		a := r.answer.GetAbort()
		return participants.Vote{}, receiptFromWire(c.kind.String(), c.branch, a.GetReceipt(), a.GetDetail(), txn.HeuristicCommit)
	}
}
