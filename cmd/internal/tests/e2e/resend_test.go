package e2e

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/decree-tx/decree/cmd/internal/localcluster"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/participants/participanttest/tier"
	"github.com/decree-tx/decree/transport/client"
)

// keyedService stores its answer to each idempotency key and repeats it, as payment providers do. It does not
// store a 503.
type keyedService struct {
	mu      sync.Mutex
	status  int // the answer to a key that has none
	answers map[string]int
	keys    []string // of all requests
}

// startKeyedService registers a service that has only a commit request. It is damaged by the answer 410.
func (c *testCluster) startKeyedService(t *testing.T, name string, status int) *keyedService {
	s := &keyedService{status: status, answers: map[string]int{}}
	server := httptest.NewServer(s)
	t.Cleanup(server.Close)
	c.prints(t, exitOK, "participant put "+name+` --driver service --config {"url":"`+server.URL+
		`","keeps_keys":"24h","commit":{"post":"/send","body":{"text":"{{payload.text}}"},"lost":[410]}}`)
	return s
}

func (s *keyedService) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	s.mu.Lock()
	defer s.mu.Unlock()
	key := r.Header.Get("Idempotency-Key")
	s.keys = append(s.keys, key)
	if s.answers[key] == 0 || s.answers[key] == http.StatusServiceUnavailable {
		s.answers[key] = s.status
	}
	w.WriteHeader(s.answers[key])
}

func (s *keyedService) answerWith(status int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.status = status
}

func (s *keyedService) received() []string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Clone(s.keys)
}

// runLine runs a command line, which is split at spaces, and returns all of its output.
func (c *testCluster) runLine(t *testing.T, line string) (exit int, output string) {
	args := strings.Fields(line)
	if !slices.Contains(args, "--endpoints") {
		args = append(args, "--endpoints", strings.Join(c.Endpoints(), ","))
	}
	got := run(t, args...)
	return got.exit, got.stdout + got.stderr
}

func containsAll(text string, parts []string) bool {
	return !slices.ContainsFunc(parts, func(part string) bool { return !strings.Contains(text, part) })
}

// prints runs a command once, and checks its exit code and output.
func (c *testCluster) prints(t *testing.T, exit int, line string, want ...string) {
	t.Helper()
	if got, output := c.runLine(t, line); got != exit || !containsAll(output, want) {
		t.Fatalf("decree %s: want exit code %d and %q, got %d and:\n%s", line, exit, want, got, output)
	}
}

// eventuallyPrints repeats a command that changes nothing until its output has all the texts.
func (c *testCluster) eventuallyPrints(t *testing.T, line string, want ...string) {
	t.Helper()
	poll.NoError(t, "decree "+line, func() error {
		if _, output := c.runLine(t, line); !containsAll(output, want) {
			return fmt.Errorf("want %q, got:\n%s", want, output)
		}
		return nil
	})
}

func TestResend(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	c := startClusterOf(t, localcluster.Config{Args: steadyLeader})
	c.awaitNewestLevel()
	changeLeader := func(t *testing.T) {
		leader, _ := c.leader(0, nil)
		ctx, cancel := context.WithTimeout(t.Context(), hangTimeout)
		defer cancel()
		if err := c.MakeLeader(ctx, c.Others(leader)[0]); err != nil {
			t.Fatal(err)
		}
	}

	t.Run("a damaged request survives leader changes and takes effect once", func(t *testing.T) {
		mail, txid := c.startKeyedService(t, "mail", http.StatusGone), mustTxID(t)
		name := txid + "/1"
		c.prints(t, exitDamaged, "tx submit --txid "+txid+` --branch mail={"text":"ticket"}`)
		c.eventuallyPrints(t, "status", "resend or resolve the request; see decree delivery show "+name)
		changeLeader(t)
		c.prints(t, exitOK, "delivery show "+name, "damaged", "ticket", "decree delivery resend "+name)

		// The service has been repaired, but repeats its stored answer to the old key.
		mail.answerWith(http.StatusServiceUnavailable)
		c.prints(t, exitOK, "delivery resend --participant mail --state damaged --yes", "queued 1 of 1")
		c.eventuallyPrints(t, "delivery list --state damaged", name)
		if keys := mail.received(); len(keys) != 2 || keys[0] != keys[1] {
			t.Fatalf("want the same key twice, got %q", keys)
		}

		c.prints(t, exitOK, "delivery resend --new-key --reason checked --yes "+name, "queued 1 of 1")
		c.eventuallyPrints(t, "tx show "+txid, "committing", "503")
		changeLeader(t)
		mail.answerWith(http.StatusOK)
		c.settled(txid)
		if keys := slices.Compact(mail.received()); len(keys) != 2 {
			t.Errorf("want the old key and then one new key, got %q", keys)
		}
		c.eventuallyPrints(t, "delivery list", "No failing deliveries")
		c.prints(t, exitFailed, "delivery resend --yes "+name, "has already applied the decision", "queued 0 of 1")
		c.eventuallyPrints(t, "audit", "1 with the same key: "+name, "1 with a new key: "+name, "checked")
	})

	t.Run("a notification waits for its database until it is resent", func(t *testing.T) {
		hook, txid := c.startKeyedService(t, "hook", http.StatusOK), mustTxID(t)
		name := txid + "/2"
		c.holdAll("after-decision")
		defer c.releaseAll("after-decision")
		submitted := make(chan error, 1)
		go func() {
			_, err := c.Client.Submit(t.Context(), client.Transaction{TxID: txid, Wait: client.WaitDecision, Branches: []client.Branch{
				client.JSON("bank-b", add("bob", 7)), client.JSON("hook", map[string]string{"text": "paid"}),
			}})
			submitted <- err
		}()
		c.awaitAnyHeld("after-decision")
		killed := c.banks["bank-b"].Kill()
		c.releaseAll("after-decision")
		if err := errors.Join(killed, <-submitted); err != nil {
			t.Fatal(err)
		}
		c.eventuallyPrints(t, "delivery list --participant hook", name, "waits for bank-b", "To send it anyway, run decree delivery resend")
		c.eventuallyPrints(t, "tx show "+txid, "The delivery to hook waits until the databases have the commit. Start bank-b")
		c.prints(t, exitFailed, "delivery resend --yes "+txid+"/1", "it is a database's", "queued 0 of 1")

		c.prints(t, exitOK, "tx resolve "+txid+" --branch 1 --as aborted --reason destroyed --yes")
		changeLeader(t)
		c.eventuallyPrints(t, "tx show "+txid, "bank-b was resolved as aborted", "decree delivery resend "+name)
		c.eventuallyPrints(t, "delivery show "+name, "whose branch was resolved as aborted", "paid")
		if keys := hook.received(); len(keys) != 0 {
			t.Fatalf("the notification was sent before the resend: %q", keys)
		}
		c.prints(t, exitOK, "delivery resend --yes "+name, "queued 1 of 1")
		poll.Until(t, "the notification", func() bool { return len(hook.received()) > 0 })
	})
}
