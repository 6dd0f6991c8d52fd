package providertest

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"net/http"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/decree-tx/decree/cluster"
	"github.com/decree-tx/decree/cluster/clustertest"
	"github.com/decree-tx/decree/coordinator"
	"github.com/decree-tx/decree/coordinator/node"
	"github.com/decree-tx/decree/fsm"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/participanttest/stub"
	"github.com/decree-tx/decree/participants/service"
)

// world is a cluster and the providers that it can reach. It must be created in
// a synctest bubble.
type world struct {
	t         *testing.T
	network   *clustertest.Network
	providers map[string]*provider // by participant; set once by newWorld
	members   []*member            // set once by newWorld

	mu sync.Mutex
}

type member struct {
	id   string
	disk *clustertest.Disk
	host *clustertest.Host // owned by the test's goroutine
	node *node.Node        // guarded by world.mu; nil while the member is down
}

func hostOf(participant string) string { return participant + ".invalid" }

func urlOf(participant string) string { return "http://" + hostOf(participant) }

func newWorld(t *testing.T, seed uint64, nodes int, providers map[string]*provider) *world {
	w := &world{t: t, network: clustertest.NewNetwork(), providers: providers}
	w.network.Delay(func(string, string) time.Duration { return time.Millisecond })
	for name, p := range providers {
		listener, err := w.network.Host(hostOf(name)).Listen(hostOf(name) + ":80")
		if err != nil {
			t.Fatal(err)
		}
		server := &http.Server{Handler: p.handler()}
		go server.Serve(listener)
		t.Cleanup(func() { server.Close() })
	}
	for i := range nodes {
		id := fmt.Sprint("n", i+1)
		w.members = append(w.members, &member{id: id, disk: clustertest.NewDisk(id, seed+uint64(i))})
	}
	t.Cleanup(func() {
		for _, m := range w.members {
			w.crash(m)
		}
		time.Sleep(2 * time.Minute) // Requests in progress and Raft's goroutines end meanwhile.
	})
	w.startAll()
	w.register("stock", "stock", object{})
	return w
}

func (w *world) startAll() {
	var starts sync.WaitGroup
	for _, m := range w.members {
		starts.Go(func() { w.start(m) })
	}
	starts.Wait()
}

