// These tests check that a streamed submission has the same validation, errors and forwarding as a
// unary call (R5, R11). They also check the stream's limits (R14), and that one submission never
// blocks another.
package transport

import (
	"context"
	"errors"
	"fmt"
	"io"
	"reflect"
	"testing"
	"time"

	"google.golang.org/genproto/googleapis/rpc/errdetails"
	spb "google.golang.org/genproto/googleapis/rpc/status"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/structpb"

	"github.com/decree-tx/decree/coordinator"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants/participanttest/tier"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/internal/apierr"
	"github.com/decree-tx/decree/transport/internal/apireq"
	"github.com/decree-tx/decree/transport/internal/forward"
)

// script drives the client side of a stream one step at a time.
type script struct {
	t        *testing.T
	stream   grpc.BidiStreamingClient[decreev1.SubmitManyRequest, decreev1.SubmitManyResponse]
	window   uint32
	received map[uint64]*decreev1.SubmissionAnswer // answers that were received but not yet consumed
}

func (n *testNode) submitMany(ctx context.Context, t *testing.T) *script {
	t.Helper()
	stream, err := n.client(t).SubmitMany(ctx)
	if err != nil {
		t.Fatal(err)
	}
	s := &script{t: t, stream: stream, received: make(map[uint64]*decreev1.SubmissionAnswer)}
	first, err := stream.Recv()
	if err != nil || first.GetWindow() == 0 {
		t.Fatal(first, err)
	}
	s.window = first.GetWindow()
	return s
}

// send sends requests in one frame, numbered consecutively from sequence.
func (s *script) send(sequence uint64, requests ...*decreev1.SubmitRequest) {
	s.t.Helper()
	frame := &decreev1.SubmitManyRequest{}
	for i, r := range requests {
		frame.Submissions = append(frame.Submissions, &decreev1.Submission{Sequence: sequence + uint64(i), Request: r})
	}
	if err := s.stream.Send(frame); err != nil {
		s.t.Fatal(err)
	}
}

// answer waits for the answer with the given sequence.
func (s *script) answer(sequence uint64) (*decreev1.Result, error) {
	s.t.Helper()
	for s.received[sequence] == nil {
		frame, err := s.stream.Recv()
		if err != nil {
			s.t.Fatal(err)
		}
		for _, a := range frame.GetAnswers() {
			s.received[a.GetSequence()] = a
		}
	}
	a := s.received[sequence]
	delete(s.received, sequence)
	e := a.GetError()
	if (e == nil) == (a.GetResult() == nil) {
		s.t.Fatalf("a result, or else an error: %v", a)
	}
	return a.GetResult(), status.ErrorProto(&spb.Status{Code: e.GetCode(), Message: e.GetMessage(), Details: e.GetDetails()})
}

// submissionOf is a valid request under a txid.
func submissionOf(id txn.TxID) *decreev1.SubmitRequest {
	req := submission()
	req.Txid = id.String()
	return req
}

func TestStreamedSubmissionsBehaveLikeUnaryCalls(t *testing.T) {
	n := (&testNetwork{}).leader(t, "n1")
	s := n.submitMany(t.Context(), t)
	id := txid(t)
	s.send(1, submissionOf(id), submission(), &decreev1.SubmitRequest{Txid: "nonsense"}, nil)
	if r, err := s.answer(1); err != nil || r.GetTxid() != "" || r.GetOutcome() != decreev1.Outcome_OUTCOME_COMMITTED || !r.GetDelivered() {
		t.Error(r, err)
	}
	if r, err := s.answer(2); err != nil || r.GetTxid() == "" {
		t.Errorf("the server generated a txid and did not return it: %v, %v", r, err)
	}
	_, err := s.answer(3)
	st := wantReason(t, err, codes.InvalidArgument, apierr.ReasonMalformedTxID)
	if len(st.Details()) != 2 { // ErrorInfo and BadRequest
		t.Errorf("details %v", st.Details())
	}
	_, err = s.answer(4)
	wantReason(t, err, codes.InvalidArgument, apierr.ReasonEmpty)

	n.coordinator.submit = func(context.Context, coordinator.Submission) (coordinator.Result, error) {
		return coordinator.Result{}, &coordinator.BusyError{What: "full", RetryAfter: time.Minute}
	}
	s.send(1, submissionOf(id))
	_, err = s.answer(1)
	st = wantReason(t, err, codes.ResourceExhausted, apierr.ReasonBusy)
	_, delay := apierr.ClassifyAttempt(err)
	if info, _ := apierr.InfoOf(st); info.GetMetadata()["txid"] != id.String() || delay != time.Minute {
		t.Errorf("got %v", st)
	}
	if err := s.stream.CloseSend(); err != nil {
		t.Fatal(err)
	}
	if _, err := s.stream.Recv(); !errors.Is(err, io.EOF) {
		t.Errorf("the stream ended with %v", err)
	}
}

