package grpcparticipant

// These tests check when the driver opens and closes streams. They use a real server, an in-memory
// connection and virtual time. They also detect goroutine leaks, because a synctest bubble waits
// for all of its goroutines.

import (
	"context"
	"crypto/sha256"
	"fmt"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/uuid"
	"github.com/hashicorp/go-hclog"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"
	"google.golang.org/grpc/test/bufconn"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/participanttest/stub"
	"github.com/decree-tx/decree/transport/api/decree/participant/callmany"
	participantv1 "github.com/decree-tx/decree/transport/api/decree/participant/v1"
)

// meter counts a server's unary RPCs and streams.
type meter struct {
	rpcs, streams, open atomic.Int64
}

func (m *meter) options() []grpc.ServerOption {
	return []grpc.ServerOption{
		grpc.UnaryInterceptor(func(ctx context.Context, r any, _ *grpc.UnaryServerInfo, h grpc.UnaryHandler) (any, error) {
			m.rpcs.Add(1)
			return h(ctx, r)
		}),
		grpc.StreamInterceptor(func(s any, stream grpc.ServerStream, info *grpc.StreamServerInfo, h grpc.StreamHandler) error {
			if info.FullMethod == participantv1.Participant_CallMany_FullMethodName {
				m.streams.Add(1)
				m.open.Add(1)
				defer m.open.Add(-1)
			}
			return h(s, stream)
		}),
		grpc.WaitForHandlers(true),
	}
}

// piped is a gRPC server on an in-memory listener.
type piped struct {
	meter
	listener atomic.Pointer[bufconn.Listener]
	server   *grpc.Server
	served   chan struct{}
}

func (p *piped) start(service participantv1.ParticipantServer, opts ...grpc.ServerOption) {
	l := bufconn.Listen(1 << 16)
	p.server = grpc.NewServer(append(p.options(), opts...)...)
	participantv1.RegisterParticipantServer(p.server, service)
	p.served = make(chan struct{})
	go func() {
		defer close(p.served)
		_ = p.server.Serve(l)
	}()
	p.listener.Store(l)
}

func (p *piped) stop() {
	p.server.Stop()
	<-p.served
}

// drive opens a driver for the service.
func (p *piped) drive(t *testing.T) *client {
	t.Helper()
	conn, err := grpc.NewClient("passthrough:///pipe",
		grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithDisableServiceConfig(),
		grpc.WithContextDialer(func(ctx context.Context, _ string) (net.Conn, error) {
			return p.listener.Load().DialContext(ctx)
		}))
	if err != nil {
		t.Fatal(err)
	}
	return newClient(conn, hclog.NewNullLogger())
}

func branchOf(payload string) participants.Branch {
	return participants.Branch{Cluster: "c1", TxID: txn.TxID(uuid.Must(uuid.NewV7())), Number: 1, Epoch: 3, Payload: []byte(payload)}
}

// prepared makes one call that must succeed.
func prepared(t *testing.T, c *client) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
	defer cancel()
	if vote, err := c.Prepare(ctx, branchOf("")); err != nil || vote != participants.Yes() {
		t.Errorf("prepare: %v, %v", vote, err)
	}
}

// onStream makes a first call and waits for the stream that it triggers.
func onStream(t *testing.T, c *client) *stream {
	t.Helper()
	prepared(t, c)
	synctest.Wait()
	s := c.streams.current.Load()
	if s == nil {
		t.Fatal("no stream after a call and all the time there is")
	}
	return s
}

// The first call is a unary RPC and triggers the opening of a stream, which later calls use.
func TestCallsMoveToAStream(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var p piped
		p.start(NewServer(stub.Yes{}))
		defer p.stop()
		c := p.drive(t)
		defer c.Close()
		synctest.Wait()
		if n := p.streams.Load(); n != 0 {
			t.Errorf("%d streams before there was a call", n)
		}
		onStream(t, c)
		for range 100 {
			prepared(t, c)
		}
		if rpcs, streams := p.rpcs.Load(), p.streams.Load(); rpcs != 1 || streams != 1 {
			t.Errorf("%d RPCs and %d streams for 101 calls, want 1 and 1", rpcs, streams)
		}
	})
}

