package transport_test

import (
	"context"
	"encoding/json"
	"net"
	"net/http"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/google/uuid"
	"github.com/hashicorp/raft"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/decree-tx/decree/cluster"
	"github.com/decree-tx/decree/cluster/clustertest"
	"github.com/decree-tx/decree/coordinator"
	"github.com/decree-tx/decree/coordinator/node"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/participanttest"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/participants/xa"
	"github.com/decree-tx/decree/transport"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/client"
)

// waitTimeout bounds waits for events that must happen. No test measures time with it.
const waitTimeout = poll.Timeout

// member is one node with its server.
type member struct {
	id       string
	node     *node.Node
	server   *transport.Server
	api, web string
	served   chan error
}

// testCluster is three members that share two fakes, "a" and "b".
type testCluster struct {
	t       *testing.T
	net     *clustertest.Cluster
	fakes   participanttest.Fakes
	broker  broker             // the driver "broker"
	members map[string]*member // set once by startTestCluster
	client  *client.Client     // connected to all three members
}

// newTestCluster starts a cluster whose leader changes only when the test transfers the leadership.
func newTestCluster(t *testing.T) *testCluster {
	t.Helper()
	x := newEmptyTestCluster(t)
	x.register()
	return x
}

// newEmptyTestCluster is like newTestCluster, but registers no participants.
func newEmptyTestCluster(t *testing.T) *testCluster {
	t.Helper()
	return newSteadyCluster(t, waitTimeout)
}

// newSteadyCluster starts a cluster without participants. The delivery timeout is also how long the
// response to a commit waits for an unreachable participant.
func newSteadyCluster(t *testing.T, deliveryTimeout time.Duration) *testCluster {
	t.Helper()
	// With the default timeouts, a stall of half a second deposes the leader or fails a transfer.
	const stall = 15 * time.Second
	x := startTestCluster(t, deliveryTimeout, func(c *cluster.Config) {
		c.HeartbeatTimeout, c.ElectionTimeout, c.LeaderLease, c.RPCTimeout = stall, stall, stall, stall
	})
	x.net.Campaign("n1")
	return x
}

// newFailoverCluster starts a cluster that quickly replaces a leader that is cut off. On a busy
// machine its leader can also change at any other time.
func newFailoverCluster(t *testing.T) *testCluster {
	t.Helper()
	x := startTestCluster(t, time.Second, func(c *cluster.Config) { c.RPCTimeout = 500 * time.Millisecond })
	x.register()
	return x
}

func startTestCluster(t *testing.T, deliveryTimeout time.Duration, configure func(*cluster.Config)) *testCluster {
	t.Helper()
	x := &testCluster{t: t, members: make(map[string]*member), fakes: participanttest.Fakes{
		"a": participanttest.NewFake(), "b": participanttest.NewFake(),
	}}
	x.net = clustertest.Prepare(t, clustertest.Options{
		FSM:       func(string) raft.FSM { return nil }, // the node brings its own
		Configure: configure,
	})
	t.Cleanup(x.close)
	var mu sync.Mutex
	var starts sync.WaitGroup
	for _, id := range x.net.IDs() {
		starts.Go(func() {
			if m := x.start(id, deliveryTimeout); m != nil {
				mu.Lock()
				defer mu.Unlock()
				x.members[id] = m
			}
		})
	}
	starts.Wait()
	if len(x.members) != 3 {
		t.FailNow()
	}
	var cfg client.Config
	for _, m := range x.members {
		cfg.Endpoints = append(cfg.Endpoints, m.api)
	}
	var err error
	if x.client, err = client.New(cfg); err != nil {
		t.Fatal(err)
	}
	return x
}

// register returns once every member knows the fakes.
func (x *testCluster) register() {
	x.t.Helper()
	for name := range x.fakes {
		if _, err := x.client.PutParticipant(x.ctx(), &decreev1.Participant{Name: name, Driver: "fake"}); err != nil {
			x.t.Fatal(err)
		}
	}
	for _, m := range x.members {
		poll.Until(x.t, m.id+" to know the participants", func() bool { return len(m.node.Machine.Participants()) == len(x.fakes) })
	}
}

func (x *testCluster) start(id string, deliveryTimeout time.Duration) *member {
	g, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		x.t.Error(err)
		return nil
	}
	h, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		x.t.Error(err)
		return nil
	}
	m := &member{id: id, api: g.Addr().String(), web: "http://" + h.Addr().String(), served: make(chan error, 1)}
	member := x.net.Config(id)
	member.APIAddress = m.api
	drivers := participants.Drivers{"fake": x.fakes, "verbatim": verbatimFakes{x.fakes}, "broker": &x.broker, "xa": xa.Driver{}}
	m.node, err = node.Open(x.ctx(), node.Config{Cluster: member, Drivers: drivers, Coordinator: coordinator.Config{
		DeliveryTimeout: deliveryTimeout, BackoffCap: 100 * time.Millisecond, ScanInterval: 200 * time.Millisecond,
	}})
	if err != nil {
		x.t.Errorf("open %s: %v", id, err)
		return nil
	}
	m.server, err = transport.New(transport.Config{
		Coordinator: m.node.Coordinator, Node: m.node.Cluster, Machine: m.node.Machine, Registrar: m.node, Drivers: drivers,
		LeaderTimeout: waitTimeout, // An election on a busy machine must not fail a call.
	})
	if err != nil {
		x.t.Error(err)
		return nil
	}
	go func() { m.served <- m.server.Serve(g, h) }()
	return m
}

