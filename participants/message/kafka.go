package message

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/input"
	"github.com/decree-tx/decree/participants/internal/oauth"
	"github.com/decree-tx/decree/participants/remote"
)

// KafkaConfig is the JSON configuration for the kafka driver. For example:
//
//	{"servers": ["kafka-1.internal:9093", "kafka-2.internal:9093"], "user": "decree", "password": "file:/run/secrets/kafka"}
type KafkaConfig struct {
	Config
	// Mechanism is the SASL mechanism. The default is SCRAM-SHA-512 with a
	// password and OAUTHBEARER with a token. PLAIN sends the password itself to
	// the broker.
	Mechanism string `json:"mechanism,omitempty"`
	// Token refers to the token for OAUTHBEARER.
	Token participants.Reference `json:"token,omitempty"`
	// OAuth2 obtains the token from an authorization server, instead of Token.
	OAuth2 *OAuth2 `json:"oauth2,omitempty"`
	// Extensions are sent with the token, such as a provider's cluster ID.
	Extensions map[string]string `json:"extensions,omitempty"`
	// Idempotent can be set to false for brokers that reject an idempotent
	// producer.
	Idempotent *bool `json:"idempotent,omitempty"`

	tokenFailures oauth.Failures // outlives the sessions, so that reconnecting does not end a pause
}

// OAuth2 configures the client credentials grant of RFC 6749.
type OAuth2 = oauth.Config

// Kafka returns the driver for Apache Kafka and compatible brokers. It connects
// only to addresses that networks allows.
func Kafka(networks remote.Networks) Driver {
	return Driver{parse: readKafka, networks: networks, pipelined: true, findings: []string{oneReplica}}
}

func readKafka(raw []byte) (broker, error) {
	c := &KafkaConfig{}
	if err := input.Decode(raw, c); err != nil {
		return nil, fmt.Errorf(`config: %w; expected an object such as {"servers": ["kafka-1.internal:9093"]}`, err)
	}
	return c, errors.Join(append(c.validate(), c.validateLogin()...)...)
}

func (c *KafkaConfig) common() *Config { return &c.Config }

// idHeader carries the message id for brokers that have no field for it.
const idHeader = "Message-Id"

// check keeps clients from writing to the internal topics of Kafka and its tools, such as the
// schema registry's _schemas.
func (c *KafkaConfig) check(m *outgoing) error {
	var problems []error
	switch d := m.Destination; {
	case strings.ContainsFunc(d, notInTopic), strings.Trim(d, ".") == "":
		problems = append(problems, fmt.Errorf("destination: invalid topic name %q: use letters, digits, '.', '_' and '-'", d))
	case strings.HasPrefix(d, "_"):
		problems = append(problems, fmt.Errorf("destination: %q is reserved for Kafka and its tools: use a topic that does not begin with _", d))
	}
	if m.Tombstone && m.Key == "" {
		problems = append(problems, errors.New("tombstone: requires the key that it deletes"))
	}
	if m.Properties != nil {
		problems = append(problems, errors.New("properties: only RabbitMQ has them; use headers"))
	}
	for name := range m.Headers {
		if strings.EqualFold(name, idHeader) {
			problems = append(problems, fmt.Errorf("headers: %s is reserved for the message ID: use another name", name))
		}
	}
	return errors.Join(problems...)
}

func notInTopic(r rune) bool {
	return (r < '0' || r > '9') && (r < 'a' || r > 'z') && (r < 'A' || r > 'Z') && r != '.' && r != '_' && r != '-'
}

// record returns the message as a Kafka record. Only a tombstone has a nil value.
func (m *outgoing) record(partition int32) *kgo.Record {
	r := &kgo.Record{Topic: m.Destination, Partition: partition}
	if m.Key != "" {
		r.Key = []byte(m.Key)
	}
	if r.Value = m.body; r.Value == nil && !m.Tombstone {
		r.Value = []byte{}
	}
	headers := map[string]string{idHeader: m.id, sequenceHeader: m.sequence, "traceparent": m.traceparent, "tracestate": m.tracestate}
	maps.DeleteFunc(headers, func(_, value string) bool { return value == "" })
	maps.Copy(headers, m.Headers)
	for _, name := range slices.Sorted(maps.Keys(headers)) {
		r.Headers = append(r.Headers, kgo.RecordHeader{Key: name, Value: []byte(headers[name])})
	}
	return r
}

// undeliverable adds advice to an error that concerns one topic, partition or message.
func (c *KafkaConfig) undeliverable(topic string, err error) error {
	switch {
	case errors.Is(err, kerr.UnknownTopicOrPartition), errors.Is(err, kerr.UnknownTopicID):
		err = fmt.Errorf("topic %q does not exist: create it, for example: kafka-topics.sh --bootstrap-server %s --create --topic %s", topic, c.Servers[0], topic)
	case errors.Is(err, kerr.TopicAuthorizationFailed):
		err = fmt.Errorf("not authorized to write to the topic: grant access, for example: kafka-acls.sh --bootstrap-server %s --add --allow-principal 'User:%s' --operation Write --topic %s", c.Servers[0], cmp.Or(c.User, "NAME"), topic)
	case errors.Is(err, kerr.MessageTooLarge), errors.Is(err, kerr.RecordListTooLarge):
		err = errors.New("the message is too large for the topic: raise the topic's max.message.bytes, and lower the registration's max_message for future messages")
	case errors.Is(err, kerr.NotEnoughReplicas):
		err = errors.New("fewer replicas are in sync than the topic's min.insync.replicas: start the brokers that are down")
	case errors.Is(err, kerr.UnsupportedForMessageFormat):
		err = fmt.Errorf(`%w; register with "idempotent": false`, err)
	}
	return &participants.Undeliverable{Err: err}
}
