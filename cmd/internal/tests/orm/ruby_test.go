package orm

import (
	"net/http"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/decree-tx/decree/participants/participanttest/databases"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

// installRuby returns the program that loads the code of the manual's page, and runs its example as it starts.
func installRuby() (launcher, error) {
	bin, err := installed.script("database-programs.sh", "ruby-3.3")
	return launcher{args: []string{filepath.Join(bin, "ruby"),
		filepath.Join(installed.checkout, "cmd/internal/tests/orm/testdata/active_record.rb"),
		filepath.Join(installed.checkout, "docs/build/other-languages.md")}}, err
}

// rubyOrder is order for the Ruby program, in which a timeout means that it gives up on decree without pausing.
func rubyOrder(id int64, more ...step) request {
	r := order(id, more...)
	r.TimeoutMS = 0
	return r
}

// TestRubyWrapperOfTheManual has "orders" on PostgreSQL and "billing" on MySQL.
func TestRubyWrapperOfTheManual(t *testing.T) {
	tier.From(t, tier.Verify)
	t.Parallel()
	if *onlyStacks != "" && !slices.Contains(strings.Split(*onlyStacks, ","), "activerecord") {
		skipIfEmpty(t, nil)
	}
	w := newWorld(t, databases.MySQL)
	check(t, w.orders.server.Exec(t.Context(), orders, "ALTER TABLE item ADD updated_at timestamp"))
	p := w.startPrograms(t, []stack{{orm: "activerecord", language: "ruby", install: installRuby}}, true)[0]
	w.wantRows(t, 4711, true)

	t.Run("Blocks", func(t *testing.T) { testRubyBlocks(t, w, p) })
	t.Run("Aborted", func(t *testing.T) {
		id, commit := w.newID(), holdEveryCommit(p)
		p.send(rubyOrder(id))
		p.await(t, commit)
		w.abortOverHTTP(t, p.tap.transactions()[0])
		commit.open()
		got := p.expect(t, "aborted")
		if !strings.Contains(got.Error, "out of tea") || !slices.Equal(got.Hooks, []string{"rollback", "rollback"}) {
			t.Errorf("got %s and the callbacks %q, want the reason and two rollbacks", got, got.Hooks)
		}
		w.wantOutcomesTrue(t, []int64{id}, []response{got})
	})
	t.Run("Outage", func(t *testing.T) { testRubyOutage(t, w, p) })
	t.Run("LeaderKilled", func(t *testing.T) { testRubyLeaderKills(t, w, p) })
	w.audit(t)

	t.Run("Damaged", func(t *testing.T) {
		commit := holdEveryCommit(p)
		p.send(rubyOrder(w.newID()))
		p.await(t, commit)
		check(t, w.orders.server.Exec(t.Context(), orders, "COMMIT PREPARED '"+w.orders.prepared(t)[0]+"'"))
		w.abortOverHTTP(t, p.tap.transactions()[0])
		commit.open()
		p.expect(t, "damaged")
	})
}

// holdEveryCommit also holds the calls that the program repeats after its own timeout.
func holdEveryCommit(p *program) *gate {
	g := newGate()
	p.tap.intercept(func(e exchange) action { return action{loseRequest: e.isCall("commit") && !g.wait(e.ctx)} })
	return g
}

func (w *world) abortOverHTTP(t *testing.T, txid string) {
	url := "http://" + w.cluster.Nodes[0].HTTP + "/v1/transactions/" + txid + ":abort"
	got, err := http.Post(url, "application/json", strings.NewReader(`{"reason": "out of tea"}`))
	check(t, err)
	check(t, got.Body.Close())
	if got.StatusCode != http.StatusOK {
		t.Fatalf("the abort returned %s", got.Status)
	}
}

// testRubyBlocks follows each block with a commit, which shows that the connections are still usable.
func testRubyBlocks(t *testing.T, w *world, p *program) {
	committed, rolledBack := []string{"commit true", "commit true"}, []string{"rollback", "rollback"}
	for _, c := range []struct {
		name, outcome string
		step          step
		hooks         []string
	}{
		{"DeferredTouch", "committed", step{Op: "touch", DB: orders}, committed},
		{"UserError", "user_error", raise(), rolledBack},
		{"Rollback", "user_error", abort(), rolledBack},
		{"Throw", "left", step{Op: "leave"}, rolledBack},
		{"Nested", "user_error", nested(), rolledBack},
		{"DuplicateOnPostgreSQL", "database_error", insert(orders, 0), rolledBack},
		{"DuplicateOnMySQL", "database_error", insert(billing, 0), rolledBack},
		{"ErrorAfterOneBranchIsPrepared", "database_error", swallow(orders, 0), rolledBack},
	} {
		t.Run(c.name, func(t *testing.T) {
			c.step.ID = w.newID()
			got := p.run(t, rubyOrder(c.step.ID, c.step), c.outcome)
			if !slices.Equal(got.Hooks, c.hooks) {
				t.Errorf("the callbacks were %q, want %q", got.Hooks, c.hooks)
			}
			id := w.newID()
			next := rubyOrder(id)
			next.Value = "receipt"
			after := p.run(t, next, "committed")
			if after.Value != next.Value {
				t.Errorf("the block returned %v, want %v", after.Value, next.Value)
			}
			w.wantOutcomesTrue(t, []int64{c.step.ID, id}, []response{got, after})
		})
	}
	t.Run("CallbackErrorIsNoRollback", func(t *testing.T) {
		id := w.newID()
		r := rubyOrder(id)
		r.Steps[0].Note, r.Steps[1].Note = "failing callback", "failing callback"
		p.run(t, r, "unknown")
		w.wantRows(t, id, true)
	})
	t.Run("UnknownParticipant", func(t *testing.T) {
		r := rubyOrder(w.newID())
		r.Databases = []string{orders, "unregistered"}
		if got := p.run(t, r, "aborted"); !strings.Contains(got.Error, `unknown participant "unregistered"`) {
			t.Errorf("got %s, want an error that names the participant", got)
		}
	})
}

// testRubyOutage cuts the program off from all nodes, from one call on.
func testRubyOutage(t *testing.T, w *world, p *program) {
	for _, c := range []struct {
		name, call, outcome string
		arrives             bool
	}{{"BeforeBegin", "begin", "aborted", false}, {"BeforeCommit", "commit", "unknown", false}, {"AfterCommit", "commit", "unknown", true}} {
		t.Run(c.name, func(t *testing.T) {
			var down atomic.Bool
			p.tap.intercept(func(e exchange) action {
				if e.isCall(c.call) && !down.Swap(true) {
					return action{loseRequest: !c.arrives, loseResponse: true, persist: true}
				}
				return action{loseRequest: e.to == nodes && down.Load()}
			})
			id := w.newID()
			got := p.run(t, order(id), c.outcome)
			if len(got.Hooks) > 0 {
				t.Errorf("the callbacks %q ran without an outcome", got.Hooks)
			}
			if c.outcome == "unknown" && !c.arrives {
				w.abortOverHTTP(t, got.Error) // The message is the txid.
			}
			w.settle(t)
			w.wantRows(t, id, c.arrives)
		})
	}
}

func testRubyLeaderKills(t *testing.T, w *world, p *program) {
	programs := []*program{p}
	for _, kill := range leaderKills {
		if !slices.Contains([]string{"AfterBegin", "BeforeCommit", "AfterCommit"}, kill.step) {
			continue
		}
		t.Run(kill.step, func(t *testing.T) {
			ids := killLeaderAt(t, w, programs, kill.hold, func(id int64) request { return rubyOrder(id) })
			w.wantOutcomesTrue(t, ids, expectAll(t, programs, "committed"))
		})
	}
	t.Run("FirstNodeIsDown", func(t *testing.T) {
		first, id := w.cluster.Nodes[0], w.newID()
		check(t, first.Kill())
		got := p.run(t, rubyOrder(id), "committed")
		check(t, first.Start())
		w.wantOutcomesTrue(t, []int64{id}, []response{got})
	})
}
