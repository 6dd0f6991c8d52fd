package orm

import (
	"slices"
	"sync"
	"testing"

	"github.com/decree-tx/decree/fsm/support/async"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

// leaderKills are the steps of a transaction at which the leader is killed. Every program is held
// at the same step, so one failover serves all stacks.
var leaderKills = []struct {
	step string
	hold func(w *world, p *program, id int64) *gate
}{
	{"BeforeBegin", func(_ *world, p *program, _ int64) *gate { return p.tap.holdRequest("begin") }},
	{"AfterBegin", func(_ *world, p *program, _ int64) *gate { return p.tap.loseResponse("begin") }},
	{"BeforeEarlyPrepare", func(_ *world, p *program, _ int64) *gate { return p.tap.holdRequest("enlist") }},
	{"DuringEarlyPrepare", func(w *world, _ *program, id int64) *gate { return w.provider.hold("authorize", id) }},
	{"AfterEarlyPrepare", func(_ *world, p *program, _ int64) *gate { return p.tap.loseResponse("enlist") }},
	{"BeforeCommit", func(_ *world, p *program, _ int64) *gate { return p.tap.holdRequest("commit") }},
	{"DuringDelivery", func(w *world, _ *program, id int64) *gate { return w.provider.hold("capture", id) }},
	{"AfterCommit", func(_ *world, p *program, _ int64) *gate { return p.tap.loseResponse("commit") }},
}

// killLeaderAt sends each program a request, kills the leader when all have reached their gates,
// and opens the gates before there is a new leader. It returns the ID that each program got.
func killLeaderAt(t *testing.T, w *world, programs []*program, hold func(*world, *program, int64) *gate, build func(id int64) request) []int64 {
	var ids []int64
	var gates []*gate
	for _, p := range programs {
		id := w.newID()
		g := hold(w, p, id)
		t.Cleanup(g.open)
		ids, gates = append(ids, id), append(gates, g)
		p.send(build(id))
	}
	for i, p := range programs {
		p.await(t, gates[i])
	}
	w.killLeader(t, func() {
		for _, g := range gates {
			g.open()
		}
	})
	return ids
}

func testLeaderKills(t *testing.T, w *world, programs []*program) {
	for _, kill := range leaderKills {
		t.Run(kill.step, func(t *testing.T) {
			ids := killLeaderAt(t, w, programs, kill.hold, func(id int64) request { return withKey(id, paidOrder(id, validCard)) })
			responses := expectAll(t, programs, "committed")
			w.settle(t)
			for i, id := range ids {
				w.wantPaidOrder(t, id, responses[i])
			}
		})
	}
	// A block without a key does not wait for :begin, so the leader dies at the :commit that follows.
	for _, kill := range []struct {
		step                        string
		beginArrives, commitArrives bool
	}{{"AfterBeginWithoutAKey", true, false}, {"BeforeAnyCall", false, false}, {"AfterCommitWithoutBegin", false, true}} {
		t.Run(kill.step, func(t *testing.T) {
			for _, p := range programs {
				w.wantUsable(t, p) // Without an open connection, the library waits for :begin.
			}
			hold := func(_ *world, p *program, _ int64) *gate {
				return holdShortBlock(p, kill.beginArrives, kill.commitArrives)
			}
			ids := killLeaderAt(t, w, programs, hold, func(id int64) request { return order(id) })
			w.wantOutcomesTrue(t, ids, expectAll(t, programs, "committed"))
		})
	}
	t.Run("DuringVoting", func(t *testing.T) {
		hold := func(w *world, _ *program, id int64) *gate { return w.provider.hold("authorize", id) }
		ids := killLeaderAt(t, w, programs, hold, func(id int64) request { return order(id, add(id, validCard)) })
		w.wantOutcomesTrue(t, ids, expectAll(t, programs, "committed", "aborted"))
	})
	t.Run("BeforeAbort", func(t *testing.T) {
		hold := func(_ *world, p *program, _ int64) *gate { return p.tap.holdRequest("abort") }
		ids := killLeaderAt(t, w, programs, hold, func(id int64) request { return paidOrder(id, validCard, raise()) })
		w.wantOutcomesTrue(t, ids, expectAll(t, programs, "user_error"))
	})
	t.Run("AfterAServiceJoined", func(t *testing.T) { killLeaderAfterJoin(t, w, programs) })
}

// holdShortBlock stops :begin and :commit, each either before or after a node has handled it, and
// loses them when the gate opens. The program reaches the gate with its :commit.
func holdShortBlock(p *program, beginArrives, commitArrives bool) *gate {
	g := newGate()
	p.tap.intercept(func(e exchange) action {
		if e.to != nodes || async.IsClosed(g.opened) {
			return action{}
		}
		arrives, wait := beginArrives, func() { <-g.opened }
		if e.isCall("commit") {
			arrives, wait = commitArrives, func() { g.wait(e.ctx) }
		}
		if !arrives {
			wait()
		}
		return action{loseRequest: !arrives, loseResponse: true, responded: wait}
	})
	return g
}

// killLeaderAfterJoin kills the leader while half of the programs wait in their user code, and the
// other half have joined them and prepared.
func killLeaderAfterJoin(t *testing.T, w *world, programs []*program) {
	hosts, guests := programs[:len(programs)/2], programs[len(programs)/2:]
	var ids []int64
	for i, host := range hosts {
		id := w.newID()
		guests[i].run(t, joining(host.runUntilPaused(t, hosting(id)).Paused, id), "joined")
		ids = append(ids, id)
	}
	w.killLeader(t, func() {
		for _, host := range hosts {
			host.resume()
		}
	})
	w.wantOutcomesTrue(t, ids, expectAll(t, hosts, "committed"))
}

func expectAll(t *testing.T, programs []*program, outcomes ...string) []response {
	t.Helper()
	var responses []response
	for _, p := range programs {
		responses = append(responses, p.expect(t, outcomes...))
	}
	return responses
}

// wantOutcomesTrue checks that exactly the orders that were reported as committed have rows.
func (w *world) wantOutcomesTrue(t *testing.T, ids []int64, responses []response) {
	t.Helper()
	w.settle(t)
	for i, id := range ids {
		w.wantRows(t, id, responses[i].Outcome == "committed")
	}
}

// testOrders has all programs place orders while the leader is killed again and again. One order in
// ten has a declined card, one fails in the user's code, and one is sent twice.
func testOrders(t *testing.T, w *world, programs []*program) {
	count, failovers := tier.Size(60, 60, 200, 2000), tier.Size(1, 1, 2, 20)
	first := w.lastID.Add(int64(count)) - int64(count) + 1
	queue := make(chan int64)
	var mu sync.Mutex
	reports := map[int64][]response{} // guarded by mu
	var workers sync.WaitGroup
	for _, p := range programs {
		workers.Go(func() {
			for id := range queue {
				got := placeOrder(t, p, id)
				mu.Lock()
				reports[id] = append(reports[id], got)
				mu.Unlock()
			}
		})
	}
	finish := sync.OnceFunc(func() { close(queue); workers.Wait() })
	defer finish()
	next := first
	place := func() {
		for range count / failovers / 2 {
			queue <- next
			if next%10 == 3 {
				queue <- next
			}
			next++
		}
	}
	// The queue has no buffer, so the programs are at work when the leader dies.
	for range failovers {
		place()
		w.killLeader(t, place)
	}
	finish()
	w.settle(t)
	outcomes := w.auditOrders(t, first, next-1, reports)
	t.Logf("%d orders from %d stacks through %d failovers: %v", next-first, len(programs), failovers, outcomes)
}

// placeOrder places an order as an application would: it repeats the key while the outcome is
// unknown.
func placeOrder(t *testing.T, p *program, id int64) response {
	r := paidOrder(id, validCard)
	switch id % 10 {
	case 1:
		r = order(id, add(id, declinedCard))
	case 2:
		r = paidOrder(id, validCard, raise())
	}
	for !t.Failed() {
		p.send(withKey(id, r))
		got, err := p.next()
		if err != nil {
			t.Error(err)
		} else if got.Outcome != "unknown" {
			return got
		}
	}
	return response{}
}

// auditOrders checks every reported outcome against the databases and the provider, and counts them.
func (w *world) auditOrders(t *testing.T, first, last int64, reports map[int64][]response) map[string]int {
	inOrders, inBilling, captured := w.orders.notes(t, first, last), w.billing.notes(t, first, last), w.provider.inState("capture")
	outcomes := map[string]int{}
	for id := first; id <= last; id++ {
		want := "committed"
		switch id % 10 {
		case 1:
			want = "aborted"
		case 2:
			want = "user_error"
		}
		var authorizations []string // those of the attempts that ran and committed
		for _, r := range reports[id] {
			outcomes[r.Outcome]++
			if r.Outcome != want {
				t.Errorf("order %d was reported as %+v, want the outcome %s", id, r, want)
			}
			if r.Outcome == "committed" && r.Ran {
				authorizations = append(authorizations, r.Prepared[0].ID)
			}
		}
		stored := inOrders[id]
		switch {
		case inBilling[id] != stored || (stored != "") != (want == "committed"):
			t.Errorf("order %d (%s) is %q in orders and %q in billing", id, want, stored, inBilling[id])
		case stored == "":
			w.provider.wantCaptured(t, id)
		case !slices.Equal(captured[id], []string{stored}) || len(authorizations) > 0 && !slices.Equal(authorizations, captured[id]):
			t.Errorf("order %d stores payment %q, but the programs saw %q and the provider captured %q", id, stored, authorizations, captured[id])
		}
	}
	return outcomes
}
