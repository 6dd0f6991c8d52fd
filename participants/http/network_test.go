package httpparticipant_test

// These tests check that network faults only ever leave a call's outcome unknown. They cover
// truncated, oversized and misdirected responses, services that hang or disconnect, and closed
// connections.

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/decree-tx/decree/participants"
	httpparticipant "github.com/decree-tx/decree/participants/http"
	"github.com/decree-tx/decree/participants/loopback/ports"
	"github.com/decree-tx/decree/participants/participanttest/stub"
)

// exchange writes the raw response to the nth request on a connection, counting from 1. It returns
// whether to keep the connection open.
type exchange func(w io.Writer, path string, header http.Header, n int) (keep bool)

// serveRaw starts a server that can send invalid HTTP. It responds with 501 to the driver's
// background recover probe.
func serveRaw(t *testing.T, answer exchange) string {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { l.Close() })
	go func() {
		for {
			conn, err := l.Accept()
			if err != nil {
				return
			}
			go converse(conn, answer)
		}
	}()
	return "http://" + l.Addr().String()
}

func converse(conn net.Conn, answer exchange) {
	defer conn.Close()
	in := bufio.NewReader(conn)
	for n := 1; ; n++ {
		request, err := http.ReadRequest(in)
		if err != nil {
			return
		}
		if _, err := io.Copy(io.Discard, request.Body); err != nil {
			return
		}
		if request.URL.Path == "/recover" {
			io.WriteString(conn, "HTTP/1.1 501 x\r\nContent-Length: 0\r\n\r\n")
			continue
		}
		if !answer(conn, request.URL.Path, request.Header, n) {
			return
		}
	}
}

// yes is a whole answer to a prepare.
const yes = "HTTP/1.1 200 OK\r\nContent-Type: application/json\r\nContent-Length: 18\r\n\r\n" + `{"vote": "commit"}`

// R5: a truncated response does not count, even if the part that arrived is valid.
func TestTruncatedResponseIsAmbiguous(t *testing.T) {
	const head = "HTTP/1.1 200 OK\r\nContent-Type: application/json\r\n"
	for name, said := range map[string]string{
		"nothing":                     "",
		"half a status line":          "HTTP/1.1 2",
		"no headers":                  "HTTP/1.1 200 OK\r\n",
		"no body":                     head + "Content-Length: 18\r\n\r\n",
		"half a body":                 head + "Content-Length: 18\r\n\r\n{\"vote\": ",
		"shorter than Content-Length": head + "Content-Length: 19\r\n\r\n" + `{"vote": "commit"}`,
		"unterminated chunks":         head + "Transfer-Encoding: chunked\r\n\r\n12\r\n" + `{"vote": "commit"}` + "\r\n",
		"half a body, then close":     head + "Connection: close\r\n\r\n" + `{"vote": "commit"`,
		"a body of unknown coding":    head + "Content-Encoding: gzip\r\nContent-Length: 4\r\n\r\n\x1f\x8b\x08\x00",
		"another protocol":            "SSH-2.0-OpenSSH_9.2\r\n",
		"another protocol, accepted":  "HTTP/1.1 101 Switching Protocols\r\nUpgrade: h2c\r\nConnection: Upgrade\r\n\r\n" + `{"vote": "commit"}`,
		"endless header":              head + "X: " + strings.Repeat("x", 1<<20) + "\r\n\r\n",
		"malformed header":            head + strings.Repeat("\x1b[2J", 8000) + "\r\n\r\n",
		"endless body":                head + "Connection: close\r\n\r\n" + `{"vote": "commit"` + strings.Repeat(" ", 1<<20) + "}",
	} {
		url := serveRaw(t, func(w io.Writer, _ string, _ http.Header, _ int) bool {
			io.WriteString(w, said)
			return false
		})
		_, err := open(t, httpparticipant.Config{URL: url}).Prepare(bounded(t), newBranch(""))
		mustBeAmbiguous(t, name, err)
		if text := err.Error(); len(text) > 2048 || strings.ContainsAny(text, "\r\n\x1b") {
			t.Errorf("%s: an error of %d bytes: %q", name, len(text), text)
		}
	}
}

