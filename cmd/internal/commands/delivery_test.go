package commands

import (
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/decree-tx/decree/participants/participanttest/poll"
)

func TestFailingDeliveriesAreReadAndResolvedWithOneConfirmation(t *testing.T) {
	chat := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if body, _ := io.ReadAll(r.Body); strings.Contains(string(body), "poison") {
			w.WriteHeader(http.StatusInternalServerError)
		}
	}))
	defer chat.Close()
	node := newLone(t)
	node.startAndLead(t)
	decree := func(stdin string, args ...string) string {
		got := run(t, nil, stdin, append(args, "--endpoints", node.grpc)...)
		return got.stdout + got.stderr
	}
	decree("", "participant", "put", "chat", "--driver", "service", "--config",
		`{"url": "`+chat.URL+`", "keeps_keys": "24h", "commit": {"post": "/send", "body": {"text": "{{payload.text}}"}}}`)
	for range 2 {
		decree("", "tx", "submit", "--branch", `chat={"text": "poison"}`)
	}
	var names []string
	poll.Until(t, "both deliveries to be set aside", func() bool {
		decree("", "tx", "submit", "--branch", `chat={"text": "fine"}`)
		names = strings.Fields(decree("", "delivery", "list", "--state", "set-aside", "--error", "500", "-q"))
		return len(names) == 2
	})
	resolve := []string{"delivery", "resolve", "--participant", "chat", "--as", "decided", "--reason", "sent by hand"}
	for _, step := range []struct {
		stdin, want string
		args        []string
	}{
		{"", "2 deliveries to chat keep failing", []string{"status"}},
		{"", "poison", []string{"delivery", "show", names[0]}},
		{"", "scheduled a retry of 1 of 1", []string{"delivery", "retry", names[0]}},
		{"", "either name deliveries", []string{"delivery", "retry"}},
		{"", "only messages can be redirected", []string{"delivery", "redirect", "--to", "x", names[0]}},
		{"", "--from is required", []string{"delivery", "redirect", "--to", "x", "--all"}},
		{"", "either name deliveries", []string{"delivery", "resend"}},
		{"resend 1\n", "nothing was changed", []string{"delivery", "resend", "--all"}},
		{"", "a service acts twice", []string{"delivery", "resend", "--all", "--new-key"}},
		{"resend 1\n", "queued 1 of 1", []string{"delivery", "resend", names[0]}},
		{"yes\n", "nothing was changed", resolve},
		{"resolve 2\n", "resolved 2 of 2", resolve},
		{"", "No failing deliveries", []string{"delivery", "list"}},
		{"", "sent by hand", []string{"audit"}},
	} {
		if got := decree(step.stdin, step.args...); !strings.Contains(got, step.want) {
			t.Errorf("decree %s does not say %q:\n%s", strings.Join(step.args, " "), step.want, got)
		}
	}
}
