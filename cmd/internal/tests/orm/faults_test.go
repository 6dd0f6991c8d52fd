package orm

import (
	"fmt"
	"hash/crc32"
	"regexp"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/decree-tx/decree/participants/participanttest/tier"
)

// A shape is a kind of block into which faults are injected.
type shape struct {
	name, outcome string // the outcome is the one without a fault
	build         func(id int64) request
}

var shapes = []shape{
	{"Commits", "committed", func(id int64) request { return order(id, add(id, validCard)) }},
	{"HasAKey", "committed", func(id int64) request { return withKey(id, order(id, prepare(id, validCard))) }},
	{"Fails", "user_error", func(id int64) request { return order(id, add(id, validCard), raise()) }},
	{"Joins", "joined", func(id int64) request { return order(id, add(id, validCard)) }},
}

// A fault is something that goes wrong with one exchange.
type fault struct {
	name         string
	perStatement bool // it can hit each statement of a request that has several
	inject       func(statement int, interrupt func()) action
}

var faults = []fault{
	{"Error", true, func(statement int, _ func()) action { return action{fail: statement} }},
	{"LostRequest", false, func(int, func()) action { return action{loseRequest: true} }},
	{"LostResponse", false, func(int, func()) action { return action{persist: true, loseResponse: true} }},
	{"InterruptedBefore", false, func(_ int, interrupt func()) action { interrupt(); return action{persist: true} }},
	{"InterruptedAfter", false, func(_ int, interrupt func()) action { return action{persist: true, responded: interrupt} }},
}

// A namer gives each statement a name that is the same in every run of a block, such as
// "orders:INSERT_INTO:2" for the second insert there. It is safe for concurrent use.
type namer struct {
	mu   sync.Mutex
	seen []string // guarded by mu
}

var firstWords = regexp.MustCompile(`[A-Za-z]+( [A-Z]{2,})?`)

func (n *namer) names(e exchange) (names []string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, statement := range e.statements {
		base := e.to + ":" + strings.ReplaceAll(firstWords.FindString(statement), " ", "_")
		name := base
		for i := 2; slices.Contains(n.seen, name); i++ {
			name = fmt.Sprint(base, ":", i)
		}
		n.seen, names = append(n.seen, name), append(names, name)
	}
	return names
}

// Before the tier soak, one in sampleRate faults runs. The sample is fixed, and differs from stack
// to stack.
const sampleRate = 12

// The stacks of a library share its calls to decree. TestPostgreSQL injects every fault at
// those calls into one stack for each implementation of them, or a third of the faults with -quick.
var everyCallFault = []string{"django", "sqlalchemy-async", "knex", "jdbc", "gorm"}

// testFaults records each shape of block, and then runs it once for each fault at each of its
// statements and calls.
func testFaults(t *testing.T, w *world, p *program) {
	callRate := uint32(sampleRate)
	if w.billing.isPostgres() && tier.Current() < tier.Verify {
		callRate = 3
	} else if w.billing.isPostgres() && slices.Contains(everyCallFault, p.String()) {
		callRate = 1
	}
	for _, s := range shapes {
		t.Run(s.name, func(t *testing.T) {
			// A library may close its connections after a failure, so both runs start with an order.
			// The first one fills the caches of the ORM and the driver.
			for range 2 {
				w.wantUsable(t, p)
				p.tap.intercept(nil)
				s.run(t, w, p, s.outcome)
			}
			recording := p.tap.recording()
			w.wantUsable(t, p)
			var n namer
			for _, e := range recording {
				for i, point := range n.names(e) {
					for _, f := range faults {
						name := f.name + "@" + point
						hash := crc32.ChecksumIEEE([]byte(t.Name() + name))
						sampled := tier.Current() == tier.Soak || e.to == nodes && hash%callRate == 0 || hash%sampleRate == 0
						// pgjdbc sends the first statement without waiting for BEGIN, so it would commit alone
						// under any transaction manager.
						if p.language == "java" && f.perStatement && strings.HasSuffix(point, ":BEGIN") {
							continue
						}
						if sampled && (i == 0 || f.perStatement) {
							w.subtest(t, p, name, func(t *testing.T) { injectFault(t, w, p, s, f, point) })
						}
					}
				}
			}
		})
	}
}

func (s shape) run(t *testing.T, w *world, p *program, outcomes ...string) {
	r, commit := s.build(w.newID()), func() {}
	if s.outcome == "joined" {
		r.Join, commit = w.host(t)
	}
	got := p.run(t, r, outcomes...)
	commit()
	w.wantBeliefTrue(t, p, r, got)
}

func injectFault(t *testing.T, w *world, p *program, s shape, f fault, point string) {
	// A library can cancel a call that it does not wait for, so a run may miss the point.
	for range 5 {
		var n namer
		var fired atomic.Bool
		p.tap.intercept(func(e exchange) action {
			i := slices.Index(n.names(e), point)
			if i < 0 {
				return action{}
			}
			fired.Store(true)
			// Python cannot run a signal handler while it waits in MySQL's C library.
			deferred := p.language == "python" && e.to == billing && !w.billing.isPostgres()
			return f.inject(i+1, func() { p.interrupt(!deferred) })
		})
		s.run(t, w, p, append([]string{s.outcome, "unknown"}, failures...)...)
		eventually(t, "the program to handle the signal", p.signalsHandled)
		if fired.Load() {
			return
		}
		w.wantUsable(t, p)
	}
	t.Errorf("the block did not reach %s", point)
}
