package message_test

// These tests use a real NATS server. They check that a consumer that drops duplicates gets each
// message once, however often the server dies, and that each error says how to fix it.

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/google/uuid"
	"github.com/hashicorp/go-hclog"
	"github.com/nats-io/nats.go"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/message"
	"github.com/decree-tx/decree/participants/participanttest/brokers"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/participants/participanttest/tier"
	"github.com/decree-tx/decree/participants/remote"
	"github.com/decree-tx/decree/transport/certs"
)

func open(t *testing.T, d message.Driver, config string) participants.Participant {
	t.Helper()
	p, err := d.Open(t.Context(), participants.Registration{Name: "messages", Config: []byte(config)}, hclog.NewNullLogger())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := p.Close(); err != nil {
			t.Error(err)
		}
	})
	return p
}

func branch(number int, payload string) participants.Branch {
	return participants.Branch{Cluster: uuid.NewString(), TxID: txn.TxID(uuid.Must(uuid.NewV7())), Number: number, Payload: []byte(payload)}
}

// deliver commits a branch until it is acknowledged, as the coordinator does. It does nothing once the
// test has failed, because hundreds of deliveries would otherwise wait for their timeouts in turn.
func deliver(t *testing.T, p participants.Participant, b participants.Branch) {
	if t.Failed() {
		return
	}
	ctx, cancel := context.WithTimeout(t.Context(), poll.Timeout)
	defer cancel()
	var last error
	// Callers run on other goroutines than the test's, where poll.NoError may not be used.
	if poll.Wait(ctx, "the acknowledgement", func() (bool, error) {
		attempt, cancel := context.WithTimeout(ctx, 5*time.Second)
		defer cancel()
		last = p.Commit(attempt, b)
		return last == nil, nil
	}) != nil {
		t.Errorf("%s is not published: %v", b.Name(), last)
	}
}

// commitOnce makes one commit attempt, with a timeout.
func commitOnce(t *testing.T, p participants.Participant, b participants.Branch) error {
	ctx, cancel := context.WithTimeout(t.Context(), poll.Timeout)
	defer cancel()
	return p.Commit(ctx, b)
}

func stream(t *testing.T, address string, options ...nats.Option) nats.JetStreamContext {
	t.Helper()
	conn, err := nats.Connect("nats://"+address, options...)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(conn.Close)
	js, err := conn.JetStream()
	if err != nil {
		t.Fatal(err)
	}
	if _, err := js.AddStream(&nats.StreamConfig{Name: "ORDERS", Subjects: []string{"orders.>"}, Storage: nats.FileStorage}); err != nil {
		t.Fatal(err)
	}
	return js
}

// ids counts the messages of the stream by their ids.
func ids(t *testing.T, js nats.JetStreamContext) map[string]int {
	t.Helper()
	info, err := js.StreamInfo("ORDERS")
	if err != nil {
		t.Fatal(err)
	}
	found := map[string]int{}
	for at := info.State.FirstSeq; at <= info.State.LastSeq && info.State.Msgs > 0; at++ {
		m, err := js.GetMsg("ORDERS", at)
		if err != nil {
			t.Fatal(err)
		}
		found[m.Header.Get(nats.MsgIdHdr)]++
	}
	return found
}

func TestNATSPublishesOnceWhileTheServerDies(t *testing.T) {
	tier.From(t, tier.CI)
	server := brokers.NATS(t, "")
	stream(t, server.Address)
	p := open(t, message.NATS(""), fmt.Sprintf(`{"servers": [%q]}`, server.Address))

	const writers, each = 8, 50
	var all sync.WaitGroup
	var mu sync.Mutex
	want := map[string]bool{}
	progress := make(chan struct{}, writers*each)
	for range writers {
		all.Go(func() {
			for i := range each {
				b := branch(i+1, fmt.Sprintf(`{"destination": "orders.shipped", "body": %d}`, i))
				deliver(t, p, b)
				if i%5 == 0 {
					deliver(t, p, b) // its acknowledgement was lost with a leader
				}
				mu.Lock()
				want[fmt.Sprintf("%s/%s/%d", b.Cluster, b.TxID, b.Number)] = true
				mu.Unlock()
				progress <- struct{}{}
			}
		})
	}
	for range 4 {
		for range writers * each / 8 {
			<-progress
		}
		server.Kill()
		server.Start()
	}
	all.Wait()

	found := ids(t, stream(t, server.Address))
	for id, n := range found {
		if n != 1 || !want[id] {
			t.Errorf("%s is there %d times, wanted: %t", id, n, want[id])
		}
	}
	if len(found) != len(want) {
		t.Errorf("%d messages, want %d", len(found), len(want))
	}
}

