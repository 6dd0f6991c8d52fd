package delivery

import (
	"cmp"
	"flag"
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"math/rand/v2"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/decree-tx/decree/fsm/txn"
)

var seeds = flag.Int("delivery.seeds", 200, "how many random runs to make")

// Each run sends random events to a scheduler, and checks every call against a separate record of what is
// owed. To repeat one, use -run 'TestRandomEvents/seed=N$'.
func TestRandomEventsKeepTheInvariants(t *testing.T) {
	for seed := range uint64(*seeds) {
		t.Run(fmt.Sprint("seed=", seed), func(t *testing.T) {
			m := &model{t: t, rand: rand.New(rand.NewPCG(seed, 0)), now: start}
			m.s.Config = Config{Slots: 1 << m.rand.IntN(6), MaxRun: m.rand.IntN(5), Timeout: 5 * time.Second, Backoff: Backoff{50 * time.Millisecond, 10 * time.Second, m.duration}}
			for range 400 {
				m.randomEvent()
				m.dispatch()
			}
			m.drain()
		})
	}
}

// model is the scheduler's caller, and knows which deliveries are owed.
type model struct {
	t    *testing.T
	rand *rand.Rand
	s    Scheduler

	now, wakeAt, throttledUntil time.Time
	owed                        []*owed // in the order of their decisions
	calls                       []Call
	index                       uint64
	holds                       int
	holdPosition                uint64
	down                        bool
}

type owed struct {
	Delivery
	added, suspended, bad bool
	reported              bool // Acts.Stalled has listed it since it became stalled
}

func (m *model) duration(n time.Duration) time.Duration {
	return time.Duration(m.rand.Int64N(int64(n)))
}
func (m *model) oneIn(n int) bool { return m.rand.IntN(n) == 0 }

func (m *model) find(id txn.TxID) *owed {
	if i := slices.IndexFunc(m.owed, func(o *owed) bool { return o.ID == id }); i >= 0 {
		return m.owed[i]
	}
	return nil
}

func (m *model) settle(id txn.TxID) {
	m.owed = slices.DeleteFunc(m.owed, func(o *owed) bool { return o.ID == id })
}

func (m *model) randomEvent() {
	var some *owed
	if len(m.owed) > 0 {
		some = m.owed[m.rand.IntN(len(m.owed))]
	}
	switch n := m.rand.IntN(100); {
	case n < 10 || some == nil:
		m.decide()
	case n < 40:
		for _, i := range m.rand.Perm(len(m.owed)) {
			if o := m.owed[i]; !o.added || o.suspended {
				m.add(o)
				break
			}
		}
	case n < 75 && len(m.calls) > 0:
		m.finish(m.rand.IntN(len(m.calls)), m.randomResult)
	case n < 79 && some.added && some.Deferred:
		some.Databases = Databases(m.rand.IntN(5) / 2)
		m.s.SetDatabases(some.ID, some.Databases)
	case n < 85:
		m.now = m.now.Add(m.duration(10 * time.Second))
	case n < 88 && some.added:
		some.Preparing = false
		m.s.PrepareEnded(some.ID, txn.Vote(m.rand.IntN(4)))
	case n < 90 && some.added:
		some.suspended = true
		m.s.Suspend(some.ID)
	case n < 91:
		m.settle(some.ID)
		m.s.Remove(some.ID)
	case n < 93:
		if m.holds++; m.holds == 1 {
			m.holdPosition = m.index - min(m.index, m.rand.Uint64N(3))
		}
		m.s.Hold(m.holdPosition)
	case n < 97 && m.holds > 0:
		m.holds--
		m.s.EndHold()
	case n == 97:
		m.throttledUntil = time.Time{}
		m.s.RetryNow(some.ID, m.now)
	case n == 98:
		m.s.RetryAll(m.now)
	case n == 99:
		m.down = !m.down
	}
}

