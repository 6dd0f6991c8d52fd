package banktest

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/structpb"

	"github.com/decree-tx/decree/cmd/internal/harness/bank"
	"github.com/decree-tx/decree/cmd/internal/localcluster"
	"github.com/decree-tx/decree/participants/participanttest/databases"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/participants/participanttest/tier"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/client"
)

// TestConsistentReadsNeverShowAWrongTotal sums three databases while money moves between them and
// leaders are killed and paused. Ordinary transactions that run the same queries show that the load
// is able to produce a wrong total.
func TestConsistentReadsNeverShowAWrongTotal(t *testing.T) {
	tier.From(t, tier.CI)
	reads, faults := tier.Size(300, 300, 2000, 10_000), tier.Size(2, 2, 6, 30)
	r := &readers{testBank: startSQLBank(t, 200), direct: map[*localcluster.Node]*client.Client{}}
	for _, n := range r.Cluster.Nodes {
		c, err := r.Cluster.DialNode(n)
		r.must(err)
		r.Cluster.OnClose(c.Close)
		r.direct[n] = c
	}
	start := time.Now()
	traffic := bank.Traffic{Seed: 1, Workers: 8, Pace: 10 * time.Millisecond}
	r.must(r.RunDuring(t.Context(), traffic, r.count, func(ctx context.Context) error {
		defer r.start(ctx)()
		for n := range faults {
			r.awaitReads(reads / (faults + 1))
			if n%2 == 0 {
				r.killLeader()
			} else {
				r.pauseLeader(ctx)
			}
			t.Logf("finished fault %d after %s", n+1, time.Since(start).Round(time.Millisecond))
		}
		r.awaitReads(reads - faults*(reads/(faults+1)))
		if tier.Current() >= tier.Verify { // A wrong total needs a race, which a short run must not depend on.
			poll.Until(t, "an ordinary read to show a wrong total", func() bool { return r.ordinaryWrong.Load() > 0 || t.Failed() })
		}
		return nil
	}))
	r.Resolve(t.Context())
	r.awaitSettled()
	wrong := r.audit()
	t.Logf("%d transfers, %d leaders killed and %d paused; a wrong total in %d of %d consistent reads and in %d of %d ordinary reads",
		len(r.Ledger.Entries()), faults/2, faults/2, wrong, len(r.seen), r.ordinaryWrong.Load(), r.ordinary.Load())
}

// startSQLBank starts a bank on two PostgreSQL servers and one MariaDB or MySQL server.
func startSQLBank(t testing.TB, accounts int) *testBank {
	names := []string{ledgerA, ledgerB, cards}
	var servers []*databases.Server
	for _, engine := range []databases.Engine{databases.Postgres, databases.Postgres, databases.MySQLOrMariaDB()} {
		servers = append(servers, databases.ForTest(t, engine, databases.Options{}))
	}
	b := startTestBank(t, accounts)
	var stores []bank.AccountStore
	for i, server := range servers {
		store, err := bank.OpenSQL(t.Context(), b.Cluster, names[i], server, "")
		b.must(err)
		stores = append(stores, rawSQLStore{store})
	}
	b.open(stores...)
	return b
}

// rawSQLStore also accepts SQL that is not in its catalogue.
type rawSQLStore struct{ bank.AccountStore }

func (o rawSQLStore) Registration() *decreev1.Participant {
	p := o.AccountStore.Registration()
	p.Config.Fields["raw_sql"] = structpb.NewBoolValue(true)
	return p
}

// sums holds the sum of the balances in each store.
type sums map[string]int64

func (s sums) total() (total int64) {
	for _, sum := range s {
		total += sum
	}
	return total
}

// sumBranches returns a branch for each store that sums its balances.
func sumBranches(b *bank.Bank) (branches []client.Branch) {
	for _, o := range b.Stores {
		branches = append(branches, client.JSON(o.Name(), map[string]string{"sql": "SELECT sum(balance) AS total FROM account", "returns": "sum"}))
	}
	return branches
}

// decodeSums decodes the results of sumBranches.
func decodeSums(b *bank.Bank, results client.Results) (sums, error) {
	all := sums{}
	for _, o := range b.Stores {
		var result struct {
			Sum [1]struct {
				Total int64 `json:"total,string"`
			} `json:"sum"`
		}
		if err := results.JSON(o.Name(), &result); err != nil {
			return nil, err
		}
		all[o.Name()] = result.Sum[0].Total
	}
	return all, nil
}

// observation is what one consistent read returned.
type observation struct {
	position uint64
	sums     sums
}

// readSums makes one consistent read. The SDK retries it through failovers.
func readSums(ctx context.Context, b *bank.Bank, c *client.Client) (observation, error) {
	ctx, cancel := context.WithTimeout(ctx, poll.Timeout)
	defer cancel()
	result, err := c.Read(ctx, client.Read{Branches: sumBranches(b)})
	if err != nil {
		return observation{}, fmt.Errorf("consistent read: %w", err)
	}
	all, err := decodeSums(b, result.Results)
	return observation{result.Position, all}, err
}

// readers read a bank in both ways and keep what they saw.
type readers struct {
	*testBank
	direct map[*localcluster.Node]*client.Client // each knows only its node; set before start

	ordinary, ordinaryWrong atomic.Int64

	mu     sync.Mutex
	seen   []observation // guarded by mu
	newest uint64        // the highest position in seen; guarded by mu
}

