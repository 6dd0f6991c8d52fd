package e2e

import (
	"context"
	"os"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/decree-tx/decree/participants/marker"
	"github.com/decree-tx/decree/participants/participanttest/databases"
	"github.com/decree-tx/decree/participants/participanttest/tier"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/client"
)

var counterDatabases = []string{"sales", "stock"}

// hotCounters has one row in each of counterDatabases. Every transaction increments both.
type hotCounters struct {
	*testCluster
	server     *databases.Server
	commits    atomic.Int64
	lastCommit atomic.Value // a txid
}

func startHotCounters(c *testCluster) *hotCounters {
	h, ctx := &hotCounters{testCluster: c, server: databases.ForTest(c.t, databases.Postgres, databases.Options{})}, c.t.Context()
	for _, name := range counterDatabases {
		c.must(h.server.Create(ctx, name))
		c.must(h.server.Exec(ctx, name, "CREATE TABLE counter AS SELECT 0 AS n"))
		c.must(os.WriteFile(c.Path(name+".dsn"), []byte(h.server.DSN(name)), 0o600))
	}
	return h
}

func (h *hotCounters) register(batch bool) error {
	ctx, cancel := context.WithTimeout(h.t.Context(), hangTimeout)
	defer cancel()
	increment := map[string]any{"sql": "UPDATE counter SET n = n + 1"}
	if batch {
		increment["batch"] = true
	}
	for _, name := range counterDatabases {
		config := mustStruct(h.t, map[string]any{"dsn": "file:" + h.Path(name+".dsn"), "catalogue": map[string]any{"increment": increment}})
		if _, err := h.Admin.PutParticipant(ctx, &decreev1.Participant{Name: name, Driver: "postgres", Config: config}); err != nil {
			return err
		}
	}
	return nil
}

// startClients returns a function that stops them, and checks that each commit was counted once in each database.
func (h *hotCounters) startClients() (stopAndCheck func()) {
	var tx client.Transaction
	for _, name := range counterDatabases {
		tx.Branches = append(tx.Branches, client.Bytes(name, []byte(`{"statements": [{"name": "increment"}]}`)))
	}
	var stopped atomic.Bool
	var clients sync.WaitGroup
	for range 16 {
		clients.Go(func() {
			for ctx := h.t.Context(); !stopped.Load() && ctx.Err() == nil; {
				if r, err := h.Client.Submit(ctx, tx); err != nil && ctx.Err() == nil {
					h.t.Error(err)
					return
				} else if r.Outcome == client.Committed {
					h.lastCommit.Store(r.TxID)
					h.commits.Add(1)
				}
			}
		})
	}
	h.t.Cleanup(clients.Wait)
	return func() {
		stopped.Store(true)
		clients.Wait()
		for _, name := range counterDatabases {
			h.awaitValue(name, "SELECT n FROM counter", strconv.FormatInt(h.commits.Load(), 10))
		}
		h.awaitValue("", "SELECT count(*) FROM pg_prepared_xacts", "0")
	}
}

func (h *hotCounters) awaitValue(database, query, want string) {
	h.t.Helper()
	h.await(query+" to return "+want, func(ctx context.Context) bool {
		got, err := h.server.Query(ctx, database, query)
		return err == nil && got == want
	})
}

// The scan that follows the grace period is held, so the test need not measure time to show that it was not needed.
func TestOrphanedBatchIsAbortedWithoutTheGracePeriod(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	h := startHotCounters(startCluster(t))
	h.awaitNewestLevel()
	h.must(h.register(true))
	h.holdAll("before-orphan-scan")
	h.holdAll("before-batch-commit")
	stopAndCheck := h.startClients()
	leader := h.awaitAnyHeld("before-batch-commit")
	gids, err := h.server.Query(t.Context(), "", "SELECT gid FROM pg_prepared_xacts")
	h.must(err)
	gid, _, _ := strings.Cut(gids, "\n")
	batch, ok := marker.ParseGID(gid)
	if !ok || !batch.TxID.IsBatch() {
		t.Fatalf("the prepared transactions are %q, want those of a batch", gids)
	}
	h.must(leader.Kill())
	h.releaseAll("before-batch-commit")

	before := h.commits.Load()
	h.await("commits on the rows that the batch had locked", func(context.Context) bool { return h.commits.Load() > before+50 })
	h.await("the batch to be aborted", func(ctx context.Context) bool {
		tx, err := h.Client.Get(ctx, batch.TxID.String())
		return err == nil && tx.GetState() == decreev1.State_STATE_ABORTED
	})
	h.releaseAll("before-orphan-scan")
	stopAndCheck()
}
