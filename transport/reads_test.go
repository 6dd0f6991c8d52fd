package transport

import (
	"context"
	"errors"
	"io"
	"maps"
	"math"
	"net/http"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/decree-tx/decree/coordinator"
	"github.com/decree-tx/decree/fsm"
	"github.com/decree-tx/decree/fsm/support/async"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/participants/participanttest/tier"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/client"
	"github.com/decree-tx/decree/transport/internal/apierr"
	"github.com/decree-tx/decree/transport/internal/auth"
)

// leaderAndFollower starts two nodes. The script is applied to the leader before it serves.
func leaderAndFollower(t *testing.T, script func(*fakeCoordinator)) (leader, follower *testNode) {
	t.Helper()
	w := &testNetwork{}
	leader = w.serve(t, "n1", func(c *Config) { script(c.Coordinator.(*fakeCoordinator)) })
	leader.coordinator.lead(true)
	leader.follow("n1")
	follower = w.serve(t, "n2", nil)
	follower.follow("n1")
	return leader, follower
}

func sdkAt(t *testing.T, address string) *client.Client {
	t.Helper()
	c, err := client.New(client.Config{Endpoints: []string{address}})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { c.Close() })
	return c
}

func readContext(t *testing.T) context.Context {
	ctx, cancel := context.WithTimeout(t.Context(), poll.Timeout)
	t.Cleanup(cancel)
	return ctx
}

var oneQuery = client.Read{Branches: []client.Branch{client.Bytes("orders", []byte("query"))}}

func TestReadOverHTTPKeepsEveryDigit(t *testing.T) {
	_, follower := leaderAndFollower(t, func(c *fakeCoordinator) {
		c.read = func(_ context.Context, branches []txn.Branch, timeout time.Duration) (coordinator.ReadResult, error) {
			if timeout != 90*time.Second {
				t.Errorf("the timeout is %s", timeout)
			}
			return coordinator.ReadResult{Position: 4711, Results: []string{string(branches[0].Payload), ""}}, nil
		}
	})
	body := `{"timeout":"1m30s","branches":[{"participant":"orders","json":{"n":9007199254740993}},{"participant":"silent","json":{}}]}`
	req, err := http.NewRequestWithContext(t.Context(), http.MethodPost, follower.web+"/v1/reads", strings.NewReader(body))
	if err != nil {
		t.Fatal(err)
	}
	res, err := http.DefaultClient.Do(req)
	if err != nil {
		t.Fatal(err)
	}
	defer res.Body.Close()
	got, err := io.ReadAll(res.Body)
	if want := `{"position":4711,"results":{"orders":{"n":9007199254740993}}}`; err != nil || strings.TrimSpace(string(got)) != want {
		t.Errorf("got %s, %v, want %s", got, err, want)
	}
}

func TestReadErrorsOverHTTP(t *testing.T) {
	_, follower := leaderAndFollower(t, func(c *fakeCoordinator) {
		c.read = func(_ context.Context, branches []txn.Branch, _ time.Duration) (coordinator.ReadResult, error) {
			name := branches[0].Participant // The cause below would otherwise mean an unknown outcome.
			return coordinator.ReadResult{}, &coordinator.ReadError{Participant: name, Retry: name == "down", Err: context.DeadlineExceeded}
		}
	})
	for _, c := range []struct {
		body                    string
		status                  int
		reason                  string
		participant, retryAfter any
	}{
		{`{"branches":[{"participant":"down"}]}`, 503, apierr.ReasonReadUnavailable, "down", "200ms"},
		{`{"branches":[{"participant":"kv"}]}`, 409, apierr.ReasonReadRejected, "kv", nil},
		{``, 400, apierr.ReasonEmpty, nil, nil},
		{`{"branches":[{"participant":"a"},{"participant":"a"}]}`, 400, apierr.ReasonDuplicateBranch, nil, nil},
		{`{"branches":[{"participant":"a"}],"timeout":"2h"}`, 400, apierr.ReasonInvalidTimeout, nil, nil},
		{`{"branches":[{"participant":"a"}],"key":"k"}`, 400, apierr.ReasonInvalidRequest, nil, nil},
		{strings.Repeat(" ", 4<<20+1), 413, apierr.ReasonTooLarge, nil, nil},
	} {
		code, got := follower.curl(t, "POST", "/v1/reads", c.body)
		if code != c.status || got["reason"] != c.reason || got["participant"] != c.participant || got["retry_after"] != c.retryAfter {
			t.Errorf("%.80s: got %d %v", c.body, code, got)
		}
	}
}

