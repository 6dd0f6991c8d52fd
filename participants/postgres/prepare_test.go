package postgres

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/decree-tx/decree/fsm/support/async"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/participanttest/databases"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

// These tests cover Prepare beyond the conformance suite. The default lock timeout is longer than callTimeout,
// so a call that wrongly waits for a lock fails.

// shortLocks is the configuration for a test that expects a lock timeout.
func shortLocks() map[string]any { return map[string]any{"lock_timeout": "250ms"} }

// A prepared branch's row is invisible, so a repeated prepare recognizes the branch by the lock on its digest.
func TestRepeatedPrepareDoesNotWaitForItsOwnLocks(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	b := sharedDatabase(t)
	p := mustOpen(t, b.registered(nil))
	br := branchOf(named("add", "x"))
	mustPrepare(t, p, br)
	mustPrepare(t, p, br)
	other := br
	other.Payload = named("add", "y")
	other.Digest = txn.NewBranch("orders", other.Payload).Digest
	mustRefuse(t, p, other, "different payload")
	reading := br
	reading.Payload = named("read", "x")
	reading.Digest = txn.NewBranch("orders", reading.Payload).Digest
	mustRefuse(t, p, reading, "different payload")
	mustPrepare(t, p, br) // the no votes did not affect it
	mustCommit(t, p, br)
	if n := b.count("x"); n != 1 {
		t.Errorf("counter x is %d after the commit, want 1", n)
	}
	mustRefuse(t, p, other, "different payload")
}

// A new driver still recognizes the digest of a prepared branch after a server crash.
func TestDigestSurvivesCrash(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	server := databases.ForTest(t, databases.Postgres, databases.Options{})
	b := newTestDatabase(t, server)
	r := b.registered(nil)
	br := branchOf(named("add", "x"))
	mustPrepare(t, mustOpen(t, r), br)
	if err := server.Kill(); err != nil {
		t.Fatal(err)
	}
	if err := server.Restart(t.Context()); err != nil {
		t.Fatal(err)
	}
	p := mustOpen(t, r)
	other := br
	other.Digest[0]++
	mustRefuse(t, p, other, "different payload")
	mustPrepare(t, p, br)
	mustCommit(t, p, br)
}

// A duplicate of a prepare that another node is still running waits for it. The statements take effect once.
func TestConcurrentDuplicatePrepareWaitsForTheFirst(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	for _, tc := range []struct {
		name  string
		first func(release func(), cancel context.CancelFunc)
	}{
		{"the first is prepared", func(release func(), _ context.CancelFunc) { release() }},
		{"the first is cancelled", func(release func(), cancel context.CancelFunc) { cancel(); release() }},
	} {
		t.Run(tc.name, func(t *testing.T) {
			b := sharedDatabase(t)
			r := b.registered(nil)
			first, second := mustOpen(t, r), mustOpen(t, r)
			release := b.block("x")
			br := branchOf(named("add", "x"))
			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()
			gone := make(chan struct{})
			go func() {
				defer close(gone)
				first.Prepare(ctx, br)
			}()
			b.awaitWaiting("INSERT INTO counter%")
			votes := make(chan participants.Vote, 1)
			go func() {
				v, err := second.Prepare(callContext(t), br)
				if err != nil {
					t.Error(err)
				}
				votes <- v
			}()
			tc.first(release, cancel)
			if v := <-votes; v.Kind != txn.VoteCommit {
				t.Errorf("the duplicate voted %s %q, want a yes vote", v.Kind, v.Reason)
			}
			<-gone
			mustCommit(t, second, br)
			if n := b.count("x"); n != 1 {
				t.Errorf("counter x is %d after two prepares and a commit, want 1", n)
			}
		})
	}
}

// awaitWaiting waits until a statement waits for a lock.
func (b *testDatabase) awaitWaiting(like string) {
	b.Helper()
	poll.Until(b, "a statement to wait for a lock", func() bool {
		return b.query("SELECT count(*) FROM pg_stat_activity WHERE datname = current_database() AND wait_event_type = 'Lock' AND query LIKE '"+like+"'") != "0"
	})
}

func TestAbortReasonOutsideTheDatabaseEncodingIsRecorded(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	shared := sharedDatabase(t)
	b := &testDatabase{TB: t, server: shared.server, database: "latin1_" + shared.database}
	shared.exec("CREATE DATABASE " + b.database + " ENCODING 'LATIN1' LC_COLLATE 'C' LC_CTYPE 'C' TEMPLATE template0")
	b.exec(tables)
	p := b.participant()
	br := branchOf(named("銀行"))
	for range 2 {
		mustRefuse(t, p, br, "is not in the catalogue")
	}
	if row := b.query("SELECT state FROM decree_branch WHERE gid = '" + gid(br) + "'"); row != "aborted" {
		t.Errorf("the row is %q, want a tombstone", row)
	}
}

