package branch

import (
	"context"
	"errors"
	"fmt"
	"net"

	"github.com/hashicorp/go-hclog"
	"go.etcd.io/bbolt"
	"go.opentelemetry.io/otel/propagation"
	"go.opentelemetry.io/otel/trace"
	"google.golang.org/grpc"

	"github.com/decree-tx/decree/transport/api/decree/participant/callmany"
	participantv1 "github.com/decree-tx/decree/transport/api/decree/participant/v1"
)

// A Server implements decree's participant protocol for a service. It is safe for
// concurrent use. Run it standalone with [Server.Serve], or add it to an existing gRPC
// server with participantv1.RegisterParticipantServer. The note about interceptors on
// Serve applies in both cases.
type Server struct {
	participantv1.UnimplementedParticipantServer
	cfg    Config
	engine engine
}

// An engine calls the service and stores its records. A *Heuristic error from commit or abort is a
// definite answer. Any other error means that the outcome is unknown.
type engine interface {
	prepare(context.Context, message) (Vote, error)
	commit(context.Context, message) error
	abort(context.Context, message) error
	// open lists the branches that are waiting for a decision, oldest first.
	open(ctx context.Context, cluster string) ([]Branch, error)
	// look reads the record of a branch.
	look(context.Context, message) (Record, error)
	// broken returns a channel that is closed when no more records can be written until the process
	// restarts. failure then returns the cause.
	broken() <-chan struct{}
	failure() error
}

// NewLocal returns a server for a service that keeps its data in db. The caller must close
// db after the server has stopped. Only one server may use a file.
func NewLocal(db *bbolt.DB, service Local, c Config) (*Server, error) {
	return newServer(db, c, func(l *recordStore) engine { return &local{recordStore: l, service: service} })
}

// NewForeign returns a server for a service whose effects are outside db. The file holds
// only the server's records. The caller must close db after the server has stopped. Only
// one server may use a file.
func NewForeign(db *bbolt.DB, service Foreign, c Config) (*Server, error) {
	return newServer(db, c, func(l *recordStore) engine {
		return &foreign{recordStore: l, service: service, locks: branchLocks{locked: map[string]chan struct{}{}}}
	})
}

func newServer(db *bbolt.DB, c Config, over func(*recordStore) engine) (*Server, error) {
	if err := c.Validate(); err != nil {
		return nil, err
	}
	c = c.withDefaults()
	l, err := openRecordStore(db, c.MaxOpen)
	if err != nil {
		return nil, err
	}
	return &Server{cfg: c, engine: over(l)}, nil
}

// Prepare implements participantv1.ParticipantServer.
func (s *Server) Prepare(ctx context.Context, r *participantv1.PrepareRequest) (*participantv1.PrepareResponse, error) {
	m, err := parseMessage(r.GetBranch())
	if n := len(r.GetDigest()); n != digestSize {
		err = errors.Join(err, fmt.Errorf("digest: got %d bytes, expected %d", n, digestSize))
	}
	if n := len(r.GetPayload()); n > s.cfg.MaxPayload {
		err = errors.Join(err, fmt.Errorf("payload: %d bytes exceeds the limit of %d", n, s.cfg.MaxPayload))
	}
	if err != nil {
		return nil, invalid(err)
	}
	m.digest, m.branch.Payload = r.GetDigest(), r.GetPayload()
	vote, err := s.engine.prepare(withSpan(ctx, r.GetBranch().GetTraceparent()), m)
	if err != nil {
		s.report("prepare", m, err)
		if !errors.Is(err, errResult) {
			return nil, statusError(err)
		}
		vote = No("%v", err) // The abort that follows releases anything that the service kept.
	}
	// Both APIs use the same enum values for votes.
	return &participantv1.PrepareResponse{Vote: participantv1.Vote(vote.Wire()), Reason: vote.reason, Result: []byte(vote.result), Retry: vote.retry}, nil
}

// Commit implements participantv1.ParticipantServer.
func (s *Server) Commit(ctx context.Context, r *participantv1.CommitRequest) (*participantv1.CommitResponse, error) {
	receipt, detail, err := s.end(ctx, "commit", r.GetBranch(), s.engine.commit)
	if err != nil {
		return nil, err
	}
	return &participantv1.CommitResponse{Receipt: receipt, Detail: detail}, nil
}

// Abort implements participantv1.ParticipantServer.
func (s *Server) Abort(ctx context.Context, r *participantv1.AbortRequest) (*participantv1.AbortResponse, error) {
	receipt, detail, err := s.end(ctx, "abort", r.GetBranch(), s.engine.abort)
	if err != nil {
		return nil, err
	}
	return &participantv1.AbortResponse{Receipt: receipt, Detail: detail}, nil
}

// CallMany implements participantv1.ParticipantServer. It handles each call on the stream
// as Prepare, Commit or Abort would.
func (s *Server) CallMany(stream callmany.Stream) error { return callmany.Serve(stream, s) }

