package traces

import (
	"fmt"
	"strings"
	"testing"

	"go.opentelemetry.io/otel/codes"
	sdktrace "go.opentelemetry.io/otel/sdk/trace"
	"go.opentelemetry.io/otel/sdk/trace/tracetest"

	"github.com/decree-tx/decree/coordinator"
	"github.com/decree-tx/decree/fsm/txn"
)

func TestSpansHaveNoTextFromParticipants(t *testing.T) {
	const message = "Key (email)=(ada@example.com) already exists"
	recorder := tracetest.NewSpanRecorder()
	provider := sdktrace.NewTracerProvider(sdktrace.WithSpanProcessor(recorder))
	tracer := &Tracer{share: 1, provider: provider, tracer: provider.Tracer("test")}
	b := coordinator.BranchTimeline{Branch: 1, Prepared: 1, Voted: 2, Vote: txn.VoteAbort, VoteDetail: message, FirstSent: 3, LastError: message, Evidence: message}
	b.Failed = withOneMore(b.Failed)
	tracer.Begin(txn.TxID{}, "").End(coordinator.Timeline{Begun: 1, AsOf: 4, Branches: []coordinator.BranchTimeline{b}}, []txn.Branch{{Participant: "users"}}, nil)

	failed := 0
	for _, s := range recorder.Ended() {
		if text := fmt.Sprint(s.Status(), s.Attributes(), s.Events()); strings.Contains(text, "ada@") {
			t.Errorf("%s has the participant's message: %s", s.Name(), text)
		}
		if s.Status().Code == codes.Error {
			failed++
		}
	}
	if failed != 2 {
		t.Errorf("%d spans have failed, want the prepare and the delivery", failed)
	}
}

// withOneMore appends a zero element, whose type may be internal to another package.
func withOneMore[T any](list []T) []T { return append(list, *new(T)) }
