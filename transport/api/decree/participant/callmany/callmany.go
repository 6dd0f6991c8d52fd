// Package callmany implements the server side of the CallMany RPC of
// decree.participant.v1. It splits the stream into calls and answers each as the
// corresponding unary RPC would. Services built on transport/branch already support
// CallMany. A service that implements participantv1.ParticipantServer directly can add it
// like this:
//
//	func (s *server) CallMany(stream callmany.Stream) error {
//		return callmany.Serve(stream, s)
//	}
//
// [Process] runs such a service as a standalone gRPC server. [StaleEpoch], [SendRecovered]
// and [Clip] build the responses that are the same for every service.
//
// The package manages the stream's goroutines, limits and call contexts, and does not
// interpret the calls; see participants/grpc/DESIGN.md for the rationale. Calls on a
// stream bypass the server's unary interceptors, so any check that those make must also be
// made by a stream interceptor.
package callmany

import (
	"context"
	"errors"
	"io"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	participantv1 "github.com/decree-tx/decree/transport/api/decree/participant/v1"
)

// Window is the maximum number of unanswered calls on a stream. It equals the number of
// concurrent RPCs that transport/branch and participants/grpc allow on one connection.
const Window = 1024

// Stream is the stream that a gRPC server passes to an implementation of CallMany.
type Stream = grpc.BidiStreamingServer[participantv1.CallManyRequest, participantv1.CallManyResponse]

// A Handler handles individual calls and must be safe for concurrent use. Every
// participantv1.ParticipantServer is a Handler.
type Handler interface {
	Prepare(context.Context, *participantv1.PrepareRequest) (*participantv1.PrepareResponse, error)
	Commit(context.Context, *participantv1.CommitRequest) (*participantv1.CommitResponse, error)
	Abort(context.Context, *participantv1.AbortRequest) (*participantv1.AbortResponse, error)
}

// Serve passes each call on stream to h and sends the answer, until the caller closes its
// side or the stream breaks. It returns after all calls to h have returned. A call's
// context is done when its deadline passes, the caller cancels it, or the stream ends.
//
// Calls for the same branch run concurrently and can overtake each other, just as RPCs
// can. The handler must therefore reject a prepare that arrives after the branch's abort
// (rule R8).
func Serve(stream Stream, h Handler) error {
	if err := stream.Send(&participantv1.CallManyResponse{Window: Window}); err != nil {
		return err
	}
	ctx, cancel := context.WithCancel(stream.Context())
	defer cancel()
	s := newCallServer(ctx, h)
	defer context.AfterFunc(ctx, s.wakeReader)()

	read, sent := make(chan error, 1), make(chan error, 1)
	go func() { read <- s.read(stream) }()
	go func() { sent <- s.send(stream) }()
	select {
	case err := <-read:
		if err != nil {
			cancel()
			s.finishCalls()
			<-sent
			return err
		}
		s.finishCalls()
		return <-sent
	case err := <-sent:
		// No more answers can be sent. The reader may be blocked in Recv until Serve returns, so do
		// not wait for it. It accepts no calls after the cancellation.
		cancel()
		s.finishCalls()
		return err
	}
}

// read queues incoming calls until the stream ends. It returns nil if the caller closed its side.
func (s *callServer) read(stream Stream) error {
	for {
		frame, err := stream.Recv()
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err != nil {
			return err
		}
		if err := s.enqueue(frame); err != nil {
			return err
		}
	}
}

// errInUse returns the error for a reused sequence number. It ends the stream, because the caller
// could not match answers to calls.
func errInUse(sequence uint64) error {
	return status.Errorf(codes.InvalidArgument, "sequence %d is already used by an unanswered call", sequence)
}
