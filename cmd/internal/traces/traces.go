// Package traces exports transactions to OpenTelemetry. A transaction's span has child spans for
// each branch's prepare and delivery, and for the decision with its log position.
//
// A transaction is traced if its client's span is sampled. Transactions without a client span are
// sampled at a configured rate. Spans are built from the timeline after the transaction ends, so
// untraced transactions cost nothing. Tracing never delays a transaction: spans that the collector
// does not accept in time are dropped.
//
// Spans contain no text from a participant. A database's error message can quote a statement's
// arguments, and a collector has none of decree's access control.
package traces

import (
	"cmp"
	"context"
	"encoding/binary"
	"fmt"
	"math/rand/v2"
	"os"
	"strings"
	"time"

	"github.com/hashicorp/go-hclog"
	"go.opentelemetry.io/otel"
	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/codes"
	"go.opentelemetry.io/otel/exporters/otlp/otlptrace/otlptracegrpc"
	"go.opentelemetry.io/otel/exporters/otlp/otlptrace/otlptracehttp"
	"go.opentelemetry.io/otel/propagation"
	"go.opentelemetry.io/otel/sdk/resource"
	sdktrace "go.opentelemetry.io/otel/sdk/trace"
	"go.opentelemetry.io/otel/trace"

	"github.com/decree-tx/decree/coordinator"
	"github.com/decree-tx/decree/fsm/txn"
)

// Config says where traces go.
type Config struct {
	// Endpoint is the URL of an OTLP collector, such as http://host:4318. It defaults to
	// OTEL_EXPORTER_OTLP_ENDPOINT. Other OTEL_ variables set the protocol, headers, certificates,
	// compression and service name.
	Endpoint string
	// Share is the sampling rate, from 0 to 1, for transactions without a client span.
	Share float64
	// Node and Version are attached to every span.
	Node, Version string
	Logger        hclog.Logger // for export errors
}

// Tracer implements coordinator.Tracer. It must be closed.
type Tracer struct {
	share    float64
	node     string
	provider *sdktrace.TracerProvider
	tracer   trace.Tracer
}

// tracesPath is the URL path for traces in OTLP/HTTP.
const tracesPath = "/v1/traces"

// Wanted reports whether the standard OpenTelemetry variables name a collector.
func Wanted(lookup func(string) (string, bool)) bool {
	for _, name := range []string{"OTEL_EXPORTER_OTLP_ENDPOINT", "OTEL_EXPORTER_OTLP_TRACES_ENDPOINT"} {
		if v, ok := lookup(name); ok && v != "" {
			return true
		}
	}
	return false
}

// Open returns a tracer. It connects to the collector only when it has spans to send.
func Open(ctx context.Context, c Config) (*Tracer, error) {
	exporter, err := newExporter(ctx, c.Endpoint)
	if err != nil {
		return nil, err
	}
	about, err := resource.New(ctx, resource.WithAttributes(
		attribute.String("service.name", "decree"), attribute.String("service.version", c.Version),
		attribute.String("service.instance.id", c.Node),
	), resource.WithFromEnv()) // OTEL_SERVICE_NAME and OTEL_RESOURCE_ATTRIBUTES take precedence.
	if err != nil {
		return nil, fmt.Errorf("OTEL_RESOURCE_ATTRIBUTES: %w", err)
	}
	// The SDK has one process-wide error handler, which by default writes to stderr in its own
	// format.
	otel.SetErrorHandler(otel.ErrorHandlerFunc(func(err error) { c.Logger.Warn("cannot export traces", "error", err) }))
	provider := sdktrace.NewTracerProvider(
		sdktrace.WithBatcher(exporter), sdktrace.WithResource(about),
		sdktrace.WithSampler(sdktrace.AlwaysSample()), // Begin makes the sampling decision.
		sdktrace.WithIDGenerator(presetIDs{}),
	)
	return &Tracer{share: c.Share, node: c.Node, provider: provider, tracer: provider.Tracer("github.com/decree-tx/decree")}, nil
}

