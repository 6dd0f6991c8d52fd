package providertest

import (
	"bufio"
	"bytes"
	"context"
	"crypto/rand"
	"encoding/json"
	"io"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/participanttest/tier"
	"github.com/decree-tx/decree/participants/service"
)

// stripeMock must implement the Stripe-Version that the manual's registration sends.
const stripeMock = "github.com/stripe/stripe-mock@v0.203.0"

// TestStripeMockAcceptsTheRegistration checks the manual's requests against Stripe's own mock,
// which validates them against Stripe's OpenAPI specification.
func TestStripeMockAcceptsTheRegistration(t *testing.T) {
	tier.From(t, tier.CI)
	var mu sync.Mutex
	var accepted []string
	proxy := httputil.NewSingleHostReverseProxy(startStripeMock(t))
	// stripe-mock keeps no state, and returns the same status for every PaymentIntent.
	proxy.ModifyResponse = func(r *http.Response) error {
		if r.StatusCode != http.StatusOK {
			return nil
		}
		defer r.Body.Close()
		var intent object
		if err := json.NewDecoder(r.Body).Decode(&intent); err != nil {
			return err
		}
		action := path.Base(r.Request.URL.Path)
		intent["status"] = map[string]string{"payment_intents": "requires_capture", "capture": "succeeded", "cancel": "canceled"}[action]
		intent["amount_capturable"], intent["currency"] = price, "usd"
		r.Body, r.ContentLength = io.NopCloser(bytes.NewReader(encode(intent))), -1
		r.Header.Del("Content-Length")
		mu.Lock()
		defer mu.Unlock()
		accepted = append(accepted, action)
		return nil
	}
	front := httptest.NewServer(proxy)
	defer front.Close()
	e := readExample(t, "stripe", front.URL)

	run := func(config object) (participants.Participant, participants.Branch, participants.Vote) {
		p, err := service.Driver{}.Open(t.Context(), participants.Registration{Name: "stripe", Config: encode(config)}, hclog.NewNullLogger())
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { p.Close() })
		b := participants.Branch{Cluster: "test", TxID: txn.KeyedID(txn.Owner{}, rand.Text(), txn.Time(time.Now().UnixNano())), Number: 1, Payload: encode(e.payload), Journal: &journal{}}
		vote, err := p.Prepare(t.Context(), b)
		if err != nil {
			t.Fatal(err)
		}
		return p, b, vote
	}
	p, b, vote := run(e.config)
	if vote.Kind != txn.VoteCommit {
		t.Fatalf("the prepare got %+v", vote)
	}
	b.Result = vote.Result
	if err := p.Commit(t.Context(), b); err != nil {
		t.Errorf("commit: %v", err)
	}
	p, b, _ = run(e.config)
	if err := p.Abort(t.Context(), b); err != nil {
		t.Errorf("abort: %v", err)
	}
	if _, _, vote := run(merge(e.config, object{"prepare": object{"form": object{"capture_mode": "manual"}}})); vote.Kind != txn.VoteAbort {
		t.Errorf("a parameter that Stripe does not have got %+v", vote)
	}
	mu.Lock()
	defer mu.Unlock()
	if got, want := slices.Compact(accepted), []string{"payment_intents", "capture", "payment_intents", "cancel"}; !slices.Equal(got, want) {
		t.Errorf("stripe-mock accepted %v, want %v", got, want)
	}
}

// journal keeps one branch's record in memory.
type journal struct{ record []byte }

func (j *journal) Last() []byte                { return j.record }
func (j *journal) Save(record []byte) error    { j.record = record; return nil }
func (j *journal) Leadership() context.Context { return context.Background() }
func (j *journal) BeginCommit() bool           { return false }

func (j *journal) SaveYes(record []byte, _ func() []byte) error { return j.Save(record) }

func startStripeMock(t *testing.T) *url.URL {
	dir := t.TempDir()
	install := exec.Command("go", "install", stripeMock)
	install.Env = append(os.Environ(), "GOBIN="+dir, "CGO_ENABLED=0")
	if out, err := install.CombinedOutput(); err != nil {
		t.Fatalf("go install %s: %v\n%s", stripeMock, err, out)
	}
	// Without -https-addr it also listens on port 12112 of every interface, and exits if that is taken.
	mock := exec.CommandContext(t.Context(), filepath.Join(dir, "stripe-mock"),
		"-http-addr", "127.0.0.1:0", "-https-addr", "127.0.0.1:0", "-strict-version-check")
	mock.Stderr = t.Output()
	out, err := mock.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := mock.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { mock.Wait() })
	// It logs a few lines for each request, which fit in the pipe's buffer.
	for lines := bufio.NewScanner(out); lines.Scan(); {
		if address, ok := strings.CutPrefix(lines.Text(), "Listening for HTTP at address: "); ok {
			return &url.URL{Scheme: "http", Host: address}
		}
	}
	t.Fatal("stripe-mock exited before it listened")
	return nil
}
