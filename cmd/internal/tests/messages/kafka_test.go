package messages

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/decree-tx/decree/participants/participanttest/brokers"
	"github.com/decree-tx/decree/participants/participanttest/databases"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/participants/participanttest/tier"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/certs"
)

// kafka is a real Kafka cluster. It is one broker, or in a full run three brokers that decree reaches
// with TLS and SCRAM.
type kafka struct {
	*brokers.KafkaCluster
	t            testing.TB
	registration map[string]any
	partitions   int
	kills        int
}

func startKafka(t testing.TB, via route) broker {
	k := &kafka{t: t, partitions: 6}
	if tier.Current() >= tier.Verify {
		k.startSecured()
	} else {
		k.KafkaCluster = brokers.Kafka(t, brokers.KafkaOptions{Advertise: via})
		k.registration = servers(k.Addresses...)
	}
	k.CreateTopic(t, destination, k.partitions)
	return k
}

func (k *kafka) startSecured() {
	ca, err := certs.NewAuthority("test", 4*time.Hour)
	must(k.t, err)
	pair, err := certs.Issue(ca, certs.Request{Identity: certs.Identity{Role: certs.Participant, Name: "broker"}, Hosts: []string{"127.0.0.1"}, Lifetime: 2 * time.Hour})
	must(k.t, err)
	k.KafkaCluster = brokers.Kafka(k.t, brokers.KafkaOptions{Brokers: 3, Certificate: pair.Certificate, Key: pair.Key})
	k.Allow(k.t, destination)
	k.registration = servers(k.SecureAddresses...)
	k.registration["user"] = brokers.KafkaUser
	for name, content := range map[string][]byte{"ca": ca.Certificate, "password": []byte(brokers.KafkaPassword)} {
		path := filepath.Join(k.t.TempDir(), name)
		must(k.t, os.WriteFile(path, content, 0o600))
		k.registration[name] = "file:" + path
	}
}

func (k *kafka) settings() map[string]any { return k.registration }

// kill kills a partition's leader. Every second time, it also kills the next broker, which leaves
// fewer replicas than min.insync.replicas.
func (k *kafka) kill() func() {
	k.kills++
	return k.killBrokers(min(2-k.kills%2, len(k.Brokers)))
}

// killBrokers kills the leader of a partition and the n-1 brokers after it. The restart first waits
// until the remaining brokers have taken over.
func (k *kafka) killBrokers(n int) (restart func()) {
	leader := int(k.AwaitPartitions(k.t, destination, k.partitions, len(k.Brokers))[k.kills%k.partitions])
	victims := slices.Concat(k.Brokers, k.Brokers)[leader : leader+n]
	for _, s := range victims {
		s.Kill()
	}
	return func() {
		if left := len(k.Brokers) - n; left > 0 {
			k.AwaitPartitions(k.t, destination, k.partitions, left)
		}
		for _, s := range victims {
			s.Start()
		}
	}
}

func (k *kafka) read(context.Context) (all []received) {
	for _, r := range k.Records(k.t, destination, k.partitions) {
		all = append(all, received{string(r.Key), header(r, "Message-Sequence"), r.Value})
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

func (k *kafka) connect() publisher {
	// Lingering would slow down publishers that wait for each acknowledgement.
	client := k.Client(k.t, kgo.ProducerLinger(0))
	return func(id, key string, body []byte) func() error {
		done := make(chan error, 1)
		record := &kgo.Record{Topic: destination, Key: []byte(key), Value: body, Headers: []kgo.RecordHeader{{Key: "Message-Id", Value: []byte(id)}}}
		client.Produce(k.t.Context(), record, func(_ *kgo.Record, err error) { done <- err })
		return func() error { return <-done }
	}
}

// The in-sync set shrinks to one replica, and later the topic gets more partitions while decree
// publishes and its leader is killed.
func TestKafkaLosesReplicasAndGainsPartitions(t *testing.T) {
	tier.From(t, tier.Verify)
	const keys, step = 20, 200
	k := startKafka(t, direct).(*kafka)
	c := startCluster(t, "kafka", k)
	registerCounters(c, databases.ForTest(t, databases.Postgres, databases.Options{}))
	w := startWorkload(c, keys)
	w.begin(step)
	w.wait()
	c.awaitBacklog(0)

	restart := k.killBrokers(2)
	k.AwaitPartitions(t, destination, k.partitions, 1)
	w.begin(step)
	w.wait()
	poll.NoError(t, "every message to wait, with the missing replicas as the cause", func() error {
		page, err := c.Admin.Deliveries(t.Context(), &decreev1.ListDeliveriesRequest{Participant: destination, PageSize: 2 * step})
		if err != nil {
			return err
		}
		if n := c.awaitBacklog(step); n != step {
			t.Fatalf("%d of %d messages are waiting, although one replica is not enough", n, step)
		}
		if n := len(page.GetDeliveries()); n != step { // A delivery is listed only once it has stalled.
			return fmt.Errorf("%d of %d messages are listed", n, step)
		}
		var causes []string
		for _, d := range page.GetDeliveries() {
			causes = append(causes, d.GetLastError())
		}
		if all := strings.Join(slices.Compact(causes), "\n"); !strings.Contains(all, "min.insync.replicas") {
			return errors.New(all)
		}
		return nil
	})
	restart()
	c.awaitBacklog(0)
	k.AwaitPartitions(t, destination, k.partitions, len(k.Brokers))
	must(t, audit(k.read(t.Context()), keys, 2*step/keys))

	old := k.partitions
	w.begin(step)
	k.partitions = 11
	k.GrowTopic(t, destination, k.partitions)
	poll.Until(t, "the same leader to use the new partitions", func() bool {
		w.begin(writers)
		ends, err := k.EndOffsets(destination, k.partitions)
		return err == nil && slices.Max(ends[old:]) > 0
	})
	leader := c.leader()
	must(t, leader.Kill())
	w.begin(step)
	must(t, leader.Start())
	w.wait()
	c.awaitBacklog(0)
	checkGrownTopic(t, k.Records(t, destination, k.partitions), w.begun)
}

// checkGrownTopic checks that a consumer that drops repeats by their IDs gets every message once.
func checkGrownTopic(t *testing.T, all []*kgo.Record, want int) {
	ids, applied := map[string]bool{}, map[string]bool{}
	for _, r := range all {
		if id := header(r, "Message-Id"); !ids[id] {
			var body numbered
			must(t, json.Unmarshal(r.Value, &body))
			ids[id], applied[fmt.Sprint(string(r.Key), "/", body.N)] = true, true
		}
	}
	if len(ids) != want || len(applied) != want {
		t.Errorf("got %d IDs for %d different messages, want %d", len(ids), len(applied), want)
	}
	t.Logf("%d messages and %d repeats", want, len(all)-want)
}
