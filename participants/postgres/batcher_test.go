package postgres

import (
	"encoding/json"
	"fmt"
	"slices"
	"testing"

	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/statements"
)

// batchCatalogue returns the test catalogue and more statements, all with "batch": true.
func batchCatalogue(t testing.TB, more string) (all map[string]statements.Entry) {
	t.Helper()
	for _, text := range []string{catalogue, "{" + more + "}"} {
		if err := json.Unmarshal([]byte(text), &all); err != nil {
			t.Fatal(err)
		}
	}
	for name, entry := range all {
		entry.Batch = true
		all[name] = entry
	}
	return all
}

// batcher opens the database with batchCatalogue. It has only two connections, so that tests reuse them.
func (b *testDatabase) batcher(more string) *participant {
	b.Helper()
	p := mustOpen(b, b.registered(map[string]any{"catalogue": batchCatalogue(b, more), "max_connections": 2}))
	waitUsable(b, p)
	return p
}

func membersOf(payloads ...[]byte) (members []participants.Branch) {
	for _, payload := range payloads {
		members = append(members, branchOf(payload))
	}
	return members
}

// mustRunBatch makes a pass, and prepares it if it is clean.
func mustRunBatch(t testing.TB, p *participant, b participants.Branch, members []participants.Branch) (pass participants.Pass) {
	t.Helper()
	calls := 0
	err := p.RunBatch(callContext(t), b, members, func(got participants.Pass) bool {
		pass = got
		calls++
		return got.Clean()
	})
	if err != nil || calls != 1 {
		t.Fatalf("RunBatch called decide %d times and returned %v", calls, err)
	}
	return pass
}

// wantFailed runs a batch in which exactly the given members must fail. If none does, it commits the batch and
// returns the results.
func wantFailed(t testing.TB, p *participant, failed []int, payloads ...[]byte) []string {
	t.Helper()
	b := branchOf(nil)
	pass := mustRunBatch(t, p, b, membersOf(payloads...))
	if pass.Clean() {
		mustCommit(t, p, b)
	}
	if !slices.Equal(pass.Failed, failed) || pass.Blocked != nil {
		t.Fatalf("the pass is %+v, want the failures %v", pass, failed)
	}
	return pass.Results
}

const returnCount = `"count": {"sql": "SELECT n FROM counter WHERE name = $1", "params": ["name"], "returns": "r"}`

func TestBatchCommitsMembersInOrder(t *testing.T) {
	t.Parallel()
	db := sharedDatabase(t)
	p := db.batcher(returnCount)
	b, members := branchOf(nil), membersOf(named("add", "a"), named("count", "a"), named("add", "a"), named("count", "a"))
	if err := p.RunBatch(callContext(t), b, members, func(participants.Pass) bool { return false }); err != nil {
		t.Fatal(err)
	}
	pass := mustRunBatch(t, p, b, members)
	if want := []string{"", `{"r":[{"n":1}]}`, "", `{"r":[{"n":2}]}`}; !slices.Equal(pass.Results, want) {
		t.Errorf("the results are %q, want %q", pass.Results, want)
	}
	mustCommit(t, p, b)
	for _, m := range members { // Each member's marker row answers for it.
		mustPrepare(t, p, m)
		mustCommit(t, p, m)
	}
	if n, rows := db.count("a"), db.query("SELECT count(*) FROM decree_branch WHERE state <> 'note'"); n != 2 || rows != "5" {
		t.Errorf("the counter is %d with %s marker rows, want 2 and 5", n, rows)
	}
}

func TestPassFindsEveryFailureAndLeavesNothing(t *testing.T) {
	t.Parallel()
	db := sharedDatabase(t)
	db.exec("INSERT INTO counter VALUES ('a', 1000)")
	p := db.batcher(`"large": {"sql": "SELECT repeat('x', 5000)", "returns": "r"}`)
	payloads := slices.Repeat([][]byte{named("take", "a", 1)}, 64)
	payloads[0] = named("take", "missing", 1)
	payloads[3] = named("take", "a", 5000)
	payloads[4] = named("take", "a", "not a number")
	payloads[9] = named("unknown")
	payloads[40] = named("large")
	payloads[63] = named("owe", "missing")
	err := p.RunBatch(callContext(t), branchOf(nil), membersOf(payloads...), func(pass participants.Pass) bool {
		if got := fmt.Sprint(pass); got != "{[0 3 4 9 40 63] [] []}" {
			t.Errorf("the pass is %s", got)
		}
		db.exec("SELECT FROM counter FOR UPDATE NOWAIT")
		return false
	})
	if n, rows := db.count("a"), db.query("SELECT count(*) FROM decree_branch WHERE state <> 'note'"); err != nil || n != 1000 || rows != "0" {
		t.Errorf("the counter is %d with %s marker rows (%v), want 1000 and none", n, rows, err)
	}
}
