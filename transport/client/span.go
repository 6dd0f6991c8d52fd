package client

import (
	"context"

	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/codes"
	"go.opentelemetry.io/otel/trace"
	"google.golang.org/grpc/metadata"
)

// scope is the SDK's OpenTelemetry instrumentation scope.
const scope = "github.com/decree-tx/decree/transport/client"

// startSpan starts a child of the span in ctx, using the parent's provider, and returns its
// traceparent. If ctx has no span, neither the client nor the cluster traces the call.
func startSpan(ctx context.Context, name string, t Transaction) (context.Context, trace.Span, string) {
	above := trace.SpanFromContext(ctx)
	if !above.SpanContext().IsValid() {
		return ctx, above, ""
	}
	named := attribute.String("decree.txid", t.TxID)
	if t.Key != "" {
		named = attribute.String("decree.key", t.Key)
	}
	ctx, span := above.TracerProvider().Tracer(scope).Start(ctx, name,
		trace.WithSpanKind(trace.SpanKindClient), trace.WithAttributes(named))
	is := span.SpanContext()
	if !is.IsValid() { // The parent is remote, and this process has no provider.
		is = above.SpanContext()
	}
	return ctx, span, traceparentOf(is)
}

func traceparentOf(s trace.SpanContext) string {
	return "00-" + s.TraceID().String() + "-" + s.SpanID().String() + "-" + s.TraceFlags().String()
}

// withTraceMetadata sends the span in ctx, if there is one, with the calls that use the result.
func withTraceMetadata(ctx context.Context) context.Context {
	s := trace.SpanContextFromContext(ctx)
	if !s.IsValid() {
		return ctx
	}
	return metadata.AppendToOutgoingContext(ctx, "traceparent", traceparentOf(s), "tracestate", s.TraceState().String())
}

// endSpan ends what startSpan began.
func endSpan(span trace.Span, traceparent string, outcome Outcome, err error) {
	if traceparent == "" {
		return // The span belongs to the caller.
	}
	if err != nil {
		span.SetStatus(codes.Error, string(fromStatus(err).Reason)) // The message can quote a payload.
	} else {
		span.SetAttributes(attribute.String("decree.outcome", outcome.String()))
	}
	span.End()
}
