package daemon

// These tests check that one trace covers the client, the nodes and the participant, even across a
// failover, and that nothing is traced without a client span or a sampling rate.

import (
	"context"
	"encoding/hex"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"
	"go.opentelemetry.io/otel/exporters/otlp/otlptrace/otlptracehttp"
	sdktrace "go.opentelemetry.io/otel/sdk/trace"
	"go.opentelemetry.io/otel/trace"
	collectorv1 "go.opentelemetry.io/proto/otlp/collector/trace/v1"
	tracev1 "go.opentelemetry.io/proto/otlp/trace/v1"
	"google.golang.org/protobuf/proto"

	"github.com/decree-tx/decree/cmd/internal/config"
	"github.com/decree-tx/decree/cmd/internal/traces"
	"github.com/decree-tx/decree/coordinator"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/participanttest"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/participants/participanttest/tier"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/client"
)

// collector takes traces as an OpenTelemetry collector does, over HTTP.
type collector struct {
	*httptest.Server
	mu    sync.Mutex
	spans []*tracev1.Span // guarded by mu
}

func startCollector(t *testing.T) *collector {
	t.Helper()
	c := &collector{}
	c.Server = httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		body, err := io.ReadAll(r.Body)
		var request collectorv1.ExportTraceServiceRequest
		if err == nil {
			err = proto.Unmarshal(body, &request)
		}
		if err != nil || r.URL.Path != "/v1/traces" {
			t.Errorf("%s: %v", r.URL.Path, err)
		}
		c.mu.Lock()
		defer c.mu.Unlock()
		for _, resource := range request.GetResourceSpans() {
			for _, scope := range resource.GetScopeSpans() {
				c.spans = append(c.spans, scope.GetSpans()...)
			}
		}
	}))
	t.Cleanup(c.Close)
	return c
}

// named returns the spans of a trace that have the given name.
func (c *collector) named(trace, name string) (found []*tracev1.Span) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, s := range c.spans {
		if hex.EncodeToString(s.GetTraceId()) == trace && s.GetName() == name {
			found = append(found, s)
		}
	}
	return found
}

func text(s *tracev1.Span, key string) string {
	for _, a := range s.GetAttributes() {
		if a.GetKey() == key {
			return fmt.Sprint(a.GetValue().GetStringValue())
		}
	}
	return ""
}

// shared is a participant that all nodes hold, and none may close.
type shared struct{ *participanttest.Fake }

func (shared) Close() error { return nil }

func (shared) Check([]byte) error { return nil }
func (s shared) Open(context.Context, participants.Registration, hclog.Logger) (participants.Participant, error) {
	return s, nil
}

// parents are the traceparents of a transaction's calls, in the order of their arrival.
func (s shared) parents(op participanttest.Op, txid string) (found []string) {
	for _, c := range s.Calls() {
		if c.Op == op && c.Branch.TxID.String() == txid {
			found = append(found, c.Branch.Traceparent)
		}
	}
	return found
}

