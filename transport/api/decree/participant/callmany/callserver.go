package callmany

import (
	"context"
	"sync"
	"time"

	"google.golang.org/grpc/status"

	participantv1 "github.com/decree-tx/decree/transport/api/decree/participant/v1"
)

const (
	// maxIdle limits a stream's idle workers, to about half a megabyte of stacks. Further workers
	// are started on demand.
	maxIdle = 64
	// fullMessage is the number of answers that triggers a send even if more are about to follow. A
	// larger batch would barely reduce the cost per answer.
	fullMessage = 64
	// maxMessage limits the number of answers in a message, so that it stays below gRPC's limit of
	// 4 MiB even if every answer has the maximum size.
	maxMessage = 512
)

// call is a call that has been received but not yet answered.
type call struct {
	*participantv1.Call
	ctx callContext
}

// callServer answers the calls on one stream. A reader queues the calls, workers run them, and a
// sender sends the answers. They block each other only when the window is full.
//
// Two techniques keep calls cheap. First, only one worker is woken at a time, and it wakes the next
// before it starts its call. With fast handlers, a few goroutines do all the work. With handlers
// that block, there is soon one goroutine per call. Second, answers are batched for as long as
// workers are still taking calls from the queue. Emptying the queue needs only CPU time, so a
// blocked call never delays other answers.
type callServer struct {
	// These fields are set once.
	ctx     context.Context // ends with the stream
	handler Handler
	workers sync.WaitGroup

	mu sync.Mutex // guards the fields below

	open        map[uint64]*call // queued and running calls, by sequence
	unanswered  int              // calls that were read and whose answer was not sent
	hasCapacity sync.Cond        // signaled when unanswered falls or the stream ends

	queue       queue
	idle        int       // the number of waiting workers
	called      bool      // a worker was woken and has not reached the queue
	hasWork     sync.Cond // signaled when called or noMoreCalls is set
	noMoreCalls bool

	answers       []*participantv1.CallAnswer
	answersDue    bool      // answers should be sent without further delay
	hasAnswers    sync.Cond // signaled when answersDue or noMoreAnswers is set
	noMoreAnswers bool
}

func newCallServer(ctx context.Context, h Handler) *callServer {
	s := &callServer{ctx: ctx, handler: h, open: map[uint64]*call{}}
	s.hasCapacity.L, s.hasWork.L, s.hasAnswers.L = &s.mu, &s.mu, &s.mu
	return s
}

// enqueue queues the calls of one message. It blocks while Window calls are unanswered, which only
// affects a caller that ignores the window. It returns an error if the stream ends.
func (s *callServer) enqueue(frame *participantv1.CallManyRequest) error {
	now := time.Now()
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, sequence := range frame.GetCancelled() {
		if c := s.open[sequence]; c != nil {
			c.ctx.end()
		}
	}
	for _, w := range frame.GetCalls() {
		for s.unanswered >= Window && s.ctx.Err() == nil {
			s.hasCapacity.Wait()
		}
		if err := s.streamError(); err != nil {
			return err
		}
		if s.open[w.GetSequence()] != nil {
			return errInUse(w.GetSequence())
		}
		fillBranches(w, frame)
		c := &call{Call: w, ctx: callContext{parent: s.ctx}}
		if timeout := w.GetPatienceUs(); timeout > 0 {
			c.ctx.deadline = now.Add(microseconds(timeout))
		}
		s.open[w.GetSequence()] = c
		s.unanswered++
		s.queue.push(c)
		s.callWorker()
	}
	return nil
}

// streamError returns an error if the stream has broken or been canceled.
func (s *callServer) streamError() error {
	if err := s.ctx.Err(); err != nil {
		return status.FromContextError(err).Err()
	}
	return nil
}

// wakeReader wakes a blocked enqueue after the stream has ended.
func (s *callServer) wakeReader() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.hasCapacity.Broadcast()
}

// callWorker wakes or starts a worker if calls are queued and no worker is already waking up. There
// is one worker per running call, and up to maxIdle idle ones. The caller must hold mu.
func (s *callServer) callWorker() {
	if s.called || s.queue.len() == 0 {
		return
	}
	s.called = true
	if s.idle > 0 {
		s.hasWork.Signal()
	} else {
		s.workers.Go(s.worker)
	}
}

// worker runs queued calls until awaitCall returns false.
func (s *callServer) worker() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.called = false
	for s.awaitCall() {
		c := s.queue.pop()
		s.callWorker()
		if s.queue.len() == 0 {
			s.flush() // Earlier answers must not wait for this call.
		}
		s.mu.Unlock()
		answer := c.run(s.handler)
		s.mu.Lock()
		delete(s.open, c.GetSequence())
		s.answers = append(s.answers, answer)
		if s.queue.len() == 0 || len(s.answers) >= fullMessage {
			s.flush()
		}
	}
}

// awaitCall waits until a call is queued. It returns false if the worker should exit. The caller
// must hold mu.
func (s *callServer) awaitCall() bool {
	for s.queue.len() == 0 {
		if s.noMoreCalls || s.idle >= maxIdle {
			return false
		}
		s.idle++
		s.hasWork.Wait()
		s.idle--
		s.called = false
	}
	return true
}

// finishCalls waits for all calls to return, and makes the sender exit after the last answer.
func (s *callServer) finishCalls() {
	s.mu.Lock()
	s.noMoreCalls = true
	s.hasWork.Broadcast()
	s.mu.Unlock()
	s.workers.Wait()
	s.mu.Lock()
	s.noMoreAnswers = true
	s.hasAnswers.Signal()
	s.mu.Unlock()
}

// flush makes the sender send the pending answers. The caller must hold mu.
func (s *callServer) flush() {
	if len(s.answers) > 0 && !s.answersDue {
		s.answersDue = true
		s.hasAnswers.Signal()
	}
}

// send sends answers until the last call has finished or the stream ends. It is the only goroutine
// that waits for the caller to read.
func (s *callServer) send(stream Stream) error {
	for {
		answers := s.collect()
		if answers == nil {
			return s.streamError()
		}
		if err := stream.Send(&participantv1.CallManyResponse{Answers: answers}); err != nil {
			return err
		}
		s.answersSent(len(answers))
	}
}

// collect waits for the next batch of answers. It returns nil after the last batch, or if the
// stream has ended and the answers cannot be delivered.
func (s *callServer) collect() []*participantv1.CallAnswer {
	s.mu.Lock()
	defer s.mu.Unlock()
	for !s.answersDue && !s.noMoreAnswers {
		s.hasAnswers.Wait()
	}
	if s.ctx.Err() != nil {
		return nil
	}
	answers := s.answers
	s.answers, s.answersDue = nil, false
	if len(answers) > maxMessage {
		answers, s.answers, s.answersDue = answers[:maxMessage:maxMessage], answers[maxMessage:], true
	}
	return answers
}

func (s *callServer) answersSent(n int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.unanswered -= n
	s.hasCapacity.Signal()
}

// queue is a FIFO queue of calls.
type queue struct {
	calls []*call
	head  int
}

func (q *queue) len() int { return len(q.calls) - q.head }

func (q *queue) push(c *call) {
	if len(q.calls) == cap(q.calls) && q.head > 0 {
		n := copy(q.calls, q.calls[q.head:])
		clear(q.calls[n:])
		q.calls, q.head = q.calls[:n], 0
	}
	q.calls = append(q.calls, c)
}

func (q *queue) pop() *call {
	c := q.calls[q.head]
	q.calls[q.head] = nil
	q.head++
	return c
}
