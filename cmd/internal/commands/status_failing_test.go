package commands

import (
	"io"
	"net/http"
	"net/http/httptest"
	"path"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/decree-tx/decree/cmd/internal/cli"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

func TestStatusNamesTheParticipantWhereEverythingFails(t *testing.T) {
	tier.From(t, tier.CI)
	var mode atomic.Value
	mode.Store("")
	shop := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		io.Copy(io.Discard, r.Body)
		w.Header().Set("Content-Type", "application/json")
		switch call := path.Base(r.URL.Path); {
		case call == "prepare" && mode.Load() == "hang":
			<-r.Context().Done()
		case call == "prepare" && mode.Load() == "refuse":
			w.WriteHeader(http.StatusConflict)
			io.WriteString(w, `{"vote":"abort","reason":"sold out"}`)
		case call == "prepare":
			io.WriteString(w, `{"vote":"commit"}`)
		case call == "abort":
			io.WriteString(w, `{"status":"aborted"}`)
		case call == "commit":
			io.WriteString(w, `{"status":"committed"}`)
		default:
			http.NotFound(w, r)
		}
	}))
	t.Cleanup(shop.Close)
	node := newSingleNode(t)
	node.startAndLead(t)
	decree := func(args ...string) string {
		got := run(t, nil, "", append(args, "--endpoints", node.grpc)...)
		return got.stdout + got.stderr
	}
	decree("participant", "put", "shop", "--url", shop.URL)
	decree("participant", "put", "dice", "--driver", "sim", "--config", `{"success_rate": 1}`)
	submitUntil := func(timeout, want string) (status string) {
		poll.Until(t, "status to say "+want, func() bool {
			decree("tx", "submit", "--timeout", timeout, "--branch", "shop={}", "--branch", "dice={}")
			status = decree("status")
			return strings.Contains(status, want)
		})
		return status
	}

	mode.Store("refuse")
	decree("tx", "submit", "--branch", "shop={}", "--branch", "dice={}")
	statusSays(t, node.grpc, cli.ExitOK, "All is well.")
	if status := submitUntil("1m", "Note: shop has declined most of"); strings.Contains(status, "dice has") {
		t.Errorf("the healthy participant is blamed:\n%s", status)
	}
	if got := run(t, nil, "", "status", "--endpoints", node.grpc); got.exit != cli.ExitOK || !strings.Contains(got.stdout, "none (a single node)") {
		t.Errorf("neither refusals nor a single node are a fault, but status exits with %d:\n%s", got.exit, got.stdout)
	}
	mode.Store("hang")
	submitUntil("200ms", "transactions at shop failed: ")
	mode.Store("")
	submitUntil("1m", "All is well.")
}

func TestStatusNamesTheBottleneckWithoutFailing(t *testing.T) {
	tier.From(t, tier.CI)
	release := make(chan struct{})
	shop := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if path.Base(r.URL.Path) != "prepare" {
			http.NotFound(w, r)
			return
		}
		<-release
		w.Header().Set("Content-Type", "application/json")
		io.WriteString(w, `{"vote":"read_only"}`)
	}))
	t.Cleanup(shop.Close)
	node := newSingleNode(t)
	node.startAndLead(t)
	run(t, nil, "", "participant", "put", "shop", "--driver", "http", "--config", `{"url": "`+shop.URL+`", "max_connections": 1}`, "--endpoints", node.grpc)
	var clients sync.WaitGroup
	defer clients.Wait()
	defer close(release)
	for range 4 {
		clients.Go(func() {
			postJSON(t, "http://"+node.http+"/v1/transactions", `{"timeout":"60s","branches":[{"participant":"shop","json":{}}]}`)
		})
	}
	poll.Until(t, "status to name the bottleneck and exit with 0", func() bool {
		got := run(t, nil, "", "status", "--endpoints", node.grpc)
		return got.exit == cli.ExitOK && strings.Contains(got.stdout, "Note: shop is a bottleneck")
	})

	clients.Go(func() {
		postJSON(t, "http://"+node.http+"/v1/transactions", `{"key":"late","timeout":"60s","branches":[{"participant":"shop","json":{}}]}`)
	})
	poll.Until(t, "tx show to find a submission that waits for admission", func() bool {
		return strings.Contains(run(t, nil, "", "tx", "show", "--idempotency-key", "late", "--endpoints", node.grpc).stdout, "not in the log yet")
	})
}