// decide makes the decisions of one log entry. They reach the scheduler later, in any order.
func (m *model) decide() {
	m.index++
	for i := range 1 + m.rand.IntN(3) {
		o := &owed{bad: m.oneIn(10), Delivery: Delivery{
			ID: txn.TxID{byte(i), byte(m.rand.Uint32()), byte(m.index >> 8), byte(m.index)}, Index: m.index,
			Work: txn.Work{Kind: txn.CommitBranch}, Deferred: m.oneIn(2), Inherited: m.oneIn(8),
		}}
		if o.Deferred && m.oneIn(4) {
			o.Databases = Databases(m.rand.IntN(3))
		}
		if m.oneIn(5) {
			o.Work.Kind, o.Preparing = txn.AbortBranch, m.oneIn(3)
		} else {
			o.Keys = strings.Fields([]string{"", "", "x", "x", "x", "y", "z", "x y", "z y z"}[m.rand.IntN(9)])
		}
		m.owed = append(m.owed, o)
	}
}

func (m *model) add(o *owed) {
	d := o.Delivery
	d.Keys, o.added, o.suspended = slices.Clone(d.Keys), true, false
	m.s.Add(d, m.now)
}

func (m *model) randomResult(c Call) Result {
	switch o := m.find(c.ID); {
	case m.oneIn(40):
		return Result{Outcome: NotSent}
	case m.oneIn(40):
		return Result{Outcome: Throttled, Wait: m.duration(20 * time.Second)}
	case m.oneIn(40):
		return Result{Outcome: Postponed, Wait: m.duration(20 * time.Second)}
	case m.down || m.oneIn(6):
		return Result{Outcome: Failed}
	case o != nil && o.bad:
		return Result{Outcome: Undeliverable}
	default:
		return Result{Outcome: Acknowledged, Followers: m.rand.IntN(len(c.Followers) + 1)}
	}
}

func (m *model) finish(i int, result func(Call) Result) {
	c := m.calls[i]
	m.calls = slices.Delete(m.calls, i, i+1)
	r := result(c)
	m.s.Finish(c, r, m.now)
	switch o := m.find(c.ID); {
	case r.Outcome == Acknowledged:
		m.settle(c.ID)
		for _, f := range c.Followers[:r.Followers] {
			m.settle(f.ID)
		}
	case r.Outcome == Throttled && o != nil && !o.suspended && !m.s.Status(c.ID, m.now).SetAside && m.now.Add(r.Wait).After(m.throttledUntil):
		m.throttledUntil = m.now.Add(r.Wait)
	}
}

// dispatch runs the scheduler and checks the invariants.
func (m *model) dispatch() {
	before := m.index + 1
	if i := slices.IndexFunc(m.owed, func(o *owed) bool { return !o.added }); i >= 0 {
		before = m.owed[i].Index
	}
	m.s.Sequence(before)
	acts := m.s.Dispatch(m.now)
	for _, c := range acts.Calls {
		if slices.ContainsFunc(m.calls, func(other Call) bool { return other.ID == c.ID }) {
			m.t.Fatalf("%v is in flight twice", c.ID)
		}
		if m.calls = append(m.calls, c); len(m.calls) > m.s.Slots || len(c.Followers) >= max(m.s.MaxRun, 1) || m.now.Before(m.throttledUntil) {
			m.t.Fatalf("%v was sent with %d followers, as call %d, throttled until %v", c.ID, len(c.Followers), len(m.calls), m.throttledUntil)
		}
		run := append([]Call{c}, c.Followers...)
		for i, sent := range run {
			if why := m.mustWait(m.find(sent.ID), run[:i]); why != "" {
				m.t.Fatalf("%v was sent although %s", sent.ID, why)
			}
		}
	}
	m.wakeAt = acts.WakeAt
	known := 0
	for _, o := range m.owed {
		if !o.added {
			continue
		}
		known++
		status := m.s.Status(o.ID, m.now)
		o.reported = status.Stalled && (o.reported || slices.Contains(acts.Stalled, o.ID))
		switch isBlocked := status.Reason != "" && m.s.entries[o.ID].state == blocked; {
		case status.Reason == "":
			m.t.Fatalf("%v was dropped", o.ID)
		case status.Stalled && !o.reported && status.Reason != Response && o.Index < before:
			m.t.Fatalf("%v is stalled with %+v, but that was not reported", o.ID, status)
		case isBlocked && o.Index < before && m.mustWait(o, nil) == "":
			m.t.Fatalf("%v waits for %q without cause", o.ID, status.Reason)
		case !isBlocked && len(m.calls) == 0 && !m.wakeAt.After(m.now):
			m.t.Fatalf("%v waits for %q, but nothing will wake the scheduler", o.ID, status.Reason)
		}
	}
	if stats := m.s.Stats(); len(m.s.entries) != known || stats.Calls != len(m.calls) {
		m.t.Fatalf("the scheduler has %d deliveries and %+v, want %d deliveries and %d calls", len(m.s.entries), stats, known, len(m.calls))
	}
}

