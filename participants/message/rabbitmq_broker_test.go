package message_test

// These are subtests of TestRabbitMQ, which starts one server for all of them.

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"
	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/loopback/ports"
	"github.com/decree-tx/decree/participants/message"
	"github.com/decree-tx/decree/participants/participanttest/brokers"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/transport/certs"
)

type rabbitServer struct {
	*brokers.Server
	tlsAddress string
	dir        string // has ca.crt, and NAME.crt and NAME.key for broker, member and stranger
}

// startRabbitMQ starts a server with small limits. On the exchange "guarded", guest may only use
// routing keys that begin with "orders". The certificate "member" names a user.
func startRabbitMQ(t *testing.T) rabbitServer {
	t.Helper()
	s := rabbitServer{tlsAddress: ports.ForTest(t), dir: t.TempDir()}
	write := func(name string, data []byte) {
		if err := os.WriteFile(filepath.Join(s.dir, name), data, 0o600); err != nil {
			t.Fatal(err)
		}
	}
	ca, err := certs.NewAuthority("test", 2*time.Hour)
	if err != nil {
		t.Fatal(err)
	}
	write("ca.crt", ca.Certificate)
	for _, name := range []string{"broker", "member", "stranger"} {
		pair, err := certs.Issue(ca, certs.Request{Identity: certs.Identity{Role: certs.Participant, Name: name}, Hosts: []string{"127.0.0.1"}, Lifetime: time.Hour})
		if err != nil {
			t.Fatal(err)
		}
		write(name+".crt", pair.Certificate)
		write(name+".key", pair.Key)
	}
	write("definitions.json", fmt.Appendf(nil, `{
		"vhosts": [{"name": "/"}, {"name": "members"}],
		"users": [{"name": "guest", "password": "guest", "tags": []}, {"name": %[1]q, "password": "unused", "tags": []}],
		"permissions": [
			{"user": "guest", "vhost": "/", "configure": ".*", "write": ".*", "read": ".*"},
			{"user": %[1]q, "vhost": "/", "configure": ".*", "write": ".*", "read": ".*"}],
		"exchanges": [{"vhost": "/", "name": "guarded", "type": "topic", "durable": true, "auto_delete": false, "arguments": {}}],
		"topic_permissions": [{"user": "guest", "vhost": "/", "exchange": "guarded", "write": "^orders", "read": ".*"}]
	}`, rabbitMember))
	s.Server = brokers.RabbitMQWith(t, fmt.Sprintf(`
load_definitions = %[1]s/definitions.json
max_message_size = 65536
frame_max = 8192
listeners.ssl.1 = %[2]s
ssl_options.cacertfile = %[1]s/ca.crt
ssl_options.certfile = %[1]s/broker.crt
ssl_options.keyfile = %[1]s/broker.key
ssl_options.verify = verify_peer
ssl_cert_login_from = common_name
auth_mechanisms.1 = PLAIN
auth_mechanisms.2 = EXTERNAL`, s.dir, s.tlsAddress), "rabbitmq_auth_mechanism_ssl")
	return s
}

var rabbitMember = certs.Identity{Role: certs.Participant, Name: "member"}.String()

// queue declares a durable queue and returns a channel on which to read it.
func (s rabbitServer) queue(t *testing.T, name string) *amqp.Channel {
	t.Helper()
	c := channel(t, s.Address)
	if _, err := c.QueueDeclare(name, true, false, false, false, nil); err != nil {
		t.Fatal(err)
	}
	return c
}

func isUndeliverableWith(err error, text string) bool {
	var undeliverable *participants.Undeliverable
	return errors.As(err, &undeliverable) && strings.Contains(err.Error(), text)
}