// The driver stops reading a response at the size limit.
func TestOversizedResponseIsRejected(t *testing.T) {
	for size, whole := range map[int]bool{64 << 10: true, 64<<10 + 1: false} {
		body := `{"vote": "commit"` + strings.Repeat(" ", size-len(`{"vote": "commit"}`)) + "}"
		_, err := open(t, httpparticipant.Config{URL: serve(t, saysJSON(200, body))}).Prepare(bounded(t), newBranch(""))
		if (err == nil) != whole {
			t.Errorf("a yes vote of %d bytes: %v", size, err)
		}
	}
	// An endless response is abandoned as soon as it exceeds the limit.
	url := serveRaw(t, func(w io.Writer, _ string, _ http.Header, _ int) bool {
		io.WriteString(w, "HTTP/1.1 200 OK\r\nContent-Type: application/json\r\n\r\n"+strings.Repeat(" ", 64<<10+1))
		return true
	})
	_, err := open(t, httpparticipant.Config{URL: url}).Prepare(bounded(t), newBranch(""))
	if err == nil || !strings.Contains(err.Error(), "larger than 65536 bytes") {
		t.Errorf("a body without an end: %v", err)
	}
}

// The target of a redirect never receives a request.
func TestRedirectsAreRefused(t *testing.T) {
	var asked atomic.Int32
	elsewhere := serve(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		asked.Add(1)
		saysJSON(200, `{"vote": "commit"}`)(w, r)
	}))
	for _, code := range []int{301, 302, 303, 307, 308} {
		p := open(t, httpparticipant.Config{URL: serve(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			http.Redirect(w, r, elsewhere+r.URL.Path, code)
		}))})
		for call, err := range calls(bounded(t), p, newBranch("")) {
			mustBeAmbiguous(t, fmt.Sprintf("%s redirected with %d", call, code), err)
			if !strings.Contains(err.Error(), "does not follow redirects") {
				t.Errorf("%s: %v; want a word about redirects", call, err)
			}
		}
		if _, err := p.Recover(bounded(t), "c1"); err == nil {
			t.Errorf("recover redirected with %d: no error", code)
		}
	}
	if n := asked.Load(); n != 0 {
		t.Errorf("the redirects' end was asked %d times", n)
	}
}

// A call to a slow service ends with its context, and the service sees the cancellation, both
// before and during its response.
func TestContextEndsASlowCall(t *testing.T) {
	for name, begin := range map[string]string{"before the answer": "", "in the middle of it": `{"vote": "co`} {
		t.Run(name, func(t *testing.T) {
			arrived, ended := make(chan struct{}), make(chan struct{})
			p := open(t, httpparticipant.Config{URL: serve(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				if r.URL.Path != "/prepare" {
					http.NotFound(w, r)
					return
				}
				io.Copy(io.Discard, r.Body) // The server detects a disconnect only after it has read the body.
				if begin != "" {
					w.Header().Set("Content-Type", "application/json")
					io.WriteString(w, begin)
					w.(http.Flusher).Flush()
				}
				close(arrived)
				<-r.Context().Done()
				close(ended)
			}))})
			ctx, cancel := context.WithCancel(t.Context())
			failed := make(chan error, 1)
			go func() {
				_, err := p.Prepare(ctx, newBranch(""))
				failed <- err
			}()
			<-arrived
			cancel()
			err := <-failed
			mustBeAmbiguous(t, "ended "+name, err)
			if !errors.Is(err, context.Canceled) {
				t.Errorf("%v; want the context's end in it", err)
			}
			<-ended
		})
	}
}

// If a service closes an idle connection just as a prepare is sent, the prepare is resent and the
// transaction does not abort. It has no idempotency key that a gateway could replay a response for.
func TestConnectionClosedBetweenRequests(t *testing.T) {
	var seen, keyed atomic.Int32
	url := serveRaw(t, func(w io.Writer, _ string, header http.Header, n int) bool {
		seen.Add(1)
		if _, ok := header["Idempotency-Key"]; ok {
			keyed.Add(1)
		}
		if n > 1 {
			return false // read, and never answered
		}
		io.WriteString(w, yes)
		return true
	})
	p := open(t, httpparticipant.Config{URL: url})
	for range 3 {
		if vote, err := p.Prepare(bounded(t), newBranch("")); err != nil || vote != participants.Yes() {
			t.Fatalf("prepare: %v, %v", vote, err)
		}
	}
	if n := seen.Load(); n != 5 { // the first, and each of the others twice
		t.Errorf("the service has seen %d requests, want 5: no request went out on a kept connection", n)
	}
	if keyed.Load() != 0 {
		t.Error("an Idempotency-Key was sent")
	}
}

