package readhold

import (
	"errors"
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
)

var seeds = flag.Int("readhold.seeds", 200, "how many random runs to make")

// Each run has random writers, readers and faults. The simulated databases receive every commit that Acts
// has not held back, and each snapshot is compared with the log. The oracle uses only the exported API. To
// repeat one run, use -run 'TestRandomReads/seed=N$'.
func TestRandomReadsAreNeverTorn(t *testing.T) {
	runs, snapshots := 0, 0
	for seed := range uint64(*seeds) {
		t.Run(fmt.Sprint("seed=", seed), func(t *testing.T) {
			m := &model{t: t, rand: rand.New(rand.NewPCG(seed, 0)), now: start, held: map[string]int{}, reported: map[*Wait]bool{}}
			m.s.Config = Config{AppliedIndex: func() uint64 { return m.index }, Backlog: m.backlog}
			for range 400 {
				m.randomEvent()
			}
			m.drain()
			runs, snapshots = runs+1, snapshots+m.snapshots
		})
	}
	if runs > 1 && snapshots < runs {
		t.Errorf("%d runs have checked only %d snapshots", runs, snapshots)
	}
}

var (
	names       = []string{"a", "alias", "b", "c"}
	databases   = []Database{{"a"}, {"a", "alias"}, {"b"}, {"c"}}
	errCanceled = errors.New("canceled")
)

// model plays the leader, its databases and its readers.
type model struct {
	t    *testing.T
	rand *rand.Rand
	s    Rounds
	now  time.Time

	index               uint64
	writes              []*write
	unresolved, orphans string // the participant that a restore has left with this problem, if any

	// What Acts has said.
	held     map[string]int
	position uint64
	reported map[*Wait]bool

	waiting         []waitingRead
	readers         []*reader
	waits           []*expectedWait
	began, restEnds time.Time // began is zero between rounds, and restEnds is zero outside a rest
	snapshots       int
}

// write is one branch of a committed transaction.
type write struct {
	Commit
	participant string
	visible     bool // the database has committed it, whether or not the leader knows
}

type waitingRead struct {
	*Read
	databases []Database
}

// reader is one read at one database.
type reader struct {
	hold                  *Hold
	db                    Database
	position              uint64
	opened, torn, expired bool
}

type expectedWait struct {
	*Wait
	db       Database
	position uint64
	deadline time.Time
	backlog  bool
	mustFail bool
}

func pick[T any](m *model, from []T) T { return from[m.rand.IntN(len(from))] }

func (m *model) oneIn(n int) bool { return m.rand.IntN(n) == 0 }

func (m *model) backlog(name string) Backlog {
	var commits []Commit
	for _, w := range m.writes {
		if w.participant == name {
			commits = append(commits, w.Commit)
		}
	}
	if m.unresolved == name {
		commits = append(commits, Commit{State: Unresolved})
	}
	return Backlog{Commits: slices.Values(commits), RestoredOrphans: m.orphans == name}
}

func (m *model) randomEvent() {
	switch n := m.rand.IntN(100); {
	case n < 12:
		m.index++
		for _, i := range m.rand.Perm(len(names))[:1+m.rand.IntN(2)] {
			m.writes = append(m.writes, &write{Commit: Commit{ID: txid(int(m.index)), State: Owed, Index: m.index}, participant: names[i]})
		}
	case n < 42:
		m.deliver()
	case n < 48:
		dbs := []Database{pick(m, databases), pick(m, databases)}[:1+m.rand.IntN(2)]
		r, a := m.s.Join(dbs, m.now)
		m.waiting = append(m.waiting, waitingRead{r, dbs})
		m.check(a)
	case n < 53:
		db := pick(m, databases)
		w, a := m.s.WatchBacklog(db, m.now)
		m.expect(w, db, MaxBacklogWait).backlog = true
		m.check(a)
	case n < 56:
		m.cancel()
	case n < 59:
		mostlyNone := append(make([]string, 12), names...)
		m.unresolved, m.orphans = pick(m, mostlyNone), pick(m, mostlyNone)
	case n < 72:
		m.sleep(pick(m, []time.Duration{0, 1, MaxHold / 50, MaxHold / 10, MaxHold / 5, MaxHold}))
	case len(m.readers) > 0:
		m.advanceReader(pick(m, m.readers))
	}
}

