package bank

import (
	"context"
	"errors"
	"net"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/grpc/test/bufconn"

	"github.com/decree-tx/decree/cmd/internal/localcluster"
	"github.com/decree-tx/decree/coordinator/linearizability"
	"github.com/decree-tx/decree/participants"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/client"
)

// These tests check that the history records the clients' responses and the final state, that a
// changed or lost decision is detected (R1, R5), and that unknown outcomes are resolved later.

// judge builds a history from the orders and checks it.
func (w *world) judge() (Findings, []linearizability.Violation) {
	h := linearizability.NewRecorder()
	b := &Bank{History: h}
	for _, e := range w.Entries {
		b.record(0, linearizability.Run, e.TxID)(e.Result, e.Err)
	}
	return w.AuditHistory(h)
}

func TestCorrectHistoryIsAccepted(t *testing.T) {
	w := newWorld()
	if f, _ := w.judge(); f.Count != 0 {
		t.Errorf("found: %s", f.Texts)
	}
	w.Entries[1].Err = errors.New("lost") // An unknown result is consistent with either outcome.
	w.Contents[0].Branches[Branch{"transfer", 1}] = participants.StatusPrepared
	if f, _ := w.judge(); f.Count != 0 {
		t.Errorf("found where an outcome is unknown: %s", f.Texts)
	}
}

// TestHistoryDetectsAChangedDecision forges each kind of answer in turn.
func TestHistoryDetectsAChangedDecision(t *testing.T) {
	for _, tt := range []struct {
		name  string
		spoil func(*world)
		want  string
	}{
		{"to a client", func(w *world) { w.Entries[1].Result.Outcome = client.Aborted }, "run transfer -> aborted"},
		{"at a node", func(w *world) {
			w.Nodes[1].Transactions["transfer"] = logged("transfer", decreev1.State_STATE_ABORTING)
		}, "observe transfer at n2 -> aborted"},
		{"in a resource", func(w *world) {
			w.Contents[0].Branches[Branch{"overdraft", 2}] = participants.StatusCommitted
		}, "observe overdraft at bank-a, branch 2 -> committed"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			w := newWorld()
			tt.spoil(w)
			f, violations := w.judge()
			if f.Count != 1 || len(violations) != 1 || !strings.Contains(f.Texts[0], tt.want) {
				t.Errorf("found %d: %s, want %q", f.Count, f.Texts, tt.want)
			}
		})
	}
}

// scripted is a fake node with scripted responses.
type scripted struct {
	decreev1.UnimplementedTransactionsServer
	submit  func(ctx context.Context, txid string) (*decreev1.Result, error)
	inquire func() (*decreev1.Result, error)
	get     func() (*decreev1.Transaction, error)
}

func (s *scripted) Submit(ctx context.Context, req *decreev1.SubmitRequest) (*decreev1.SubmitResponse, error) {
	r, err := s.submit(ctx, req.GetTxid())
	return &decreev1.SubmitResponse{Result: r}, err
}

func (s *scripted) Inquire(context.Context, *decreev1.InquireRequest) (*decreev1.InquireResponse, error) {
	r, err := s.inquire()
	return &decreev1.InquireResponse{Result: r}, err
}

func (s *scripted) Get(context.Context, *decreev1.GetRequest) (*decreev1.GetResponse, error) {
	seen, err := s.get()
	return &decreev1.GetResponse{Transaction: seen}, err
}

// refusal has the error details that mark it as a node's rejection. A gRPC code alone would not.
var refusal = func() error {
	st, err := status.New(codes.FailedPrecondition, "other content").WithDetails(
		&errdetails.ErrorInfo{Domain: "decree", Reason: string(client.ErrReused)})
	return errors.Join(err, st.Err())
}()

func committed() *decreev1.Result {
	return &decreev1.Result{Outcome: decreev1.Outcome_OUTCOME_COMMITTED, Delivered: true}
}

