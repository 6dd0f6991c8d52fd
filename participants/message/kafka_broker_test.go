package message_test

import (
	"context"
	"encoding/base64"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/message"
	"github.com/decree-tx/decree/participants/participanttest/brokers"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

// TestKafka starts one real broker for all its subtests.
func TestKafka(t *testing.T) {
	tier.From(t, tier.Verify)
	authority, certificate, key := certificates(t)
	t.Setenv("DECREE_CA_PEM", string(authority))
	t.Setenv("DECREE_KAFKA", brokers.KafkaPassword)
	t.Setenv("DECREE_WRONG", "hunter3")
	k := kafkaServer{brokers.Kafka(t, brokers.KafkaOptions{Certificate: certificate, Key: key})}
	t.Run("a message arrives intact and waits for its topic", k.testWholeMessage)
	t.Run("a tombstone differs from an empty body", k.testTombstone)
	t.Run("a key has the partition that other clients choose", k.testPartitionOfKey)
	t.Run("a rejected message blocks only its key", k.testRejectedMessage)
	t.Run("a recreated topic gets the later messages", k.testRecreatedTopic)
	t.Run("a registration is checked", k.testRegistrations)
	t.Run("a message waits for the password and the permission", k.testPasswordAndPermission)
	t.Run("token authentication", k.testTokenLogin)
	t.Run("an idle topic's new partitions are used at once", k.testIdleTopicGrows)
	t.Run("a run of messages stays in one partition", k.testRunIsNotSplit)
	t.Run("the manual's consumers after partitions are added", k.testConsumersOfGrownTopic)
}

type kafkaServer struct{ *brokers.KafkaCluster }

func (k kafkaServer) plain(settings string) string {
	return fmt.Sprintf(`{"servers": [%q]%s}`, k.Addresses[0], settings)
}

func (k kafkaServer) secure(settings string) string {
	return fmt.Sprintf(`{"servers": [%q]%s}`, k.SecureAddresses[0], settings)
}

const withCA = `, "ca": "env:DECREE_CA_PEM"`

func (k kafkaServer) open(t *testing.T) participants.Participant {
	return open(t, message.Kafka(""), k.plain(""))
}

// The broker would create a missing topic if decree asked it to.
func (k kafkaServer) testWholeMessage(t *testing.T) {
	began := time.Now()
	p := k.open(t)
	b := branch(3, `{"destination": "shipped", "key": "4711", "headers": {"Type": "größer: ja"}, "body": {"n": 1.50}}`)
	b.Traceparent = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01"
	if err := commitOnce(t, p, b); !isUndeliverableWith(err, "kafka-topics.sh --bootstrap-server") {
		t.Errorf("without a topic: %v", err)
	}
	k.CreateTopic(t, "shipped", 7)
	if err := commitOnce(t, p, b); err != nil {
		t.Fatal(err)
	}
	all := k.Records(t, "shipped", 7)
	if len(all) != 1 {
		t.Fatalf("got %d messages, want 1", len(all))
	}
	r := all[0]
	if string(r.Value) != `{"n": 1.50}` || string(r.Key) != "4711" || header(r, "Type") != "größer: ja" || header(r, "traceparent") != b.Traceparent ||
		header(r, "Message-Id") != fmt.Sprintf("%s/%s/3", b.Cluster, b.TxID) || r.Timestamp.Before(began.Truncate(time.Millisecond)) || r.Timestamp.After(time.Now()) {
		t.Errorf("got %+v", r)
	}

	// A broker with default settings accepts the largest message that decree accepts by default.
	large := branch(1, `{"destination": "shipped", "body_base64": "`+strings.Repeat("AAAA", (1<<20-512)/3)+`"}`)
	if err := commitOnce(t, p, large); err != nil {
		t.Error(err)
	}
	if all := k.Records(t, "shipped", 7); len(all) != 2 {
		t.Errorf("got %d messages, want 2", len(all))
	}
}

func (k kafkaServer) testTombstone(t *testing.T) {
	k.CreateTopic(t, "customers", 1, "cleanup.policy=compact")
	p := k.open(t)
	b := branch(1, `{"messages": [{"destination": "customers", "key": "17", "body_base64": ""}, {"destination": "customers", "key": "17", "tombstone": true}]}`)
	b.Sequence, b.Traceparent, b.Tracestate = "7", "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01", "shop=1"
	deliver(t, p, b)
	if err := commitOnce(t, p, branch(1, `{"destination": "customers", "body": 1}`)); !isUndeliverableWith(err, "INVALID_RECORD") {
		t.Errorf("without a key in a compacted topic: %v", err)
	}
	all := k.Records(t, "customers", 1)
	if len(all) != 2 {
		t.Fatalf("got %d messages, want 2", len(all))
	}
	if all[0].Value == nil || all[1].Value != nil {
		t.Errorf("got the values %#v and %#v, want empty and nil", all[0].Value, all[1].Value)
	}
	if header(all[1], "Message-Sequence") != "7.001" || header(all[1], "tracestate") != "shop=1" {
		t.Errorf("got the headers %q", all[1].Headers)
	}
}

func (k kafkaServer) testPartitionOfKey(t *testing.T) {
	k.CreateTopic(t, "keys", 11)
	p := k.open(t)
	for n := range 100 {
		deliverRun(t, p, numbered("keys", strings.Repeat("ключ", n%5)+strconv.Itoa(n), 1))
	}
	all := k.Records(t, "keys", 11)
	if len(all) != 100 {
		t.Errorf("got %d messages, want 100", len(all))
	}
	theirs := kgo.StickyKeyPartitioner(nil).ForTopic("keys")
	for _, r := range all {
		if want := theirs.Partition(r, 11); int(r.Partition) != want {
			t.Errorf("%s is in partition %d, want %d", r.Key, r.Partition, want)
		}
	}
}

// The topic's limit is below the size of a batch, and one message exceeds it on its own.
func (k kafkaServer) testRejectedMessage(t *testing.T) {
	const topic = "small"
	k.CreateTopic(t, topic, 1, "max.message.bytes=2000")
	p := k.open(t)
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
	wantNumberedOnce(t, k.Records(t, topic, 1), 207)
}

func (k kafkaServer) testRecreatedTopic(t *testing.T) {
	k.CreateTopic(t, "recreated", 1)
	p := k.open(t)
	deliverRun(t, p, numbered("recreated", "a", 3))
	k.DeleteTopic(t, "recreated")
	k.CreateTopic(t, "recreated", 1)
	poll.NoError(t, "the new topic to replace the old", func() error {
		ends, err := k.EndOffsets("recreated", 1)
		if err == nil && ends[0] > 0 {
			return fmt.Errorf("it has %d records", ends[0])
		}
		return err
	})
	deliverRun(t, p, numbered("recreated", "b", 3))
	wantNumberedOnce(t, k.Records(t, "recreated", 1), 3)
}

func (k kafkaServer) testRegistrations(t *testing.T) {
	const login, wrong = `, "user": "decree", "password": "env:DECREE_KAFKA"`, `, "user": "decree", "password": "env:DECREE_WRONG"`
	for config, want := range map[string]string{
		k.plain(""):              "",
		k.secure(withCA + login): "",
		k.secure(withCA + login + `, "mechanism": "SCRAM-SHA-256"`):               "",
		k.secure(withCA + login + `, "mechanism": "PLAIN"`):                       "",
		k.secure(withCA + wrong):                                                  `authentication failed for user "decree"`,
		k.secure(withCA + wrong + `, "mechanism": "PLAIN"`):                       `authentication failed for user "decree"`,
		k.secure(withCA + `, "user": "stranger", "password": "env:DECREE_KAFKA"`): `authentication failed for user "stranger"`,
		k.secure(withCA):                        "may require user and password",
		k.secure(`, "insecure": false` + login): "certificate",
		k.secure(login):                         "tls endpoint",
		k.plain(withCA):                         "TLS",
		k.plain(login):                          "does not use SASL",
	} {
		ctx, cancel := context.WithTimeout(t.Context(), poll.Timeout)
		_, err := message.Kafka("").Probe(ctx, participants.Registration{Config: []byte(config)}, hclog.NewNullLogger())
		cancel()
		if want == "" && err != nil || want != "" && (!errors.Is(err, participants.ErrUnfit) || !strings.Contains(err.Error(), want)) {
			t.Errorf("%s: %v; want %q", config, err, want)
		}
		if err != nil && strings.Contains(err.Error(), "hunter") {
			t.Errorf("%v shows a password", err)
		}
	}
}

func (k kafkaServer) testPasswordAndPermission(t *testing.T) {
	k.CreateTopic(t, "guarded", 1)
	password := filepath.Join(t.TempDir(), "password")
	write := func(text string) {
		if err := os.WriteFile(password, []byte(text+"\n"), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	write("wrong")
	p := open(t, message.Kafka(""), k.secure(withCA+`, "user": "decree", "password": "file:`+password+`"`))
	b := branch(1, `{"destination": "guarded", "body": 1}`)
	if err := commitOnce(t, p, b); err == nil || !strings.Contains(err.Error(), "authentication failed") {
		t.Errorf("with a wrong password: %v", err)
	}
	write(brokers.KafkaPassword)
	poll.NoError(t, "the missing permission to be reported", func() error {
		if err := commitOnce(t, p, b); !isUndeliverableWith(err, "--allow-principal 'User:decree' --operation Write --topic guarded") {
			return fmt.Errorf("got %v", err)
		}
		return nil
	})
	k.Allow(t, "guarded")
	deliver(t, p, b)
	if all := k.Records(t, "guarded", 1); len(all) != 1 || all[0].ProducerID < 0 {
		t.Errorf("got %+v, want one record from an idempotent producer", all)
	}
}

// unsignedToken returns a JSON web token for the broker's user.
func unsignedToken(expires time.Time) string {
	encode := base64.RawURLEncoding.EncodeToString
	return encode([]byte(`{"alg":"none"}`)) + "." + encode(fmt.Appendf(nil, `{"sub":%q,"exp":%d}`, brokers.KafkaUser, expires.Unix())) + "."
}

func (k kafkaServer) testTokenLogin(t *testing.T) {
	k.CreateTopic(t, "tokens", 1)
	k.Allow(t, "tokens")
	valid := unsignedToken(time.Now().Add(time.Hour))
	b := branch(1, `{"destination": "tokens", "body": 1}`)

	t.Setenv("DECREE_BEARER", unsignedToken(time.Now().Add(-time.Hour)))
	p := open(t, message.Kafka(""), k.secure(withCA+`, "token": "env:DECREE_BEARER", "extensions": {"logicalCluster": "c1"}`))
	if err := commitOnce(t, p, b); err == nil || !strings.Contains(err.Error(), "authentication with the token failed") {
		t.Errorf("with an expired token: %v", err)
	}
	t.Setenv("DECREE_BEARER", valid)
	deliver(t, p, b)

	issuer := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if id, secret, _ := r.BasicAuth(); id != "decree" || secret != brokers.KafkaPassword {
			w.WriteHeader(http.StatusUnauthorized)
			return
		}
		w.Header().Set("Content-Type", "application/json")
		fmt.Fprintf(w, `{"access_token": %q, "expires_in": 3600}`, valid)
	}))
	defer issuer.Close()
	deliver(t, open(t, message.Kafka(""), k.secure(withCA+
		fmt.Sprintf(`, "oauth2": {"token_url": %q, "client_id": "decree", "client_secret": "env:DECREE_KAFKA"}`, issuer.URL))), b)
}