// deliver sends a commit that is not held back. A failed attempt may take effect too.
func (m *model) deliver() {
	due := slices.DeleteFunc(slices.Clone(m.writes), func(w *write) bool {
		return w.State == NotOwed || m.held[w.participant] > 0 && w.Index > m.position
	})
	if len(due) == 0 {
		return
	}
	w := pick(m, due)
	switch m.rand.IntN(8) {
	case 0:
		w.State, w.visible = Failing, w.visible || m.oneIn(2)
	case 1:
		w.visible = true
	default:
		w.State, w.visible = NotOwed, true
	}
	var a Acts
	if m.s.Awaits(w.participant, w.ID) || m.oneIn(2) {
		a = m.s.Update(w.participant, w.Commit)
	}
	m.check(a)
}

func (m *model) cancel() {
	if len(m.waiting) > 0 && m.oneIn(2) {
		i := m.rand.IntN(len(m.waiting))
		m.s.Withdraw(m.waiting[i].Read)
		m.waiting = slices.Delete(m.waiting, i, i+1)
	} else if i := slices.IndexFunc(m.waits, func(w *expectedWait) bool { return w.backlog && m.oneIn(2) }); i >= 0 {
		m.waits[i].mustFail = true
		m.check(m.s.CancelBacklog(m.waits[i].Wait, errCanceled))
	}
}

// sleep advances the time, and calls Tick if WakeAt has passed. It sometimes calls it early too.
func (m *model) sleep(d time.Duration) {
	m.now = m.now.Add(d)
	var a Acts
	if at := m.s.WakeAt(); !at.IsZero() && !m.now.Before(at) || m.oneIn(3) {
		a = m.s.Tick(m.now)
	}
	if !m.now.Before(m.restEnds) {
		m.restEnds = time.Time{}
	}
	for _, r := range m.readers {
		r.expired = r.expired || m.now.Sub(m.began) >= MaxHold
	}
	m.check(a)
}

// advanceReader lets a reader open its snapshot, leave its hold, or give up.
func (m *model) advanceReader(r *reader) {
	ready := &r.hold.Ready
	if ready.Ended() && ready.Err() == nil && !r.opened {
		r.opened = true
		r.torn = slices.ContainsFunc(m.writes, func(w *write) bool {
			return slices.Contains(r.db, w.participant) && w.visible != (w.Index <= r.position)
		})
		return
	}
	if !ready.Ended() && !m.oneIn(8) {
		return
	}
	a, err := m.s.Leave(r.hold, m.now)
	if (err != nil) != r.expired || err == nil && r.torn {
		m.t.Fatalf("Leave returned %v for %+v", err, r)
	}
	if err == nil && r.opened {
		m.snapshots++
	}
	m.readers = slices.DeleteFunc(m.readers, func(other *reader) bool { return other == r })
	m.check(a)
}

func (m *model) expect(w *Wait, db Database, limit time.Duration) *expectedWait {
	e := &expectedWait{Wait: w, db: db, position: m.index, deadline: m.now.Add(limit)}
	e.mustFail = slices.Contains(db, m.unresolved) || slices.Contains(db, m.orphans)
	m.waits = append(m.waits, e)
	return e
}

// check carries out an event's work, and compares the result with what the model expects.
func (m *model) check(a Acts) {
	for _, name := range a.Hold {
		m.held[name]++
		m.position = a.Position
	}
	for _, name := range a.Release {
		m.held[name]--
	}
	for _, w := range a.Ended {
		if m.reported[w] || !w.Ended() {
			m.t.Fatal("a wait was reported twice, or before it had ended")
		}
		m.reported[w] = true
	}
	m.checkStarts()
	m.checkHolds()
	m.waits = slices.DeleteFunc(m.waits, m.checkWait)
}