// slow makes the coordinator block submissions whose first payload is "slow" until they are
// released.
func (n *testNode) slow() (begun chan txn.TxID, release chan struct{}) {
	begun, release = make(chan txn.TxID, 100), make(chan struct{})
	n.coordinator.submit = func(ctx context.Context, s coordinator.Submission) (coordinator.Result, error) {
		if string(s.Branches[0].Payload) != "slow" {
			return committed(s.ID), nil
		}
		begun <- s.ID
		select {
		case <-release:
			return committed(s.ID), nil
		case <-ctx.Done():
			return coordinator.Result{}, coordinator.ErrOutcomeUnknown
		}
	}
	return begun, release
}

func slowSubmission() *decreev1.SubmitRequest {
	req := submission()
	req.Branches[0].Content = &decreev1.NewBranch_Payload{Payload: []byte("slow")}
	return req
}

func TestSlowSubmissionDoesNotBlockOthers(t *testing.T) {
	n := (&testNetwork{}).leader(t, "n1")
	begun, release := n.slow()
	s := n.submitMany(t.Context(), t)
	s.send(1, slowSubmission(), submission())
	for sequence := range uint64(50) {
		if _, err := s.answer(2 + sequence); err != nil {
			t.Fatal(err)
		}
		s.send(3+sequence, submission())
	}
	<-begun
	close(release)
	if _, err := s.answer(1); err != nil {
		t.Error(err)
	}
}

// The server starts nothing beyond the window, and each answer frees a slot (R14).
func TestWindowBoundsAStream(t *testing.T) {
	n := (&testNetwork{}).serve(t, "n1", func(c *Config) { c.MaxPerStream = 2 })
	n.coordinator.lead(true)
	n.node.believe("n1")
	begun, release := n.slow()
	s := n.submitMany(t.Context(), t)
	if s.window != 2 {
		t.Errorf("a window of %d", s.window)
	}
	s.send(1, slowSubmission(), slowSubmission(), submission(), submission())
	<-begun
	<-begun
	if got := len(n.coordinator.ids()); got != 2 {
		t.Errorf("%d run", got)
	}
	close(release)
	for sequence := range uint64(4) {
		if _, err := s.answer(1 + sequence); err != nil {
			t.Error(err)
		}
	}
}

// MaxCalls also applies to streamed submissions (R14).
func TestStreamedSubmissionsCountAgainstMaxCalls(t *testing.T) {
	n := (&testNetwork{}).serve(t, "n1", func(c *Config) { c.MaxCalls = 1 })
	n.coordinator.lead(true)
	n.node.believe("n1")
	begun, release := n.slow()
	s := n.submitMany(t.Context(), t)
	s.send(1, slowSubmission())
	<-begun
	s.send(2, submission())
	_, err := s.answer(2)
	wantReason(t, err, codes.ResourceExhausted, apierr.ReasonBusy)
	close(release)
	if _, err := s.answer(1); err != nil {
		t.Error(err)
	}
}

// A submission that may have run keeps its slot for the retry. Otherwise it could be rejected as
// BUSY, which would claim that it did not run (R5).
func TestRetriedSubmissionKeepsItsCallSlot(t *testing.T) {
	n := (&testNetwork{}).serve(t, "n1", func(c *Config) { c.MaxCalls = 1 })
	n.coordinator.lead(true)
	n.coordinator.submit = func(_ context.Context, s coordinator.Submission) (coordinator.Result, error) {
		if used := n.limiter.Pools().Calls.Used(); used != 1 {
			t.Errorf("an attempt holds %d slots", used)
		}
		if len(n.coordinator.ids()) == 1 {
			return coordinator.Result{}, coordinator.ErrOutcomeUnknown
		}
		return committed(s.ID), nil
	}
	s := n.submitMany(t.Context(), t)
	s.send(1, submission())
	if _, err := s.answer(1); err != nil || n.limiter.Pools().Calls.Used() != 0 {
		t.Errorf("got %v, and %d slots are still held", err, n.limiter.Pools().Calls.Used())
	}
}

