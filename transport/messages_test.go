package transport_test

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"strings"
	"sync"
	"testing"

	"github.com/hashicorp/go-hclog"
	"go.opentelemetry.io/otel/trace"
	"google.golang.org/grpc/metadata"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/participants/participanttest/tier"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/client"
)

// broker is a driver for messages. It accepts a message only after a redirect, and from a leader
// of minEpoch or later.
type broker struct {
	participants.Participant // A deferred branch is never prepared or aborted.

	mu        sync.Mutex
	minEpoch  uint64
	published map[string]participants.Branch // by txid
}

func (*broker) Traits() participants.Traits {
	return participants.Traits{Mode: func([]byte) txn.Mode { return txn.Deferred }, KeepsJournal: func([]byte) bool { return true }, Appends: true}
}

func (*broker) Check([]byte) error { return nil }
func (*broker) Recovers() bool     { return false }
func (*broker) Close() error       { return nil }

func (*broker) CheckPayload(_, payload []byte) error {
	if strings.Count(string(payload), txn.PartSeparator) >= 6 {
		return errors.New("too many messages")
	}
	return nil
}

func (*broker) Recover(context.Context, string) ([]participants.Branch, error) {
	return nil, errors.ErrUnsupported
}

func (k *broker) Open(context.Context, participants.Registration, hclog.Logger) (participants.Participant, error) {
	return k, nil
}

func (*broker) Redirect(b participants.Branch, from, to string) error {
	return b.Journal.Save([]byte(from + ">" + to))
}

func (k *broker) Commit(_ context.Context, b participants.Branch) error {
	k.mu.Lock()
	defer k.mu.Unlock()
	if string(b.Journal.Last()) != "old>new" || b.Epoch < k.minEpoch {
		return &participants.Undeliverable{Err: errors.New("no such destination")}
	}
	k.published[b.TxID.String()] = b
	return nil
}

// startBroker registers the participant "events", at which only the next leader can publish.
func (x *testCluster) startBroker() {
	x.t.Helper()
	x.broker.mu.Lock()
	x.broker.minEpoch, x.broker.published = x.leader(nil).node.Machine.Cluster().Epoch+1, map[string]participants.Branch{}
	x.broker.mu.Unlock()
	if _, err := x.client.PutParticipant(x.ctx(), &decreev1.Participant{Name: "events", Driver: "broker"}); err != nil {
		x.t.Fatal(err)
	}
}

const traceparent = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01"

// post sends a request with trace headers.
func (m *member) post(x *testCluster, path, body, tracestate string) {
	x.t.Helper()
	req, err := http.NewRequestWithContext(x.ctx(), http.MethodPost, m.web+path, strings.NewReader(body))
	if err != nil {
		x.t.Fatal(err)
	}
	req.Header = http.Header{"Traceparent": {traceparent}, "Tracestate": {tracestate}}
	answer, err := http.DefaultClient.Do(req)
	if err != nil {
		x.t.Fatal(err)
	}
	defer answer.Body.Close()
	if answer.StatusCode != http.StatusOK {
		x.t.Fatalf("POST %s: %s", path, answer.Status)
	}
}

// submitTraced commits messages through a follower in every way that can carry a trace. It returns
// the tracestate that each txid must keep.
func (x *testCluster) submitTraced() map[string]string {
	t, via, want := x.t, x.follower(), map[string]string{}
	full := "a=" + strings.Repeat("x", txn.MaxTracestate-2)
	for sent, kept := range map[string]string{"shop=a": "shop=a", full + ",b=1": full, "shop=\xff": ""} {
		id := newID(t).String()
		via.post(x, "/v1/transactions", fmt.Sprintf(`{"txid": %q, "wait": "decision", "branches": [{"participant": "events", "json": 1}]}`, id), sent)
		want[id] = kept
	}
	id, direct := newID(t).String(), via.dial(t)
	via.post(x, "/v1/transactions:begin", fmt.Sprintf(`{"txid": %q}`, id), "call=begin")
	_, enlistErr := direct.Enlist(x.ctx(), &decreev1.EnlistRequest{Txid: id, Branch: &decreev1.NewBranch{Participant: "events"}})
	_, commitErr := direct.Commit(x.ctx(), &decreev1.CommitRequest{Txid: id, Wait: decreev1.Wait_WAIT_DECISION})
	want[id] = "call=begin"

	id = newID(t).String()
	_, submitErr := direct.Submit(metadata.AppendToOutgoingContext(x.ctx(), "traceparent", traceparent, "tracestate", "a=1", "tracestate", "b=2"),
		&decreev1.SubmitRequest{Txid: id, Branches: []*decreev1.NewBranch{{Participant: "events"}}, Wait: decreev1.Wait_WAIT_DECISION})
	want[id] = "a=1,b=2"

	var span trace.SpanContextConfig
	span.TraceID, _ = trace.TraceIDFromHex(traceparent[3:35])
	span.SpanID, _ = trace.SpanIDFromHex(traceparent[36:52])
	span.TraceState, _ = trace.ParseTraceState("call=sdk")
	span.TraceFlags = trace.FlagsSampled
	traced := trace.ContextWithSpanContext(x.ctx(), trace.NewSpanContext(span))
	r, sdkErr := x.client.Submit(traced, client.Transaction{Branches: []client.Branch{client.JSON("events", 1)}, Wait: client.WaitDecision})
	tx, err := x.client.Begin(x.ctx(), waitTimeout)
	if err := errors.Join(enlistErr, commitErr, submitErr, sdkErr, err); err != nil {
		t.Fatal(err)
	}
	_, enlistErr = tx.Enlist(traced, client.JSON("events", 1))
	_, commitErr = direct.Commit(x.ctx(), &decreev1.CommitRequest{Txid: tx.ID, Wait: decreev1.Wait_WAIT_DECISION})
	if err := errors.Join(enlistErr, commitErr); err != nil {
		t.Fatal(err)
	}
	want[r.TxID], want[tx.ID] = "call=sdk", "call=sdk"
	return want
}

func TestMessagesKeepTheirTraceAndRedirectThroughAFailover(t *testing.T) {
	tier.From(t, tier.CI)
	x := newFailoverCluster(t)
	x.startBroker()
	want := x.submitTraced()
	var stuck []*decreev1.DeliveryRef
	for txid := range want {
		stuck = append(stuck, &decreev1.DeliveryRef{Txid: txid, Branch: 1})
	}
	if _, err := x.client.RedirectDeliveries(x.ctx(), "old", "", stuck); !errors.Is(err, client.ErrInvalidRequest) {
		t.Errorf("a redirect without a destination: %v", err)
	}
	if _, err := x.client.RedirectDeliveries(x.ctx(), "old", "new", stuck); err != nil {
		t.Fatal(err)
	}
	poll.Until(t, "the audit record", func() bool {
		trail, _ := x.client.Audit(x.ctx(), 0, 0, 1)
		r := trail.Records
		return len(r) == 1 && r[0].GetAction() == "redirect deliveries" && strings.Contains(r[0].GetDetail(), `from "old" to "new"`)
	})
	x.failOver()
	poll.Until(t, "the next leader to publish the messages", func() bool {
		x.broker.mu.Lock()
		defer x.broker.mu.Unlock()
		return len(x.broker.published) == len(want)
	})
	x.broker.mu.Lock()
	defer x.broker.mu.Unlock()
	for txid, tracestate := range want {
		if b := x.broker.published[txid]; b.Traceparent != traceparent || b.Tracestate != tracestate {
			t.Errorf("the message has the trace %q, %q; want %q, %q", b.Traceparent, b.Tracestate, traceparent, tracestate)
		}
	}
}
