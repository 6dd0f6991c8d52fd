package apireq

import (
	"context"
	"regexp"
	"strings"

	"google.golang.org/grpc/metadata"

	"github.com/decree-tx/decree/fsm/txn"
)

// The headers of W3C Trace Context have the same names in HTTP and in gRPC metadata.
const (
	headerTraceparent = "traceparent"
	headerTracestate  = "tracestate"
)

var (
	// traceparentForm matches version 00: the trace ID, the span ID and the flags.
	traceparentForm = regexp.MustCompile(`^00-[0-9a-f]{32}-[0-9a-f]{16}-[0-9a-f]{2}$`)
	// tracestateForm matches what every protocol can carry in a header.
	tracestateForm = regexp.MustCompile(`^[ -~]*$`)
)

// ParseTrace drops what is malformed, because a trace is no reason to reject a request. It
// shortens a long tracestate by whole entries from the end.
func ParseTrace(traceparent, tracestate string) txn.TraceContext {
	if traceparent == "" || !traceparentForm.MatchString(traceparent) {
		return ""
	}
	if len(tracestate) > txn.MaxTracestate {
		tracestate = tracestate[:max(0, strings.LastIndexByte(tracestate[:txn.MaxTracestate+1], ','))]
	}
	if tracestate = strings.ReplaceAll(tracestate, "\t", " "); !tracestateForm.MatchString(tracestate) {
		tracestate = ""
	}
	return txn.NewTraceContext(traceparent, strings.TrimSpace(tracestate))
}

// TraceFromHeaders reads the trace context of a request. A tracestate may span several headers.
func TraceFromHeaders(values func(name string) []string) txn.TraceContext {
	parents := values(headerTraceparent)
	if len(parents) == 0 {
		return ""
	}
	return ParseTrace(parents[0], strings.Join(values(headerTracestate), ","))
}

// IncomingTrace reads the trace context from a call's metadata.
func IncomingTrace(ctx context.Context) txn.TraceContext {
	return TraceFromHeaders(func(name string) []string { return metadata.ValueFromIncomingContext(ctx, name) })
}

// TracePairs returns a trace context, which may be empty, as metadata keys and values.
func TracePairs(c txn.TraceContext) []string {
	if c == "" {
		return nil
	}
	traceparent, tracestate := c.Headers()
	return []string{headerTraceparent, traceparent, headerTracestate, tracestate}
}
