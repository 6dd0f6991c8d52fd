package message_test

// These tests use a real RabbitMQ server. They check that no message is lost, however often the
// server dies, and that an unroutable message is retried.

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"

	"github.com/hashicorp/go-hclog"
	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/message"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

func channel(t *testing.T, address string) *amqp.Channel {
	t.Helper()
	conn, err := amqp.Dial("amqp://guest:guest@" + address)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { conn.Close() }) // the server may be dead
	c, err := conn.Channel()
	if err != nil {
		t.Fatal(err)
	}
	return c
}

// take takes all messages from a queue.
func take(t *testing.T, c *amqp.Channel, queue string) (all []amqp.Delivery) {
	t.Helper()
	for {
		m, ok, err := c.Get(queue, true)
		if err != nil {
			t.Fatal(err)
		}
		if !ok {
			return all
		}
		all = append(all, m)
	}
}

func TestRabbitMQ(t *testing.T) {
	tier.From(t, tier.Verify)
	server := startRabbitMQ(t)
	queues := channel(t, server.Address)
	config := fmt.Sprintf(`{"servers": [%q]}`, server.Address)
	p := open(t, message.RabbitMQ(""), config)
	declare := func(queue string, arguments amqp.Table) {
		t.Helper()
		if _, err := queues.QueueDeclare(queue, true, false, false, false, arguments); err != nil {
			t.Fatal(err)
		}
	}

	t.Run("a message arrives intact and waits for its queue", func(t *testing.T) {
		b := branch(3, `{"destination": "shipped", "key": "4711", "headers": {"Type": "größer: ja"}, "body": {"n": 1.50}}`)
		for range 3 {
			if err := commitOnce(t, p, b); !isUndeliverableWith(err, `declare the queue "shipped"`) {
				t.Errorf("without a queue: %v", err)
			}
		}
		declare("shipped", nil)
		if err := commitOnce(t, p, b); err != nil {
			t.Fatal(err)
		}
		all := take(t, queues, "shipped")
		if len(all) != 1 {
			t.Fatalf("%d messages", len(all))
		}
		m := all[0]
		if string(m.Body) != `{"n": 1.50}` || m.ContentType != "application/json" || m.Headers["Type"] != "größer: ja" || m.Headers["Message-Key"] != "4711" ||
			m.MessageId != fmt.Sprintf("%s/%s/3", b.Cluster, b.TxID) || m.DeliveryMode != amqp.Persistent {
			t.Errorf("got %+v", m)
		}
	})

	t.Run("a full queue refuses it", func(t *testing.T) {
		declare("full", amqp.Table{"x-max-length": 1, "x-overflow": "reject-publish"})
		const payload = `{"destination": "full", "body": 1}`
		if err := commitOnce(t, p, branch(1, payload)); err != nil {
			t.Error(err)
		}
		if err := commitOnce(t, p, branch(1, payload)); !isUndeliverableWith(err, "may be full") {
			t.Errorf("got %v", err)
		}
	})

	t.Run("properties and headers arrive", server.testProperties)
	t.Run("a rejected message does not affect the others", server.testRejectedMessages)
	t.Run("a blocked connection is reported and gets no copies", server.testBlocked)
	t.Run("mandatory can be turned off", server.testNotMandatory)
	t.Run("certificate authentication", server.testCertificateLogin)
	t.Run("a transient queue gets no messages", server.testTransientQueue)

	t.Run("a registration is checked", func(t *testing.T) {
		for config, want := range map[string]string{
			config: "",
			fmt.Sprintf(`{"servers": [%q], "exchange": "amq.topic"}`, server.Address):                           "",
			fmt.Sprintf(`{"servers": [%q], "exchange": "events"}`, server.Address):                              "no exchange 'events'",
			fmt.Sprintf(`{"servers": [%q], "vhost": "shop"}`, server.Address):                                   "vhost shop not found",
			fmt.Sprintf(`{"servers": [%q], "user": "decree", "password": "env:DECREE_RABBIT"}`, server.Address): "username or password",
		} {
			t.Setenv("DECREE_RABBIT", "hunter2")
			ctx, cancel := context.WithTimeout(t.Context(), poll.Timeout)
			_, err := message.RabbitMQ("").Probe(ctx, participants.Registration{Config: []byte(config)}, hclog.NewNullLogger())
			cancel()
			if want == "" && err != nil || want != "" && (!errors.Is(err, participants.ErrUnfit) || !strings.Contains(err.Error(), want)) {
				t.Errorf("%s: %v; want %q", config, err, want)
			}
		}
	})

	t.Run("no message is lost when the server dies", func(t *testing.T) {
		declare("orders", nil)
		server.SyncDeclarations()
		const writers, each = 8, 100
		var all sync.WaitGroup
		var mu sync.Mutex
		want := map[string]bool{}
		progress := make(chan struct{}, writers*each)
		for range writers {
			all.Go(func() {
				for i := range each {
					b := branch(i+1, fmt.Sprintf(`{"destination": "orders", "body": %d}`, i))
					deliver(t, p, b)
					mu.Lock()
					want[fmt.Sprintf("%s/%s/%d", b.Cluster, b.TxID, b.Number)] = true
					mu.Unlock()
					progress <- struct{}{}
				}
			})
		}
		for range writers * each / 4 {
			<-progress
		}
		server.Kill()
		server.Start()
		all.Wait()

		found := map[string]bool{}
		for _, m := range take(t, channel(t, server.Address), "orders") {
			if !want[m.MessageId] {
				t.Errorf("%s is there, and was never published", m.MessageId)
			}
			found[m.MessageId] = true
		}
		if len(found) != len(want) {
			t.Errorf("%d messages, want %d", len(found), len(want))
		}
	})
}

