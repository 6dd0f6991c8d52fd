//go:build !race

package node

// These tests count what a transaction costs, in units that do not depend on the machine. The drivers' tests count SQL
// statements. To raise a budget, say why in the commit. The race detector changes what the code allocates.

import (
	"context"
	"runtime"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/decree-tx/decree/coordinator"
	"github.com/decree-tx/decree/fsm"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/participanttest/stub"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

const (
	// roundTrip is the time of a call to a countingDatabase, and of one to a follower.
	roundTrip = 2 * time.Millisecond
	blockTime = 30 * time.Millisecond
)

// budget has the limits for one transaction of a load. Syncs and allocations are those of all three nodes.
type budget struct {
	name             string
	clients          int
	hot, block       bool
	padding          int // the bytes that are added to each payload
	entries, syncs   float64
	logBytes         float64 // of the entries' data; 0 if it is not counted
	calls            float64 // to both participants
	serialRoundTrips float64 // from the request to the end of the delivery; 0 if transactions wait for each other
	allocations      float64
}

var budgets = []budget{
	{name: "Transfer", clients: 1, entries: 1, syncs: 6, calls: 4, serialRoundTrips: 3, allocations: 590},
	{name: "64Clients", clients: 64, entries: 0.08, syncs: 0.5, calls: 4, allocations: 305},
	{name: "HotRow", clients: 16, hot: true, entries: 1, syncs: 6, calls: 4, allocations: 590},
	{name: "LargePayloads", clients: 1, padding: 30_000, entries: 1, syncs: 6, logBytes: 200, calls: 4, serialRoundTrips: 3, allocations: 590},
	{name: "Block", clients: 1, block: true, entries: 1, syncs: 6, calls: 4, serialRoundTrips: 3, allocations: 700},
}

// countedTransactions is enough that background work adds less than the margin.
const countedTransactions, margin = 640, 1.03

func TestCostOfATransaction(t *testing.T) {
	tier.From(t, tier.CI)
	for _, b := range budgets {
		t.Run(b.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				l := startCountedLoad(t, b, true)
				var before, after runtime.MemStats
				log, calls := l.leader.Machine.Stats(), l.db.calls.Load()
				runtime.ReadMemStats(&before)
				waited := l.run(countedTransactions)
				runtime.ReadMemStats(&after)
				b.check(t, "log entries", float64(l.leader.Machine.Stats().Entries-log.Entries), b.entries)
				if b.logBytes > 0 {
					b.check(t, "bytes in the log", float64(l.leader.Machine.Stats().Bytes-log.Bytes), b.logBytes)
				}
				b.check(t, "calls to participants", float64(l.db.calls.Load()-calls), b.calls)
				b.check(t, "allocations", float64(after.Mallocs-before.Mallocs), b.allocations)
				if b.serialRoundTrips > 0 {
					b.check(t, "serial round trips", float64(waited)/float64(roundTrip), b.serialRoundTrips)
				}
				if most := l.db.mostOnHotRow.Load(); most > 1 {
					t.Errorf("%d prepares of the hot row were in flight at one database, want 1", most)
				}
			})
		})
	}
}

func (b budget) check(t *testing.T, what string, total, limit float64) {
	t.Helper()
	got := total / countedTransactions
	if t.Logf("%.2f %s", got, what); got > limit*margin {
		t.Errorf("%s: a transaction takes %.2f %s, and the budget is %g", b.name, got, what, limit)
	}
}

// countedLoad is a budget's clients and their cluster, which has been warmed up.
type countedLoad struct {
	budget
	t        *testing.T
	leader   *Node
	db       *countingDriver
	template string
	rows     atomic.Int64
}

func startCountedLoad(t *testing.T, b budget, inMemory bool) *countedLoad {
	l := &countedLoad{budget: b, t: t, db: &countingDriver{}}
	x := newTestCluster(t, func(x *testCluster) {
		x.fakes, x.extraDriver, x.inMemory = nil, l.db, inMemory
		x.adjust = func(_ string, c *Config) { c.Coordinator = coordinator.Config{} }
	})
	l.leader = x.leader(nil)
	for _, name := range []string{"a", "b"} {
		if _, err := l.leader.PutParticipant(x.ctx(), fsm.Operator{}, participants.Registration{Name: name, Driver: "probed", Config: []byte("{}")}); err != nil {
			t.Fatal(err)
		}
	}
	time.Sleep(10 * time.Second) // The cluster reaches its newest level, and the first orphan scan passes.
	template, err := l.leader.Coordinator.Template([]string{"a", "b"}, participants.BranchOptions{})
	if l.template = template.ID; err != nil || l.template == "" {
		t.Fatalf("no template: %v", err)
	}
	l.run(128)
	l.db.mostOnHotRow.Store(0) // The first transaction opens the drivers.
	return l
}