func TestNATSMessageArrivesIntact(t *testing.T) {
	server := brokers.NATS(t, "")
	p := open(t, message.NATS(""), fmt.Sprintf(`{"servers": [%q]}`, server.Address))

	b := branch(3, `{"destination": "orders.shipped", "key": "4711", "headers": {"Type": "größer: ja"}, "body": {"n": 1.50}}`)
	b.Traceparent = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01"
	if err := commitOnce(t, p, b); err == nil || !strings.Contains(err.Error(), "nats stream add") {
		t.Errorf("without a stream: %v", err)
	}
	odd := branch(4, `{"destination": "it's.$(id)", "body": 1}`)
	if err := commitOnce(t, p, odd); err == nil || !strings.Contains(err.Error(), `--subjects 'it'\''s.$(id)' `) {
		t.Errorf("the subject is not quoted for a shell: %v", err)
	}
	js := stream(t, server.Address)
	if err := commitOnce(t, p, b); err != nil {
		t.Fatalf("with a stream: %v", err)
	}
	if err := p.Abort(t.Context(), branch(1, string(b.Payload))); err != nil {
		t.Error(err)
	}
	m, err := js.GetLastMsg("ORDERS", "orders.shipped")
	if err != nil {
		t.Fatal(err)
	}
	if string(m.Data) != `{"n": 1.50}` || m.Header.Get("Type") != "größer: ja" || m.Header.Get("Message-Key") != "4711" || m.Header.Get("traceparent") != b.Traceparent {
		t.Errorf("got %q with %v", m.Data, m.Header)
	}
	if found := ids(t, js); len(found) != 1 {
		t.Errorf("got %v", found)
	}

	// A reply from an ordinary subscriber is not a stream's acknowledgement.
	listener, err := nats.Connect("nats://" + server.Address)
	if err != nil {
		t.Fatal(err)
	}
	defer listener.Close()
	if _, err := listener.Subscribe("news", func(m *nats.Msg) { m.Respond([]byte("thanks")) }); err != nil { // The client sees any error.
		t.Fatal(err)
	}
	if err := listener.Flush(); err != nil {
		t.Fatal(err)
	}
	if err := commitOnce(t, p, branch(1, `{"destination": "news", "body": 1}`)); err == nil || !strings.Contains(err.Error(), "did not come from a stream") {
		t.Errorf("answered by a service: %v", err)
	}
}

func TestNATSReportsUnsuitableServers(t *testing.T) {
	probe := func(config string) error {
		ctx, cancel := context.WithTimeout(t.Context(), poll.Timeout)
		defer cancel()
		_, err := message.NATS("").Probe(ctx, participants.Registration{Config: []byte(config)}, hclog.NewNullLogger())
		return err
	}
	expect := func(config, want string) {
		t.Helper()
		err := probe(config)
		if want == "" && err != nil || want != "" && (!errors.Is(err, participants.ErrUnfit) || !strings.Contains(err.Error(), want)) {
			t.Errorf("%s: %v; want %q", config, err, want)
		}
	}
	small := brokers.NATS(t, "max_payload: 10000")
	expect(fmt.Sprintf(`{"servers": [%q]}`, small.Address), `register with "max_message": 10000`)
	expect(fmt.Sprintf(`{"servers": [%q], "max_message": 10000}`, small.Address), "")
	elsewhere := message.NATS(remote.Networks("10.0.0.0/8"))
	if _, err := elsewhere.Probe(t.Context(), participants.Registration{Config: fmt.Appendf(nil, `{"servers": [%q]}`, small.Address)}, hclog.NewNullLogger()); err == nil || !strings.Contains(err.Error(), "participant-networks") {
		t.Errorf("in another network: %v", err)
	}
	small.Kill()
	expect(fmt.Sprintf(`{"servers": [%q], "max_message": 10000}`, small.Address), "refused")
	off := brokers.NATS(t, "jetstream: disabled")
	expect(fmt.Sprintf(`{"servers": [%q]}`, off.Address), "JetStream is disabled")

	t.Setenv("NATS_TEST_PASSWORD", "pw")
	accounts := brokers.NATS(t, "accounts {A: {jetstream: enabled, users: [{user: a, password: pw}]}, B: {users: [{user: b, password: pw}]}}")
	const login = `{"servers": [%q], "user": %q, "password": "env:NATS_TEST_PASSWORD"}`
	expect(fmt.Sprintf(login, accounts.Address, "a"), "")
	expect(fmt.Sprintf(login, accounts.Address, "b"), "JetStream is disabled for this user's account")
}

