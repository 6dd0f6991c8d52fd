package e2e

// These tests recover real processes (R15): from a backup after every data directory is lost, and from
// the last of three nodes. Finished transactions must survive. A transaction that was decided after the
// backup stays prepared, and is listed with the participants' evidence until an operator decides it.
// The recovered cluster has a higher epoch, and participants reject the old one.

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/decree-tx/decree/cmd/internal/commands"
	"github.com/decree-tx/decree/cmd/internal/localcluster"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/participants/participanttest/tier"
	participantv1 "github.com/decree-tx/decree/transport/api/decree/participant/v1"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/client"
)

func (c *testCluster) dataDir(s *localcluster.Node) string { return filepath.Join(c.Dir(), s.Name()) }

// transfer runs a transaction at both banks.
func (c *testCluster) transfer(ctx context.Context, txid string) (client.Result, error) {
	return c.Client.Submit(ctx, client.Transaction{TxID: txid, Timeout: hangTimeout, Branches: []client.Branch{
		client.JSON("bank-a", add("alice", 1)), client.JSON("bank-b", add("bob", 1)),
	}})
}

func (c *testCluster) mustTransfer(ctx context.Context) (txid string) {
	c.t.Helper()
	txid = mustTxID(c.t)
	if r, err := c.transfer(ctx, txid); err != nil || r.Outcome != client.Committed {
		c.t.Fatalf("%v, %v", r.Outcome, err)
	}
	return txid
}

// holdPrepared holds the leader between a decision and its delivery, and returns the txid.
func (c *testCluster) holdPrepared(ctx context.Context) (txid string) {
	c.t.Helper()
	c.holdAll("after-decision")
	txid = mustTxID(c.t)
	ctx, cancel := context.WithCancel(ctx)
	c.t.Cleanup(cancel)
	go func() { _, _ = c.transfer(ctx, txid) }() // This call gets no response.
	held := c.awaitAnyHeld("after-decision")
	for _, n := range c.Others(held) {
		c.release(n, "after-decision")
	}
	return txid
}

// command runs decree against the cluster. It sets an environment variable, so the test cannot be
// parallel.
func (c *testCluster) command(stdin string, args ...string) ran {
	c.t.Helper()
	var endpoints []string
	for _, s := range c.Nodes {
		endpoints = append(endpoints, s.Endpoint)
	}
	c.t.Setenv(endpointsEnv, strings.Join(endpoints, ","))
	var stdout, stderr bytes.Buffer
	exit := commands.Run(c.t.Context(), args, strings.NewReader(stdin), &stdout, &stderr)
	return ran{exit, stdout.String(), stderr.String()}
}

func (c *testCluster) mustRun(args ...string) string {
	c.t.Helper()
	r := c.command("", args...)
	if r.exit != exitOK {
		c.t.Fatalf("decree %s: exit %d\n%s%s", strings.Join(args, " "), r.exit, r.stdout, r.stderr)
	}
	return r.stdout
}

// addNode starts a node with an empty directory and adds it to the cluster.
func (c *testCluster) addNode(ctx context.Context, id string) {
	c.t.Helper()
	_, err := c.AddNode(ctx, id)
	c.must(err)
	c.Admin, err = c.Dial(c.Operator()) // a client only asks the nodes that it was configured with
	c.must(err)
}

// prepared returns how many prepared branches a participant holds. It waits until a leader reaches
// the participant, because the count is 0 otherwise.
func (c *testCluster) prepared(ctx context.Context, name string) (count uint32) {
	c.t.Helper()
	poll.NoError(c.t, name+" to answer the leader", func() error {
		answer, err := c.Client.CheckParticipant(ctx, name)
		if err == nil && !answer.GetReachable() {
			return errors.New(answer.GetError())
		}
		count = answer.GetPrepared()
		return err
	})
	return count
}

// logged waits until a node's log contains the text.
func (c *testCluster) logged(n *localcluster.Node, text string) {
	c.t.Helper()
	c.await(n.Name()+" to log: "+text, func(context.Context) bool { return strings.Contains(c.log(n.Process), text) })
}

// refusesEpoch checks that a participant rejects the epoch, because it has seen the branch in a later
// one.
func (c *testCluster) refusesEpoch(ctx context.Context, bank, cluster, txid string, number uint32, epoch uint64) {
	c.t.Helper()
	conn, err := grpc.NewClient(c.banks[bank].Address(), grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		c.t.Fatal(err)
	}
	defer conn.Close()
	branch := &participantv1.Branch{Cluster: cluster, Txid: txid, Number: number, Epoch: epoch}
	if _, err := participantv1.NewParticipantClient(conn).Abort(ctx, &participantv1.AbortRequest{Branch: branch}); err == nil {
		c.t.Errorf("%s takes an abort of epoch %d", bank, epoch)
	}
}