func TestStreamedSubmissionsAreForwarded(t *testing.T) {
	w := &testNetwork{}
	leader, follower := w.leader(t, "n1"), w.serve(t, "n2", nil)
	follower.node.believe("n1")
	s := follower.submitMany(t.Context(), t)
	id := txid(t)
	s.send(1, submissionOf(id))
	if _, err := s.answer(1); err != nil {
		t.Fatal(err)
	}
	if ran := leader.coordinator.ids(); len(ran) != 1 || ran[0] != id || len(follower.coordinator.ids()) != 0 {
		t.Errorf("the leader ran %v", ran)
	}
	// A forwarded submission is not forwarded again.
	s = follower.submitMany(metadata.AppendToOutgoingContext(t.Context(), "decree-hops", "1"), t)
	s.send(1, submission())
	_, err := s.answer(1)
	wantReason(t, err, codes.Unavailable, apierr.ReasonNotLeader)
	s = leader.submitMany(metadata.AppendToOutgoingContext(t.Context(), "decree-hops", "2"), t)
	s.send(1, submission())
	_, err = s.answer(1)
	wantReason(t, err, codes.Unavailable, apierr.ReasonNotLeader)
}

// A deposed leader forwards its streamed submissions with the same txids (R5, R11).
func TestDeposedLeaderForwardsStreamedSubmissions(t *testing.T) {
	w := &testNetwork{}
	old, next := w.leader(t, "n1"), w.leader(t, "n2")
	old.coordinator.submit = func(context.Context, coordinator.Submission) (coordinator.Result, error) {
		old.coordinator.lead(false)
		old.node.believe("n2")
		return coordinator.Result{}, coordinator.ErrOutcomeUnknown
	}
	s := old.submitMany(t.Context(), t)
	id := txid(t)
	s.send(1, submissionOf(id))
	if _, err := s.answer(1); err != nil {
		t.Fatal(err)
	}
	if ran := next.coordinator.ids(); len(ran) != 1 || ran[0] != id {
		t.Errorf("the new leader ran %v", ran)
	}
}

// A stopping server answers the submissions that it has read and those still in transit.
func TestStopAnswersStreams(t *testing.T) {
	n := (&testNetwork{}).leader(t, "n1")
	begun, release := n.slow()
	s := n.submitMany(t.Context(), t)
	s.send(1, slowSubmission())
	<-begun
	stopped := make(chan error, 1)
	go func() { stopped <- n.Stop(t.Context()) }()
	for {
		frame, err := s.stream.Recv()
		if err != nil {
			t.Fatal(err)
		}
		if frame.GetDraining() {
			break
		}
	}
	s.send(2, submission()) // as if the client had not seen the draining frame yet
	if err := s.stream.CloseSend(); err != nil {
		t.Fatal(err)
	}
	close(release)
	for _, sequence := range []uint64{1, 2} {
		if _, err := s.answer(sequence); err != nil {
			t.Error(err)
		}
	}
	if _, err := s.stream.Recv(); !errors.Is(err, io.EOF) {
		t.Errorf("the stream ended with %v", err)
	}
	if err := <-stopped; err != nil {
		t.Error(err)
	}
}

func TestStopCancelsStreamsWhenItsContextEnds(t *testing.T) {
	n := (&testNetwork{}).leader(t, "n1")
	begun, _ := n.slow()
	s := n.submitMany(t.Context(), t)
	s.send(1, slowSubmission())
	<-begun
	n.Abort()
	for {
		if _, err := s.stream.Recv(); err != nil {
			return
		}
	}
}

// A disconnect cancels the stream's submissions, as it cancels a unary call.
func TestBrokenStreamEndsItsSubmissions(t *testing.T) {
	n := (&testNetwork{}).leader(t, "n1")
	begun, ended := make(chan struct{}), make(chan struct{})
	n.coordinator.submit = func(ctx context.Context, _ coordinator.Submission) (coordinator.Result, error) {
		close(begun)
		<-ctx.Done()
		close(ended)
		return coordinator.Result{}, coordinator.ErrOutcomeUnknown
	}
	ctx, cancel := context.WithCancel(t.Context())
	s := n.submitMany(ctx, t)
	s.send(1, slowSubmission())
	<-begun
	cancel()
	<-ended
}

