//test:race

package message_test

// These tests check that an unpublishable payload is rejected before the commit, that a client's
// values cannot act as broker commands, and that a registration reveals no secret.

import (
	"strings"
	"testing"

	"github.com/decree-tx/decree/participants/message"
)

const natsConfig = `{"servers": ["127.0.0.1:4222"], "max_message": 4096}`

func TestPayloads(t *testing.T) {
	const body = `, "body": {"order": 4711}}`
	for payload, want := range map[string]string{ // "" if it is valid
		`{"destination": "orders.shipped"` + body:                                       "",
		`{"destination": "orders"` + `, "body": null}`:                                  "",
		`{"destination": "orders", "key": "4711", "headers": {"Type": "größer"}` + body: "",
		`{"destination": "orders", "body_base64": ""}`:                                  "",
		`{"destination": "orders", "body_base64": "AP8="}`:                              "",

		`{"messages": [{"destination": "a", "body": 1}, {"destination": "b", "body": 2}]}`: "",

		`{"destination": "a"` + body + "\x1e" + `{"messages": [{"destination": "b", "body": 2}]}`: "",
		strings.Repeat(`{"destination": "a"`+body+"\x1e", 100) + `{}`:                             "got 101",

		`{"messages": []}`: "expected 1 to 100",
		`{"messages": [` + strings.Repeat(`{"destination": "a", "body": 1},`, 100) + `{}]}`: "got 101",
		`{"messages": [{"destination": "a", "body": 1}, {"body": 2}]}`:                      "messages[1]: destination: missing",
		`{"messages": [{"destination": "a", "body": 1}], "key": "k"}`:                       "cannot be combined",
		`{"destination": "a", "tombstone": true}`:                                           "only Kafka",
		`{"destination": "a", "properties": {}` + body:                                      "only RabbitMQ",

		``:                          "empty",
		`[]`:                        "want an object",
		`{"destination": "orders"}`: "exactly one of body",
		`{"body": 1}`:               "destination: missing",
		`{"destination": "orders", "topic": "x"` + body:                              `unknown field "topic"`,
		`{"destination": "orders", "destination": "y"` + body:                        "duplicate key",
		`{"destination": "orders", "body": 1, "body_base64": ""}`:                    "exactly one of body",
		`{"destination": "orders", "body_base64": "?"}`:                              "body_base64",
		`{"destination": "orders.*"` + body:                                          "wildcard",
		`{"destination": "orders.>"` + body:                                          "wildcard",
		`{"destination": "orders 5\r\nPUB x"` + body:                                 "control character",
		`{"destination": "` + strings.Repeat("x", 250) + `"` + body:                  "limit is 249",
		`{"destination": "orders..shipped"` + body:                                   "empty token",
		`{"destination": ".orders"` + body:                                           "empty token",
		`{"destination": "$JS.API.STREAM.DELETE.ORDERS"` + body:                      "reserved for NATS",
		`{"destination": "_INBOX.x"` + body:                                          "reserved for NATS",
		`{"destination": "orders", "key": "4711 "` + body:                            "space",
		`{"destination": "orders", "key": "a\nb"` + body:                             "key",
		`{"destination": "orders", "headers": {"A": "b\r\nNats-Rollup: all"}` + body: "line feed",
		`{"destination": "orders", "headers": {"A: b": "c"}` + body:                  "invalid name",
		`{"destination": "orders", "headers": {"nats-rollup": "all"}` + body:         "NATS control header",
		`{"destination": "orders", "headers": {"Message-Key": "x"}` + body:           "use key",
		`{"destination": "orders", "headers": {"A": " b"}` + body:                    "space",
		`{"destination": "orders", "body": "` + strings.Repeat("x", 4096) + `"}`:     "limit is 4096",
	} {
		err := message.NATS("").CheckPayload([]byte(natsConfig), []byte(payload))
		if want == "" && err != nil || want != "" && (err == nil || !strings.Contains(err.Error(), want)) {
			t.Errorf("%.100s: %v; want %q", payload, err, want)
		}
	}
}

func TestConfigs(t *testing.T) {
	const servers = `"servers": ["nats-1.internal:4222", "[2001:db8::1]:4222"]`
	for config, want := range map[string]string{
		natsConfig:          "",
		`{` + servers + `}`: "",
		`{` + servers + `, "user": "decree", "password": "env:P", "ca": "file:/ca", "certificate": "file:/c", "key": "file:/k", "server_name": "nats"}`: "",
		`{` + servers + `, "credentials": "file:/run/secrets/nats.creds"}`:                                                                              "",

		`{}`: "servers: got 0",
		`{"servers": ["nats://bob:hunter2@nats:4222"]}`:               "expected host:port",
		`{"servers": ["nats:0"]}`:                                     "port",
		`{` + servers + `, "a": 1}`:                                   `unknown field "a"`,
		`{` + servers + `, "token": "hunter2"}`:                       "token: expected a secret reference",
		`{` + servers + `, "user": "bob", "password": "hunter2"}`:     "password: expected a secret reference",
		`{` + servers + `, "user": "bob"}`:                            "must be set together",
		`{` + servers + `, "token": "env:T", "credentials": "env:C"}`: "only one of",
		`{` + servers + `, "insecure": true, "ca": "file:/ca"}`:       "cannot be used",
		`{"servers": ["127.0.0.1:4222"], "server_name": "x"}`:         "cannot be used",
		`{` + servers + `, "max_message": 100000000}`:                 "max_message",
	} {
		err := message.NATS("").Check([]byte(config))
		if want == "" && err != nil || want != "" && (err == nil || !strings.Contains(err.Error(), want)) {
			t.Errorf("%s: %v; want %q", config, err, want)
		}
		if err != nil && strings.Contains(err.Error(), "hunter2") {
			t.Errorf("%s: %v quotes a secret", config, err)
		}
	}
}
