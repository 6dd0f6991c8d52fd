package transport

import (
	"context"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/decree-tx/decree/coordinator"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/transport/api/decree/submitmany"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
)

// timeoutRecorder reports the timeout of each call, and then rejects the call.
type timeoutRecorder struct {
	*fakeCoordinator
	seen chan time.Duration
}

func (r timeoutRecorder) record(d time.Duration) error {
	r.seen <- d
	return coordinator.ErrInvalid
}

func (r timeoutRecorder) Start(_ context.Context, o coordinator.Opening) error {
	return r.record(o.Timeout)
}

func newTimeoutRecorder(c *fakeCoordinator) timeoutRecorder {
	r := timeoutRecorder{c, make(chan time.Duration, 1)}
	c.submit = func(_ context.Context, s coordinator.Submission) (coordinator.Result, error) {
		return coordinator.Result{}, r.record(s.Timeout)
	}
	c.begin = func(_ context.Context, _ txn.TxID, d time.Duration) (*txn.Transaction, error) {
		return nil, r.record(d)
	}
	c.read = func(_ context.Context, _ []txn.Branch, d time.Duration) (coordinator.ReadResult, error) {
		return coordinator.ReadResult{}, r.record(d)
	}
	c.export = func(_ context.Context, _ []string, d time.Duration, _ func(coordinator.ReadResult) error) error {
		return r.record(d)
	}
	return r
}

func TestEitherNodeCapsEveryTimeout(t *testing.T) {
	const line, most = "operator/* max-timeout=5s", 5 * time.Second
	for _, files := range [][2]string{{line, ""}, {"", line}} {
		c := newSecuredCluster(t, files[0])
		var r timeoutRecorder
		leader := c.node("n1", func(cfg *Config) { r = newTimeoutRecorder(cfg.Coordinator.(*fakeCoordinator)); cfg.Coordinator = r })
		leader.coordinator.lead(true)
		follower := c.node("n2", func(cfg *Config) { cfg.Security.Access = newSecuredCluster(t, files[1]).access })
		follower.follow("n1")

		ctx, conn, id, branches := t.Context(), c.dial(follower, "operator/shop"), txid(t).String(), submission().GetBranches()
		api, reads := decreev1.NewTransactionsClient(conn), decreev1.NewReadsClient(conn)
		stream := submitmany.New(ctx, conn, func(context.Context) error { return nil })
		defer stream.Close()
		for asked, want := range map[*durationpb.Duration]time.Duration{nil: most, durationpb.New(time.Hour): most, durationpb.New(time.Second): time.Second} {
			check := func(_ any, err error) {
				t.Helper()
				if len(r.seen) == 0 {
					t.Errorf("%v was not run: %v", asked, err)
				} else if got := <-r.seen; got != want {
					t.Errorf("%v became %s, want %s", asked, got, want)
				}
			}
			begin := &decreev1.BeginRequest{Txid: id, Timeout: asked, Started: true, Secret: joinSecret, Template: "t"}
			check(api.Submit(ctx, &decreev1.SubmitRequest{Branches: branches, Timeout: asked}))
			check(stream.Submit(ctx, nil, &decreev1.SubmitRequest{Branches: branches, Timeout: asked}))
			check(api.Begin(ctx, begin))
			check(api.Enlist(ctx, &decreev1.EnlistRequest{Txid: id, Branch: branches[0], Begin: begin}))
			check(api.Commit(ctx, &decreev1.CommitRequest{Txid: id, Begin: begin}))
			check(api.Abort(ctx, &decreev1.AbortRequest{Txid: id, Begin: begin}))
			check(reads.Read(ctx, &decreev1.ReadRequest{Branches: branches, Timeout: asked}))
			check(firstMessage(reads.Export(ctx, &decreev1.ExportRequest{Participants: []string{"a"}, Timeout: asked})))
		}
	}
}

func TestCappedClientsEmptySubmissionIsRejected(t *testing.T) {
	c := newSecuredCluster(t, "client/* max-timeout=5s")
	stream, err := decreev1.NewTransactionsClient(c.dial(c.leaderNode("n1"), "client/shop")).SubmitMany(t.Context())
	if err == nil {
		err = stream.Send(&decreev1.SubmitManyRequest{Submissions: []*decreev1.Submission{{Sequence: 1}}})
	}
	var m *decreev1.SubmitManyResponse
	for err == nil && len(m.GetAnswers()) == 0 {
		m, err = stream.Recv()
	}
	if err != nil || m.GetAnswers()[0].GetError() == nil {
		t.Errorf("got %v, %v", m, err)
	}
}
