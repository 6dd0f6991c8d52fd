package message_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/message"
	"github.com/decree-tx/decree/participants/participanttest/brokers"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

func messageTo(destination string) participants.Branch {
	return branch(1, fmt.Sprintf(`{"destination": %q, "body": 1}`, destination))
}

// expectFindings checks the names that a participant reports. None may stop transactions.
func expectFindings(t *testing.T, p participants.Participant, want string) {
	t.Helper()
	findings, err := p.(participants.FitnessChecker).CheckFitness(t.Context())
	var names []string
	for _, f := range findings {
		if names = append(names, f.Name); !f.Latent {
			t.Errorf("%s is not latent", f.Name)
		}
	}
	if got := strings.Join(names, " "); err != nil || got != want {
		t.Errorf("the findings are %q (%v), want %q", got, err, want)
	}
}

// expectHeld checks that a message waits because of a finding, which is the participant's only one.
func expectHeld(t *testing.T, p participants.Participant, b participants.Branch, finding string) {
	t.Helper()
	if err := commitOnce(t, p, b); !isUndeliverableWith(err, finding) || !isUndeliverableWith(err, "accept") {
		t.Errorf("got %v, want the finding %s", err, finding)
	}
	expectFindings(t, p, finding)
}

// awaitHeld waits until a participant has noticed a change of the destination.
func awaitHeld(t *testing.T, p participants.Participant, destination, finding string) {
	t.Helper()
	poll.Until(t, finding, func() bool { return isUndeliverableWith(commitOnce(t, p, messageTo(destination)), finding) })
}

