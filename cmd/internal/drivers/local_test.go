package drivers

import (
	"strings"
	"testing"

	"github.com/decree-tx/decree/participants"
)

func TestEveryDriverReportsWhatANodeLacks(t *testing.T) {
	all := ForNode("n2", "")
	for name, driver := range all {
		// The first steps in the web UI register a simulated participant, which must not raise an alert.
		if _, ok := driver.(participants.LocalChecker); !ok && name != "sim" && name != "xa" {
			t.Errorf("%s has no local check", name)
		}
	}
	const service = `"url": "https://127.0.0.1:1", "keeps_keys": "24h", "commit": {"post": "/c"}, `
	const oauth = `"oauth2": {"token_url": "https://127.0.0.1:1/t", "client_id": "c", "client_secret": "env:SECRET"}`
	for _, c := range []struct{ driver, config, bad, good string }{
		{"postgres", `"dsn": "env:SECRET", "raw_sql": true`, "postgres://u:hunter2@127.0.0.1:1/d?sslmode=verify-ca&sslrootcert=/missing.pem", "postgres://u@127.0.0.1:1/d"},
		{"mysql", `"dsn": "env:SECRET", "raw_sql": true`, "hunter2", "u:p@tcp(127.0.0.1:1)/d"},
		{"grpc", `"target": "127.0.0.1:1", "ca": "env:SECRET"`, "hunter2", ""},
		{"http", `"url": "https://127.0.0.1:1", "token": "env:SECRET"`, "", "x"},
		{"service", service + `"token": "env:SECRET"`, "", "x"},
		{"service", service + oauth, "", "x"},
		{"kafka", `"servers": ["127.0.0.1:1"], ` + oauth, "", "x"},
		{"nats", `"servers": ["127.0.0.1:1"], "token": "env:SECRET"`, "", "x"},
		{"rabbitmq", `"servers": ["127.0.0.1:1"], "user": "u", "password": "env:SECRET"`, "", "x"},
	} {
		r := participants.Registration{Name: "p", Driver: c.driver, Config: []byte("{" + c.config + "}")}
		t.Setenv("SECRET", c.bad)
		if err := all.CheckLocal(r); err == nil || !strings.Contains(err.Error(), "env:SECRET") || strings.Contains(err.Error(), "hunter2") {
			t.Errorf("%s with a bad secret: %v", c.driver, err)
		}
		t.Setenv("SECRET", c.good)
		if err := all.CheckLocal(r); c.good != "" && err != nil {
			t.Errorf("%s with a good secret: %v", c.driver, err)
		}
	}
	for _, r := range []participants.Registration{{Driver: "newer"}, {Driver: "kv", Config: []byte(`{"path": "/missing.db"}`)}} {
		if all.CheckLocal(r) == nil {
			t.Errorf("%s passes", r.Driver)
		}
	}
}
