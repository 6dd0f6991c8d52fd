package postgres

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/participanttest/databases"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/participants/participanttest/tier"
	"github.com/decree-tx/decree/participants/sqldriver"
	"github.com/decree-tx/decree/participants/statements"
)

// batchCatalogue returns the test catalogue and more statements.
func batchCatalogue(t testing.TB, more string) (all map[string]statements.Entry) {
	t.Helper()
	for _, text := range []string{catalogue, "{" + more + "}"} {
		if err := json.Unmarshal([]byte(text), &all); err != nil {
			t.Fatal(err)
		}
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
	tier.From(t, tier.CI)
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
	tier.From(t, tier.CI)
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

func TestMemberCallsWaitForThePreparedBatch(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	db := sharedDatabase(t)
	p := db.batcher("")
	b, m := branchOf(nil), branchOf(named("add", "a"))
	mustRunBatch(t, p, b, []participants.Branch{m})
	for name, call := range map[string]func(context.Context, participants.Branch) error{
		"commit": p.Commit, "abort": p.Abort,
		"prepare": func(ctx context.Context, b participants.Branch) error { _, err := p.Prepare(ctx, b); return err },
		"status":  func(ctx context.Context, b participants.Branch) error { _, err := p.Status(ctx, b); return err },
	} {
		ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
		if err := call(ctx, m); err == nil || errors.As(err, new(*participants.Heuristic)) {
			t.Errorf("%s returned %v, want no outcome", name, err)
		}
		cancel()
	}
	wantCommits(t, p, []participants.Branch{b, m}, participants.StatusPrepared, participants.StatusAborted)

	var waiting sync.WaitGroup
	before := p.pool.Stat().AcquireCount()
	for range 4 { // more than there are connections
		waiting.Go(func() {
			if status, err := p.Status(callContext(t), m); err != nil || status != participants.StatusUnknown {
				t.Errorf("the status after the abort of the batch is %s, %v", status, err)
			}
		})
	}
	poll.Until(t, "the calls to share the connections", func() bool { return p.pool.Stat().AcquireCount() > before+8 })
	mustAbort(t, p, b)
	waiting.Wait()
	mustPrepare(t, p, m)
	mustCommit(t, p, m)
	if n := db.count("a"); n != 1 {
		t.Errorf("the counter is %d, want 1", n)
	}
}

func TestBatchIsNotPreparedIfAMemberMustNotRun(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	db := sharedDatabase(t)
	p := db.batcher("")
	prepared, committed, aborted := branchOf(named("add", "a")), branchOf(named("add", "b")), branchOf(named("add", "c"))
	mustPrepare(t, p, prepared)
	mustPrepare(t, p, committed)
	mustCommit(t, p, committed)
	aborted.Horizon = aged(time.Hour)
	mustAbort(t, p, aborted)
	for i, m := range []participants.Branch{prepared, committed, aborted, branchAt(aged(2*time.Hour), nil)} {
		m.Payload = named("add", "x")
		err := p.RunBatch(callContext(t), branchOf(nil), append(membersOf(m.Payload), m), participants.Pass.Clean)
		if !errors.Is(err, sqldriver.ErrBatchRefused) {
			t.Fatalf("case %d: got %v, want a refusal", i, err)
		}
	}
	mustAbort(t, p, prepared)
	err := p.RunBatch(callContext(t), branchOf(nil), membersOf(named("add", "x")), func(participants.Pass) bool {
		db.exec("UPDATE decree_fence SET epoch = 2")
		return true
	})
	if !errors.Is(err, participants.ErrStaleEpoch) {
		t.Errorf("a fenced leader got %v", err)
	}
}

func TestIdlePassIsEndedByAnAbortOrANewEpoch(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	db := sharedDatabase(t)
	r := db.batchRole("CREATE ROLE $role_group ROLE $role; ALTER ROLE $role SET role = $role_group", "")
	old, next := mustOpen(t, r), mustOpen(t, r)
	for _, c := range []struct {
		name   string
		change func(*participants.Branch)
		ended  bool
	}{
		{"another batch", func(b *participants.Branch) { b.TxID = branchOf(nil).TxID }, false},
		{"another cluster", func(b *participants.Branch) { b.Cluster, b.Epoch = "c2", 5 }, false},
		{"the batch", func(*participants.Branch) {}, true},
		{"a new epoch", func(b *participants.Branch) { b.TxID, b.Epoch = branchOf(nil).TxID, 2 }, true},
	} {
		b, calls := branchOf(nil), 0
		err := old.RunBatch(callContext(t), b, membersOf(named("add", "a")), func(participants.Pass) bool {
			calls++
			aborted := b
			c.change(&aborted)
			mustAbort(t, next, aborted)
			return true
		})
		if calls != 1 || (err != nil) != c.ended || errors.Is(err, participants.ErrStaleEpoch) { // Only a live session sees the fence.
			t.Fatalf("abort of %s: RunBatch called decide %d times and returned %v", c.name, calls, err)
		}
		if err == nil {
			mustCommit(t, old, b)
		}
	}
}

func TestCancelledOrDisconnectedBatchIsNotRepeated(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	db := sharedDatabase(t)
	p := db.batcher(`"sleep": {"sql": "SELECT pg_sleep(600)"}`)
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error)
	go func() {
		done <- p.RunBatch(ctx, branchOf(nil), membersOf(named("add", "a"), named("sleep"), named("sleep")), nil)
	}()
	const sessions = " FROM pg_stat_activity WHERE datname = current_database() AND "
	poll.Until(t, "the member to run", func() bool { return db.query("SELECT count(*)"+sessions+"wait_event = 'PgSleep'") == "1" })
	if tracked := p.prepares.Snapshot().Sessions; len(tracked) != 0 {
		t.Errorf("LockWaits would examine the sessions %v", tracked)
	}
	cancel()
	if err := <-done; !errors.Is(err, context.Canceled) {
		t.Errorf("a cancelled batch returned %v", err)
	}
	calls := 0
	err := p.RunBatch(callContext(t), branchOf(nil), membersOf(named("add", "b")), func(participants.Pass) bool {
		calls++
		db.exec("SELECT pg_terminate_backend(pid)" + sessions + "state = 'idle in transaction'")
		return true
	})
	if calls != 1 || err == nil {
		t.Errorf("RunBatch called decide %d times and returned %v", calls, err)
	}
}

func TestBatchNeedsStandbysAndAPreparedSlot(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	db := newTestDatabase(t, databases.ForTest(t, databases.Postgres, databases.Options{Settings: map[string]string{"max_prepared_transactions": "1"}}))
	p := db.batcher("")
	first := branchOf(nil)
	mustRunBatch(t, p, first, membersOf(named("add", "a")))
	members := membersOf(named("add", "b"))
	if err := p.RunBatch(callContext(t), branchOf(nil), members, participants.Pass.Clean); !errors.Is(err, errNoSlot) {
		t.Errorf("without a slot: %v", err)
	}
	mustCommit(t, p, first)
	db.setStandbyNames("absent")
	defer db.cancelWaits()()
	if err := p.RunBatch(callContext(t), branchOf(nil), members, participants.Pass.Clean); err == nil || !strings.Contains(err.Error(), "standby") {
		t.Errorf("without a standby: %v", err)
	}
}

func TestBatchSettingTraits(t *testing.T) {
	for _, c := range []struct {
		field, setting string
		batches        bool
	}{
		{``, ``, true},
		{``, `, "batch": false`, false},
		{`, "batch": false`, ``, false},
		{`, "Batch": null`, ``, true},
		{`, "batch": true`, ``, true},
		{`, "batch": true`, `, "serializable": true`, false},
		{`, "batch": true`, `, "isolation": "repeatable read"`, false},
	} {
		config := []byte(`{"dsn": "env:A", "catalogue": {"batch": {"sql": "SELECT 1"` + c.field + `}}` + c.setting + `}`)
		if batches(config) != c.batches {
			t.Errorf("%s: batches %t", config, batches(config))
		}
	}
}

func TestBatchesFollowTheSettingsAndTheIsolationLevel(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	db := sharedDatabase(t)
	entries := map[string]statements.Entry{"alone": {SQL: "SELECT 1", Batch: new(false)}, "harmless": {SQL: "SELECT clock_timestamp() AS now"}}
	r := db.registered(map[string]any{"catalogue": entries})
	p := waitUsable(t, mustOpen(t, r))
	if !p.Batchable(named("harmless")) || p.Batchable(named("alone")) {
		t.Error("Batchable does not follow the catalogue")
	}
	wantFailed(t, p, []int{1}, named("harmless"), named("alone"))
	wantAlone(t, p, `[{alone the setting "batch": false}]`)

	db.exec("ALTER DATABASE " + db.database + " SET default_transaction_isolation = 'repeatable read'")
	for _, r := range []participants.Registration{r, db.registered(map[string]any{"catalogue": entries, "serializable": true, "accept": []string{"weak-isolation"}})} {
		p := waitUsable(t, mustOpen(t, r))
		if p.Batchable(named("harmless")) {
			t.Error("want no batches above read committed")
		}
		wantFailed(t, p, []int{0}, named("harmless"))
		wantAlone(t, p, "[{ the isolation level ")
	}
}

func wantAlone(t *testing.T, p *participant, prefix string) {
	t.Helper()
	if alone, err := p.RunsAlone(callContext(t)); err != nil || !strings.HasPrefix(fmt.Sprint(alone), prefix) {
		t.Errorf("RunsAlone returned %v and %v, want %s", alone, err, prefix)
	}
}