func (x *testCluster) close() {
	x.net.Network.Heal()
	if x.client != nil {
		x.client.Close()
	}
	// The leader closes first, while its last entries can still commit. The ended context keeps it
	// from handing over.
	ended, cancel := context.WithCancel(context.Background())
	cancel()
	var members []*member
	for _, m := range x.members {
		if m.node.Coordinator.Leads() {
			members = slices.Insert(members, 0, m)
		} else {
			members = append(members, m)
		}
	}
	for _, m := range members {
		m.server.Abort()
		if err := <-m.served; err != nil {
			x.t.Errorf("serve %s: %v", m.id, err)
		}
		if err := m.node.Close(ended); err != nil {
			x.t.Errorf("close %s: %v", m.id, err)
		}
	}
	for _, f := range x.fakes {
		f.Verify(x.t)
		if err := f.Close(); err != nil {
			x.t.Error(err)
		}
	}
}

func (x *testCluster) ctx() context.Context {
	ctx, cancel := context.WithTimeout(context.Background(), waitTimeout)
	x.t.Cleanup(cancel)
	return ctx
}

// leader waits for a member other than except that drives transactions.
func (x *testCluster) leader(except *member) (found *member) {
	x.t.Helper()
	poll.Until(x.t, "a leader", func() bool {
		for _, m := range x.members {
			if m != except && m.node.Coordinator.Leads() {
				found = m
				return true
			}
		}
		return false
	})
	return found
}

// follower is any member that does not lead.
func (x *testCluster) follower() *member {
	leader := x.leader(nil)
	for _, m := range x.members {
		if m != leader {
			return m
		}
	}
	panic("unreachable")
}

func (m *member) dial(t *testing.T) decreev1.TransactionsClient {
	t.Helper()
	conn, err := grpc.NewClient(m.api, grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { conn.Close() })
	return decreev1.NewTransactionsClient(conn)
}

// curl posts JSON.
func (m *member) curl(ctx context.Context, path, body string) (int, map[string]any, error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, m.web+path, strings.NewReader(body))
	if err != nil {
		return 0, nil, err
	}
	res, err := http.DefaultClient.Do(req)
	if err != nil {
		return 0, nil, err
	}
	defer res.Body.Close()
	var answer map[string]any
	return res.StatusCode, answer, json.NewDecoder(res.Body).Decode(&answer)
}

func newID(t *testing.T) txn.TxID {
	t.Helper()
	id, err := uuid.NewV7()
	if err != nil {
		t.Fatal(err)
	}
	return txn.TxID(id)
}

func transfer(id txn.TxID) client.Transaction {
	return client.Transaction{TxID: id.String(), Timeout: waitTimeout, Branches: []client.Branch{
		client.Bytes("a", []byte("take")), client.Bytes("b", []byte("give")),
	}}
}

func transferRequest(id txn.TxID) *decreev1.SubmitRequest {
	req := &decreev1.SubmitRequest{Txid: id.String(), Timeout: durationpb.New(waitTimeout)}
	for name, payload := range map[string]string{"a": "take", "b": "give"} {
		req.Branches = append(req.Branches, &decreev1.NewBranch{Participant: name, Content: &decreev1.NewBranch_Payload{Payload: []byte(payload)}})
	}
	if req.GetBranches()[0].GetParticipant() != "a" {
		req.Branches[0], req.Branches[1] = req.GetBranches()[1], req.GetBranches()[0]
	}
	return req
}

// audit waits until every member has finished the transaction. It checks that the members' outcomes
// and the participants' effects match the outcome that the client received.
func (x *testCluster) audit(id txn.TxID, reported client.Outcome) {
	x.t.Helper()
	for _, m := range x.members {
		poll.Until(x.t, "the end everywhere", func() bool {
			tx, ok := m.node.Machine.Transaction(id)
			return ok && tx.State.Finished()
		})
		tx, _ := m.node.Machine.Transaction(id)
		if client.Outcome(tx.Decision()) != reported {
			x.t.Errorf("%s: the client got %s, %s reports %s", id, reported, m.id, tx.State)
		}
	}
	want := 0
	if reported == client.Committed {
		want = 1
	}
	name := x.leader(nil).node.Machine.ClusterID()
	for i, f := range []string{"a", "b"} {
		b := participants.Branch{Cluster: name, TxID: id, Number: i + 1}
		if got := x.fakes[f].Effects(b); got != want {
			x.t.Errorf("%s: %s took effect %d times, want %d", id, f, got, want)
		}
	}
}
