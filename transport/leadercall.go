package transport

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
	"github.com/decree-tx/decree/fsm/async"
)

// leaderCall is a call that only the leader can carry out, such as a submission. The
// node that a client asks runs it if it leads, and otherwise forwards it to the leader.
type leaderCall[A any] struct {
	txid   string        // for errors; empty where the call is not about a transaction
	budget time.Duration // bounds the call when its client did not
	once   bool          // it must not be repeated where it may have been carried out
	// readOnly means that the call changes nothing, so its outcome is never unknown.
	readOnly bool

	// local carries it out here, remote at the leader. Both are idempotent unless
	// once is set.
	local  func(ctx context.Context) (A, error)
	remote func(ctx context.Context, conn *grpc.ClientConn) (A, error)
	// fromState answers from the state that is applied here, when time is up; nil
	// where there is nothing to look for. What a node shows as decided is final.
	fromState func() (A, bool)

	mayHaveRun bool // an attempt that ended without an answer may have been carried out
	// failed is the error of an attempt that the coordinator has already made here, for
	// a submission that came by a stream. It counts as the first attempt.
	failed error
}

// rpc makes a leaderCall's remote from a generated client's method.
func rpc[C, Q, A any](
	client func(grpc.ClientConnInterface) C, method func(C, context.Context, Q, ...grpc.CallOption) (A, error), req Q,
) func(context.Context, *grpc.ClientConn) (A, error) {
	return func(ctx context.Context, conn *grpc.ClientConn) (A, error) { return method(client(conn), ctx, req) }
}

// callLeader has the leader carry out a call: this node, or the one that leads. While
// there is no leader, or an attempt ends without a definite answer, it waits for a
// change and tries again, until the client's time is up or this node has been out of
// touch with the leader for Config.LeaderTimeout. The error is a status.
func callLeader[A any](ctx context.Context, s *Server, call *leaderCall[A]) (A, error) {
	ctx, cancel := withBudget(ctx, call.budget)
	defer cancel()
	return runLeaderCall(ctx, s, hops(ctx), call)
}

// runLeaderCall is callLeader in a context that is bounded already, for a call that was
// forwarded hops times. A forwarded call is tried once and only here: the node that
// forwarded it repeats it.
func runLeaderCall[A any](ctx context.Context, s *Server, hops int, call *leaderCall[A]) (answer A, err error) {
	if call.failed == nil { // an attempt that was made has its place among the node's calls
		if err := s.enter(); err != nil {
			return answer, refuse(err, call.txid)
		}
	}
	defer s.leave()
	if hops > 0 {
		answer, err = runForwarded(ctx, s, hops, call)
	} else {
		answer, err = retry(ctx, s, call)
	}
	return answer, refuse(err, call.txid)
}

// retry makes attempts until one has a definite answer or the time is up.
func retry[A any](ctx context.Context, s *Server, call *leaderCall[A]) (A, error) {
	var none A
	began := time.Now()
	for n := 0; ; n++ { // attempts under one leader
		now := s.observer.view() // before the attempt, so that no change is missed after it
		answer, err := attempt(ctx, s, call, now, began)
		if err == nil {
			return answer, nil
		}
		f, after := judge(err)
		switch {
		case call.mayHaveRun && reasonOf(err) == reasonDenied:
			// This leader's access file says nothing about what an earlier attempt did.
			return giveUp(call, err)
		case f == answered:
			return none, err
		case f == mayHaveRun:
			call.mayHaveRun = !call.readOnly
			if call.once {
				return none, unknownOutcome(err)
			}
		case reasonOf(err) == reasonBusy && !call.mayHaveRun:
			return none, err // the client waits: it knows what else it has to do
		}
		if !pause(ctx, n, after, now.changed) || !time.Now().Before(s.leaderDeadline(began)) {
			return giveUp(call, err)
		}
		if async.IsClosed(now.changed) {
			n = -1 // pauses start short again: a new leader is ready within milliseconds
		}
	}
}

// leaderDeadline returns when a call stops waiting for a leader, so that its client can try
// another node. The deadline moves for as long as the leader answers or an election advances.
func (s *Server) leaderDeadline(began time.Time) time.Time {
	if progress := s.observer.lastProgress(); progress.After(began) {
		began = progress
	}
	return began.Add(s.cfg.LeaderTimeout)
}

// attempt makes one attempt, where the leader is believed to be. began is when the call
// started.
func attempt[A any](ctx context.Context, s *Server, call *leaderCall[A], now leadership, began time.Time) (A, error) {
	var none A
	if err := call.takeFailed(); err != nil {
		return none, err
	}
	switch {
	case s.cfg.Coordinator.Leads():
		return call.local(ctx)
	case now.leader == (cluster.Peer{}):
		return none, fmt.Errorf("%w and no leader is known", coordinator.ErrNotLeader)
	case now.leader.ID == s.observer.self:
		return none, fmt.Errorf("%w yet", coordinator.ErrNotLeader)
	}
	connecting, cancel := context.WithDeadline(ctx, s.leaderDeadline(began))
	conn, err := s.leaderLink.connect(connecting, now.leader)
	cancel()
	if err != nil {
		return none, err
	}
	// A call that must not be repeated is not cut when another node leads: it would not be
	// sent there, and it may itself be what replaced the leader.
	if !call.once {
		var cut context.CancelCauseFunc
		ctx, cut = context.WithCancelCause(ctx)
		defer cut(nil)
		defer context.AfterFunc(now.untilDeposed, func() { cut(errDeposed) })()
	}
	return call.remote(forwarded(ctx), conn)
}