func TestSDKRetriesOnlyUnavailableReads(t *testing.T) {
	var calls atomic.Int32
	_, follower := leaderAndFollower(t, func(c *fakeCoordinator) {
		c.read = func(context.Context, []txn.Branch, time.Duration) (coordinator.ReadResult, error) {
			n := calls.Add(1)
			if n == 2 {
				return coordinator.ReadResult{Position: 7, Results: []string{"12"}}, nil
			}
			return coordinator.ReadResult{}, &coordinator.ReadError{Participant: "orders", Retry: n == 1, Err: errors.New("no")}
		}
	})
	c := sdkAt(t, follower.api)
	if r, err := c.Read(readContext(t), oneQuery); err != nil || r.Position != 7 || string(r.Results.Bytes("orders")) != "12" {
		t.Fatalf("got %+v, %v", r, err)
	}
	_, err := c.Read(readContext(t), oneQuery)
	if e, ok := errors.AsType[*client.Error](err); !ok || e.Reason != client.ErrReadRejected || e.Participant != "orders" || calls.Load() != 3 {
		t.Errorf("got %v after %d calls", err, calls.Load())
	}
}

func TestReadsReportDamageAtTheirParticipants(t *testing.T) {
	var position atomic.Uint64
	leader, follower := leaderAndFollower(t, func(c *fakeCoordinator) {
		c.read = func(context.Context, []txn.Branch, time.Duration) (coordinator.ReadResult, error) {
			return coordinator.ReadResult{Position: position.Load(), Results: []string{""}}, nil
		}
		c.export = func(_ context.Context, _ []string, _ time.Duration, ready func(coordinator.ReadResult) error) error {
			_ = ready(coordinator.ReadResult{Position: position.Load(), Results: []string{"id"}})
			return coordinator.ErrNotLeader
		}
	})
	leader.log.register("orders", "other")
	damage := func(branch int) string {
		id := txid(t)
		leader.log.apply(txn.Stage{ID: id, Branches: []txn.Branch{txn.NewBranch("orders", nil), txn.NewBranch("other", nil)}, Timeout: time.Hour})
		leader.log.apply(txn.Decide{ID: id, Decision: txn.Commit})
		leader.log.apply(txn.Acknowledge{ID: id, Receipts: []txn.BranchReceipt{{Branch: branch, Receipt: txn.HeuristicAbort}}})
		return id.String()
	}
	want := []string{damage(1)}
	for range 101 { // These fill more than a page, and are damaged elsewhere.
		damage(2)
	}
	position.Store(leader.log.index)
	for range maxDamagedListed { // These come after the position.
		damage(1)
	}
	c := sdkAt(t, follower.api)
	if r, err := c.Read(readContext(t), oneQuery); err != nil || !slices.Equal(r.Damaged, want) {
		t.Errorf("the read reports %v, %v, want %v", r.Damaged, err, want)
	}
	position.Store(leader.log.index)
	s, err := c.ExportSnapshots(readContext(t), []string{"orders"}, 0)
	if err != nil || len(s.Damaged) != maxDamagedListed {
		t.Fatalf("the export reports %+v, %v", s, err)
	}
	s.Close()

	all := []fsm.Participant{{Name: "a", Identity: "db1"}, {Name: "alias", Identity: "db1"}, {Name: "b"}, {Name: "c"}, {Name: "d", Identity: "db2"}}
	if got := sameResources(all, []string{"a", "b"}); !got["a"] || !got["alias"] || !got["b"] || got["c"] || got["d"] {
		t.Errorf("the same resources are %v", got)
	}
}

