package transport

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	healthv1 "google.golang.org/grpc/health/grpc_health_v1"

	"github.com/decree-tx/decree/coordinator"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/participants/participanttest/tier"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/internal/apierr"
)

// flood is a set of concurrent calls to the participants whose names start with "hung".
type flood struct {
	t             *testing.T
	resume        chan struct{}
	calls         sync.WaitGroup
	hung, refused atomic.Int64
}

// newFlood makes those participants hang at a leader until end is called. Each call must then succeed,
// unless it got BUSY.
func newFlood(t *testing.T, leader *testNode) *flood {
	f := &flood{t: t, resume: make(chan struct{})}
	leader.coordinator.lead(true)
	leader.node.believe(leader.node.id)
	leader.coordinator.submit = func(_ context.Context, s coordinator.Submission) (coordinator.Result, error) {
		if strings.HasPrefix(s.Branches[0].Participant, "hung") {
			f.hang()
		}
		return committed(s.ID), nil
	}
	return f
}

func (f *flood) hangCommit(leader *testNode, slow txn.TxID) {
	leader.coordinator.commit = func(_ context.Context, id txn.TxID, _ []txn.BranchVote, _ coordinator.Wait) (coordinator.Result, error) {
		if id == slow {
			f.hang()
		}
		return committed(id), nil
	}
}

func (f *flood) hang() {
	f.hung.Add(1)
	<-f.resume
}

func (f *flood) start(n int, call func(i int) error) {
	for i := range n {
		f.calls.Go(func() {
			if err := call(i); err != nil {
				if _, delay := apierr.ClassifyAttempt(err); apierr.ReasonOf(err) != apierr.ReasonBusy || delay <= 0 {
					f.t.Errorf("got %v, want BUSY with a delay", err)
				}
				f.refused.Add(1)
			}
		})
	}
}

// run starts calls, and waits until each hangs or is refused.
func (f *flood) run(n int, call func(i int) error) {
	want := f.hung.Load() + f.refused.Load() + int64(n)
	f.start(n, call)
	poll.Until(f.t, "the calls to hang or fail", func() bool { return f.hung.Load()+f.refused.Load() == want })
}

func (f *flood) end() {
	close(f.resume)
	f.calls.Wait()
}

// submissionTo has a payload of the given size for one participant, and also uses the participant "db".
func submissionTo(participant string, size int) *decreev1.SubmitRequest {
	return &decreev1.SubmitRequest{Branches: []*decreev1.NewBranch{
		{Participant: participant, Content: &decreev1.NewBranch_Payload{Payload: make([]byte, size)}}, {Participant: "db"},
	}}
}

// httpError converts a response to nil, a BusyError or another error.
func httpError(res *http.Response, err error) error {
	if err != nil {
		return err
	}
	defer res.Body.Close()
	text, err := io.ReadAll(res.Body)
	switch res.StatusCode {
	case http.StatusOK:
		return err
	case http.StatusTooManyRequests:
		delay, _ := time.ParseDuration(res.Header.Get("Retry-After") + "s")
		return &coordinator.BusyError{What: string(text), RetryAfter: delay}
	}
	return fmt.Errorf("status %d: %s", res.StatusCode, text)
}

func bodyTo(participant string, size int) *strings.Reader {
	return strings.NewReader(`{"branches":[{"participant":"` + participant + `","json":"` + strings.Repeat("x", size) + `"}]}`)
}

func checkOtherCallsSucceed(t *testing.T, conn *grpc.ClientConn) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), poll.Timeout)
	defer cancel()
	c, id := decreev1.NewTransactionsClient(conn), txid(t).String()
	for name, err := range map[string]error{
		"commit":     errorOf(c.Commit(ctx, &decreev1.CommitRequest{Txid: id})),
		"abort":      errorOf(c.Abort(ctx, &decreev1.AbortRequest{Txid: id})),
		"inquiry":    errorOf(c.Inquire(ctx, &decreev1.InquireRequest{Txid: id})),
		"submission": errorOf(c.Submit(ctx, submissionTo("healthy", 0))),
		"health":     errorOf(healthv1.NewHealthClient(conn).Check(ctx, &healthv1.HealthCheckRequest{})),
		"operator":   errorOf(decreev1.NewParticipantsClient(conn).Delete(ctx, &decreev1.DeleteRequest{Name: "old"})),
	} {
		if err != nil {
			t.Errorf("%s: %v", name, err)
		}
	}
}

func TestWaitingCallsDoNotFillTheConnectionsOfAClientOrAFollower(t *testing.T) {
	tier.From(t, tier.CI)
	w := &testNetwork{}
	leader, follower := w.leader(t, "n1"), w.serve(t, "n2", nil)
	f, slow, conn := newFlood(t, leader), txid(t), follower.dial(t)
	defer f.end()
	f.hangCommit(leader, slow)
	follower.follow("n1")
	f.run(1100, func(int) error {
		return errorOf(decreev1.NewTransactionsClient(conn).Commit(t.Context(), &decreev1.CommitRequest{Txid: slow.String()}))
	})
	if n := f.refused.Load(); n > 0 {
		t.Errorf("%d calls were refused", n)
	}
	checkOtherCallsSucceed(t, conn)
}

