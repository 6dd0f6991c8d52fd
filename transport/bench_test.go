// This benchmark measures the combined cost of a submission in the SDK and the server, over
// loopback. The fake coordinator responds either immediately or, to imitate group commit, in a
// batch every half millisecond. cpu-us/op is the CPU time of both ends.
//
//	go test ./transport -run - -bench Submit -benchmem
package transport

import (
	"context"
	"fmt"
	"runtime"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/decree-tx/decree/coordinator"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants/participanttest/tier"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/client"
)

// benchCoordinator commits everything.
type benchCoordinator struct {
	*fakeCoordinator
	round atomic.Pointer[chan struct{}] // closed to release the current batch; nil without batching
}

func (c *benchCoordinator) Submit(ctx context.Context, s coordinator.Submission) (coordinator.Result, error) {
	if r := c.round.Load(); r != nil {
		select {
		case <-*r:
		case <-ctx.Done():
		}
	}
	return coordinator.Result{Transaction: &txn.Transaction{ID: s.ID, State: txn.Committed, Branches: s.Branches}, Delivered: true}, nil
}

func (c *benchCoordinator) SubmitAsync(s coordinator.Submission, f *coordinator.Waiter, to coordinator.Listener) error {
	c.started.start(c.Submit, s, f, to)
	return nil
}

func (c *benchCoordinator) Leads() bool { return true }

// rounds releases the waiting submissions periodically until stop is closed.
func (c *benchCoordinator) rounds(stop <-chan struct{}) {
	for {
		next := make(chan struct{})
		last := c.round.Swap(&next)
		if last != nil {
			close(*last)
		}
		select {
		case <-time.After(500 * time.Microsecond):
		case <-stop:
			c.round.Store(nil)
			close(next)
			return
		}
	}
}

func BenchmarkSubmit(b *testing.B) {
	for _, pace := range []string{"at once", "in rounds"} {
		for _, at := range []string{"leader", "follower"} {
			for _, way := range []string{"call", "stream"} {
				for _, callers := range []int{1, 64, 256, 1024} {
					if at == "follower" && pace == "in rounds" {
						continue
					}
					b.Run(fmt.Sprintf("%s/%s/%s/%d", pace, at, way, callers), func(b *testing.B) {
						benchmarkSubmit(b, pace == "in rounds", at == "follower", way == "call", callers)
					})
				}
			}
		}
	}
}

func benchmarkSubmit(b *testing.B, rounds, follower, calls bool, callers int) {
	w := &testNetwork{}
	fake := &benchCoordinator{fakeCoordinator: &fakeCoordinator{}}
	n := w.serve(b, "n1", func(c *Config) { c.Coordinator = fake })
	n.node.believe("n1")
	if rounds {
		stop := make(chan struct{})
		var pace sync.WaitGroup
		pace.Go(func() { fake.rounds(stop) })
		b.Cleanup(pace.Wait)
		b.Cleanup(func() { close(stop) })
	}
	if follower {
		n = w.serve(b, "n2", nil)
		n.node.believe("n1")
	}
	cfg := client.Config{Endpoints: []string{n.api}}
	if calls {
		cfg.DialOptions = append(cfg.DialOptions, grpc.WithChainStreamInterceptor(withoutSubmitMany))
	}
	c, err := client.New(cfg)
	if err != nil {
		b.Fatal(err)
	}
	defer c.Close()
	payload := make([]byte, 100)
	branches := []client.Branch{client.Bytes("bank-a", payload), client.Bytes("bank-b", payload)}
	ctx, cancel := context.WithTimeout(b.Context(), time.Hour)
	defer cancel()
	submit := func() {
		if r, err := c.Submit(ctx, client.Transaction{Branches: branches}); err != nil || r.Outcome != client.Committed {
			b.Error(r, err)
		}
	}
	submit()
	b.ReportAllocs()
	before := processorTime(b)
	b.ResetTimer()
	var left atomic.Int64
	left.Store(int64(b.N))
	var work sync.WaitGroup
	for range callers {
		work.Go(func() {
			for left.Add(-1) >= 0 {
				submit()
			}
		})
	}
	work.Wait()
	b.StopTimer()
	b.ReportMetric(float64((processorTime(b)-before).Nanoseconds())/1e3/float64(b.N), "cpu-us/op")
}

// maxAllocations limits the allocations per streamed submission, in the client and server together.
// The limit is based on measurements of 25 on a stream and 193 for a unary call.
const maxAllocations = 40

// This test counts allocations because, unlike time, they do not depend on the machine.
func TestSubmissionAllocations(t *testing.T) {
	tier.From(t, tier.CI)
	w := &testNetwork{}
	n := w.serve(t, "n1", func(c *Config) { c.Coordinator = &benchCoordinator{fakeCoordinator: &fakeCoordinator{}} })
	n.node.believe("n1")
	c, err := client.New(client.Config{Endpoints: []string{n.api}})
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
	defer cancel()
	const callers, each = 64, 100
	submit := func() {
		var work sync.WaitGroup
		for range callers {
			work.Go(func() {
				for range each {
					if _, err := c.Submit(ctx, client.Transaction{Branches: []client.Branch{client.Bytes("a", nil), client.Bytes("b", nil)}}); err != nil {
						t.Error(err)
					}
				}
			})
		}
		work.Wait()
	}
	submit() // Warm up, so that one-time allocations are not counted.
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	submit()
	runtime.ReadMemStats(&after)
	if got := (after.Mallocs - before.Mallocs) / (callers * each); got > maxAllocations {
		t.Errorf("%d allocations for each submission, at most %d", got, maxAllocations)
	}
}

// withoutSubmitMany is an interceptor that makes every node appear to lack SubmitMany.
func withoutSubmitMany(ctx context.Context, desc *grpc.StreamDesc, cc *grpc.ClientConn, method string, streamer grpc.Streamer, opts ...grpc.CallOption) (grpc.ClientStream, error) {
	if method == decreev1.Transactions_SubmitMany_FullMethodName {
		return nil, status.Error(codes.Unimplemented, "")
	}
	return streamer(ctx, desc, cc, method, opts...)
}

// processorTime returns the CPU time that this process has used.
func processorTime(tb testing.TB) time.Duration {
	tb.Helper()
	var used syscall.Rusage
	if err := syscall.Getrusage(syscall.RUSAGE_SELF, &used); err != nil {
		tb.Fatal(err)
	}
	return time.Duration(used.Utime.Nano() + used.Stime.Nano())
}