// checkStarts checks that the waiting reads start exactly when there is neither a round nor a rest.
func (m *model) checkStarts() {
	due := m.began.IsZero() && m.restEnds.IsZero()
	for _, r := range m.waiting {
		if m.reported[&r.Started] != due || due && (r.Position != m.index || len(r.Holds) != len(r.databases)) {
			m.t.Fatalf("got the read %+v at index %d, want started = %t", r.Read, m.index, due)
		}
		for i, h := range r.Holds {
			m.readers = append(m.readers, &reader{hold: h, db: r.databases[i], position: r.Position})
			m.expect(&h.Ready, r.databases[i], MaxHold)
		}
	}
	if due && len(m.waiting) > 0 {
		m.began, m.waiting = m.now, nil
	}
}

// checkHolds checks that a participant is held exactly while a reader needs it.
func (m *model) checkHolds() {
	inRound := false
	for _, name := range names {
		needed := slices.ContainsFunc(m.readers, func(r *reader) bool { return !r.expired && slices.Contains(r.db, name) })
		if n := m.held[name]; n < 0 || (n > 0) != needed {
			m.t.Fatalf("%s has %d holds, and needed = %t", name, n, needed)
		}
		inRound = inRound || needed
	}
	if !inRound && !m.began.IsZero() {
		m.began, m.restEnds = time.Time{}, m.now.Add(m.now.Sub(m.began))
	}
}

// checkWait derives the state of a wait from the writes, and reports whether it has ended.
func (m *model) checkWait(w *expectedWait) (ended bool) {
	has := func(state CommitState) bool {
		return slices.ContainsFunc(m.writes, func(c *write) bool {
			return c.State == state && c.Index <= w.position && slices.Contains(w.db, c.participant)
		})
	}
	abandoned := !w.backlog && !slices.ContainsFunc(m.readers, func(r *reader) bool { return &r.hold.Ready == w.Wait })
	failed := w.mustFail || abandoned || has(Failing) || !m.now.Before(w.deadline)
	ended = failed || !has(Owed)
	if w.Ended() != ended || m.reported[w.Wait] != ended || (w.Err() != nil) != failed {
		m.t.Fatalf("the wait for %v up to %d has ended = %t and the error %v, want ended = %t and failed = %t",
			w.db, w.position, w.Ended(), w.Err(), ended, failed)
	}
	return ended
}

// drain checks that time alone ends everything, and that nothing is left behind.
func (m *model) drain() {
	for ticks := 0; !m.s.WakeAt().IsZero(); ticks++ {
		if m.sleep(m.s.WakeAt().Sub(m.now)); ticks > 100 {
			m.t.Fatal("the rounds never become idle")
		}
	}
	if len(m.waiting)+len(m.waits) > 0 || !m.began.IsZero() {
		m.t.Fatalf("no timer is set, with %d reads and %d waits left", len(m.waiting), len(m.waits))
	}
	for _, w := range m.writes {
		if m.s.Awaits(w.participant, w.ID) {
			m.t.Fatalf("%+v is still awaited", w)
		}
	}
}

func TestPackageHasNoClockLockOrGoroutine(t *testing.T) {
	files, _ := filepath.Glob("*.go")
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
				if !slices.Contains([]string{"errors", "fmt", "iter", "slices", "strings", "time", "github.com/decree-tx/decree/fsm/txn"}, strings.Trim(n.Path.Value, `"`)) {
					t.Errorf("%s imports %s", name, n.Path.Value)
				}
			case *ast.SelectorExpr:
				if x, ok := n.X.(*ast.Ident); ok && x.Name == "time" && !slices.Contains([]string{"Time", "Duration", "Second", "Millisecond"}, n.Sel.Name) {
					t.Errorf("%s uses time.%s", name, n.Sel.Name)
				}
			}
		}
	}
}
