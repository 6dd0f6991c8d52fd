package prepare_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	"github.com/decree-tx/decree/cluster/clustertest"
	"github.com/decree-tx/decree/coordinator"
	"github.com/decree-tx/decree/coordinator/node"
	"github.com/decree-tx/decree/fsm"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/participanttest/databases"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/participants/postgres"
)

const (
	replayedLoads = 10
	// modelRuns evens out chance, by which two runs of an overloaded model can differ by more than the tolerance.
	modelRuns = 100
	// tolerance is how far the requests that PostgreSQL serves may differ from the model's mean.
	tolerance = 0.25

	// Row 0 is the shared one. A statement spends its time after it has locked its row.
	schema = `CREATE TABLE account (id int PRIMARY KEY, seconds float); INSERT INTO account SELECT generate_series(0, 9999);
CREATE FUNCTION work() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN PERFORM pg_sleep(NEW.seconds); RETURN NULL; END';
CREATE TRIGGER work AFTER UPDATE ON account FOR EACH ROW WHEN (NEW.seconds > 0) EXECUTE FUNCTION work()`
)

// replayable excludes faults of the disk, and loads so fast that the CPU would limit them, which the model lacks.
func (l load) replayable() bool {
	return l.disturbance != stalled && l.disturbance != slowDisk && l.sync >= 5*ms &&
		float64(simulate(l, allOn).total().served) < 150*l.length.Seconds()
}

// modelServes returns the mean number of requests that the model serves, with different random numbers in each run,
// and the sorted numbers.
func modelServes(l load) (mean float64, runs []float64) {
	for range modelRuns {
		served := float64(simulate(l, allOn).total().served)
		mean, runs = mean+served/modelRuns, append(runs, served)
		l.seed++
	}
	slices.Sort(runs)
	return mean, runs
}

// BenchmarkReplay runs the first loads that are replayable on a node and real servers, and compares them with the model.
func BenchmarkReplay(b *testing.B) {
	for seed, n := uint64(0), 0; n < replayedLoads; seed++ {
		l := generate(seed)
		l.rowHints = true // The driver names the row of every statement here.
		if !l.replayable() {
			continue
		}
		n++
		b.Run(fmt.Sprint(seed), func(b *testing.B) {
			mean, runs := modelServes(l)
			got := startReplay(b, l).run()
			served := float64(got.total().served)
			// Some loads end in one of two states, and the rarer one can be far from the mean.
			ratio, usual := served/mean, served >= 0.9*runs[modelRuns/20] && served <= 1.1*runs[modelRuns-1-modelRuns/20]
			b.ReportMetric(ratio, "served/model")
			if b.Logf("%s\nmodel:      %v\nPostgreSQL: %v", l, simulate(l, allOn), got); math.Abs(ratio-1) > tolerance && !usual {
				b.Errorf("PostgreSQL has served %.2f times the model's mean of %.0f requests", ratio, mean)
			}
		})
	}
}

type replay struct {
	load
	b       *testing.B
	node    *node.Node
	servers map[string]*databases.Server
	serial  atomic.Int64
}

func (p *replay) must(err error) {
	if p.b.Helper(); err != nil {
		p.b.Fatal(err)
	}
}

func startReplay(b *testing.B, l load) *replay {
	p := &replay{load: l, b: b, servers: map[string]*databases.Server{}}
	net := clustertest.Prepare(b, clustertest.Options{Nodes: 1, Memory: true, FSM: func(string) raft.FSM { return nil }})
	var err error
	p.node, err = node.Open(b.Context(), node.Config{
		Cluster: net.Config(net.IDs()[0]), Drivers: participants.Drivers{"postgres": postgres.Driver{}}, Logger: hclog.NewNullLogger(),
	})
	p.must(err)
	b.Cleanup(func() { _ = p.node.Close(context.Background()) })
	poll.Until(b, "a leader", p.node.Coordinator.Leads)
	for _, name := range databaseNames {
		p.addDatabase(name)
	}
	// The model starts with open connections.
	var warmUp sync.WaitGroup
	for range 2 * l.connections {
		warmUp.Go(func() { p.submit(&request{tenant: tenant{databases: databaseNames, statement: 100 * ms}}) })
	}
	warmUp.Wait()
	return p
}

