package orm

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"

	"github.com/decree-tx/decree/participants/participanttest/poll"
)

// idle starts the state of a connection that has no open transaction.
const idle = "idle, "

// failures are the outcomes after which a caller believes that nothing will commit.
var failures = []string{"aborted", "rejected", "refused", "user_error", "database_error", "interrupted"}

// eventually is poll.NoError with the time limit of the flag -hang.
func eventually(t testing.TB, description string, condition func() error) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), *hangTimeout)
	defer cancel()
	var last error
	if err := poll.Wait(ctx, description, func() (bool, error) { last = condition(); return last == nil, nil }); err != nil {
		t.Fatalf("%v: %v", err, last)
	}
}

// A reply has the fields of decree's HTTP responses that the tests use.
type reply struct{ TxID string }

// post calls the transactions API until the answer is not a temporary error.
func (w *world) post(t testing.TB, path, body string) (r reply) {
	t.Helper()
	eventually(t, "a response to "+path, func() error {
		response, err := http.Post("http://"+w.cluster.Nodes[0].HTTP+"/v1/transactions"+path, "application/json", strings.NewReader(body))
		if err != nil {
			return err
		}
		defer response.Body.Close()
		if response.StatusCode >= http.StatusInternalServerError {
			return errors.New(response.Status)
		}
		return json.NewDecoder(response.Body).Decode(&r)
	})
	return r
}

// host begins a transaction for programs to join. commit tries to commit it, as a calling service
// would that ignores their errors.
func (w *world) host(t testing.TB) (header string, commit func()) {
	secret := rand.Text()
	r := w.post(t, ":begin", fmt.Sprintf(`{"timeout": "%.0fs", "secret": %q}`, blockTimeout.Seconds(), secret))
	if r.TxID == "" {
		t.Fatalf("decree responded to :begin with %+v", r)
	}
	return r.TxID + "." + secret, func() { w.post(t, "/"+r.TxID+":commit", "{}") }
}

func (w *world) abort(t testing.TB, txid string) { w.post(t, "/"+txid+":abort", `{"reason": "test"}`) }

// subtest runs a test that starts with a cached template and an empty recording. After a failure
// it logs the recording and replaces the process, so that later tests are not affected.
func (w *world) subtest(t *testing.T, p *program, name string, test func(t *testing.T)) {
	p.tap.intercept(nil)
	passed := t.Run(name, func(t *testing.T) {
		defer func() {
			if t.Failed() {
				t.Logf("%s sent:%s", p, p.tap)
			}
		}()
		test(t)
		if !t.Failed() {
			w.wantUsable(t, p)
		}
	})
	if !passed {
		p.kill()
		p.tap.intercept(nil)
		check(t, p.start())
		w.wantUsable(t, p)
	}
}

// wantUsable checks that a program's connections are clean, and that a plain transaction and a
// block work. The first call learns what clean connections look like from the plain transaction.
func (w *world) wantUsable(t testing.TB, p *program) {
	t.Helper()
	if p.cleanStates != nil {
		p.awaitClean(t)
	}
	p.tap.intercept(nil)
	for _, plain := range []bool{true, false} {
		id := w.newID()
		r := order(id)
		r.Plain = plain
		p.send(r)
		if got, err := p.next(); got.Outcome != "committed" {
			t.Fatalf("the next order of %s (plain: %t) ended with %+v, %v", p, plain, got, err)
		}
		w.wantRows(t, id, true)
		if p.cleanStates == nil {
			p.cleanStates = p.states()
		}
	}
	p.awaitClean(t)
}

func (p *program) states() []string { return append(p.wires[0].states(), p.wires[1].states()...) }

// awaitClean waits until no request is in progress and every connection is closed or clean.
func (p *program) awaitClean(t testing.TB) {
	t.Helper()
	eventually(t, "clean connections", func() error {
		if p.tap.calls.Load() > 0 {
			return errors.New("a call to decree is in progress")
		}
		for _, state := range p.states() {
			if !strings.Contains(state, idle) || !slices.Contains(p.cleanStates, state) {
				return fmt.Errorf("a connection is %q, want one of %q", state, p.cleanStates)
			}
		}
		return nil
	})
}

// wantBeliefTrue checks the outcome that a program reported for the recorded block. Every insert
// and payment of the request must have that outcome, and the block must leave nothing behind.
func (w *world) wantBeliefTrue(t testing.TB, p *program, r request, got response) {
	t.Helper()
	defer func() {
		if t.Failed() {
			t.Logf("the outcome was %s after %d runs: %s", got.Outcome, got.Runs, got.Error)
		}
	}()
	p.awaitClean(t)
	p.tap.addTxID(got.TxID)
	committed, unknown := got.Outcome == "committed" || got.Outcome == "joined", got.Outcome == "unknown"
	if !unknown {
		w.awaitNothingPrepared(t, p)
	} else if p.tap.count("commit") == 0 {
		t.Error("the outcome is unknown although no :commit was sent")
	}
	// A library may leave an open transaction to its timeout. This has the same effect sooner.
	for _, txid := range p.tap.transactions() {
		if !committed || txid != got.TxID {
			w.abort(t, txid)
		}
	}
	if unknown {
		w.awaitNothingPrepared(t, p)
		committed = w.orders.note(t, r.Steps[0].ID) != ""
	}
	for _, s := range r.Steps {
		if s.Op == "insert" {
			equal(t, fmt.Sprintf("whether %s has row %d", s.DB, s.ID), w.database(s.DB).note(t, s.ID) != "", committed)
		}
		if paid, ok := s.JSON.(payment); ok && s.Participant == payments {
			eventually(t, "the payment to match the outcome", func() error {
				open, captured := w.provider.inState("authorize")[paid.Order], w.provider.inState("capture")[paid.Order]
				if len(open) > 0 || len(captured) > 1 || (len(captured) == 1) != committed {
					return fmt.Errorf("%d payments are open and %d are captured", len(open), len(captured))
				}
				return nil
			})
		}
	}
}

func (w *world) awaitNothingPrepared(t testing.TB, p *program) {
	t.Helper()
	for _, txid := range p.tap.transactions() {
		for _, d := range []*database{w.orders, w.billing} {
			eventually(t, "the prepared branches to end", func() error {
				if d.hasPrepared(t, txid) {
					return fmt.Errorf("%s has a branch of %s", d.name, txid)
				}
				return nil
			})
		}
	}
}

// verify runs a block, which must have one of the outcomes, and checks that the outcome is true.
func (w *world) verify(t testing.TB, p *program, r request, outcomes ...string) response {
	t.Helper()
	got := p.run(t, r, outcomes...)
	w.wantBeliefTrue(t, p, r, got)
	return got
}