// The node responds with what it knows before the client's timeout.
func TestStreamedTimeoutSetsTheDeadline(t *testing.T) {
	n := (&testNetwork{}).leader(t, "n1")
	n.coordinator.calls = true // Only Submit gets the deadline in its context.
	deadlines := make(chan time.Time, 1)
	n.coordinator.submit = func(ctx context.Context, s coordinator.Submission) (coordinator.Result, error) {
		deadline, _ := ctx.Deadline()
		deadlines <- deadline
		if string(s.Branches[0].Payload) == "slow" {
			<-ctx.Done()
		}
		return committed(s.ID), nil // delivery pending
	}
	s := n.submitMany(t.Context(), t)
	// The node sets the deadline between the request and its answer. send returns the least and the
	// most time that the node can have allowed, so that a slow machine only widens the range.
	send := func(timeout time.Duration, req *decreev1.SubmitRequest) (least, most time.Duration) {
		sent := time.Now()
		if err := s.stream.Send(&decreev1.SubmitManyRequest{Submissions: []*decreev1.Submission{
			{Sequence: 1, PatienceUs: uint64(timeout.Microseconds()), Request: req},
		}}); err != nil {
			t.Fatal(err)
		}
		if _, err := s.answer(1); err != nil {
			t.Error(err)
		}
		deadline := <-deadlines
		return time.Until(deadline), deadline.Sub(sent)
	}
	if least, most := send(time.Hour, submission()); least > time.Hour-apireq.Margin(time.Hour) || most < time.Hour-2*time.Minute {
		t.Errorf("of an hour, %s to %s were left", least, most)
	}
	if least, most := send(0, submission()); least > 15*time.Second+forward.CallBudget || most < 20*time.Second {
		t.Errorf("without a timeout: %s to %s", least, most)
	}
	if least, _ := send(1<<62, submission()); least <= 0 {
		t.Errorf("an unlimited timeout became %s", least)
	}
	send(20*time.Millisecond, slowSubmission())
}

// The node stops waiting for an asynchronous submission no later than its deadline.
func TestAsyncSubmissionStopsWaitingAtItsDeadline(t *testing.T) {
	tier.From(t, tier.CI)
	n := (&testNetwork{}).leader(t, "n1")
	causes := make(chan error, 1)
	n.coordinator.submit = func(ctx context.Context, s coordinator.Submission) (coordinator.Result, error) {
		<-ctx.Done()
		causes <- context.Cause(ctx)
		return coordinator.Result{}, coordinator.ErrOutcomeUnknown
	}
	s := n.submitMany(t.Context(), t)
	if err := s.stream.Send(&decreev1.SubmitManyRequest{Submissions: []*decreev1.Submission{
		{Sequence: 1, PatienceUs: uint64(time.Second.Microseconds()), Request: submission()},
	}}); err != nil {
		t.Fatal(err)
	}
	if _, err := s.answer(1); apierr.ReasonOf(err) != apierr.ReasonOutcomeUnknown {
		t.Errorf("got %v, want an unknown outcome", err)
	}
	if cause := <-causes; !errors.Is(cause, context.DeadlineExceeded) {
		t.Errorf("it left because of %v", cause)
	}
	if calls := len(n.coordinator.submits); calls != 1 {
		t.Errorf("the coordinator was asked %d times", calls)
	}
}

// An error on a stream has the same details as in a unary call.
func TestErrorMessage(t *testing.T) {
	e := errorMessage(apierr.Status(fmt.Errorf("x: %w", txn.ErrFuture), someTxID))
	if codes.Code(e.GetCode()) != codes.OutOfRange || len(e.GetDetails()) != 1 {
		t.Errorf("got %v", e)
	}
	var info errdetails.ErrorInfo
	if err := e.GetDetails()[0].UnmarshalTo(&info); err != nil || info.GetReason() != apierr.ReasonFuture {
		t.Error(&info, err)
	}
}

// The request that is rebuilt for the next leader must describe the same submission, whether or not
// its payloads are JSON.
func TestRebuiltRequestMatchesTheSubmission(t *testing.T) {
	n := (&testNetwork{}).leader(t, "n1")
	content, err := structpb.NewValue(map[string]any{"b": 1, "a": "x"})
	if err != nil {
		t.Fatal(err)
	}
	for _, req := range []*decreev1.SubmitRequest{
		submission(),
		{
			Wait: decreev1.Wait_WAIT_DECISION, Timeout: durationpb.New(3 * time.Second),
			Branches: []*decreev1.NewBranch{{Participant: "a", Content: &decreev1.NewBranch_Json{Json: content}}, {Participant: "b"}},
		},
		{Branches: []*decreev1.NewBranch{
			{Participant: "a"},
			{Participant: "b", Content: &decreev1.NewBranch_Payload{Payload: []byte("10.5")}, WrittenJson: []byte("10.50")},
		}},
	} {
		x := newSubmitCall(&transactions{Server: n.Server})
		if err := x.begin(req, coordinator.Caller{}); err != nil {
			t.Fatal(err)
		}
		want := x.submission
		x.request = nil
		again := newSubmitCall(x.server)
		if err := again.begin(x.rebuildRequest(), coordinator.Caller{}); err != nil {
			t.Fatal(err)
		}
		if !reflect.DeepEqual(again.submission, want) {
			t.Errorf("%+v, want %+v", again.submission, want)
		}
	}
}