// start runs one ordinary reader, and consistent readers that follow the leader or stay with one
// node, so that every fault hits reads in progress. The returned function ends them and waits.
func (r *readers) start(ctx context.Context) (stop func()) {
	const readersPerClient = 2
	ctx, cancel := context.WithCancel(ctx)
	var running sync.WaitGroup
	repeat := func(read func() error) {
		running.Go(func() {
			for !r.t.Failed() && ctx.Err() == nil {
				if err := read(); err != nil && ctx.Err() == nil {
					r.t.Error(err)
				}
			}
		})
	}
	pace := time.Tick(100 * time.Millisecond) // An ordinary read costs more than a transfer.
	repeat(func() error {
		<-pace
		return r.readOrdinarily(ctx)
	})
	for _, c := range append(slices.Collect(maps.Values(r.direct)), r.Cluster.Client) {
		for range readersPerClient {
			repeat(func() error { return r.readConsistently(ctx, c) })
		}
	}
	return func() {
		cancel()
		running.Wait()
	}
}

// readConsistently records one read, and checks that it is no older than any that finished before it.
func (r *readers) readConsistently(ctx context.Context, c *client.Client) error {
	r.mu.Lock()
	floor := r.newest
	r.mu.Unlock()
	got, err := readSums(ctx, r.Bank, c)
	if err != nil {
		return err
	}
	if got.position < floor {
		return fmt.Errorf("a read returned position %d after another had returned %d", got.position, floor)
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.seen, r.newest = append(r.seen, got), max(r.newest, got.position)
	return nil
}

// readOrdinarily runs the same queries in a transaction, which a failover may abort.
func (r *readers) readOrdinarily(ctx context.Context) error {
	// The transaction is not canceled, so that it cannot reach the log while the nodes are audited.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), poll.Timeout)
	defer cancel()
	result, err := r.Cluster.Client.Submit(ctx, client.Transaction{Branches: sumBranches(r.Bank)})
	if err != nil || result.Outcome != client.Committed {
		return err
	}
	all, err := decodeSums(r.Bank, result.Results)
	if err != nil {
		return err
	}
	r.ordinary.Add(1)
	if all.total() != r.Total() {
		r.ordinaryWrong.Add(1)
	}
	return nil
}

// awaitReads waits for n more consistent reads, and ends the test if a reader has failed.
func (r *readers) awaitReads(n int) {
	r.t.Helper()
	count := func() int {
		r.mu.Lock()
		defer r.mu.Unlock()
		return len(r.seen)
	}
	goal := count() + n
	poll.Until(r.t, "consistent reads", func() bool { return count() >= goal || r.t.Failed() })
	if r.t.Failed() {
		r.t.FailNow()
	}
}

// killLeader kills the leader, and restarts it once its successor has committed transfers.
func (r *readers) killLeader() {
	leader, epoch := r.awaitLeader(0, nil)
	r.must(leader.Kill())
	r.awaitLeader(epoch, leader)
	r.awaitCommits()
	r.must(leader.Start())
	r.must(r.readConsistently(r.t.Context(), r.direct[leader]))
}

// pauseLeader stops the leader until its successor has committed transfers and served a read. When
// the old leader resumes, it has reads in progress and new ones waiting, and believes that it leads.
func (r *readers) pauseLeader(ctx context.Context) {
	const waitingReads = 4
	leader, epoch := r.awaitLeader(0, nil)
	r.must(leader.Pause())
	successor, _ := r.awaitLeader(epoch, leader)
	r.awaitCommits()
	r.must(r.readConsistently(ctx, r.direct[successor]))
	answers := make(chan error, waitingReads)
	for range waitingReads {
		go func() { answers <- r.readConsistently(ctx, r.direct[leader]) }()
	}
	r.awaitCommits() // Meanwhile, the requests reach the paused node's socket.
	r.must(leader.Resume())
	for range waitingReads {
		r.must(<-answers)
	}
}

// audit requires each read to show exactly the transfers whose commit decision is at or before its
// position. It returns the number of reads with a wrong total.
func (r *readers) audit() (wrongTotals int) {
	evidence, err := r.Collect(r.t.Context())
	r.must(err)
	decidedAt := func(e bank.Entry) uint64 { return evidence.Nodes[0].Transactions[e.TxID].GetDecided().GetIndex() }
	commits := slices.DeleteFunc(evidence.Entries, func(e bank.Entry) bool { return !e.Committed() })
	slices.SortFunc(commits, func(a, b bank.Entry) int { return cmp.Compare(decidedAt(a), decidedAt(b)) })
	slices.SortFunc(r.seen, func(a, b observation) int { return cmp.Compare(a.position, b.position) })
	want := sums{}
	var found bank.Findings
	for _, got := range r.seen {
		for ; len(commits) > 0 && decidedAt(commits[0]) <= got.position; commits = commits[1:] {
			for _, m := range commits[0].Moves {
				want[m.Account.Bank] += m.Amount
			}
		}
		if got.sums.total() != r.Total() {
			wrongTotals++
		}
		if !maps.Equal(got.sums, want) {
			found.Note("the read at position %d returned %v, want %v", got.position, got.sums, want)
		}
	}
	if found.Count > 0 || wrongTotals > 0 {
		r.t.Errorf("%d reads disagree with the log, and %d have a wrong total: %q", found.Count, wrongTotals, found.Texts)
	}
	return wrongTotals
}
