package serializable

import (
	"context"
	"flag"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/decree-tx/decree/cmd/internal/harness/testcluster"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/participants/participanttest/testseed"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

var seed = flag.Uint64("serial.seed", testseed.Get(), "the seed of the transactions and faults")

const clients = 8

// size returns how many transactions must commit, and the number of faults among them.
func size() (commits, faults int) {
	return tier.Size(800, 800, 3000, 20_000), tier.Size(3, 3, 6, 30)
}

func TestSerializableParticipantsHaveNoCycles(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	history, g := runWithFaults(t, true)
	cycles := g.cycles()
	if len(cycles) == 0 {
		cycles = g.withRealTime(history).cycles()
	}
	if len(cycles) == 0 {
		return
	}
	for _, id := range cycles[0] {
		if id < len(history) {
			t.Logf("transaction %d: %+v", id, history[id])
		}
	}
	t.Errorf("%d groups of transactions have no serial order; the first is above", len(cycles))
}

// This shows that the workload produces the anomalies that the setting prevents.
func TestSerializableIsolationAloneHasCycles(t *testing.T) {
	tier.From(t, tier.Verify)
	t.Parallel()
	_, g := runWithFaults(t, false)
	onCycles := 0
	for _, component := range g.cycles() {
		onCycles += len(component)
	}
	if t.Logf("%d committed transactions are on a cycle", onCycles); onCycles == 0 {
		t.Error("want some")
	}
}

// runWithFaults runs the workload, and returns its history and dependencies once every branch has ended.
func runWithFaults(t *testing.T, serializable bool) ([]transaction, graph) {
	t.Logf("-serial.seed=%d", *seed)
	w := newWorld(t, 3)
	load := &workload{client: w.Client, databases: w.addDatabases(listTable, listCatalogue, serializable), history: make([]transaction, 1)}
	var running sync.WaitGroup
	var stop atomic.Bool
	ctx, cancel := context.WithCancel(t.Context())
	defer func() { stop.Store(true); cancel(); running.Wait() }()
	for i := range uint64(clients) {
		running.Go(func() {
			for random := rand.New(rand.NewPCG(*seed, i)); !stop.Load(); {
				if err := load.attempt(ctx, random); err != nil && ctx.Err() == nil {
					t.Error(err)
					return
				}
			}
		})
	}
	commits, faults := size()
	for i, random := 0, rand.New(rand.NewPCG(*seed, clients)); i <= faults; i++ {
		for goal := int64(commits * (i + 1) / (faults + 1)); load.commits.Load() < goal; {
			load.awaitCommits(t, 10)
		}
		if i < faults {
			w.inject(i, random, load)
		}
	}
	stop.Store(true)
	running.Wait()
	w.awaitNoPrepared(load.databases)

	lists, err := load.lists(ctx)
	must(t, err)
	g, err := dependencies(load.history, lists)
	must(t, err)
	t.Logf("%d of %d transactions committed, through %d faults", load.commits.Load(), len(load.history)-1, faults)
	return load.history, g
}

func (w *workload) awaitCommits(t testing.TB, n int64) {
	t.Helper()
	goal := w.commits.Load() + n
	poll.Until(t, "more commits", func() bool { return w.commits.Load() >= goal })
}

// inject kills the leader, pauses it until another has taken over, or crashes a database, in turn.
func (w *world) inject(n int, random *rand.Rand, load *workload) {
	ctx, cancel := context.WithTimeout(w.t.Context(), poll.Timeout)
	defer cancel()
	leader, epoch := testcluster.NextLeader(w.t, w.Cluster, 0, nil)
	fail, repair := leader.Kill, leader.Start
	switch n % 3 {
	case 1:
		fail, repair = leader.Pause, leader.Resume
	case 2:
		server := w.servers[random.IntN(len(w.servers))]
		must(w.t, server.Kill())
		must(w.t, server.Restart(ctx))
		return
	}
	must(w.t, fail())
	testcluster.NextLeader(w.t, w.Cluster, epoch, leader)
	must(w.t, repair())
	load.awaitCommits(w.t, clients)
}

// awaitNoPrepared also shows that validation leaves nothing prepared behind.
func (w *world) awaitNoPrepared(all []database) {
	for _, db := range all {
		poll.NoError(w.t, "the end of all branches in "+db.name, func() error {
			var n int
			if err := db.pool.QueryRowContext(w.t.Context(), `SELECT count(*) FROM pg_prepared_xacts`).Scan(&n); err != nil || n == 0 {
				return err
			}
			return fmt.Errorf("%d are prepared", n)
		})
	}
}
