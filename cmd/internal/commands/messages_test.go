package commands

// A broker must receive a message once if its transaction commits, even after an outage, and never
// if it aborts. A payload that no broker would accept is rejected.

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"

	"github.com/nats-io/nats.go"

	"github.com/decree-tx/decree/cmd/internal/cli"
	"github.com/decree-tx/decree/participants/participanttest/brokers"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

func TestMessagesFollowTheCommit(t *testing.T) {
	tier.From(t, tier.CI)
	broker := brokers.NATS(t, "")
	js := func() nats.JetStreamContext {
		conn, err := nats.Connect("nats://" + broker.Address)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(conn.Close)
		js, err := conn.JetStream()
		if err != nil {
			t.Fatal(err)
		}
		return js
	}
	if _, err := js().AddStream(&nats.StreamConfig{Name: "ORDERS", Subjects: []string{"orders.>"}}); err != nil {
		t.Fatal(err)
	}

	node := newSingleNode(t)
	r := node.startAndLead(t)
	for name, how := range map[string][]string{
		"messages": {"--driver", "nats", "--config", fmt.Sprintf(`{"servers": [%q]}`, broker.Address)},
		"dice":     {"--driver", "sim", "--config", `{"success_rate": 0.5}`},
	} {
		if put := run(t, nil, "", append([]string{"participant", "put", name, "--endpoints", node.grpc}, how...)...); put.exit != cli.ExitOK {
			t.Fatal(put.stderr)
		}
	}
	submit := func(message string) string {
		return postJSON(t, "http://"+node.http+"/v1/transactions",
			fmt.Sprintf(`{"wait": "WAIT_DECISION", "branches": [{"participant": "dice", "json": {}}, {"participant": "messages", "json": %s}]}`, message))
	}
	if answer := submit(`{"destination": "orders.*", "body": 1}`); !strings.Contains(answer, "wildcard") {
		t.Errorf("a wildcard: %s", answer)
	}

	committed := map[string]bool{}
	for i := range 60 {
		if i == 20 {
			broker.Kill()
		}
		if i == 40 {
			broker.Start()
		}
		answer := submit(fmt.Sprintf(`{"destination": "orders.shipped", "body": %d}`, i))
		if strings.Contains(answer, "OUTCOME_COMMITTED") {
			committed[fmt.Sprint(i)] = true
		} else if !strings.Contains(answer, "OUTCOME_ABORTED") {
			t.Fatalf("got %s", answer)
		}
	}
	if len(committed) == 0 || len(committed) == 60 {
		t.Fatalf("%d of 60 have committed: the dice are loaded", len(committed))
	}
	waiting := func() string {
		return strings.TrimSpace(run(t, nil, "", "tx", "list", "--unfinished", "-q", "--endpoints", node.grpc).stdout)
	}
	r.await("all messages to be acknowledged", func() bool { return waiting() == "" })

	stream := js()
	info, err := stream.StreamInfo("ORDERS")
	if err != nil {
		t.Fatal(err)
	}
	for at := uint64(1); at <= info.State.LastSeq; at++ {
		m, err := stream.GetMsg("ORDERS", at)
		if err != nil {
			t.Fatal(err)
		}
		var order json.Number
		if err := json.Unmarshal(m.Data, &order); err != nil || !committed[order.String()] {
			t.Errorf("message %d, %q: not one of a commit, or there twice", at, m.Data)
		}
		delete(committed, order.String())
	}
	if len(committed) > 0 {
		t.Errorf("no messages for %v", committed)
	}

	// For a subject without a stream, decree reports the missing stream and delivers the message
	// later.
	r.await("a commit", func() bool {
		return strings.Contains(submit(`{"destination": "news.today", "body": 1}`), "OUTCOME_COMMITTED")
	})
	r.await("advice about the stream", func() bool {
		id, _, _ := strings.Cut(waiting(), "\n")
		return strings.Contains(run(t, nil, "", "tx", "show", id, "--endpoints", node.grpc).stdout, "nats stream add")
	})
	if _, err := stream.AddStream(&nats.StreamConfig{Name: "NEWS", Subjects: []string{"news.>"}}); err != nil {
		t.Fatal(err)
	}
	r.await("the message to be acknowledged", func() bool { return waiting() == "" })
	r.end()
}