// bankAt is a bank whose cluster is one scripted node.
func bankAt(t *testing.T, node *scripted) *Bank {
	t.Helper()
	l := bufconn.Listen(1 << 16)
	server := grpc.NewServer()
	decreev1.RegisterTransactionsServer(server, node)
	served := make(chan error, 1)
	go func() { served <- server.Serve(l) }()
	t.Cleanup(func() {
		server.Stop()
		if err := <-served; err != nil {
			t.Error(err)
		}
	})
	dialer := grpc.WithContextDialer(func(ctx context.Context, _ string) (net.Conn, error) { return l.DialContext(ctx) })
	c, err := client.New(client.Config{Endpoints: []string{"n1:1"}, DialOptions: []grpc.DialOption{dialer}})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { c.Close() })
	b := newBank(t)
	b.Cluster, b.Timeout, b.History, b.Sim = &localcluster.Cluster{Client: c}, 30*time.Second, linearizability.NewRecorder(), nil
	return b
}

// An order that timed out gets its final outcome and is marked as resolved. A rejected order is not
// inquired about.
func TestUnknownIsResolved(t *testing.T) { synctest.Test(t, unknownIsResolved) }

func unknownIsResolved(t *testing.T) {
	b := bankAt(t, &scripted{
		submit: func(ctx context.Context, txid string) (*decreev1.Result, error) {
			if txid == "reused" {
				return nil, refusal
			}
			<-ctx.Done()
			return nil, ctx.Err()
		},
		inquire: func() (*decreev1.Result, error) { return committed(), nil },
	})
	unknown, err := b.runTransfer(t.Context(), Traffic{Seed: 1, ShortTimeout: 50 * time.Millisecond}, 0, 1)
	if err != nil || !errors.Is(unknown.Err, client.ErrOutcomeUnknown) {
		t.Fatalf("%v, %v: want an outcome that is not known", unknown.Err, err)
	}
	o := b.Transfer(1, 0)
	o.TxID = "reused"
	if _, err := b.Submit(t.Context(), o); err != nil {
		t.Fatal(err)
	}
	b.Resolve(t.Context())
	entries := b.Ledger.Entries()
	if e := entries[0]; e.Err != nil || !e.Resolved || !e.Committed() {
		t.Errorf("resolved: %+v", e)
	}
	if e := entries[1]; e.Err == nil || e.Resolved {
		t.Errorf("refused: %+v", e)
	}
	var story []string
	for _, o := range b.History.Ops() {
		story = append(story, string(o.Kind)+" "+string(o.Answer))
	}
	if got := strings.Join(story, ", "); got != "run unknown, run unknown, inquire committed" {
		t.Errorf("history: %s", got)
	}
}

// A second client uses the order's txid. Its responses must appear in the history, and a rejection
// is a finding.
func TestInterferingCallsAreRecorded(t *testing.T) {
	b := bankAt(t, &scripted{
		submit: func(_ context.Context, txid string) (*decreev1.Result, error) {
			if txid == "reused" {
				return nil, refusal
			}
			return committed(), nil
		},
		inquire: func() (*decreev1.Result, error) { return committed(), nil },
		get: func() (*decreev1.Transaction, error) {
			return &decreev1.Transaction{State: decreev1.State_STATE_COMMITTING}, nil
		},
	})
	for n := range 12 {
		e, err := b.runTransfer(t.Context(), Traffic{Seed: 3, Workers: 1, InterfereEvery: 1}, 0, n)
		if err != nil || e.Err != nil {
			t.Fatalf("%+v, %v", e, err)
		}
	}
	seen := map[linearizability.Kind]int{}
	for _, o := range b.History.Ops() {
		if o.Client == 1 && o.Answer == linearizability.Committed {
			seen[o.Kind]++
		}
	}
	if seen[linearizability.Run] == 0 || seen[linearizability.Inquire] == 0 || seen[linearizability.Observe] == 0 || len(b.Ledger.Refusals()) != 0 {
		t.Errorf("calls by kind: %v; refusals %v", seen, b.Ledger.Refusals())
	}

	o := b.Transfer(1, 0)
	o.TxID = "reused"
	b.interfere(t.Context(), 1, repeat, 0, o)
	if f := auditRefusals(b.Ledger.Refusals()); f.Count != 1 || !strings.Contains(f.Texts[0], "reused (submitted again) was rejected") {
		t.Errorf("found %v", f)
	}
}
