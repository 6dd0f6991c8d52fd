package forward

import (
	"context"
	"fmt"
	"math/rand/v2"
	"strconv"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"

	"github.com/decree-tx/decree/cluster"
	"github.com/decree-tx/decree/coordinator"
	"github.com/decree-tx/decree/fsm/support/async"
	"github.com/decree-tx/decree/transport/certs"
	"github.com/decree-tx/decree/transport/internal/apierr"
	"github.com/decree-tx/decree/transport/internal/apireq"
	"github.com/decree-tx/decree/transport/internal/auth"
)

// Call is a call that only the leader can execute, such as a submission. The node that
// receives it executes it if it is the leader, and forwards it otherwise.
type Call[A any] struct {
	TxID   string        // for errors; empty if the call is not about a transaction
	Budget time.Duration // the timeout if the client set no deadline
	Once   bool          // do not retry after an attempt that may have run
	// ReadOnly means that the call changes nothing, so its outcome is never unknown.
	ReadOnly bool

	// Local executes the call on this node, and Remote forwards it to the leader. Both must be
	// idempotent unless Once is set.
	Local  func(ctx context.Context) (A, error)
	Remote func(ctx context.Context, conn *grpc.ClientConn) (A, error)
	// FromState, if set, tries to answer from this node's applied state when the call times out.
	// That is safe on any node, because an applied decision is final.
	FromState func() (A, bool)

	// Failed is set for a streamed submission that has already failed in the local coordinator.
	// That counts as the first attempt.
	Failed error

	mayHaveRun bool // an attempt ended without a response and may have been executed
}

// Reset forgets the earlier attempts, so that the Call can be used for another transaction.
func (call *Call[A]) Reset(txid string) { call.TxID, call.mayHaveRun, call.Failed = txid, false, nil }

// MayHaveRun reports whether an attempt has ended without a response, and may have been executed.
func (call *Call[A]) MayHaveRun() bool { return call.mayHaveRun }

// RPC makes a Call's Remote from a generated client's method.
func RPC[C, Q, A any](
	client func(grpc.ClientConnInterface) C, method func(C, context.Context, Q, ...grpc.CallOption) (A, error), req Q,
) func(context.Context, *grpc.ClientConn) (A, error) {
	return func(ctx context.Context, conn *grpc.ClientConn) (A, error) { return method(client(conn), ctx, req) }
}

// Do executes a call on the leader, which may be this node. If there is no leader or an
// attempt has no definite result, it waits and retries. It gives up at the client's deadline, or
// when this node has had no contact with a leader for Config.LeaderTimeout. The error is a gRPC
// status.
func (r *Router) Do[A any](ctx context.Context, call *Call[A]) (A, error) {
	ctx, cancel := apireq.WithBudget(ctx, call.Budget)
	defer cancel()
	return r.Run(ctx, Hops(ctx), call)
}

// Run implements Do for a call that has been forwarded hops times. ctx must
// already be bounded. A forwarded call gets one local attempt, because the forwarding node does the
// retrying.
func (r *Router) Run[A any](ctx context.Context, hops int, call *Call[A]) (answer A, err error) {
	if hops > 0 {
		answer, err = r.runForwarded(ctx, hops, call)
	} else {
		answer, err = r.retry(ctx, call)
	}
	return answer, apierr.Status(err, call.TxID)
}

// retry repeats a call until it has a definite result or times out.
func (r *Router) retry[A any](ctx context.Context, call *Call[A]) (A, error) {
	var none A
	began := time.Now()
	for n := 0; ; n++ { // n counts the attempts since the leader last changed.
		now := r.observer.view() // Read this first, so that a change during the attempt is not missed.
		answer, err := r.attempt(ctx, call, now, began)
		if err == nil {
			return answer, nil
		}
		f, after := apierr.ClassifyAttempt(err)
		switch {
		case call.mayHaveRun && apierr.ReasonOf(err) == apierr.ReasonDenied:
			// This leader's access file says nothing about what an earlier attempt did.
			return call.GiveUp(err)
		case f == apierr.Answered:
			return none, err
		case f == apierr.MayHaveRun:
			call.mayHaveRun = !call.ReadOnly
			if call.Once {
				return none, UnknownOutcome(err)
			}
		case apierr.ReasonOf(err) == apierr.ReasonBusy && !call.mayHaveRun:
			return none, err // Leave the backoff to the client, which knows its other work.
		}
		if !pause(ctx, n, after, now.changed) || !time.Now().Before(r.leaderDeadline(began)) {
			return call.GiveUp(err)
		}
		if async.IsClosed(now.changed) {
			n = -1 // Reset the backoff, because a new leader is ready within milliseconds.
		}
	}
}