// mustWait returns why a delivery may not be sent behind the earlier ones of its run, or "".
func (m *model) mustWait(o *owed, run []Call) string {
	switch {
	case o == nil || !o.added:
		return "it is not owed"
	case o.suspended || o.Preparing:
		return "it is suspended or its prepare is in flight"
	case o.Databases != Committed:
		return "its databases have not committed"
	case m.holds > 0 && o.Work.Kind == txn.CommitBranch && o.Index > m.holdPosition:
		return "a read holds it"
	}
	for _, other := range m.owed {
		earlier := cmp.Or(cmp.Compare(other.Index, o.Index), slices.Compare(other.ID[:], o.ID[:])) < 0
		shares := slices.ContainsFunc(other.Keys, func(key string) bool { return slices.Contains(o.Keys, key) })
		if earlier && shares && !slices.ContainsFunc(run, func(c Call) bool { return c.ID == other.ID }) {
			return fmt.Sprintf("%v has the same key and is earlier", other.ID)
		}
	}
	return ""
}

// drain opens all gates and lets the participant recover. Every delivery must then succeed within the
// longest pause, driven only by responses and by WakeAt.
func (m *model) drain() {
	for ; m.holds > 0; m.holds-- {
		m.s.EndHold()
	}
	for _, o := range m.owed {
		o.Databases = Committed
		m.add(o)
		o.Preparing = false
		m.s.PrepareEnded(o.ID, txn.VoteNone)
	}
	limit := m.now.Add(asidePauseCap * m.s.Backoff.Cap)
	for m.dispatch(); len(m.owed) > 0 || len(m.calls) > 0; m.dispatch() {
		if len(m.calls) > 0 {
			m.finish(0, func(Call) Result { return Result{Outcome: Acknowledged} })
		} else if m.now = m.wakeAt; m.now.IsZero() || m.now.After(limit) {
			m.t.Fatalf("%d deliveries are starving; the next attempt is at %v", len(m.owed), m.now)
		}
	}
	if o := m.s.order; len(o.lanes)+len(o.arrived)+len(m.s.regular)+len(m.s.aside)+m.s.sending+m.s.asideCalls != 0 {
		m.t.Fatalf("the scheduler is not empty: %+v", m.s)
	}
}

// The scheduler uses package admission, so that must be pure too.
func TestPackageHasNoClockLockOrGoroutine(t *testing.T) {
	files, _ := filepath.Glob("*.go")
	used, _ := filepath.Glob("../admission/*.go")
	files = append(files, used...)
	pure := []string{
		"cmp", "container/heap", "container/list", "encoding/binary", "math/bits", "slices", "time", "github.com/google/btree",
		"github.com/decree-tx/decree/coordinator/internal/prepare/admission", "github.com/decree-tx/decree/fsm/txn",
	}
	for _, name := range slices.DeleteFunc(files, func(name string) bool { return strings.HasSuffix(name, "_test.go") }) {
		file, err := parser.ParseFile(token.NewFileSet(), name, nil, parser.SkipObjectResolution)
		if err != nil {
			t.Fatal(err)
		}
		for node := range ast.Preorder(file) {
			switch n := node.(type) {
			case *ast.GoStmt, *ast.ChanType:
				t.Errorf("%s has a goroutine or a channel", name)
			case *ast.ImportSpec:
				if !slices.Contains(pure, strings.Trim(n.Path.Value, `"`)) {
					t.Errorf("%s imports %s", name, n.Path.Value)
				}
			case *ast.SelectorExpr:
				if x, ok := n.X.(*ast.Ident); ok && x.Name == "time" && !slices.Contains([]string{"Time", "Duration", "Microsecond", "Millisecond", "Second", "Minute"}, n.Sel.Name) {
					t.Errorf("%s uses time.%s", name, n.Sel.Name)
				}
			}
		}
	}
}
