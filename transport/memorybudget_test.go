package transport

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"slices"
	"strings"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/encoding/gzip"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/structpb"

	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/participants/participanttest/tier"
	"github.com/decree-tx/decree/transport/api/decree/submitmany"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/internal/apierr"
	"github.com/decree-tx/decree/transport/internal/budget"
	"github.com/decree-tx/decree/transport/internal/limits"
)

// These repeat the limits in package limits.
const requestMemory, maxValues = 64 << 20, 550_000

// leaveFree shrinks a pool, so that a few requests fill it.
func leaveFree(p *budget.Pool, bytes int) (taken int) {
	p.Take(budget.Claim{Amount: requestMemory - bytes})
	return p.Used()
}

// sender submits a payload of the given size.
type sender func(participant string, size int) error

// senders returns a sender for each way in which a request can arrive.
func (c *securedCluster) senders(t *testing.T, n *testNode, who string) map[string]sender {
	conn := c.dial(n, who)
	stream := submitmany.New(t.Context(), conn, func(context.Context) error { return nil })
	t.Cleanup(stream.Close)
	post := func(protocol string, body func(io.Reader) io.Reader) sender {
		web, url := c.webClient(who, []string{protocol}), "https://"+n.ports()[1]
		if err := httpError(web.Get(url + "/healthz")); err != nil { // HTTP/2 then uses one connection.
			t.Fatal(err)
		}
		return func(to string, size int) error {
			return httpError(web.Post(url+"/v1/transactions", "", body(bodyTo(to, size))))
		}
	}
	call := func(options ...grpc.CallOption) sender {
		return func(to string, size int) error {
			return errorOf(decreev1.NewTransactionsClient(conn).Submit(t.Context(), submissionTo(to, size), options...))
		}
	}
	sized, unsized := func(r io.Reader) io.Reader { return r }, func(r io.Reader) io.Reader { return io.MultiReader(r) }
	return map[string]sender{
		"HTTP1": post("http/1.1", sized), "chunked": post("http/1.1", unsized), "HTTP2": post("h2", sized),
		"unary": call(), "gzip": call(grpc.UseCompressor(gzip.Name)),
		"stream": func(to string, size int) error {
			return errorOf(stream.Submit(t.Context(), nil, submissionTo(to, size)))
		},
	}
}

func TestLargeRequestsWaitForMemoryWhileOthersSucceed(t *testing.T) {
	tier.From(t, tier.Verify)
	const size, room, requests = 250 << 10, 6 << 20, 36
	for _, path := range []string{"HTTP1", "chunked", "HTTP2", "unary", "gzip", "stream", "forwarded unary"} {
		t.Run(path, func(t *testing.T) {
			c := newSecuredCluster(t)
			leader := c.node("n1", func(c *Config) { c.MaxRequestBytes = 2 << 20 })
			f, entry := newFlood(t, leader), leader
			taken := leaveFree(leader.limiter.Pools().Reserved, requestMemory/16+room)
			path, forwarded := strings.CutPrefix(path, "forwarded ")
			if forwarded {
				entry = c.node("n2", nil)
				entry.follow("n1")
			}
			send, other := c.senders(t, entry, "client/batch")[path], c.senders(t, entry, "client/shop")["unary"]
			func() {
				defer f.end()
				for range requests {
					hung, waiting := f.hung.Load(), leader.limiter.Pools().Waiting.Used()
					f.start(1, func(int) error { return send("hung", size) })
					poll.Until(t, "the request to run or wait", func() bool { return f.hung.Load() > hung || leader.limiter.Pools().Waiting.Used() > waiting })
				}
				if n := f.hung.Load(); n < room/size/2 || n > room/size {
					t.Errorf("%d requests were read", n)
				}
				if small, foreign := send("healthy", 100), other("healthy", size); small != nil || foreign != nil {
					t.Errorf("a small request got %v, and another identity got %v", small, foreign)
				}
			}()
			if n := f.refused.Load(); n > 0 {
				t.Errorf("%d requests were refused", n)
			}
			poll.Until(t, "all memory to be released", func() bool {
				return leader.limiter.Pools().Reserved.Used()+leader.limiter.Pools().Waiting.Used()+leader.limiter.Pools().Decoding.Used() == taken
			})
		})
	}
}