func TestReadsHideTheTxIDsOfOtherClients(t *testing.T) {
	c := newSecuredCluster(t, "client/shop", "client/billing", "operator/ada")
	leader := c.node("n1", func(cfg *Config) {
		cfg.Coordinator.(*fakeCoordinator).read = func(context.Context, []txn.Branch, time.Duration) (coordinator.ReadResult, error) {
			return coordinator.ReadResult{Position: math.MaxUint64, Results: []string{""}}, nil
		}
	})
	leader.coordinator.lead(true)
	leader.follow("n1")
	follower := c.node("n2", nil)
	follower.follow("n1")
	leader.log.register("orders")
	damage := func(owner string) string {
		id := txid(t)
		leader.log.apply(txn.Stage{ID: id, Owner: txn.OwnerOf(owner), Branches: []txn.Branch{txn.NewBranch("orders", nil)}, Timeout: time.Hour})
		leader.log.apply(txn.Decide{ID: id, Decision: txn.Commit})
		leader.log.apply(txn.Acknowledge{ID: id, Receipts: []txn.BranchReceipt{{Branch: 1, Receipt: txn.HeuristicAbort}}})
		return id.String()
	}
	own, other, another := damage("client/shop"), damage("client/billing"), damage("client/billing")
	for who, want := range map[string][]string{"client/shop": {own, auth.HiddenDamage}, "operator/ada": {own, other, another}} {
		slices.Sort(want)
		for _, n := range []*testNode{leader, follower} {
			got, err := decreev1.NewReadsClient(c.dial(n, who)).Read(readContext(t), &decreev1.ReadRequest{Branches: []*decreev1.NewBranch{{Participant: "orders"}}})
			if err != nil || !slices.Equal(slices.Sorted(slices.Values(got.GetDamaged())), want) {
				t.Errorf("%s got %v, %v; want %v", who, got.GetDamaged(), err, want)
			}
		}
	}
}

func TestInterruptedReadHasNoUnknownOutcome(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	leader, _ := leaderAndFollower(t, func(c *fakeCoordinator) {
		c.read = func(context.Context, []txn.Branch, time.Duration) (coordinator.ReadResult, error) {
			cancel()
			return coordinator.ReadResult{}, status.Error(codes.Unavailable, "the connection broke")
		}
	})
	_, err := (&reads{Server: leader.Server}).Read(ctx, &decreev1.ReadRequest{Branches: submission().GetBranches()})
	wantReason(t, err, codes.Unavailable, apierr.ReasonNotLeader)
}

// fakeExports holds exports open as the coordinator does.
type fakeExports struct {
	calls, open atomic.Int32
	end         chan error // makes an open export fail
}

func (f *fakeExports) export(ctx context.Context, names []string, _ time.Duration, ready func(coordinator.ReadResult) error) error {
	f.calls.Add(1)
	f.open.Add(1)
	defer f.open.Add(-1)
	r := coordinator.ReadResult{Position: 9}
	for _, name := range names {
		r.Results = append(r.Results, "id-"+name)
	}
	if err := ready(r); err != nil {
		return err
	}
	select {
	case <-ctx.Done():
		return nil
	case err := <-f.end:
		return err
	}
}

// openExport is an export that a client holds, and everything on its way.
type openExport struct {
	fakeExports
	leader, entry *testNode
	client        *client.Client
	snapshots     *client.Snapshots
}

func newOpenExport(t *testing.T, forwarded bool) *openExport {
	t.Helper()
	x := &openExport{fakeExports: fakeExports{end: make(chan error, 1)}}
	if x.leader, x.entry = leaderAndFollower(t, func(c *fakeCoordinator) { c.export = x.export }); !forwarded {
		x.entry = x.leader
	}
	x.client = sdkAt(t, x.entry.api)
	ctx, cancel := context.WithCancel(readContext(t))
	defer cancel() // This must not end the export.
	s, err := x.client.ExportSnapshots(ctx, []string{"b", "a"}, 0)
	if err != nil || s.Position != 9 || !maps.Equal(s.IDs, map[string]string{"a": "id-a", "b": "id-b"}) || s.Err() != nil {
		t.Fatalf("got %+v, %v", s, err)
	}
	t.Cleanup(s.Close)
	x.snapshots = s
	return x
}