// unaryService is a service that does not implement CallMany.
type unaryService struct {
	participantv1.ParticipantServer
}

func (unaryService) CallMany(callmany.Stream) error {
	return status.Error(codes.Unimplemented, "unknown method CallMany")
}

// No call to a service without CallMany is lost. The driver retries CallMany occasionally, and so
// notices an upgrade.
func TestServiceWithoutStreams(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var p piped
		p.start(unaryService{NewServer(stub.Yes{})})
		c := p.drive(t)
		defer c.Close()
		const minutes = 10
		for range minutes * 60 {
			prepared(t, c)
			time.Sleep(time.Second)
		}
		if rpcs, streams := p.rpcs.Load(), p.streams.Load(); rpcs != minutes*60 || streams < 2 || streams > minutes+1 {
			t.Errorf("%d RPCs for %d calls, and %d streams asked for in %d minutes", rpcs, minutes*60, streams, minutes)
		}
		p.stop()
		p.start(NewServer(stub.Yes{}))
		defer p.stop()
		for range 2 * 60 {
			_, _ = c.Prepare(t.Context(), branchOf(""))
			time.Sleep(time.Second)
		}
		if p.open.Load() != 1 {
			t.Error("the service that can was not found in two minutes")
		}
	})
}

// An idle stream is closed so that it causes no pings. The next call opens a new one.
func TestIdleStreamIsClosed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var p piped
		p.start(NewServer(stub.Yes{}))
		defer p.stop()
		c := p.drive(t)
		defer c.Close()
		for want := int64(1); want <= 3; want++ {
			onStream(t, c)
			time.Sleep(idlePause / 2)
			prepared(t, c) // it is not idle yet
			time.Sleep(idlePause - time.Millisecond)
			if p.open.Load() != 1 {
				t.Error("closed too soon")
			}
			time.Sleep(time.Hour)
			if open, all := p.open.Load(), p.streams.Load(); open != 0 || all != want {
				t.Errorf("after an hour without calls %d streams are open, of %d; want 0 of %d", open, all, want)
			}
		}
	})
}

// gated blocks every prepare until gate is closed.
type gated struct {
	stub.Yes
	arrived chan context.Context
	gate    chan struct{}
}

func newGated() *gated {
	return &gated{arrived: make(chan context.Context, 2*maxOpen), gate: make(chan struct{})}
}

func (g *gated) Prepare(ctx context.Context, _ participants.Branch) (participants.Vote, error) {
	g.arrived <- ctx
	select {
	case <-g.gate:
		return participants.Yes(), nil
	case <-ctx.Done():
		return participants.Vote{}, ctx.Err()
	}
}

// prepareMany starts n concurrent prepares and returns a channel of their errors.
func prepareMany(ctx context.Context, c *client, n int, payload string) <-chan error {
	outcomes := make(chan error, n)
	for range n {
		go func() {
			_, err := c.Prepare(ctx, branchOf(payload))
			outcomes <- err
		}()
	}
	return outcomes
}

// Calls beyond the service's window use unary RPCs. A canceled call counts against the window until
// the service answers it (R14).
func TestCallsBeyondWindowUseUnaryRPCs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const window = 3
		var p piped
		seen := make(chan *participantv1.CallManyRequest, 100)
		p.start(&raw{
			ParticipantServer: NewServer(stub.Yes{}),
			serve: func(stream callmany.Stream) error {
				if err := stream.Send(&participantv1.CallManyResponse{Window: window}); err != nil {
					return err
				}
				for {
					m, err := stream.Recv()
					if err != nil {
						return err
					}
					seen <- m
				}
			},
		})
		defer p.stop()
		c := p.drive(t)
		defer c.Close()
		onStream(t, c)
		ctx, cancel := context.WithCancel(t.Context())
		outcomes := prepareMany(ctx, c, 10, "")
		synctest.Wait()
		if n := len(outcomes); n != 10-window {
			t.Errorf("%d calls were RPCs, want %d", n, 10-window)
		}
		cancel()
		synctest.Wait()
		for range 5 {
			prepared(t, c)
		}
		c.streams.current.Load().retire()
		synctest.Wait()
		calls, cancelled := 0, 0
		for len(seen) > 0 {
			m := <-seen
			calls += len(m.GetCalls())
			cancelled += len(m.GetCancelled())
		}
		if calls != window || cancelled != window {
			t.Errorf("%d calls on the stream and %d cancelled, want %d", calls, cancelled, window)
		}
	})
}

