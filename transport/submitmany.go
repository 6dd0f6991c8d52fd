package transport

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"runtime"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/status"

	"github.com/decree-tx/decree/coordinator"
	"github.com/decree-tx/decree/fsm/async"
	"github.com/decree-tx/decree/transport/access"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/certs"
)

// This file is the server's end of SubmitMany. Three kinds of goroutines serve a
// stream: its handler receives submissions and starts those that this node can carry out
// itself, the worker pool runs the others as leaderCalls, and one goroutine sends answers.
// What is answered while a frame is sent makes up the next frame, so that frames grow with
// the load, and a single answer leaves at once.

const (
	// maxAnswersPerFrame keeps a frame of answers, of some KiB each at the most,
	// below the 4 MiB that a gRPC client takes by default.
	maxAnswersPerFrame = 512
	// maxSpare bounds the streamCalls that a stream keeps to use again, of half a KiB
	// each.
	maxSpare = 1024
	// maxIdleWorkers is as many goroutines as one busy stream needs.
	maxIdleWorkers = 1024
)

// submitStream is one SubmitMany stream.
type submitStream struct {
	// set once by SubmitMany
	server    *transactions
	stream    grpc.BidiStreamingServer[decreev1.SubmitManyRequest, decreev1.SubmitManyResponse]
	hops      int
	openedBy  *admission // who opened it; nil where the API is not secured
	deadlines *async.Deadlines
	sender    sync.WaitGroup

	ready chan struct{} // holds a token while there are answers to be sent
	room  chan struct{} // holds a token once some have been
	done  chan struct{} // closed when there will be no more

	mu       sync.Mutex
	open     int           // received, and their answers not yet sent; guarded by mu
	answered []*streamCall // and not yet sent; guarded by mu
	spare    []*streamCall // to be used again; guarded by mu

	unanswered map[uint64]*streamCall // by sequence; guarded by mu
}

// SubmitMany implements the RPC. It returns when every submission that it received
// has been answered, or the stream is broken.
func (s *transactions) SubmitMany(stream grpc.BidiStreamingServer[decreev1.SubmitManyRequest, decreev1.SubmitManyResponse]) error {
	ctx := stream.Context()
	m := &submitStream{
		server: s, stream: stream, hops: hops(ctx), openedBy: admissionOf(ctx),
		deadlines: async.NewDeadlines(ctx, nil),
		ready:     make(chan struct{}, 1), room: make(chan struct{}, 1), done: make(chan struct{}),
		unanswered: make(map[uint64]*streamCall),
	}
	window := uint32(min(s.cfg.MaxPerStream, math.MaxUint32))
	if err := stream.Send(&decreev1.SubmitManyResponse{Window: window}); err != nil {
		return fmt.Errorf("open a stream of submissions: %w", err)
	}
	m.sender.Go(m.send)
	err := m.receive()
	m.awaitRoom(1) // until all are answered: a broken stream has ended their contexts
	close(m.done)
	m.sender.Wait()
	m.deadlines.Close()
	return err
}

// receive starts submissions, or gives them to the worker pool, until the client closes
// its side.
func (m *submitStream) receive() error {
	for {
		frame, err := m.stream.Recv()
		switch {
		case errors.Is(err, io.EOF):
			return nil
		case err != nil:
			return fmt.Errorf("receive submissions: %w", err)
		}
		for _, sequence := range frame.GetCanceled() { // first, because a new submission may reuse the sequence
			m.cancel(sequence)
		}
		for _, one := range frame.GetSubmissions() {
			m.awaitRoom(m.server.cfg.MaxPerStream)
			if c := m.newCall(one); !c.start() {
				m.server.workers.Start(c)
			}
		}
	}
}

// cancel ends the wait for a submission, as the end of its context does for a call.
func (m *submitStream) cancel(sequence uint64) {
	m.mu.Lock()
	c := m.unanswered[sequence]
	if c == nil {
		m.mu.Unlock()
		return
	}
	c.canceled = true
	if c.cancelRun != nil {
		c.cancelRun()
	}
	started := c.started
	m.mu.Unlock()
	if started != nil {
		m.server.cfg.Coordinator.StopWaiting(&started.Waiter, context.Canceled)
	}
}

// awaitRoom returns when fewer than limit submissions are open.
func (m *submitStream) awaitRoom(limit int) {
	for {
		m.mu.Lock()
		open := m.open
		m.mu.Unlock()
		if open < limit {
			return
		}
		<-m.room
	}
}