// frequentSnapshots configures nodes that take a snapshot every few transactions.
func frequentSnapshots() localcluster.Config {
	return localcluster.Config{Env: func(string) []string { return []string{"DECREE_FAILPOINT_SNAPSHOT_ENTRIES=32"} }}
}

// keyed is a transaction that counts its commits and returns the count.
func keyed(key string) client.Transaction {
	ops := []map[string]any{{"op": "add", "key": key, "amount": 1}, {"op": "get", "key": key}}
	return client.Transaction{Key: key, Timeout: hangTimeout, Branches: []client.Branch{client.JSON("bank-a", map[string]any{"ops": ops})}}
}

// commitKeys commits a few keyed transactions and returns their responses by key.
func (c *testCluster) commitKeys(ctx context.Context) map[string]client.Result {
	c.t.Helper()
	first := map[string]client.Result{}
	for i := range 5 {
		key := fmt.Sprintf("order-%d", i)
		r, err := c.Client.Submit(ctx, keyed(key))
		if err != nil || r.Err() != nil || r.Results == (client.Results{}) {
			c.t.Fatalf("key %s returned %+v, %v; want a commit with a result", key, r, err)
		}
		first[key] = r
	}
	return first
}

// compactLogs runs transactions until every node has deleted the current entries from its log. That is
// certain once the fourth snapshot has begun, because the first may already be in progress and the log
// keeps the entries of one more.
func (c *testCluster) compactLogs(ctx context.Context) {
	c.t.Helper()
	const step = "after-flush"
	for range 4 {
		c.holdAll(step)
		for _, n := range c.Nodes {
			c.await(n.Name()+" to take a snapshot", func(context.Context) bool {
				_, err := c.Client.Submit(ctx, client.Transaction{Branches: []client.Branch{client.JSON("bank-b", add("filler", 1))}})
				c.must(err)
				return os.Remove(c.failpoint(n, step+".hit")) == nil
			})
		}
	}
}

// checkKeys makes a node the leader, and checks that it answers each key with its first response.
func (c *testCluster) checkKeys(ctx context.Context, n *localcluster.Node, first map[string]client.Result) {
	c.t.Helper()
	c.must(c.MakeLeader(ctx, n))
	direct, err := c.DialNode(n)
	c.must(err)
	defer direct.Close()
	for key, want := range first {
		want.Replayed = true
		if got, err := direct.Submit(ctx, keyed(key)); err != nil || got != want {
			c.t.Errorf("%s answered key %s with %+v, %v; want %+v", n.Name(), key, got, err, want)
		}
	}
}

