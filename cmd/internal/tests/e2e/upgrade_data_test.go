package e2e

// The current code opens the data directories, database branches and backups of the releases.

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/decree-tx/decree/cmd/internal/harness/testcluster"
	"github.com/decree-tx/decree/participants/participanttest/databases"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/client"
)

func TestUpgradeFinishesWhatAKilledReleaseLeft(t *testing.T) {
	t.Parallel()
	forEachRelease(t, func(t *testing.T, release string) {
		for _, store := range []string{"boltdb", "wal"} {
			t.Run(store, func(t *testing.T) { upgradeAfterKill(t, release, store) })
		}
	})
}

func upgradeAfterKill(t *testing.T, release, store string) {
	current := build(t, "failpoints")
	c := startClusterFrom(t, release, testcluster.Config{Args: []string{"--log-store", store, "--prepare-timeout", "10m"}})
	servers := map[string]*databases.Server{"postgres": c.addDatabase("postgres", databases.Postgres), "mysql": c.addDatabase("mysql", databases.MariaDB)}
	ctx, cancel := context.WithTimeout(t.Context(), 5*hangTimeout)
	defer cancel()
	// Transaction n adds n to row n of both databases and to the key n of a bank.
	credit := func(n int, bank string) client.Transaction {
		sql := map[string]any{"sql": fmt.Sprintf("UPDATE account SET balance = balance + %d WHERE id = %[1]d", n), "expect_rows": 1}
		return client.Transaction{TxID: mustTxID(t), Timeout: 5 * hangTimeout, Branches: []client.Branch{
			client.JSON("postgres", sql), client.JSON("mysql", sql), client.JSON(bank, add(fmt.Sprint(n), n)),
		}}
	}
	finished, undecided, undelivered := credit(1, "bank-a"), credit(2, "bank-b"), credit(3, "bank-a")

	c.mustSubmit(finished)
	stored := c.storedState(finished.TxID, c.abortOne())
	open, err := c.Client.Begin(ctx, 5*hangTimeout)
	c.must(err)
	for _, branch := range credit(4, "bank-a").Branches {
		_, err := open.Enlist(ctx, branch)
		c.must(err)
	}
	// These two clients get no answer from the release. They retry after the upgrade.
	waiting, giveUp := context.WithCancel(ctx)
	defer giveUp()
	c.pause(c.banks["bank-b"].Process)
	go func() { _, _ = c.Client.Submit(waiting, undecided) }()
	c.await("both databases to prepare", func(ctx context.Context) bool {
		return c.prepared(ctx, "postgres") == 1 && c.prepared(ctx, "mysql") == 1
	})
	c.holdAll("after-decision")
	go func() { _, _ = c.Client.Submit(waiting, undelivered) }()
	c.awaitAnyHeld("after-decision")

	for _, p := range c.Processes() { // The nodes come first, so that none sees a bank fail.
		c.must(p.Kill())
		p.Use(current)
	}
	giveUp()
	c.releaseAll("after-decision")
	// The new leader prepares the undecided transaction at once, and aborts it if a bank is down.
	for _, bank := range c.banks {
		c.must(bank.Start())
	}
	c.must(c.StartEnded())

	for _, retry := range []client.Transaction{finished, undecided, undelivered} {
		c.mustSubmit(retry)
	}
	r, err := open.Commit(ctx)
	c.must(errors.Join(err, r.Err()))
	c.mustSubmit(credit(5, "bank-a"))
	c.keeps(stored)
	c.nothingPrepared()
	for name, server := range servers {
		c.await("nothing prepared at "+name, func(ctx context.Context) bool { return c.prepared(ctx, name) == 0 })
		if got, err := server.Query(ctx, "shop", "SELECT count(*) FROM account WHERE balance = id"); err != nil || got != "5" {
			t.Errorf("%s: %q rows have the right balance, want 5: %v", name, got, err)
		}
	}
	for n, bank := range map[int]string{1: "bank-a", 2: "bank-b", 3: "bank-a", 4: "bank-a", 5: "bank-a"} {
		c.check(bank, fmt.Sprint(n), n)
	}
	for tx, err := range c.Client.List(ctx, client.Filter{Damaged: true}) {
		t.Errorf("damage is reported: %v, %v", tx, err)
	}
}

func TestBackupOfAReleaseIsRestored(t *testing.T) {
	t.Parallel()
	forEachRelease(t, func(t *testing.T, release string) {
		current := build(t, "")
		c := startClusterFrom(t, release, testcluster.Config{Binary: release, Nodes: 1})
		node, file := c.Nodes[0], c.Path("release.snap")
		keys := c.commitKeysIfSupported()
		deposit := client.Transaction{TxID: mustTxID(t), Branches: []client.Branch{client.JSON("bank-a", add("alice", 70))}}
		c.mustSubmit(deposit)
		stored := c.storedState(deposit.TxID, c.abortOne())
		c.mustExec(release, "snapshot", "save", file, "--endpoints", node.Endpoint)
		ctx, cancel := context.WithTimeout(t.Context(), 3*hangTimeout)
		defer cancel()
		c.restoreWithEither(release, current, file, func() {
			c.keeps(stored)
			c.mustSubmit(deposit)
			c.checkKeys(ctx, node, keys)
		})
		c.await("the restored node to accept new transactions", func(ctx context.Context) bool {
			_, err := c.transfer(ctx, mustTxID(t))
			return !errors.Is(err, client.ErrLost)
		})
		c.check("bank-a", "alice", 71)
	})
}