// raw is a service whose CallMany the test supplies.
type raw struct {
	participantv1.ParticipantServer
	serve func(callmany.Stream) error
}

func (r *raw) CallMany(stream callmany.Stream) error { return r.serve(stream) }

func sendWindow(stream callmany.Stream) error { return stream.Send(&participantv1.CallManyResponse{}) }

// A message carries one cluster, epoch and horizon, but calls that differ in these still arrive
// with their own values.
func TestEachCallKeepsItsBranch(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var p piped
		echo := &echo{seen: map[string]participants.Branch{}}
		p.start(NewServer(echo))
		defer p.stop()
		c := p.drive(t)
		defer c.Close()
		onStream(t, c)
		var all sync.WaitGroup
		sent := map[string]participants.Branch{}
		for i := range 300 {
			b := branchOf(strings.Repeat("payload", i%3))
			b.Cluster = []string{"c1", "c2"}[i%2]
			b.Number, b.Epoch, b.Horizon = 1+i%256, uint64(1+i%5), txn.Time(i%7)
			b.Digest = sha256.Sum256(b.Payload)
			sent[b.Name()] = b
			all.Go(func() {
				if _, err := c.Prepare(t.Context(), b); err != nil {
					t.Error(err)
				}
			})
		}
		all.Wait()
		for name, b := range sent {
			if got := echo.seen[name]; fmt.Sprint(got) != fmt.Sprint(b) {
				t.Errorf("the participant saw\n%+v\nof\n%+v", got, b)
			}
		}
		if n := p.rpcs.Load(); n != 1 {
			t.Errorf("%d calls were RPCs", n)
		}
	})
}

// echo remembers what it was asked to prepare.
type echo struct {
	stub.Yes
	mu   sync.Mutex
	seen map[string]participants.Branch
}

func (e *echo) Prepare(_ context.Context, b participants.Branch) (participants.Vote, error) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.seen[b.Name()] = b
	return participants.Yes(), nil
}

func TestLargePayloadIsAnRPC(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var p piped
		p.start(NewServer(stub.Yes{}))
		defer p.stop()
		c := p.drive(t)
		defer c.Close()
		onStream(t, c)
		for _, size := range []int{maxStreamed, maxStreamed + 1} {
			if _, err := c.Prepare(t.Context(), branchOf(strings.Repeat("x", size))); err != nil {
				t.Error(err)
			}
		}
		if n := p.rpcs.Load(); n != 2 {
			t.Errorf("%d RPCs, want the first call and the largest", n)
		}
	})
}

// Refilling a message does not allocate once its buffers have grown.
func TestMessageAllocatesNothing(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
	defer cancel()
	var waiting []*call
	for i := range 64 {
		c := &call{kind: kind(i % 3), branch: branchOf("payload"), txid: "t", sequence: uint64(i)}
		c.deadline, _ = ctx.Deadline()
		waiting = append(waiting, c)
	}
	var m message
	fill := func() {
		m.reset(nil)
		for _, c := range waiting {
			c.branch.Cluster, c.branch.Horizon = "c1", 7
			if !m.add(c) {
				t.Fatal("the message is full")
			}
		}
	}
	fill()
	if n := testing.AllocsPerRun(100, fill); n != 0 {
		t.Errorf("%v allocations a message", n)
	}
}