// askLeaderTimeout bounds askLeader: without the leader a node answers from its own state.
const askLeaderTimeout = time.Second

// askLeader makes one attempt to have another node answer, which leads.
func askLeader[A any](ctx context.Context, s *Server, remote func(context.Context, *grpc.ClientConn) (A, error)) (A, error) {
	ctx, cancel := context.WithTimeout(ctx, askLeaderTimeout)
	defer cancel()
	local := func(context.Context) (none A, err error) { return none, coordinator.ErrNotLeader } // the caller has that state
	return attempt(ctx, s, &leaderCall[A]{local: local, remote: remote}, s.observer.view(), time.Now())
}

// takeFailed returns the error of the attempt that was already made, once.
func (call *leaderCall[A]) takeFailed() error {
	err := call.failed
	call.failed = nil
	return err
}

// runForwarded carries out a call that another node forwarded to this one.
func runForwarded[A any](ctx context.Context, s *Server, hops int, call *leaderCall[A]) (A, error) {
	var none A
	if err := call.takeFailed(); err != nil {
		return none, err
	}
	if hops > maxHops || !s.leadsSoon(ctx) {
		return none, fmt.Errorf("%w and cannot forward a request that was already forwarded", coordinator.ErrNotLeader)
	}
	return call.local(ctx)
}

// maxHops is how often a call may be forwarded. The node that a client asks finds out
// who leads; a node that was wrongly taken for the leader says so and forwards nothing,
// so that a call never travels in circles.
const maxHops = 1

// hops is how often a call was forwarded before it came here.
func hops(ctx context.Context) int {
	sent := metadata.ValueFromIncomingContext(ctx, metadataHop)
	if len(sent) == 0 {
		return 0
	}
	n, err := strconv.Atoi(sent[0])
	if err != nil || n < 0 {
		return maxHops + 1 // no node of ours sent that
	}
	return n
}

// electPatience bounds how long a node that was elected takes to lead: a barrier
// and an entry, some milliseconds, and on a busy disk some more.
const electPatience = 250 * time.Millisecond

// leadsSoon reports whether this node drives transactions. It waits for a node that has
// just been elected, because whoever forwards a call cannot know when that one is ready.
func (s *Server) leadsSoon(ctx context.Context) bool {
	if s.cfg.Coordinator.Leads() {
		return true
	}
	ctx, cancel := context.WithTimeout(ctx, electPatience)
	defer cancel()
	for {
		now := s.observer.view()
		switch {
		case s.cfg.Coordinator.Leads():
			return true
		case now.leader.ID != s.observer.self:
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

// pause waits before attempt n+1, or until who leads has changed. It is false when ctx
// ends first.
func pause(ctx context.Context, n int, atLeast time.Duration, changed <-chan struct{}) bool {
	ceiling := min(retryCap, retryBase<<min(n, 10)) // past ten doublings the cap holds
	return async.SleepOrWake(ctx, min(atLeast, retryCap)+rand.N(ceiling), changed)
}

// giveUp answers when time is up or the leader is out of reach. The error is definite only if
// no attempt may have run.
func giveUp[A any](call *leaderCall[A], last error) (A, error) {
	var none A
	if call.fromState != nil {
		if answer, ok := call.fromState(); ok {
			return answer, nil
		}
	}
	switch {
	case call.mayHaveRun:
		return none, unknownOutcome(last)
	case reasonOf(last) == reasonBusy:
		return none, last
	default:
		return none, fmt.Errorf("%w: no leader could be reached in time: %s", coordinator.ErrNotLeader, message(last))
	}
}

// unknownOutcome keeps the text of an attempt's error but not its class, which speaks of
// that one attempt and not of the call.
func unknownOutcome(last error) error {
	return fmt.Errorf("%w: %s", coordinator.ErrOutcomeUnknown, message(last))
}

const (
	// callBudget bounds a call whose client set no deadline, beside the time that
	// its transaction may take: several failovers.
	callBudget = 10 * time.Second
	// joinBudget takes its place for AddNode: the new node first catches up.
	joinBudget = 2 * time.Minute

	// answerMargin is how long before the client's deadline this node answers with
	// what is known by then: "committed, not yet delivered" is worth nothing after
	// it. A network round trip and some scheduling fit in.
	answerMargin = 50 * time.Millisecond
	// answerShare bounds the margin to that part of a short deadline.
	answerShare = 8
)

// withBudget ends ctx a little before the client's deadline, or after budget where the
// client set none.
func withBudget(ctx context.Context, budget time.Duration) (context.Context, context.CancelFunc) {
	deadline, ok := ctx.Deadline()
	if !ok {
		return context.WithTimeout(ctx, budget)
	}
	return context.WithDeadline(ctx, deadline.Add(-margin(time.Until(deadline))))
}

// margin is how long before the end of a client's time this node answers.
func margin(left time.Duration) time.Duration {
	return min(answerMargin, max(0, left/answerShare))
}
