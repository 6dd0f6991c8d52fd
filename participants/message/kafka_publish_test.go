package message_test

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"sync"
	"testing"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/message"
	"github.com/decree-tx/decree/participants/participanttest/poll"
)

// numbered returns n branches with one key, whose bodies count from 0.
func numbered(topic, key string, n int) (run []participants.Branch) {
	for i := range n {
		run = append(run, branch(1, fmt.Sprintf(`{"destination": %q, "key": %q, "body": %d}`, topic, key, i)))
	}
	return run
}

// deliverRun commits a run until all of it is acknowledged, as the coordinator does.
func deliverRun(t *testing.T, p participants.Participant, run []participants.Branch) {
	ctx, cancel := context.WithTimeout(t.Context(), poll.Timeout)
	defer cancel()
	var last error
	if poll.Wait(ctx, "the acknowledgements", func() (bool, error) {
		var n int
		n, last = p.(participants.RunCommitter).CommitRun(ctx, run)
		run = run[n:]
		return len(run) == 0, nil
	}) != nil {
		t.Errorf("%d branches are not published: %v", len(run), last)
	}
}

func wantNumberedOnce(t *testing.T, all []*kgo.Record, want int) {
	t.Helper()
	next := map[string]int{}
	for _, r := range all {
		if key := string(r.Key); string(r.Value) == strconv.Itoa(next[key]) {
			next[key]++
		} else {
			t.Fatalf("key %s has %.20s instead of %d", key, r.Value, next[key])
		}
	}
	if len(all) != want {
		t.Errorf("got %d records, want %d", len(all), want)
	}
}

func TestKafkaKeepsOrderWhenBatchesFail(t *testing.T) {
	brokers := cluster(t, kfake.SeedTopics(2, "orders"))
	requests := 0
	brokers.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.Produce}, Err: kerr.UnknownServerError, Count: 10, When: func(kmsg.Request) bool { requests++; return requests%3 == 0 }})
	p := open(t, message.Kafka(""), kafkaConfig(brokers, `, "max_message": 8000`))
	var all sync.WaitGroup
	for key := range 8 {
		all.Go(func() { deliverRun(t, p, numbered("orders", strconv.Itoa(key), 50)) })
	}
	all.Wait()
	wantNumberedOnce(t, records(t, brokers, "orders"), 400)
}

func TestKafkaSendsBacklogInBatches(t *testing.T) {
	brokers := cluster(t, kfake.SeedTopics(1, "orders"))
	p := open(t, message.Kafka(""), kafkaConfig(brokers, ""))
	requests := brokers.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.Produce}, Observe: true, Count: -1})
	deliverRun(t, p, numbered("orders", "a", 250))
	wantNumberedOnce(t, records(t, brokers, "orders"), 250)
	if n := requests.Hits(); n > 125 {
		t.Errorf("250 messages took %d requests", n)
	}
}

// A leader whose follower is slow stores the batch and answers REQUEST_TIMED_OUT, here more often
// than the limit of retries.
func TestKafkaSlowReplicaCausesNoDuplicates(t *testing.T) {
	brokers := cluster(t, kfake.SeedTopics(1, "orders"))
	brokers.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.Produce}, Err: kerr.RequestTimedOut, Count: 6})
	p := open(t, message.Kafka(""), kafkaConfig(brokers, ""))
	if n, err := p.(participants.RunCommitter).CommitRun(t.Context(), numbered("orders", "a", 3)); n != 3 {
		t.Fatalf("%d acknowledged: %v", n, err)
	}
	all := records(t, brokers, "orders")
	wantNumberedOnce(t, all, 3)
	if all[0].ProducerID < 0 {
		t.Error("the producer is not idempotent")
	}
}

func TestKafkaHungBrokerAndUnknownTopicDelayNoOthers(t *testing.T) {
	brokers := cluster(t, kfake.NumBrokers(2), kfake.SeedTopics(1, "hung", "orders"))
	if err := errors.Join(brokers.MoveTopicPartition("hung", 0, 0), brokers.MoveTopicPartition("orders", 0, 1)); err != nil {
		t.Fatal(err)
	}
	hanging, release := make(chan struct{}), make(chan struct{})
	hang := sync.OnceFunc(func() { close(hanging) })
	brokers.ControlKey(int16(kmsg.Produce), func(kmsg.Request) (kmsg.Response, error, bool) {
		if brokers.CurrentNode() == 0 {
			hang()
			brokers.SleepControl(func() { <-release })
		}
		return nil, nil, false
	})
	p := open(t, message.Kafka(""), kafkaConfig(brokers, ""))
	var held sync.WaitGroup
	for key := range 100 {
		held.Go(func() { deliverRun(t, p, numbered("hung", strconv.Itoa(key), 1)) })
	}
	<-hanging
	if _, ok := errors.AsType[*participants.Undeliverable](commitOnce(t, p, numbered("missing", "a", 1)[0])); !ok {
		t.Error("a message for a missing topic is not undeliverable")
	}
	deliverRun(t, p, numbered("orders", "a", 20))
	close(release)
	held.Wait()
	wantNumberedOnce(t, records(t, brokers, "orders"), 20)
}

func TestKafkaPublishesWithoutIdempotentWritePermission(t *testing.T) {
	brokers := cluster(t, kfake.SeedTopics(1, "orders"))
	brokers.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.InitProducerID}, Err: kerr.ClusterAuthorizationFailed, Count: -1})
	deliverRun(t, open(t, message.Kafka(""), kafkaConfig(brokers, "")), numbered("orders", "a", 20))
	all := records(t, brokers, "orders")
	wantNumberedOnce(t, all, 20)
	if all[0].ProducerID >= 0 {
		t.Errorf("the producer has the ID %d", all[0].ProducerID)
	}
}