// A node limits its calls (R14), and those to a hung participant leave some for everything else.
func TestCallsAreBounded(t *testing.T) {
	for _, full := range []string{"leader", "follower"} {
		t.Run(full, func(t *testing.T) {
			w, limit := &testNetwork{}, map[string]func(*Config){full: func(c *Config) { c.MaxCalls = 64 }}
			leader, follower := w.serve(t, "n1", limit["leader"]), w.serve(t, "n2", limit["follower"])
			f, c := newFlood(t, leader), follower.client(t)
			defer f.end()
			follower.follow("n1")
			f.run(100, func(int) error { return errorOf(c.Submit(t.Context(), submissionTo("hung", 0))) })
			if n := f.hung.Load(); n < 48 || n >= 64 {
				t.Errorf("%d calls were admitted", n)
			}
			checkOtherCallsSucceed(t, follower.dial(t))
		})
	}
}

func TestCommitsThatWaitForOneParticipantDoNotBlockOtherCommits(t *testing.T) {
	n := (&testNetwork{}).serve(t, "n1", func(c *Config) { c.MaxCalls = 256 })
	f, c, ids := newFlood(t, n), n.client(t), map[string]txn.TxID{"hung": txid(t), "healthy": txid(t)}
	defer f.end()
	for name, id := range ids {
		n.log.register(name)
		n.log.apply(txn.Stage{ID: id, Branches: []txn.Branch{txn.NewBranch(name, nil)}, Timeout: time.Hour})
	}
	f.hangCommit(n, ids["hung"])
	commit := func(name string) error {
		return errorOf(c.Commit(t.Context(), &decreev1.CommitRequest{Txid: ids[name].String()}))
	}
	f.run(300, func(int) error { return commit("hung") })
	if err := commit("healthy"); err != nil {
		t.Error(err)
	}
}

func TestOneIdentityCannotTakeAllCallsThroughAFollower(t *testing.T) {
	c := newSecuredCluster(t)
	leader, follower := c.node("n1", func(c *Config) { c.MaxCalls = 64 }), c.node("n2", nil)
	f, batch := newFlood(t, leader), decreev1.NewTransactionsClient(c.dial(follower, "client/batch"))
	defer f.end()
	follower.follow("n1")
	f.run(100, func(i int) error { return errorOf(batch.Submit(t.Context(), submissionTo(fmt.Sprint("hung", i), 0))) })
	wantReason(t, errorOf(batch.Submit(t.Context(), submission())), codes.ResourceExhausted, apierr.ReasonBusy)
	if _, err := batch.Commit(t.Context(), &decreev1.CommitRequest{Txid: txid(t).String()}); err != nil {
		t.Error(err)
	}
	if _, err := decreev1.NewTransactionsClient(c.dial(follower, "client/shop")).Submit(t.Context(), submission()); err != nil {
		t.Error(err)
	}
}

func TestWaitingAndIdleConnectionsDoNotShutOutOthers(t *testing.T) {
	const limit = 32
	n := (&testNetwork{}).serve(t, "n1", func(c *Config) { c.MaxConnections = limit })
	f, web := newFlood(t, n), &http.Client{Transport: &http.Transport{DisableKeepAlives: true}, Timeout: poll.Timeout}
	defer f.end()
	f.run(2*limit, func(int) error { return httpError(web.Post(n.web+"/v1/transactions", "", bodyTo("hung", 0))) })
	for range limit {
		idle, err := net.Dial("tcp", n.ports()[1])
		if err != nil {
			t.Fatal(err)
		}
		defer idle.Close()
		io.WriteString(idle, "GET /v1/cluster HTTP/1.1\r\nHost: localhost\r\n\r\n")
	}
	for name, err := range map[string]error{
		"readyz":     httpError(web.Get(n.web + "/readyz")),
		"commit":     httpError(web.Post(n.web+"/v1/transactions/"+txid(t).String()+":commit", "", nil)),
		"submission": httpError(web.Post(n.web+"/v1/transactions", "", bodyTo("healthy", 0))),
	} {
		if err != nil {
			t.Errorf("%s: %v", name, err)
		}
	}
}

// The fake coordinator reports the error of a streamed submission through the listener.
func TestLateBusyReachesTheClientWithoutARetry(t *testing.T) {
	const delay = 3 * time.Second
	w := &testNetwork{}
	leader, follower := w.leader(t, "n1"), w.serve(t, "n2", nil)
	busy := &coordinator.BusyError{What: "orders is overloaded", RetryAfter: delay}
	leader.coordinator.submit = func(context.Context, coordinator.Submission) (coordinator.Result, error) {
		return coordinator.Result{}, busy
	}
	leader.coordinator.begin = func(context.Context, txn.TxID, time.Duration) (*txn.Transaction, error) { return nil, busy }
	follower.follow("n1")
	for _, n := range []*testNode{leader, follower} {
		before, c, stream := len(leader.coordinator.ids()), n.client(t), n.submitMany(t.Context(), t)
		stream.send(1, submission())
		for path, err := range map[string]error{
			"stream": errorOf(stream.answer(1)),
			"unary":  errorOf(c.Submit(t.Context(), submission())),
			"large":  errorOf(c.Submit(t.Context(), submissionTo("a", 300<<10))),
			"HTTP":   httpError(http.Post(n.web+"/v1/transactions", "", bodyTo("a", 0))),
			"begin":  errorOf(c.Begin(t.Context(), &decreev1.BeginRequest{})),
		} {
			if _, got := apierr.ClassifyAttempt(err); apierr.ReasonOf(err) != apierr.ReasonBusy || got != delay {
				t.Errorf("%s at %s: got %v with the delay %s", path, n.node.id, err, got)
			}
		}
		if attempts := len(leader.coordinator.ids()) - before; attempts != 4 || n.limiter.Pools().Calls.Used() != 0 {
			t.Errorf("%s made %d attempts at 4 submissions, and holds %d slots", n.node.id, attempts, n.limiter.Pools().Calls.Used())
		}
	}
}
