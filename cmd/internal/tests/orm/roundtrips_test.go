package orm

import (
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/decree-tx/decree/cmd/internal/harness/testcluster"
)

// maxRoundTrips is the limit for an order on PostgreSQL: one to begin, two inserts, one to prepare,
// and the ORM's empty COMMIT.
const maxRoundTrips = 5

// rounds releases requests to the databases in batches. A request that depends on a response cannot
// be in the same batch, so the number of batches is never less than that of sequential round trips.
// It is more only if the program needed longer than the window to send independent requests.
type rounds struct {
	window time.Duration

	mu       sync.Mutex
	releases []time.Time // guarded by mu
}

// release returns the time at which a request may continue.
func (r *rounds) release(arrived time.Time) time.Time {
	r.mu.Lock()
	defer r.mu.Unlock()
	if i := slices.IndexFunc(r.releases, arrived.Before); i >= 0 {
		return r.releases[i]
	}
	r.releases = append(r.releases, time.Now().Add(r.window))
	return r.releases[len(r.releases)-1]
}

// released returns the number of batches so far.
func (r *rounds) released() int {
	r.mu.Lock()
	defer r.mu.Unlock()
	return len(slices.DeleteFunc(slices.Clone(r.releases), time.Now().Before))
}

// countRoundTrips needs only one run within the limit as proof, so load cannot make it fail.
func countRoundTrips(t *testing.T, w *world, p *program) {
	var counts []int
	for window := 20 * time.Millisecond; window < *hangTimeout/(4*maxRoundTrips); window *= 2 {
		w.wantUsable(t, p) // A pool may ping a connection that has been idle.
		batches := rounds{window: window}
		p.tap.intercept(func(e exchange) action {
			if e.to != nodes {
				time.Sleep(time.Until(batches.release(e.arrived)))
			}
			return action{}
		})
		id := w.newID()
		p.run(t, order(id, add(id, validCard)), "committed")
		if counts = append(counts, batches.released()); slices.Min(counts) <= maxRoundTrips {
			t.Logf("%s waits for %d round trips", p, slices.Min(counts))
			return
		}
	}
	t.Errorf("the blocks waited for %d round trips to the databases, want at most %d", counts, maxRoundTrips)
}

// commitsWithOneCall checks that the only call that a block waits for is its :commit.
func commitsWithOneCall(t *testing.T, w *world, p *program) {
	epoch := func() uint64 {
		_, epoch := testcluster.NextLeader(t, w.cluster, 0, nil)
		return epoch
	}
	// A block waits for :begin unless it has a connection to its node. An idle one may have been
	// closed, and a library changes nodes until it has found the leader.
	for range w.cluster.Nodes {
		w.wantUsable(t, p)
	}
	before, begin := epoch(), newGate()
	defer begin.open()
	p.tap.intercept(func(e exchange) action {
		if e.isCall("begin") {
			begin.wait(e.ctx)
		}
		return action{persist: true}
	})
	id := w.newID()
	r := order(id, add(id, validCard))
	got := p.run(t, r, "committed")
	if p.language == "java" { // Its :commit carries the only :begin.
		equal(t, "the calls of :begin", p.tap.count("begin"), 0)
	} else {
		p.await(t, begin)
	}
	equal(t, "the calls of :enlist and :abort", p.tap.count("enlist")+p.tap.count("abort"), 0)
	if epoch() == before { // A busy machine can cause an election, and so a retry.
		equal(t, "the calls of :commit", p.tap.count("commit"), 1)
	}
	begin.open() // The late :begin must change nothing.
	w.wantBeliefTrue(t, p, r, got)
}

func testRoundTrips(t *testing.T, w *world, p *program) {
	w.subtest(t, p, "ToDecree", func(t *testing.T) { commitsWithOneCall(t, w, p) })
	if w.billing.isPostgres() { // MySQL's drivers send one statement at a time.
		w.subtest(t, p, "ToDatabases", func(t *testing.T) { countRoundTrips(t, w, p) })
	}
}