func (s *Server) end(ctx context.Context, call string, w *participantv1.Branch, end func(context.Context, message) error) (participantv1.Receipt, string, error) {
	m, err := parseMessage(w)
	if err != nil {
		return 0, "", invalid(err)
	}
	var h *Heuristic
	switch err := end(withSpan(ctx, w.GetTraceparent()), m); {
	case err == nil:
		return participantv1.Receipt_RECEIPT_DONE, "", nil
	case errors.As(err, &h):
		s.log(m).Error("damage", "call", call, "fate", h.outcome.String(), "evidence", h.detail)
		return h.receipt(), h.detail, nil
	default:
		s.report(call, m, err)
		return 0, "", statusError(err)
	}
}

func (h *Heuristic) receipt() participantv1.Receipt {
	switch h.outcome {
	case stateCommitted:
		return participantv1.Receipt_RECEIPT_HEURISTIC_COMMIT
	case stateAborted:
		return participantv1.Receipt_RECEIPT_HEURISTIC_ABORT
	default:
		return participantv1.Receipt_RECEIPT_HEURISTIC_HAZARD
	}
}

// report logs a failed call. Cancellations and calls from a deposed leader are routine, so it skips
// them.
func (s *Server) report(call string, m message, err error) {
	if errors.Is(err, errStaleEpoch) || errors.Is(err, context.Canceled) {
		return
	}
	s.log(m).Warn("a call failed", "call", call, "error", err)
}

func (s *Server) log(m message) hclog.Logger {
	return s.cfg.Log.With("cluster", m.branch.Cluster, "txid", m.branch.TxID, "branch", m.branch.Number, "epoch", m.epoch)
}

// Recover implements participantv1.ParticipantServer. It lists the branches that are
// waiting for a decision and those whose Prepare may have run.
func (s *Server) Recover(r *participantv1.RecoverRequest, out grpc.ServerStreamingServer[participantv1.RecoverResponse]) error {
	if err := checkCluster(r.GetCluster()); err != nil {
		return invalid(err)
	}
	open, err := s.engine.open(out.Context(), r.GetCluster())
	if err != nil {
		return statusError(err)
	}
	return callmany.SendRecovered(out, open, func(b Branch) *participantv1.Branch {
		return &participantv1.Branch{Cluster: b.Cluster, Txid: b.TxID, Number: uint32(b.Number)}
	})
}

// Status implements participantv1.ParticipantServer, using only the stored records. It
// reports no record for a branch whose record has expired, that left nothing behind, or
// whose outcome is unknown.
func (s *Server) Status(ctx context.Context, r *participantv1.StatusRequest) (*participantv1.StatusResponse, error) {
	m, err := parseMessage(r.GetBranch())
	if err != nil {
		return nil, invalid(err)
	}
	known, err := s.engine.look(ctx, m)
	if err != nil {
		return nil, statusError(err)
	}
	answer := &participantv1.StatusResponse{}
	switch known.State {
	case stateIntent, statePrepared:
		answer.Status = participantv1.BranchStatus_BRANCH_STATUS_PREPARED
	case stateCommitted:
		answer.Status = participantv1.BranchStatus_BRANCH_STATUS_COMMITTED
	case stateAborted:
		answer.Status = participantv1.BranchStatus_BRANCH_STATUS_ABORTED
	}
	return answer, nil
}

// maxOverhead is a generous limit on the size of a message without its payload.
const maxOverhead = 64 << 10

// Serve serves decree's calls on l, along with the health and reflection services, until
// ctx is done. It then stops accepting calls, waits up to [Config.Grace] for calls in
// progress, cancels the rest, and returns nil when all have ended. Serve always closes l.
//
// Serve returns an error if the listener fails or a commit to the file fails. After a
// failed commit, the contents of the file are unknown until it is reopened, so restart the
// process.
//
// The opts, such as credentials, are added to the server's own options. Most calls arrive
// on a CallMany stream and bypass unary interceptors, so any check that a unary
// interceptor makes must also be made by a stream interceptor.
func (s *Server) Serve(ctx context.Context, l net.Listener, opts ...grpc.ServerOption) error {
	p := callmany.Process{MaxMessage: s.cfg.MaxPayload + maxOverhead, Grace: s.cfg.Grace, Broken: s.engine.broken()}
	err := p.Run(ctx, l, s, opts...)
	select {
	case <-s.engine.broken():
		return errors.Join(s.engine.failure(), err)
	default:
		return err
	}
}

// withSpan adds the coordinator's span to ctx, so that the service's spans become part of the
// transaction's trace.
func withSpan(ctx context.Context, traceparent string) context.Context {
	if traceparent == "" || trace.SpanContextFromContext(ctx).IsValid() {
		return ctx
	}
	return propagation.TraceContext{}.Extract(ctx, propagation.MapCarrier{"traceparent": traceparent})
}
