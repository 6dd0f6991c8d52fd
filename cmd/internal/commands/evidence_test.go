package commands

import (
	"strings"
	"sync"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/decree-tx/decree/cmd/internal/cli"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/participants/participanttest/tier"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
)

// These tests check that an exit code claims only what the command knows, and that the checks behind it
// let ordinary uses through.

var errDenied = refuse(codes.PermissionDenied, "PERMISSION_DENIED", "not for this role")

// replies holds the responses and errors of a node by method, in order. The last one repeats. Other
// methods are denied.
type replies map[string][]any

func (r replies) serve(t *testing.T) (endpoint string) {
	var mu sync.Mutex
	calls := map[string]int{} // guarded by mu
	return serveStreams(t, func(method string, stream grpc.ServerStream) error {
		mu.Lock()
		defer mu.Unlock()
		method = strings.TrimPrefix(method, "/decree.v1.")
		if len(r[method]) == 0 {
			return errDenied
		}
		calls[method]++
		reply := r[method][min(calls[method], len(r[method]))-1]
		if err, ok := reply.(error); ok {
			return err
		}
		return stream.SendMsg(reply)
	})
}

func TestExitCodeFollowsTheEvidence(t *testing.T) {
	tier.From(t, tier.CI)
	useScratchDirectory(t)
	mustWrite(t, "two.yaml", "a: {driver: sim}\nb: {driver: sim}\n")
	var (
		noLeader = retryInAnHour(refuse(codes.Unavailable, "NOT_LEADER", "no leader"))
		unknown  = refuse(codes.NotFound, "UNKNOWN_PARTICIPANT", "unknown participant old")
		follower = &decreev1.StatusResponse{Node: "n2", Leader: "n1"}
		one      = []*decreev1.Transaction{someTransaction()}
		none     = []any{&decreev1.ListDeliveriesResponse{}}
		trimmed  = []any{&decreev1.ListAuditResponse{Records: []*decreev1.AuditRecord{{Number: 20000}}}}
	)
	const (
		retry = "delivery retry --participant old"
		bench = "bench --participant old={} --rate 10 --duration 50ms --warmup 0s"
		list  = "Deliveries/ListDeliveries"
		get   = "Participants/Get"
	)
	for _, c := range []struct {
		name, line string
		exit       int
		says       string
		node       replies
	}{
		{"the caller may not read participants", retry, 0, "0 of 0", replies{list: none, get: {errDenied}}},
		{"a removed participant has deliveries", retry, 0, "1 of 1", replies{
			list: {&decreev1.ListDeliveriesResponse{Deliveries: []*decreev1.Delivery{{Txid: someTxID, Branch: 1}}}}, get: {unknown},
			"Deliveries/UpdateDeliveries": {&decreev1.UpdateDeliveriesResponse{Updated: 1}},
		}},
		{"a removed participant has only history", retry, 0, "0 of 0", replies{
			list: none, get: {unknown}, "Operations/ListAudit": trimmed, "Transactions/List": {&decreev1.ListResponse{Transactions: one}},
		}},
		{"a participant has no record", retry, 5, "no participant old", replies{
			list: none, get: {unknown}, "Operations/ListAudit": trimmed, "Transactions/List": {&decreev1.ListResponse{}},
		}},
		{"bench may not read participants", bench, 0, "", replies{
			"Cluster/Status": {follower}, get: {errDenied}, "Transactions/Submit": {&decreev1.SubmitResponse{Result: committed}},
		}},
		{"every transaction of bench fails", bench, 5, "nothing was measured", replies{
			"Cluster/Status": {follower}, get: {errDenied}, "Transactions/Submit": {unknown},
		}},
		{"bench loses the leader", bench + shortTimeout, 1, "stopped partway", replies{
			"Cluster/Status": {follower, follower, noLeader}, "Transactions/Submit": {&decreev1.SubmitResponse{Result: committed}},
		}},
		{"a change is rejected", "participant delete old" + shortTimeout, 6, "no leader", replies{"Participants/Delete": {noLeader}}},
		{"a change is rejected after a lost response", "participant delete old" + shortTimeout, 4, "may have taken effect", replies{
			"Participants/Delete": {status.Error(codes.Unavailable, "connection reset"), noLeader},
		}},
		{"apply stops partway", "participant apply -f two.yaml" + shortTimeout, 1, "stopped partway", replies{
			"Participants/List": {&decreev1.ParticipantsListResponse{}}, "Participants/Put": {&decreev1.PutResponse{}, noLeader},
		}},
		{"enlist stops partway", "tx enlist -b a={} -b b={} " + someTxID + shortTimeout, 1, "stopped partway", replies{
			"Transactions/Enlist": {&decreev1.EnlistResponse{Branch: 1}, noLeader},
		}},
		{"decide stops partway", "tx decide --as aborted --reason test --yes first second" + shortTimeout, 1, "first is", replies{
			"Unresolved/Decide": {&decreev1.DecideResponse{Transactions: one}, noLeader},
		}},
		{"decide cannot ask a participant", "tx decide --all --as aborted --reason test", 0, "old could not be queried", replies{
			"Unresolved/ListUnresolved": {&decreev1.ListUnresolvedResponse{Away: map[string]string{"old": "down"}}},
		}},
		{"decide cannot list a participant", "tx decide --all --as aborted --reason test", 0, "ask its owner", replies{
			"Unresolved/ListUnresolved": {&decreev1.ListUnresolvedResponse{Away: map[string]string{"old": "unsupported operation"}}},
		}},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			// On a busy machine, the timeout can pass before the scripted responses arrive.
			poll.NoError(t, c.line, func() error { return runAt(t, c.node.serve(t), c.line).expect(c.says, c.exit) })
		})
	}
}

