package troubles

import (
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
)

func TestClientsReportsFailingRequestsAndRestores(t *testing.T) {
	failing := func(node, kind, reason string, count uint64) *decreev1.StatusResponse {
		return &decreev1.StatusResponse{Node: node, FailingRequests: []*decreev1.FailingRequests{{
			Kind: kind, Total: count + 1, Failures: []*decreev1.RequestFailure{{Reason: reason, Count: count, Message: "from " + node}},
		}}}
	}
	type nodes = []*decreev1.StatusResponse
	for _, c := range []struct {
		name     string
		restored *decreev1.Restoration
		nodes    nodes
		want     string
	}{
		{"too few", nil, nodes{failing("n1", "submit", "BUSY", 4), nil}, ""},
		{"one node under two addresses", nil, nodes{failing("n1", "submit", "BUSY", 4), failing("n1", "submit", "BUSY", 4)}, ""},
		{"different kinds", nil, nodes{failing("n1", "submit", "BUSY", 4), failing("n2", "read", "BUSY", 4)}, ""},
		{"nodes add up", nil, nodes{failing("n3", "submit", "BUSY", 2), failing("n2", "submit", "NEW_REASON", 3), failing("n1", "submit", "BUSY", 2)},
			"Most submit requests to n1, n2 and n3 are failing (7 of the last 10). The most common reason is BUSY: from n1."},
		{"aborts", nil, nodes{failing("n2", "commit", "ABORT_CODE_TIMEOUT", 5)}, "The most common reason is an abort (timeout): from n2."},
		{"lost keys", &decreev1.Restoration{KeysLost: true}, nodes{failing("n1", "keyed submit", "KEYS_LOST", 9)}, "decree cluster accept-keys"},
		{"accepted keys", &decreev1.Restoration{}, nodes{failing("n1", "keyed submit", "KEYS_LOST", 9)}, ""},
		{"lost txids", &decreev1.Restoration{TxidsLostUntil: timestamppb.New(time.Unix(300, 0))}, nil, "TXID_LOST until 1970-01-01T00:05:00Z."},
		{"undecided", &decreev1.Restoration{Undecided: 2}, nil, "2 transactions from before the restore are waiting"},
	} {
		found := Clients(&decreev1.StatusResponse{Restoration: c.restored}, c.nodes, func(*decreev1.RequestFailure) bool { return false })
		if len(found) != min(1, len(c.want)) || c.want != "" && !strings.Contains(found[0].Problem+found[0].Remedy, c.want) {
			t.Errorf("%s: got %+v, want %q", c.name, found, c.want)
		}
	}
}
