package messages

import (
	"bufio"
	"context"
	"fmt"
	"os"
	"os/exec"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/decree-tx/decree/cmd/internal/harness/testcluster"
	"github.com/decree-tx/decree/cmd/internal/localcluster"
	"github.com/decree-tx/decree/participants/participanttest/brokers"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/participants/participanttest/tier"
	"github.com/decree-tx/decree/transport/client"
)

const consumerExample = "transport/examples/consumer"

// The example consumer reads the whole stream twice, as if its acknowledgements had been lost, and
// decree's leader is killed in between.
func TestExampleConsumerAppliesEachMessageOnce(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	server := brokers.NATS(t, "")
	conn, err := nats.Connect(server.Address)
	must(t, err)
	defer conn.Close()
	js, err := conn.JetStream(nats.MaxWait(poll.Timeout))
	must(t, err)
	_, err = js.AddStream(&nats.StreamConfig{Name: destination})
	must(t, err)
	c := cluster{testcluster.Start(t, binary, localcluster.Config{}), t}
	testcluster.StartKV(t, c.Cluster, "bank-a", "bank-b")
	program := testcluster.Binary(t, consumerExample, testcluster.Release)
	c.deposit("bank-a", "alice", 100)

	messages := []struct {
		id      string
		amount  int
		outcome string
	}{
		{"c/t1/1", 30, "c/t1/1 applied"},
		{"c/t1/1#x7", 30, "c/t1/1 applied"},
		{"c/t2/1", 500, "c/t2/1 refused"},
		{"c/t3/1", -1, "c/t3/1 malformed"},
		{"c/t1/1#y8", 31, "c/t1/1 applied"}, // as if a new version of the consumer built other branches
		{"c/t4/1", 30, "c/t4/1 applied"},
	}
	for _, m := range messages {
		_, err := js.Publish(destination, fmt.Appendf(nil, `{"from": "alice", "to": "bob", "amount": %d}`, m.amount), nats.MsgId(m.id))
		must(t, err)
	}
	readAll := func() {
		ctx, cancel := context.WithTimeout(t.Context(), poll.Timeout)
		cmd := exec.CommandContext(ctx, program, server.Address, destination)
		cmd.Env, cmd.Stderr = []string{"DECREE_ENDPOINTS=" + strings.Join(c.Endpoints(), ",")}, os.Stderr
		output, err := cmd.StdoutPipe()
		must(t, err)
		must(t, cmd.Start())
		defer cmd.Wait() // It reports the kill.
		defer cancel()
		lines := bufio.NewScanner(output)
		for _, m := range messages {
			for lines.Scan() && strings.Contains(lines.Text(), "postponed") {
				t.Log(lines.Text())
			}
			if !strings.HasPrefix(lines.Text(), m.outcome) {
				t.Fatalf("the consumer printed %q, want %q", lines.Text(), m.outcome)
			}
		}
	}
	readAll()
	c.deposit("bank-a", "alice", 1000) // The refused transfer must stay refused.
	must(t, js.DeleteConsumer(destination, "transfers"))
	must(t, c.leader().Kill())
	readAll()
	if alice, bob := c.deposit("bank-a", "alice", 0), c.deposit("bank-b", "bob", 0); alice != "1040" || bob != "60" {
		t.Errorf("alice has %s and bob %s, want 1040 and 60", alice, bob)
	}
}

// deposit returns the account's new balance.
func (c cluster) deposit(bank, account string, amount int) string {
	c.t.Helper()
	ctx, cancel := context.WithTimeout(c.t.Context(), poll.Timeout)
	defer cancel()
	ops := []map[string]any{{"op": "add", "key": account, "amount": amount}, {"op": "get", "key": account}}
	result, err := c.Client.Submit(ctx, client.Transaction{
		Key: fmt.Sprint(account, amount), Timeout: time.Minute, Branches: []client.Branch{client.JSON(bank, map[string]any{"ops": ops})},
	})
	must(c.t, err)
	must(c.t, result.Err())
	var balances map[string]string
	must(c.t, result.Results.JSON(bank, &balances))
	return balances[account]
}

func TestManualQuotesExampleConsumer(t *testing.T) {
	tier.From(t, tier.CI)
	page, err := os.ReadFile("../../../../docs/build/messages.md")
	must(t, err)
	source, err := os.ReadFile("../../../../" + consumerExample + "/main.go")
	must(t, err)
	quotes := regexp.MustCompile("(?s)```go\n(.*?)```").FindAllStringSubmatch(string(page), -1)
	if len(quotes) == 0 {
		t.Error("the manual has no Go code")
	}
	for _, quote := range quotes {
		if !strings.Contains(string(source), quote[1]) {
			t.Errorf("the example does not contain %s", quote[1])
		}
	}
}