// newExporter uses the protocol in OTEL_EXPORTER_OTLP_PROTOCOL, or protobuf over HTTP by default.
func newExporter(ctx context.Context, endpoint string) (exporter sdktrace.SpanExporter, err error) {
	switch protocol := cmp.Or(os.Getenv("OTEL_EXPORTER_OTLP_TRACES_PROTOCOL"), os.Getenv("OTEL_EXPORTER_OTLP_PROTOCOL"), "http/protobuf"); protocol {
	case "http/protobuf":
		var options []otlptracehttp.Option
		if endpoint != "" {
			options = append(options, otlptracehttp.WithEndpointURL(strings.TrimSuffix(endpoint, "/")+tracesPath))
		}
		exporter, err = otlptracehttp.New(ctx, options...)
	case "grpc":
		var options []otlptracegrpc.Option
		if endpoint != "" {
			options = append(options, otlptracegrpc.WithEndpointURL(endpoint))
		}
		exporter, err = otlptracegrpc.New(ctx, options...)
	default:
		return nil, fmt.Errorf("OTEL_EXPORTER_OTLP_PROTOCOL is %q; expected http/protobuf or grpc", protocol)
	}
	if err != nil {
		return nil, fmt.Errorf("otlp-endpoint: %w", err)
	}
	return exporter, nil
}

// Close flushes the remaining spans. It gives up when ctx ends.
func (t *Tracer) Close(ctx context.Context) error { return t.provider.Shutdown(ctx) }

// Begin implements coordinator.Tracer.
func (t *Tracer) Begin(id txn.TxID, traceparent string) coordinator.Trace {
	parent := parse(traceparent)
	switch {
	case parent.IsSampled():
		return &transaction{Tracer: t, id: id, parent: parent, trace: parent.TraceID(), span: rand.Uint64()}
	case !parent.IsValid() && t.share > 0 && rand.Float64() < t.share:
		x := &transaction{Tracer: t, id: id, span: rand.Uint64()}
		binary.BigEndian.PutUint64(x.trace[:8], rand.Uint64())
		binary.BigEndian.PutUint64(x.trace[8:], rand.Uint64())
		return x
	default:
		return nil
	}
}

func parse(traceparent string) trace.SpanContext {
	if traceparent == "" {
		return trace.SpanContext{}
	}
	carrier := propagation.MapCarrier{"traceparent": traceparent}
	return trace.SpanContextFromContext(propagation.TraceContext{}.Extract(context.Background(), carrier))
}

// transaction implements coordinator.Trace.
type transaction struct {
	*Tracer
	id     txn.TxID
	parent trace.SpanContext // the client's span; invalid if there is none
	trace  trace.TraceID
	span   uint64 // the transaction's span ID, from which child IDs are derived
}

// spanID returns the span ID for one kind of call to a branch. Branch 0 means no branch. The ID is
// derived, because a call must carry it before the span is created.
func (x *transaction) spanID(kind txn.WorkKind, branch int) (id trace.SpanID) {
	binary.BigEndian.PutUint64(id[:], x.span+uint64(branch)<<8+uint64(kind))
	return id
}

// Call implements coordinator.Trace.
func (x *transaction) Call(kind txn.WorkKind, branch int) string {
	return "00-" + x.trace.String() + "-" + x.spanID(kind, branch).String() + "-01"
}

// End implements coordinator.Trace.
func (x *transaction) End(tl coordinator.Timeline, branches []txn.Branch, tx *txn.Transaction) {
	ctx := context.Background()
	if x.parent.IsValid() {
		ctx = trace.ContextWithRemoteSpanContext(ctx, x.parent)
	}
	ctx, whole := x.start(ctx, "decree.transaction", 0, 0, tl.Begun, trace.WithSpanKind(trace.SpanKindServer), trace.WithAttributes(
		attribute.String("decree.txid", x.id.String()), attribute.Int64("decree.epoch", int64(tl.Epoch)),
		attribute.String("decree.node", x.node), attribute.Bool("decree.taken_over", tl.TakenOver),
	))
	for i, b := range tl.Branches {
		x.branch(ctx, tl, b, branches[i].Participant, decisionOf(tx))
	}
	if tl.Deciding != 0 {
		_, s := x.start(ctx, "decree.decision", txn.AwaitClient, 0, tl.Deciding)
		if tx != nil && tl.Decided != 0 {
			s.SetAttributes(attribute.Int64("raft.index", int64(tx.Decided.Index)), attribute.Int64("raft.term", int64(tx.Decided.Epoch)))
		}
		end(s, tl.Decided, tl.AsOf)
	}
	if tx != nil && tx.State.Decided() {
		whole.SetAttributes(attribute.String("decree.decision", tx.Decision().String()))
		if tx.Decision() == txn.Abort {
			whole.SetAttributes(attribute.String("decree.reason", tx.Reason.Code.String()))
		}
	}
	end(whole, tl.Delivered, tl.AsOf)
}