func TestRestoreAfterEveryNodeIsLost(t *testing.T) {
	tier.From(t, tier.CI)
	c := startSecuredCluster(t, frequentSnapshots())
	ctx, cancel := context.WithTimeout(t.Context(), 3*hangTimeout)
	defer cancel()
	keys := c.commitKeys(ctx)
	c.compactLogs(ctx)
	finished := c.mustTransfer(ctx)
	c.settled(finished) // The receipts are logged after the answer, and the backup must have them.
	open, err := c.Client.Begin(ctx, hangTimeout)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := open.Enlist(ctx, client.JSON("bank-a", add("alice", 100))); err != nil {
		t.Fatal(err)
	}

	file := filepath.Join(c.Dir(), "decree.snap")
	c.mustRun("snapshot", "save", file)
	if again := c.command("", "snapshot", "save", file); again.exit != exitUsage {
		t.Errorf("saved over a file: %+v", again)
	}
	if text := c.mustRun("snapshot", "inspect", file); !strings.Contains(text, "Active                 1") || !strings.Contains(text, "bank-b (grpc)") || strings.Contains(text, c.banks["bank-b"].Address()) {
		t.Errorf("inspected:\n%s", text)
	}

	// The backup has none of the following changes.
	if r, err := open.Commit(ctx); err != nil || r.Outcome != client.Committed {
		t.Fatal(r, err)
	}
	forgotten := c.mustTransfer(ctx)
	lost := c.holdPrepared(ctx)
	_, epoch := c.leader(0, nil)
	status, err := c.Client.Status(ctx)
	if err != nil {
		t.Fatal(err)
	}
	for _, s := range c.Nodes {
		c.must(s.Kill())
		if err := os.RemoveAll(c.dataDir(s)); err != nil {
			t.Fatal(err)
		}
	}

	n1 := c.Nodes[0]
	c.Nodes = c.Nodes[:1]
	args := []string{"snapshot", "restore", file, "--node-id", n1.Name(), "--data-dir", c.dataDir(n1), "--raft-advertise", n1.Raft, "--skew", "0s"}
	unsure := c.command("yes\n", args...)
	if _, err := os.Stat(c.dataDir(n1)); unsure.exit != exitUsage || !errors.Is(err, os.ErrNotExist) || !strings.Contains(unsure.stderr, "EVERY DECISION MADE AFTER IT IS LOST") {
		t.Errorf("without the word: %+v, %v", unsure, err)
	}
	empty := t.TempDir()
	declined := c.command("no\n", append(args, "--data-dir", empty)...)
	if left, err := filepath.Glob(filepath.Join(empty, "*", "*")); declined.exit != exitUsage || err != nil || len(left) > 0 {
		t.Errorf("a declined restore into an existing directory left %v (%v): %+v", left, err, declined)
	}
	c.mustRun(append(args, "--yes")...)
	c.must(n1.Start())
	leader, newEpoch := c.leader(epoch, nil)
	if newEpoch <= epoch {
		t.Errorf("epoch %d follows %d", newEpoch, epoch)
	}

	c.checkKeys(ctx, leader, keys)
	c.logged(leader, "prepared branches need an operator")
	c.logged(leader, "transactions were undecided when the cluster was restored")
	if got := c.get(leader, finished); got.GetState() != decreev1.State_STATE_COMMITTED {
		t.Errorf("what was finished is %s", got.GetState())
	}
	for _, txid := range []string{forgotten, lost, open.ID} {
		if r, err := c.transfer(ctx, txid); !errors.Is(err, client.ErrLost) {
			t.Errorf("a retry: %v, %v", r, err)
		}
		if r, err := c.Client.Inquire(ctx, txid); !errors.Is(err, client.ErrLost) {
			t.Errorf("an inquiry: %v, %v", r, err)
		}
	}
	if _, err := c.Client.Get(ctx, lost); !errors.Is(err, client.ErrLost) || !strings.Contains(err.Error(), "if this transaction is new") {
		t.Errorf("showing an unknown txid: got %v, want ErrLost with advice for a new transaction", err)
	}
	for _, bank := range []string{"bank-a", "bank-b"} {
		if n := c.prepared(ctx, bank); n != 1 {
			t.Errorf("%s holds %d prepared", bank, n)
		}
	}
	list := c.mustRun("tx", "unresolved")
	for _, want := range []string{lost, "bank-a/1 bank-b/2", open.ID} {
		if !strings.Contains(list, want) {
			t.Errorf("%q is not in:\n%s", want, list)
		}
	}
	if strings.Contains(list, forgotten) {
		t.Errorf("what is prepared nowhere is listed:\n%s", list)
	}

	// The operator accepts the outcomes that have evidence, and decides the rest.
	told := c.mustRun("tx", "decide", "--all", "--as", "evident", "--reason", "after the fire", "--yes")
	if !strings.Contains(told, lost+" was skipped") {
		t.Errorf("decided by evidence:\n%s", told)
	}
	wrong := c.command("no\n", "tx", "decide", lost, "--as", "committed", "--reason", "the client has a receipt")
	if wrong.exit != exitUsage || !strings.Contains(wrong.stdout, "prepared") {
		t.Errorf("without the word: %+v", wrong)
	}
	right := c.command("committed\n", "tx", "decide", lost, "--as", "committed", "--reason", "the client has a receipt")
	if right.exit != exitOK {
		t.Errorf("%+v", right)
	}
	c.await("nothing to be prepared", func(ctx context.Context) bool {
		return c.prepared(ctx, "bank-a")+c.prepared(ctx, "bank-b") == 0
	})
	c.refusesEpoch(ctx, "bank-a", status.GetCluster(), lost, 1, epoch)
	c.refusesEpoch(ctx, "bank-b", status.GetCluster(), lost, 2, epoch)
	if list := strings.TrimSpace(c.mustRun("tx", "unresolved", "-q")); list != "" {
		t.Errorf("still unresolved: %s", list)
	}
	c.mustTransfer(ctx)
	c.check("bank-a", "alice", 4+100) // Four transfers of 1, and the open transaction.
	c.check("bank-b", "bob", 4)

	c.addNode(ctx, "n4")
	c.mustTransfer(ctx)
	c.checkKeys(ctx, c.Nodes[1], keys)
}

