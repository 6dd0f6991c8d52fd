package sim

// These tests run the conformance suite on the simulated service, and check in virtual time that
// its success rates and delays match its configuration.

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/participanttest"
)

func TestConformance(t *testing.T) {
	participanttest.Run(t, participanttest.Harness{Start: func(t *testing.T) *participanttest.Subject {
		var mu sync.Mutex
		counts := map[string]int{}
		s := NewService(func(payload []byte) {
			mu.Lock()
			defer mu.Unlock()
			counts[string(payload)]++
		})
		p, err := s.Participant(Config{}, hclog.NewNullLogger())
		if err != nil {
			t.Fatal(err)
		}
		return &participanttest.Subject{
			Participant: p,
			Effect:      func(counter string) []byte { return []byte(counter) },
			Count: func(_ *testing.T, counter string) int {
				mu.Lock()
				defer mu.Unlock()
				return counts[counter] + counts[fmt.Sprintf(`{"result": {"counter": %q}}`, counter)]
			},
			WithResult: func(counter string) []byte {
				return fmt.Appendf(nil, `{"result": {"counter": %q}}`, counter)
			},
			Refused:  func() []byte { return []byte(`{"vote": "abort", "reason": "sold out"}`) },
			ReadOnly: func() []byte { return []byte(`{"vote": "read-only"}`) },
		}
	}})
}

