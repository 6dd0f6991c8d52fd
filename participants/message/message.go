// Package message implements participant drivers that publish a message to a
// broker after its transaction commits, and retry until the broker acknowledges
// it. They provide a transactional outbox without a table, a poller or a second
// write.
//
// The payload format, [Message], and the connection handling are the same for
// all brokers. Each driver adds the code that publishes a message and rejects
// names that have a special meaning to its broker. The broker is not contacted
// before the commit, so invalid messages are rejected when the transaction is
// submitted.
package message

import (
	"bytes"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"
	"unicode"
	"unicode/utf8"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/input"
)

// Message is the payload of a branch for any broker. A payload can also list
// several, as {"messages": [...]}. For example:
//
//	{"destination": "orders.shipped", "key": "4711", "headers": {"Type": "shipped"}, "body": {"order": 4711}}
type Message struct {
	// Destination is the subject, topic or routing key, depending on the
	// broker.
	Destination string `json:"destination"`
	// Key groups the messages that are published in commit order.
	Key     string            `json:"key,omitempty"`
	Headers map[string]string `json:"headers,omitempty"`
	// Body is any JSON value and is published exactly as written. BodyBase64
	// holds other data. Exactly one of them must be set, except in a tombstone.
	Body       json.RawMessage `json:"body,omitempty"`
	BodyBase64 *string         `json:"body_base64,omitempty"`
	// Tombstone publishes a Kafka record without a value.
	Tombstone bool `json:"tombstone,omitempty"`
	// Properties holds RabbitMQ's standard properties, as a JSON object.
	Properties json.RawMessage `json:"properties,omitempty"`
}

const (
	// maxMessages is the maximum number of messages in a branch. They are acknowledged
	// sequentially, and every key in the branch waits for all of them.
	maxMessages = 100
	// maxDestination is the strictest limit among the brokers: 249 bytes for a Kafka topic.
	maxDestination = 249
	maxKey         = 1024
	maxHeaders     = 64
	maxHeaderName  = 128
	// maxHeaderBytes is far below what brokers read at once.
	maxHeaderBytes = 16 << 10
	// ownHeaders is the space reserved for the headers that decree adds: the id, sequence, key and
	// traceparent.
	ownHeaders = 512
)

// keyHeader carries the key for brokers that have no field for it.
const keyHeader = "Message-Key"

// sequenceHeader lets a consumer drop a repeat: see [outgoing.sequence].
const sequenceHeader = "Message-Sequence"

// outgoing is a parsed Message that is ready to publish. A session adds a header for each of
// sequence, traceparent and tracestate that is not empty.
type outgoing struct {
	Message
	body []byte // nil for a tombstone
	id   string // the same however often it is published
	// sequence sorts as text in the order in which the messages of a key are published.
	sequence    string
	traceparent string
	tracestate  string
}

// decodePayload reads the messages of a payload, and of those appended to it, without validating them.
func decodePayload(payload []byte) (messages []*outgoing, listed bool, err error) {
	for part := range bytes.SplitSeq(payload, []byte(txn.PartSeparator)) {
		more, inList, err := decodePart(part)
		if err != nil {
			return nil, false, err
		}
		messages, listed = append(messages, more...), inList || len(messages) > 0
	}
	return messages, listed, nil
}

func decodePart(payload []byte) (messages []*outgoing, listed bool, err error) {
	var p struct {
		Message
		Messages []Message `json:"messages"`
	}
	if err := input.Decode(payload, &p); err != nil {
		return nil, false, fmt.Errorf(`%w; expected a message such as {"destination": "orders.shipped", "body": {"order": 4711}}`, err)
	}
	if listed = p.Messages != nil; !listed {
		p.Messages = []Message{p.Message}
	} else if !reflect.ValueOf(p.Message).IsZero() {
		return nil, false, errors.New("messages: cannot be combined with other fields; set them in each message")
	}
	for i, m := range p.Messages {
		out := &outgoing{Message: m, body: m.Body}
		if m.BodyBase64 != nil {
			if out.body, err = base64.StdEncoding.DecodeString(*m.BodyBase64); err != nil {
				return nil, false, inMessage(listed, i, fmt.Errorf("body_base64: %w", err))
			}
		}
		messages = append(messages, out)
	}
	return messages, listed, nil
}

// inMessage adds to an error which message of a list it is about.
func inMessage(listed bool, index int, err error) error {
	if !listed {
		return err
	}
	return fmt.Errorf("messages[%d]: %w", index, err)
}