func (w *world) start(m *member) {
	const heartbeat = 300 * time.Millisecond
	m.host = w.network.Host(m.id)
	cfg := node.Config{
		Cluster: cluster.Config{
			ID: m.id, Bind: clustertest.Address(m.id), Network: m.host, Storage: m.disk,
			HeartbeatTimeout: heartbeat, ElectionTimeout: heartbeat, LeaderLease: heartbeat,
			Exit: func(error) {}, // A crash takes the disk away, which the node reports here.
		},
		Drivers:   participants.Drivers{"service": service.Driver{Dialer: w.dialer(m.host)}, "stock": stock{}},
		Retention: 90 * 24 * time.Hour,
	}
	for _, peer := range w.members {
		cfg.Cluster.Peers = append(cfg.Cluster.Peers, cluster.Peer{ID: peer.id, RaftAddress: clustertest.Address(peer.id)})
	}
	n, err := node.Open(context.Background(), cfg)
	if err != nil {
		w.t.Errorf("start %s: %v", m.id, err)
		return
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	m.node = n
}

func (w *world) dialer(from *clustertest.Host) dialFunc {
	return func(ctx context.Context, network, address string) (net.Conn, error) {
		for name, p := range w.providers {
			if address == hostOf(name)+":80" && !p.refuses() {
				return from.Dial(ctx, address)
			}
		}
		return nil, &net.OpError{Op: "dial", Net: network, Err: syscall.ECONNREFUSED}
	}
}

// crash takes the network and the disk away from a node, and then closes it.
func (w *world) crash(m *member) {
	m.host.Kill()
	m.disk.Kill()
	ended, cancel := context.WithCancel(context.Background())
	cancel()
	w.stop(ended, m)
}

func (w *world) stop(ctx context.Context, m *member) {
	w.mu.Lock()
	n := m.node
	m.node = nil
	w.mu.Unlock()
	if n != nil {
		n.Close(ctx)
	}
}

// leader waits for a node that coordinates, and prefers the newest term.
func (w *world) leader() (*member, *node.Node) {
	for range 10_000 {
		var found *member
		var n *node.Node
		w.mu.Lock()
		for _, m := range w.members {
			if m.node != nil && m.node.Coordinator.Leads() && (n == nil || m.node.Machine.Cluster().Epoch > n.Machine.Cluster().Epoch) {
				found, n = m, m.node
			}
		}
		w.mu.Unlock()
		if n != nil {
			return found, n
		}
		time.Sleep(50 * time.Millisecond)
	}
	panic("the cluster has no leader")
}

func (w *world) register(name, driver string, config object) {
	w.t.Helper()
	for {
		_, n := w.leader()
		_, err := n.PutParticipant(context.Background(), fsm.Operator{Who: "test"}, participants.Registration{Name: name, Driver: driver, Config: encode(config)})
		if err == nil {
			return
		}
		if !errors.Is(err, coordinator.ErrNotLeader) && !errors.Is(err, coordinator.ErrOutcomeUnknown) {
			w.t.Fatalf("register %s: %v", name, err)
		}
		time.Sleep(50 * time.Millisecond)
	}
}

// submit sends an order with a payment and a stock branch, and waits for at most a minute.
func (w *world) submit(key, participant string, payload []byte, s stockAnswer, wait coordinator.Wait) (coordinator.Result, error) {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	_, n := w.leader()
	return n.Coordinator.Submit(ctx, coordinator.Submission{Key: key, Wait: wait, Branches: []txn.Branch{
		txn.NewBranch(participant, payload), txn.NewBranch("stock", fmt.Appendf(nil, "%d %d", s.vote, s.after)),
	}})
}

// settle waits until every transaction has finished, and returns those that have not.
func (w *world) settle(limit time.Duration) (open []*txn.Transaction) {
	for end := time.Now().Add(limit); ; time.Sleep(time.Second) {
		_, n := w.leader()
		open = nil
		for tx := range n.Machine.Open {
			if !tx.State.Finished() {
				open = append(open, tx)
			}
		}
		if len(open) == 0 || time.Now().After(end) {
			return open
		}
	}
}

type stockVote int

const (
	inStock   stockVote = iota
	soldOut             // rejects the order permanently
	contended           // rejects about half of the runs, so that the client retries
	locked              // rejects every run, with a retryable reason
)

type stockAnswer struct {
	vote  stockVote
	after time.Duration
}

// stock is the order's other participant. Its payload says how and when it votes.
type stock struct{ stub.Yes }

func (stock) Open(context.Context, participants.Registration, hclog.Logger) (participants.Participant, error) {
	return stock{}, nil
}

func (stock) Prepare(ctx context.Context, b participants.Branch) (participants.Vote, error) {
	var s stockAnswer
	if _, err := fmt.Sscan(string(b.Payload), &s.vote, &s.after); err != nil {
		return participants.Vote{}, err
	}
	select {
	case <-time.After(s.after):
	case <-ctx.Done():
		return participants.Vote{}, ctx.Err()
	}
	switch {
	case s.vote == soldOut:
		return participants.No("sold out"), nil
	case s.vote == locked, s.vote == contended && rand.New(rand.NewPCG(uint64(b.TxID.Time()), 0)).IntN(2) == 0:
		return participants.Conflict("the row is locked"), nil
	}
	return participants.Yes(), nil
}

type dialFunc func(context.Context, string, string) (net.Conn, error)

func (f dialFunc) DialContext(ctx context.Context, network, address string) (net.Conn, error) {
	return f(ctx, network, address)
}