func TestOneTraceSpansAFailover(t *testing.T) {
	tier.From(t, tier.CI)
	to := startCollector(t)
	ctx, cancel := context.WithTimeout(t.Context(), waitTimeout)
	defer cancel()
	service := shared{participanttest.NewFake()}
	begun := make(chan string, 16) // nodes, as they begin to trace
	members, c, tracers := startTraced(ctx, t, to, service, begun)
	if _, err := c.PutParticipant(ctx, &decreev1.Participant{Name: "a", Driver: "shared"}); err != nil {
		t.Fatal(err)
	}
	exporter, err := otlptracehttp.New(ctx, otlptracehttp.WithEndpointURL(to.URL+"/v1/traces"))
	if err != nil {
		t.Fatal(err)
	}
	provider := sdktrace.NewTracerProvider(sdktrace.WithBatcher(exporter))

	// A transaction without a client span is not traced.
	untraced, err := c.Submit(ctx, client.Transaction{Branches: []client.Branch{client.JSON("a", "untraced")}})
	if err != nil {
		t.Fatal(err)
	}
	if got := service.parents(participanttest.Prepare, untraced.TxID); len(got) == 0 || got[0] != "" {
		t.Errorf("an untraced prepare has %q", got)
	}

	// A client's span that is not sampled is passed on as it is.
	unsampled := trace.NewSpanContext(trace.SpanContextConfig{TraceID: trace.TraceID{1}, SpanID: trace.SpanID{2}})
	passedOn, err := c.Submit(trace.ContextWithSpanContext(ctx, unsampled), client.Transaction{Branches: []client.Branch{client.JSON("a", "unsampled")}})
	if err != nil {
		t.Fatal(err)
	}
	want := "00-" + unsampled.TraceID().String() + "-" + unsampled.SpanID().String() + "-00"
	if got := service.parents(participanttest.Prepare, passedOn.TxID); len(got) == 0 || got[0] != want {
		t.Errorf("below an unsampled span a prepare has %q, want %q", got, want)
	}

	// The leader is replaced while the participant prepares.
	hold := make(chan struct{})
	service.Script(participanttest.Prepare, participanttest.AnyTx, participanttest.Answer{Hold: hold, Stay: true})
	call, span := provider.Tracer("application").Start(ctx, "checkout")
	traceID := span.SpanContext().TraceID().String()
	txid, err := client.NewTxID()
	if err != nil {
		t.Fatal(err)
	}
	answered := make(chan error, 1)
	go func() {
		_, err := c.Submit(call, client.Transaction{TxID: txid, Branches: []client.Branch{client.JSON("a", "traced")}})
		answered <- err
	}()
	next := func() (node string) {
		select {
		case node = <-begun:
		case <-ctx.Done():
			t.Fatal("no node traces the transaction")
		}
		return node
	}
	old := next()
	poll.Until(t, "the prepare to arrive", func() bool { return len(service.parents(participanttest.Prepare, txid)) > 0 })
	makeLeader(ctx, t, c, another(members, old))
	for next() == old { // until the client has asked another
	}
	close(hold)
	if err := <-answered; err != nil {
		t.Fatal(err)
	}
	span.End()
	if err := provider.Shutdown(ctx); err != nil {
		t.Fatal(err)
	}
	for _, m := range members {
		if err := m.end(t); err != nil {
			t.Error(err)
		}
		if err := tracers[m.id].Close(ctx); err != nil {
			t.Error(err)
		}
	}

	submits := to.named(traceID, "decree.Submit")
	if len(submits) != 1 || hex.EncodeToString(submits[0].GetParentSpanId()) != span.SpanContext().SpanID().String() {
		t.Fatalf("the client's spans: %v", submits)
	}
	nodes := map[string]bool{}
	for _, s := range to.named(traceID, "decree.transaction") {
		if string(s.GetParentSpanId()) != string(submits[0].GetSpanId()) {
			t.Errorf("a transaction's span is not below the client's: %v", s)
		}
		nodes[text(s, "decree.node")] = true
	}
	if len(nodes) < 2 || !nodes[old] {
		t.Errorf("the trace is of the nodes %v, want %s and the one after it", nodes, old)
	}
	for _, op := range []participanttest.Op{participanttest.Prepare, participanttest.Commit} {
		parent := service.parents(op, txid)[0]
		spans := to.named(traceID, "decree."+op.String())
		if !slices.ContainsFunc(spans, func(s *tracev1.Span) bool {
			return parent == "00-"+traceID+"-"+hex.EncodeToString(s.GetSpanId())+"-01" && text(s, "decree.participant") == "a"
		}) {
			t.Errorf("the participant's %s, %q, is below none of %v", op, parent, spans)
		}
	}
	// The old leader may have proposed an abort for its canceled prepare, which the log refused.
	decisions := slices.DeleteFunc(to.named(traceID, "decree.decision"), func(s *tracev1.Span) bool { return number(s, "raft.index") == 0 })
	if len(decisions) != 1 || number(decisions[0], "raft.term") == 0 {
		t.Errorf("want one decision with a position in the log, got %v", decisions)
	}
}

func number(s *tracev1.Span, key string) int64 {
	for _, a := range s.GetAttributes() {
		if a.GetKey() == key {
			return a.GetValue().GetIntValue()
		}
	}
	return 0
}

// watched is a tracer that reports when its node starts tracing a transaction.
type watched struct {
	coordinator.Tracer
	node  string
	begun chan<- string
}

func (w watched) Begin(id txn.TxID, traceparent string) coordinator.Trace {
	x := w.Tracer.Begin(id, traceparent)
	if x != nil {
		w.begun <- w.node
	}
	return x
}

// startTraced runs three nodes that export traces to a collector.
func startTraced(ctx context.Context, t *testing.T, to *collector, service shared, begun chan<- string) ([]*member, *client.Client, map[string]*traces.Tracer) {
	t.Helper()
	tracers := map[string]*traces.Tracer{}
	members := startMembers(t, func(cfg *config.Server, o *Options) {
		tracer, err := traces.Open(ctx, traces.Config{Endpoint: to.URL, Node: cfg.NodeID, Logger: hclog.NewNullLogger()})
		if err != nil {
			t.Fatal(err)
		}
		tracers[cfg.NodeID] = tracer
		o.Drivers, o.Tracer = participants.Drivers{"shared": service}, watched{tracer, cfg.NodeID, begun}
		// A leader that the client has not asked yet cannot trace, so no stall may cause an election.
		cfg.HeartbeatTimeout, cfg.ElectionTimeout, cfg.LeaderLease = 3*time.Second, 3*time.Second, 3*time.Second
	})
	return members, connect(t, members, client.Security{}), tracers
}