func TestAbortReasonsNameTheStatementAndSQLState(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	b := sharedDatabase(t)
	b.exec("INSERT INTO counter VALUES ('x', 5)")
	b.exec(`CREATE FUNCTION slow() RETURNS int LANGUAGE sql AS 'SELECT 1 FROM pg_sleep(60)'`)
	p := mustOpen(t, b.registered(nil))
	mustRefuse(t, p, branchOf(rawSQL("DELETE FROM counter")), "raw SQL is disabled")
	mustRefuse(t, p, branchOf(named("erase")), `"erase" is not in the catalogue`)
	mustRefuse(t, p, branchOf([]byte(`{`)), "payload")
	mustRefuse(t, p, branchOf(named("take", "x", 6)), `statement "take"`, "constraint violated", "23514")
	mustRefuse(t, p, branchOf(named("take", "y", 1)), `statement "take" touched 0 rows, expected 1`)
	mustRefuse(t, p, branchOf(named("make", "x")), "constraint violated", "23505")
	mustRefuse(t, p, branchOf(named("owe", "nobody")), "prepare: constraint violated", "23503")
	release := b.block("y")
	mustRefuse(t, mustOpen(t, b.registered(shortLocks())), branchOf(named("add", "y")), "lock timeout", "55P03", "lock_timeout of ")
	release()
	shortTimeout := mustOpen(t, b.registered(map[string]any{"raw_sql": true, "statement_timeout": "1s"}))
	mustRefuse(t, shortTimeout, branchOf(rawSQL("DELETE FROM counter WHERE n = slow()")), "statement timeout", "57014", "statement_timeout of 1s")
	own := strings.Repeat("Konto überzogen\n", 25)
	b.exec(`CREATE FUNCTION refuse(why text) RETURNS int LANGUAGE plpgsql AS 'BEGIN RAISE EXCEPTION ''%'', why USING ERRCODE = ''BANK1''; END'`)
	if vote, err := shortTimeout.Prepare(t.Context(), branchOf(rawSQL("UPDATE counter SET n = refuse('"+own+"')"))); err != nil || !strings.HasPrefix(vote.Reason, own) {
		t.Errorf("the application's own reason is %q (%v)", vote.Reason, err)
	}
	if n := b.count("x"); n != 5 {
		t.Errorf("counter x is %d after the no votes, want 5", n)
	}
}

func TestSerializationFailureVotesNo(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	b := sharedDatabase(t)
	b.exec("INSERT INTO counter VALUES ('x', 5), ('y', 5)")
	p := mustOpen(t, b.registered(map[string]any{"raw_sql": true, "isolation": "serializable"}))
	skew := func(from, to string) participants.Branch {
		return branchOf(rawSQL("UPDATE counter SET n = n + (SELECT n FROM counter WHERE name = $1) WHERE name = $2", from, to))
	}
	first, second := skew("x", "y"), skew("y", "x")
	mustPrepare(t, p, first)
	mustRefuse(t, p, second, "serialization failure", "40001")
	mustCommit(t, p, first)
	reader := branchOf(rawSQL("SELECT sum(n) FROM counter"))
	if v := voteOf(t, p, reader); v.Kind != txn.VoteReadOnly {
		t.Errorf("a serializable reader votes %s %q", v.Kind, v.Reason)
	}
}

// The reason names the setting, and a later branch can use the slot once it is free.
func TestMaxPreparedTransactionsReachedVotesNo(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	server := databases.ForTest(t, databases.Postgres, databases.Options{Settings: map[string]string{"max_prepared_transactions": "1"}})
	b := newTestDatabase(t, server)
	p := mustOpen(t, b.registered(shortLocks())) // The lock timeout also bounds the wait for a slot.
	first, second := branchOf(named("add", "x")), branchOf(named("add", "y"))
	mustPrepare(t, p, first)
	mustRefuse(t, p, second, "max_prepared_transactions", "53200")
	mustCommit(t, p, first)
	third := branchOf(named("add", "z"))
	mustPrepare(t, p, third)
	mustAbort(t, p, third)
}

// A prepared branch still votes yes after its statement is removed from the catalogue. Only new branches vote
// no.
func TestCatalogueChangeDoesNotChangeAVote(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	b := sharedDatabase(t)
	r := b.registered(nil)
	br := branchOf(named("add", "x"))
	mustPrepare(t, mustOpen(t, r), br)
	fewer := map[string]any{"catalogue": map[string]any{"nothing": map[string]any{"sql": "SELECT 1"}}}
	p := mustOpen(t, b.registered(fewer))
	mustPrepare(t, p, br)
	mustCommit(t, p, br)
	mustPrepare(t, p, br)
	mustRefuse(t, p, branchOf(named("add", "x")), `"add" is not in the catalogue`)
}

func TestLockTimeoutEndsADeadlockAcrossDatabases(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	left, right := sharedDatabase(t), sharedDatabase(t)
	p, q := mustOpen(t, left.registered(shortLocks())), mustOpen(t, right.registered(shortLocks()))
	one1, two1 := branchOf(named("add", "x")), branchOf(named("add", "x"))
	mustPrepare(t, p, one1)
	mustPrepare(t, q, two1)
	one2, two2 := one1, two1
	one2.Number, two2.Number = 2, 2
	votes := make(chan participants.Vote, 2)
	for at, br := range map[*participant]participants.Branch{q: one2, p: two2} {
		go func() {
			v, err := at.Prepare(callContext(t), br)
			if err != nil {
				t.Error(err)
			}
			votes <- v
		}()
	}
	for range 2 {
		if v := <-votes; v.Kind != txn.VoteAbort || !strings.Contains(v.Reason, "lock timeout") {
			t.Errorf("deadlocked branch: %s %q, want a no vote for the lock timeout", v.Kind, v.Reason)
		}
	}
	mustAbort(t, p, one1)
	mustAbort(t, q, one2)
	mustAbort(t, q, two1)
	mustAbort(t, p, two2)
}