// leaderDeadline returns when a call stops waiting for a leader, so that its client can try
// another node. The deadline moves for as long as the leader answers or an election advances.
func (r *Router) leaderDeadline(began time.Time) time.Time {
	if progress := r.observer.lastProgress(); progress.After(began) {
		began = progress
	}
	return began.Add(r.cfg.LeaderTimeout)
}

// attempt tries a call once on the node that is believed to be the leader. began is when the call
// started.
func (r *Router) attempt[A any](ctx context.Context, call *Call[A], now leadership, began time.Time) (A, error) {
	var none A
	if err := call.takeFailed(); err != nil {
		return none, err
	}
	leads := r.cfg.Leads()
	switch {
	case leads:
	case now.leader == (cluster.Peer{}):
		return none, fmt.Errorf("%w and no leader is known", coordinator.ErrNotLeader)
	case now.leader.ID == r.observer.self:
		return none, fmt.Errorf("%w yet", coordinator.ErrNotLeader)
	}
	if leads {
		return call.Local(ctx)
	}
	connecting, cancel := context.WithDeadline(ctx, r.leaderDeadline(began))
	connect := r.ConnectLeader
	if call.Once {
		connect = r.connectForOnce
	}
	conn, err := connect(connecting, now.leader)
	cancel()
	if err != nil {
		return none, err
	}
	// A leader change does not cancel a call that cannot be retried. The call would not be sent to
	// the new leader, and it may itself have caused the change.
	if !call.Once {
		var cut context.CancelCauseFunc
		ctx, cut = context.WithCancelCause(ctx)
		defer cut(nil)
		defer context.AfterFunc(now.untilDeposed, func() { cut(errDeposed) })()
	}
	return call.Remote(Outgoing(ctx), conn)
}

// connectForOnce returns the connection for a call that cannot be retried. The forwarding connection does not suit it,
// because the first call to a new leader closes that before the old leader may have responded. This connection is not
// probed regularly, so it is probed now, while a failure is still definite.
func (r *Router) connectForOnce(ctx context.Context, leader cluster.Peer) (*grpc.ClientConn, error) {
	conn, err := r.ConnectMember(ctx, leader)
	if err == nil && !r.answersProbe(ctx, conn) {
		return nil, fmt.Errorf("%w: %s at %s does not respond", apierr.ErrUnreachable, leader.ID, leader.RaftAddress)
	}
	return conn, err
}

// askTimeout bounds Ask. After it, the node answers from its own state.
const askTimeout = time.Second

// Ask forwards a read to the leader once. It fails if this node is the leader.
func (r *Router) Ask[A any](ctx context.Context, remote func(context.Context, *grpc.ClientConn) (A, error)) (A, error) {
	ctx, cancel := context.WithTimeout(ctx, askTimeout)
	defer cancel()
	local := func(context.Context) (none A, err error) { return none, coordinator.ErrNotLeader } // The caller reads the local state.
	return r.attempt(ctx, &Call[A]{Local: local, Remote: remote}, r.observer.view(), time.Now())
}

// takeFailed returns call.Failed and clears it.
func (call *Call[A]) takeFailed() error {
	err := call.Failed
	call.Failed = nil
	return err
}

