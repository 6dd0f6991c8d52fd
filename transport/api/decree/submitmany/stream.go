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

	"github.com/decree-tx/decree/fsm/support/async"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/internal/grpcerr"
)

const (
	// maxFrameBytes and maxFrame keep a frame well below the server's limit of 4 MiB.
	maxFrameBytes = 1 << 20
	maxFrame      = 512
	// firstWindow limits the submissions in flight until the server announces its window. Further
	// submissions wait for that, because each unary call would cost the server a goroutine.
	firstWindow = 256
)

var (
	// errOpening means that firstWindow is full and the server has not responded yet.
	errOpening = errors.New("the stream is opening")
	// errClosing means that the stream accepts no more submissions.
	errClosing = errors.New("the stream is closing")
)

// stream is one SubmitMany stream. Submissions that arrive while a frame is being sent form the
// next frame. Batches therefore grow with the load, and a lone submission is sent immediately.
type stream struct {
	// set once by open
	client *Client
	cut    context.CancelCauseFunc // cancels the stream
	ready  chan struct{}           // signalled when the sender has work
	opened chan struct{}           // closed at the server's first frame, or when the stream ends

	answered bool // owned by serve: the server has sent a frame

	// encodeMu is held while a frame is encoded, because encoding reads the callers' requests.
	encodeMu sync.Mutex

	mu       sync.Mutex
	closing  bool          // guarded by mu: new submissions are rejected
	window   int           // guarded by mu: the maximum length of slots
	waiting  []*submission // guarded by mu: not yet sent
	slots    []*submission // guarded by mu: unanswered submissions, indexed by sequence
	canceled []uint64      // guarded by mu: the sequences to cancel in the next frame
	free     []uint64      // guarded by mu: unused sequences
}

// enqueue queues a submission unless untilDeposed is done. The code that cancels untilDeposed calls
// Cut afterwards, which fails the submissions that were queued earlier.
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

// await waits for the submission's response, and returns an error if ctx ends first. If kept is
// true, the stream still references the submission, so it must not be reused.
func (s *stream) await(ctx context.Context, one *submission) (kept bool, err error) {
	select {
	case <-one.done:
		return false, nil
	case <-ctx.Done():
	}
	s.mu.Lock()
	if !s.isWaiting(one) {
		s.mu.Unlock()
		<-one.done // The response has just arrived.
		return false, nil
	}
	if one.sent {
		if errors.Is(ctx.Err(), context.Canceled) { // the server already knows the deadline
			s.canceled = append(s.canceled, one.message.GetSequence())
			async.Signal(s.ready)
		}
		s.mu.Unlock()
		s.encodeMu.Lock() // Wait for the encoder, because the caller may then modify its payload.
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

// send writes frames until ctx ends, or until the stream is closing and its queue is empty.
func (s *stream) send(ctx context.Context, w wire) {
	for {
		select {
		case <-s.ready:
		case <-ctx.Done():
			return
		}
		runtime.Gosched() // Let other submitters join this frame.
		switch last, err := s.sendWaiting(w); {
		case errors.Is(err, io.EOF): // The server ended the stream, and receive gets the cause.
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

// sendWaiting sends the queued submissions. last is true if no more can be queued. If sending
// fails, receive gets the cause.
func (s *stream) sendWaiting(w wire) (last bool, err error) {
	for {
		message, last, err := s.encode(w)
		if err != nil || message == nil {
			return last, err
		}
		if err := w.SendMsg(message); err != nil {
			return false, err
		}
	}
}

// encode encodes the next frame. The message is nil if nothing is queued.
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

// nextFrame takes a frame from the queue. If the queue is empty, frame is nil and last reports
// whether the stream is closing.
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
		one.message.PatienceUs = remainingMicros(now, one.until)
		frame.Submissions[i] = &one.message
	}
	s.waiting = slices.Delete(s.waiting, 0, n)
	return frame, false
}

// remainingMicros returns the remaining time in microseconds, or 0 if there is no deadline.
func remainingMicros(now, until time.Time) uint64 {
	if until.IsZero() {
		return 0
	}
	return uint64(max(1, until.Sub(now).Microseconds()))
}

// receive passes responses to their submissions until the stream ends.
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

// setWindow sets the number of unanswered submissions that the server allows.
func (s *stream) setWindow(window int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.window = window
}

// match stores each answer in its submission and appends that to done. It ignores answers with an
// unknown sequence, which only a faulty server sends.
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

// close stops accepting submissions. The stream ends once all have been answered.
func (s *stream) close() {
	s.client.dropStream(s, drainRetry)
	s.mu.Lock()
	defer s.mu.Unlock()
	s.closing = true
	async.Signal(s.ready)
}

// end fails the unanswered submissions after the stream has ended. The outcome of those that were
// sent is unknown.
func (s *stream) end(err, cause error) {
	calls, unsent, sent := classifyEnd(err, cause, s.answered)
	s.client.dropStream(s, calls)
	s.encodeMu.Lock() // Callers may modify their requests only after the current frame is encoded.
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

// classifyEnd returns how long to use unary calls, and the errors for unsent and sent submissions.
// It returns ErrByCall where a unary call could get a definite response. If the node has responded
// on this stream, it has the method, so a later UNIMPLEMENTED proves nothing.
func classifyEnd(err, cause error, answered bool) (calls time.Duration, unsent, sent error) {
	if cause != nil {
		err = fmt.Errorf("%w (%w)", cause, err)
	}
	broken := fmt.Errorf("the stream broke: %s", err) // Not wrapped, because it is not a submission's status.
	unsent, sent = &BrokenError{Err: broken}, &BrokenError{Sent: true, Err: broken}
	switch code := status.Code(err); {
	case code == codes.Unavailable, code == codes.Canceled, code == codes.Unknown:
		return 0, unsent, sent
	case grpcerr.IsUnknownMethod(status.Convert(err)) && !answered:
		return streamRetry, ErrByCall, ErrByCall
	default:
		return streamRetry, ErrByCall, sent
	}
}
