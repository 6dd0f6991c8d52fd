//test:race

// These tests check that a Client correctly reports whether an unanswered submission may have run
// (R5). The tests in transport and transport/client cover submissions that get a response.
package submitmany

import (
	"context"
	"errors"
	"io"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"
	"google.golang.org/grpc/test/bufconn"

	"github.com/decree-tx/decree/participants/participanttest/poll"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
)

type wireEnd = grpc.BidiStreamingServer[decreev1.SubmitManyRequest, decreev1.SubmitManyResponse]

// server is the other end of the client.
type server struct {
	decreev1.UnimplementedTransactionsServer
	serve func(wireEnd) error
}

func (s *server) SubmitMany(stream wireEnd) error { return s.serve(stream) }

// clientTo starts a server and a client to it.
func clientTo(t *testing.T, serve func(wireEnd) error, through ...grpc.StreamClientInterceptor) *Client {
	t.Helper()
	l, g := bufconn.Listen(1<<10), grpc.NewServer()
	decreev1.RegisterTransactionsServer(g, &server{serve: serve})
	go g.Serve(l)
	t.Cleanup(g.Stop)
	conn, err := grpc.NewClient("passthrough:///x", grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithChainStreamInterceptor(through...),
		grpc.WithContextDialer(func(ctx context.Context, _ string) (net.Conn, error) { return l.DialContext(ctx) }))
	if err != nil {
		t.Fatal(err)
	}
	client := New(t.Context(), conn, func(context.Context) error { return nil })
	t.Cleanup(func() {
		client.Close()
		conn.Close()
	})
	return client
}

func request(bytes int) *decreev1.SubmitRequest {
	return &decreev1.SubmitRequest{Txid: "t", Branches: []*decreev1.NewBranch{
		{Participant: "a", Content: &decreev1.NewBranch_Payload{Payload: make([]byte, bytes)}},
	}}
}

// If the server stops reading, the submissions already sent have an unknown outcome, and the rest
// are reported as not sent (R5).
func TestUnsentSubmissionsAreReportedAsUnsent(t *testing.T) {
	opened := make(chan struct{}, 1)
	client := clientTo(t, func(stream wireEnd) error {
		opened <- struct{}{}
		<-stream.Context().Done()
		return nil
	})
	const many = 100 // At 200 KiB each, these exceed the flow control window.
	ctx, cancel := context.WithCancel(t.Context())
	ended := make(chan error, many)
	submit := func() {
		_, err := client.Submit(ctx, nil, request(200<<10))
		ended <- err
	}
	go submit()
	<-opened
	for range many - 1 {
		go submit()
	}
	full := func() bool {
		client.mu.Lock()
		s := client.stream
		client.mu.Unlock()
		s.mu.Lock()
		defer s.mu.Unlock()
		return len(s.slots) == many && len(s.waiting) > many/2
	}
	poll.Until(t, "the stream to fill up", full)
	cancel()
	sent := 0
	for range many {
		var broken *BrokenError
		err := <-ended
		if !errors.As(err, &broken) || !errors.Is(err, context.Canceled) {
			t.Fatal(err)
		}
		if broken.Sent {
			sent++
		}
	}
	if sent == 0 || sent >= many/2 {
		t.Errorf("%d of %d were sent", sent, many)
	}
	client.mu.Lock()
	defer client.mu.Unlock()
	if got := len(client.stream.slots) - len(client.stream.free); got != sent {
		t.Errorf("%d sequences are taken, %d submissions are without an answer", got, sent)
	}
}

// lateStream sends late, and receives later still.
type lateStream struct{ grpc.ClientStream }

func (s lateStream) SendMsg(m any) error {
	time.Sleep(time.Second)
	return s.ClientStream.SendMsg(m)
}

func (s lateStream) RecvMsg(m any) error {
	time.Sleep(2 * time.Second)
	return s.ClientStream.RecvMsg(m)
}

