package e2e

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/decree-tx/decree/participants/participanttest/databases"
	"github.com/decree-tx/decree/participants/participanttest/tier"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/client"
)

// Each transaction returns the counter that it has incremented, so the results show the order in which they really ran.
func TestLostCommitsAreListedInTheOrderInWhichTheyRan(t *testing.T) {
	tier.From(t, tier.CI)
	c, ctx := startCluster(t), t.Context()
	c.awaitNewestLevel()
	primary := databases.PrimaryForTest(t, databases.Postgres, databases.Options{})
	c.must(primary.Create(ctx, "stock"))
	c.must(primary.Exec(ctx, "stock", "CREATE TABLE counter AS SELECT 0 AS n"))
	c.must(os.WriteFile(c.Path("stock.dsn"), []byte(primary.DSN("stock")), 0o600))
	next := map[string]any{"sql": "UPDATE counter SET n = n + 1 RETURNING n", "returns": "rows", "batch": true}
	config := mustStruct(t, map[string]any{"dsn": "file:" + c.Path("stock.dsn"), "catalogue": map[string]any{"next": next}})
	_, err := c.Admin.PutParticipant(ctx, &decreev1.Participant{Name: "stock", Driver: "postgres", Config: config})
	c.must(err)
	standby := databases.ReplicaForTest(t, primary, databases.Options{})
	c.must(standby.StopReceiving(ctx))

	const atLeast = 450 // more than two pages
	var (
		sent, commits atomic.Int64
		batched       atomic.Bool
		txids         sync.Map // by key
		clients       sync.WaitGroup
	)
	running, cancel := context.WithTimeout(ctx, hangTimeout)
	defer cancel()
	for range 16 {
		clients.Go(func() {
			for commits.Load() < atLeast || !batched.Load() {
				key := fmt.Sprint("order-", sent.Add(1))
				r, err := c.Client.Submit(running, client.Transaction{Key: key, Branches: []client.Branch{client.JSON("stock", map[string]any{"name": "next"})}})
				if err != nil {
					t.Error(err)
					return
				}
				if r.Outcome == client.Committed {
					commits.Add(1)
					tx, _ := c.Client.Get(running, r.TxID)
					batched.CompareAndSwap(false, tx.GetBatch() != "")
					txids.Store(key, r.TxID)
				}
			}
		})
	}
	clients.Wait()

	all := strings.Join(c.Endpoints(), ",")
	c.must(primary.Kill())
	awaitStatus(t, all, exitFailed, "stock is unreachable: ")
	c.must(standby.Promote(ctx))
	c.must(os.WriteFile(c.Path("stock.dsn"), []byte(standby.DSN("stock")), 0o600))
	var lost struct {
		Commits []struct {
			TxID, Key string
			Results   struct {
				Stock struct{ Rows [1]struct{ N int } }
			}
		}
		Batches, Warnings []string
	}
	c.await("the list to be complete", func(context.Context) bool {
		c.must(json.Unmarshal([]byte(c.mustRun("tx", "lost-commits", "--participant", "stock", "-o", "json")), &lost))
		return len(lost.Commits) == int(commits.Load()) && len(lost.Batches) > 0 && len(lost.Warnings) == 0
	})
	for i, commit := range lost.Commits {
		if txid, _ := txids.Load(commit.Key); txid != commit.TxID || commit.Results.Stock.Rows[0].N != i+1 {
			t.Fatalf("commit %d is %+v, and its key ran as %v", i+1, commit, txid)
		}
	}
	awaitStatus(t, all, exitDamaged, "", "decree tx lost-commits --participant stock")

	_, resolve, _ := strings.Cut(c.mustRun("tx", "lost-commits", "--participant", "stock"), "After the repair, run decree ")
	c.mustRun(append(strings.Fields(resolve), "--yes")...)
	c.eventuallyPrints(t, "tx lost-commits", "no lost commits")
}