func open(t *testing.T, d *Driver, config string) participants.Participant {
	t.Helper()
	p, err := d.Open(t.Context(), participants.Registration{Name: "s", Driver: "sim", Config: []byte(config)}, hclog.NewNullLogger())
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

// fixedBranch is the same branch in every run. The service draws from its seed and the branch's
// name, so a test with a fixed seed and these branches always gets the same outcomes.
func fixedBranch(n int) participants.Branch {
	b := newBranch("x")
	b.TxID = txn.TxID{0: 1, 6: 0x70, 8: 0x80, 14: byte(n >> 8), 15: byte(n)}
	return b
}

func newBranch(payload string) participants.Branch {
	return participants.Branch{
		Cluster: "c",
		TxID:    participanttest.NewTxID(txn.Time(time.Now().UnixNano())),
		Number:  1,
		Digest:  txn.NewBranch("s", []byte(payload)).Digest,
		Payload: []byte(payload),
	}
}

func vote(t *testing.T, p participants.Participant, b participants.Branch) participants.Vote {
	t.Helper()
	v, err := p.Prepare(t.Context(), b)
	if err != nil {
		t.Fatal(err)
	}
	return v
}

func TestConfiguredResultIsReturnedUnlessThePayloadHasOne(t *testing.T) {
	p := open(t, new(Driver), `{"result": {"id":"pay_1"}}`)
	for payload, want := range map[string]participants.Vote{
		`{"cents": 1999}`:       participants.Yes().With(`{"id":"pay_1"}`),
		`not JSON`:              participants.Yes().With(`{"id":"pay_1"}`),
		`{"vote": "read-only"}`: participants.ReadOnly().With(`{"id":"pay_1"}`),
		`{"result": 7}`:         participants.Yes().With(`7`),
		`{"vote": "abort"}`:     participants.No("requested by the payload"),
	} {
		if got := vote(t, p, newBranch(payload)); got != want {
			t.Errorf("%s: got %+v, want %+v", payload, got, want)
		}
	}
	err := new(Driver).Check([]byte(`{"result": "` + strings.Repeat("x", txn.MaxResult) + `"}`))
	if err == nil || !strings.Contains(err.Error(), "result is 4098 bytes; the limit is 4096") {
		t.Errorf("an oversized result gave %v", err)
	}
}

// A payload can choose the vote, its result, and whether a no vote is retryable.
func TestPayloadAsksForAVote(t *testing.T) {
	p := open(t, new(Driver), `{}`)
	never := open(t, new(Driver), `{"success_rate": 0}`)
	for _, tc := range []struct {
		p       participants.Participant
		payload string
		want    participants.Vote
	}{
		{p, `{"result": {"id": 12345678901234567890, "price": 1.10}}`, participants.Yes().With(`{"id": 12345678901234567890, "price": 1.10}`)},
		{p, `{"result": null}`, participants.Yes()},
		{p, `{"vote": "read-only", "result": "x"}`, participants.ReadOnly().With(`"x"`)},
		{p, `{"vote": "abort", "retry": true, "result": 1}`, participants.Conflict("requested by the payload")},
		{p, `{"vote": "abort", "reason": "sold out"}`, participants.No("sold out")},
		{p, `{"result": "` + strings.Repeat("x", txn.MaxResult) + `"}`, participants.No("the result is 4098 bytes; the limit is 4096")},
		{never, `{}`, participants.Conflict("%v", errSimulated)}, // another transaction may have more luck
	} {
		b := newBranch(tc.payload)
		for range 2 {
			if got := vote(t, tc.p, b); got != tc.want {
				t.Errorf("%.80s: %+v, want %+v", tc.payload, got, tc.want)
			}
		}
	}
}

// Prepares succeed at the configured rate, and a repeated prepare returns the same no vote.
func TestPrepareSuccessRate(t *testing.T) {
	p := open(t, new(Driver), `{"prepare_success_rate": 0.3, "commit_success_rate": 0, "seed": 7}`)
	const n = 2000
	yes := 0
	for i := range n {
		b := fixedBranch(i)
		v := vote(t, p, b)
		if again := vote(t, p, b); again != v {
			t.Fatalf("first %v, then %v", v, again)
		}
		if v.Kind == txn.VoteCommit {
			yes++
		}
	}
	if yes < n*25/100 || yes > n*35/100 {
		t.Fatalf("%d of %d prepares succeeded at a rate of 0.3", yes, n)
	}
}

// R10: with a commit success rate of 0, the branch never finishes and stays listed. With any other
// rate it eventually commits, after the same attempts for the same seed.
func TestCommitSuccessRate(t *testing.T) {
	never := open(t, new(Driver), `{"commit_success_rate": 0}`)
	b := newBranch("x")
	vote(t, never, b)
	for range 1000 {
		if err := never.Commit(t.Context(), b); !errors.Is(err, errSimulated) {
			t.Fatalf("commit = %v, want a failure", err)
		}
	}
	if list, err := never.Recover(t.Context(), "c"); err != nil || len(list) != 1 || list[0].Name() != b.Name() {
		t.Fatalf("recover = %v, %v; want the branch", list, err)
	}

	attempts := func(b participants.Branch) (n int) {
		p := open(t, new(Driver), `{"success_rate": 0.2, "prepare_success_rate": 1, "seed": 11}`)
		vote(t, p, b)
		for n = 1; p.Commit(t.Context(), b) != nil; n++ {
		}
		return n
	}
	total := 0
	for i := range 50 {
		b := fixedBranch(i)
		first := attempts(b)
		if second := attempts(b); second != first {
			t.Fatalf("%d attempts, then %d with the same seed", first, second)
		}
		total += first
	}
	if total < 150 || total > 400 {
		t.Fatalf("50 branches took %d attempts at a rate of 0.2", total)
	}
}

// Each attempt gets a new random outcome, even for a branch that is unknown, rejected or finished.
func TestCallOnUnpreparedBranchEventuallySucceeds(t *testing.T) {
	p := open(t, new(Driver), `{"commit_success_rate": 0.1, "abort_success_rate": 0.1, "seed": 3}`)
	inTheEnd := func(what string, call func(context.Context, participants.Branch) error, b participants.Branch) {
		t.Helper()
		for n := 1; call(t.Context(), b) != nil; n++ {
			if n == 1000 {
				t.Fatalf("%s: 1000 attempts at a rate of 0.1", what)
			}
		}
	}
	for range 20 { // With only one branch, a fixed outcome could pass by chance.
		unknown, refused, committed := newBranch("x"), newBranch(`{"vote": "abort"}`), newBranch("x")
		inTheEnd("abort of an unknown branch", p.Abort, unknown)
		if v := vote(t, p, unknown); v.Kind != txn.VoteAbort {
			t.Fatalf("prepare after abort: %s", v.Kind)
		}
		vote(t, p, refused)
		inTheEnd("abort of a refused branch", p.Abort, refused)
		vote(t, p, committed)
		inTheEnd("commit", p.Commit, committed)
		inTheEnd("commit again", p.Commit, committed)
	}
}

// A random delay of up to delay_max is added to the fixed delay and the payload's delay. A canceled
// context ends the delay, and nothing is staged.
func TestDelays(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		took := func(call func()) time.Duration {
			start := time.Now()
			call()
			return time.Since(start)
		}
		random := open(t, new(Driver), `{"delay_max": "100ms", "seed": 5}`)
		var least, most time.Duration = time.Hour, 0
		for i := range 200 {
			d := took(func() { vote(t, random, fixedBranch(i)) })
			least, most = min(least, d), max(most, d)
		}
		if least > 5*time.Millisecond || most < 95*time.Millisecond || most > 100*time.Millisecond {
			t.Errorf("200 delays between %s and %s, want 0 to 100ms", least, most)
		}

		fixed := open(t, new(Driver), `{"prepare_delay": "2s", "commit_delay": "3s"}`)
		b := newBranch(`{"delay": "1s", "commit_delay": "4s"}`)
		if d := took(func() { vote(t, fixed, b) }); d != 3*time.Second {
			t.Errorf("prepare took %s, want 3s", d)
		}
		if d := took(func() {
			if err := fixed.Commit(t.Context(), b); err != nil {
				t.Error(err)
			}
		}); d != 7*time.Second {
			t.Errorf("commit took %s, want 7s", d)
		}

		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		late := newBranch("x")
		if d := took(func() {
			if _, err := fixed.Prepare(ctx, late); !errors.Is(err, context.DeadlineExceeded) {
				t.Errorf("prepare = %v, want the context's end", err)
			}
		}); d != time.Second {
			t.Errorf("prepare came back after %s, want 1s", d)
		}
		if list, _ := fixed.Recover(t.Context(), "c"); len(list) != 0 {
			t.Errorf("%d branches are staged, want none", len(list))
		}
	})
}

