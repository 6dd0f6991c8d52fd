package orm

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// A program's first line lists its routes, which are the ways to write that its stack offers. A route is named KIND or
// KIND/variant. The step "escape" inserts a row by one route, in a block that names only "orders", and waits for it:
//
//	named      through the pool, engine or ORM object that the block names, instead of its handle
//	second     through another session or connection of that object, which it commits
//	unnamed    into "billing", as code without decree would
//	nested     in a block of its own, on "billing"
//	submit     by submitting {"name": "insert", "args": [ID]} to "orders"
//	hook       from a hook, signal or listener of the ORM, which runs before the commit
//	child      in a task or thread that the function starts
//
// With Outside, the step runs inside the library's explicit escape. These kinds are not part of the block:
//
//	read       inserts nothing, and queries "billing" and a second connection of "orders"
//	bystander  in code that began before the block, such as another request, on the object that the block names
//	outlive    in a task that the function starts, and which waits for the block's end; the response waits for that task
var (
	directKinds = []string{"named", "second", "unnamed", "nested", "submit"}
	allKinds    = append([]string{"hook", "child", "read", "bystander", "outlive"}, directKinds...)
)

// withoutHooks are the stacks that have no hooks.
var withoutHooks = []string{"psycopg", "psycopg-async", "asyncpg", "peewee", "pg", "mysql2", "pg-promise", "jdbc", "sql", "pq", "pgx"}

// unseen has the routes that a library cannot see, with the words in which the manual lists them. A key
// is a language or a stack, a space, and a route.
var unseen = map[string]string{
	"python child/without-context": "a thread that does not inherit",
	"java child/thread":            "a thread that does not inherit",
	"go named":                     "In Go, a write on a pool",
	"go second":                    "In Go, a write on a pool",
	"go unnamed":                   "In Go, a write on a pool",
	"go child/background":          "a context that does not come from the block",
}

// escapeNames has the words with which a refusal names each language's explicit escape.
var escapeNames = map[string]string{"python": "outside_transaction", "node": "outsideTransaction", "go": "OutsideTransaction", "java": "NOT_SUPPORTED"}

func escape(route string, id int64) step { return step{Op: "escape", Route: route, ID: id} }

func kindOf(route string) string {
	kind, _, _ := strings.Cut(route, "/")
	return kind
}

func testEscapes(t *testing.T, w *world, p *program) {
	if len(p.routes) == 0 && *programCommand != "" {
		t.Skip("the program lists no routes")
	}
	for _, kind := range allKinds {
		offered := slices.ContainsFunc(p.routes, func(route string) bool { return kindOf(route) == kind })
		if !offered && (kind != "hook" || !slices.Contains(withoutHooks, p.orm)) {
			t.Errorf("%s has no route of the kind %s", p, kind)
		}
	}
	for _, route := range p.routes {
		w.subtest(t, p, route, func(t *testing.T) {
			e := escapeTest{t, w, p, route}
			switch kind := kindOf(route); kind {
			case "read":
				e.run(escape(route, w.newID()), nil, "committed")
			case "bystander":
				e.wantSaved(escape(route, w.newID()), nil, "committed")
				e.wantSaved(escape(route, w.newID()), []step{raise()}, "user_error")
			case "outlive":
				e.wantSaved(escape(route, w.newID()), nil, "committed")
			default:
				e.wantAtomic()
				if slices.Contains(directKinds, kind) {
					e.wantExplicitEscape()
				}
			}
		})
	}
}

// An escapeTest tests one route of a program.
type escapeTest struct {
	t     *testing.T
	w     *world
	p     *program
	route string
}

// run runs a block that inserts a row and then takes the route. It checks the block's own row, and reports whether the route's is saved.
func (e escapeTest) run(s step, ending []step, outcomes ...string) (got response, saved bool) {
	e.t.Helper()
	id := e.w.newID()
	r := inBoth(append([]step{insert(orders, id), s}, ending...)...)
	r.Databases = []string{orders}
	e.p.tap.intercept(nil)
	got = e.w.verify(e.t, e.p, r, outcomes...)
	for _, d := range []*database{e.w.orders, e.w.billing} {
		saved = saved || d.note(e.t, s.ID) != ""
		// The final audit expects the same rows in both databases.
		_, err := d.admin.ExecContext(e.t.Context(), fmt.Sprintf("DELETE FROM item WHERE id IN (%d, %d)", id, s.ID))
		check(e.t, err)
	}
	return got, saved
}

func (e escapeTest) wantSaved(s step, ending []step, outcomes ...string) {
	e.t.Helper()
	if got, saved := e.run(s, ending, outcomes...); !saved {
		e.t.Errorf("the row of %s is not saved after %+v", e.route, got)
	}
}

// wantAtomic checks that the route's row has the outcome of the block, or that the manual lists the route.
func (e escapeTest) wantAtomic() {
	for _, owner := range []string{e.p.orm, e.p.language} {
		if words, listed := unseen[owner+" "+e.route]; listed {
			e.wantSaved(escape(e.route, e.w.newID()), []step{raise()}, "user_error") // Otherwise the list is out of date.
			wantInManual(e.t, words)
			return
		}
	}
	got, saved := e.run(escape(e.route, e.w.newID()), []step{raise()}, "user_error", "refused")
	equal(e.t, "whether the row survived the abort", saved, false)
	if name := escapeNames[e.p.language]; got.Outcome == "refused" && !strings.Contains(got.Error, name) {
		e.t.Errorf("the refusal %q does not name %s", got.Error, name)
	}
	// A block that committed after an ignored refusal would lose the row silently.
	got, saved = e.run(escape(e.route, e.w.newID()).caught(), nil, "committed", "refused", "aborted")
	equal(e.t, "whether the row is saved after the outcome "+got.Outcome, saved, got.Outcome == "committed")
}

// wantExplicitEscape checks that a write outside the block survives its abort. A stack whose named object has
// only the block's connection may refuse that route instead.
func (e escapeTest) wantExplicitEscape() {
	s, outcomes := escape(e.route, e.w.newID()), []string{"user_error"}
	s.Outside = true
	if kindOf(e.route) == "named" {
		outcomes = append(outcomes, "refused")
	}
	got, saved := e.run(s, []step{raise()}, outcomes...)
	equal(e.t, "whether the row is saved after the outcome "+got.Outcome, saved, got.Outcome == "user_error")
}

func wantInManual(t *testing.T, words string) {
	page, err := os.ReadFile(filepath.Join(installed.checkout, "docs/reference/limits.md"))
	check(t, err)
	_, list, _ := strings.Cut(string(page), "## What decree cannot check\n")
	list, _, _ = strings.Cut(list, "\n## ")
	if !strings.Contains(strings.Join(strings.Fields(list), " "), words) {
		t.Errorf("the manual's list of what decree cannot check lacks %q", words)
	}
}
