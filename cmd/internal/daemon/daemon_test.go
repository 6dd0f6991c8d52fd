//test:race

package daemon

import (
	"context"
	"errors"
	"fmt"
	"net"
	"path/filepath"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/decree-tx/decree/cmd/internal/config"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/loopback/ports"
	"github.com/decree-tx/decree/participants/participanttest"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/participants/participanttest/tier"
	"github.com/decree-tx/decree/participants/sim"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/client"
)

// These tests check that a stopping leader hands over its work and releases its ports. A client
// whose transaction was being prepared gets the outcome from the next leader (R5, R13).

// waitTimeout bounds every wait. It only has to be long enough for a busy machine.
const waitTimeout = poll.Timeout

// member is one node that runs.
type member struct {
	id     string
	cfg    config.Server
	daemon *Daemon
	stop   context.CancelFunc
	ended  chan error
}

// startCluster runs three nodes with a simulated service, until the test ends.
func startCluster(t *testing.T) (members []*member, c *client.Client) {
	t.Helper()
	drivers := participants.Drivers{"sim": &sim.Driver{}}
	members = startMembers(t, func(_ *config.Server, o *Options) { o.Drivers = drivers })
	return members, connect(t, members, client.Security{})
}

// startMembers runs three nodes until the test ends. configure adjusts each node's settings.
func startMembers(t *testing.T, configure func(*config.Server, *Options)) (members []*member) {
	t.Helper()
	var peers config.Peers
	for i, addr := range freeAddresses(t, 3) {
		peers = append(peers, config.Peer{ID: fmt.Sprintf("n%d", i+1), Addr: addr})
	}
	dir := t.TempDir()
	var opening sync.WaitGroup
	for _, peer := range peers {
		cfg := config.Default()
		cfg.NodeID, cfg.DataDir, cfg.Peers = peer.ID, filepath.Join(dir, peer.ID), peers
		cfg.RaftAddr, cfg.GRPCAddr, cfg.HTTPAddr = peer.Addr, ports.ForTest(t), ""
		// No test here waits for these timeouts, and a busy machine must not reach them.
		cfg.DefaultTimeout, cfg.DeliveryTimeout = waitTimeout, waitTimeout
		options := Options{Logger: hclog.NewNullLogger(), Version: "test", Exit: func(err error) { panic(err) }}
		configure(&cfg, &options)
		m := &member{id: peer.ID, cfg: cfg, ended: make(chan error, 1)}
		members = append(members, m)
		opening.Go(func() {
			var err error
			if m.daemon, err = Open(t.Context(), cfg, options); err != nil {
				t.Errorf("open %s: %v", m.id, err)
			}
		})
	}
	opening.Wait()
	if t.Failed() {
		t.FailNow()
	}
	for _, m := range members {
		ctx, stop := context.WithCancel(context.Background())
		m.stop = stop
		go func() { m.ended <- m.daemon.Run(ctx) }()
		t.Cleanup(func() {
			if err := m.end(t); err != nil {
				t.Errorf("%s: %v", m.id, err)
			}
		})
	}
	return members
}

// connect makes an SDK client of the nodes.
func connect(t *testing.T, members []*member, as client.Security) *client.Client {
	t.Helper()
	cfg := client.Config{Security: as}
	for _, m := range members {
		cfg.Endpoints = append(cfg.Endpoints, m.cfg.GRPCAddr)
	}
	c, err := client.New(cfg)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := c.Close(); err != nil {
			t.Error(err)
		}
	})
	return c
}

// end stops the node and gives what Run returned.
func (m *member) end(t *testing.T) error {
	t.Helper()
	m.stop()
	select {
	case err := <-m.ended:
		m.ended <- err // for later calls
		return err
	case <-time.After(waitTimeout):
		t.Fatalf("%s does not stop", m.id)
		return nil
	}
}

func freeAddresses(t *testing.T, n int) []string {
	t.Helper()
	addresses, err := ports.Free(n)
	if err != nil {
		t.Fatal(err)
	}
	return addresses
}