// Scripts for 0.5.0 can rely on tx decide to wait through an outage of any length.
func TestDefaultTimeoutDoesNotLimitDecide(t *testing.T) {
	for _, line := range []string{
		"tx decide --as aborted --reason test --yes first second",
		"tx decide --as evident --reason test --yes first second",
		"tx decide --as aborted --reason test --yes --all",
	} {
		endpoint := serveStreams(t, func(method string, stream grpc.ServerStream) error {
			if !strings.Contains(method, "Unresolved/") {
				return errDenied
			}
			if _, limited := stream.Context().Deadline(); limited {
				t.Errorf("decree %s: %s has a deadline", line, method)
			}
			return errDenied
		})
		if err := runContext(t.Context(), "", argsAt(endpoint, line)...).expect("not for this role", 1); err != nil {
			t.Error(err)
		}
	}
}

func TestActionOnARemovedParticipantOnlyWarns(t *testing.T) {
	tier.From(t, tier.CI)
	node := newSingleNode(t)
	node.startAndLead(t)
	succeedAt(t, node.grpc, "participant put old --driver sim")
	succeedAt(t, node.grpc, "participant delete old")
	if err := runAt(t, node.grpc, "delivery retry --participant old").expect("no participant old is registered", cli.ExitOK); err != nil {
		t.Error(err)
	}
}

func TestWatchReportsAndSurvivesOutages(t *testing.T) {
	tier.From(t, tier.CI)
	node := newSingleNode(t)
	watch := start(t, argsAt(node.grpc, "tx watch")...)
	for outages := 1; outages <= 2; outages++ {
		watch.await("a warning", func() bool { return strings.Count(watch.stderr.String(), "waiting for a node") >= outages })
		server := node.startAndLead(t)
		succeedAt(t, node.grpc, "participant put orders --driver sim")
		var txids []string
		watch.await("a change", func() bool {
			txids = append(txids, submitAt(t, node.grpc, "orders"))
			return strings.Contains(watch.stdout.String(), txids[len(txids)/2])
		})
		watch.awaitWarning("available again")
		server.end()
	}
	if exit := watch.end(); exit != cli.ExitOK {
		t.Errorf("exit %d after a stop:\n%s", exit, watch.stderr.String())
	}
}
