package commands

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/decree-tx/decree/participants/participanttest/tier"
)

func TestHeaderValuesAreHiddenAndSurviveARoundTrip(t *testing.T) {
	tier.From(t, tier.CI)
	sent := make(chan string, 1)
	mail := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/changed" {
			sent <- r.Header.Get("X-Auth-Token")
		}
	}))
	defer mail.Close()
	node := newSingleNode(t)
	node.startAndLead(t)
	decree := func(stdin, want string, args ...string) string {
		t.Helper()
		got := run(t, nil, stdin, append(args, "--endpoints", node.grpc)...)
		if all := got.stdout + got.stderr; !strings.Contains(all, want) || strings.Contains(all, "s3cret") {
			t.Fatalf("%q printed %s; want %q and no secret", args, all, want)
		}
		return got.stdout
	}
	apply := func(key, want string) {
		t.Helper()
		file := fmt.Sprintf(`mail: {driver: service, url: %q, keeps_keys: 24h, headers: {X-Auth-Token: %s}, commit: {post: /send}}`, mail.URL, key)
		decree(file, want, "participant", "apply", "-f", "-")
	}
	apply("s3cret-1", "add ")
	apply("s3cret-1", "keep ")
	apply("s3cret-2", "changes headers.X-Auth-Token")
	decree("", "(hidden ", "participant", "list", "-o", "json")

	var shown struct{ Config json.RawMessage }
	if err := json.Unmarshal([]byte(decree("", "(hidden ", "participant", "show", "mail", "-o", "json")), &shown); err != nil {
		t.Fatal(err)
	}
	changed := strings.Replace(string(shown.Config), "/send", "/changed", 1)
	decree("", "give the value itself", "participant", "put", "copy", "--driver", "service", "--config", changed)
	decree("", "(hidden ", "participant", "put", "mail", "--driver", "service", "--config", changed, "-o", "json")
	decree("", "committed", "tx", "submit", "--branch", "mail={}")
	if got := <-sent; got != "s3cret-2" {
		t.Errorf("after the round trip, the service gets %q", got)
	}
}
