package submitmany

import (
	"context"
	"errors"
	"fmt"
	"io"
	"runtime"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/decree-tx/decree/fsm/async"
	"github.com/decree-tx/decree/transport/api/decree/unread"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
)

const (
	// maxFrameBytes and maxFrame bound a frame, well below the 4 MiB that a server
	// takes.
	maxFrameBytes = 1 << 20
	maxFrame      = 512
	// firstWindow bounds the submissions without an answer until the server says how
	// many it takes. Those beyond wait for that: as calls they would cost it a goroutine each.
	firstWindow = 256
)

var (
	// errOpening says that a stream takes nothing more before the server has answered.
	errOpening = errors.New("the stream is opening")
	// errClosing says that a stream takes nothing more.
	errClosing = errors.New("the stream is closing")
)

// stream is one SubmitMany stream, from its opening to its end. What arrives while a
// frame is sent is the next frame, so that frames grow with the load, and a single
// submission leaves at once.
type stream struct {
	// set once by open
	client *Client
	cut    context.CancelCauseFunc // ends it at once
	ready  chan struct{}           // holds a token while there is something for the sender
	opened chan struct{}           // closed by the first frame of the server, or the end

	answered bool // set and read by receive and what follows it

	// encodeMu is held while a frame is written, which reads what callers own.
	encodeMu sync.Mutex

	mu       sync.Mutex
	closing  bool          // takes no more; guarded by mu
	window   int           // bounds slots; guarded by mu
	waiting  []*submission // not yet sent; guarded by mu
	slots    []*submission // by sequence, those without an answer; guarded by mu
	canceled []uint64      // the sequences to cancel in the next frame; guarded by mu
	free     []uint64      // the sequences without a submission; guarded by mu
}

// enqueue queues a submission, unless untilDeposed has ended: whoever ends it cuts the stream
// next, and with it what was added before.
func (s *stream) enqueue(one *submission, untilDeposed context.Context) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	switch {
	case s.closing:
		return errClosing
	case ended(untilDeposed):
		return &BrokenError{Err: errDeposed}
	}
	if n := len(s.free); n > 0 {
		one.message.Sequence = s.free[n-1]
		s.free = s.free[:n-1]
		s.slots[one.message.GetSequence()] = one
	} else if n := len(s.slots); n < s.window {
		one.message.Sequence = uint64(n)
		s.slots = append(s.slots, one)
	} else {
		select {
		case <-s.opened:
			return ErrByCall
		default:
			return errOpening
		}
	}
	s.waiting = append(s.waiting, one)
	async.Signal(s.ready)
	return nil
}

// await returns when the submission is answered, or with an error if ctx ends
// first. kept says that the stream still holds it.
func (s *stream) await(ctx context.Context, one *submission) (kept bool, err error) {
	select {
	case <-one.done:
		return false, nil
	case <-ctx.Done():
	}
	s.mu.Lock()
	if !s.isWaiting(one) {
		s.mu.Unlock()
		<-one.done // just answered
		return false, nil
	}
	if one.sent {
		if errors.Is(ctx.Err(), context.Canceled) { // the server already knows the deadline
			s.canceled = append(s.canceled, one.message.GetSequence())
			async.Signal(s.ready)
		}
		s.mu.Unlock()
		s.encodeMu.Lock() // the caller may change its payload after this
		defer s.encodeMu.Unlock()
		return true, &BrokenError{Sent: true, Err: ctx.Err()}
	}
	defer s.mu.Unlock()
	s.waiting = slices.DeleteFunc(s.waiting, func(w *submission) bool { return w == one })
	s.release(one.message.GetSequence())
	return false, &BrokenError{Err: ctx.Err()}
}

// isWaiting reports whether the submission is not yet answered; mu is held.
func (s *stream) isWaiting(one *submission) bool {
	n := one.message.GetSequence()
	return n < uint64(len(s.slots)) && s.slots[n] == one
}

// release frees a sequence; mu is held.
func (s *stream) release(sequence uint64) {
	s.slots[sequence] = nil
	s.free = append(s.free, sequence)
}

// serve serves the stream until it ends.
func (s *stream) serve(ctx context.Context) {
	defer s.cut(nil)
	wire, err := decreev1.NewTransactionsClient(s.client.conn).SubmitMany(ctx)
	if err != nil {
		s.end(err, nil)
		return
	}
	var sender sync.WaitGroup
	sender.Go(func() { s.send(ctx, wire) })
	err = s.receive(wire)
	s.end(err, context.Cause(ctx))
	s.cut(nil)
	sender.Wait()
}

type wire = grpc.BidiStreamingClient[decreev1.SubmitManyRequest, decreev1.SubmitManyResponse]

// send sends until ctx ends, or the stream is closing and nothing waits.
func (s *stream) send(ctx context.Context, w wire) {
	for {
		select {
		case <-s.ready:
		case <-ctx.Done():
			return
		}
		runtime.Gosched() // whoever is about to submit may join the frame
		switch last, err := s.sendWaiting(w); {
		case errors.Is(err, io.EOF): // the server has ended it, and receive learns why
			return
		case err != nil:
			s.cut(err)
			return
		case last:
			w.CloseSend() // receive gets the error
			return
		}
	}
}