// run commits n transactions, and returns the total time for which their clients have waited for decree.
func (l *countedLoad) run(n int) time.Duration {
	var clients sync.WaitGroup
	var waited atomic.Int64
	for range l.clients {
		clients.Go(func() {
			for range n / l.clients {
				began := time.Now()
				if r, err := l.transact(context.Background()); err != nil || r.Decision() != txn.Commit || !r.Delivered {
					l.t.Errorf("got %+v, %v", r, err)
				}
				if waited.Add(int64(time.Since(began))); l.block {
					waited.Add(-int64(blockTime))
				}
			}
		})
	}
	clients.Wait()
	return time.Duration(waited.Load())
}

func (l *countedLoad) transact(ctx context.Context) (coordinator.Result, error) {
	c, id := l.leader.Coordinator, newID()
	if l.block {
		if err := c.Start(ctx, coordinator.Opening{ID: id, Secret: "0123456789abcdef", External: []string{"a", "b"}, StartedFrom: l.template}); err != nil {
			return coordinator.Result{}, err
		}
		time.Sleep(blockTime)
		return c.Commit(ctx, id, []txn.BranchVote{{Branch: 1, Vote: txn.VoteCommit}, {Branch: 2, Vote: txn.VoteCommit}}, coordinator.WaitDelivery)
	}
	row := []byte(hotRow)
	if !l.hot {
		row = strconv.AppendInt(nil, l.rows.Add(1), 10)
		row = append(row, make([]byte, l.padding)...)
	}
	return c.Submit(ctx, coordinator.Submission{ID: id, Wait: coordinator.WaitDelivery, Branches: []txn.Branch{txn.NewBranch("a", row), txn.NewBranch("b", row)}})
}

const hotRow = "hot"

// countingDriver opens databases whose payload is the name of a row.
type countingDriver struct {
	stub.Yes
	calls, mostOnHotRow atomic.Int64
}

func (d *countingDriver) Open(context.Context, participants.Registration, hclog.Logger) (participants.Participant, error) {
	return &countingDatabase{driver: d, rowLock: make(chan struct{}, 1)}, nil
}

func (*countingDriver) BranchTemplate(participants.Registration, string, int, participants.BranchOptions) (participants.BranchTemplate, error) {
	return participants.BranchTemplate{BranchSQL: participants.BranchSQL{Dialect: "postgres"}}, nil
}

type countingDatabase struct {
	stub.Yes
	driver   *countingDriver
	onHotRow atomic.Int64
	rowLock  chan struct{} // full while the hot row is locked
	holder   atomic.Value  // the txid that has locked it last
}

func (*countingDatabase) FirstRow(payload []byte) participants.Row {
	return participants.Row{Key: string(payload), MaxWait: time.Second}
}

func (d *countingDatabase) call() {
	d.driver.calls.Add(1)
	time.Sleep(roundTrip)
}

func (d *countingDatabase) Prepare(_ context.Context, b participants.Branch) (participants.Vote, error) {
	if string(b.Payload) == hotRow {
		if n := d.onHotRow.Add(1); n > d.driver.mostOnHotRow.Load() {
			d.driver.mostOnHotRow.Store(n)
		}
		defer d.onHotRow.Add(-1)
		d.rowLock <- struct{}{}
		d.holder.Store(b.TxID)
	}
	d.call()
	return participants.Yes(), nil
}

func (d *countingDatabase) ConfirmPrepared(context.Context, participants.Branch) (participants.Vote, error) {
	d.call()
	return participants.Yes(), nil
}

func (d *countingDatabase) Commit(_ context.Context, b participants.Branch) error {
	if d.call(); d.holder.Load() == b.TxID {
		<-d.rowLock
	}
	return nil
}