func TestEveryEndOfAnExportReleasesItsSnapshots(t *testing.T) {
	tier.From(t, tier.CI)
	stop := func(t *testing.T, n *testNode) {
		if err := n.Stop(readContext(t)); err != nil {
			t.Errorf("the export delayed the shutdown: %v", err)
		}
	}
	for _, c := range []struct {
		name string
		end  func(*testing.T, *openExport)
		want string // in the client's error; empty for no error
	}{
		{"closed", func(_ *testing.T, x *openExport) { x.snapshots.Close() }, ""},
		{"client disconnects", func(_ *testing.T, x *openExport) { x.client.Close() }, "were closed"},
		{"leader stops", func(t *testing.T, x *openExport) { stop(t, x.leader) }, "shutting down"},
		{"called node stops", func(t *testing.T, x *openExport) { stop(t, x.entry) }, "shutting down"},
		{"leader dies", func(_ *testing.T, x *openExport) { x.leader.Server.Abort() }, "were closed"},
		{"leadership ends", func(_ *testing.T, x *openExport) { x.end <- coordinator.ErrNotLeader }, "were closed"},
		{"timeout", func(_ *testing.T, x *openExport) {
			x.end <- &coordinator.ReadError{Retry: true, Err: errors.New("the timeout has passed")}
		}, "the timeout has passed"},
	} {
		for way, forwarded := range map[string]bool{"at the leader": false, "through a follower": true} {
			t.Run(c.name+" "+way, func(t *testing.T) {
				x := newOpenExport(t, forwarded)
				c.end(t, x)
				poll.Until(t, "the end at both sides", func() bool { return x.open.Load() == 0 && async.IsClosed(x.snapshots.Done()) })
				err := x.snapshots.Err()
				if (err == nil) != (c.want == "") || err != nil && (!errors.Is(err, client.ErrReadUnavailable) || !strings.Contains(err.Error(), c.want)) {
					t.Errorf("got %v, want %q", err, c.want)
				}
				if n := x.calls.Load(); n != 1 {
					t.Errorf("the snapshots were opened %d times", n)
				}
			})
		}
	}
}

func TestFollowerEndsAnExportWhenAnotherNodeLeads(t *testing.T) {
	x := newOpenExport(t, true)
	x.entry.follow("n3")
	poll.Until(t, "the end at both sides", func() bool { return x.open.Load() == 0 && async.IsClosed(x.snapshots.Done()) })
	if err := x.snapshots.Err(); !errors.Is(err, client.ErrReadUnavailable) || !strings.Contains(err.Error(), "another node is now the leader") {
		t.Errorf("got %v", err)
	}
}

// exportStream stands in for a client where a test runs in virtual time.
type exportStream struct {
	grpc.ServerStream
	ctx context.Context
}

func (s exportStream) Context() context.Context          { return s.ctx }
func (exportStream) Send(*decreev1.ExportResponse) error { return nil }

func TestBudgetLimitsAnExportOnlyUntilItIsOpen(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		exports := &fakeExports{}
		leader := &fakeCoordinator{leading: true}
		s, err := New(Config{Coordinator: leader, Node: &fakeNode{id: "n1"}, Machine: fsm.New(fsm.Options{}), Registrar: &fakeRegistrar{}})
		if err != nil {
			t.Fatal(err)
		}
		defer s.Abort()
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		export := func() error {
			return (&reads{Server: s}).Export(&decreev1.ExportRequest{Participants: []string{"a"}}, exportStream{ctx: ctx})
		}

		leader.export = func(ctx context.Context, _ []string, _ time.Duration, _ func(coordinator.ReadResult) error) error {
			<-ctx.Done()
			return ctx.Err()
		}
		wantReason(t, export(), codes.Unavailable, apierr.ReasonNotLeader)

		leader.export = exports.export
		go export()
		time.Sleep(24 * time.Hour)
		if exports.open.Load() != 1 || exports.calls.Load() != 1 {
			t.Error("the open export was interrupted")
		}
		cancel()
		synctest.Wait()
	})
}

func TestInvalidExportsAreRejected(t *testing.T) {
	c := decreev1.NewReadsClient((&testNetwork{}).serve(t, "n1", nil).dial(t))
	for reason, req := range map[string]*decreev1.ExportRequest{
		apierr.ReasonEmpty:           {},
		apierr.ReasonInvalidRequest:  {Participants: []string{""}},
		apierr.ReasonDuplicateBranch: {Participants: []string{"a", "a"}},
		apierr.ReasonTooManyBranches: {Participants: slices.Repeat([]string{"a"}, txn.MaxBranches+1)},
		apierr.ReasonInvalidTimeout:  {Participants: []string{"a"}, Timeout: durationpb.New(25 * time.Hour)},
	} {
		stream, err := c.Export(t.Context(), req)
		if err == nil {
			_, err = stream.Recv()
		}
		wantReason(t, err, codes.InvalidArgument, reason)
	}
}