// A node without the method has run nothing, even if the sender notices the stream's end before the
// receiver.
func TestMissingMethodIsDetectedIfSendFailsFirst(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		late := func(ctx context.Context, d *grpc.StreamDesc, conn *grpc.ClientConn, method string, open grpc.Streamer, o ...grpc.CallOption) (grpc.ClientStream, error) {
			s, err := open(ctx, d, conn, method, o...)
			return lateStream{s}, err
		}
		client := clientTo(t, decreev1.UnimplementedTransactionsServer{}.SubmitMany, late)
		if _, err := client.Submit(t.Context(), nil, request(1)); !errors.Is(err, ErrByCall) {
			t.Errorf("got %v, want it sent as a call", err)
		}
	})
}

// A malformed answer says nothing about the outcome (R5).
func TestMalformedAnswerLeavesTheOutcomeUnknown(t *testing.T) {
	client := clientTo(t, func(stream wireEnd) error {
		for {
			frame, err := stream.Recv()
			if err != nil {
				return nil
			}
			for _, one := range frame.GetSubmissions() {
				stream.Send(&decreev1.SubmitManyResponse{Answers: []*decreev1.SubmissionAnswer{
					{Sequence: 1 << 40, Result: &decreev1.Result{}}, {Sequence: one.GetSequence() + 1},
					{Sequence: one.GetSequence(), Error: &decreev1.Error{}},
				}})
			}
		}
	})
	for range 2 {
		r, err := client.Submit(t.Context(), nil, request(1))
		var broken *BrokenError
		if !errors.As(err, &broken) || !broken.Sent {
			t.Errorf("got %v, %v", r, err)
		}
	}
}

// UNIMPLEMENTED proves that nothing ran only if the node has not responded on the stream before
// (R5).
func TestUnimplementedIsDefiniteOnlyBeforeAnyResponse(t *testing.T) {
	for _, story := range []struct {
		err    error
		heard  bool
		calls  bool // whether later submissions use unary calls
		unsent error
		sent   error
	}{
		{status.Error(codes.Unimplemented, "unknown method SubmitMany for service decree.v1.Transactions"), false, true, ErrByCall, ErrByCall},
		{status.Error(codes.Unimplemented, "unknown method SubmitMany for service decree.v1.Transactions"), true, true, ErrByCall, &BrokenError{Sent: true}},
		{status.Error(codes.Unimplemented, "unexpected HTTP status code received from server: 404 (Not Found)"), false, true, ErrByCall, &BrokenError{Sent: true}},
		{status.Error(codes.Unavailable, ""), true, false, &BrokenError{}, &BrokenError{Sent: true}},
		{status.Error(codes.PermissionDenied, ""), false, true, ErrByCall, &BrokenError{Sent: true}},
		{status.Error(codes.ResourceExhausted, ""), true, true, ErrByCall, &BrokenError{Sent: true}},
		{io.EOF, true, false, &BrokenError{}, &BrokenError{Sent: true}},
	} {
		calls, unsent, sent := classifyEnd(story.err, nil, story.heard)
		if calls > 0 != story.calls || !alike(unsent, story.unsent) || !alike(sent, story.sent) {
			t.Errorf("%v, received %v: calls for %s; %#v, %#v", story.err, story.heard, calls, unsent, sent)
		}
	}
}

func alike(got, want error) bool {
	var a, b *BrokenError
	if errors.As(want, &b) {
		return errors.As(got, &a) && a.Sent == b.Sent
	}
	return errors.Is(got, want)
}

func TestClosedClientFallsBackToUnaryCalls(t *testing.T) {
	client := clientTo(t, func(wireEnd) error { return nil })
	client.Close()
	if _, err := client.Submit(t.Context(), nil, request(1)); !errors.Is(err, ErrByCall) {
		t.Error(err)
	}
}

