package daemon

// These tests check a graceful stop. The node fails its health check before it rejects requests,
// picks another successor if its first choice is down, and finishes the transactions in progress if
// no node can take over.

import (
	"context"
	"errors"
	"net/http"
	"path/filepath"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	healthv1 "google.golang.org/grpc/health/grpc_health_v1"

	"github.com/decree-tx/decree/cmd/internal/config"
	"github.com/decree-tx/decree/coordinator"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/participanttest"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/participants/participanttest/tier"
	"github.com/decree-tx/decree/participants/sim"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/client"
)

func TestDrainingNodeServesButFailsHealthChecks(t *testing.T) {
	addresses := freeAddresses(t, 3)
	cfg := config.Default()
	cfg.NodeID, cfg.DataDir, cfg.Peers = "n1", filepath.Join(t.TempDir(), "n1"), config.Peers{{ID: "n1", Addr: addresses[0]}}
	cfg.RaftAddr, cfg.GRPCAddr, cfg.HTTPAddr = addresses[0], addresses[1], addresses[2]
	cfg.StopTimeout, cfg.DrainDelay = time.Hour, time.Hour-time.Second // until the test ends it
	d, err := Open(t.Context(), cfg, Options{
		Drivers: participants.Drivers{"sim": &sim.Driver{}}, Logger: hclog.NewNullLogger(), Exit: func(err error) { panic(err) },
	})
	if err != nil {
		t.Fatal(err)
	}
	served, stopped := make(chan error, 1), make(chan struct{})
	go func() { served <- d.server.Serve(d.listeners.grpc, d.listeners.http) }()
	ctx, cancel := context.WithTimeout(t.Context(), waitTimeout)
	defer cancel()
	submitOnNewConnection(ctx, t, cfg.GRPCAddr, "before")
	poll.Until(t, "the node to be ready", func() bool { return readyCode(t, cfg.HTTPAddr) == http.StatusOK })
	bound, end := context.WithCancel(t.Context())
	go func() {
		defer close(stopped)
		d.stop(bound)
	}()
	awaitUnhealthy(ctx, t, cfg.GRPCAddr)
	poll.Until(t, "the node to be unready", func() bool { return readyCode(t, cfg.HTTPAddr) == http.StatusServiceUnavailable })
	submitOnNewConnection(ctx, t, cfg.GRPCAddr, "while it stops")
	end()
	select {
	case <-stopped:
	case <-ctx.Done():
		t.Fatal("it does not stop")
	}
	if err := <-served; err != nil {
		t.Error(err)
	}
}

// submitOnNewConnection runs a transaction over a connection of its own.
func submitOnNewConnection(ctx context.Context, t *testing.T, endpoint, when string) {
	t.Helper()
	c, err := client.New(client.Config{Endpoints: []string{endpoint}})
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	if _, err := c.PutParticipant(ctx, &decreev1.Participant{Name: "dice", Driver: "sim"}); err != nil {
		t.Fatal(err)
	}
	r, err := c.Submit(ctx, client.Transaction{Branches: []client.Branch{client.JSON("dice", struct{}{})}})
	if err != nil || r.Outcome != client.Committed {
		t.Errorf("%s: %s, %v", when, r.Outcome, err)
	}
}

