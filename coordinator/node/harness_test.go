package node

import (
	"context"
	"encoding/binary"
	"errors"
	"sync"
	"testing"
	"time"

	"github.com/google/uuid"
	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	"github.com/decree-tx/decree/cluster"
	"github.com/decree-tx/decree/cluster/clustertest"
	"github.com/decree-tx/decree/coordinator"
	"github.com/decree-tx/decree/fsm"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/participanttest"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

// testTimeout limits waits for events. No test asserts a duration with it.
const testTimeout = time.Minute

// testCluster is three nodes that share two fake participants, "a" and "b".
type testCluster struct {
	t     *testing.T
	net   *clustertest.Cluster
	fakes participanttest.Fakes
	wall  func(id string) func() time.Time
	// extraDriver, if set, is registered under the name "probed".
	extraDriver participants.Driver
	founded     func() // if set, called before the participants are registered
	adjust      func(id string, c *Config)
	inMemory    bool

	mu    sync.Mutex
	nodes map[string]*Node
}

// newTestCluster starts the nodes. Call it inside synctest.Test, so that a busy machine cannot cause an
// election or a timeout.
func newTestCluster(t *testing.T, configure func(*testCluster)) *testCluster {
	t.Helper()
	x := &testCluster{t: t, inMemory: tier.Current() < tier.Verify, nodes: map[string]*Node{}, fakes: participanttest.Fakes{
		"a": participanttest.NewFake(), "b": participanttest.NewFake(),
	}}
	if configure != nil {
		configure(x)
	}
	x.net = clustertest.Prepare(t, clustertest.Options{
		Memory: x.inMemory,
		FSM:    func(string) raft.FSM { return nil }, // Open sets the real one
		Configure: func(c *cluster.Config) {
			c.RPCTimeout = 500 * time.Millisecond // how long a healed link stays unused
		},
	})
	// Without a delay, clients that never pause would keep virtual time from passing.
	x.net.Network.Delay(func(string, string) time.Duration { return time.Millisecond })
	t.Cleanup(x.close)
	var starts sync.WaitGroup
	for _, id := range x.net.IDs() {
		starts.Go(func() { x.start(id) })
	}
	starts.Wait()
	if x.founded != nil {
		x.founded()
	}
	for name := range x.fakes {
		x.put(name)
	}
	return x
}

func (x *testCluster) put(name string) {
	x.t.Helper()
	err := x.atLeader(func(n *Node) error {
		_, err := n.PutParticipant(x.ctx(), fsm.Operator{Who: "the tests"}, participants.Registration{Name: name, Driver: "fake", Config: []byte("{}")})
		return err
	})
	if err != nil {
		x.t.Fatal(err)
	}
}

// atLeader retries a call at the current leader until its result is definite.
func (x *testCluster) atLeader(call func(*Node) error) (err error) {
	x.t.Helper()
	poll.Until(x.t, "a definite answer", func() bool {
		err = call(x.leader(nil))
		return definite(err)
	})
	return err
}

func definite(err error) bool {
	return !errors.Is(err, coordinator.ErrNotLeader) && !errors.Is(err, coordinator.ErrOutcomeUnknown)
}

func (x *testCluster) ctx() context.Context {
	ctx, cancel := context.WithTimeout(context.Background(), testTimeout)
	x.t.Cleanup(cancel)
	return ctx
}

func (x *testCluster) start(id string) *Node {
	n, err := x.open(id)
	if err != nil {
		x.t.Errorf("open %s: %v", id, err)
	}
	return n
}

func (x *testCluster) open(id string) (*Node, error) {
	cfg := Config{
		Cluster: x.net.Config(id),
		Drivers: participants.Drivers{"fake": x.fakes},
		Logger:  hclog.New(&hclog.LoggerOptions{Level: hclog.Off}),
		Coordinator: coordinator.Config{
			DeliveryTimeout: time.Second, BackoffCap: 200 * time.Millisecond,
			ScanInterval: 200 * time.Millisecond, OrphanGrace: 200 * time.Millisecond,
		},
	}
	if x.extraDriver != nil {
		cfg.Drivers["probed"] = x.extraDriver
	}
	if x.wall != nil {
		cfg.Wall = x.wall(id)
	}
	if x.adjust != nil {
		x.adjust(id, &cfg)
	}
	n, err := Open(x.ctx(), cfg)
	if err != nil {
		return nil, err
	}
	x.mu.Lock()
	defer x.mu.Unlock()
	x.nodes[id] = n
	return n, nil
}

func (x *testCluster) stop(id string) {
	x.mu.Lock()
	n := x.nodes[id]
	delete(x.nodes, id)
	x.mu.Unlock()
	if n == nil {
		return
	}
	if err := n.Close(x.ctx()); err != nil {
		x.t.Errorf("close %s: %v", id, err)
	}
}

func (x *testCluster) close() {
	x.net.Network.Heal()
	for _, id := range x.net.IDs() {
		x.stop(id)
	}
	time.Sleep(time.Minute) // Raft's replication goroutines outlive their node by some seconds.
	for _, f := range x.fakes {
		f.Verify(x.t)
		if err := f.Close(); err != nil {
			x.t.Error(err)
		}
	}
}

func (x *testCluster) all() []*Node {
	x.mu.Lock()
	defer x.mu.Unlock()
	var all []*Node
	for _, n := range x.nodes {
		all = append(all, n)
	}
	return all
}

// leader waits until a node other than except is coordinating, and returns it.
func (x *testCluster) leader(except *Node) *Node {
	x.t.Helper()
	return awaitLeader(x.t, x.all, except)
}

// lead makes a node the leader.
func (x *testCluster) lead(id string) {
	x.t.Helper()
	poll.Until(x.t, id+" to lead", func() bool {
		leader := x.leader(nil)
		_ = leader.Cluster.TransferLeadership(x.ctx(), id) // a failure is retried
		return leader.cfg.Cluster.ID == id
	})
}

// awaitLeader waits until one of the nodes other than except is coordinating, and returns it.
func awaitLeader(t testing.TB, nodes func() []*Node, except *Node) (leader *Node) {
	t.Helper()
	poll.Until(t, "a leader", func() bool {
		for _, n := range nodes() {
			if n != except && n.Coordinator.Leads() {
				leader = n
			}
		}
		return leader != nil
	})
	return leader
}

// submit retries a transaction on all nodes until its outcome is known, as the SDK does.
func (x *testCluster) submit(s coordinator.Submission) coordinator.Result {
	x.t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), testTimeout)
	defer cancel()
	var r coordinator.Result
	poll.NoError(x.t, "an outcome", func() (err error) {
		for _, n := range x.all() {
			if r, err = n.Coordinator.Submit(ctx, s); err == nil {
				return nil
			} else if definite(err) {
				x.t.Fatalf("submit: %v", err)
			}
		}
		return err
	})
	return r
}