func TestNATSHoldsMessagesThatAStreamWouldLose(t *testing.T) {
	tier.From(t, tier.CI)
	server := brokers.NATS(t, `no_auth_user: admin
authorization: {users: [{user: admin, password: pw},
  {user: publisher, password: pw, permissions: {publish: "*.*", subscribe: "_INBOX.>"}},
  {user: reader, password: pw, permissions: {publish: {deny: "$JS.API.CONSUMER.>"}}}]}`)
	t.Setenv("NATS_TEST_PASSWORD", "pw")
	js := connectToJetStream(t, server)
	must := func(_ any, err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	add := func(name string, storage nats.StorageType, retention nats.RetentionPolicy) {
		must(js.AddStream(&nats.StreamConfig{Name: name, Subjects: []string{strings.ToLower(name) + ".*"}, Storage: storage, Retention: retention}))
	}
	consume := func(stream, filter string) {
		must(js.AddConsumer(stream, &nats.ConsumerConfig{Durable: "c", FilterSubject: filter, AckPolicy: nats.AckExplicitPolicy}))
	}
	expectStored := func(t *testing.T, stream string, want uint64) {
		t.Helper()
		if info, err := js.StreamInfo(stream); err != nil || info.State.Msgs != want {
			t.Errorf("got %+v and %v, want %d messages", info, err, want)
		}
	}
	openWith := func(t *testing.T, settings string) participants.Participant {
		return open(t, message.NATS(""), fmt.Sprintf(`{"servers": [%q]%s}`, server.Address, settings))
	}
	const as = `, "password": "env:NATS_TEST_PASSWORD", "user": `
	add("CACHE", nats.MemoryStorage, nats.LimitsPolicy)
	add("WORK", nats.FileStorage, nats.WorkQueuePolicy)

	t.Run("in memory", func(t *testing.T) {
		p, b := openWith(t, ""), messageTo("orders.paid")
		add("ORDERS", nats.MemoryStorage, nats.LimitsPolicy)
		expectHeld(t, p, b, "memory-stream:ORDERS")
		expectStored(t, "ORDERS", 0)
		must(nil, commitOnce(t, p, messageTo("work.new")))
		must(nil, js.DeleteStream("ORDERS"))
		add("ORDERS", nats.FileStorage, nats.LimitsPolicy)
		deliver(t, p, b)
		expectStored(t, "ORDERS", 1)
		expectFindings(t, p, "")
	})
	t.Run("without a consumer for the subject", func(t *testing.T) {
		p, b := openWith(t, ""), messageTo("events.paid")
		add("EVENTS", nats.FileStorage, nats.InterestPolicy)
		expectHeld(t, p, b, "no-consumer:EVENTS")
		consume("EVENTS", "events.shipped")
		deliver(t, p, messageTo("events.shipped"))
		expectHeld(t, p, b, "no-consumer:EVENTS")
		must(nil, js.DeleteConsumer("EVENTS", "c"))
		awaitHeld(t, p, "events.shipped", "no-consumer:EVENTS")
		consume("EVENTS", "")
		deliver(t, p, b)
		expectStored(t, "EVENTS", 1)
	})
	t.Run("accepted", func(t *testing.T) {
		expectHeld(t, openWith(t, `, "accept": ["memory-stream:OTHER"]`), messageTo("cache.a"), "memory-stream:CACHE")
		p := openWith(t, `, "accept": ["memory-stream:CACHE"]`)
		must(nil, commitOnce(t, p, messageTo("cache.a")))
		expectFindings(t, p, "memory-stream:CACHE")
	})
	t.Run("a user who may only publish", func(t *testing.T) {
		p := openWith(t, as+`"publisher"`)
		must(nil, commitOnce(t, p, messageTo("work.a")))
		must(nil, commitOnce(t, p, messageTo("work.b")))
	})
	t.Run("a user who may not list consumers", func(t *testing.T) {
		p, b := openWith(t, as+`"reader"`), messageTo("news.a")
		add("NEWS", nats.FileStorage, nats.InterestPolicy)
		expectHeld(t, p, b, "no-consumer:NEWS")
		consume("NEWS", "news.>")
		deliver(t, p, b)
		expectStored(t, "NEWS", 1)
	})
}

func TestKafkaHoldsMessagesThatOneOfSeveralReplicasWouldAcknowledge(t *testing.T) {
	tier.From(t, tier.Verify)
	authority, certificate, key := certificates(t)
	t.Setenv("DECREE_CA_PEM", string(authority))
	t.Setenv("DECREE_KAFKA", brokers.KafkaPassword)
	k := kafkaServer{brokers.Kafka(t, brokers.KafkaOptions{Brokers: 2, Certificate: certificate, Key: key})}
	const topic, finding = "orders", "min-insync-replicas:orders"
	k.CreateTopic(t, topic, 1)
	k.Allow(t, topic)
	setMinInSync := func(value string) {
		request := kmsg.NewPtrIncrementalAlterConfigsRequest()
		request.Resources = []kmsg.IncrementalAlterConfigsRequestResource{{
			ResourceType: kmsg.ConfigResourceTypeTopic, ResourceName: topic,
			Configs: []kmsg.IncrementalAlterConfigsRequestResourceConfig{{Name: "min.insync.replicas", Value: &value}},
		}}
		if answer, err := request.RequestWith(t.Context(), k.Client(t)); err != nil || answer.Resources[0].ErrorCode != 0 {
			t.Fatalf("set min.insync.replicas: %v, %+v", err, answer)
		}
	}
	awaitHeldBy := func(p participants.Participant) {
		poll.Until(t, finding, func() bool {
			message.AgeKafkaTopic(p, topic, time.Hour)
			return isUndeliverableWith(commitOnce(t, p, messageTo(topic)), finding)
		})
		expectFindings(t, p, finding)
	}

	p := k.open(t)
	deliver(t, p, messageTo(topic))
	setMinInSync("1")
	awaitHeldBy(p)
	if err := commitOnce(t, open(t, message.Kafka(""), k.plain(`, "accept": ["min-insync-replicas"]`)), messageTo(topic)); err != nil {
		t.Errorf("with the risk accepted: %v", err)
	}
	setMinInSync("2")
	deliver(t, p, messageTo(topic))

	// A user who may only write is held only while the risk is visible.
	setMinInSync("1")
	writer := open(t, message.Kafka(""), k.secure(withCA+`, "user": "decree", "password": "env:DECREE_KAFKA"`))
	deliver(t, writer, messageTo(topic))
	k.Brokers[1-k.AwaitPartitions(t, topic, 1, 2)[0]].Kill()
	k.AwaitPartitions(t, topic, 1, 1)
	awaitHeldBy(writer)
}

func (s rabbitServer) testTransientQueue(t *testing.T) {
	c, config := channel(t, s.Address), fmt.Sprintf(`{"servers": [%q]%%s}`, s.Address)
	declare := func(name string, durable, exclusive bool, arguments amqp.Table) {
		if _, err := c.QueueDeclare(name, durable, false, exclusive, false, arguments); err != nil {
			t.Fatal(err)
		}
	}
	p, b := open(t, message.RabbitMQ(""), fmt.Sprintf(config, "")), messageTo("transient")
	if err := commitOnce(t, p, b); !isUndeliverableWith(err, "not routed") {
		t.Errorf("without a queue: %v", err)
	}
	declare("transient", false, false, nil)
	expectHeld(t, p, b, "transient-queue:transient")
	deliver(t, open(t, message.RabbitMQ(""), fmt.Sprintf(config, `, "accept": ["transient-queue"]`)), messageTo("transient"))
	if n, err := c.QueueDelete("transient", false, false, false); err != nil || n != 1 {
		t.Fatalf("the queue had %d messages (%v), want only the accepted one", n, err)
	}
	declare("transient", true, false, amqp.Table{amqp.QueueTypeArg: amqp.QueueTypeQuorum})
	deliver(t, p, b)
	expectFindings(t, p, "")
	declare("exclusive", true, true, nil)
	expectHeld(t, p, messageTo("exclusive"), "transient-queue:exclusive")

	s.Control("add_user", "writer", "pw")
	s.Control("set_permissions", "writer", "^$", ".*", "^$")
	t.Setenv("RABBIT_TEST_PASSWORD", "pw")
	deliver(t, open(t, message.RabbitMQ(""), fmt.Sprintf(config, `, "user": "writer", "password": "env:RABBIT_TEST_PASSWORD"`)), messageTo("transient"))
}
