//go:build linux

package e2e

// Another file completely fills the leader's disk, which is a small real file system. The node must
// keep running and reject new transactions with a code, a retry delay and an explanation. It must still
// decide and deliver the transactions in progress, and answer repeated requests. It accepts new
// transactions once the file is deleted.

import (
	"context"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"

	"github.com/decree-tx/decree/cmd/internal/harness/clitest"
	"github.com/decree-tx/decree/cmd/internal/localcluster"
	"github.com/decree-tx/decree/participants/participanttest/tier"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/client"
)

func TestAFullDiskRefusesNewTransactionsOnly(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	disk := clitest.SmallDisk(t, 64<<20)
	c := startOnDisk(t, disk)
	ctx, cancel := context.WithTimeout(t.Context(), hangTimeout)
	defer cancel()
	c.deposit("bank-a", "alice", 1000)

	var inProgress []*client.Tx
	for range 40 {
		inProgress = append(inProgress, c.enlisted(ctx))
	}
	open := c.begun(ctx)
	stranger := filepath.Join(disk, "stranger")
	fillDisk(t, stranger)

	// The node may or may not have noticed the full disk yet.
	for _, tx := range inProgress[:20] {
		c.mustFinish(ctx, tx)
	}
	c.await("the node to notice", func(ctx context.Context) bool { return c.room(ctx).GetDiskLow() })
	raw := c.raw()
	refused := func(what string, err error) {
		t.Helper()
		s := status.Convert(err)
		if s.Code() != codes.ResourceExhausted || !strings.Contains(s.Message(), "the leader's disk is nearly full") || retryDelay(s) <= 0 {
			t.Errorf("%s: %v, try again after %d", what, err, retryDelay(s))
		}
	}
	_, err := raw.Submit(ctx, &decreev1.SubmitRequest{Branches: []*decreev1.NewBranch{{Participant: "bank-a"}}})
	refused("a new transaction", err)
	_, err = raw.Begin(ctx, &decreev1.BeginRequest{})
	refused("a new interactive one", err)
	_, err = raw.Enlist(ctx, &decreev1.EnlistRequest{Txid: open.ID, Branch: &decreev1.NewBranch{Participant: "bank-b"}})
	refused("a new branch", err)
	if told := c.clusterStatus(); !strings.Contains(told, "MiB, low") {
		t.Errorf("cluster status says\n%s", told)
	}
	awaitStatus(t, c.Nodes[0].Endpoint, exitUnavailable, "The disk of n1 is full", "New transactions are rejected.", "Free up disk space")

	for _, tx := range append(inProgress[20:], open) {
		c.mustFinish(ctx, tx)
	}
	again, err := raw.Commit(ctx, &decreev1.CommitRequest{Txid: open.ID})
	if err != nil || again.GetResult().GetOutcome() != decreev1.Outcome_OUTCOME_COMMITTED || !again.GetResult().GetDelivered() {
		t.Errorf("a retry of what is finished: %v, %v", again, err)
	}
	inquiry, err := raw.Inquire(ctx, &decreev1.InquireRequest{Txid: mustTxID(t)})
	if err != nil || inquiry.GetResult().GetOutcome() != decreev1.Outcome_OUTCOME_ABORTED {
		t.Errorf("an inquiry for what never was: %v, %v", inquiry, err)
	}

	if err := os.Remove(stranger); err != nil {
		t.Fatal(err)
	}
	c.await("room on the disk", func(ctx context.Context) bool {
		st := c.room(ctx)
		return !st.GetDiskLow() && st.GetDiskReserve() == diskReserve
	})
	c.deposit("bank-a", "alice", 7)
	c.check("bank-a", "alice", 1000-41+7)
	c.check("bank-b", "bob", 40)
	c.nothingPrepared()
	if !c.Nodes[0].Alive() {
		t.Error("the node died")
	}
	c.logged(c.Nodes[0], "the disk has enough free space again")
	log := c.log(c.Nodes[0].Process)
	for _, words := range []string{"the disk is nearly full", "the disk has enough free space again"} {
		if n := strings.Count(log, words); n != 1 {
			t.Errorf("the log says %d times %q", n, words)
		}
	}
}

const diskReserve = 4 << 20

// startOnDisk starts one node with its data directory on the disk.
func startOnDisk(t *testing.T, disk string) *testCluster {
	t.Helper()
	c := startClusterOf(t, localcluster.Config{
		Nodes: 1, DataDir: func(id string) string { return filepath.Join(disk, id) },
		Args: []string{"--disk-headroom", "4MiB", "--disk-reserve", "4MiB"},
	})
	c.await("room to be reserved", func(ctx context.Context) bool { return c.room(ctx).GetDiskReserve() == diskReserve })
	return c
}

// fillDisk writes a file until the disk has no byte left.
func fillDisk(t *testing.T, path string) {
	t.Helper()
	f, err := os.Create(path)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	for chunk := make([]byte, 1<<20); len(chunk) > 0; {
		if _, err := f.Write(chunk); errors.Is(err, syscall.ENOSPC) {
			chunk = chunk[:len(chunk)/2]
		} else if err != nil {
			t.Fatal(err)
		}
	}
}

// enlisted returns a transfer of 1 from alice to bob that is ready to commit.
func (c *testCluster) enlisted(ctx context.Context) *client.Tx {
	c.t.Helper()
	tx := c.begun(ctx)
	if _, err := tx.Enlist(ctx, client.JSON("bank-b", add("bob", 1))); err != nil {
		c.t.Fatal(err)
	}
	return tx
}

// begun returns a transfer that has only alice's branch.
func (c *testCluster) begun(ctx context.Context) *client.Tx {
	c.t.Helper()
	tx, err := c.Client.Begin(ctx, hangTimeout)
	if err != nil {
		c.t.Fatal(err)
	}
	if _, err := tx.Enlist(ctx, client.JSON("bank-a", add("alice", -1))); err != nil {
		c.t.Fatal(err)
	}
	return tx
}

// mustFinish commits a transaction and waits for its delivery.
func (c *testCluster) mustFinish(ctx context.Context, tx *client.Tx) {
	c.t.Helper()
	r, err := tx.Commit(ctx)
	if err != nil || r.Outcome != client.Committed || !r.Delivered {
		c.t.Errorf("%s, which was under way: %+v, %v", tx.ID, r, err)
	}
}

// room returns the node's status, which describes its disk.
func (c *testCluster) room(ctx context.Context) *decreev1.StatusResponse {
	st, err := c.Client.NodeStatus(ctx, c.Nodes[0].Endpoint)
	if err != nil {
		return nil
	}
	return st
}

// raw returns a gRPC client without the SDK's retries.
func (c *testCluster) raw() decreev1.TransactionsClient {
	c.t.Helper()
	conn, err := grpc.NewClient(c.Nodes[0].Endpoint, grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		c.t.Fatal(err)
	}
	c.t.Cleanup(func() { conn.Close() })
	return decreev1.NewTransactionsClient(conn)
}

func retryDelay(s *status.Status) (delay int64) {
	for _, d := range s.Details() {
		if retry, ok := d.(*errdetails.RetryInfo); ok {
			delay = int64(retry.GetRetryDelay().AsDuration())
		}
	}
	return delay
}

// clusterStatus returns the status as the command line prints it.
func (c *testCluster) clusterStatus() string {
	c.t.Helper()
	out, err := exec.Command(build(c.t, "failpoints"), "cluster", "status", "--endpoints", c.Nodes[0].Endpoint).CombinedOutput()
	if err != nil {
		c.t.Errorf("cluster status: %v", err)
	}
	return string(out)
}