// awaitSameOutcome waits until every node has finished the transaction, and checks that they agree on it (R1).
func (x *testCluster) awaitSameOutcome(id txn.TxID) *txn.Transaction {
	x.t.Helper()
	var first *txn.Transaction
	for _, n := range x.all() {
		poll.Until(x.t, "the transaction to finish on every node", func() bool {
			tx, ok := n.Machine.Transaction(id)
			return ok && tx.State.Finished()
		})
		tx, _ := n.Machine.Transaction(id)
		if first == nil {
			first = tx
		}
		if tx.State != first.State || tx.Decided != first.Decided {
			x.t.Errorf("%s decided at %+v, elsewhere %s at %+v", tx.State, tx.Decided, first.State, first.Decided)
		}
	}
	return first
}

// newID avoids uuid.NewV7, whose time never goes back and so cannot follow virtual time.
func newID() txn.TxID { return idOfAge(0) }

func idOfAge(age time.Duration) txn.TxID {
	id := txn.TxID(uuid.New())
	binary.BigEndian.PutUint64(id[:8], uint64(time.Now().Add(-age).UnixMilli())<<16|0x7000)
	return id
}

func transfer(id txn.TxID) coordinator.Submission {
	return coordinator.Submission{ID: id, Timeout: testTimeout, Branches: []txn.Branch{
		txn.NewBranch("a", []byte("take")), txn.NewBranch("b", []byte("give")),
	}}
}

// wantEffects checks how many times each of the two branches took effect.
func (x *testCluster) wantEffects(id txn.TxID, want int) {
	x.t.Helper()
	cluster := x.leader(nil).Machine.ClusterID()
	for i, name := range []string{"a", "b"} {
		b := participants.Branch{Cluster: cluster, TxID: id, Number: i + 1}
		if got := x.fakes[name].Effects(b); got != want {
			x.t.Errorf("%s took effect %d times, want %d", name, got, want)
		}
		if s := x.fakes[name].State(b); s == participants.StatusPrepared {
			x.t.Errorf("%s still holds the branch", name)
		}
	}
}

func (x *testCluster) follower() string {
	leader := x.leader(nil)
	for _, id := range x.net.IDs() {
		if id != leader.cfg.Cluster.ID {
			return id
		}
	}
	panic("a cluster of one")
}
