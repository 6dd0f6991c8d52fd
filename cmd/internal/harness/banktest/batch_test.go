package banktest

import (
	"context"
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/decree-tx/decree/cmd/internal/harness/faults"
	"github.com/decree-tx/decree/cmd/internal/harness/testcluster"
	"github.com/decree-tx/decree/participants/participanttest/databases"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/participants/participanttest/testseed"
	"github.com/decree-tx/decree/participants/participanttest/tier"
	"github.com/decree-tx/decree/transport/client"
)

var (
	batchSeed      = flag.Uint64("batch.seed", testseed.Get(), "the seed of the batched bank's transfers and faults")
	batchFailovers = flag.Int("batch.failovers", tier.Size(2, 2, 6, 50), "how many leaders of the batched bank fail")
)

const (
	// Every transfer is between the only account of the first database and one of the customers in the second.
	customers    = 8
	batchClients = 16
	// maxAmount is large enough that several percent of the transfers would overdraw an account.
	maxAmount = balance / 6

	// The version of an account counts its committed transfers.
	batchSchema = `CREATE TABLE account (id int PRIMARY KEY, balance bigint NOT NULL, version bigint NOT NULL);
INSERT INTO account SELECT generate_series(0, %d), %d, 0`
	// An overdraft fails a cast, whose error quotes the state that it rejects. With $3, it matches no row instead. A
	// batch notices the two in different ways.
	batchMove = `UPDATE account SET version = version + 1,
balance = CASE WHEN balance + $1 < 0 THEN ('overdraft of ' || balance || ' at version ' || version)::int ELSE balance + $1 END
WHERE id = $2 AND NOT ($3 AND balance + $1 < 0) RETURNING balance::int, version::int`

	// These are the same for MySQL and MariaDB, where a query has to return the row.
	mysqlBatchSchema = `CREATE TABLE account (id int PRIMARY KEY, balance bigint NOT NULL, version bigint NOT NULL);
INSERT INTO account WITH RECURSIVE ids (id) AS (SELECT 0 UNION SELECT id + 1 FROM ids WHERE id < %d) SELECT id, %d, 0 FROM ids`
	mysqlBatchMove = `UPDATE account
SET balance = IF(balance + ? < 0, CAST(CONCAT('overdraft of ', balance, ' at version ', version) AS SIGNED), balance + ?), version = version + 1
WHERE id = ? AND NOT (? AND balance + ? < 0)`
)

var batchLedgers = [2]string{ledgerA, ledgerB}

// batchedBank is a bank whose statements can be batched.
type batchedBank struct {
	*testBank
	servers    [2]*databases.Server
	lastCommit atomic.Pointer[transfer]
	rejections atomic.Int64
}

// TestBatchedBankMatchesItsReplay moves money to and from a hot account while leaders and databases fail. Each
// fault waits until batches commit again, because a queue can suspend batching.
func TestBatchedBankMatchesItsReplay(t *testing.T) {
	tier.From(t, tier.CI)
	t.Run("PostgreSQL", func(t *testing.T) { runBatchedBank(t, databases.Postgres) })
	t.Run("MySQL", func(t *testing.T) { runBatchedBank(t, databases.MySQLOrMariaDB()) })
}

// runBatchedBank keeps the hot account on the given engine, and the customers on PostgreSQL.
func runBatchedBank(t *testing.T, engine databases.Engine) {
	failovers := *batchFailovers
	t.Logf("-batch.seed=%d", *batchSeed)
	random := rand.New(rand.NewPCG(*batchSeed, batchClients))
	b := startBatchedBank(t, engine)
	stop := b.startClients()
	var crashes int
	for n := range failovers {
		if deadline, ok := t.Deadline(); ok && time.Until(deadline) < time.Minute {
			t.Errorf("the test's timeout leaves only time for the audit after %d of %d failovers", n, failovers)
			failovers = n
			break
		}
		began := time.Now()
		b.awaitCommit("a commit", func(*transfer) bool { return true })
		resumed := time.Since(began)
		b.awaitBatch()
		t.Logf("after %d failovers, the first commit took %.1f s and the first batch %.1f s", n, resumed.Seconds(), time.Since(began).Seconds())
		time.Sleep(time.Duration(random.IntN(200)) * time.Millisecond) // This varies the step at which the fault strikes.
		server := b.servers[random.IntN(2)]
		switch n % 4 {
		case 0:
			b.failOver(false)
		case 1: // The new leader starts without one database.
			b.must(server.Kill())
			b.failOver(false)
			b.must(server.Restart(t.Context()))
			crashes++
		case 2:
			b.failOver(true)
		case 3: // The same leader has to recover.
			b.must(server.Kill())
			b.must(server.Restart(t.Context()))
			crashes++
			b.awaitCommit("a commit", func(*transfer) bool { return true })
			b.failOver(false)
		}
	}
	for range batchClients {
		b.awaitBatch()
	}
	poll.Until(t, "some overdrafts", func() bool { return b.rejections.Load() >= 10 })
	transfers := stop()
	t.Logf("%d failovers, %d database crashes", failovers, crashes)
	b.audit(transfers)
}

