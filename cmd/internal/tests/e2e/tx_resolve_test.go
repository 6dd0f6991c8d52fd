package e2e

// If a participant is permanently lost before it acknowledges a commit, the transaction waits until an
// operator resolves the branch (R10). The command shows the evidence and asks for confirmation. The
// transaction then counts as delivered, and the participant can be deleted. Every node's audit trail
// has the operator, the action and the reason, even after all nodes are killed.

import (
	"bytes"
	"context"
	"os"
	"strings"
	"testing"

	"github.com/decree-tx/decree/cmd/internal/commands"
	"github.com/decree-tx/decree/cmd/internal/localcluster"
	"github.com/decree-tx/decree/participants/participanttest/tier"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/client"
)

// confirmLength is how many characters of the end of the txid an operator types to confirm.
const confirmLength = 6

func TestOperatorResolvesBranchOfLostParticipant(t *testing.T) {
	tier.From(t, tier.CI)
	c := startSecuredCluster(t, localcluster.Config{})
	ctx, cancel := context.WithTimeout(t.Context(), hangTimeout)
	defer cancel()
	c.await("the level that has resolved branches", func(ctx context.Context) bool {
		for _, s := range c.Nodes {
			status, err := c.Client.NodeStatus(ctx, s.Endpoint)
			if err != nil || status.GetLevel() != status.GetNewestLevel() {
				return false
			}
		}
		return true
	})
	decree := func(stdin string, args ...string) (string, int) {
		var stdout, stderr bytes.Buffer
		t.Setenv(endpointsEnv, c.Nodes[0].Endpoint+","+c.Nodes[1].Endpoint+","+c.Nodes[2].Endpoint)
		code := commands.Run(ctx, args, strings.NewReader(stdin), &stdout, &stderr)
		return stdout.String() + stderr.String(), code
	}
	says := func(text string, words ...string) {
		t.Helper()
		for _, w := range words {
			if !strings.Contains(text, w) {
				t.Errorf("no %q in\n%s", w, text)
			}
		}
	}

	// bank-b and its disk are lost between the decision and its delivery.
	c.holdAll("after-decision")
	defer c.releaseAll("after-decision")
	txid := mustTxID(t)
	told := make(chan answer, 1)
	go func() {
		r, err := c.Client.Submit(ctx, client.Transaction{TxID: txid, Wait: client.WaitDecision, Branches: []client.Branch{
			client.JSON("bank-a", add("alice", 7)), client.JSON("bank-b", add("bob", 7)),
		}})
		told <- answer{r, err}
	}()
	c.awaitAnyHeld("after-decision")
	c.must(c.banks["bank-b"].Kill())
	if err := os.Remove(c.Path("bank-b" + ".db")); err != nil {
		t.Fatal(err)
	}
	c.releaseAll("after-decision")
	if a := <-told; a.err != nil || a.result.Outcome != client.Committed {
		t.Fatal(a)
	}
	for _, s := range c.Nodes { // The commands below may read from any of them.
		c.await("bank-a's receipt at "+s.Name(), func(ctx context.Context) bool {
			tx := c.getOnce(ctx, s, txid)
			return tx.GetState() == decreev1.State_STATE_COMMITTING && tx.GetBranches()[0].GetReceipt() == decreev1.Receipt_RECEIPT_DONE
		})
	}
	text, code := decree("", "participant", "delete", "bank-b")
	if says(text, "unfinished"); code == 0 {
		t.Error("bank-b was removed while a commit is owed to it")
	}

	evidence, code := decree("", "tx", "resolve", txid, "--branch", "2")
	if says(evidence, "committing", "2 at bank-b", "no answer"); code != 0 {
		t.Errorf("exit code %d", code)
	}
	resolve := []string{"tx", "resolve", txid, "--branch", "2", "--as", "committed", "--reason", "seen in the backup"}
	text, code = decree("yes\n", resolve...)
	if says(text, "which matches the decision", "nothing was changed"); code == 0 {
		t.Error("resolved without confirmation")
	}
	text, code = decree(txid[len(txid)-confirmLength:]+"\n", resolve...)
	if says(text, "branch 2 at bank-b is resolved as committed; the transaction is committed"); code != 0 {
		t.Errorf("exit code %d", code)
	}
	if text, code = decree("", append(resolve, "--yes")...); code != 0 { // The command is idempotent.
		t.Errorf("exit code %d, %s", code, text)
	}
	text, code = decree("", "tx", "resolve", txid, "--branch", "2", "--as", "aborted", "--reason", "another mind", "--yes")
	if says(text, "AGAINST the decision", "with a different outcome"); code == 0 {
		t.Error("a second, different word was taken")
	}
	text, code = decree("", "participant", "delete", "bank-b", "--reason", "burnt down")
	if code != 0 {
		t.Errorf("exit code %d, %s", code, text)
	}

	for _, s := range c.Nodes {
		c.must(s.Kill())
	}
	for _, s := range c.Nodes {
		c.must(s.Start())
	}
	c.leader(0, nil)
	c.settled(txid)
	text, _ = decree("", "tx", "show", txid)
	says(text, "committed", "resolved as committed")
	for _, s := range c.Nodes {
		c.await("the trail at "+s.Name(), func(ctx context.Context) bool {
			var stdout bytes.Buffer
			commands.Run(ctx, []string{"audit", "--endpoints", s.Endpoint}, strings.NewReader(""), &stdout, &stdout)
			text := stdout.String()
			for _, want := range []string{"operator/ada", "resolve branch", txid, "branch 2 as committed", "seen in the backup", "delete participant", "burnt down"} {
				if !strings.Contains(text, want) {
					return false
				}
			}
			return strings.Contains(text, "resolve branch: refused") && strings.Contains(text, "another mind")
		})
	}
	c.await("alice's money", func(ctx context.Context) bool {
		r, err := c.Client.Submit(ctx, client.Transaction{Branches: []client.Branch{client.JSON("bank-a", add("alice", 1))}})
		return err == nil && r.Outcome == client.Committed
	})
}
