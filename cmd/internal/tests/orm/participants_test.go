package orm

import (
	"fmt"
	"slices"
	"testing"

	"github.com/decree-tx/decree/participants/marker"
)

// The tests in this file change a participant, so each runs on all programs at once.

// testChangedRegistration changes "orders" while every program has a template for it.
func testChangedRegistration(t *testing.T, w *world, programs []*program, staging *database) {
	w.registerAs(t, orders, w.orders, map[string]any{"lock_timeout": "9s"})
	for _, p := range programs {
		// A block that has begun from the old template still commits.
		eventually(t, p.String()+" to use the new lock timeout", func() error {
			if reads := p.run(t, inBoth(w.orders.showSettings()...), "committed").Reads; !slices.Contains(reads, "9s") && !t.Failed() {
				return fmt.Errorf("its settings are %q", reads)
			}
			return nil
		})
	}
	moveTo := func(d *database) {
		w.settle(t)
		check(t, w.cluster.Admin.DeleteParticipant(t.Context(), orders))
		w.registerAs(t, orders, d, nil)
	}
	// The programs can still prepare in the old database, where decree no longer looks.
	moveTo(staging)
	for _, p := range programs {
		t.Run(p.String(), func(t *testing.T) {
			// Without the gate, a library could learn of the change before it prepares.
			committing := newGate()
			defer committing.open()
			p.tap.intercept(func(e exchange) action {
				if e.isCall("begin") {
					committing.wait(e.ctx)
				} else if e.isCall("commit") {
					committing.open()
				}
				return action{}
			})
			w.verify(t, p, order(w.newID()), "aborted")
			w.verify(t, p, order(w.newID()), "aborted", "database_error")
		})
	}
	// A library that has kept the template for "staging" must start again without an error.
	moveTo(w.orders)
	for _, p := range programs {
		w.wantUsable(t, p)
	}
}

// testDroppedProcedure drops the marker procedure while every program has a template that calls it.
func testDroppedProcedure(t *testing.T, w *world, programs []*program) {
	check(t, w.orders.server.Exec(t.Context(), orders, "DROP PROCEDURE "+marker.PostgresProcedure))
	for _, p := range programs {
		// A library starts again automatically only if the block began without waiting for decree.
		w.verify(t, p, order(w.newID()), "committed", "aborted", "database_error")
		w.verify(t, p, order(w.newID()), "committed")
	}
}

// testOwedCommit kills a database whose branches are prepared. It breaks the programs' idle
// connections, so it runs last.
func testOwedCommit(t *testing.T, w *world, programs []*program) {
	var ids []int64
	for _, p := range programs {
		id := w.newID()
		early := step{Op: "prepare", Participant: orders, JSON: map[string]any{"name": "insert", "args": []any{id}}}
		r := inBoth(insert(billing, id), early, hook(billing, id), pause())
		r.Databases = []string{billing}
		p.runUntilPaused(t, r)
		ids = append(ids, id)
	}
	check(t, w.orders.server.Kill())
	for _, p := range programs {
		p.resume()
	}
	responses := expectAll(t, programs, "committed")
	for i, got := range responses {
		equal(t, "what the hook of "+programs[i].String()+" read", got.Hooks, []string{note})
	}
	check(t, w.orders.server.Restart(t.Context()))
	w.wantOutcomesTrue(t, ids, responses)
}