// Cut must also fail the submissions on a draining stream, because the node may hang after it
// announces its shutdown (R5).
func TestCutReachesDrainingStreams(t *testing.T) {
	got, drain := make(chan struct{}, 1), make(chan struct{})
	client := clientTo(t, func(stream wireEnd) error {
		if _, err := stream.Recv(); err != nil {
			return nil
		}
		got <- struct{}{}
		<-drain
		stream.Send(&decreev1.SubmitManyResponse{Draining: true})
		<-stream.Context().Done()
		return nil
	})
	ended := make(chan error, 1)
	go func() {
		_, err := client.Submit(t.Context(), nil, request(1))
		ended <- err
	}()
	<-got
	close(drain)
	forgotten := func() bool {
		client.mu.Lock()
		defer client.mu.Unlock()
		return client.stream == nil
	}
	poll.Until(t, "the client to forget the draining stream", forgotten)
	client.Cut(errors.New("another leads"))
	var broken *BrokenError
	if err := <-ended; !errors.As(err, &broken) || !broken.Sent {
		t.Error(err)
	}
}

// A submission that arrives after Cut is queued neither on the old stream nor on a new one (R5).
func TestNothingIsQueuedOnceCut(t *testing.T) {
	opened := make(chan struct{}, 2)
	client := clientTo(t, func(stream wireEnd) error {
		opened <- struct{}{}
		<-stream.Context().Done()
		return nil
	})
	untilDeposed, depose := context.WithCancel(t.Context())
	ended := make(chan error, 1)
	go func() {
		_, err := client.Submit(t.Context(), untilDeposed, request(1))
		ended <- err
	}()
	<-opened
	depose()
	client.Cut(errors.New("another leads"))
	<-ended
	for range 2 { // while the stream ends, and after that
		_, err := client.Submit(t.Context(), untilDeposed, request(1))
		var broken *BrokenError
		if !errors.As(err, &broken) || broken.Sent {
			t.Errorf("got %v; want that it was not sent", err)
		}
	}
	if len(opened) > 0 {
		t.Error("a stream was opened for a call that must not be sent")
	}
}

// A submission stops waiting for a connection as soon as another node becomes the leader.
func TestCutEndsTheWaitForAConnection(t *testing.T) {
	client := clientTo(t, func(wireEnd) error { return nil })
	waits := make(chan struct{})
	client.ready = func(ctx context.Context) error {
		close(waits)
		<-ctx.Done()
		return ctx.Err()
	}
	untilDeposed, depose := context.WithCancel(t.Context())
	go func() {
		<-waits
		depose()
	}()
	if _, err := client.Submit(t.Context(), untilDeposed, request(1)); !errors.Is(err, context.Canceled) {
		t.Error(err)
	}
}

// A burst of submissions waits for the server to announce its window, and only the excess becomes
// unary calls. If the stream ends first, none is left waiting.
func TestBurstWaitsForTheWindow(t *testing.T) {
	const crowd, window = 3 * firstWindow, 2 * firstWindow
	for _, refuses := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			speak := make(chan struct{})
			client := clientTo(t, func(stream wireEnd) error {
				if <-speak; refuses {
					return status.Error(codes.Unimplemented, "unknown method SubmitMany for service decree.v1.Transactions")
				}
				stream.Send(&decreev1.SubmitManyResponse{Window: window})
				<-stream.Context().Done()
				return nil
			})
			calls := make(chan struct{}, crowd)
			for range crowd {
				go func() {
					if _, err := client.Submit(t.Context(), nil, request(1)); errors.Is(err, ErrByCall) {
						calls <- struct{}{}
					}
				}()
			}
			synctest.Wait()
			early := len(calls)
			close(speak)
			synctest.Wait()
			want := crowd - window
			if refuses {
				want = crowd
			}
			if early != 0 || len(calls) != want {
				t.Errorf("%d calls before the server spoke and %d in all, want none and %d", early, len(calls), want)
			}
		})
	}
}
