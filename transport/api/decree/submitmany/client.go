// Package submitmany implements the client side of the SubmitMany RPC of decree.v1. A
// [Client] sends all submissions to one node over one stream. Both applications and
// forwarding nodes use it. The package manages the stream, its goroutines and its limits;
// the caller decides what to do about a submission that gets no response.
package submitmany

import (
	"context"
	"errors"
	"sync"
	"time"

	spb "google.golang.org/genproto/googleapis/rpc/status"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
)

const (
	// maxBytes is the size of the largest submission that uses the stream. A larger one would delay
	// the others, so it is sent as a unary call.
	maxBytes = 256 << 10
	// streamRetry is how long unary calls are used after a node failed to serve the stream, as it
	// may behind a proxy. The client then tries a stream again.
	streamRetry = time.Minute
	// drainRetry is the same for a node that is about to stop.
	drainRetry = time.Second
)

// ErrByCall means that the submission was not sent and must be sent as a separate Submit
// call.
var ErrByCall = errors.New("the submission must be sent as a separate call")

// A BrokenError reports that the stream broke, or the submission's context was done,
// before the response arrived. It wraps only context errors. Other causes say nothing
// about this submission and are kept as text.
type BrokenError struct {
	Sent bool // if true, the submission may have run; if false, it did not
	Err  error
}

func (e *BrokenError) Error() string { return e.Err.Error() }

// Unwrap returns the underlying error.
func (e *BrokenError) Unwrap() error { return e.Err }

// A Client sends submissions to one node. It opens a stream on first use and again
// whenever the stream has ended. It is safe for concurrent use.
type Client struct {
	// set once by New
	conn    *grpc.ClientConn
	ready   func(context.Context) error
	alive   context.Context
	end     context.CancelFunc
	streams sync.WaitGroup

	spare sync.Pool // finished submissions, for reuse

	mu         sync.Mutex
	closed     bool                 // guarded by mu
	stream     *stream              // guarded by mu: the stream for new submissions, or nil
	running    map[*stream]struct{} // guarded by mu: all streams that have not ended
	callsUntil time.Time            // guarded by mu: use unary calls until this time
}

// New returns a client that uses conn. Its streams carry the outgoing metadata of ctx and
// end when ctx is done. Before opening a stream, the client calls ready to wait for the
// connection, and returns any error from ready unchanged.
func New(ctx context.Context, conn *grpc.ClientConn, ready func(context.Context) error) *Client {
	c := &Client{conn: conn, ready: ready, running: make(map[*stream]struct{})}
	c.alive, c.end = context.WithCancel(ctx)
	return c
}

// Close closes the stream and waits for its goroutines to exit.
func (c *Client) Close() {
	c.mu.Lock()
	c.closed = true
	c.mu.Unlock()
	c.end()
	c.streams.Wait()
}

// Cut closes every stream and fails the submissions that are waiting for a response. The
// client remains usable.
func (c *Client) Cut(cause error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for s := range c.running {
		s.cut(cause)
	}
}

// Submit sends a submission and waits for its response, like the Submit RPC. The deadline
// of ctx is sent with it. The error is the node's own status, a [BrokenError] or
// [ErrByCall].
//
// Once untilDeposed is done, nothing more is sent to the node, because another node is the
// leader and this one may hang. A nil untilDeposed is never done. After canceling it, the
// caller must call [Client.Cut] to fail the submissions already sent.
func (c *Client) Submit(ctx, untilDeposed context.Context, req *decreev1.SubmitRequest) (*decreev1.Result, error) {
	return c.SubmitFor(ctx, untilDeposed, "", req)
}

// SubmitFor is like [Client.Submit], for a node that forwards a submission on behalf of
// caller, given as role/name. The caller is empty if the cluster does not authenticate
// callers.
func (c *Client) SubmitFor(ctx, untilDeposed context.Context, caller string, req *decreev1.SubmitRequest) (*decreev1.Result, error) {
	size := sizeOf(req)
	if size > maxBytes {
		return nil, ErrByCall
	}
	one, _ := c.spare.Get().(*submission)
	if one == nil {
		one = &submission{done: make(chan struct{}, 1)}
	}
	one.message.Request, one.message.Caller, one.size = req, caller, size
	one.until, _ = ctx.Deadline()
	s, err := c.enqueue(ctx, untilDeposed, one)
	if err == nil {
		var kept bool
		if kept, err = s.await(ctx, one); kept {
			return nil, err
		}
	}
	var result *decreev1.Result
	if err == nil {
		result, err = one.outcome()
	}
	one.message.Request, one.answer, one.err, one.sent = nil, nil, nil, false
	c.spare.Put(one)
	return result, err
}

