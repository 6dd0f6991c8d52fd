// These tests check that the HTTP protocol preserves the participant contract. The kv store passes
// the conformance suite over plain HTTP and over TLS. So does the Node example, which is also
// killed and restarted.
package httpparticipant_test

import (
	"fmt"
	"net"
	"net/http"
	"path/filepath"
	"strconv"
	"testing"

	"github.com/hashicorp/go-hclog"

	"github.com/decree-tx/decree/participants"
	httpparticipant "github.com/decree-tx/decree/participants/http"
	"github.com/decree-tx/decree/participants/kv"
	"github.com/decree-tx/decree/participants/loopback/ports"
	"github.com/decree-tx/decree/participants/participanttest"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

// bank is a kv store behind an HTTP server that can restart on the same address. Each test chooses
// its security settings.
type bank struct {
	path    string
	addr    string
	options httpparticipant.Options
	secure  func(net.Listener) net.Listener

	store *kv.Store
	stop  func()
}

func (b *bank) start(t *testing.T) {
	t.Helper()
	store, err := kv.Open(t.Context(), b.path, hclog.NewNullLogger())
	if err != nil {
		t.Fatal(err)
	}
	l, err := net.Listen("tcp", b.addr)
	if err != nil {
		t.Fatal(err)
	}
	b.addr, b.store = l.Addr().String(), store
	if b.secure != nil {
		l = b.secure(l)
	}
	server := &http.Server{
		Handler:  httpparticipant.Handler(store, b.options),
		ErrorLog: hclog.NewNullLogger().StandardLogger(nil), // It would log every connection that a test cuts.
	}
	served := make(chan error, 1)
	go func() { served <- server.Serve(l) }()
	b.stop = func() {
		if err := server.Close(); err != nil {
			t.Errorf("close: %v", err)
		}
		if err := <-served; err != http.ErrServerClosed {
			t.Errorf("serve: %v", err)
		}
		if err := store.Close(); err != nil {
			t.Errorf("close: %v", err)
		}
	}
}

// conforms runs the conformance suite against the store over HTTP.
func conforms(t *testing.T, newBank func(t *testing.T) (*bank, httpparticipant.Config)) {
	participanttest.Run(t, participanttest.Harness{Start: func(t *testing.T) *participanttest.Subject {
		b, config := newBank(t)
		b.path, b.addr = filepath.Join(t.TempDir(), "bank.db"), ports.ForTest(t)
		b.start(t)
		t.Cleanup(func() { b.stop() })
		config.URL += b.addr
		p := openKnown(t, config)
		subject := &participanttest.Subject{
			Participant: p,
			Restart: func(t *testing.T) participants.Participant {
				b.stop()
				b.start(t)
				return p // The driver reconnects on its next call.
			},
			Effect: func(counter string) []byte {
				return fmt.Appendf(nil, `{"ops": [{"op": "add", "key": %q, "amount": 1}]}`, counter)
			},
			WithResult: func(counter string) []byte {
				return fmt.Appendf(nil, `{"ops": [{"op": "add", "key": %q, "amount": 1}, {"op": "get", "key": %[1]q}]}`, counter)
			},
			Count:     func(t *testing.T, counter string) int { return countIn(t, b.store, counter) },
			Refused:   func() []byte { return []byte(`{"ops": [{"op": "add", "key": "broke", "amount": -1, "min": 0}]}`) },
			ReadOnly:  func() []byte { return []byte(`{"ops": [{"op": "check", "key": "nobody", "absent": true}]}`) },
			Conflicts: true,
			Second:    func(t *testing.T) participants.Participant { return openKnown(t, config) },
		}
		if b.secure == nil { // With TLS, the proxy would need a certificate.
			subject.Cut = func(t *testing.T, arrives bool) participants.Participant {
				return openKnown(t, httpparticipant.Config{URL: cutOnce(t, config.URL, arrives)})
			}
		}
		return subject
	}})
}

func countIn(t *testing.T, store *kv.Store, counter string) int {
	t.Helper()
	value, there, err := store.Get(t.Context(), counter)
	if err != nil {
		t.Fatal(err)
	}
	if !there {
		return 0
	}
	n, err := strconv.Atoi(value)
	if err != nil {
		t.Fatal(err)
	}
	return n
}

func TestStoreConformsOverHTTP(t *testing.T) {
	tier.From(t, tier.CI)
	conforms(t, func(*testing.T) (*bank, httpparticipant.Config) {
		return &bank{}, httpparticipant.Config{URL: "http://"}
	})
}
