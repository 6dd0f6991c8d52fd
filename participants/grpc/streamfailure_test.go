package grpcparticipant

import (
	"context"
	"errors"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/participanttest/stub"
	"github.com/decree-tx/decree/participants/participanttest/tier"
	"github.com/decree-tx/decree/transport/api/decree/participant/callmany"
	participantv1 "github.com/decree-tx/decree/transport/api/decree/participant/v1"
)

// After a GOAWAY, calls in progress are answered and new calls go to the replacement server. The
// stream does not delay the shutdown any further.
func TestServerThatStopsLosesNoCall(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var old, next piped
		g := newGated()
		old.start(NewServer(g))
		next.start(NewServer(stub.Yes{}))
		defer next.stop()
		c := old.drive(t)
		defer c.Close()
		_ = c.Abort(t.Context(), branchOf(""))
		synctest.Wait()
		const many = 10
		inProgress := prepareMany(t.Context(), c, many, "")
		synctest.Wait()
		if len(g.arrived) != many || old.rpcs.Load() != 1 {
			t.Fatalf("%d calls arrived, %d by RPC", len(g.arrived), old.rpcs.Load())
		}
		began := time.Now()
		stopped := make(chan struct{})
		old.listener.Store(next.listener.Load()) // New connections reach the replacement.
		go func() {
			old.server.GracefulStop()
			close(stopped)
		}()
		synctest.Wait()
		for range 10 {
			prepared(t, c)
			synctest.Wait()
		}
		close(g.gate)
		for range many {
			if err := <-inProgress; err != nil {
				t.Errorf("a call in flight at shutdown: %v", err)
			}
		}
		<-stopped
		<-old.served
		if waited := time.Since(began); waited >= time.Second { // Reconnecting takes less than this.
			t.Errorf("the stop took %s", waited)
		}
	})
}

// A service that stops reading blocks only the sender. The queue is bounded, callers return at
// their deadlines, and their calls are removed from the queue (R14).
func TestQueueIsBoundedWhenServiceStopsReading(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var p piped
		gone := make(chan struct{})
		p.start(&raw{
			ParticipantServer: NewServer(stub.Yes{}),
			serve: func(stream callmany.Stream) error {
				if err := sendWindow(stream); err != nil {
					return err
				}
				<-stream.Context().Done()
				close(gone)
				return nil
			},
		}, grpc.InitialWindowSize(1<<16), grpc.InitialConnWindowSize(1<<20)) // A fixed size stops gRPC from growing the window.
		defer p.stop()
		c := p.drive(t)
		s := onStream(t, c)
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		const many = 500
		outcomes := prepareMany(ctx, c, many, strings.Repeat("x", maxStreamed))
		synctest.Wait()
		s.mu.Lock()
		waiting, open := s.bytes, len(s.open)
		s.mu.Unlock()
		if waiting == 0 || waiting > maxWaiting || open+len(outcomes) != many {
			t.Errorf("%d bytes wait, at most %d; %d calls on the stream, %d answered as RPCs", waiting, maxWaiting, open, len(outcomes))
		}
		time.Sleep(2 * time.Minute)
		if len(outcomes) != many {
			t.Errorf("%d of %d callers are back", len(outcomes), many)
		}
		s.mu.Lock()
		if s.bytes != 0 || len(s.waiting) != 0 {
			t.Errorf("%d abandoned calls of %d bytes are still queued", len(s.waiting), s.bytes)
		}
		s.mu.Unlock()
		if err := c.Close(); err != nil {
			t.Error(err)
		}
		<-gone
	})
}

// A broken stream fails each of its calls once, and no others. While streams keep breaking, the
// driver backs off, so that most calls succeed as unary RPCs.
func TestBrokenStreamsAreReopenedWithBackoff(t *testing.T) {
	tier.From(t, tier.CI)
	synctest.Test(t, func(t *testing.T) {
		const many = 50
		limit := many // calls until the stream breaks
		var p piped
		p.start(&raw{
			ParticipantServer: NewServer(stub.Yes{}),
			serve: func(stream callmany.Stream) error {
				if err := sendWindow(stream); err != nil {
					return err
				}
				for n := 0; n < limit; {
					m, err := stream.Recv()
					if err != nil {
						return err
					}
					n += len(m.GetCalls())
				}
				limit = 1
				// This status means a stale epoch for a single call, but not for a stream.
				return statusError(participants.ErrStaleEpoch)
			},
		})
		defer p.stop()
		c := p.drive(t)
		defer c.Close()
		onStream(t, c)
		outcomes := prepareMany(t.Context(), c, many, "")
		for range many {
			if err := <-outcomes; err == nil || errors.Is(err, participants.ErrStaleEpoch) {
				t.Errorf("a call on the stream that broke: %v", err)
			}
		}
		failed := 0
		for range 60 * 60 {
			if _, err := c.Prepare(t.Context(), branchOf("")); err != nil {
				failed++
			}
			time.Sleep(time.Second)
		}
		// The backoff takes about ten streams to reach one minute.
		if n := p.streams.Load(); n < 60 || n > 75 || int64(failed) > n {
			t.Errorf("%d streams in an hour, %d calls failed on them", n, failed)
		}
	})
}