// sizeOf estimates a request's encoded size from the fields that can be large.
func sizeOf(req *decreev1.SubmitRequest) int {
	n := 64
	for name, value := range req.GetLabels() {
		n += 8 + len(name) + len(value)
	}
	for _, b := range req.GetBranches() {
		n += 16 + len(b.GetParticipant()) + len(b.GetPayload()) + len(b.GetWrittenJson())
		if b.GetJson() != nil {
			n += proto.Size(b.GetJson())
		}
	}
	return n
}

// enqueue queues a submission on the stream, opening one if necessary.
func (c *Client) enqueue(ctx, untilDeposed context.Context, one *submission) (*stream, error) {
	for {
		s, err := c.open(ctx, untilDeposed)
		if err != nil {
			return nil, err
		}
		switch err := s.enqueue(one, untilDeposed); {
		case errors.Is(err, errOpening):
			select {
			case <-s.opened:
			case <-ctx.Done():
				return nil, &BrokenError{Err: ctx.Err()}
			}
		case !errors.Is(err, errClosing):
			return s, err
		}
	}
}

// open returns the stream, and opens one if there is none.
func (c *Client) open(ctx, untilDeposed context.Context) (*stream, error) {
	if s, err := c.current(); s != nil || err != nil {
		return s, err
	}
	if ended(untilDeposed) {
		return nil, &BrokenError{Err: errDeposed}
	}
	if err := c.connect(ctx, untilDeposed); err != nil {
		return nil, err
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	switch {
	case c.closed:
		return nil, ErrByCall // The unary call then fails with the connection's error.
	case c.stream != nil: // Another goroutine has opened one.
		return c.stream, nil
	}
	s := &stream{client: c, ready: make(chan struct{}, 1), opened: make(chan struct{}), window: firstWindow}
	ctx, s.cut = context.WithCancelCause(c.alive)
	c.stream, c.running[s] = s, struct{}{}
	c.streams.Go(func() {
		defer c.ended(s)
		s.serve(ctx)
	})
	return s, nil
}

// connect waits until the connection is up.
func (c *Client) connect(ctx, untilDeposed context.Context) error {
	if untilDeposed != nil {
		var cancel context.CancelFunc
		ctx, cancel = context.WithCancel(ctx)
		defer cancel()
		defer context.AfterFunc(untilDeposed, cancel)()
	}
	return c.ready(ctx)
}

// errDeposed means that a submission was not sent because the node is no longer the leader.
var errDeposed = errors.New("another node is now the leader")

func ended(untilDeposed context.Context) bool {
	return untilDeposed != nil && untilDeposed.Err() != nil
}

// ended removes a stream that has ended.
func (c *Client) ended(s *stream) {
	c.mu.Lock()
	defer c.mu.Unlock()
	delete(c.running, s)
}

// current returns the open stream, if there is one.
func (c *Client) current() (*stream, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.stream == nil && time.Now().Before(c.callsUntil) {
		return nil, ErrByCall
	}
	return c.stream, nil
}

// dropStream stops using s for new submissions. If calls is positive, they are sent as unary calls
// for that long.
func (c *Client) dropStream(s *stream, calls time.Duration) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.stream == s {
		c.stream = nil
	}
	if calls > 0 {
		c.callsUntil = time.Now().Add(calls)
	}
}

// submission is a request that is waiting for its response.
type submission struct {
	message decreev1.Submission
	size    int
	until   time.Time // its context's deadline, or zero

	sent   bool          // guarded by stream.mu
	done   chan struct{} // signalled once the fields below are set
	answer *decreev1.SubmissionAnswer
	err    error
}

// outcome converts the response to what a unary Submit would have returned.
func (one *submission) outcome() (*decreev1.Result, error) {
	if one.err != nil {
		return nil, one.err
	}
	r, why := one.answer.GetResult(), one.answer.GetError()
	switch {
	case codes.Code(why.GetCode()) != codes.OK:
		return nil, status.ErrorProto(&spb.Status{Code: why.GetCode(), Message: why.GetMessage(), Details: why.GetDetails()})
	case r == nil:
		return nil, &BrokenError{Sent: true, Err: errNoAnswer}
	case r.GetTxid() == "":
		r.Txid = one.message.GetRequest().GetTxid()
	}
	return r, nil
}

var errNoAnswer = errors.New("the response has neither a result nor an error")
