//test:race

package grpcparticipant_test

import (
	"context"
	"fmt"
	"net"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/decree-tx/decree/participants"
	grpcparticipant "github.com/decree-tx/decree/participants/grpc"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/participants/participanttest/stub"
	participantv1 "github.com/decree-tx/decree/transport/api/decree/participant/v1"
)

// unaryOnly is a service that does not implement CallMany.
type unaryOnly struct {
	participantv1.ParticipantServer
}

func (unaryOnly) CallMany(grpc.BidiStreamingServer[participantv1.CallManyRequest, participantv1.CallManyResponse]) error {
	return status.Error(codes.Unimplemented, "method CallMany not implemented")
}

// BenchmarkCall measures the transport's overhead, with sequential and concurrent prepares to a
// no-op participant over loopback. Both ends run in this process, so cpu-ns/op and the allocations
// include both.
func BenchmarkCall(b *testing.B) {
	idle := &stub.Funcs{
		OnPrepare: func(context.Context, participants.Branch) (participants.Vote, error) { return participants.Yes(), nil },
	}
	service := grpcparticipant.NewServer(idle)
	for _, wire := range []struct {
		name    string
		service participantv1.ParticipantServer
	}{{"unary", unaryOnly{service}}, {"stream", service}} {
		for _, callers := range []int{1, 64, 1024} {
			b.Run(fmt.Sprintf("wire=%s/callers=%d", wire.name, callers), func(b *testing.B) {
				l, err := net.Listen("tcp", "127.0.0.1:0")
				if err != nil {
					b.Fatal(err)
				}
				serveRaw(b, l, wire.service)
				p := open(b, l.Addr().String())
				poll.Until(b, "the connection and its stream", func() bool {
					_, err := p.Prepare(b.Context(), newBranch(""))
					return err == nil && grpcparticipant.Streams(p) == (wire.name == "stream")
				})
				measureCalls(b, p, callers)
			})
		}
	}
}

func measureCalls(b *testing.B, p participants.Participant, callers int) {
	branch := newBranch(`{"ops":[{"op":"add","key":"alice","amount":1}]}`)
	ctx, cancel := context.WithTimeout(b.Context(), time.Hour)
	defer cancel()
	call := func() {
		if _, err := p.Prepare(ctx, branch); err != nil {
			b.Errorf("prepare: %v", err)
		}
	}
	var left atomic.Int64
	left.Store(int64(b.N))
	before := processorTime(b)
	b.ReportAllocs()
	b.ResetTimer()
	var all sync.WaitGroup
	for range callers {
		all.Go(func() {
			for left.Add(-1) >= 0 {
				call()
			}
		})
	}
	all.Wait()
	b.ReportMetric(float64(processorTime(b)-before)/float64(b.N), "cpu-ns/op")
}

// processorTime returns the CPU time that this process has used.
func processorTime(b *testing.B) time.Duration {
	var used syscall.Rusage
	if err := syscall.Getrusage(syscall.RUSAGE_SELF, &used); err != nil {
		b.Fatal(err)
	}
	return time.Duration(used.Utime.Nano() + used.Stime.Nano())
}
