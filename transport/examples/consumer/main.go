// Consumer applies each transfer in a NATS stream exactly once, although messages can arrive more
// than once. It moves money from bank-a to bank-b of "decree dev", and prints each message's ID and
// its outcome. DECREE_ENDPOINTS names the cluster.
//
//	consumer NATS_URL STREAM
//
// A message is a JSON object such as {"from": "alice", "to": "bob", "amount": 30}.
package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log"
	"os"
	"strings"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/decree-tx/decree/transport/client"
)

// timeout bounds the work on one message.
const timeout = 30 * time.Second

func main() {
	if len(os.Args) != 3 {
		log.Fatal("usage: consumer NATS_URL STREAM")
	}
	log.Fatal(consume(context.Background(), os.Args[1], os.Args[2]))
}

// consume returns only if it fails.
func consume(ctx context.Context, url, stream string) error {
	c, err := client.New(client.ConfigFromEnv())
	if err != nil {
		return err
	}
	defer c.Close()
	conn, err := nats.Connect(url)
	if err != nil {
		return err
	}
	defer conn.Close()
	js, err := jetstream.New(conn)
	if err != nil {
		return err
	}
	// With one unacknowledged message at a time, a redelivery cannot be overtaken.
	consumer, err := js.CreateOrUpdateConsumer(ctx, stream, jetstream.ConsumerConfig{Durable: "transfers", MaxAckPending: 1, AckWait: 2 * timeout})
	if err != nil {
		return err
	}
	messages, err := consumer.Messages()
	if err != nil {
		return err
	}
	for {
		m, err := messages.Next()
		if err != nil {
			return err
		}
		if err := handle(ctx, c, m); err != nil {
			log.Print(err) // NATS did not get the answer, and will deliver the message again.
		}
	}
}

// handle applies a message, and only then acknowledges it or asks for a redelivery.
func handle(ctx context.Context, c *client.Client, m jetstream.Msg) error {
	id, _, _ := strings.Cut(m.Headers().Get(jetstream.MsgIDHeader), "#")
	branches, err := transfer(m.Data())
	if id == "" || err != nil {
		fmt.Println(id, "malformed")
		return m.Term()
	}

	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	result, err := c.Submit(ctx, client.Transaction{Key: "transfers/" + id, Branches: branches})
	if err == nil {
		err = result.Err()
	}
	aborted, isAborted := errors.AsType[*client.AbortedError](err)
	rejected, isRejected := errors.AsType[*client.Error](err)
	switch {
	case errors.Is(err, client.ErrDamaged):
		fmt.Println(id, "needs an operator:", err)
		return m.Term()
	case err == nil, isRejected && rejected.FirstOutcome == client.Committed:
		fmt.Println(id, "applied")
		return m.Ack()
	case isAborted && !aborted.Reason.Retry:
		fmt.Println(id, "refused:", err)
		return m.Term()
	default:
		fmt.Println(id, "postponed:", err)
		return m.NakWithDelay(time.Second)
	}
}

// transfer returns the same branches for every copy of a message.
func transfer(body []byte) ([]client.Branch, error) {
	var t struct {
		From, To string
		Amount   int64
	}
	if err := json.Unmarshal(body, &t); err != nil {
		return nil, err
	}
	if t.From == "" || t.To == "" || t.Amount <= 0 {
		return nil, errors.New("a transfer needs two accounts and a positive amount")
	}
	type object = map[string]any
	return []client.Branch{
		client.JSON("bank-a", object{"ops": []object{{"op": "add", "key": t.From, "amount": -t.Amount, "min": 0}}}),
		client.JSON("bank-b", object{"ops": []object{{"op": "add", "key": t.To, "amount": t.Amount}}}),
	}, nil
}
