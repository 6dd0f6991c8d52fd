package service_test

import (
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
)

// script is a service that gives prepared responses in order, and repeats the last one. A response is
// written as "STATUS BODY", followed by one line for each header. "lost" closes the connection, and "echo"
// returns the path and body without a status line.
type script struct {
	url string

	mu        sync.Mutex
	responses []string
	requests  []seenRequest
	before    func() // runs before each response; may be nil
}

type seenRequest struct {
	target, body string
	header       http.Header
}

func startScript(t *testing.T, responses ...string) *script {
	t.Helper()
	s := &script{responses: responses}
	server := httptest.NewUnstartedServer(s)
	server.Config.SetKeepAlivesEnabled(false) // net/http would repeat a request that is lost on a reused connection
	server.Start()
	t.Cleanup(server.Close)
	s.url = server.URL
	return s
}

func (s *script) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	text, _ := io.ReadAll(r.Body)
	s.mu.Lock()
	response, before := s.responses[min(len(s.requests), len(s.responses)-1)], s.before
	s.requests = append(s.requests, seenRequest{r.RequestURI, string(text), r.Header})
	s.mu.Unlock()
	if before != nil {
		before()
	}
	if response == "lost" {
		panic(http.ErrAbortHandler)
	}
	if response == "echo" {
		conn, _, _ := http.NewResponseController(w).Hijack()
		fmt.Fprintf(conn, "%s%s\r\n\r\n", r.RequestURI, text)
		conn.Close()
		return
	}
	lines := strings.Split(response, "\n")
	for _, line := range lines[1:] {
		name, value, _ := strings.Cut(line, ": ")
		w.Header().Set(name, value)
	}
	code, body, _ := strings.Cut(lines[0], " ")
	status, _ := strconv.Atoi(code)
	w.WriteHeader(status)
	fmt.Fprint(w, body) // the client may be gone
}

func (s *script) onRequest(f func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.before = f
}

func (s *script) seen() []seenRequest {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.requests
}

// targets returns the paths that were requested, separated by spaces.
func (s *script) targets() string {
	var all []string
	for _, r := range s.seen() {
		all = append(all, r.target)
	}
	return strings.Join(all, " ")
}

// keys returns the idempotency keys that were used, without consecutive repeats.
func (s *script) keys() (all []string) {
	for _, r := range s.seen() {
		all = append(all, r.header.Get("Idempotency-Key"))
	}
	return slices.Compact(all)
}

// open registers the service. The settings have keeps_keys of 24h unless they say something about keys.
func (s *script) open(t *testing.T, settings string) participants.Participant {
	t.Helper()
	if !strings.Contains(settings, `_keys"`) {
		settings += `, "keeps_keys": "24h"`
	}
	return open(t, fmt.Sprintf(`{"url": %q, %s}`, s.url, settings))
}

// ending names the result of a commit or abort.
func ending(err error) string {
	if h, ok := errors.AsType[*participants.Heuristic](err); ok {
		return map[txn.Receipt]string{txn.HeuristicHazard: "hazard", txn.HeuristicAbort: "lost"}[h.Receipt]
	}
	if pause, ok := errors.AsType[*participants.Throttled](err); ok {
		return fmt.Sprint("throttled for ", pause.Wait)
	}
	if _, ok := errors.AsType[*participants.Postponed](err); ok {
		return "postponed"
	}
	if _, ok := errors.AsType[*participants.Undeliverable](err); ok {
		return "undeliverable"
	}
	if err != nil {
		return "down"
	}
	return "done"
}

// voted names the result of a prepare.
func voted(v participants.Vote, err error) string {
	switch {
	case err != nil:
		return "error: " + participants.Unquote(err.Error())
	case v.Kind == txn.VoteCommit:
		return "yes: " + v.Result
	case v.Retry:
		return "retry: " + participants.Unquote(v.Reason)
	}
	return "no: " + participants.Unquote(v.Reason)
}