// newCall makes the call of a submission that was received.
func (m *submitStream) newCall(one *decreev1.Submission) *streamCall {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.open++
	var c *streamCall
	if n := len(m.spare); n > 0 {
		c, m.spare = m.spare[n-1], m.spare[:n-1]
	} else {
		c = &streamCall{stream: m, submit: newSubmitCall(m.server)}
	}
	c.submission, c.answer.Sequence = one, one.GetSequence()
	m.unanswered[one.GetSequence()] = c
	return c
}

// streamCall is one submission of the stream.
type streamCall struct {
	stream     *submitStream        // set once
	submit     *submitCall          // set once
	submission *decreev1.Submission // nil once it is begun
	victim     *decreev1.Result     // of a first run that start began and a deadlock aborted
	begun      bool                 // the request was checked, and is valid
	deadline   *async.Deadline
	answer     decreev1.SubmissionAnswer
	caller     certs.Identity // nobody where the API is not secured
	pass       access.Pass

	// These let the client cancel the submission.
	started   *startedCall       // set by start before the coordinator gets the submission
	cancelRun context.CancelFunc // ends the context of Run; guarded by stream.mu
	canceled  bool               // guarded by stream.mu
}

// reset makes the call ready for another submission, and frees this one's payloads.
func (c *streamCall) reset() {
	c.submission, c.submit.request, c.submit.submission = nil, nil, coordinator.Submission{}
	c.begun, c.victim, c.deadline, c.caller = false, nil, nil, certs.Identity{}
	c.started, c.cancelRun, c.canceled = nil, nil, false
	c.answer.Reset()
}

// begin admits the caller and checks the request.
func (c *streamCall) begin() error {
	req := c.submission.GetRequest()
	if req == nil {
		req = &decreev1.SubmitRequest{} // as gRPC has it of an empty message
	}
	if err := c.admit(); err != nil {
		return refuse(err, req.GetTxid())
	}
	if err := c.submit.begin(req, coordinatorCaller(c.caller)); err != nil {
		return refuse(err, req.GetTxid())
	}
	c.begun, c.deadline = true, c.findDeadline(c.submit.call.budget)
	c.submission = nil
	return nil
}

// admit checks and counts the caller, where the API is secured.
func (c *streamCall) admit() (err error) {
	from, g := c.stream.openedBy, c.stream.server.guard
	if from == nil {
		return nil
	}
	if c.caller, err = g.submitter(from, c.submission.GetCaller()); err == nil && !from.node {
		c.pass, err = g.enter(c.caller)
	}
	if err != nil {
		return err
	}
	return g.checkGrant(c.caller, c.submission.GetRequest())
}

// start has this node's coordinator carry out the submission, if it leads. No goroutine
// waits for the result: where a participant does not answer, thousands of clients may.
// It is false where the worker pool must run the call.
func (c *streamCall) start() bool {
	server := c.stream.server.Server
	if c.stream.hops > maxHops || !server.cfg.Coordinator.Leads() {
		return false
	}
	if err := c.begin(); err != nil {
		c.finish(nil, err)
		return true
	}
	if server.checkOwners(c.submit.submission.Owner) != nil {
		return false // Run answers why
	}
	if server.enter() != nil {
		return false // Run answers why
	}
	c.submit.request = nil // a submission may wait for long
	started := &startedCall{streamCall: c, deadline: c.deadline}
	c.started = started
	c.deadline.Add(started)
	if err := server.cfg.Coordinator.SubmitAsync(c.submit.submission, &started.Waiter, started); err != nil {
		c.deadline.Remove(started)
		server.leave()
		return false
	}
	if cause := context.Cause(started.deadline); cause != nil { // it may have passed before the start
		started.Expire(cause)
	}
	return true
}

// startedCall waits for the result of a submission that was started. It is used once, so
// that a late deadline cannot end another submission.
type startedCall struct {
	coordinator.Waiter
	*streamCall
	deadline *async.Deadline
}

// Expire implements async.Waiter.
func (c *startedCall) Expire(cause error) {
	c.stream.server.cfg.Coordinator.StopWaiting(&c.Waiter, cause)
}

// Answered implements coordinator.Listener. After an error the worker pool goes on with the
// call, which keeps its place among the node's calls: it may have run, so that the answer
// must not be that the node is busy.
func (c *startedCall) Answered(r coordinator.Result, err error) {
	server := c.stream.server.Server
	c.deadline.Remove(c)
	if err != nil {
		c.submit.call.failed = err
		server.workers.Start(c.streamCall)
		return
	}
	server.leave()
	result := c.submit.answer(r)
	if c.submit.mayRerun(result) {
		c.victim = result
		server.workers.Start(c.streamCall)
		return
	}
	c.finish(result, nil)
}

