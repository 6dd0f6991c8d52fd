package grpcparticipant

import (
	"context"
	"errors"
	"io"
	"runtime"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/decree-tx/decree/fsm/support/async"
	"github.com/decree-tx/decree/participants"
	participantv1 "github.com/decree-tx/decree/transport/api/decree/participant/v1"
)

const (
	// maxFrame limits the total size of the calls in one message, in bytes. A service built on
	// transport/branch accepts this size regardless of its payload limit.
	maxFrame = 48 << 10
	// maxStreamed is the largest payload that is sent on the stream. A larger one would delay the
	// calls behind it, so it uses a unary RPC.
	maxStreamed = 16 << 10
	// callSize is a generous estimate of a call's encoded size without its payload.
	callSize = 128
	// maxOpen limits the unanswered calls on a stream, unless the service announces a smaller
	// window. The coordinator's own limit per participant is lower.
	maxOpen = 1024
	// maxWaiting limits the bytes that are queued while the service is not reading. Further calls
	// use unary RPCs.
	maxWaiting = 1 << 20
)

// stream is an open CallMany stream. Callers queue their calls, a sender goroutine sends them, and
// a receiver goroutine delivers the answers.
//
// The sender sends everything in the queue as soon as its previous Send returns. A single call is
// therefore sent immediately, and calls that arrive during a Send share the next message. A service
// that stops reading blocks only the sender.
type stream struct {
	// These fields are set once.
	wire   grpc.BidiStreamingClient[participantv1.CallManyRequest, participantv1.CallManyResponse]
	window int
	wake   chan struct{} // signals that the sender has work

	mu sync.Mutex // guards the fields below

	retired   bool // the stream accepts no more calls
	sequence  uint64
	open      map[uint64]*call // unanswered calls by sequence; nil for a canceled call
	waiting   []*call          // the open calls that are not yet sent, in order
	bytes     int              // the total size of waiting
	cancelled []uint64         // sent calls whose cancellation is not yet sent

	message message // owned by the sender
}

// call is one prepare, commit or abort on a stream.
type call struct {
	kind     kind
	branch   participants.Branch
	txid     string
	deadline time.Time // zero means no deadline

	sequence uint64 // assigned by enqueue
	sent     bool   // guarded by the stream's mu

	// Either result or listener receives the result exactly once, unless the call is canceled
	// first.
	result   chan result           // has capacity 1
	listener participants.Listener // set only by Start
	stream   *stream               // set only by Start
}

// finish delivers the call's result.
func (c *call) finish(r result) {
	if c.listener == nil {
		c.result <- r
		return
	}
	c.listener.Ended(c.outcome(r))
}

// result is the answer or the error with which a call ended.
type result struct {
	answer *participantv1.CallAnswer
	err    error // a status, or errNotSent
}

// errNotSent means that the call was never sent, so it is safe to send it as a unary RPC.
var errNotSent = errors.New("the call was not sent")

func newStream(wire grpc.BidiStreamingClient[participantv1.CallManyRequest, participantv1.CallManyResponse], window uint32) *stream {
	s := &stream{wire: wire, window: maxOpen, wake: make(chan struct{}, 1), open: map[uint64]*call{}}
	if 0 < window && window < maxOpen {
		s.window = int(window)
	}
	return s
}

// do makes one call and waits for its result. It returns errNotSent if the stream is full or ends
// before the call is sent.
func (s *stream) do(ctx context.Context, c *call) (*participantv1.CallAnswer, error) {
	if !s.enqueue(c) {
		return nil, errNotSent
	}
	var r result
	select {
	case r = <-c.result:
	case <-ctx.Done():
		if s.cancelCall(c) {
			return nil, status.FromContextError(ctx.Err()).Err()
		}
		r = <-c.result // The receiver is already delivering the result.
	}
	return r.answer, r.err
}

func (s *stream) enqueue(c *call) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.retired || len(s.open) >= s.window || s.bytes+c.size() > maxWaiting {
		return false
	}
	s.sequence++
	c.sequence, c.sent = s.sequence, false
	s.open[c.sequence] = c
	s.waiting = append(s.waiting, c)
	s.bytes += c.size()
	s.wakeSender()
	return true
}

func (s *stream) wakeSender() { async.Signal(s.wake) }

