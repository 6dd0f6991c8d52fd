package message_test

// These tests inject faults that a real broker cannot produce on demand, with kfake, the in-memory
// cluster of franz-go. TestKafka runs against a real broker.

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/loopback/ports"
	"github.com/decree-tx/decree/participants/message"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/participants/participanttest/tier"
	"github.com/decree-tx/decree/participants/remote"
)

func cluster(t *testing.T, options ...kfake.Opt) *kfake.Cluster {
	t.Helper()
	c, err := kfake.NewCluster(append(options, kfake.BrokerConfigs(map[string]string{"min.insync.replicas": "2"}))...)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(c.Close)
	return c
}

// kafkaConfig registers all brokers, with more settings.
func kafkaConfig(c *kfake.Cluster, settings string) string {
	return fmt.Sprintf(`{"servers": ["%s"]%s}`, strings.Join(c.ListenAddrs(), `", "`), settings)
}

// records reads a topic with an independent client.
func records(t *testing.T, c *kfake.Cluster, topic string) (all []*kgo.Record) {
	t.Helper()
	want := int64(0)
	for _, p := range c.PartitionInfos(topic) {
		want += p.HighWatermark
	}
	client, err := kgo.NewClient(kgo.SeedBrokers(c.ListenAddrs()...), kgo.ConsumeTopics(topic))
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()
	for int64(len(all)) < want {
		fetched := client.PollFetches(t.Context())
		if err := fetched.Err(); err != nil {
			t.Fatal(err)
		}
		all = append(all, fetched.Records()...)
	}
	return all
}

func header(r *kgo.Record, name string) string {
	for _, h := range r.Headers {
		if h.Key == name {
			return string(h.Value)
		}
	}
	return ""
}

func TestKafkaPublishesWhileBrokersDie(t *testing.T) {
	tier.From(t, tier.CI)
	dir := t.TempDir()
	// Reserve the ports, because the brokers restart on them.
	var reserved []int
	for range 3 {
		reserved = append(reserved, int(netip.MustParseAddrPort(ports.ForTest(t)).Port()))
	}
	brokers := cluster(t, kfake.Ports(reserved...), kfake.DataDir(dir), kfake.SyncWrites(), kfake.SeedTopics(6, "orders"))
	// One answer in five is lost, after the message was written.
	lossy := func(c *kfake.Cluster) {
		n := 0
		c.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.Produce}, Err: kerr.RequestTimedOut, Count: -1, When: func(kmsg.Request) bool { n++; return n%5 == 0 }})
	}
	lossy(brokers)
	p := open(t, message.Kafka(""), kafkaConfig(brokers, ""))

	const writers, each = 8, 50
	var all sync.WaitGroup
	var mu sync.Mutex
	want := map[string]bool{}
	progress := make(chan struct{}, writers*each)
	for range writers {
		all.Go(func() {
			for i := range each {
				b := branch(i+1, fmt.Sprintf(`{"destination": "orders", "key": "%d", "body": %d}`, i, i))
				deliver(t, p, b)
				mu.Lock()
				want[fmt.Sprintf("%s/%s/%d", b.Cluster, b.TxID, b.Number)] = true
				mu.Unlock()
				progress <- struct{}{}
			}
		})
	}
	for range 4 {
		for range writers * each / 8 {
			<-progress
		}
		brokers.ShufflePartitionLeaders()
		for range writers * each / 16 {
			<-progress
		}
		brokers.Close()
		brokers = cluster(t, kfake.Ports(reserved...), kfake.DataDir(dir), kfake.SyncWrites())
		lossy(brokers)
	}
	all.Wait()

	found := map[string]bool{}
	for _, r := range records(t, brokers, "orders") {
		id := header(r, "Message-Id")
		if !want[id] {
			t.Errorf("%s is there, and was never published", id)
		}
		found[id] = true
	}
	if len(found) != len(want) {
		t.Errorf("%d messages, want %d", len(found), len(want))
	}
}