func (s rabbitServer) testProperties(t *testing.T) {
	c := s.queue(t, "properties")
	p := open(t, message.RabbitMQ(""), fmt.Sprintf(`{"servers": [%q]}`, s.Address))
	b := branch(1, `{"destination": "properties", "key": "k", "body": 1, "properties": {
		"content_type": "application/cloudevents+json", "content_encoding": "utf-8", "correlation_id": "c", "reply_to": "replies",
		"type": "shipped", "app_id": "shop", "user_id": "guest", "expiration": "3600000", "priority": 4, "timestamp": "2030-01-02T03:04:05Z"}}`)
	b.Sequence, b.Traceparent, b.Tracestate = "0007", "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01", "shop=1"
	if err := commitOnce(t, p, b); err != nil {
		t.Fatal(err)
	}
	all := take(t, c, "properties")
	if len(all) != 1 {
		t.Fatalf("got %d messages, want 1", len(all))
	}
	m := all[0]
	got := fmt.Sprintln(m.ContentType, m.ContentEncoding, m.CorrelationId, m.ReplyTo, m.Type, m.AppId, m.UserId, m.Expiration, m.Priority, m.Timestamp.UTC().Format(time.RFC3339))
	if want := "application/cloudevents+json utf-8 c replies shipped shop guest 3600000 4 2030-01-02T03:04:05Z\n"; got != want {
		t.Errorf("got properties %q, want %q", got, want)
	}
	want := amqp.Table{"Message-Key": "k", "Message-Sequence": "0007.000", "traceparent": b.Traceparent, "tracestate": b.Tracestate}
	if !reflect.DeepEqual(m.Headers, want) {
		t.Errorf("got headers %v, want %v", m.Headers, want)
	}
}

// The delayed-message plugin is not a part of RabbitMQ. Like an exchange without a binding, it routes
// a message to no queue when it is published.
func (s rabbitServer) testNotMandatory(t *testing.T) {
	c := s.queue(t, "reminders")
	config := fmt.Sprintf(`{"servers": [%q], "exchange": "amq.direct", "mandatory": `, s.Address)
	const payload = `{"destination": "remind", "headers": {"x-delay": "5000"}, "body": 1}`
	if err := commitOnce(t, open(t, message.RabbitMQ(""), config+"true}"), branch(1, payload)); !isUndeliverableWith(err, "not routed to any queue") {
		t.Errorf("a mandatory message without a route: %v", err)
	}
	p := open(t, message.RabbitMQ(""), config+"false}")
	if err := commitOnce(t, p, branch(1, payload)); err != nil {
		t.Errorf("without a route: %v", err)
	}
	if err := c.QueueBind("reminders", "remind", "amq.direct", false, nil); err != nil {
		t.Fatal(err)
	}
	if err := commitOnce(t, p, branch(1, payload)); err != nil {
		t.Errorf("with a route: %v", err)
	}
	if all := take(t, c, "reminders"); len(all) != 1 || all[0].Headers["x-delay"] != "5000" {
		t.Errorf("got %+v, want one message with its delay", all)
	}
}

func (s rabbitServer) testRejectedMessages(t *testing.T) {
	c := s.queue(t, "paid")
	if err := c.QueueBind("paid", "orders.paid.*", "guarded", false, nil); err != nil {
		t.Fatal(err)
	}
	p := open(t, message.RabbitMQ(""), fmt.Sprintf(`{"servers": [%q], "exchange": "guarded"}`, s.Address))
	var rejected, ordinary sync.WaitGroup
	for want, payload := range map[string]string{
		"ACCESS_REFUSED":          `{"destination": "payroll.paid", "body": 1}`,
		"not routed to any queue": `{"destination": "orders.lost", "body": 1}`,
		"user_id":                 `{"destination": "orders.paid.0", "body": 1, "properties": {"user_id": "other-user"}}`,
		"larger than":             `{"destination": "orders.paid.0", "body": "` + strings.Repeat("x", 70_000) + `"}`,
		"frame_max":               `{"destination": "orders.paid.0", "body": 1, "headers": {"A": "` + strings.Repeat("x", 9000) + `"}}`,
	} {
		for range 2 {
			rejected.Go(func() {
				for range 10 {
					if err := commitOnce(t, p, branch(1, payload)); !isUndeliverableWith(err, want) {
						t.Errorf("got %v, want an undeliverable message with %q", err, want)
					}
				}
			})
		}
	}
	// The writers continue until the last rejection. Half of them share one routing key.
	done := make(chan struct{})
	var sent [16]int
	for w := range sent {
		ordinary.Go(func() {
			for {
				if err := commitOnce(t, p, branch(1, fmt.Sprintf(`{"destination": "orders.paid.%d", "body": 1}`, w%2*w))); err != nil {
					t.Errorf("an ordinary message failed: %v", err)
					return
				}
				sent[w]++
				select {
				case <-done:
					return
				default:
				}
			}
		})
	}
	rejected.Wait()
	close(done)
	ordinary.Wait()
	want := 0
	for _, n := range sent {
		want += n
	}
	if got, err := c.QueuePurge("paid", false); err != nil || got != want {
		t.Errorf("the queue has %d messages (error %v), want %d", got, err, want)
	}
}

