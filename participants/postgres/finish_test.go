package postgres

import (
	"strings"
	"testing"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

// An abort terminates a prepare that is blocked on a lock, even one from another node, and no prepare succeeds
// afterwards (R8).
func TestAbortTerminatesARunningPrepare(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	b := sharedDatabase(t)
	r := b.registered(nil)
	old, next := mustOpen(t, r), mustOpen(t, r)
	release := b.block("x")
	defer release()
	br := branchOf(named("add", "x"))
	done := make(chan struct{})
	go func() {
		defer close(done)
		if v, err := old.Prepare(callContext(t), br); err == nil && v.Kind != txn.VoteAbort {
			t.Errorf("the aborted prepare voted %s", v.Kind)
		}
	}()
	b.awaitWaiting("INSERT INTO counter%")
	later := phaseTwo(br)
	later.Epoch = 2
	mustAbort(t, next, later)
	<-done
	if n := b.query("SELECT count(*) FROM pg_prepared_xacts WHERE database = current_database()"); n != "0" {
		t.Errorf("%s branches are prepared after the abort", n)
	}
	mustRefuse(t, next, later)
}

func TestBlockedPreparesLeaveConnectionsForCommits(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	b := sharedDatabase(t)
	p := mustOpen(t, b.registered(map[string]any{"lock_timeout": "60s", "max_connections": 4}))
	holder := branchOf(named("add", "x"))
	mustPrepare(t, p, holder)
	votes := make(chan participants.Vote, 12)
	for range cap(votes) {
		go func() {
			br := branchOf(named("add", "x"))
			v, err := p.Prepare(callContext(t), br)
			if err == nil && v.Kind == txn.VoteCommit {
				err = p.Commit(callContext(t), phaseTwo(br))
			}
			if err != nil {
				t.Error(err)
			}
			votes <- v
		}()
	}
	b.awaitWaiting("INSERT INTO counter%")
	mustCommit(t, p, holder)
	for range cap(votes) {
		if v := <-votes; v.Kind != txn.VoteCommit {
			t.Errorf("a prepare that waited votes %s %q", v.Kind, v.Reason)
		}
	}
	if n := b.count("x"); n != 1+cap(votes) {
		t.Errorf("counter x is %d, want %d", n, 1+cap(votes))
	}
}

// Each call takes effect exactly once, whether the connection is cut before or after the server receives the
// statement.
func TestCallsAreRetriedAfterALostConnection(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	for _, arrives := range []bool{false, true} {
		for words, call := range map[string]func(t *testing.T, p *participant, br participants.Branch){
			"COMMIT PREPARED":   func(t *testing.T, p *participant, br participants.Branch) { mustCommit(t, p, br) },
			"ROLLBACK PREPARED": func(t *testing.T, p *participant, br participants.Branch) { mustAbort(t, p, br) },
		} {
			t.Run(words, func(t *testing.T) {
				b := sharedDatabase(t)
				r := b.registered(nil)
				br := branchOf(named("add", "x"))
				mustPrepare(t, mustOpen(t, r), br)
				p := b.openWithCut(r, words, arrives)
				call(t, p, br)
				call(t, p, br)
				want := strings.Count(words, "COMMIT")
				if n := b.count("x"); n != want {
					t.Errorf("counter x is %d, want %d", n, want)
				}
			})
		}
		t.Run("PREPARE TRANSACTION in one trip", func(t *testing.T) {
			b := sharedDatabase(t)
			p := b.openWithCut(b.registered(nil), "PREPARE TRANSACTION", arrives)
			br := branchOf(named("add_quietly", "x"))
			mustPrepare(t, p, br)
			mustCommit(t, p, br)
			if n := b.count("x"); n != 1 {
				t.Errorf("counter x is %d, want 1", n)
			}
		})
	}
}