// Each error says how to fix it, and the message is published after the fix.
func TestKafkaRefusals(t *testing.T) {
	tier.From(t, tier.CI)
	brokers := cluster(t, kfake.NumBrokers(2), kfake.SeedTopics(1, "orders"))
	b := branch(1, `{"destination": "orders", "key": "4711", "body": 1}`)
	for _, c := range []struct {
		key        kmsg.Key
		partitions []int32
		err        *kerr.Error
		want       string
	}{
		{kmsg.Produce, nil, kerr.TopicAuthorizationFailed, "kafka-acls.sh"},
		{kmsg.Produce, nil, kerr.NotEnoughReplicas, "min.insync.replicas"},
		{kmsg.Produce, nil, kerr.NotLeaderForPartition, "NOT_LEADER"},
		{kmsg.Produce, nil, kerr.InvalidRecord, "INVALID_RECORD"},
		{kmsg.Metadata, []int32{0}, kerr.LeaderNotAvailable, "partition 0: it has no leader"},
	} {
		p := open(t, message.Kafka(""), kafkaConfig(brokers, ""))
		fault := brokers.Fault(kfake.Fault{Keys: []kmsg.Key{c.key, kmsg.Produce}, Topic: "orders", Partitions: c.partitions, Err: c.err, Count: -1})
		if err := commitOnce(t, p, b); err == nil || !strings.Contains(err.Error(), c.want) {
			t.Errorf("%s: %v; want %q", c.err.Message, err, c.want)
		}
		fault.Remove()
		deliver(t, p, b)
	}
}

// The node's network rules also apply to the addresses that brokers advertise.
func TestKafkaChecksAdvertisedAddresses(t *testing.T) {
	tier.From(t, tier.CI)
	brokers := cluster(t, kfake.NumBrokers(1), kfake.SeedTopics(1, "orders"))
	_, port, _ := net.SplitHostPort(brokers.ListenAddrs()[0])
	number, err := strconv.Atoi(port)
	if err != nil {
		t.Fatal(err)
	}
	var host string
	brokers.ControlKey(int16(kmsg.Metadata), func(r kmsg.Request) (kmsg.Response, error, bool) {
		brokers.KeepControl()
		request := r.(*kmsg.MetadataRequest)
		answer := request.ResponseKind().(*kmsg.MetadataResponse)
		answer.Brokers = []kmsg.MetadataResponseBroker{{NodeID: 0, Host: host, Port: int32(number)}}
		for _, topic := range request.Topics {
			answer.Topics = append(answer.Topics, kmsg.MetadataResponseTopic{Topic: topic.Topic, Partitions: []kmsg.MetadataResponseTopicPartition{{}}})
		}
		return answer, nil, true
	})
	for _, c := range []struct{ host, networks, settings, want string }{
		{"127.0.0.1", "127.0.0.1/32", "", ""},
		{"127.0.0.2", "127.0.0.1/32", "", "is outside the node's participant-networks"},
		{"127.0.0.2", "127.0.0.1/32", `, "insecure": true`, "is outside the node's participant-networks"},
		{"kafka.invalid", "", "", "it is not a loopback address"},
	} {
		host = c.host
		d := message.Kafka(remote.Networks(c.networks))
		config := kafkaConfig(brokers, c.settings)
		_, err := d.Probe(t.Context(), participants.Registration{Config: []byte(config)}, hclog.NewNullLogger())
		if c.want == "" && err != nil || c.want != "" && (!errors.Is(err, participants.ErrUnfit) || !strings.Contains(err.Error(), c.want)) {
			t.Errorf("probe with %s: %v; want %q", c.host, err, c.want)
		}
		err = commitOnce(t, open(t, d, config), branch(1, `{"destination": "orders", "body": 1}`))
		if c.want == "" && err != nil || c.want != "" && (err == nil || !strings.Contains(err.Error(), c.want)) {
			t.Errorf("publish with %s: %v; want %q", c.host, err, c.want)
		}
	}
}

