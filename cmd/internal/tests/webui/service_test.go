package webui

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/decree-tx/decree/fsm/support/async"
)

// service is a participant over HTTP that does what a branch's payload says.
type service struct {
	url  string
	stop func()

	mu    sync.Mutex
	wants map[string]behaviour // by participant and txid
}

// behaviour is the payload of a branch.
type behaviour struct {
	PrepareMS   int    `json:"prepare_ms"`
	Vote        string `json:"vote"` // commit where empty
	Reason      string `json:"reason"`
	CommitMS    int    `json:"commit_ms"`
	FailCommits int    `json:"fail_commits"` // how many, before one succeeds; -1 is all
	FailAborts  bool   `json:"fail_aborts"`
	Error       string `json:"error"`
	Heuristic   string `json:"heuristic"`
	Detail      string `json:"detail"`

	Result json.RawMessage `json:"result,omitempty"` // returned with a vote to commit
}

func newService(t testing.TB) *service {
	s := &service{wants: map[string]behaviour{}}
	server := httptest.NewServer(s)
	s.stop = func() { server.Listener.Close(); server.CloseClientConnections(); server.Close() }
	t.Cleanup(s.stop)
	s.url = server.URL
	return s
}

func (s *service) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	var req struct {
		Txid    string
		Payload behaviour
	}
	json.NewDecoder(r.Body).Decode(&req) // The request is empty after an error.
	name, call, _ := strings.Cut(strings.TrimPrefix(r.URL.Path, "/"), "/")
	key := name + " " + req.Txid
	s.mu.Lock()
	if call == "prepare" {
		s.wants[key] = req.Payload
	}
	b := s.wants[key]
	if call == "commit" && b.FailCommits > 0 {
		left := b
		left.FailCommits--
		s.wants[key] = left
	}
	s.mu.Unlock()

	answer := func(code int, v any) {
		w.Header().Set("Content-Type", "application/json")
		w.WriteHeader(code)
		json.NewEncoder(w).Encode(v) // The caller may be gone.
	}
	switch call {
	case "prepare":
		async.Sleep(r.Context(), time.Duration(b.PrepareMS)*time.Millisecond)
		switch b.Vote {
		case "", "commit":
			answer(200, map[string]any{"vote": "commit", "result": b.Result})
		case "abort":
			answer(409, map[string]string{"vote": "abort", "reason": b.Reason})
		default:
			answer(200, map[string]string{"vote": b.Vote})
		}
	case "commit":
		async.Sleep(r.Context(), time.Duration(b.CommitMS)*time.Millisecond)
		switch {
		case b.FailCommits != 0 && b.Detail != "": // decree quotes only an error that is in JSON.
			answer(http.StatusServiceUnavailable, map[string]string{"error": "unavailable", "detail": b.Detail})
		case b.FailCommits != 0:
			http.Error(w, b.Error, http.StatusServiceUnavailable)
		case b.Heuristic != "":
			answer(409, map[string]string{"heuristic": b.Heuristic, "detail": b.Detail})
		default:
			answer(200, map[string]string{"status": "committed"})
		}
	case "abort":
		if b.FailAborts {
			http.Error(w, b.Error, http.StatusServiceUnavailable)
			return
		}
		answer(200, map[string]string{"status": "aborted"})
	default:
		http.NotFound(w, r)
	}
}

// heal lets every commit and abort succeed from now on.
func (s *service) heal() {
	s.mu.Lock()
	defer s.mu.Unlock()
	for k, b := range s.wants {
		b.FailCommits, b.FailAborts = 0, false
		s.wants[k] = b
	}
}

func branch(name string, b behaviour) string {
	text, err := json.Marshal(b)
	if err != nil {
		panic(err)
	}
	return fmt.Sprintf("%s=%s", name, text)
}
