package message_test

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"strconv"
	"strings"
	"sync"
	"testing"

	"github.com/google/uuid"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/message"
	"github.com/decree-tx/decree/participants/participanttest/poll"
)

// anyKafka creates a topic with one partition on the plain-text brokers that DECREE_TEST_KAFKA
// lists, or else on kfake. It returns a participant, the topic, and a function that reads n records.
func anyKafka(t *testing.T, maxMessageBytes int) (participants.Participant, string, func(n int) []*kgo.Record) {
	t.Helper()
	servers := strings.Split(os.Getenv("DECREE_TEST_KAFKA"), ",")
	if servers[0] == "" {
		servers = cluster(t).ListenAddrs()
	}
	topic := "decree-test-" + uuid.NewString()
	client, err := kgo.NewClient(kgo.SeedBrokers(servers...))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(client.Close)
	create := kmsg.NewPtrCreateTopicsRequest()
	create.Topics = []kmsg.CreateTopicsRequestTopic{{Topic: topic, NumPartitions: 1, ReplicationFactor: -1,
		Configs: []kmsg.CreateTopicsRequestTopicConfig{{Name: "max.message.bytes", Value: new(strconv.Itoa(maxMessageBytes))}}}}
	if answer, err := create.RequestWith(t.Context(), client); err != nil || answer.Topics[0].ErrorCode != 0 {
		t.Fatalf("create a topic: %v, %+v", err, answer)
	}
	t.Cleanup(func() {
		remove := kmsg.NewPtrDeleteTopicsRequest()
		remove.TopicNames, remove.Topics = []string{topic}, []kmsg.DeleteTopicsRequestTopic{{Topic: &topic}}
		if _, err := remove.RequestWith(context.Background(), client); err != nil {
			t.Error(err)
		}
	})
	client.AddConsumeTopics(topic)
	p := open(t, message.Kafka(""), fmt.Sprintf(`{"servers": ["%s"], "insecure": true}`, strings.Join(servers, `", "`)))
	return p, topic, func(n int) (all []*kgo.Record) {
		ctx, cancel := context.WithTimeout(t.Context(), poll.Timeout)
		defer cancel()
		for len(all) < n {
			fetched := client.PollFetches(ctx)
			if err := fetched.Err(); err != nil {
				t.Fatal(err)
			}
			all = append(all, fetched.Records()...)
		}
		return all
	}
}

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

func TestKafkaTombstoneAndHeaders(t *testing.T) {
	p, topic, read := anyKafka(t, 1<<20)
	b := branch(1, fmt.Sprintf(`{"messages": [{"destination": %q, "key": "17", "body_base64": ""}, {"destination": %[1]q, "key": "17", "tombstone": true}]}`, topic))
	b.Sequence, b.Traceparent, b.Tracestate = "7", "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01", "shop=1"
	deliver(t, p, b)
	all := read(2)
	if all[0].Value == nil || all[1].Value != nil {
		t.Errorf("got the values %#v and %#v, want empty and nil", all[0].Value, all[1].Value)
	}
	if header(all[1], "Message-Sequence") != "7.001" || header(all[1], "tracestate") != "shop=1" {
		t.Errorf("got the headers %q", all[1].Headers)
	}
}

// The topic's limit is below the size of a batch, and one message exceeds it on its own.
func TestKafkaRejectedMessageBlocksOnlyItsKey(t *testing.T) {
	p, topic, read := anyKafka(t, 2000)
	deliverRun(t, p, numbered(topic, "first", 1))
	blocked := numbered(topic, "blocked", 20)
	blocked[5] = branch(1, fmt.Sprintf(`{"destination": %q, "key": "blocked", "body": %q}`, topic, strings.Repeat("x", 3000)))
	var others sync.WaitGroup
	for key := range 4 {
		others.Go(func() {
			if n, err := p.(participants.RunCommitter).CommitRun(t.Context(), numbered(topic, strconv.Itoa(key), 50)); n != 50 {
				t.Errorf("key %d: %d acknowledged, %v", key, n, err)
			}
		})
	}
	if n, err := p.(participants.RunCommitter).CommitRun(t.Context(), blocked); n != 5 {
		t.Errorf("%d acknowledged, want 5: %v", n, err)
	}
	_, err := p.(participants.RunCommitter).CommitRun(t.Context(), blocked[5:])
	if _, ok := errors.AsType[*participants.Undeliverable](err); !ok || !strings.Contains(err.Error(), "max.message.bytes") {
		t.Errorf("got %v", err)
	}
	others.Wait()
	deliverRun(t, p, numbered(topic, "last", 1))
	wantNumberedOnce(t, read(207), 207)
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

func TestKafkaPublishesToRecreatedTopic(t *testing.T) {
	brokers := cluster(t, kfake.SeedTopics(1, "orders"))
	p := open(t, message.Kafka(""), kafkaConfig(brokers, ""))
	deliverRun(t, p, numbered("orders", "a", 3))
	if err := errors.Join(brokers.DeleteTopic("orders"), brokers.CreateTopic("orders", 1, nil)); err != nil {
		t.Fatal(err)
	}
	deliverRun(t, p, numbered("orders", "b", 3))
	wantNumberedOnce(t, records(t, brokers, "orders"), 3)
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

// kfake has no OAUTHBEARER, so this test checks the client's message against RFC 7628.
func TestKafkaLoginWithToken(t *testing.T) {
	brokers := cluster(t, kfake.NumBrokers(1), kfake.SeedTopics(1, "orders"))
	brokers.Control(func(r kmsg.Request) (kmsg.Response, error, bool) {
		brokers.KeepControl()
		answer := r.ResponseKind()
		switch r := r.(type) {
		case *kmsg.SASLHandshakeRequest:
			if r.Mechanism != "OAUTHBEARER" {
				answer.(*kmsg.SASLHandshakeResponse).ErrorCode = kerr.UnsupportedSaslMechanism.Code
			}
		case *kmsg.SASLAuthenticateRequest:
			if string(r.SASLAuthBytes) != "n,,\x01auth=Bearer right\x01logicalCluster=c1\x01\x01" {
				answer.(*kmsg.SASLAuthenticateResponse).ErrorCode = kerr.SaslAuthenticationFailed.Code
			}
		default:
			return nil, nil, false
		}
		return answer, nil, true
	})
	issuer := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if id, secret, _ := r.BasicAuth(); id != "decree" || secret != "hunter2" {
			w.WriteHeader(http.StatusUnauthorized)
			return
		}
		w.Header().Set("Content-Type", "application/json")
		fmt.Fprint(w, `{"access_token": "right", "expires_in": 3600}`)
	}))
	defer issuer.Close()
	t.Setenv("DECREE_SECRET", "hunter2")
	t.Setenv("DECREE_BEARER", "wrong")
	const extensions = `, "extensions": {"logicalCluster": "c1"}`
	b := branch(1, `{"destination": "orders", "body": 1}`)

	p := open(t, message.Kafka(""), kafkaConfig(brokers, extensions+`, "token": "env:DECREE_BEARER"`))
	if err := commitOnce(t, p, b); err == nil || !strings.Contains(err.Error(), "authentication with the token failed") {
		t.Errorf("with a wrong token: %v", err)
	}
	t.Setenv("DECREE_BEARER", "right")
	deliver(t, p, b)

	deliver(t, open(t, message.Kafka(""), kafkaConfig(brokers, extensions+fmt.Sprintf(`, "oauth2": {"token_url": %q, "client_id": "decree", "client_secret": "env:DECREE_SECRET"}`, issuer.URL))), b)
}