// Run carries out the call, on a goroutine of the worker pool.
func (c *streamCall) Run() {
	if !c.begun {
		if err := c.begin(); err != nil {
			c.finish(nil, err)
			return
		}
	}
	ctx, cancel := context.WithCancel(c.deadline)
	defer cancel()
	c.stream.mu.Lock()
	if c.cancelRun = cancel; c.canceled {
		cancel()
	}
	c.stream.mu.Unlock()
	if c.stream.openedBy != nil {
		ctx = asCaller(ctx, c.caller)
	}
	var err error
	result := c.victim
	if result == nil {
		result, err = runLeaderCall(ctx, c.stream.server.Server, c.stream.hops, &c.submit.call)
	}
	if c.submit.mayRerun(result) {
		result, err = c.submit.rerun(ctx, c.stream.hops, result)
	}
	c.finish(result, err)
}

// finish answers the submission.
func (c *streamCall) finish(result *decreev1.Result, err error) {
	c.pass.Leave()
	if err != nil {
		c.answer.Error = errorMessage(err)
	} else {
		switch {
		case c.submit.submission.Key != "": // the leader has named it
		case !c.submit.madeTxID():
			result.Txid = "" // the client knows it
		default: // this node made the txid, so only its own retry can have repeated the request
			result.Txid, result.Replayed = c.submit.call.txid, false
		}
		c.answer.Result = result
	}
	c.stream.queueAnswer(c)
}

// findDeadline is withBudget for a submission, whose client's time left came with it.
func (c *streamCall) findDeadline(budget time.Duration) *async.Deadline {
	if us := c.submission.GetPatienceUs(); us > 0 {
		patience := time.Duration(min(us, uint64(maxPatience/time.Microsecond))) * time.Microsecond
		budget = patience - margin(patience)
	}
	return c.stream.deadlines.AtMost(budget)
}

// maxPatience bounds the time that a client may give a submission: no call is that long.
const maxPatience = 365 * 24 * time.Hour

// errorMessage is the status of a call as a message.
func errorMessage(err error) *decreev1.Error {
	st := status.Convert(err).Proto()
	return &decreev1.Error{Code: st.GetCode(), Message: st.GetMessage(), Details: st.GetDetails()}
}

// queueAnswer gives an answer to the sender.
func (m *submitStream) queueAnswer(c *streamCall) {
	m.mu.Lock()
	if sequence := c.answer.GetSequence(); m.unanswered[sequence] == c {
		delete(m.unanswered, sequence)
	}
	m.answered = append(m.answered, c)
	first := len(m.answered) == 1
	m.mu.Unlock()
	if first {
		async.Signal(m.ready)
	}
}

// send sends answers until there will be no more.
func (m *submitStream) send() {
	stopping := m.server.stopping.Done()
	var frame decreev1.SubmitManyResponse
	var answered []*streamCall
	for {
		select {
		case <-m.ready:
		case <-stopping:
			stopping = nil
			m.stream.Send(&decreev1.SubmitManyResponse{Draining: true}) // receive gets the error
			continue
		case <-m.done:
			return
		}
		runtime.Gosched() // answers that are about to come may join the frame
		m.mu.Lock()
		answered, m.answered = m.answered, answered[:0]
		m.mu.Unlock()
		for rest := answered; len(rest) > 0; {
			n := min(len(rest), maxAnswersPerFrame)
			m.sendFrame(&frame, rest[:n])
			rest = rest[n:]
		}
		clear(answered)
	}
}

// sendFrame sends some answers and makes room for as many submissions, also where the
// stream is broken and the answers are lost.
func (m *submitStream) sendFrame(frame *decreev1.SubmitManyResponse, answered []*streamCall) {
	frame.Answers = frame.GetAnswers()[:0]
	for _, c := range answered {
		frame.Answers = append(frame.Answers, &c.answer)
	}
	m.stream.Send(frame) // receive gets the error
	for _, c := range answered {
		c.reset()
	}
	m.mu.Lock()
	m.open -= len(answered)
	m.spare = append(m.spare, answered[:min(len(answered), maxSpare-len(m.spare))]...)
	m.mu.Unlock()
	async.Signal(m.room)
}