func TestRabbitMQPayloads(t *testing.T) {
	for payload, want := range map[string]string{
		`{"destination": "orders", "body": 1}`:                                                          "",
		`{"destination": "amq.rabbitmq.reply-to.x", "body": 1}`:                                         "reserved for RabbitMQ",
		`{"destination": "orders", "headers": {"CC": "x"}, "body": 1}`:                                  "RabbitMQ control header",
		`{"destination": "orders", "headers": {"bcc": "x"}, "body": 1}`:                                 "RabbitMQ control header",
		`{"destination": "orders", "headers": {"A": "` + strings.Repeat("x", 16<<10) + `"}, "body": 1}`: "headers: got 1 headers with",
	} {
		err := message.RabbitMQ("").CheckPayload([]byte(`{"servers": ["127.0.0.1:5672"]}`), []byte(payload))
		if want == "" && err != nil || want != "" && (err == nil || !strings.Contains(err.Error(), want)) {
			t.Errorf("%.100s: %v; want %q", payload, err, want)
		}
	}
}

func TestRabbitMQRejectsInvalidProperties(t *testing.T) {
	long := strings.Repeat("x", 256)
	for fields, want := range map[string]string{
		`"tombstone": true, "key": "k"`:                                  "only Kafka",
		`"body": 1, "properties": {"message_id": "x"}`:                   "message_id",
		`"body": 1, "properties": {"priority": 256}`:                     "priority",
		`"body": 1, "properties": {"expiration": "-1"}`:                  "invalid expiration",
		`"body": 1, "properties": {"timestamp": "1969-01-01T00:00:00Z"}`: "before 1970",
		`"body": 1, "properties": {"reply_to": "amq.rabbitmq.reply-to"}`: "does not consume replies",
		`"body": 1, "properties": {"type": "` + long + `"}`:              "type is 256 bytes",
	} {
		err := message.RabbitMQ("").CheckPayload([]byte(`{"servers": ["127.0.0.1:5672"]}`), []byte(`{"destination": "orders", `+fields+`}`))
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%.100s: %v; want %q", fields, err, want)
		}
	}
}
