package transport_test

import (
	"context"
	"net/http"
	"strings"
	"testing"

	"google.golang.org/grpc/metadata"

	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
)

func TestKeyInGRPCMetadata(t *testing.T) {
	x := newTestCluster(t)
	api := x.follower().dial(t)
	withKey := func(keys ...string) context.Context {
		return metadata.NewOutgoingContext(x.ctx(), metadata.MD{"idempotency-key": keys})
	}
	payment := func(txid, key string) *decreev1.SubmitRequest {
		return &decreev1.SubmitRequest{Txid: txid, Key: key, Branches: []*decreev1.NewBranch{{Participant: "a"}}}
	}

	for i, c := range []struct {
		metadata, txid, key string
		replayed            bool
	}{
		{"order-1", "", "", false},
		{"order-1", "", "", true},
		{`"order-1"`, "-", "", true},
		{"order-1", "", "order-1", true},
		{"", "", "", false},
	} {
		got, err := api.Submit(withKey(c.metadata), payment(c.txid, c.key))
		if err != nil || c.replayed != (i > 0 && got.GetResult().GetTxid() == x.runs("order-1")[0]) {
			t.Errorf("Submit with %+v returned %v, %v", c, got, err)
		}
	}
	for want, req := range map[string]*decreev1.SubmitRequest{
		"conflicts with the key": payment("", "order-1"), "cannot be combined with a txid": payment(newID(t).String(), ""),
	} {
		if _, err := api.Submit(withKey("another"), req); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want an error with %q", err, want)
		}
	}
	txids := map[string]bool{}
	for range 2 {
		for _, keys := range [][]string{{"order-2", "order-3"}, {strings.Repeat("k", 300)}, {strings.Repeat("k", 301)}} {
			got, err := api.Submit(withKey(keys...), payment("", ""))
			if err != nil {
				t.Fatal(err)
			}
			txids[got.GetResult().GetTxid()] = true
		}
	}
	if len(txids) != 3 {
		t.Errorf("three requests with unusual keys and their retries ran as %d transactions", len(txids))
	}
	if _, err := api.Begin(withKey("block-1"), &decreev1.BeginRequest{}); err != nil || len(x.runs("block-1")) == 0 {
		t.Errorf("Begin did not use the key: %v", err)
	}

	stream, err := api.SubmitMany(withKey("stream-1"))
	if err != nil {
		t.Fatal(err)
	}
	defer stream.CloseSend()
	err = stream.Send(&decreev1.SubmitManyRequest{Submissions: []*decreev1.Submission{
		{Sequence: 1, Request: payment("", "order-4")}, {Sequence: 2, Request: payment(newID(t).String(), "")}, {Sequence: 3, Request: payment("", "")},
	}})
	for answers := 0; err == nil && answers < 3; {
		var frame *decreev1.SubmitManyResponse
		frame, err = stream.Recv()
		for _, a := range frame.GetAnswers() {
			if answers++; (a.GetResult() != nil) != (a.GetSequence() == 1) || len(x.runs("stream-1")) > 0 {
				t.Errorf("got %v, want a result only for the submission with its own key", a)
			}
		}
	}
	if err != nil {
		t.Fatal(err)
	}
}

func TestCommitAcceptsAKeyOnlyIfItsTransactionHasOne(t *testing.T) {
	x := newTestCluster(t)
	n := x.follower()
	for key, want := range map[string]int{"": http.StatusBadRequest, "order-1": http.StatusOK} {
		begun, err := n.dial(t).Begin(x.ctx(), &decreev1.BeginRequest{Key: key})
		if err != nil {
			t.Fatal(err)
		}
		url := n.web + "/v1/transactions/" + begun.GetTxid() + ":commit"
		req, err := http.NewRequestWithContext(x.ctx(), http.MethodPost, url, strings.NewReader(`{"branches": [{"participant": "a"}]}`))
		if err != nil {
			t.Fatal(err)
		}
		req.Header.Set("Idempotency-Key", "added by a library")
		res, err := http.DefaultClient.Do(req)
		if err != nil {
			t.Fatal(err)
		}
		if res.Body.Close(); res.StatusCode != want {
			t.Errorf("the commit of a transaction with the key %q got %s, want %d", key, res.Status, want)
		}
	}
}
