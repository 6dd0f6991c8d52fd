//test:race

package transport_test

import (
	"context"
	"errors"
	"net/http"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/participanttest"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/participants/participanttest/tier"
	"github.com/decree-tx/decree/transport/api/decree/submitmany"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/client"
)

// An inquiry is undecided for as long as the leader retries a request, so it shows when the
// leader has learned of the cancellation.
func TestCancellationReachesTheLeader(t *testing.T) {
	tier.From(t, tier.CI)
	x := newTestCluster(t)
	x.fakes["b"].Script(participanttest.Prepare, participanttest.AnyTx, participanttest.Answer{Vote: participants.Conflict("a row is locked"), Stay: true})
	ways := map[string]func(context.Context, *member, *decreev1.SubmitRequest) error{
		"grpc": func(ctx context.Context, m *member, req *decreev1.SubmitRequest) error {
			_, err := m.dial(t).Submit(ctx, req)
			return err
		},
		"http": func(ctx context.Context, m *member, req *decreev1.SubmitRequest) error {
			_, _, err := m.curl(ctx, "/v1/transactions", protojson.Format(req))
			return err
		},
		"stream": func(ctx context.Context, m *member, req *decreev1.SubmitRequest) error {
			conn, err := grpc.NewClient(m.api, grpc.WithTransportCredentials(insecure.NewCredentials()))
			if err != nil {
				return err
			}
			stream := submitmany.New(t.Context(), conn, func(context.Context) error { return nil })
			t.Cleanup(func() { // The stream stays open, as in a client with other work.
				stream.Close()
				conn.Close()
			})
			_, err = stream.Submit(ctx, nil, req)
			return err
		},
	}
	for way, submit := range ways {
		for role, m := range map[string]*member{"leader": x.leader(nil), "follower": x.follower()} {
			req := transferRequest(newID(t))
			req.Txid, req.Key, req.Timeout = "", way+" to the "+role, durationpb.New(10*waitTimeout)
			ctx, cancel := context.WithCancel(t.Context())
			failed := make(chan error, 1)
			go func() { failed <- submit(ctx, m, req) }()
			poll.Until(t, req.GetKey()+" to be retried", func() bool { return len(x.runs(req.GetKey())) > 1 })
			cancel()
			if err := <-failed; err == nil {
				t.Errorf("%s: the canceled request succeeded", req.GetKey())
			}
			poll.Until(t, "the leader to stop retrying "+req.GetKey(), func() bool {
				r, err := x.client.InquireKey(x.ctx(), req.GetKey(), client.KeyOptions{})
				return err == nil && r.Outcome == client.Aborted
			})
		}
	}
}

func TestAbortAndInquireByKeyThroughAFollower(t *testing.T) {
	x := newTestCluster(t)
	committed, err := x.client.Submit(x.ctx(), keyed("paid"))
	if err != nil {
		t.Fatal(err)
	}
	for _, tt := range []struct {
		path, body  string
		status      int
		field, want string
	}{
		{":inquire", `{"key": "paid"}`, http.StatusOK, "txid", committed.TxID},
		{":abort", `{"key": "paid"}`, http.StatusConflict, "reason", "TRANSACTION_COMMITTED"},
		{":abort", `{"key": "late", "reason": "gave up"}`, http.StatusOK, "outcome", "aborted"},
		{":inquire", `{"key": "late"}`, http.StatusOK, "outcome", "aborted"},
		{":begin", `{"key": "late"}`, http.StatusConflict, "reason", "TRANSACTION_ABORTED"},
		{":abort", `{}`, http.StatusBadRequest, "reason", "MALFORMED_TXID"},
		{":abort", `{"key": " late"}`, http.StatusBadRequest, "reason", "INVALID_REQUEST"},
		{":abort", `{"key": "new", "owner": "client/shop"}`, http.StatusBadRequest, "reason", "INVALID_REQUEST"},
		{":abort", `{"key": "new", "secret": "0123456789abcdef"}`, http.StatusBadRequest, "reason", "INVALID_REQUEST"},
		{"/" + committed.TxID + ":inquire", `{"key": "late"}`, http.StatusBadRequest, "reason", "INVALID_REQUEST"},
	} {
		status, answer, err := x.follower().curl(x.ctx(), "/v1/transactions"+tt.path, tt.body)
		if err != nil || status != tt.status || answer[tt.field] != tt.want {
			t.Errorf("%s %s: got %d %v, %v; want %d with %s %s", tt.path, tt.body, status, answer, err, tt.status, tt.field, tt.want)
		}
	}

	r, err := x.client.Submit(x.ctx(), keyed("late"))
	if want := (client.AbortReason{Code: client.AbortClient, Detail: "gave up"}); err != nil || r.Outcome != client.Aborted || r.Reason != want {
		t.Errorf("Submit returned %+v, %v", r, err)
	}
	if _, err := x.client.AbortKey(x.ctx(), "paid", client.KeyOptions{}); !errors.Is(err, client.ErrCommitted) {
		t.Errorf("AbortKey returned %v", err)
	}
	if n := x.fakes["a"].Count(participanttest.Prepare, participanttest.AnyTx); n != 1 {
		t.Errorf("the participant received %d prepares, want only that of the committed order", n)
	}
}
