package message_test

// These tests prove that a payload which can't be published is refused before the commit, that a
// client's values stay values, and that a registration shows no secret.

import (
	"strings"
	"testing"

	"github.com/decree-tx/decree/participants/message"
)

const natsConfig = `{"servers": ["127.0.0.1:4222"], "max_message": 4096}`

func TestPayloads(t *testing.T) {
	const body = `, "body": {"order": 4711}}`
	for payload, want := range map[string]string{ // "" for what is taken
		`{"destination": "orders.shipped"` + body:                                       "",
		`{"destination": "orders"` + `, "body": null}`:                                  "",
		`{"destination": "orders", "key": "4711", "headers": {"Type": "größer"}` + body: "",
		`{"destination": "orders", "body_base64": ""}`:                                  "",
		`{"destination": "orders", "body_base64": "AP8="}`:                              "",

		``:                          "empty",
		`[]`:                        "want an object",
		`{"destination": "orders"}`: "want body",
		`{"body": 1}`:               "destination: missing",
		`{"destination": "orders", "topic": "x"` + body:                              `unknown field "topic"`,
		`{"destination": "orders", "destination": "y"` + body:                        "twice",
		`{"destination": "orders", "body": 1, "body_base64": ""}`:                    "want body",
		`{"destination": "orders", "body_base64": "?"}`:                              "body_base64",
		`{"destination": "orders.*"` + body:                                          "wildcard",
		`{"destination": "orders.>"` + body:                                          "wildcard",
		`{"destination": "orders 5\r\nPUB x"` + body:                                 "control character",
		`{"destination": "` + strings.Repeat("x", 250) + `"` + body:                  "at most 249",
		`{"destination": "orders..shipped"` + body:                                   "is empty",
		`{"destination": ".orders"` + body:                                           "is empty",
		`{"destination": "$JS.API.STREAM.DELETE.ORDERS"` + body:                      "belongs to NATS",
		`{"destination": "_INBOX.x"` + body:                                          "belongs to NATS",
		`{"destination": "orders", "key": "4711 "` + body:                            "space",
		`{"destination": "orders", "key": "a\nb"` + body:                             "key",
		`{"destination": "orders", "headers": {"A": "b\r\nNats-Rollup: all"}` + body: "line feed",
		`{"destination": "orders", "headers": {"A: b": "c"}` + body:                  "no name",
		`{"destination": "orders", "headers": {"nats-rollup": "all"}` + body:         "an order to NATS",
		`{"destination": "orders", "headers": {"Message-Key": "x"}` + body:           "use key",
		`{"destination": "orders", "headers": {"A": " b"}` + body:                    "space",
		`{"destination": "orders", "body": "` + strings.Repeat("x", 4096) + `"}`:     "at most 4096",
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

		`{}`: "servers: 0",
		`{"servers": ["nats://bob:hunter2@nats:4222"]}`:               "want host:port",
		`{"servers": ["nats:0"]}`:                                     "port",
		`{` + servers + `, "a": 1}`:                                   `unknown field "a"`,
		`{` + servers + `, "token": "hunter2"}`:                       "token: want a reference",
		`{` + servers + `, "user": "bob", "password": "hunter2"}`:     "password: want a reference",
		`{` + servers + `, "user": "bob"}`:                            "both or neither",
		`{` + servers + `, "token": "env:T", "credentials": "env:C"}`: "want one of",
		`{` + servers + `, "insecure": true, "ca": "file:/ca"}`:       "no meaning",
		`{"servers": ["127.0.0.1:4222"], "server_name": "x"}`:         "no meaning",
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