// R8: a no vote is final, even after the success rate has been raised.
func TestRepeatedPrepareKeepsNoVote(t *testing.T) {
	d := new(Driver)
	b := newBranch("x")
	for _, config := range []string{`{"success_rate": 0}`, `{"success_rate": 1}`} {
		if v := vote(t, open(t, d, config), b); v.Kind != txn.VoteAbort {
			t.Fatalf("with %s: %s, want a no vote", config, v.Kind)
		}
	}
}

// A branch's vote and outcome are each counted once, however often the calls are repeated. The
// abort of an unknown branch is not counted.
func TestCounts(t *testing.T) {
	s := NewService(nil)
	p, err := s.Participant(Config{}, hclog.NewNullLogger())
	if err != nil {
		t.Fatal(err)
	}
	committed, aborted := newBranch("x"), newBranch("x")
	readOnly, refused := newBranch(`{"vote": "read-only"}`), newBranch(`{"vote": "abort"}`)
	for range 2 {
		for _, b := range []participants.Branch{committed, aborted, refused} {
			vote(t, p, b)
		}
		if err := errors.Join(p.Commit(t.Context(), committed), p.Abort(t.Context(), aborted), p.Abort(t.Context(), newBranch("x"))); err != nil {
			t.Fatal(err)
		}
	}
	vote(t, p, readOnly)
	if got, want := s.Counts(), (Counts{Prepared: 2, ReadOnly: 1, Refused: 1, Committed: 1, Aborted: 1}); got != want {
		t.Errorf("%+v, want %+v", got, want)
	}
}

// A service keeps its state when its participant is reopened with a new configuration.
func TestReopenFindsTheService(t *testing.T) {
	d := new(Driver)
	b := newBranch("x")
	vote(t, open(t, d, `{"commit_success_rate": 0}`), b)
	if err := open(t, d, `{}`).Commit(t.Context(), b); err != nil {
		t.Fatal(err)
	}
	if got := d.services["s"].status(b); got != participants.StatusCommitted {
		t.Fatalf("the branch is %s", got)
	}
}

// A service belongs to the node that registered it. Another node must not serve it, because it
// would wrongly report its branches as lost. After a restart of its own node, they really are lost.
func TestServiceIsInOneProcess(t *testing.T) {
	home, away := &Driver{Node: "n1"}, &Driver{Node: "n2"}
	r := participants.Registration{Name: "s", Driver: "sim"}
	identity, err := home.Probe(t.Context(), r, hclog.NewNullLogger())
	if err != nil {
		t.Fatal(err)
	}
	r.Identity, r.Revision = identity, 1
	at := func(d *Driver) participants.Participant {
		t.Helper()
		p, err := d.Open(t.Context(), r, hclog.NewNullLogger())
		if err != nil {
			t.Fatal(err)
		}
		return p
	}
	first, second := newBranch("x"), newBranch("x")
	vote(t, at(home), first)
	vote(t, at(home), second)
	if _, err := away.Open(t.Context(), r, hclog.NewNullLogger()); !errors.Is(err, errElsewhere) || !strings.Contains(err.Error(), "n1 leads") {
		t.Errorf("on another node: %v", err)
	}
	if again, err := away.Probe(t.Context(), r, hclog.NewNullLogger()); err != nil || again != identity {
		t.Errorf("registered again on another node: %q, %v; want it to stay %q", again, err, identity)
	}
	if err := at(home).Commit(t.Context(), first); err != nil {
		t.Error(err)
	}
	var lost *participants.Heuristic
	if err := at(&Driver{Node: "n1"}).Commit(t.Context(), second); !errors.As(err, &lost) || lost.Receipt != txn.HeuristicAbort {
		t.Errorf("after a restart: %v, want a heuristic abort", err)
	}
	at(new(Driver)) // all nodes are in this process
}