// When the connection is lost, each call on the stream fails once with an unknown outcome.
func TestLostConnectionFailsCallsOnStream(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var p piped
		g := newGated()
		p.start(NewServer(g))
		c := p.drive(t)
		defer c.Close()
		_ = c.Abort(t.Context(), branchOf(""))
		synctest.Wait()
		const many = 200
		outcomes := prepareMany(t.Context(), c, many, "")
		synctest.Wait()
		p.stop()
		synctest.Wait()
		if len(g.arrived) != many || len(outcomes) != many {
			t.Fatalf("%d of %d calls arrived, %d came back", len(g.arrived), many, len(outcomes))
		}
		for range many {
			if err := <-outcomes; err == nil || status.Code(errors.Unwrap(err)) != codes.Unavailable {
				t.Errorf("%v, want UNAVAILABLE", err)
			}
		}
		p.start(NewServer(stub.Yes{}))
		defer p.stop()
		time.Sleep(time.Minute)
		onStream(t, c)
	})
}

// A canceled call returns immediately, and its late answer is dropped. Both cancellations and
// deadlines reach the service.
func TestCancellationAndDeadlineReachService(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var p piped
		g := newGated()
		p.start(NewServer(g))
		defer p.stop()
		c := p.drive(t)
		defer c.Close()
		_ = c.Abort(t.Context(), branchOf(""))
		synctest.Wait()

		ctx, cancel := context.WithCancel(t.Context())
		outcome := prepareMany(ctx, c, 1, "")
		theirs := <-g.arrived
		if _, ok := theirs.Deadline(); ok {
			t.Error("a call without a deadline arrived with one")
		}
		cancel()
		synctest.Wait()
		if err := <-outcome; !errors.Is(err, context.Canceled) {
			t.Errorf("%v, want the context's end", err)
		}
		if !errors.Is(theirs.Err(), context.Canceled) {
			t.Errorf("the service's context: %v", theirs.Err())
		}

		const limit = idlePause + idlePause/2 // This avoids coinciding with an idle check.
		ctx, cancel = context.WithTimeout(t.Context(), limit)
		defer cancel()
		outcome = prepareMany(ctx, c, 1, "")
		theirs = <-g.arrived
		if at, ok := theirs.Deadline(); !ok || time.Until(at) != limit {
			t.Errorf("the service has %s, %v; want %s", time.Until(at), ok, limit)
		}
		if err := <-outcome; !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("%v, want the deadline in it", err)
		}
		synctest.Wait()
		s := c.streams.current.Load()
		s.mu.Lock()
		defer s.mu.Unlock()
		if len(s.open) != 0 || p.rpcs.Load() != 1 {
			t.Errorf("%d calls are open, %d were RPCs", len(s.open), p.rpcs.Load())
		}
	})
}

// The driver ignores duplicate answers and unknown sequence numbers. An answer of the wrong kind is
// an error.
func TestUnmatchedAnswersAreIgnored(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var p piped
		no := func(sequence uint64) *participantv1.CallAnswer {
			return &participantv1.CallAnswer{
				Sequence: sequence,
				Prepare:  &participantv1.PrepareResponse{Vote: participantv1.Vote_VOTE_ABORT, Reason: "made up"},
			}
		}
		p.start(&raw{
			ParticipantServer: NewServer(stub.Yes{}),
			serve: func(stream callmany.Stream) error {
				if err := sendWindow(stream); err != nil {
					return err
				}
				for {
					m, err := stream.Recv()
					if err != nil {
						return err
					}
					for _, call := range m.GetCalls() {
						n := call.GetSequence()
						yes := &participantv1.CallAnswer{Sequence: n, Prepare: &participantv1.PrepareResponse{Vote: participantv1.Vote_VOTE_COMMIT}}
						answers := []*participantv1.CallAnswer{no(n + 1000), no(0), yes, no(n), nil}
						if err := stream.Send(&participantv1.CallManyResponse{Answers: answers}); err != nil {
							return err
						}
					}
				}
			},
		})
		defer p.stop()
		c := p.drive(t)
		defer c.Close()
		onStream(t, c)
		outcomes := prepareMany(t.Context(), c, 50, "")
		for range 50 {
			if err := <-outcomes; err != nil {
				t.Error(err)
			}
		}
		for range 50 {
			prepared(t, c)
		}
		if err := c.Commit(t.Context(), branchOf("")); err == nil {
			t.Error("a vote was taken for a receipt")
		}
		if n := p.rpcs.Load(); n != 1 {
			t.Errorf("%d calls were RPCs", n)
		}
	})
}

func TestAnswerToUnsentCallIsIgnored(t *testing.T) {
	s := newStream(nil, 0)
	c := &call{result: make(chan result, 1)}
	if !s.enqueue(c) {
		t.Fatal("the queue is full")
	}
	ahead := []*participantv1.CallAnswer{{Sequence: c.sequence}}
	if got := s.match(ahead, nil); got[0] != nil || len(s.open) != 1 {
		t.Errorf("an answer found a call that was not sent: %v", got)
	}
	s.next()
	if got := s.match(ahead, nil); got[0] != c || len(s.open) != 0 {
		t.Errorf("an answer did not find its call: %v", got)
	}
}
