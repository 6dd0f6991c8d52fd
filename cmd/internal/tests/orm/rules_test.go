package orm

import (
	"fmt"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/decree-tx/decree/participants/participanttest/tier"
)

// rules cover the parts of docs/reference/blocks.md that a single injected fault does not reach.
var rules = []scenario{
	{"SameAddTwice", func(t *testing.T, w *world, p *program, id int64) {
		w.verify(t, p, order(id, add(id, validCard), add(id, validCard)), "rejected", "refused", "aborted")
		w.verify(t, p, order(id, prepare(id, validCard), prepare(id, validCard)), "rejected", "refused", "aborted")
		w.verify(t, p, order(id, prepare(id, validCard), add(id, validCard)), "rejected", "refused", "aborted")
	}},
	{"SameAddFromTwoJoins", func(t *testing.T, w *world, p *program, id int64) {
		header, commit := w.host(t)
		p.run(t, request{Join: header, Databases: []string{orders}, Steps: []step{insert(orders, id), add(id, validCard)}}, "joined")
		got := p.run(t, joining(header, id, add(id, validCard)), "rejected", "aborted")
		commit()
		w.wantBeliefTrue(t, p, order(id, add(id, validCard)), got)
	}},
	{"IgnoredErrorAborts", ignoredErrors},
	{"AbortOnRequest", abortOnRequest},
	{"CloseAll", func(t *testing.T, w *world, p *program, id int64) {
		w.verify(t, p, withKey(id, order(id, execute(orders, "CLOSE ALL"))), "committed")
	}},
	{"StrayCommit", strayStatements("COMMIT")},
	{"StrayRollback", strayStatements("ROLLBACK")},
	{"StrayCommitAndRollback", strayStatements("COMMIT", "ROLLBACK")},
	{"AbortBeforeTheBranchBegins", abortBeforeBranch},
	{"LockTimeoutIsRetried", lockTimeout},
	{"DeadlockIsRetried", deadlock},
	{"SerializationFailureIsRetried", serializationFailure},
	{"ConflictAfterALastPrepareIsNotRetried", conflictAfterLastPrepare},
	{"OtherErrorsAreNotRetried", func(t *testing.T, w *world, p *program, id int64) {
		for outcome, s := range map[string]step{"user_error": raise(), "database_error": execute(billing, "SELECT 1 FROM missing")} {
			r := order(id, s)
			r.Attempts = 2
			equal(t, "the runs before "+outcome, w.verify(t, p, r, outcome).Runs, 1)
		}
	}},
	{"SettingsApplyOnlyInTheBlock", blockSettings},
	{"TimeoutFreesAHungBlock", timeoutFreesLocks(false, action{})},
	{"TimeoutFreesAStoppedProcess", timeoutFreesLocks(true, action{})},
	{"TimeoutFreesABlockWhoseBeginWasLost", timeoutFreesLocks(false, action{loseRequest: true})},
	{"BranchUnknownToDecreeIsDiscarded", discardsBranch},
}

func testRules(t *testing.T, w *world, p *program) {
	for _, s := range rules {
		w.subtest(t, p, s.name, func(t *testing.T) { s.run(t, w, p, w.newID()) })
	}
	if p.language == "java" {
		testJTARules(t, w, p)
	}
	if tier.Current() >= tier.Verify {
		t.Run("DecreeUnreachable", func(t *testing.T) { decreeUnreachable(t, w, p.stack) })
	}
}

func ignoredErrors(t *testing.T, w *world, p *program, id int64) {
	for _, steps := range [][]step{
		{{Op: "add", Participant: "unregistered", JSON: payment{}, Catch: true}},
		{{Op: "prepare", Participant: "unregistered", JSON: payment{}, Catch: true}},
		{prepare(id, declinedCard).caught()},
		{add(id, validCard), add(id, validCard).caught()},
	} {
		r := order(id, steps...)
		w.verify(t, p, r, "rejected", "refused", "aborted")
		header, commit := w.host(t)
		r.Join = header
		got := p.run(t, r, "rejected", "refused", "aborted")
		commit()
		w.wantBeliefTrue(t, p, r, got)
	}
}

func abortOnRequest(t *testing.T, w *world, p *program, id int64) {
	for _, steps := range [][]step{
		{hook(orders, id), add(id, validCard), abort()},
		{prepare(id, validCard), abort()},
		{prepare(id, declinedCard).caught(), abort()},
		{abort(), prepare(id, validCard)},
	} {
		r := withKey(id, order(id, steps...))
		r.Attempts = 2
		got := w.verify(t, p, r, "aborted")
		equal(t, "the runs and the hooks", []int{got.Runs, len(got.Hooks)}, []int{1, 0})
	}
	w.verify(t, p, order(id, abort(), raise()), "user_error")

	header, commit := w.host(t)
	p.run(t, request{Join: header, Databases: []string{orders}, Steps: []step{insert(orders, id)}}, "joined")
	got := p.run(t, joining(header, id, abort()), "aborted")
	commit()
	w.wantBeliefTrue(t, p, order(id), got)
	equal(t, "whether the key was free", w.verify(t, p, withKey(id, order(id)), "committed").Ran, true)
}