// The driver notices a dead broker even while it has nothing to publish.
func TestKafkaDetectsOutageWhileIdle(t *testing.T) {
	brokers := cluster(t, kfake.NumBrokers(2))
	p := open(t, message.Kafka(""), kafkaConfig(brokers, ""))
	if _, err := p.Recover(t.Context(), ""); err != nil {
		t.Fatal(err)
	}
	brokers.Close()
	poll.Until(t, "the driver to notice that the brokers are down", func() bool {
		_, err := p.Recover(t.Context(), "")
		return err != nil
	})
}

// A commit fails when the server answers wrongly or never answers.
func TestKafkaCommitFailsOnNonKafkaServer(t *testing.T) {
	tier.From(t, tier.CI)
	for name, answer := range map[string]func(net.Conn){
		"silent":   func(net.Conn) {},
		"huge":     func(c net.Conn) { c.Write(binary.BigEndian.AppendUint64(nil, 0x7fffffff<<32|1)) }, // The client sees any error.
		"negative": func(c net.Conn) { c.Write(binary.BigEndian.AppendUint64(nil, 1)) },                // The client sees any error.
		"closing":  func(c net.Conn) { c.Close() },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			listener, err := net.Listen("tcp", "127.0.0.1:0")
			if err != nil {
				t.Fatal(err)
			}
			defer listener.Close() // the test is over
			go func() {
				for {
					conn, err := listener.Accept()
					if err != nil {
						return
					}
					answer(conn)
					go io.Copy(io.Discard, conn) // until the other side gives up
				}
			}()
			p := open(t, message.Kafka(""), fmt.Sprintf(`{"servers": [%q]}`, listener.Addr()))
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			defer cancel()
			if err := p.Commit(ctx, branch(1, `{"destination": "orders", "body": 1}`)); err == nil {
				t.Error("it was acknowledged")
			}
		})
	}
}

func TestKafkaPayloadsAndConfigs(t *testing.T) {
	for payload, want := range map[string]string{
		`{"destination": "orders.shipped_2-x", "body": 1}`:                        "",
		`{"destination": "orders/shipped", "body": 1}`:                            "invalid topic name",
		`{"destination": "größer", "body": 1}`:                                    "invalid topic name",
		`{"destination": "orders", "tombstone": true}`:                            "requires the key",
		`{"destination": "orders", "properties": {}, "body": 1}`:                  "only RabbitMQ",
		`{"destination": "..", "body": 1}`:                                        "invalid topic name",
		`{"destination": "__consumer_offsets", "body": 1}`:                        "reserved for Kafka",
		`{"destination": "orders", "headers": {"message-id": "x"}, "body": 1}`:    "reserved for the message ID",
		`{"destination": "orders", "body": "` + strings.Repeat("x", 1<<20) + `"}`: "the limit is",
	} {
		err := message.Kafka("").CheckPayload([]byte(`{"servers": ["127.0.0.1:9092"]}`), []byte(payload))
		if want == "" && err != nil || want != "" && (err == nil || !strings.Contains(err.Error(), want)) {
			t.Errorf("%.100s: %v; want %q", payload, err, want)
		}
	}
	const user = `{"servers": ["kafka:9093"], "user": "decree", "password": "env:P"`
	for config, want := range map[string]string{
		user + `}`:                                          "",
		user + `, "mechanism": "PLAIN"}`:                    "",
		user + `, "mechanism": "GSSAPI"}`:                   "use one of PLAIN, SCRAM-SHA-256, SCRAM-SHA-512",
		user + `, "mechanism": "OAUTHBEARER"}`:              "requires token or oauth2",
		user + `, "token": "env:T"}`:                        "set only one of",
		user + `, "exchange": "x"}`:                         `unknown field "exchange"`,
		`{"servers": ["kafka:9093"], "mechanism": "PLAIN"}`: "requires user and password",
	} {
		err := message.Kafka("").Check([]byte(config))
		if want == "" && err != nil || want != "" && (err == nil || !strings.Contains(err.Error(), want)) {
			t.Errorf("%s: %v; want %q", config, err, want)
		}
	}
}