// sendWaiting sends what waits, and tells whether nothing can follow. Where it
// fails, receive gets the cause.
func (s *stream) sendWaiting(w wire) (last bool, err error) {
	for {
		message, last, err := s.encode(w)
		if err != nil || message == nil {
			return last, err
		}
		if err := w.SendMsg(message); err != nil {
			return false, err // its cause comes from receive
		}
	}
}

// encode writes the next frame; nil where nothing waits.
func (s *stream) encode(w wire) (message *grpc.PreparedMsg, last bool, err error) {
	s.encodeMu.Lock()
	defer s.encodeMu.Unlock()
	frame, last := s.nextFrame()
	if frame == nil {
		return nil, last, nil
	}
	message = &grpc.PreparedMsg{}
	return message, false, message.Encode(w, frame)
}

// nextFrame takes the next frame from what waits; nil where nothing does, and last
// where nothing will.
func (s *stream) nextFrame() (frame *decreev1.SubmitManyRequest, last bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	n, size := 0, 0
	for n < min(len(s.waiting), maxFrame) && size < maxFrameBytes {
		size += s.waiting[n].size
		n++
	}
	if n == 0 && len(s.canceled) == 0 {
		return nil, s.closing
	}
	frame = &decreev1.SubmitManyRequest{Submissions: make([]*decreev1.Submission, n), Canceled: s.canceled}
	s.canceled = nil
	now := time.Now()
	for i, one := range s.waiting[:n] {
		one.sent = true
		one.message.PatienceUs = patience(now, one.until)
		frame.Submissions[i] = &one.message
	}
	s.waiting = slices.Delete(s.waiting, 0, n)
	return frame, false
}

// patience is the time left, in microseconds; 0 is for ever.
func patience(now, until time.Time) uint64 {
	if until.IsZero() {
		return 0
	}
	return uint64(max(1, until.Sub(now).Microseconds()))
}

// receive hands out answers until the stream ends.
func (s *stream) receive(w wire) error {
	var done []*submission
	for {
		frame, err := w.Recv()
		if err != nil {
			return err
		}
		if n := frame.GetWindow(); n > 0 {
			s.setWindow(int(n))
		}
		if !s.answered {
			s.answered = true
			close(s.opened)
		}
		done = s.match(done[:0], frame.GetAnswers())
		for _, one := range done {
			one.done <- struct{}{}
		}
		clear(done)
		if frame.GetDraining() {
			s.close()
		}
	}
}

// setWindow sets how many submissions the server reads before it answers one.
func (s *stream) setWindow(window int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.window = window
}

// match appends the submissions that are answered. An answer to none is that of a
// server that is wrong, and is ignored.
func (s *stream) match(done []*submission, answers []*decreev1.SubmissionAnswer) []*submission {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, a := range answers {
		if a.GetSequence() >= uint64(len(s.slots)) || s.slots[a.GetSequence()] == nil {
			continue
		}
		one := s.slots[a.GetSequence()]
		one.answer = a
		s.release(a.GetSequence())
		done = append(done, one)
	}
	return done
}

// close has the stream take nothing more, and ends it once all is answered.
func (s *stream) close() {
	s.client.dropStream(s, drainRetry)
	s.mu.Lock()
	defer s.mu.Unlock()
	s.closing = true
	async.Signal(s.ready)
}

// end fails all submissions without an answer: the stream has ended. What became of those
// that were sent is not known.
func (s *stream) end(err, cause error) {
	calls, unsent, sent := classifyEnd(err, cause, s.answered)
	s.client.dropStream(s, calls)
	s.encodeMu.Lock() // callers may change their requests again once this frame is written
	defer s.encodeMu.Unlock()
	s.mu.Lock()
	defer s.mu.Unlock()
	s.closing = true
	if !s.answered {
		close(s.opened)
	}
	for _, one := range s.slots {
		if one == nil {
			continue
		}
		if one.err = unsent; one.sent {
			one.err = sent
		}
		one.done <- struct{}{}
	}
	s.slots, s.waiting = nil, nil
}

// classifyEnd returns the errors of the submissions that were not sent and of those that
// were, and for how long the node gets calls instead. Where a call may get a definite
// answer, it is left to a call. A node that has ever answered has the method, whatever it
// says later.
func classifyEnd(err, cause error, answered bool) (calls time.Duration, unsent, sent error) {
	if cause != nil {
		err = fmt.Errorf("%w (%w)", cause, err)
	}
	broken := fmt.Errorf("the stream broke: %s", err) // not wrapped: it is no answer
	unsent, sent = &BrokenError{Err: broken}, &BrokenError{Sent: true, Err: broken}
	switch code := status.Code(err); {
	case code == codes.Unavailable, code == codes.Canceled, code == codes.Unknown:
		return 0, unsent, sent
	case unread.NoMethod(status.Convert(err)) && !answered:
		return streamRetry, ErrByCall, ErrByCall
	default:
		return streamRetry, ErrByCall, sent
	}
}
