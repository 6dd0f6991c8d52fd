package commands

import (
	"io"
	"net/http"
	"net/http/httptest"
	"regexp"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

func TestFailingDeliveriesAreReadAndResolvedWithOneConfirmation(t *testing.T) {
	tier.From(t, tier.CI)
	chat := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if body, _ := io.ReadAll(r.Body); strings.Contains(string(body), "poison") {
			w.WriteHeader(http.StatusInternalServerError)
		}
	}))
	defer chat.Close()
	node := newSingleNode(t)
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

// slowOperator calls meanwhile while the command waits for a confirmation, and then types the answer.
type slowOperator struct {
	meanwhile func()
	answer    string
}

func (o slowOperator) Read(p []byte) (int, error) {
	o.meanwhile()
	return copy(p, o.answer+"\n"), io.EOF
}

func TestActionFailsAfterAnAttemptThatTheOperatorHasNotSeen(t *testing.T) {
	tier.From(t, tier.CI)
	var timesOutOnce atomic.Bool
	payouts := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		if timesOutOnce.Swap(false) {
			w.WriteHeader(http.StatusGatewayTimeout)
		} else {
			w.WriteHeader(http.StatusForbidden)
		}
	}))
	defer payouts.Close()
	node := newSingleNode(t)
	node.startAndLead(t)
	decree := func(stdin io.Reader, line string) (exit int, output string) {
		var stdout, stderr strings.Builder
		exit = Run(t.Context(), append(strings.Fields(line), "--endpoints", node.grpc), stdin, &stdout, &stderr)
		return exit, stdout.String() + stderr.String()
	}
	find := func(line, pattern string) (found string) {
		poll.Until(t, "decree "+line+" to print "+pattern, func() bool {
			_, output := decree(strings.NewReader(""), line)
			if m := regexp.MustCompile(pattern).FindStringSubmatch(output); m != nil {
				found = m[1]
			}
			return found != ""
		})
		return found
	}
	find(`participant put payouts --driver service --config {"url":"`+payouts.URL+`","keeps_keys":"24h","commit":{"post":"/pay"}}`, `(payouts)`)
	for _, c := range []struct{ line, answer string }{
		{"delivery resend TXID/1 --new-key", "resend 1"},
		{"delivery resend --all --new-key", "resend 1"},
		{"delivery resend TXID/1@VERSION --new-key --yes", ""},
		{"delivery resolve TXID/1 --as aborted --reason unpaid", "resolve 1"},
		{"tx resolve TXID --branch 1 --as aborted --reason unpaid", "SUFFIX"},
	} {
		decree(strings.NewReader(""), "tx submit --branch payouts={}")
		txid := find("delivery list -q", `(\S+)/1`)
		version := func() string { return find("delivery show "+txid+"/1", `version:? +(\S+)`) }
		seen := version()
		timeOut := func() {
			timesOutOnce.Store(true)
			find("delivery retry "+txid+"/1", `(1 of 1)`)
			poll.Until(t, "a new version", func() bool { return version() != seen })
		}
		if c.answer == "" {
			timeOut()
		}
		fill := strings.NewReplacer("TXID", txid, "VERSION", seen, "SUFFIX", txid[len(txid)-6:]).Replace
		if exit, output := decree(slowOperator{timeOut, fill(c.answer)}, fill(c.line)); exit != 1 || !strings.Contains(output, "you have not seen") {
			t.Fatalf("decree %s exited with %d:\n%s", c.line, exit, output)
		}
		find("delivery resolve "+txid+"/1@"+version()+" --as decided --reason paid --yes", `(1 of 1)`)
	}
}