func (p *replay) addDatabase(name string) {
	ctx := p.b.Context()
	server := databases.ForTest(p.b, databases.Postgres, databases.Options{Fresh: true, Settings: map[string]string{
		"fsync": "on", "commit_delay": fmt.Sprint(p.sync.Microseconds()), "commit_siblings": "0", "max_prepared_transactions": "500",
	}})
	p.servers[name] = server
	dsn := filepath.Join(p.b.TempDir(), "dsn")
	p.must(errors.Join(server.Create(ctx, name), server.Exec(ctx, name, schema), os.WriteFile(dsn, []byte(server.DSN(name)), 0o600)))
	catalogue := map[string]any{}
	for _, batch := range []bool{false, true} {
		catalogue[fmt.Sprint("batch_", batch)] = map[string]any{
			"sql": "UPDATE account SET seconds = $2 WHERE id = $1", "params": []string{"id", "seconds"}, "expect_rows": 1, "batch": batch,
		}
	}
	config, err := json.Marshal(map[string]any{"dsn": "file:" + dsn, "max_connections": p.connections * 8 / 7, "catalogue": catalogue})
	p.must(err)
	_, err = p.node.PutParticipant(ctx, fsm.Operator{}, participants.Registration{Name: name, Driver: "postgres", Config: config})
	p.must(err)
}

func (p *replay) submit(r *request) (served bool) {
	n := p.serial.Add(1)
	s := coordinator.Submission{Key: fmt.Sprint(n), Timeout: r.timeout, Wait: coordinator.WaitDelivery}
	if !p.anonymous {
		s.Owner = identities[r.from]
	}
	for _, name := range r.databases {
		row := 1 + n%9999
		if r.rejectedAt(name) {
			row = -1
		} else if r.sharesRowAt(name) {
			row = 0
		}
		// pg_sleep rounds up to a millisecond.
		payload := fmt.Appendf(nil, `{"statements":[{"name":"batch_%t","args":[%d,%f]}]}`, r.batch, row, (r.statement - ms/2).Seconds())
		s.Branches = append(s.Branches, txn.NewBranch(name, payload))
	}
	result, err := p.node.Coordinator.Submit(p.b.Context(), s)
	return err == nil && (result.Decision() == txn.Commit || r.overdraw && !result.Transaction.Reason.MayRetry())
}

func (p *replay) run() outcomes {
	var mu sync.Mutex
	var clients sync.WaitGroup
	all, began := make(outcomes, len(p.tenants)), time.Now()
	clients.Go(p.lock)
	for i, t := range p.tenants {
		random := rand.New(rand.NewPCG(p.seed, uint64(2+i)))
		pay := func() bool {
			mu.Lock()
			r := p.newRequest(i, random, time.Since(began))
			mu.Unlock()
			served := p.submit(r)
			mu.Lock()
			defer mu.Unlock()
			all.record(p.load, r, served, time.Since(began))
			return served
		}
		for range t.workers {
			clients.Go(func() {
				for time.Since(began) < p.length {
					if time.Sleep(rand.N(2 * t.thinkTime())); !pay() {
						time.Sleep(time.Second)
					}
				}
			})
		}
		for n := range int(t.rate * p.length.Seconds()) {
			clients.Go(func() {
				time.Sleep(time.Duration(float64(n) / t.rate * float64(time.Second)))
				pay()
			})
		}
	}
	clients.Wait()
	return all
}

func (p *replay) lock() {
	sql, ok := map[disturbance]string{lockedTable: "LOCK account", lockedRow: "SELECT FROM account WHERE id = 0 FOR UPDATE"}[p.disturbance]
	if name := p.tenants[0].hotAt[0]; ok {
		time.Sleep(disturbAt)
		if err := p.servers[name].Exec(p.b.Context(), name, fmt.Sprintf("BEGIN; %s; SELECT pg_sleep(%f); COMMIT", sql, p.lasts.Seconds())); err != nil {
			p.b.Error(err)
		}
	}
}
