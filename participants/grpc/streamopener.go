package grpcparticipant

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"
	spb "google.golang.org/genproto/googleapis/rpc/status"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/connectivity"
	"google.golang.org/grpc/status"

	"github.com/decree-tx/decree/fsm/async"
	"github.com/decree-tx/decree/participants"
	participantv1 "github.com/decree-tx/decree/transport/api/decree/participant/v1"
)

const (
	// streamPause is the time between a stream that ended and the next one. It grows
	// while streams end without an answer: a proxy may not allow them, and every call
	// that is lost with a stream leaves a branch in doubt.
	streamPause    = 50 * time.Millisecond
	streamPauseMax = time.Minute
	// A service without the method is asked again at this pace: it may be replaced by
	// a version that has it.
	unsupportedPause = time.Minute
	// openTimeout is how long a service may take to open a stream.
	openTimeout = 5 * time.Second
	// idlePause is after how long without calls a stream is closed, or up to twice that: less
	// than keepaliveTime, so that a stream alone causes no pings.
	idlePause = 10 * time.Second
	// drainTimeout is how long the calls of a stream that takes no more have to end.
	// It is longer than the coordinator waits for any.
	drainTimeout = 30 * time.Second
)

// streamOpener keeps a stream to the service open while there are calls for it. When there
// is none, a call is an RPC: while a stream is being opened, after one broke, and with
// services that have no streams. The zero streamOpener never has one.
type streamOpener struct {
	// Set once.
	conn *grpc.ClientConn
	api  participantv1.ParticipantClient
	log  hclog.Logger

	current atomic.Pointer[stream]
	wanted  chan struct{} // there are calls, and no stream for them
	calls   sync.Pool     // of *call, to use their channels again

	// Of run, the one goroutine that streamOpener owns.
	stop    context.CancelFunc
	stopped chan struct{}
}

func (o *streamOpener) start(conn *grpc.ClientConn, api participantv1.ParticipantClient, log hclog.Logger) {
	o.conn, o.api, o.log = conn, api, log
	o.calls.New = func() any { return &call{result: make(chan result, 1)} }
	o.wanted, o.stopped = make(chan struct{}, 1), make(chan struct{})
	ctx, stop := context.WithCancel(context.Background())
	o.stop = stop
	go o.run(ctx)
}

// close ends the stream and waits for its goroutines. No call is under way.
func (o *streamOpener) close() {
	o.stop()
	<-o.stopped
}

// call makes one call on the stream. Its error is a status, or errNotSent where the
// call has to be an RPC.
func (o *streamOpener) call(ctx context.Context, of kind, b participants.Branch) (*participantv1.CallAnswer, error) {
	s := o.forCall(b)
	if s == nil || ctx.Err() != nil {
		return nil, errNotSent
	}
	c := o.calls.Get().(*call)
	c.kind, c.branch, c.txid = of, b, b.TxID.String()
	c.deadline, _ = ctx.Deadline()
	answer, err := s.do(ctx, c)
	c.branch.Payload = nil
	o.calls.Put(c)
	if e := answer.GetError(); e != nil {
		return nil, errorFromWire(e)
	}
	return answer, err
}

// forCall is the stream for a call; nil where there is none that would take it.
func (o *streamOpener) forCall(b participants.Branch) *stream {
	s := o.current.Load()
	if s == nil {
		o.askForStream()
		return nil
	}
	if len(b.Payload) > maxStreamed {
		return nil
	}
	return s
}

func (o *streamOpener) askForStream() { async.Signal(o.wanted) }

// run opens streams, one after the other, as long as there are calls for them.
func (o *streamOpener) run(ctx context.Context) {
	defer close(o.stopped)
	pause := streamPause
	for {
		select {
		case <-o.wanted:
		case <-ctx.Done():
			return
		}
		answered, err := o.runStream(ctx)
		o.log.Debug("call stream ended", "answered", answered, "error", err)
		switch {
		case answered, err == nil:
			pause = streamPause
		case status.Code(err) == codes.Unimplemented:
			pause = unsupportedPause
		default:
			pause = min(2*pause, streamPauseMax)
		}
		if !async.Sleep(ctx, pause) {
			return
		}
	}
}

// runStream opens one stream and stays with it until it has ended. It reports whether
// any call was answered.
func (o *streamOpener) runStream(ctx context.Context) (answered bool, err error) {
	var work sync.WaitGroup
	defer work.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	if !o.awaitConnection(ctx) {
		return false, ctx.Err()
	}
	disconnected := make(chan struct{})
	work.Go(func() {
		o.conn.WaitForStateChange(ctx, connectivity.Ready)
		close(disconnected)
	})
	s, err := o.open(ctx, cancel)
	if err != nil {
		return false, err
	}
	o.current.Store(s)
	select {
	case <-o.wanted: // it is open now
	default:
	}
	work.Go(func() { s.send(ctx) })
	work.Go(func() { o.retireWhenDue(ctx, cancel, s, disconnected) })
	answered, err = s.receive()
	o.current.CompareAndSwap(s, nil)
	return answered, err
}

// awaitConnection waits until the service is connected, so that no call fails meanwhile.
func (o *streamOpener) awaitConnection(ctx context.Context) bool {
	for {
		state := o.conn.GetState()
		if state == connectivity.Ready {
			return true
		}
		if state == connectivity.Idle {
			o.conn.Connect()
		}
		if !o.conn.WaitForStateChange(ctx, state) {
			return false
		}
	}
}

// open starts a stream and waits for the service's first message. No call leaves before
// it, so that none is lost to a service without streams.
func (o *streamOpener) open(ctx context.Context, cancel context.CancelFunc) (*stream, error) {
	late := time.AfterFunc(openTimeout, cancel)
	defer late.Stop()
	wire, err := o.api.CallMany(ctx)
	if err != nil {
		return nil, err
	}
	first, err := wire.Recv()
	if err != nil {
		return nil, err
	}
	return newStream(wire, first.GetWindow()), nil
}

// retireWhenDue retires the stream when it is idle, and when its connection takes no new
// RPCs: a server that stops sends GOAWAY and waits for its streams to end.
func (o *streamOpener) retireWhenDue(ctx context.Context, cut context.CancelFunc, s *stream, disconnected <-chan struct{}) {
	idle := time.NewTicker(idlePause)
	defer idle.Stop()
	var joined uint64
	for retired := false; !retired; {
		select {
		case <-idle.C:
			joined, retired = s.retireIdle(joined)
		case <-disconnected:
			s.retire()
			retired = true
		case <-ctx.Done():
			return
		}
	}
	o.current.CompareAndSwap(s, nil)
	select {
	case <-time.After(drainTimeout):
		cut()
	case <-ctx.Done():
	}
}

// errorFromWire is the status that an RPC would have ended with.
func errorFromWire(e *participantv1.Error) error {
	if codes.Code(e.GetCode()) == codes.OK {
		return status.Error(codes.Unknown, "the service returned an error without a code")
	}
	return status.FromProto(&spb.Status{Code: e.GetCode(), Message: e.GetMessage(), Details: e.GetDetails()}).Err()
}