func TestStoppingLeaderHandsItsWorkOver(t *testing.T) {
	tier.From(t, tier.CI)
	service, hold := shared{participanttest.NewFake()}, make(chan struct{})
	service.Script(participanttest.Prepare, participanttest.AnyTx, participanttest.Answer{Hold: hold, Stay: true})
	members := startMembers(t, func(cfg *config.Server, o *Options) {
		cfg.StopTimeout, o.Drivers = waitTimeout, participants.Drivers{"shared": service}
	})
	c := connect(t, members, client.Security{})
	ctx, cancel := context.WithTimeout(t.Context(), waitTimeout)
	defer cancel()
	if _, err := c.PutParticipant(ctx, &decreev1.Participant{Name: "slow", Driver: "shared"}); err != nil {
		t.Fatal(err)
	}
	txid, err := client.NewTxID()
	if err != nil {
		t.Fatal(err)
	}
	type answer struct {
		result client.Result
		err    error
	}
	answered := make(chan answer, 1)
	go func() {
		r, err := c.Submit(ctx, client.Transaction{TxID: txid, Branches: []client.Branch{client.JSON("slow", 1)}})
		answered <- answer{r, err}
	}()
	awaitStaged(ctx, t, c, txid)
	leader := awaitLeader(t, members, nil)
	leader.stop()
	awaitLeader(t, members, leader)
	close(hold)
	if err := leader.end(t); err != nil {
		t.Errorf("the leader's stop: %v", err)
	}
	select {
	case a := <-answered:
		if a.err != nil || a.result.Outcome != client.Committed {
			t.Errorf("the client got %s, %v; want committed", a.result.Outcome, a.err)
		}
	case <-ctx.Done():
		t.Fatal("the client got no response")
	}
	var tx *decreev1.Transaction
	poll.Until(t, "a node to report the decision", func() bool {
		tx, err = c.Get(ctx, txid)
		return err == nil && tx.GetDecided() != nil
	})
	if staged, decided := tx.GetStaged().GetEpoch(), tx.GetDecided().GetEpoch(); decided <= staged {
		t.Errorf("staged in epoch %d, decided in %d; want another leader to have decided", staged, decided)
	}
	if err := ports.Check(leader.cfg.GRPCAddr); err != nil {
		t.Errorf("the port was not released: %v", err)
	}
}

// awaitStaged waits until a transaction is in the log and is being prepared.
func awaitStaged(ctx context.Context, t *testing.T, c *client.Client, txid string) {
	t.Helper()
	poll.Until(t, "the transaction to be staged", func() bool {
		tx, err := c.Get(ctx, txid)
		if err != nil && !errors.Is(err, client.ErrNotFound) {
			t.Fatal(err)
		}
		return tx.GetState() == decreev1.State_STATE_PREPARING
	})
}

// awaitLeader waits until a node other than except drives transactions.
func awaitLeader(t *testing.T, members []*member, except *member) (leader *member) {
	t.Helper()
	poll.Until(t, "a leader", func() bool {
		for _, m := range members {
			if m != except && m.daemon.node.Coordinator.Leads() {
				leader = m
			}
		}
		return leader != nil
	})
	return leader
}

// makeLeader transfers the leadership to a node. It repeats the transfer, because Raft gives up
// on one after an election timeout.
func makeLeader(ctx context.Context, t *testing.T, c *client.Client, m *member) {
	t.Helper()
	poll.NoError(t, m.id+" to lead", func() error {
		if m.daemon.node.Coordinator.Leads() {
			return nil
		}
		return errors.Join(errors.New("another node leads"), c.TransferLeadership(ctx, m.id))
	})
}

// another returns a member other than the named one.
func another(members []*member, id string) *member {
	return members[slices.IndexFunc(members, func(m *member) bool { return m.id != id })]
}

// awaitReplicated waits until every node has applied what any node has applied now. Followers
// answer reads from their own state.
func awaitReplicated(t *testing.T, members []*member) {
	t.Helper()
	var index uint64
	for _, m := range members {
		index = max(index, m.daemon.node.Machine.AppliedIndex())
	}
	for _, m := range members {
		poll.Until(t, m.id+" to catch up", func() bool { return m.daemon.node.Machine.AppliedIndex() >= index })
	}
}

// TestOpenLeavesNothingBehind opens nodes that cannot start, at each stage.
func TestOpenLeavesNothingBehind(t *testing.T) {
	options := Options{Logger: hclog.NewNullLogger(), Exit: func(err error) { panic(err) }}
	valid := func(t *testing.T) config.Server {
		addresses := freeAddresses(t, 3)
		cfg := config.Default()
		cfg.NodeID, cfg.DataDir = "n1", filepath.Join(t.TempDir(), "n1")
		cfg.Peers = config.Peers{{ID: "n1", Addr: addresses[0]}}
		cfg.RaftAddr, cfg.GRPCAddr, cfg.HTTPAddr = addresses[0], addresses[1], addresses[2]
		return cfg
	}
	occupied, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer occupied.Close()
	taken := occupied.Addr().String()

	for name, spoil := range map[string]func(*config.Server){
		"a setting":     func(c *config.Server) { c.LogLevel = "loud" },
		"gRPC's port":   func(c *config.Server) { c.GRPCAddr = taken },
		"HTTP's port":   func(c *config.Server) { c.HTTPAddr = taken },
		"Raft's port":   func(c *config.Server) { c.RaftAddr, c.Peers[0].Addr = taken, taken },
		"the directory": func(c *config.Server) { c.DataDir = "/dev/null/n1" },
	} {
		t.Run(name, func(t *testing.T) {
			cfg := valid(t)
			spoil(&cfg)
			d, err := Open(t.Context(), cfg, options)
			if err == nil {
				d.Abandon()
				t.Fatal("it opened")
			}
			for _, address := range []string{cfg.RaftAddr, cfg.GRPCAddr, cfg.HTTPAddr} {
				if address == taken {
					if !errors.Is(err, ErrPortInUse) {
						t.Errorf("error %v, want that the port is in use", err)
					}
					continue
				}
				l, err := net.Listen("tcp", address)
				if err != nil {
					t.Errorf("%s was not given free: %v", address, err)
					continue
				}
				l.Close()
			}
		})
	}
}
