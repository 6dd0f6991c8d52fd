package e2e

// These tests run more branches on one database server than it has prepared-transaction slots.

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/decree-tx/decree/cmd/internal/harness/testcluster"
	"github.com/decree-tx/decree/cmd/internal/localcluster"
	"github.com/decree-tx/decree/participants/participanttest/databases"
	"github.com/decree-tx/decree/participants/participanttest/tier"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/client"
)

const preparedSlots = 12

// sharedServer is a node and a database server with preparedSlots slots.
type sharedServer struct {
	*testCluster
	server *databases.Server
}

// startSharedServer registers a database with an empty table for each name.
func startSharedServer(t *testing.T, names ...string) sharedServer {
	t.Helper()
	s := sharedServer{
		startClusterOf(t, localcluster.Config{Nodes: 1}),
		databases.ForTest(t, databases.Postgres, databases.Options{Settings: map[string]string{"max_prepared_transactions": strconv.Itoa(preparedSlots)}}),
	}
	s.awaitNewestLevel()
	for _, name := range names {
		s.addDatabase(name, "postgres")
	}
	return s
}

func (s sharedServer) addDatabase(name, driver string) {
	s.t.Helper()
	ctx, secret := s.t.Context(), s.Path(name+".dsn")
	s.must(errors.Join(s.server.Create(ctx, name), s.server.Exec(ctx, name, "CREATE TABLE item (n int)"), os.WriteFile(secret, []byte(s.server.DSN(name)), 0o600)))
	s.register(name, driver, map[string]any{"dsn": "file:" + secret, "raw_sql": true, "max_connections": preparedSlots})
}

func (s sharedServer) register(name, driver string, config map[string]any) {
	s.t.Helper()
	ctx, cancel := context.WithTimeout(s.t.Context(), hangTimeout)
	defer cancel()
	s.must(s.Register(ctx, &decreev1.Participant{Name: name, Driver: driver, Config: mustStruct(s.t, config)}))
}

func insertItem(database string) client.Branch {
	return client.JSON(database, map[string]any{"sql": "INSERT INTO item VALUES (1)"})
}

// commit runs a transaction under a txid, so that neither the SDK nor the leader hides an abort by running it again.
func (s sharedServer) commit(submit testcluster.SubmitFunc, branches ...client.Branch) error {
	ctx, cancel := context.WithTimeout(s.t.Context(), hangTimeout)
	defer cancel()
	txid, err := client.NewTxID()
	if err != nil {
		return err
	}
	r, err := submit(ctx, client.Transaction{TxID: txid, Branches: branches, Timeout: hangTimeout})
	if err != nil {
		return err
	}
	return r.Err()
}

func (s sharedServer) awaitItems(database string, want int) {
	s.t.Helper()
	s.await(fmt.Sprintf("%d rows in %s", want, database), func(ctx context.Context) bool {
		got, err := s.server.Query(ctx, database, "SELECT count(*) FROM item")
		return err == nil && got == strconv.Itoa(want)
	})
}

func TestHungServiceLeavesPreparedSlotsForOtherDatabases(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	startSharedServer(t, "shop", "wiki").checkHungService("wiki")
}

// checkHungService commits transactions at a database while orders at shop wait for a hung payment service.
func (s sharedServer) checkHungService(other string) {
	const orders, bystanders = 3 * preparedSlots, 30
	t := s.t
	var reached atomic.Int32
	hang, resume := context.WithCancel(t.Context())
	payments := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/authorize" {
			reached.Add(1)
			<-hang.Done()
		}
		fmt.Fprint(w, "{}")
	}))
	t.Cleanup(payments.Close)
	defer resume()
	s.register("payments", "service", map[string]any{
		"url": payments.URL, "keeps_keys": "24h",
		"prepare": map[string]any{"post": "/authorize"}, "commit": map[string]any{"post": "/capture"}, "abort": map[string]any{"post": "/void"},
	})
	withoutRetries, err := testcluster.DialWithoutRetries(s.Cluster)
	s.must(err)

	results := make(chan error, orders)
	for range orders {
		go func() { results <- s.commit(s.Client.Submit, insertItem("shop"), client.JSON("payments", struct{}{})) }()
	}
	s.await("orders to hang at their payments", func(context.Context) bool { return reached.Load() >= preparedSlots/2 })
	for n := range bystanders {
		if err := s.commit(withoutRetries, insertItem(other), client.JSON("bank-a", add("edits", 1))); err != nil {
			t.Fatalf("transaction %d, which does not use the payment service: %v", n+1, err)
		}
	}
	s.awaitItems(other, bystanders)

	resume()
	for range orders {
		if err := <-results; err != nil {
			t.Fatalf("an order whose payment resumed in time: %v", err)
		}
	}
	want := map[string]int{other: bystanders}
	s.awaitItems("shop", want["shop"]+orders)
}

// On MariaDB, a prepared branch keeps its connection.
func TestHungServiceLeavesMariaDBConnectionsForOtherWork(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	s := sharedServer{startClusterOf(t, localcluster.Config{Nodes: 1}), databases.ForTest(t, databases.MariaDB, databases.Options{})}
	s.awaitNewestLevel()
	s.addDatabase("shop", "mysql")
	s.checkHungService("shop")
}

func TestShardsOfOneServerDoNotDeadlockOnPreparedSlots(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	const clients, each, shards = 6, 8, 8
	var names []string
	var branches []client.Branch
	for n := range shards {
		names = append(names, fmt.Sprintf("shard%d", n))
		branches = append(branches, insertItem(names[n]))
	}
	s := startSharedServer(t, names...)
	withoutRetries, err := testcluster.DialWithoutRetries(s.Cluster)
	s.must(err)

	failures := make(chan error, clients*each)
	var running sync.WaitGroup
	for range clients {
		running.Go(func() {
			for range each {
				if err := s.commit(withoutRetries, branches...); err != nil {
					failures <- err
				}
			}
		})
	}
	running.Wait()
	if n := len(failures); n > 0 {
		t.Fatalf("%d of %d transactions failed, the first with: %v", n, clients*each, <-failures)
	}
	for _, name := range names {
		s.awaitItems(name, clients*each)
	}
}