func TestExpiredPrepareReturnsAnErrorInsteadOfAVote(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	b := sharedDatabase(t)
	p := mustOpen(t, b.registered(nil))
	release := b.block("x")
	defer release()
	br := branchOf(named("add", "x"))
	ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
	defer cancel()
	if v, err := p.Prepare(ctx, br); !errors.Is(err, context.DeadlineExceeded) {
		t.Fatalf("prepare: %s, %v; want the context's error", v.Kind, err)
	}
	mustAbort(t, p, br)
	mustRefuse(t, p, br)
}

// A branch that only the primary has must not vote yes, because a failover would lose it (R7). That also
// applies to a repeated prepare, which finds the branch in pg_prepared_xacts.
func TestYesWaitsForStandbys(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	server := databases.ForTest(t, databases.Postgres, databases.Options{})
	b := newTestDatabase(t, server)
	p := b.participant()
	warm := branchOf(named("add", "y"))
	mustPrepare(t, p, warm)
	mustCommit(t, p, warm)

	b.setStandbyNames("nobody")
	stop := b.cancelWaits()
	br := branchOf(named("add", "x"))
	for range 2 {
		if v, err := p.Prepare(callContext(t), br); err == nil || !strings.Contains(err.Error(), "standbys") {
			t.Fatalf("prepare: %s, %v; want an error about the standbys", v.Kind, err)
		}
	}
	if n := b.query("SELECT count(*) FROM pg_prepared_xacts WHERE gid = '" + gid(br) + "'"); n != "1" {
		t.Fatalf("%s branches are prepared, want 1; the prepare did not reach the wait for standbys", n)
	}
	if err := p.Commit(callContext(t), phaseTwo(br)); err == nil || !strings.Contains(err.Error(), "standbys") {
		t.Fatalf("commit: %v; want an error about the standbys", err)
	}
	stop()
	b.setStandbyNames("")
	mustPrepare(t, p, br)
	mustCommit(t, p, br)
	if n := b.count("x"); n != 1 {
		t.Errorf("counter x is %d, want 1", n)
	}
}

// Raw SQL can neither turn off the wait for standbys nor hide the warning that the wait was cancelled (R7).
func TestRawSQLCannotSkipTheWaitForStandbys(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	b := newTestDatabase(t, databases.ForTest(t, databases.Postgres, databases.Options{}))
	p := mustOpen(t, b.registered(map[string]any{"raw_sql": true, "max_connections": minConnections}))
	mustAbort(t, p, branchOf(nil)) // stores the fence
	b.setStandbyNames("nobody")
	defer b.cancelWaits()()
	for _, setting := range []string{
		"'synchronous_commit', 'off', true", "'synchronous_commit', 'local', false",
		"'client_min_messages', 'error', true", "'client_min_messages', 'error', false",
	} {
		br := branchOf(rawSQL("INSERT INTO counter VALUES ($1, 1) RETURNING set_config("+setting+")", setting))
		if v, err := p.Prepare(callContext(t), br); err == nil || !strings.Contains(err.Error(), "standbys") {
			t.Errorf("%s: %s, %v; want an error about the standbys", setting, v.Kind, err)
		}
		if n := b.query("SELECT count(*) FROM pg_prepared_xacts WHERE gid = '" + gid(br) + "'"); n != "1" {
			t.Errorf("%s: %s branches are prepared, want 1; the prepare did not reach the wait for standbys", setting, n)
		}
	}
}

// setStandbyNames sets synchronous_standby_names. Sessions learn from the checkpointer whether it is set, so
// the checkpointer must have reloaded it too.
func (b *testDatabase) setStandbyNames(names string) {
	b.Helper()
	b.exec("ALTER SYSTEM SET synchronous_standby_names = '" + names + "'; SELECT pg_reload_conf()")
	poll.Until(b, "the setting to take effect", func() bool { return b.query("SHOW synchronous_standby_names") == names })
	b.exec("CHECKPOINT")
}

// cancelWaits keeps cancelling every wait for a standby. The server then reports success with a warning.
func (b *testDatabase) cancelWaits() (stop func()) {
	b.Helper()
	conn := b.connect()
	ctx, cancel := context.WithCancel(b.Context())
	done := make(chan struct{})
	go func() {
		defer close(done)
		for async.Sleep(ctx, 10*time.Millisecond) {
			conn.Exec(ctx, "SELECT pg_cancel_backend(pid) FROM pg_stat_activity WHERE wait_event = 'SyncRep'")
		}
	}()
	return func() {
		cancel()
		<-done
	}
}