func startBatchedBank(t *testing.T, hot databases.Engine) *batchedBank {
	b := &batchedBank{testBank: startTestBank(t, 0)}
	for i, accounts := range []int{1, customers} {
		b.servers[i] = databases.ForTest(t, []databases.Engine{hot, databases.Postgres}[i], databases.Options{})
		driver, schema, catalogue := "postgres", batchSchema, map[string]any{
			"move": map[string]any{"sql": batchMove, "params": []any{"amount", "id", "quiet"}, "expect_rows": 1, "returns": "account"},
		}
		if b.servers[i].Engine() != databases.Postgres {
			driver, schema, catalogue = "mysql", mysqlBatchSchema, map[string]any{
				"move": map[string]any{"sql": mysqlBatchMove, "params": []any{"amount", "amount", "id", "quiet", "amount"}, "expect_rows": 1},
				"read": map[string]any{"sql": "SELECT balance, version FROM account WHERE id = ?", "params": []any{"id"}, "returns": "account"},
			}
		}
		name, secret := batchLedgers[i], b.Cluster.Path(batchLedgers[i]+".dsn")
		b.must(b.servers[i].Create(t.Context(), "bank"))
		b.must(b.servers[i].Exec(t.Context(), "bank", fmt.Sprintf(schema, accounts-1, balance)))
		b.must(os.WriteFile(secret, []byte(b.servers[i].DSN("bank")), 0o600))
		registration := testcluster.Registration(t, name, driver, map[string]any{"dsn": "file:" + secret, "catalogue": catalogue})
		_, err := b.Cluster.Admin.PutParticipant(t.Context(), registration)
		b.must(err)
	}
	return b
}

// startClients returns a function that waits for the outcomes of the transfers in progress, and returns all transfers.
func (b *batchedBank) startClients() (stop func() []*transfer) {
	var mu sync.Mutex
	var all []*transfer // guarded by mu
	var stopped atomic.Bool
	var clients sync.WaitGroup
	for c := range uint64(batchClients) {
		clients.Go(func() {
			random := rand.New(rand.NewPCG(*batchSeed, c))
			for n := 0; !stopped.Load() && b.t.Context().Err() == nil; n++ {
				tr, err := b.transfer(random, fmt.Sprintf("transfer-%d-%d", c, n))
				if err != nil {
					if b.t.Context().Err() == nil {
						b.t.Errorf("a transfer got no outcome: %v", err)
					}
					return
				}
				mu.Lock()
				all = append(all, tr)
				mu.Unlock()
			}
		})
	}
	b.t.Cleanup(clients.Wait)
	return func() []*transfer {
		stopped.Store(true)
		clients.Wait()
		return all
	}
}

// transfer submits a random transfer, with the key or with a txid, until its outcome is final.
func (b *batchedBank) transfer(random *rand.Rand, key string) (tr *transfer, err error) {
	amount := (1 + random.IntN(maxAmount)) * (2*random.IntN(2) - 1)
	tr = &transfer{accounts: [2]int{0, random.IntN(customers)}, amounts: [2]int{amount, -amount}, quiet: random.IntN(2) == 0, sent: time.Now()}
	for _, i := range random.Perm(2) {
		list := []any{map[string]any{"name": "move", "args": map[string]any{"amount": tr.amounts[i], "id": tr.accounts[i], "quiet": tr.quiet}}}
		if b.servers[i].Engine() != databases.Postgres {
			list = append(list, map[string]any{"name": "read", "args": []any{tr.accounts[i]}})
		}
		tr.request.Branches = append(tr.request.Branches, client.JSON(batchLedgers[i], map[string]any{"statements": list}))
	}
	if random.IntN(2) == 0 {
		tr.request.Key = key
	} else if tr.request.TxID, err = client.NewTxID(); err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(b.t.Context(), poll.Timeout)
	defer cancel()
	for final := false; !final; final = tr.request.Key == "" || !tr.result.Reason.Retry {
		if tr.result, err = b.Cluster.Client.Submit(ctx, tr.request); err != nil {
			return nil, err
		}
	}
	tr.answered = time.Now()
	if tr.result.Outcome == client.Committed {
		b.lastCommit.Store(tr)
	} else if tr.rejected() {
		b.rejections.Add(1)
	}
	return tr, nil
}

// awaitCommit waits for a matching transfer that was submitted after this call.
func (b *batchedBank) awaitCommit(what string, matches func(*transfer) bool) {
	b.t.Helper()
	since := time.Now()
	poll.Until(b.t, what, func() bool {
		tr := b.lastCommit.Load()
		return tr != nil && tr.sent.After(since) && matches(tr)
	})
}

// awaitBatch waits for a commit in a batch. A queue can suspend batching for half a minute, so after many other
// commits it moves the leadership, which starts a new queue.
func (b *batchedBank) awaitBatch() {
	b.t.Helper()
	alone := map[*transfer]bool{}
	b.awaitCommit("a commit in a batch", func(tr *transfer) bool {
		if tx, err := b.Cluster.Admin.Get(b.t.Context(), tr.result.TxID); err != nil || tx.GetBatch() != "" {
			return err == nil
		}
		if alone[tr] = true; len(alone) > 4*batchClients {
			clear(alone)
			leader, _ := b.awaitLeader(0, nil)
			_ = b.Cluster.Admin.TransferLeadership(b.t.Context(), b.Cluster.Others(leader)[0].Name()) // A failure only prolongs the wait.
		}
		return false
	})
}

// failOver kills or pauses the leader until another node leads.
func (b *batchedBank) failOver(pause bool) {
	inject := faults.Kill
	if pause {
		inject = faults.Pause
	}
	leader, epoch := b.awaitLeader(0, nil)
	undo, err := inject(leader.Process)
	b.must(err)
	b.awaitLeader(epoch, leader)
	b.must(undo())
}
