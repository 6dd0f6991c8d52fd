package httpparticipant_test

import (
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/google/uuid"
	"github.com/hashicorp/go-hclog"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
	httpparticipant "github.com/decree-tx/decree/participants/http"
	"github.com/decree-tx/decree/participants/participanttest/poll"
)

// callTimeout limits each wait. Only a failing test reaches it.
const callTimeout = poll.Timeout

func bounded(t testing.TB) context.Context {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), callTimeout)
	t.Cleanup(cancel)
	return ctx
}

// open opens a driver as a node does.
func open(t *testing.T, config httpparticipant.Config) participants.Participant {
	t.Helper()
	return openLogged(t, config, hclog.NewNullLogger())
}

func openLogged(t testing.TB, config httpparticipant.Config, log hclog.Logger) participants.Participant {
	t.Helper()
	text, err := json.Marshal(config)
	if err != nil {
		t.Fatal(err)
	}
	p, err := httpparticipant.Driver{}.Open(t.Context(),
		participants.Registration{Name: "p", Driver: "http", Config: text}, log)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := p.Close(); err != nil {
			t.Errorf("close: %v", err)
		}
	})
	return p
}

// openKnown opens a driver and waits until it knows that the service lists its
// branches, so that the suite looks at the lists.
func openKnown(t *testing.T, config httpparticipant.Config) participants.Participant {
	t.Helper()
	p := open(t, config)
	poll.Until(t, "Recovers", p.Recovers)
	return p
}

// serve starts a plain HTTP server on loopback and returns its URL.
func serve(t testing.TB, h http.Handler) string {
	t.Helper()
	s := httptest.NewServer(h)
	t.Cleanup(s.Close)
	return s.URL
}

// openOver serves p over HTTP and returns a client for it.
func openOver(t *testing.T, p participants.Participant) participants.Participant {
	t.Helper()
	return open(t, httpparticipant.Config{URL: serve(t, httpparticipant.Handler(p, httpparticipant.Options{}))})
}

// respondsWith returns a handler that gives the same response to every request.
func respondsWith(code int, contentType, body string) http.HandlerFunc {
	return func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Type", contentType)
		w.WriteHeader(code)
		w.Write([]byte(body))
	}
}

func saysJSON(code int, body string) http.HandlerFunc {
	return respondsWith(code, "application/json", body)
}

func newBranch(payload string) participants.Branch {
	return participants.Branch{
		Cluster: "c1",
		TxID:    txn.TxID(uuid.Must(uuid.NewV7())),
		Number:  3,
		Epoch:   7,
		Horizon: 1_000_000_000,
		Digest:  sha256.Sum256([]byte(payload)),
		Payload: []byte(payload),
	}
}

// calls makes each of the three calls once and gives their errors.
func calls(ctx context.Context, p participants.Participant, b participants.Branch) map[string]error {
	_, err := p.Prepare(ctx, b)
	return map[string]error{"prepare": err, "commit": p.Commit(ctx, b), "abort": p.Abort(ctx, b)}
}

// mustBeAmbiguous fails the test unless err leaves the outcome unknown.
func mustBeAmbiguous(t *testing.T, what string, err error) {
	t.Helper()
	var h *participants.Heuristic
	if err == nil || errors.Is(err, participants.ErrStaleEpoch) || errors.As(err, &h) {
		t.Errorf("%s: %v; want an ambiguous error", what, err)
	}
}