// validate applies the rules that all brokers share. Its error names every problem.
func (m *outgoing) validate() error {
	problems := []error{checkDestination(m.Destination)}
	if len(m.Key) > maxKey || strings.ContainsFunc(m.Key, unicode.IsControl) {
		problems = append(problems, fmt.Errorf("key: must be at most %d bytes, without control characters", maxKey))
	}
	if n := m.headerBytes(); len(m.Headers) > maxHeaders || n > maxHeaderBytes {
		problems = append(problems, fmt.Errorf("headers: got %d headers with %d bytes; the limit is %d headers with %d bytes", len(m.Headers), n, maxHeaders, maxHeaderBytes))
	} else {
		for _, name := range slices.Sorted(maps.Keys(m.Headers)) {
			problems = append(problems, checkHeader(name, m.Headers[name]))
		}
	}
	switch {
	case m.Tombstone && (m.Body != nil || m.BodyBase64 != nil):
		problems = append(problems, errors.New("a tombstone cannot have body or body_base64"))
	case !m.Tombstone && (m.Body != nil) == (m.BodyBase64 != nil):
		problems = append(problems, errors.New("set exactly one of body (any JSON) and body_base64 (other bytes)"))
	}
	return errors.Join(problems...)
}

// checkDestination rejects the wildcards and protocol delimiters of all the brokers.
func checkDestination(d string) error {
	switch {
	case d == "":
		return errors.New("destination: missing; expected a subject, topic or routing key, such as orders.shipped")
	case len(d) > maxDestination:
		return fmt.Errorf("destination: it is %d bytes; the limit is %d", len(d), maxDestination)
	case strings.ContainsFunc(d, func(r rune) bool {
		return r == utf8.RuneError || !unicode.IsPrint(r) || strings.ContainsRune(" *>#", r)
	}):
		return fmt.Errorf("destination: %q has a space, a wildcard or a control character", d)
	default:
		return nil
	}
}

func checkHeader(name, value string) error {
	switch {
	case name == "" || len(name) > maxHeaderName || strings.ContainsFunc(name, notInName):
		return fmt.Errorf("headers: invalid name %.64q: use at most %d letters, digits and punctuation such as -", name, maxHeaderName)
	case strings.EqualFold(name, keyHeader):
		return fmt.Errorf("headers: %s is reserved for the message key: use key instead", name)
	case strings.ContainsFunc(value, unicode.IsControl):
		return fmt.Errorf("headers: %s has a line feed or another control character", name)
	case strings.TrimSpace(value) != value:
		return fmt.Errorf("headers: %s begins or ends with a space, which would be lost", name)
	default:
		return nil
	}
}

// notInName reports whether r is not allowed in a header name (RFC 9110).
func notInName(r rune) bool {
	return (r < '0' || r > '9') && (r < 'a' || r > 'z') && (r < 'A' || r > 'Z') && !strings.ContainsRune("!#$%&'*+-.^_`|~", r)
}

// size returns the message's size for a broker's limit, including the space for decree's own
// headers.
func (m *outgoing) size() int {
	return len(m.body) + len(m.Key) + m.headerBytes() + ownHeaders
}

func (m *Message) headerBytes() (n int) {
	for name, value := range m.Headers {
		n += len(name) + len(value) + len(": \r\n")
	}
	return n
}

// stamp sets what decree adds to the message at an index of a branch. The client's own headers
// take precedence, and the tracestate is left out if it would take the message over maxMessage.
func (m *outgoing) stamp(b participants.Branch, index, maxMessage int) {
	m.id = fmt.Sprintf("%s/%s/%d", b.Cluster, b.TxID, b.Number)
	if index > 0 {
		m.id += fmt.Sprintf("/%d", index)
	}
	if b.Sequence != "" && !m.hasHeader(sequenceHeader) {
		m.sequence = fmt.Sprintf("%s.%03d", b.Sequence, index)
	}
	if m.hasHeader("traceparent") {
		return
	}
	m.traceparent = b.Traceparent
	if !m.hasHeader("tracestate") && m.size()+len(b.Tracestate) <= maxMessage {
		m.tracestate = b.Tracestate
	}
}

func (m *Message) hasHeader(name string) bool {
	for own := range m.Headers {
		if strings.EqualFold(own, name) {
			return true
		}
	}
	return false
}