// R11 and R14: branches that are older than the horizon are deleted, unless they are prepared.
func TestFinishedBranchesExpireWithTheHorizon(t *testing.T) {
	s := NewService(nil)
	p, err := s.Participant(Config{}, hclog.NewNullLogger())
	if err != nil {
		t.Fatal(err)
	}
	waiting := newBranch("x")
	vote(t, p, waiting)
	for i := range 10 * sweepFrom {
		b := newBranch("x")
		b.TxID = participanttest.NewTxID(waiting.TxID.Time().Add(time.Duration(i+1) * time.Millisecond))
		b.Horizon = b.TxID.Time() // all older ones are finished
		if err := p.Abort(t.Context(), b); err != nil {
			t.Fatal(err)
		}
	}
	if n := len(s.branches); n > 4*sweepFrom {
		t.Errorf("%d branches are remembered", n)
	}
	if list, _ := p.Recover(t.Context(), "c"); len(list) != 1 || list[0].Name() != waiting.Name() {
		t.Errorf("recover = %v, want the one that waits", list)
	}
}

func TestCheckReportsEveryProblem(t *testing.T) {
	d := new(Driver)
	for _, good := range []string{``, `{}`, `{"success_rate": 0.5, "delay_max": "100ms", "seed": 18446744073709551615}`} {
		if err := d.Check([]byte(good)); err != nil {
			t.Errorf("Check(%s) = %v", good, err)
		}
	}
	for _, tc := range []struct {
		config string
		want   []string
	}{
		{`{"success_rate": 1.5, "commit_success_rate": -1, "delay_max": "101ms"}`, []string{"success_rate", "commit_success_rate", "delay_max"}},
		{`{"abort_delay": "-1s"}`, []string{"abort_delay"}},
		{`{"delay_max": 5}`, []string{"duration"}},
		{`{"succes_rate": 1}`, []string{"succes_rate"}},
		{`{} {}`, []string{"unexpected data after"}},
		{`[]`, []string{"sim configuration"}},
	} {
		err := d.Check([]byte(tc.config))
		for _, want := range tc.want {
			if err == nil || !strings.Contains(err.Error(), want) {
				t.Errorf("Check(%s) = %v, want a word about %s", tc.config, err, want)
			}
		}
		if _, err := d.Open(t.Context(), participants.Registration{Config: []byte(tc.config)}, hclog.NewNullLogger()); err == nil {
			t.Errorf("Open with %s succeeded", tc.config)
		}
	}
}

// A payload can request a vote. An invalid request causes a no vote.
func TestPayloadInstructionsAreValidated(t *testing.T) {
	p := open(t, new(Driver), ``)
	for _, tc := range []struct {
		payload string
		want    txn.Vote
		reason  string
	}{
		{``, txn.VoteCommit, ""},
		{"\xff\x00", txn.VoteCommit, ""},
		{`[1, 2]`, txn.VoteCommit, ""},
		{`{"room": 12}`, txn.VoteCommit, ""},
		{`{"vote": "commit"}`, txn.VoteCommit, ""},
		{`{"vote": "read-only"}`, txn.VoteReadOnly, ""},
		{`{"vote": "abort"}`, txn.VoteAbort, "requested by the payload"},
		{`{"vote": "abort", "reason": "sold out"}`, txn.VoteAbort, "sold out"},
		{`{"vote": "maybe"}`, txn.VoteAbort, "invalid vote"},
		{`{"delay": "2h"}`, txn.VoteAbort, "delay"},
		{`{"delay": 3}`, txn.VoteAbort, "duration"},
	} {
		t.Run(fmt.Sprintf("%.20q", tc.payload), func(t *testing.T) {
			v := vote(t, p, newBranch(tc.payload))
			if v.Kind != tc.want || !strings.Contains(v.Reason, tc.reason) {
				t.Fatalf("%s %q, want %s %q", v.Kind, v.Reason, tc.want, tc.reason)
			}
		})
	}
}
