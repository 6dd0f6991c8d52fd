package transport_test

import (
	"fmt"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/decree-tx/decree/participants/participanttest/poll"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/client"
)

func (m *member) timeline(x *testCluster, id string) *decreev1.GetTimelineResponse {
	x.t.Helper()
	conn, err := grpc.NewClient(m.api, grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		x.t.Fatal(err)
	}
	defer conn.Close()
	tl, err := decreev1.NewTimelinesClient(conn).GetTimeline(x.ctx(), &decreev1.GetTimelineRequest{Txid: id})
	if err != nil {
		x.t.Fatal(err)
	}
	return tl
}

// Every node returns the leader's timeline, and a former leader adds its own recording.
func TestTimelineFromEveryNode(t *testing.T) {
	x := newTestCluster(t)
	id := newID(t)
	if _, err := x.client.Submit(x.ctx(), transfer(id)); err != nil {
		t.Fatal(err)
	}
	x.audit(id, client.Committed)
	first := x.leader(nil)
	for _, m := range x.members {
		// A follower answers from its own state when the leader is slow, and the leader records the
		// end of the delivery after the transaction has finished.
		var tl *decreev1.GetTimelineResponse
		poll.NoError(t, "the leader's complete timeline at "+m.id, func() error {
			tl = m.timeline(x, id.String())
			if r := tl.GetRecordings(); len(r) != 1 || r[0].GetDelivered() == nil || tl.GetNode() != first.id || !tl.GetLeading() {
				return fmt.Errorf("got %v", tl)
			}
			return nil
		})
		r := tl.GetRecordings()[0]
		if r.GetNode() != first.id || r.GetEpoch() != tl.GetTransaction().GetStaged().GetEpoch() || r.GetTakenOver() || len(r.GetBranches()) != 2 {
			t.Errorf("%s reports %v", m.id, r)
		}
		wantOrder(t, r)
	}

	if err := x.client.TransferLeadership(x.ctx(), ""); err != nil {
		t.Fatal(err)
	}
	second := x.leader(first)
	for _, m := range x.members {
		want := 0
		if m == first {
			want = 1
		}
		var tl *decreev1.GetTimelineResponse
		poll.Until(t, "the next leader's answer at "+m.id, func() bool {
			tl = m.timeline(x, id.String())
			return tl.GetNode() == second.id
		})
		if got := len(tl.GetRecordings()); got != want {
			t.Errorf("after the transfer %s reports %d recordings, want %d", m.id, got, want)
		}
	}
}

// wantOrder checks that a committed transaction's events come in the protocol's order.
func wantOrder(t *testing.T, r *decreev1.Recording) {
	t.Helper()
	for _, b := range r.GetBranches() {
		last := r.GetSince().AsTime()
		for i, at := range []*timestamppb.Timestamp{
			r.GetBegun(), b.GetPrepareSent(), b.GetVoted(), r.GetDeciding(), r.GetDecided(),
			b.GetFirstAttempt(), b.GetAcknowledged(), r.GetDelivered(),
		} {
			if !at.IsValid() || at.AsTime().Before(last) {
				t.Errorf("event %d of branch %d at %v, after %v: %v", i, b.GetNumber(), at, last, r)
			}
			last = at.AsTime()
		}
	}
}