// restoreWithEither restores a backup into the only node, starts the current code and calls check.
// It does so twice, because an operator may restore with either version.
func (c *testCluster) restoreWithEither(release, current, file string, check func()) {
	c.t.Helper()
	node := c.Nodes[0]
	c.mustExec(current, "snapshot", "inspect", file)
	for _, restorer := range []string{release, current} {
		c.must(errors.Join(node.Kill(), os.RemoveAll(c.dataDir(node))))
		c.mustExec(restorer, "snapshot", "restore", file, "--node-id", node.Name(), "--data-dir", c.dataDir(node),
			"--raft-advertise", node.Raft, "--skew", "0s", "--yes")
		node.Use(current)
		c.must(node.Start())
		check()
	}
}

func (c *testCluster) mustExec(binary string, args ...string) {
	c.t.Helper()
	if out, err := exec.Command(binary, args...).CombinedOutput(); err != nil {
		c.t.Fatalf("%s %v: %v\n%s", binary, args, err, out)
	}
}

// addDatabase starts a database server with five empty accounts and registers it under the name of
// its driver.
func (c *testCluster) addDatabase(driver string, engine databases.Engine) *databases.Server {
	c.t.Helper()
	ctx := c.t.Context()
	server, secret := databases.ForTest(c.t, engine, databases.Options{}), c.Path(driver+".dsn")
	const tables = "CREATE TABLE account (id int PRIMARY KEY, balance int DEFAULT 0); INSERT INTO account (id) VALUES (1), (2), (3), (4), (5)"
	c.must(errors.Join(server.Create(ctx, "shop"), server.Exec(ctx, "shop", tables), os.WriteFile(secret, []byte(server.DSN("shop")), 0o600)))
	config := mustStruct(c.t, map[string]any{"dsn": "file:" + secret, "raw_sql": true})
	ctx, cancel := context.WithTimeout(ctx, hangTimeout)
	defer cancel()
	c.must(c.Register(ctx, &decreev1.Participant{Name: driver, Driver: driver, Config: config}))
	return server
}

// mustSubmit fails the test unless the transaction commits.
func (c *testCluster) mustSubmit(tx client.Transaction) {
	c.t.Helper()
	ctx, cancel := context.WithTimeout(c.t.Context(), hangTimeout)
	defer cancel()
	r, err := c.Client.Submit(ctx, tx)
	c.must(errors.Join(err, r.Err()))
}

// abortOne runs a transaction that bank-a refuses, and returns its txid.
func (c *testCluster) abortOne() string {
	c.t.Helper()
	ctx, cancel := context.WithTimeout(c.t.Context(), hangTimeout)
	defer cancel()
	r, err := c.Client.Submit(ctx, client.Transaction{Branches: []client.Branch{client.JSON("bank-a", add("empty", -1))}})
	if err != nil || r.Outcome != client.Aborted {
		c.t.Fatalf("an overdraft ended as %v, %v", r.Outcome, err)
	}
	return r.TxID
}

// stored is a part of the replicated state that an upgrade must not change.
type stored struct {
	transactions []*decreev1.Transaction
	participants []*decreev1.Participant
	audit        []*decreev1.AuditRecord
}

// storedState reads the registrations, the audit trail and the transactions, once those are finished.
func (c *testCluster) storedState(txids ...string) (s stored) {
	c.t.Helper()
	for _, txid := range txids {
		var tx *decreev1.Transaction
		c.await(txid+" to finish", func(ctx context.Context) bool {
			tx, _ = c.Client.Get(ctx, txid)
			finished := tx.GetState() == decreev1.State_STATE_COMMITTED || tx.GetState() == decreev1.State_STATE_ABORTED
			// For a moment after the last receipt is applied, the leader still adds its delivery
			// attempts to the answer. Those are not replicated.
			return finished && !slices.ContainsFunc(tx.GetBranches(), func(b *decreev1.Branch) bool { return b.GetAttempts() > 0 })
		})
		s.transactions = append(s.transactions, tx)
	}
	leader, _ := c.leader(0, nil) // A follower may not have applied everything yet.
	admin := c.at(leader)
	var err error
	s.participants, err = admin.Participants(c.t.Context())
	c.must(err)
	page, err := admin.Audit(c.t.Context(), 0, 0, 100)
	c.must(err)
	s.audit = page.Records
	return s
}

// keeps checks that every node still has the stored state.
func (c *testCluster) keeps(want stored) {
	c.t.Helper()
	for _, n := range c.Nodes {
		c.caughtUp(n)
		for _, tx := range want.transactions {
			c.sameFields(n, tx, c.get(n, tx.GetTxid()))
		}
		for _, p := range want.participants {
			got, err := c.at(n).Participant(c.t.Context(), p.GetName())
			c.must(err)
			got.Unfinished = p.GetUnfinished() // This is a live count, not a part of the registration.
			c.sameFields(n, p, got)
		}
		page, err := c.at(n).Audit(c.t.Context(), 0, 0, 100)
		c.must(err)
		// The newest record is first, and the upgrade or the restore may have added some.
		added := len(page.Records) - len(want.audit)
		if added < 0 || len(want.audit) == 0 {
			c.t.Fatalf("%s has %d audit records, and the release had %d", n.Name(), len(page.Records), len(want.audit))
		}
		for i, record := range want.audit {
			c.sameFields(n, record, page.Records[added+i])
		}
	}
}

func (c *testCluster) sameFields(n *testcluster.Node, want, got proto.Message) {
	c.t.Helper()
	if !proto.Equal(want, got) {
		c.t.Errorf("%s has\n%v\nbut the release had\n%v", n.Name(), got, want)
	}
}
