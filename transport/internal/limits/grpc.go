package limits

import (
	"context"
	"encoding/binary"
	"errors"
	"io"
	"slices"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/encoding"
	"google.golang.org/grpc/mem"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/internal/apierr"
	"github.com/decree-tx/decree/transport/internal/apijson"
)

// This file receives gRPC messages within the memory budget. grpc-go has no hook between reading a
// message's length and buffering all of it, so the node reads both from the transport's stream itself.
// Errors in the framing keep grpc-go's codes, and package grpcerr depends on the text of one.

// wireStream is the part of grpc-go's transport stream that yields messages. grpc-go does not promise
// these methods. Without them, it receives the messages as usual, and the tests of the budget fail.
type wireStream interface {
	ReadMessageHeader(header []byte) error
	Read(n int) (mem.BufferSlice, error)
	RecvCompress() string
}

// WrapService returns a copy of a service whose unary handlers receive within the memory budget.
func (l *Limiter) WrapService(service grpc.ServiceDesc) *grpc.ServiceDesc {
	service.Methods, service.Streams = slices.Clone(service.Methods), slices.Clone(service.Streams)
	for i, m := range service.Methods {
		method := "/" + service.ServiceName + "/" + m.MethodName
		service.Methods[i].Handler = func(srv any, ctx context.Context, receive func(any) error, around grpc.UnaryServerInterceptor) (any, error) {
			if r := l.newGRPCRequest(ctx, method); r != nil {
				defer r.memory.Release()
				receive = r.receiveOnly
			}
			return m.Handler(srv, ctx, receive, around)
		}
	}
	return &service
}

// WrapStreams returns an interceptor that calls next with a stream that receives within the memory budget.
func (l *Limiter) WrapStreams(next grpc.StreamServerInterceptor) grpc.StreamServerInterceptor {
	return func(srv any, stream grpc.ServerStream, info *grpc.StreamServerInfo, handler grpc.StreamHandler) error {
		if r := l.newGRPCRequest(stream.Context(), info.FullMethod); r != nil {
			defer r.memory.Release()
			receive := r.receiveOnly
			if info.IsClientStream {
				receive = r.receiveNext
			}
			stream = budgetedStream{stream, receive}
		}
		return next(srv, stream, info, handler)
	}
}

type budgetedStream struct {
	grpc.ServerStream
	receive func(any) error
}

func (s budgetedStream) RecvMsg(m any) error { return s.receive(m) }

// grpcRequest receives the messages of one call.
type grpcRequest struct {
	ctx    context.Context
	wire   wireStream
	memory Reservation // for the latest message
	header [5]byte     // whether the message is compressed, and its length
}

// newGRPCRequest returns nil if the call has no wireStream.
func (l *Limiter) newGRPCRequest(ctx context.Context, method string) *grpcRequest {
	wire, ok := grpc.ServerTransportStreamFromContext(ctx).(wireStream)
	if !ok {
		return nil
	}
	return &grpcRequest{ctx: ctx, wire: wire, memory: l.NewReservation(method)}
}

// receiveOnly receives the message of a call that has exactly one. The error is a status.
func (r *grpcRequest) receiveOnly(m any) error {
	err := r.receive(m.(proto.Message))
	if err == nil {
		if err = r.wire.ReadMessageHeader(r.header[:]); errors.Is(err, io.EOF) {
			return nil
		}
	}
	if err == nil || errors.Is(err, io.EOF) {
		return status.Error(codes.Internal, "this method takes exactly one request message")
	}
	if _, ok := status.FromError(err); ok {
		return err
	}
	r.memory.limiter.cfg.OnReject(r.ctx, r.memory.method, err)
	return apierr.Status(err, "")
}

// receiveNext receives a message of a client's stream. The error is io.EOF or a status.
func (r *grpcRequest) receiveNext(m any) error {
	r.memory.Release()
	err := r.receive(m.(proto.Message))
	if _, ok := status.FromError(err); ok || errors.Is(err, io.EOF) {
		return err
	}
	return apierr.Status(err, "")
}

func (r *grpcRequest) receive(m proto.Message) error {
	if err := r.wire.ReadMessageHeader(r.header[:]); err != nil {
		return err
	}
	length, limit := binary.BigEndian.Uint32(r.header[1:]), r.memory.limiter.cfg.MaxRequestBytes
	if int64(length) > int64(limit) {
		return status.Errorf(codes.ResourceExhausted, "grpc: received message larger than max (%d vs. %d)", length, limit)
	}
	size, compressed := int(length), r.header[0] != 0
	if compressed && size > SmallRequest {
		size = limit // Reservations that could grow might wait for each other.
	}
	if err := r.reserve(size); err != nil {
		return err
	}
	data, err := r.wire.Read(int(length))
	if errors.Is(err, io.EOF) {
		return io.ErrUnexpectedEOF
	} else if err != nil {
		return err
	}
	defer data.Free()
	content := data
	if compressed {
		if content, err = r.decompress(data); err != nil {
			return err
		}
	}
	return r.memory.Decode(r.ctx, func() error { return r.unmarshal(content, m) })
}

func (r *grpcRequest) reserve(size int) error { return r.memory.Reserve(r.ctx, size, StreamWindow) }

func (r *grpcRequest) decompress(data mem.BufferSlice) (mem.BufferSlice, error) {
	compressor := encoding.GetCompressor(r.wire.RecvCompress())
	if compressor == nil || r.header[0] != 1 {
		return nil, status.Errorf(codes.Internal, "the compression flag %d is invalid with the encoding %q", r.header[0], r.wire.RecvCompress())
	}
	from := data.Reader()
	defer from.Close()
	plain, err := compressor.Decompress(from)
	if err != nil {
		return nil, status.Errorf(codes.Internal, "decompress the request: %v", err)
	}
	if closer, ok := plain.(io.Closer); ok {
		defer closer.Close()
	}
	body, err := r.memory.ReadUnsized(plain, r.reserve)
	if limit := r.memory.limiter.cfg.MaxRequestBytes; len(body) > limit {
		return nil, status.Errorf(codes.ResourceExhausted, "the request exceeds %d bytes after decompression", limit)
	}
	return mem.BufferSlice{mem.SliceBuffer(body)}, err
}

func (r *grpcRequest) unmarshal(data mem.BufferSlice, m proto.Message) error {
	buffer := data.MaterializeToBuffer(mem.DefaultBufferPool())
	defer buffer.Free()
	wire := buffer.ReadOnlyData()
	if err := r.memory.limiter.checkValues(wire, func(limit int) int { return countProto(wire, m.ProtoReflect().Descriptor(), 0, limit) }); err != nil {
		return err
	}
	if err := proto.Unmarshal(wire, m); err != nil {
		return status.Errorf(codes.Internal, "decode the request: %v", err)
	}
	if frame, ok := m.(*decreev1.SubmitManyRequest); ok {
		for _, one := range frame.GetSubmissions() {
			compactJSON(one.GetRequest().GetBranches())
		}
	}
	compactJSON(branchesOf(m))
	return nil
}

// compactJSON replaces each branch's tree of values with its payload, which needs far less memory while
// the call waits. An invalid value is left for the handler to report.
func compactJSON(branches []*decreev1.NewBranch) {
	for _, b := range branches {
		if value := b.GetJson(); value != nil {
			if payload, err := apijson.Canonical(value, value.AsInterface()); err == nil {
				b.Content = &decreev1.NewBranch_Payload{Payload: payload}
			}
		}
	}
}