// The next connection uses a rotated password and certificates.
func TestNATSOverTLSWithAPassword(t *testing.T) {
	dir := t.TempDir()
	file := func(name string, content []byte) string {
		t.Helper()
		path := filepath.Join(dir, name)
		if err := os.WriteFile(path, content, 0o600); err != nil {
			t.Fatal(err)
		}
		return path
	}
	authority, certificate, key := certificates(t)
	server := brokers.NATS(t, fmt.Sprintf("tls: {cert_file: %q, key_file: %q}\nauthorization: {user: decree, password: hunter2}",
		file("cert", certificate), file("key", key)))
	stream(t, server.Address, nats.RootCAs(file("ca", authority)), nats.UserInfo("decree", "hunter2"))

	password := file("password", []byte("wrong\n"))
	p := open(t, message.NATS(""), fmt.Sprintf(`{"servers": [%q], "user": "decree", "password": "file:%s", "ca": "file:%s"}`, server.Address, password, filepath.Join(dir, "ca")))
	b := branch(1, `{"destination": "orders.shipped", "body": 1}`)
	if err := commitOnce(t, p, b); err == nil || !strings.Contains(err.Error(), "Authorization") || strings.Contains(err.Error(), "hunter2") {
		t.Errorf("with a wrong password: %v", err)
	}
	file("password", []byte("hunter2\n"))
	deliver(t, p, b)

	plain := open(t, message.NATS(""), fmt.Sprintf(`{"servers": [%q], "user": "decree", "password": "file:%s"}`, server.Address, password))
	if err := commitOnce(t, plain, b); err == nil || !strings.Contains(err.Error(), "certificate") {
		t.Errorf("without the authority: %v", err)
	}
}

// certificates returns a CA certificate, and a certificate and key for loopback that it has signed.
func certificates(t *testing.T) (authority, certificate, key []byte) {
	t.Helper()
	ca, err := certs.NewAuthority("test", 2*time.Hour)
	if err != nil {
		t.Fatal(err)
	}
	pair, err := certs.Issue(ca, certs.Request{Identity: certs.Identity{Role: certs.Participant, Name: "broker"}, Hosts: []string{"127.0.0.1"}, Lifetime: time.Hour})
	if err != nil {
		t.Fatal(err)
	}
	return ca.Certificate, pair.Certificate, pair.Key
}

// lazyContext is a context that is created on first use.
type lazyContext func() context.Context

func (c lazyContext) Deadline() (time.Time, bool) { return c().Deadline() }
func (c lazyContext) Done() <-chan struct{}       { return c().Done() }
func (c lazyContext) Err() error                  { return c().Err() }
func (c lazyContext) Value(key any) any           { return c().Value(key) }

// Calls end with their context even if the server has stopped reading.
func TestNATSCallsEndWithTheirContext(t *testing.T) {
	tier.From(t, tier.CI)
	frozen, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer frozen.Close() // the test is over
	go func() {
		for {
			conn, err := frozen.Accept()
			if err != nil {
				return
			}
			defer conn.Close()
			fmt.Fprint(conn, "INFO {\"headers\":true,\"max_payload\":67108864,\"proto\":1,\"version\":\"2.9.10\"}\r\n") // The client sees any error.
			in := bufio.NewReader(conn)
			for line := ""; !strings.HasPrefix(line, "PING"); {
				if line, err = in.ReadString('\n'); err != nil {
					return
				}
			}
			fmt.Fprint(conn, "PONG\r\n") // The client sees any error.
		}
	}()
	p := open(t, message.NATS(""), fmt.Sprintf(`{"servers": [%q], "max_message": 67108864}`, frozen.Addr()))
	large := branch(1, `{"destination": "orders", "body": "`+strings.Repeat("x", 12<<20)+`"}`)
	var calls, reading sync.WaitGroup
	reading.Add(4)
	for range 4 {
		calls.Go(func() {
			// The second begins once every payload is read, which takes a busy machine longer. A call
			// that began much later than the first would find the connection closed by its write timeout.
			ctx := lazyContext(sync.OnceValue(func() context.Context {
				reading.Done()
				reading.Wait()
				ctx, cancel := context.WithTimeout(t.Context(), time.Second)
				t.Cleanup(cancel)
				return ctx
			}))
			if err := p.Commit(ctx, large); !errors.Is(err, context.DeadlineExceeded) {
				t.Errorf("got %v", err)
			}
		})
	}
	calls.Wait()
}
