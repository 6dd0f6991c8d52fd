// Package traces tells OpenTelemetry what became of transactions: a span of each, and
// below it the prepare and the delivery of every branch, and the decision, with its
// place in the log.
//
// It owns which transactions are traced: those whose client's span is sampled, and a
// share of those without one. Spans are made of a transaction's timeline once it is over,
// so that one that is not traced costs nothing. It refuses to hold up a transaction:
// what the collector does not take in time is dropped.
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
	"github.com/decree-tx/decree/participants"
)

// Config says where traces go.
type Config struct {
	// Endpoint of an OTLP collector, http://host:4318; where it is empty, that of
	// OTEL_EXPORTER_OTLP_ENDPOINT. Other such variables say the rest: the protocol, headers,
	// certificates, compression, the service's name.
	Endpoint string
	// Share of the transactions without a client's span that are traced, 0 to 1.
	Share float64
	// Node and Version are told with every span.
	Node, Version string
	Logger        hclog.Logger // of what can't be sent
}

// Tracer implements coordinator.Tracer. Close it.
type Tracer struct {
	share    float64
	node     string
	provider *sdktrace.TracerProvider
	tracer   trace.Tracer
}

// tracesPath is where a collector takes traces (OpenTelemetry Protocol, OTLP/HTTP).
const tracesPath = "/v1/traces"

// Wanted reports whether the environment names a collector, as OpenTelemetry has it.
func Wanted(lookup func(string) (string, bool)) bool {
	for _, name := range []string{"OTEL_EXPORTER_OTLP_ENDPOINT", "OTEL_EXPORTER_OTLP_TRACES_ENDPOINT"} {
		if v, ok := lookup(name); ok && v != "" {
			return true
		}
	}
	return false
}

// Open makes a tracer. It does not wait for the collector, and reaches it when there is
// something to tell.
func Open(ctx context.Context, c Config) (*Tracer, error) {
	exporter, err := newExporter(ctx, c.Endpoint)
	if err != nil {
		return nil, err
	}
	about, err := resource.New(ctx, resource.WithAttributes(
		attribute.String("service.name", "decree"), attribute.String("service.version", c.Version),
		attribute.String("service.instance.id", c.Node),
	), resource.WithFromEnv()) // OTEL_SERVICE_NAME and OTEL_RESOURCE_ATTRIBUTES have the last word
	if err != nil {
		return nil, fmt.Errorf("OTEL_RESOURCE_ATTRIBUTES: %w", err)
	}
	// The SDK has one handler in a process, which else writes to stderr in a form of its own.
	otel.SetErrorHandler(otel.ErrorHandlerFunc(func(err error) { c.Logger.Warn("cannot export traces", "error", err) }))
	provider := sdktrace.NewTracerProvider(
		sdktrace.WithBatcher(exporter), sdktrace.WithResource(about),
		sdktrace.WithSampler(sdktrace.AlwaysSample()), // Begin has chosen
		sdktrace.WithIDGenerator(presetIDs{}),
	)
	return &Tracer{share: c.Share, node: c.Node, provider: provider, tracer: provider.Tracer("github.com/decree-tx/decree")}, nil
}

// newExporter speaks what OTEL_EXPORTER_OTLP_PROTOCOL says, protobuf over HTTP by default.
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

// Close sends what is left, until ctx ends.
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
	parent trace.SpanContext // the client's; invalid where there is none
	trace  trace.TraceID
	span   uint64 // the transaction's; those below it are counted from there
}

// spanID is that of the calls of a kind to a branch; branch 0 stands for none. Calls
// leave before their span is made, so that its id is known beforehand.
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

// branch tells of the prepare of a branch, and of its delivery, whose attempts that
// failed are events.
func (x *transaction) branch(ctx context.Context, tl coordinator.Timeline, b coordinator.BranchTimeline, participant string, delivery txn.WorkKind) {
	about := trace.WithAttributes(attribute.String("decree.participant", participant), attribute.Int("decree.branch", b.Branch))
	if b.Prepared != 0 {
		_, s := x.start(ctx, "decree.prepare", txn.PrepareBranch, b.Branch, b.Prepared, trace.WithSpanKind(trace.SpanKindClient), about)
		s.SetAttributes(attribute.String("decree.vote", b.Vote.String()))
		if b.VoteDetail != "" {
			s.SetStatus(codes.Error, participants.Redact(b.VoteDetail))
		}
		end(s, b.Voted, tl.AsOf)
	}
	if b.FirstSent == 0 {
		return
	}
	_, s := x.start(ctx, "decree."+delivery.String(), delivery, b.Branch, b.FirstSent, trace.WithSpanKind(trace.SpanKindClient), about)
	s.SetAttributes(attribute.Int("decree.deliveries", b.Attempts), attribute.String("decree.receipt", b.Receipt.String()))
	for _, try := range b.Failed {
		s.AddEvent("delivery failed", trace.WithTimestamp(toTime(try.Failed)), trace.WithAttributes(attribute.String("decree.last_error", participants.Redact(b.LastError))))
	}
	if b.Answered == 0 || b.Receipt.Heuristic() {
		s.SetStatus(codes.Error, participants.Redact(b.LastError+b.Evidence))
	}
	end(s, b.Answered, tl.AsOf)
}

func (x *transaction) start(ctx context.Context, name string, kind txn.WorkKind, branch int, at txn.Time, options ...trace.SpanStartOption) (context.Context, trace.Span) {
	ctx = context.WithValue(ctx, idsKey{}, ids{x.trace, x.spanID(kind, branch)})
	return x.tracer.Start(ctx, name, append(options, trace.WithTimestamp(toTime(at)))...)
}

// end ends a span when it ended, or now where it has not.
func end(s trace.Span, at, now txn.Time) {
	if at == 0 {
		at = now
		s.SetAttributes(attribute.Bool("decree.unfinished", true))
	}
	s.End(trace.WithTimestamp(toTime(at)))
}

func toTime(t txn.Time) time.Time { return time.Unix(0, int64(t)) }

// presetIDs is the generator of ids that were given out before their spans are made.
type presetIDs struct{}

type idsKey struct{} // of the context that has them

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
