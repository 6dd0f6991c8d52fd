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

	"github.com/decree-tx/decree/fsm/support/async"
	"github.com/decree-tx/decree/participants"
	participantv1 "github.com/decree-tx/decree/transport/api/decree/participant/v1"
)

const (
	// streamPause is the initial delay before a stream is reopened. The delay grows while streams
	// end without any answer, because a proxy may not allow streams, and each call that is lost
	// with a stream leaves a branch in doubt.
	streamPause    = 50 * time.Millisecond
	streamPauseMax = time.Minute
	// unsupportedPause is the delay before a service without CallMany is tried again, in case it
	// has been upgraded.
	unsupportedPause = time.Minute
	// openTimeout is how long a service may take to open a stream.
	openTimeout = 5 * time.Second
	// A stream is closed after it has been idle for one to two times idlePause. That is less than
	// keepaliveTime, so an idle stream causes no pings.
	idlePause = 10 * time.Second
	// drainTimeout is how long the calls on a retired stream may take to finish. It is longer than
	// the coordinator's timeout for any call.
	drainTimeout = 30 * time.Second
)

// streamOpener keeps a stream to the service open while there are calls to make. Calls use unary
// RPCs while a stream is being opened, after one has broken, and if the service does not support
// streams. The zero streamOpener never opens a stream.
type streamOpener struct {
	// These fields are set once.
	conn *grpc.ClientConn
	api  participantv1.ParticipantClient
	log  hclog.Logger

	current atomic.Pointer[stream]
	wanted  chan struct{} // signals that a call found no stream
	calls   sync.Pool     // holds *call values, to reuse their channels

	// These stop the run goroutine and wait for it.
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

// close ends the stream and waits for its goroutines. No call may be in progress.
func (o *streamOpener) close() {
	o.stop()
	<-o.stopped
}

// call makes one call on the stream. The error is a gRPC status, or errNotSent if the caller must
// use a unary RPC.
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

// forCall returns the stream to use for b, or nil if none is open or the payload is too large.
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

// run opens one stream at a time, on demand, until ctx is done.
func (o *streamOpener) run(ctx context.Context) {
	defer close(o.stopped)
	retry := async.NewBackoff(streamPause, streamPauseMax)
	for {
		select {
		case <-o.wanted:
		case <-ctx.Done():
			return
		}
		answered, err := o.runStream(ctx)
		o.log.Debug("call stream ended", "answered", answered, "error", err)
		if answered || err == nil {
			retry.Reset()
		}
		pause := retry.NextBackOff()
		if !answered && status.Code(err) == codes.Unimplemented {
			pause = unsupportedPause
		}
		if !async.Sleep(ctx, pause) {
			return
		}
	}
}

// runStream opens a stream and blocks until it ends. It reports whether any call was answered.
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
	case <-o.wanted: // Drop a request that this stream satisfies.
	default:
	}
	work.Go(func() { s.send(ctx) })
	work.Go(func() { o.retireWhenDue(ctx, cancel, s, disconnected) })
	answered, err = s.receive()
	o.current.CompareAndSwap(s, nil)
	return answered, err
}

// awaitConnection waits until the connection is ready. It returns false if ctx is done first.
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

// open starts a stream and waits for the service's first message. No call is sent before that
// message, so none is lost if the service does not support streams.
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

// retireWhenDue retires the stream when it is idle or its connection stops accepting RPCs. A server
// that is shutting down sends GOAWAY and then waits for its streams to end.
func (o *streamOpener) retireWhenDue(ctx context.Context, cut context.CancelFunc, s *stream, disconnected <-chan struct{}) {
	idle := time.NewTicker(idlePause)
	defer idle.Stop()
	var lastSequence uint64
	for retired := false; !retired; {
		select {
		case <-idle.C:
			lastSequence, retired = s.retireIdle(lastSequence)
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

// errorFromWire returns the status error that the equivalent unary RPC would have returned.
func errorFromWire(e *participantv1.Error) error {
	if codes.Code(e.GetCode()) == codes.OK {
		return status.Error(codes.Unknown, "the service returned an error without a code")
	}
	return status.FromProto(&spb.Status{Code: e.GetCode(), Message: e.GetMessage(), Details: e.GetDetails()}).Err()
}
