package transport_test

import (
	"context"
	"testing"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
)

func TestKeyInGRPCMetadata(t *testing.T) {
	x := newTestCluster(t)
	x.upgraded()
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
		{"another", "", "order-1", true},
		{"order-1", newID(t).String(), "", false},
		{"", "", "", false},
	} {
		got, err := api.Submit(withKey(c.metadata), payment(c.txid, c.key))
		if err != nil || c.replayed != (i > 0 && got.GetResult().GetTxid() == x.runs("order-1")[0]) {
			t.Errorf("Submit with %+v returned %v, %v", c, got, err)
		}
	}
	if _, err := api.Submit(withKey("order-2", "order-3"), payment("", "")); status.Code(err) != codes.InvalidArgument {
		t.Errorf("Submit with two keys returned %v", err)
	}
	if _, err := api.Begin(withKey("block-1"), &decreev1.BeginRequest{}); err != nil || len(x.runs("block-1")) == 0 {
		t.Errorf("Begin did not use the key: %v", err)
	}

	stream, err := api.SubmitMany(withKey("stream-1"))
	if err != nil {
		t.Fatal(err)
	}
	defer stream.CloseSend()
	const unnamed = 3
	err = stream.Send(&decreev1.SubmitManyRequest{Submissions: []*decreev1.Submission{
		{Sequence: 1, Request: payment("", "order-4")}, {Sequence: 2, Request: payment(newID(t).String(), "")}, {Sequence: unnamed, Request: payment("", "")},
	}})
	for answers := 0; err == nil && answers < 3; {
		var frame *decreev1.SubmitManyResponse
		frame, err = stream.Recv()
		for _, a := range frame.GetAnswers() {
			if answers++; (a.GetResult() == nil) != (a.GetSequence() == unnamed) {
				t.Errorf("got %v, want only the submission without a key or txid to be rejected", a)
			}
		}
	}
	if err != nil {
		t.Fatal(err)
	}
}
