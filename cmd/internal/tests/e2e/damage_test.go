package e2e

// If a DBA rolls back a prepared branch before its commit arrives, decree must not report success (R9).
// The client, tx show, tx list and the leader's log all name the damaged branch. The damage stays on
// record, and the other branch commits as decided.

import (
	"bytes"
	"context"
	"strings"
	"testing"

	"github.com/decree-tx/decree/cmd/internal/commands"
	"github.com/decree-tx/decree/cmd/internal/localcluster"
	"github.com/decree-tx/decree/participants/participanttest/databases"
	"github.com/decree-tx/decree/participants/participanttest/tier"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/client"
)

func TestManualRollbackIsReportedAsDamage(t *testing.T) {
	tier.From(t, tier.CI)
	m := &shopTest{testCluster: startSecuredCluster(t, localcluster.Config{})}
	postgres := databases.ForTest(t, databases.Postgres, databases.Options{})
	m.register("orders", "postgres", postgres, orderTables)
	ctx, cancel := context.WithTimeout(t.Context(), hangTimeout)
	defer cancel()
	config := map[string]any{"dsn": "file:" + m.Dir() + "/orders.dsn", "raw_sql": true}
	if _, err := m.Client.PutParticipant(ctx, &decreev1.Participant{Name: "orders", Driver: "postgres", Config: mustStruct(t, config)}); err != nil {
		t.Fatal(err)
	}

	// Hold the leader after it decides to commit and before it delivers the decision.
	m.holdAll("after-decision")
	defer m.releaseAll("after-decision")
	txid := mustTxID(t)
	told := make(chan answer, 1)
	go func() {
		r, err := m.Client.Submit(ctx, client.Transaction{TxID: txid, Branches: []client.Branch{
			client.JSON("orders", map[string]any{"sql": "UPDATE stock SET available = 7 WHERE item = $1", "args": []any{"book"}, "expect_rows": 1}),
			client.JSON("bank-a", add("alice", 7)),
		}})
		told <- answer{r, err}
	}()
	leader := m.awaitAnyHeld("after-decision")
	gid, err := postgres.Query(ctx, "orders", "SELECT gid FROM pg_prepared_xacts")
	if err != nil || !strings.Contains(gid, txid) {
		t.Fatalf("prepared: %q, %v", gid, err)
	}
	if err := postgres.Exec(ctx, "orders", "ROLLBACK PREPARED '"+gid+"'"); err != nil {
		t.Fatal(err)
	}
	m.releaseAll("after-decision")

	outcome := <-told
	if outcome.err == nil {
		outcome.err = outcome.result.Err()
	}
	if outcome.err == nil || !strings.Contains(outcome.err.Error(), "heuristic") {
		t.Errorf("the client was told: %v, %v", outcome.result, outcome.err)
	}
	for _, args := range [][]string{{"tx", "show", txid}, {"tx", "list", "--damaged"}} {
		var stdout, stderr bytes.Buffer
		t.Setenv(endpointsEnv, leader.Endpoint)
		commands.Run(ctx, args, strings.NewReader(""), &stdout, &stderr)
		if text := stdout.String(); !strings.Contains(text, txid) || !strings.Contains(text, "heuristic") {
			t.Errorf("decree %s:\n%s%s", strings.Join(args, " "), text, stderr.String())
		}
	}
	awaitStatus(t, leader.Endpoint, exitDamaged, "orders rolled back or lost a branch that should have committed", "That participant is missing the change.", "decree tx resolve "+txid+" --branch 1")
	m.logged(leader, "damaged transaction: a branch's outcome differs from the decision")
	m.logged(leader, "receipt=heuristic-abort")
	m.check("bank-a", "alice", 7)
}