func TestLargeRequestsThatCannotWaitGetBusy(t *testing.T) {
	c := newSecuredCluster(t)
	n := c.leaderNode("n1")
	leaveFree(n.limiter.Pools().Reserved, 1<<20) // This is less than what is kept for finishing.
	n.limiter.Pools().Waiting.Take(budget.Claim{Amount: limits.WaitingMemory})
	for path, send := range c.senders(t, n, "client/batch") {
		err := send("a", 250<<10)
		if _, delay := apierr.ClassifyAttempt(err); apierr.ReasonOf(err) != apierr.ReasonBusy || delay <= 0 {
			t.Errorf("%s: got %v", path, err)
		}
		if err := send("a", 100); err != nil {
			t.Errorf("%s: %v", path, err)
		}
	}
}

// startUpload sends only the headers of a submission.
func (n *testNode) startUpload(t *testing.T, size int, headers string) net.Conn {
	conn, err := net.Dial("tcp", n.ports()[1])
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { conn.Close() })
	fmt.Fprintf(conn, "POST /v1/transactions HTTP/1.1\r\nHost: localhost\r\nContent-Length: %d\r\n%s\r\n", size, headers)
	return conn
}

func TestStalledUploadsDoNotBlockSmallerRequests(t *testing.T) {
	n := (&testNetwork{}).leader(t, "n1")
	for range requestMemory / limits.DefaultRequestBytes {
		n.startUpload(t, limits.DefaultRequestBytes, "")
	}
	poll.Until(t, "an upload to wait", func() bool { return n.limiter.Pools().Waiting.Used() > 0 })
	for _, size := range []int{100, 500 << 10} {
		if err := httpError(http.Post(n.web+"/v1/transactions", "", bodyTo("a", size))); err != nil {
			t.Error(size, err)
		}
	}
}

func TestClientThatSendsEverythingFirstCanReadItsRejection(t *testing.T) {
	n := (&testNetwork{}).leader(t, "n1")
	leaveFree(n.limiter.Pools().Reserved, 0)
	for size, want := range map[int]int{limits.DefaultRequestBytes: 429, 4 * limits.DefaultRequestBytes: 413} {
		conn := n.startUpload(t, size, "Grpc-Timeout: 10m\r\n")
		if _, err := conn.Write(make([]byte, size)); err != nil {
			t.Fatal(err)
		}
		if res, err := http.ReadResponse(bufio.NewReader(conn), nil); err != nil || res.StatusCode != want {
			t.Errorf("got %v, %v; want status %d", res, err, want)
		}
	}
}

func TestOnlyImpossibleNumbersOfValuesAreRejected(t *testing.T) {
	tier.From(t, tier.Verify)
	n := (&testNetwork{}).leader(t, "n1")
	const densest = 1<<19 - 1 // [0,0,...] in 1 MiB
	for body, want := range map[string]int{
		`{"branches":[{"participant":"a","json":[` + strings.Repeat("0, ", densest-1) + `0]}]}`: 200,
		`{"branches":[` + strings.Repeat("{},", maxValues) + `{}]}`:                             413,
	} {
		if got := postStatus(http.DefaultClient, n.web, body); got != want {
			t.Errorf("%.50s: status %d, want %d", body, got, want)
		}
	}
	submit := func(v *structpb.Value, count int) error {
		list := structpb.NewListValue(&structpb.ListValue{Values: slices.Repeat([]*structpb.Value{v}, count)})
		branch := &decreev1.NewBranch{Participant: "a", Content: &decreev1.NewBranch_Json{Json: list}}
		return errorOf(n.client(t).Submit(t.Context(), &decreev1.SubmitRequest{Branches: []*decreev1.NewBranch{branch}}))
	}
	if err := submit(structpb.NewNumberValue(0), 150_000); err != nil {
		t.Error(err)
	}
	wantReason(t, submit(structpb.NewNullValue(), maxValues), codes.InvalidArgument, apierr.ReasonTooLarge)
}

func TestSizeLimitAppliesAfterDecompression(t *testing.T) {
	c := (&testNetwork{}).leader(t, "n1").client(t)
	_, err := c.Submit(t.Context(), submissionTo("a", limits.DefaultRequestBytes), grpc.UseCompressor(gzip.Name))
	if status.Code(err) != codes.ResourceExhausted {
		t.Error(err)
	}
}