func decisionOf(tx *txn.Transaction) txn.WorkKind {
	if tx != nil && tx.Decision() == txn.Commit {
		return txn.CommitBranch
	}
	return txn.AbortBranch
}

// branch creates the spans for a branch's prepare and delivery. Failed delivery attempts become
// span events.
func (x *transaction) branch(ctx context.Context, tl coordinator.Timeline, b coordinator.BranchTimeline, participant string, delivery txn.WorkKind) {
	about := trace.WithAttributes(attribute.String("decree.participant", participant), attribute.Int("decree.branch", b.Branch))
	if b.Prepared != 0 {
		_, s := x.start(ctx, "decree.prepare", txn.PrepareBranch, b.Branch, b.Prepared, trace.WithSpanKind(trace.SpanKindClient), about)
		s.SetAttributes(attribute.String("decree.vote", b.Vote.String()))
		if b.VoteDetail != "" {
			s.SetStatus(codes.Error, "the participant did not prepare the branch")
		}
		end(s, b.Voted, tl.AsOf)
	}
	if b.FirstSent == 0 {
		return
	}
	_, s := x.start(ctx, "decree."+delivery.String(), delivery, b.Branch, b.FirstSent, trace.WithSpanKind(trace.SpanKindClient), about)
	s.SetAttributes(attribute.Int("decree.deliveries", b.Attempts), attribute.String("decree.receipt", b.Receipt.String()))
	for _, try := range b.Failed {
		s.AddEvent("delivery failed", trace.WithTimestamp(toTime(try.Failed)))
	}
	switch {
	case b.Answered == 0:
		s.SetStatus(codes.Error, "the participant has not acknowledged the decision")
	case b.Receipt.Heuristic():
		s.SetStatus(codes.Error, "the branch is damaged")
	}
	end(s, b.Answered, tl.AsOf)
}

func (x *transaction) start(ctx context.Context, name string, kind txn.WorkKind, branch int, at txn.Time, options ...trace.SpanStartOption) (context.Context, trace.Span) {
	ctx = context.WithValue(ctx, idsKey{}, ids{x.trace, x.spanID(kind, branch)})
	return x.tracer.Start(ctx, name, append(options, trace.WithTimestamp(toTime(at)))...)
}

// end ends a span at the given time. If that is zero, it marks the span as unfinished and uses now.
func end(s trace.Span, at, now txn.Time) {
	if at == 0 {
		at = now
		s.SetAttributes(attribute.Bool("decree.unfinished", true))
	}
	s.End(trace.WithTimestamp(toTime(at)))
}

func toTime(t txn.Time) time.Time { return time.Unix(0, int64(t)) }

// presetIDs is an ID generator that returns the IDs chosen before a span was created.
type presetIDs struct{}

type idsKey struct{} // the context key for ids

type ids struct {
	trace trace.TraceID
	span  trace.SpanID
}

// NewIDs implements sdktrace.IDGenerator, as NewSpanID does.
func (presetIDs) NewIDs(ctx context.Context) (trace.TraceID, trace.SpanID) {
	i, _ := ctx.Value(idsKey{}).(ids)
	return i.trace, i.span
}

func (presetIDs) NewSpanID(ctx context.Context, _ trace.TraceID) trace.SpanID {
	i, _ := ctx.Value(idsKey{}).(ids)
	return i.span
}