// R5: a request that fails on a new connection is not resent. The coordinator handles that retry.
func TestRequestOnNewConnectionIsNotResent(t *testing.T) {
	var seen atomic.Int32
	url := serveRaw(t, func(io.Writer, string, http.Header, int) bool {
		seen.Add(1)
		return false
	})
	_, err := open(t, httpparticipant.Config{URL: url}).Prepare(bounded(t), newBranch(""))
	mustBeAmbiguous(t, "cut without an answer", err)
	if n := seen.Load(); n != 1 {
		t.Errorf("the request was sent %d times", n)
	}
}

// The driver reconnects to a service that restarts on the same address.
func TestDriverReconnectsAfterServiceRestart(t *testing.T) {
	addr := ports.ForTest(t)
	serve := func() *httptest.Server {
		l, err := net.Listen("tcp", addr)
		if err != nil {
			t.Fatal(err)
		}
		s := httptest.NewUnstartedServer(saysJSON(200, `{"vote": "commit"}`))
		s.Listener.Close()
		s.Listener = l
		s.Start()
		t.Cleanup(s.Close)
		return s
	}
	first := serve()
	p := open(t, httpparticipant.Config{URL: first.URL})
	if _, err := p.Prepare(bounded(t), newBranch("")); err != nil {
		t.Fatal(err)
	}
	first.CloseClientConnections()
	first.Close()
	_, err := p.Prepare(bounded(t), newBranch(""))
	mustBeAmbiguous(t, "while the service is down", err)
	serve()
	if _, err := p.Prepare(bounded(t), newBranch("")); err != nil {
		t.Errorf("after the restart: %v", err)
	}
}

// Connections are limited (R14), but a commit must always get one, because prepares may be waiting
// for a lock that only the commit releases.
func TestCommitIsNotHeldUpByPrepares(t *testing.T) {
	var prepares, most atomic.Int32
	waiting, committed := make(chan struct{}, 8), make(chan struct{})
	p := openOverOne(t, &stub.Funcs{
		OnPrepare: func(context.Context, participants.Branch) (participants.Vote, error) {
			most.Store(max(most.Load(), prepares.Add(1)))
			defer prepares.Add(-1)
			waiting <- struct{}{}
			<-committed
			return participants.Yes(), nil
		},
		OnCommit: func(context.Context, participants.Branch) error { close(committed); return nil },
	})
	votes := make(chan error, 8)
	for range cap(votes) {
		go func() {
			_, err := p.Prepare(bounded(t), newBranch(""))
			votes <- err
		}()
	}
	<-waiting
	if err := p.Commit(bounded(t), newBranch("")); err != nil {
		t.Fatalf("commit: %v", err)
	}
	for range cap(votes) {
		if err := <-votes; err != nil {
			t.Errorf("prepare: %v", err)
		}
	}
	if n := most.Load(); n != 1 {
		t.Errorf("%d prepares at once over one connection", n)
	}
}

// openOverOne is openOver with one connection of each kind.
func openOverOne(t *testing.T, p participants.Participant) participants.Participant {
	t.Helper()
	url := serve(t, httpparticipant.Handler(p, httpparticipant.Options{}))
	return open(t, httpparticipant.Config{URL: url, MaxConnections: 1})
}

// Errors include neither the payload nor the body of an HTML error page.
func TestErrorsOmitPayloadAndErrorPage(t *testing.T) {
	p := open(t, httpparticipant.Config{URL: serve(t, respondsWith(500, "text/html", "<pre>stack trace</pre>"))})
	for call, err := range calls(bounded(t), p, newBranch(`{"card": "4111"}`)) {
		if text := []byte(err.Error()); bytes.Contains(text, []byte("4111")) || bytes.Contains(text, []byte("stack")) {
			t.Errorf("%s: %v", call, err)
		}
	}
}