func TestRecoverFromALostQuorum(t *testing.T) {
	tier.From(t, tier.CI)
	t.Run("keys in the log", func(t *testing.T) { recoverFromALostQuorum(t, false) })
	t.Run("keys behind a snapshot", func(t *testing.T) { recoverFromALostQuorum(t, true) })
}

func recoverFromALostQuorum(t *testing.T, snapshots bool) {
	var cfg localcluster.Config
	if snapshots {
		cfg = frequentSnapshots()
	}
	c := startSecuredCluster(t, cfg)
	ctx, cancel := context.WithTimeout(t.Context(), 3*hangTimeout)
	defer cancel()
	keys := c.commitKeys(ctx)
	if snapshots {
		c.compactLogs(ctx)
	}
	finished := c.mustTransfer(ctx)
	lost := c.holdPrepared(ctx)
	leader, epoch := c.leader(0, nil)
	var survivor *localcluster.Node
	for _, s := range c.Nodes {
		if s != leader {
			survivor = s
		}
	}
	c.await("the survivor to have what was finished", func(ctx context.Context) bool {
		state := c.get(survivor, finished).GetState()
		return state == decreev1.State_STATE_COMMITTING || state == decreev1.State_STATE_COMMITTED
	})
	for _, s := range c.Nodes {
		if s != survivor {
			c.must(s.Kill())
			if err := os.RemoveAll(c.dataDir(s)); err != nil {
				t.Fatal(err)
			}
		}
	}
	c.Nodes = []*localcluster.Node{survivor}
	args := []string{"cluster", "recover", "--data-dir", c.dataDir(survivor), "--skew", "0s"}
	if running := c.command("", append(args, "--yes")...); running.exit != exitFailed || !strings.Contains(running.stderr, "in use") {
		t.Errorf("while the node runs: %+v", running)
	}
	c.must(survivor.Stop())
	if unsure := c.command("\n", args...); unsure.exit != exitUsage || !strings.Contains(unsure.stderr, "Node "+survivor.Name()+" has entries up to") {
		t.Errorf("without the word: %+v", unsure)
	}
	told := c.mustRun(append(args, "--yes")...)
	if kept, err := filepath.Glob(filepath.Join(c.dataDir(survivor), "replaced-*", "raft.db")); err != nil || len(kept) != 1 || !strings.Contains(told, filepath.Dir(kept[0])) {
		t.Errorf("the old log is in %v (%v), and was told of:\n%s", kept, err, told)
	}

	c.must(survivor.Start())
	leader, newEpoch := c.leader(epoch, nil)
	if newEpoch < uint64(time.Now().Add(-time.Hour).UnixMilli()) {
		t.Errorf("epoch %d follows %d", newEpoch, epoch)
	}
	// The survivor may have the decision, only the staged transaction, or neither, and must never report
	// an abort. The same applies to decisions in its last entries, which only an operator can confirm.
	if r, err := c.Client.Inquire(ctx, lost); err == nil && r.Outcome == client.Aborted {
		t.Errorf("what was committed is %v", r)
	}
	list := c.mustRun("tx", "unresolved", "-q")
	for _, txid := range []string{finished, lost} {
		if strings.Contains(list, txid) {
			c.mustRun("tx", "decide", txid, "--as", "committed", "--reason", "the books", "--yes")
		}
	}
	c.await("what was committed to be delivered", func(context.Context) bool {
		return c.get(leader, finished).GetState() == decreev1.State_STATE_COMMITTED
	})
	c.await("nothing to be prepared", func(ctx context.Context) bool {
		return c.prepared(ctx, "bank-a")+c.prepared(ctx, "bank-b") == 0
	})
	c.addNode(ctx, "n4")
	c.addNode(ctx, "n5")
	c.mustTransfer(ctx)
	c.check("bank-a", "alice", 3)
	c.check("bank-b", "bob", 3)
	c.await("the cluster to have three members", func(ctx context.Context) bool {
		status, err := c.Client.Status(ctx)
		return err == nil && len(status.GetNodes()) == 3
	})
	for _, n := range c.Nodes {
		c.checkKeys(ctx, n, keys)
	}
}