// awaitUnhealthy waits until the node's health check fails.
func awaitUnhealthy(ctx context.Context, t *testing.T, endpoint string) {
	t.Helper()
	conn, err := grpc.NewClient(endpoint, grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	health, err := healthv1.NewHealthClient(conn).Watch(ctx, &healthv1.HealthCheckRequest{})
	if err != nil {
		t.Fatal(err)
	}
	for {
		switch answer, err := health.Recv(); {
		case err != nil:
			t.Fatal(err)
		case answer.GetStatus() == healthv1.HealthCheckResponse_NOT_SERVING:
			return
		}
	}
}

func readyCode(t *testing.T, address string) int {
	t.Helper()
	answer, err := http.Get("http://" + address + "/readyz")
	if err != nil {
		t.Fatal(err)
	}
	answer.Body.Close()
	return answer.StatusCode
}

// Raft transfers leadership to the node with the most complete log. In an idle cluster, that may be
// a node that has just stopped.
func TestStoppingLeaderSkipsANodeThatIsDown(t *testing.T) {
	tier.From(t, tier.CI)
	members, c := startCluster(t)
	ctx, cancel := context.WithTimeout(t.Context(), waitTimeout)
	defer cancel()
	leader := awaitLeader(t, members, nil)
	// A handover gives up after a few election timeouts, which a busy machine can exceed. One
	// that only ever tries the stopped node fails every time.
	handOver := func() error {
		leads, err := leader.daemon.handOver(ctx)
		if leads {
			return errors.Join(errors.New("the node still leads"), err)
		}
		return err
	}
	poll.NoError(t, "the first handover", handOver)
	choice := awaitLeader(t, members, leader)
	makeLeader(ctx, t, c, leader)
	if err := choice.end(t); err != nil {
		t.Fatal(err)
	}
	poll.NoError(t, "a handover while "+choice.id+" is down", handOver)
}

// TestClusterShutdownFinishesTransactions aborts what would take too long, whichever node leads.
func TestClusterShutdownFinishesTransactions(t *testing.T) {
	tier.From(t, tier.CI)
	members, c := startCluster(t)
	ctx, cancel := context.WithTimeout(t.Context(), waitTimeout)
	defer cancel()
	if _, err := c.PutParticipant(ctx, &decreev1.Participant{Name: "slow", Driver: "sim"}); err != nil {
		t.Fatal(err)
	}
	txid, err := client.NewTxID()
	if err != nil {
		t.Fatal(err)
	}
	told := make(chan error, 1)
	go func() {
		r, err := c.Submit(ctx, client.Transaction{TxID: txid, Timeout: time.Hour, Branches: []client.Branch{
			client.JSON("slow", map[string]string{"delay": "1m"}),
		}})
		if err == nil {
			err = r.Err()
		}
		told <- err
	}()
	awaitStaged(ctx, t, c, txid)
	var all []*Daemon
	for _, m := range members {
		all = append(all, m.daemon)
	}
	if err := Finish(ctx, all, (*coordinator.Coordinator).Finish); err != nil {
		t.Error(err)
	}
	for _, d := range all {
		if n := d.node.Machine.OpenAt("slow"); n > 0 && d.node.Coordinator.Leads() {
			t.Errorf("it leaves %d transactions open", n)
		}
	}
	if err := <-told; !errors.Is(err, client.ErrAborted) {
		t.Errorf("the client got %v", err)
	}
}

func TestLastNodeFinishesItsWork(t *testing.T) {
	tier.From(t, tier.CI)
	addresses := freeAddresses(t, 3)
	cfg := config.Default()
	cfg.NodeID, cfg.DataDir, cfg.Peers = "n1", filepath.Join(t.TempDir(), "n1"), config.Peers{{ID: "n1", Addr: addresses[0]}}
	cfg.RaftAddr, cfg.GRPCAddr, cfg.HTTPAddr = addresses[0], addresses[1], addresses[2]
	cfg.StopTimeout = waitTimeout
	fakes := participanttest.Fakes{"a": participanttest.NewFake(), "b": participanttest.NewFake()}
	fakes["b"].Script(participanttest.Prepare, participanttest.AnyTx, participanttest.Answer{Delay: time.Hour})
	d, err := Open(t.Context(), cfg, Options{
		Drivers: participants.Drivers{"fake": fakes}, Logger: hclog.NewNullLogger(), Exit: func(err error) { panic(err) },
	})
	if err != nil {
		t.Fatal(err)
	}
	running, stop := context.WithCancel(t.Context())
	ended := make(chan error, 1)
	go func() { ended <- d.Run(running) }()
	ctx, cancel := context.WithTimeout(t.Context(), waitTimeout)
	defer cancel()
	c, err := client.New(client.Config{Endpoints: []string{cfg.GRPCAddr}})
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	for name := range fakes {
		if _, err := c.PutParticipant(ctx, &decreev1.Participant{Name: name, Driver: "fake"}); err != nil {
			t.Fatal(err)
		}
	}
	told := make(chan error, 1)
	go func() {
		r, err := c.Submit(ctx, client.Transaction{Timeout: time.Hour, Branches: []client.Branch{client.JSON("a", 1), client.JSON("b", 1)}})
		if err == nil {
			err = r.Err()
		}
		told <- err
	}()
	if err := fakes["a"].Await(ctx, participanttest.Prepare, participanttest.AnyTx, 1); err != nil {
		t.Fatal(err)
	}
	stop()
	if err := <-ended; err != nil {
		t.Error(err)
	}
	if err := <-told; !errors.Is(err, client.ErrAborted) {
		t.Errorf("the client got %v", err)
	}
	for name, f := range fakes {
		if n := f.Held(); n > 0 {
			t.Errorf("%s is left with %d prepared branches", name, n)
		}
		f.Verify(t)
		f.Close()
	}
}