// cancelCall cancels a call, and returns false if its result is already being delivered. An unsent
// call is removed from the queue. A sent call counts against the window until it is answered,
// because the service may still be working on it.
func (s *stream) cancelCall(c *call) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	switch {
	case s.open[c.sequence] != c:
		return false
	case c.sent:
		s.open[c.sequence] = nil
		s.cancelled = append(s.cancelled, c.sequence)
		s.wakeSender()
	default:
		delete(s.open, c.sequence)
		i := slices.Index(s.waiting, c)
		s.waiting = slices.Delete(s.waiting, i, i+1)
		s.bytes -= c.size()
	}
	return true
}

// retire stops the stream from accepting calls. The sender closes its side once all accepted calls
// have been answered.
func (s *stream) retire() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.retired = true
	s.wakeSender()
}

// retireIdle retires the stream if it has no open calls and has accepted none since the previous
// check. It returns the latest sequence number, which the caller passes to the next check.
func (s *stream) retireIdle(lastSequence uint64) (now uint64, retired bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.open) == 0 && s.sequence == lastSequence {
		s.retired = true
		s.wakeSender()
	}
	return s.sequence, s.retired
}

// send sends queued calls until the stream ends, or is retired and has no open calls.
func (s *stream) send(ctx context.Context) {
	for {
		select {
		case <-s.wake:
		case <-ctx.Done():
			return
		}
		// Callers that just received answers are about to call again. Yielding to them produces
		// messages of 20 calls instead of one or two. That nearly halves the cost of a call, and
		// adds no measurable delay for a single caller.
		runtime.Gosched()
		for {
			m, more := s.next()
			if m == nil {
				if !more {
					_ = s.wire.CloseSend() // CloseSend always returns nil.
					return
				}
				break
			}
			if s.wire.Send(m) != nil {
				return // Recv returns the cause to the receiver.
			}
		}
	}
}

// next builds a message from the queued calls and cancellations. It returns nil if there are none,
// and more is false if there will never be any.
func (s *stream) next() (m *participantv1.CallManyRequest, more bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.waiting)+len(s.cancelled) == 0 {
		return nil, !s.retired || len(s.open) > 0
	}
	s.message.reset(s.cancelled)
	s.cancelled = s.cancelled[:0]
	n := 0
	for n < len(s.waiting) && s.message.add(s.waiting[n]) {
		s.waiting[n].sent = true
		s.bytes -= s.waiting[n].size()
		n++
	}
	s.waiting = slices.Delete(s.waiting, 0, n)
	if len(s.waiting) > 0 {
		s.wakeSender()
	}
	return &s.message.CallManyRequest, true
}

// receive delivers answers until the stream ends, and then fails the remaining calls. It reports
// whether any answer arrived. The error is nil if the stream ended cleanly and no sent call was
// waiting for its answer.
func (s *stream) receive() (answered bool, err error) {
	var ended []*call
	for {
		m, err := s.wire.Recv()
		if err != nil {
			if cut := s.fail(err); cut == 0 && errors.Is(err, io.EOF) {
				return answered, nil
			}
			return answered, err
		}
		ended = s.match(m.GetAnswers(), ended[:0])
		for i, c := range ended {
			if c != nil {
				c.finish(result{answer: m.GetAnswers()[i]})
			}
		}
		answered = answered || len(ended) > 0
	}
}

// match removes the answered calls from open, and appends one element per answer to into. The
// element is nil if no caller is waiting for that answer.
func (s *stream) match(answers []*participantv1.CallAnswer, into []*call) []*call {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, a := range answers {
		c := s.open[a.GetSequence()]
		if c != nil && !c.sent {
			c = nil
		} else {
			delete(s.open, a.GetSequence())
		}
		into = append(into, c)
	}
	if s.retired && len(s.open) == 0 {
		s.wakeSender()
	}
	return into
}

// fail fails all open calls and returns how many of them had been sent. The service may still run
// those, so they get UNAVAILABLE (an unknown outcome) regardless of the stream's own status.
func (s *stream) fail(err error) (cut int) {
	broke := result{err: status.Errorf(codes.Unavailable, "the stream broke: %v", err)}
	if errors.Is(err, io.EOF) {
		broke.err = status.Error(codes.Unavailable, "the service ended the stream")
	}
	s.mu.Lock()
	open := s.open
	s.retired, s.open, s.waiting = true, nil, nil
	s.mu.Unlock()
	for _, c := range open {
		switch {
		case c == nil:
		case c.sent:
			cut++
			c.finish(broke)
		default:
			c.finish(result{err: errNotSent})
		}
	}
	return cut
}