func (s rabbitServer) testBlocked(t *testing.T) {
	c := s.queue(t, "blocked")
	p := open(t, message.RabbitMQ(""), fmt.Sprintf(`{"servers": [%q]}`, s.Address))
	const payload = `{"destination": "blocked", "body": 1}`
	deliver(t, p, branch(1, payload))
	s.Control("set_disk_free_limit", "100000GB")
	attempt := func(b participants.Branch) error {
		ctx, cancel := context.WithTimeout(t.Context(), 20*time.Millisecond)
		defer cancel()
		return p.Commit(ctx, b)
	}
	// Messages are accepted until the alarm has reached the connection.
	var published participants.Branch
	poll.Until(t, "the alarm to be reported", func() bool {
		published = branch(1, payload)
		err := attempt(published)
		return err != nil && strings.Contains(err.Error(), "resource alarm (low on disk)")
	})
	// The published message is confirmed during the alarm only if it arrived just before it.
	later, confirmed := branch(1, payload), false
	for range 3 {
		confirmed = confirmed || attempt(published) == nil
		if err := attempt(later); err == nil || !strings.Contains(err.Error(), "low on disk") {
			t.Errorf("got %v, want the alarm", err)
		}
	}
	s.Control("set_disk_free_limit", "1MB")
	if !confirmed {
		deliver(t, p, published)
	}
	deliver(t, p, later)
	copies := map[string]int{}
	for _, m := range take(t, c, "blocked") {
		copies[m.MessageId]++
	}
	for i, b := range []participants.Branch{published, later} {
		if n := copies[fmt.Sprintf("%s/%s/%d", b.Cluster, b.TxID, b.Number)]; n != 1 {
			t.Errorf("message %d arrived %d times, want once", i, n)
		}
	}
}

func (s rabbitServer) testCertificateLogin(t *testing.T) {
	c := s.queue(t, "login")
	config := func(name, vhost string) string {
		return fmt.Sprintf(`{"servers": [%q], "vhost": %q, "ca": "file:%[3]s/ca.crt", "certificate": "file:%[3]s/%[4]s.crt", "key": "file:%[3]s/%[4]s.key"}`,
			s.tlsAddress, vhost, s.dir, name)
	}
	// This runs concurrently because RabbitMQ delays each failed login by three seconds.
	var probe sync.WaitGroup
	defer probe.Wait()
	probe.Go(func() {
		_, err := message.RabbitMQ("").Probe(t.Context(), participants.Registration{Config: []byte(config("stranger", "members"))}, hclog.NewNullLogger())
		if err == nil || !strings.Contains(err.Error(), "rejected the login by certificate") {
			t.Errorf("got %v, want a rejected certificate", err)
		}
	})
	// RabbitMQ accepts only the user_id of the user who is logged in.
	for certificate, user := range map[string]string{"member": rabbitMember, "stranger": "guest"} {
		p := open(t, message.RabbitMQ(""), config(certificate, "/"))
		if err := commitOnce(t, p, branch(1, fmt.Sprintf(`{"destination": "login", "body": 1, "properties": {"user_id": %q}}`, user))); err != nil {
			t.Fatalf("with the certificate %s: %v", certificate, err)
		}
		if all := take(t, c, "login"); len(all) != 1 || all[0].UserId != user {
			t.Errorf("got %+v, want one message from %s", all, user)
		}
	}
}
