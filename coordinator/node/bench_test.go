package node

// These benchmarks measure the nodes alone, from Submit to the last receipt. Participants respond immediately,
// and there is no network to them or to the clients. Run them with
//
//	go test -run '^$' -bench BenchmarkSubmit -benchmem ./coordinator/node

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	"github.com/decree-tx/decree/cluster/clustertest"
	"github.com/decree-tx/decree/coordinator"
	"github.com/decree-tx/decree/fsm"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/participants/participanttest/stub"
)

// BenchmarkSubmit runs two-branch transactions from clients that each wait for the decision. In-memory disks
// expose the CPU cost, which fsyncs hide when real files are used.
func BenchmarkSubmit(b *testing.B) {
	for _, disks := range []string{"memory", "files"} {
		for _, clients := range []int{1, 64, 256, 1024} {
			b.Run(fmt.Sprintf("disks=%s/clients=%d", disks, clients), func(b *testing.B) {
				leader := startBench(b, 3, disks == "memory")
				before := leader.Machine.Stats()
				b.ReportAllocs()
				b.ResetTimer()
				took := submit(b, leader, clients, b.N)
				b.StopTimer()
				awaitDelivered(b, leader)
				after := leader.Machine.Stats()
				b.ReportMetric(float64(after.Entries-before.Entries)/float64(b.N), "entries/tx")
				slices.Sort(took)
				b.ReportMetric(float64(took[len(took)/2].Microseconds()), "p50-us")
				b.ReportMetric(float64(took[len(took)*99/100].Microseconds()), "p99-us")
				b.ReportMetric(float64(b.N)/b.Elapsed().Seconds(), "tx/s")
			})
		}
	}
}

// submit runs n transactions from a number of clients, and returns how long each
// decision took.
func submit(b testing.TB, leader *Node, clients, n int) []time.Duration {
	b.Helper()
	took := make([]time.Duration, n)
	var wg sync.WaitGroup
	for c := range clients {
		wg.Go(func() {
			for i := c; i < n; i += clients {
				start := time.Now()
				id := newID()
				r, err := leader.Coordinator.Submit(context.Background(), coordinator.Submission{
					ID: id, Wait: coordinator.WaitDecision,
					Branches: []txn.Branch{txn.NewBranch("a", payload), txn.NewBranch("b", payload)},
				})
				if err != nil || r.Decision() != txn.Commit {
					b.Errorf("%s: %v, %v", id, r.Transaction, err)
					return
				}
				took[i] = time.Since(start)
			}
		})
	}
	wg.Wait()
	return took
}

var payload = make([]byte, 100)

func startBench(b testing.TB, nodes int, memory bool) *Node {
	b.Helper()
	net := clustertest.Prepare(b, clustertest.Options{
		Nodes: nodes, Memory: memory,
		FSM: func(string) raft.FSM { return nil }, // Open sets the real one
	})
	opened := make(chan *Node, nodes)
	for _, id := range net.IDs() {
		go func() {
			n, err := Open(context.Background(), Config{
				Cluster: net.Config(id),
				Drivers: participants.Drivers{"instant": stub.Yes{}, "unresponsive": unresponsive{}},
				Logger:  hclog.NewNullLogger(),
			})
			if err != nil {
				b.Error(err)
			}
			opened <- n
		}()
	}
	var all []*Node
	for range nodes {
		if n := <-opened; n != nil {
			all = append(all, n)
			b.Cleanup(func() { _ = n.Close(context.Background()) })
		}
	}
	leader := awaitLeader(b, func() []*Node { return all }, nil)
	for _, name := range []string{"a", "b"} {
		r := participants.Registration{Name: name, Driver: "instant", Config: []byte("{}")}
		if _, err := leader.PutParticipant(context.Background(), fsm.Operator{}, r); err != nil {
			b.Fatal(err)
		}
	}
	submit(b, leader, 8, 64) // opens the participants
	awaitDelivered(b, leader)
	return leader
}

func awaitDelivered(b testing.TB, leader *Node) {
	b.Helper()
	poll.Until(b, "all deliveries", func() bool {
		open := false
		leader.Machine.Open(func(*txn.Transaction) bool { open = true; return false })
		return !open
	})
}

// BenchmarkApply is the baseline for BenchmarkSubmit: one caller replicates 300-byte entries through the same
// Raft.
func BenchmarkApply(b *testing.B) {
	for _, disks := range []string{"memory", "files"} {
		b.Run("disks="+disks, func(b *testing.B) {
			net := clustertest.New(b, clustertest.Options{
				Memory: disks == "memory",
				FSM:    func(string) raft.FSM { return noopFSM{} },
			})
			leader := net.WaitLeader()
			var took []time.Duration
			for b.Loop() {
				start := time.Now()
				if _, _, err := leader.Apply(make([]byte, 300)).Wait(context.Background()); err != nil {
					b.Fatal(err)
				}
				took = append(took, time.Since(start))
			}
			slices.Sort(took)
			b.ReportMetric(float64(took[len(took)/2].Microseconds()), "p50-us")
			b.ReportMetric(float64(took[len(took)*99/100].Microseconds()), "p99-us")
		})
	}
}

type noopFSM struct{ raft.FSM }

func (noopFSM) Apply(*raft.Log) any { return nil }
func (noopFSM) ApplyBatch(logs []*raft.Log) []any {
	return make([]any, len(logs))
}

// unresponsive is a participant that never responds to a prepare, whether it is called through Prepare or
// Start.
type unresponsive struct{ stub.Yes }

func (unresponsive) Open(context.Context, participants.Registration, hclog.Logger) (participants.Participant, error) {
	return unresponsive{}, nil
}

func (unresponsive) Prepare(ctx context.Context, _ participants.Branch) (participants.Vote, error) {
	<-ctx.Done()
	return participants.Vote{}, ctx.Err()
}

func (unresponsive) Start(c participants.Call, _ participants.Listener) (participants.Started, bool) {
	return canceled{}, c.Kind == txn.PrepareBranch
}

type canceled struct{}

func (canceled) Cancel() bool { return true }
