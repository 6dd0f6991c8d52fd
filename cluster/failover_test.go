package cluster_test

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"syscall"
	"testing"
	"time"

	"github.com/decree-tx/decree/cluster"
	"github.com/decree-tx/decree/participants/loopback/ports"
	"github.com/decree-tx/decree/participants/participanttest/poll"
)

// BenchmarkFailover measures the time from a leader's death until the next leader's work starts, with three
// nodes on TCP and real disks. The leader closes without transferring leadership, so to its peers it looks
// like a killed process.
func BenchmarkFailover(b *testing.B) {
	dir := b.TempDir()
	var peers []cluster.Peer
	for i := range 3 {
		address := ports.ForTest(b)
		peers = append(peers, cluster.Peer{ID: fmt.Sprintf("n%d", i+1), RaftAddress: address})
	}
	leads := make(chan string, 10)
	nodes := make(map[string]*cluster.Node)
	start := func(p cluster.Peer) (*cluster.Node, error) {
		n, err := cluster.Open(b.Context(), cluster.Config{
			ID: p.ID, Bind: p.RaftAddress, Dir: filepath.Join(dir, p.ID), Peers: peers, FSM: &journal{},
			Exit: func(err error) { b.Errorf("exit: %v", err) },
		})
		if err != nil {
			return nil, err
		}
		n.Lead(func(ctx context.Context, _ uint64) {
			leads <- p.ID
			<-ctx.Done()
		})
		return n, nil
	}
	type opened struct {
		id   string
		node *cluster.Node
		err  error
	}
	ready := make(chan opened)
	for _, p := range peers {
		go func() {
			n, err := start(p)
			ready <- opened{p.ID, n, err}
		}()
	}
	for range peers {
		o := <-ready
		if o.err != nil {
			b.Fatal(o.err)
		}
		nodes[o.id] = o.node
	}
	dead, kill := context.WithCancel(context.Background())
	kill()
	defer func() {
		for _, n := range nodes {
			n.Close(dead)
		}
	}()

	var took []time.Duration
	leader := <-leads
	for b.Loop() {
		if _, _, err := nodes[leader].Apply([]byte("a")).Wait(b.Context()); err != nil {
			b.Fatal(err)
		}
		began := time.Now()
		go nodes[leader].Close(dead)
		next := <-leads
		took = append(took, time.Since(began))
		nodes[leader].Close(dead)
		i := slices.IndexFunc(peers, func(p cluster.Peer) bool { return p.ID == leader })
		var n *cluster.Node
		var err error
		poll.Until(b, leader+" has its port back", func() bool { // an outgoing connection may hold the port briefly
			n, err = start(peers[i])
			return !errors.Is(err, syscall.EADDRINUSE)
		})
		if err != nil {
			b.Fatal(err)
		}
		nodes[leader], leader = n, next
	}
	slices.Sort(took)
	b.ReportMetric(float64(took[len(took)/2].Milliseconds()), "p50-ms")
	b.ReportMetric(float64(took[len(took)-1].Milliseconds()), "max-ms")
}
