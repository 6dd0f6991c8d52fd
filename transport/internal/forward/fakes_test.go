package forward

import (
	"context"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/decree-tx/decree/cluster"
	"github.com/decree-tx/decree/fsm/support/async"
	"github.com/decree-tx/decree/transport/internal/apierr"
)

const (
	someTxID      = "01890a5d-ac96-774b-bcce-b302099a8057"
	leaderTimeout = 2 * (cluster.DefaultHeartbeatTimeout + cluster.DefaultElectionTimeout)
)

// fakeNode is a Node whose view of the cluster is set by the test.
type fakeNode struct {
	id        string
	address   string            // of every other member's API
	processes map[string]string // by member

	leader    atomic.Pointer[cluster.Peer]
	changes   chan struct{}
	elections atomic.Uint64 // Each one raises the term.
}

// believe sets this node's view of the leader.
func (n *fakeNode) believe(id string) {
	n.leader.Store(&cluster.Peer{ID: id})
	async.Signal(n.changes)
}

func (n *fakeNode) Leader() (cluster.Peer, bool) {
	if p := n.leader.Load(); p != nil {
		return *p, true
	}
	return cluster.Peer{}, false
}

func (n *fakeNode) LeaderChanges() (<-chan struct{}, func())           { return n.changes, func() {} }
func (n *fakeNode) APIAddress(context.Context, string) (string, error) { return n.address, nil }
func (n *fakeNode) ProcessID(member string) string                     { return n.processes[member] }
func (n *fakeNode) Status() cluster.Status {
	return cluster.Status{ID: n.id, Term: 7 + n.elections.Load()}
}

// testNode is the router of the node n1, with the state that it observes.
type testNode struct {
	*Router
	node  *fakeNode
	leads atomic.Bool
}

// offline makes a router that can reach no other node. It watches the leadership until the test ends.
func offline(t *testing.T) *testNode { return offlineWithTimeout(t, leaderTimeout) }

func offlineWithTimeout(t *testing.T, timeout time.Duration) *testNode {
	n := &testNode{node: &fakeNode{id: "n1", changes: make(chan struct{}, 1)}}
	n.Router = New(Config{Node: n.node, Leads: n.leads.Load, OnChange: func(bool) {}, LeaderTimeout: timeout})
	var watch sync.WaitGroup
	watch.Go(func() { n.Watch(t.Context()) })
	t.Cleanup(watch.Wait)
	return n
}

func wantReason(t *testing.T, err error, code codes.Code, reason string) *status.Status {
	t.Helper()
	st := status.Convert(err)
	if st.Code() != code || apierr.ReasonOf(err) != reason {
		t.Fatalf("got %s %s (%v), want %s %s", st.Code(), apierr.ReasonOf(err), err, code, reason)
	}
	return st
}