// runForwarded executes a call that another node has forwarded.
func (r *Router) runForwarded[A any](ctx context.Context, hops int, call *Call[A]) (A, error) {
	var none A
	if err := call.takeFailed(); err != nil {
		return none, err
	}
	if hops > MaxHops || !r.leadsSoon(ctx) {
		return none, fmt.Errorf("%w and cannot forward a request that was already forwarded", coordinator.ErrNotLeader)
	}
	return call.Local(ctx)
}

// MaxHops is how many times a call may be forwarded. The node that the client called is responsible
// for finding the leader. A follower rejects a forwarded call, so calls cannot loop.
const MaxHops = 1

// metadataHop is the metadata key for the number of times that a call has been forwarded.
const metadataHop = "decree-hops"

// Hops returns how many times a call has been forwarded.
func Hops(ctx context.Context) int {
	sent := metadata.ValueFromIncomingContext(ctx, metadataHop)
	if len(sent) == 0 {
		return 0
	}
	n, err := strconv.Atoi(sent[0])
	if err != nil || n < 0 {
		return MaxHops + 1 // A decree node never sends such a value.
	}
	return n
}

// Outgoing returns the context for forwarding a call to another node. It names the caller and the trace.
func Outgoing(ctx context.Context) context.Context {
	if c := apireq.IncomingTrace(ctx); c != "" {
		ctx = metadata.AppendToOutgoingContext(ctx, apireq.TracePairs(c)...)
	}
	if who := auth.CallerOf(ctx); who != (certs.Identity{}) {
		return metadata.AppendToOutgoingContext(ctx, metadataHop, "1", auth.MetadataCaller, who.String())
	}
	return metadata.AppendToOutgoingContext(ctx, metadataHop, "1")
}

// newLeaderTimeout is how long to wait for a newly elected node to start leading. It first needs a
// barrier and one log entry, which take milliseconds, or longer on a busy disk.
const newLeaderTimeout = 250 * time.Millisecond

// leadsSoon reports whether this node's coordinator is leading. If the node has just been elected,
// it waits briefly, because the forwarding node cannot know when the coordinator is ready.
func (r *Router) leadsSoon(ctx context.Context) bool {
	if r.cfg.Leads() {
		return true
	}
	ctx, cancel := context.WithTimeout(ctx, newLeaderTimeout)
	defer cancel()
	for {
		now := r.observer.view()
		switch {
		case r.cfg.Leads():
			return true
		case now.leader.ID != r.observer.self:
			return false
		}
		select {
		case <-now.changed:
		case <-ctx.Done():
			return false
		}
	}
}

const (
	// retryBase and retryCap bound the pause between two attempts, with full jitter.
	retryBase = 20 * time.Millisecond
	retryCap  = 250 * time.Millisecond
)

// pause backs off before attempt n+1, and returns early if the leader changes. It returns false if
// ctx ends first.
func pause(ctx context.Context, n int, atLeast time.Duration, changed <-chan struct{}) bool {
	ceiling := min(retryCap, retryBase<<min(n, 10)) // Ten doublings already exceed the cap.
	return async.SleepOrWake(ctx, min(atLeast, retryCap)+rand.N(ceiling), changed)
}

// GiveUp returns the response to a call that has timed out or cannot reach the leader. The error is
// definite only if no attempt may have run.
func (call *Call[A]) GiveUp(last error) (A, error) {
	var none A
	if call.FromState != nil {
		if answer, ok := call.FromState(); ok {
			return answer, nil
		}
	}
	switch {
	case call.mayHaveRun:
		return none, UnknownOutcome(last)
	case apierr.ReasonOf(last) == apierr.ReasonBusy:
		return none, last
	default:
		return none, fmt.Errorf("%w: no leader could be reached in time: %s", coordinator.ErrNotLeader, apierr.Message(last))
	}
}

// UnknownOutcome keeps the text of an attempt's error but does not wrap it, because its class
// describes only that attempt and not the whole call.
func UnknownOutcome(last error) error {
	return fmt.Errorf("%w: %s", coordinator.ErrOutcomeUnknown, apierr.Message(last))
}

// CallBudget is the timeout of a call without a client deadline, in addition to its
// transaction's timeout. It allows for several failovers.
const CallBudget = 10 * time.Second
