package e2e

import (
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/decree-tx/decree/cmd/internal/localcluster"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/participants/participanttest/tier"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/client"
)

func TestStatusExplainsEachKindOfFailure(t *testing.T) {
	tier.From(t, tier.CI)
	c := startSecuredCluster(t, localcluster.Config{Args: steadyLeader}) // The simulated service exists at one node only.
	all := strings.Join(c.Endpoints(), ",")
	awaitStatus(t, all, exitOK, "All is well. ", " is the leader, and all participants are reachable.")

	// A transaction that waits for a slow vote holds its key at the other participant.
	slow := mustStruct(t, map[string]any{"prepare_delay": "1m"})
	if _, err := c.Client.PutParticipant(t.Context(), &decreev1.Participant{Name: "slow", Driver: "sim", Config: slow}); err != nil {
		t.Fatal(err)
	}
	holder := mustTxID(t)
	held := make(chan error, 1)
	go func() {
		_, err := c.Client.Submit(t.Context(), client.Transaction{TxID: holder, Timeout: time.Minute, Branches: []client.Branch{
			client.JSON("bank-a", add("alice", 1)), client.JSON("slow", map[string]any{}),
		}})
		held <- err
	}()
	poll.Until(t, "bank-a to hold the key", func() bool {
		found, err := c.Admin.CheckParticipant(t.Context(), "bank-a")
		return err == nil && found.GetPrepared() == 1
	})
	poll.Until(t, "the lock to be told", func() bool {
		refused, err := c.Client.Submit(t.Context(), client.Transaction{Branches: []client.Branch{client.JSON("bank-a", add("alice", 1))}})
		return err == nil && refused.Outcome == client.Aborted &&
			strings.HasPrefix(run(t, "status", "--endpoints", all).stdout, "A lock is held")
	})
	awaitStatus(t, all, exitFailed, "A lock is held at bank-a: ", "by transaction "+holder, "Transactions that need the lock abort.", "decree tx abort "+holder)
	if got := run(t, "tx", "abort", holder, "--endpoints", all); got.exit != exitOK {
		t.Errorf("what status says to type: exit %d, %s%s", got.exit, got.stdout, got.stderr)
	}
	<-held

	// A participant stops and restarts.
	down := c.banks["bank-b"]
	if err := down.Kill(); err != nil {
		t.Fatal(err)
	}
	awaitStatus(t, all, exitFailed, "bank-b is unreachable: connection refused. ", "Start bank-b (127.0.0.1:", "); decree retries automatically.")
	if err := down.Start(); err != nil {
		t.Fatal(err)
	}
	poll.Until(t, "bank-b to answer again", func() bool {
		for range 10 { // Successes end the report of the earlier aborts.
			c.Client.Submit(t.Context(), client.Transaction{Branches: []client.Branch{client.JSON("bank-a", add("alice", 1))}})
		}
		return strings.HasPrefix(run(t, "status", "--endpoints", all).stdout, "All is well.")
	})

	// A simulated participant is unreachable once its node is no longer the leader.
	if got := run(t, "cluster", "transfer-leader", "--endpoints", all); got.exit != exitOK {
		t.Fatal(got.stderr)
	}
	awaitStatus(t, all, exitFailed, "slow is unreachable: the service is simulated in another node's process", "Transfer leadership back (decree cluster transfer-leader n")
	poll.NoError(t, "slow to have no unfinished transaction", func() error {
		if got := run(t, "participant", "delete", "slow", "--endpoints", all); got.exit != exitOK {
			return errors.New(got.stderr)
		}
		return nil
	})

	// One node fails, then a majority, and then all.
	gone := c.Nodes[0]
	if err := gone.Kill(); err != nil {
		t.Fatal(err)
	}
	awaitStatus(t, all, exitFailed, "n1 (", ") is unreachable. The other nodes keep working. If a node has exited, read the last line of its log first. Start n1")
	awaitStatus(t, c.Endpoints()[1], exitFailed, "n1 (", ") is unreachable.") // n1 is not among the endpoints.
	if err := c.Nodes[1].Kill(); err != nil {
		t.Fatal(err)
	}
	awaitStatus(t, all, exitUnavailable, "n1 (", ") and n2 (", ") are unreachable, and a quorum needs 2 of 3 nodes", "No transactions can run.", "Start n1 and n2; ")
	if err := c.Nodes[2].Kill(); err != nil {
		t.Fatal(err)
	}
	awaitStatus(t, all, exitUnavailable, "No node is reachable at "+c.Endpoints()[0], "The cluster was not checked.", "Start the nodes", "their logs say")
}

func TestStuckTransactionIsReported(t *testing.T) {
	tier.From(t, tier.CI)
	c := startSecuredCluster(t, localcluster.Config{})
	c.holdAll("after-decision")
	defer c.releaseAll("after-decision")
	txid := mustTxID(t)
	told := make(chan error, 1)
	go func() {
		_, err := c.Client.Submit(t.Context(), client.Transaction{TxID: txid, Wait: client.WaitDecision, Branches: []client.Branch{
			client.JSON("bank-a", add("alice", 1)), client.JSON("bank-b", add("bob", 1)),
		}})
		told <- err
	}()
	c.awaitAnyHeld("after-decision")
	if err := c.banks["bank-b"].Kill(); err != nil {
		t.Fatal(err)
	}
	c.releaseAll("after-decision")
	if err := <-told; err != nil {
		t.Fatal(err)
	}
	all := strings.Join(c.Endpoints(), ",")
	poll.NoError(t, "tx show to name bank-b", func() error {
		first, _, _ := strings.Cut(run(t, "tx", "show", txid, "--endpoints", all).stdout, "\n")
		if !strings.HasPrefix(first, "bank-b has not confirmed the commit decided ") ||
			!strings.HasSuffix(first, "connection refused. bank-a has committed. Start bank-b; decree retries automatically.") {
			return errors.New(first)
		}
		return nil
	})
	poll.Until(t, "the list to say so too", func() bool {
		listed := run(t, "tx", "list", "--endpoints", all).stdout
		return strings.Contains(listed, "committing") && strings.Contains(listed, "bank-b has not confirmed the commit decided ")
	})
}