// strayStatements ends the transaction of "billing" behind the library's back, ignores all errors,
// and keeps writing.
func strayStatements(statements ...string) func(*testing.T, *world, *program, int64) {
	return func(t *testing.T, w *world, p *program, _ int64) {
		for _, ending := range [][]step{nil, {raise()}} {
			id, later := w.newID(), w.newID()
			r := order(id, read(billing, id)) // The read flushes the insert.
			for _, statement := range statements {
				r.Steps = append(r.Steps, execute(billing, statement).caught())
			}
			r.Steps = append(r.Steps, insert(billing, later).caught(), read(billing, later).caught(), insert(orders, later).caught())
			r.Steps = append(r.Steps, ending...)
			outcomes := failures
			if !w.billing.isPostgres() && ending == nil {
				outcomes = append([]string{"committed"}, failures...) // MySQL rejects the statement and keeps the branch.
			}
			w.verify(t, p, r, outcomes...)
		}
	}
}

// abortBeforeBranch lets decree abort, as at a timeout, before the program has run sql.begin. The
// marker row then collides with the abort's tombstone.
func abortBeforeBranch(t *testing.T, w *world, p *program, id int64) {
	header, _ := w.host(t)
	for call, r := range map[string]request{"begin": withKey(id, order(id)), "enlist": joining(header, id)} {
		g := newGate()
		p.tap.interceptCall(call, func(e exchange) action { return action{responded: func() { g.wait(e.ctx) }} })
		p.send(r)
		p.await(t, g)
		w.abort(t, p.tap.transactions()[0])
		g.open()
		got := p.expect(t, "aborted")
		equal(t, "whether the function ran", got.Ran, false)
		w.wantBeliefTrue(t, p, r, got)
	}
}

// timeoutFreesLocks lets a block hang after it has written to both databases. begin applies to its
// first :begin.
func timeoutFreesLocks(stop bool, begin action) func(*testing.T, *world, *program, int64) {
	return func(t *testing.T, w *world, p *program, id int64) {
		r := order(id, read(orders, id), read(billing, id), pause())
		// The test waits for the timeout, so it is short. A busy machine may need a longer one.
		for timeout := time.Second; ; timeout *= 2 {
			r.TimeoutMS = timeout.Milliseconds()
			p.tap.interceptCall("begin", func(exchange) action { return begin })
			p.send(r)
			got, err := p.next()
			check(t, err)
			if got.Paused != "" {
				break
			}
			if timeout > *hangTimeout {
				t.Fatalf("%s did not pause: %+v", p, got)
			}
			w.wantUsable(t, p)
		}
		if stop {
			check(t, p.cmd.Process.Signal(syscall.SIGSTOP))
		}
		w.orders.awaitUnlocked(t, id)
		w.billing.awaitUnlocked(t, id)
		check(t, p.cmd.Process.Signal(syscall.SIGCONT))
		p.resume()
		w.wantBeliefTrue(t, p, r, p.expect(t, "aborted"))
	}
}

// discardsBranch makes one PREPARE fail after the other has succeeded, while no call reaches decree
// intact. Only the library can roll back the prepared branch.
func discardsBranch(t *testing.T, w *world, p *program, id int64) {
	preparing := newGate()
	defer preparing.open()
	p.tap.intercept(func(e exchange) action {
		if e.to == nodes {
			preparing.wait(e.ctx)
			return action{fail: 1}
		}
		for i, statement := range e.statements {
			if e.to == orders && strings.HasPrefix(statement, "PREPARE TRANSACTION") {
				return action{fail: i + 1, responded: preparing.open}
			}
		}
		return action{}
	})
	r := order(id)
	got := p.run(t, r, failures...)
	if sent := p.tap.String(); !strings.Contains(sent, "ROLLBACK PREPARED") && !strings.Contains(sent, "XA PREPARE") {
		t.Error("the library did not prepare and discard the branch in billing")
	}
	w.wantBeliefTrue(t, p, r, got)
}

// decreeUnreachable takes the nodes away from a block whose :begin has not arrived. It takes as long
// as the library keeps trying.
func decreeUnreachable(t *testing.T, w *world, s stack) {
	p := w.startPrograms(t, []stack{s}, true)[0]
	w.wantUsable(t, p)
	p.tap.holdRequest("begin")
	r := order(w.newID(), pause())
	r.TimeoutMS = 20_000 // The Go library keeps trying until after the timeout.
	p.runUntilPaused(t, r)
	p.proxy.close()
	p.resume()
	// The library may write :commit to a connection before it notices that it is closed. It must
	// then leave the branches to the orphan scan.
	if got := p.expect(t, append([]string{"unknown"}, failures...)...); got.Outcome != "unknown" {
		for _, d := range []*database{w.orders, w.billing} {
			equal(t, fmt.Sprintf("whether %s has a prepared branch", d.name), d.hasPrepared(t, got.TxID), false)
		}
	}
	p.awaitClean(t)
	w.wantRows(t, r.Steps[0].ID, false)
}
