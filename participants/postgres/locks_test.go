package postgres

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"

	"github.com/hashicorp/go-hclog"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/participanttest/databases"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

// startPrepare prepares a branch in the background. An error arrives as the reason of an empty vote.
func startPrepare(ctx context.Context, p *participant, b participants.Branch) <-chan participants.Vote {
	voted := make(chan participants.Vote, 1)
	go func() {
		vote, err := p.Prepare(ctx, b)
		if err != nil {
			vote.Reason = err.Error()
		}
		voted <- vote
	}()
	return voted
}

func lockWaits(t testing.TB, p *participant) []participants.LockWait {
	t.Helper()
	waits, err := p.LockWaits(callContext(t))
	if err != nil {
		t.Fatal(err)
	}
	return waits
}

func awaitLockWaits(t testing.TB, p *participant, n int) (waits []participants.LockWait) {
	t.Helper()
	poll.Until(t, fmt.Sprintf("%d lock waits", n), func() bool {
		waits = lockWaits(t, p)
		return len(waits) == n
	})
	return waits
}

// asNewRole registers the database for a role without special rights. $role stands for it in setup.
func (b *testDatabase) asNewRole(setup string) participants.Registration {
	b.Helper()
	identity, role := b.registered(nil).Identity, "plain_"+b.database
	b.exec(strings.ReplaceAll("CREATE ROLE $role LOGIN; GRANT ALL ON ALL TABLES IN SCHEMA public TO PUBLIC; "+setup, "$role", role))
	r := registrationOf(b, strings.Replace(b.server.DSN(b.database), "user=postgres", "user="+role, 1), map[string]any{"lock_timeout": "1m"})
	r.Identity = identity
	return r
}

func TestLockWaitsAreReportedAndEndWithAbort(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	for name, setup := range map[string]string{
		"plain role":       "",
		"default role":     "CREATE ROLE $role_group ROLE $role; ALTER ROLE $role SET role = $role_group",
		"connection limit": "ALTER ROLE $role CONNECTION LIMIT 5",
	} {
		t.Run(name, func(t *testing.T) {
			b := sharedDatabase(t)
			p := mustOpen(t, b.asNewRole(setup))
			holder := branchOf(named("add", "x"))
			mustPrepare(t, p, holder)

			// There are more waiters than connections, so some wait in the driver.
			ctx, cancel := context.WithCancel(callContext(t))
			defer cancel()
			var aborted sync.WaitGroup
			for range 60 {
				waiter := branchOf(named("add", "x"))
				aborted.Go(func() {
					if vote := <-startPrepare(ctx, p, waiter); ctx.Err() == nil {
						t.Errorf("a waiter voted %s %q", vote.Kind, vote.Reason)
					}
					if err := p.Abort(callContext(t), phaseTwo(waiter)); err != nil {
						t.Error(err)
					}
				})
			}
			awaitLockWaits(t, p, 60)
			cancel()
			aborted.Wait()
			if n := b.query("SELECT count(*) FROM pg_stat_activity WHERE datname = current_database() AND wait_event_type = 'Lock'"); n != "0" {
				t.Errorf("%s sessions still wait after the aborts", n)
			}
			awaitLockWaits(t, p, 0)
			mustCommit(t, p, holder)
		})
	}
}

func TestSlowPrepareIsNotALockWait(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	b := sharedDatabase(t)
	p := mustOpen(t, b.registered(map[string]any{"raw_sql": true, "max_connections": 2}))
	ctx, cancel := context.WithCancel(callContext(t))
	first, second := startPrepare(ctx, p, branchOf(rawSQL("SELECT pg_sleep(60)"))), startPrepare(ctx, p, branchOf(rawSQL("SELECT pg_sleep(60)")))
	poll.Until(t, "one sleeping and one queued prepare", func() bool {
		return len(p.prepares.Stalled()) == 1 &&
			b.query("SELECT count(*) FROM pg_stat_activity WHERE datname = current_database() AND wait_event = 'PgSleep'") == "1"
	})
	if waits := lockWaits(t, p); len(waits) != 0 {
		t.Errorf("reported %v", waits)
	}
	cancel()
	<-first
	<-second
}

func TestLockWaitsNameTheBlockersOfADeadlock(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	b := sharedDatabase(t)
	b.exec("ALTER DATABASE " + b.database + " SET deadlock_timeout = '1min'")
	p := mustOpen(t, b.registered(map[string]any{"lock_timeout": "1m"}))
	add := func(name string) call { return call{"add", []any{name}} }
	holder := branchOf(payload(add("a"), add("b")))
	mustPrepare(t, p, holder)
	xy, yx := branchOf(payload(add("x"), add("a"), add("y"))), branchOf(payload(add("y"), add("b"), add("x")))
	ctx, cancel := context.WithCancel(callContext(t))
	defer cancel()
	survivor, victim := startPrepare(callContext(t), p, xy), startPrepare(ctx, p, yx)
	awaitLockWaits(t, p, 2)
	mustCommit(t, p, holder)
	other := map[txn.TxID]txn.TxID{xy.TxID: yx.TxID, yx.TxID: xy.TxID}
	poll.Until(t, "each to name the other", func() bool {
		return !slices.ContainsFunc(awaitLockWaits(t, p, 2), func(w participants.LockWait) bool {
			return !slices.Equal(w.Blockers, []txn.TxID{other[w.TxID]})
		})
	})
	cancel()
	<-victim
	mustAbort(t, p, yx)
	if vote := <-survivor; vote.Kind != txn.VoteCommit {
		t.Fatalf("the survivor voted %s %q", vote.Kind, vote.Reason)
	}
	mustCommit(t, p, xy)
}

func TestBranchesWaitForConnections(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	for name, setup := range map[string]string{
		"role":     "ALTER ROLE $role CONNECTION LIMIT 5",
		"database": "DO $$ BEGIN EXECUTE format('ALTER DATABASE %I CONNECTION LIMIT 3', current_database()); END $$",
	} {
		t.Run(name, func(t *testing.T) {
			b := sharedDatabase(t)
			r := b.asNewRole(setup)
			p := mustOpen(t, r)
			var clients sync.WaitGroup
			for range 12 {
				clients.Go(func() {
					for range 5 {
						// All update one row, and a result needs a second connection.
						branch := branchOf(named("add_with_id", "x"))
						if vote := <-startPrepare(callContext(t), p, branch); vote.Kind != txn.VoteCommit {
							t.Errorf("voted %s %q", vote.Kind, vote.Reason)
						} else if err := p.Commit(callContext(t), phaseTwo(branch)); err != nil {
							t.Error(err)
						}
					}
				})
			}
			clients.Wait()
			poll.Until(t, "the first inspection", p.Recovers)
		})
	}
}

func TestBranchesWaitForPreparedTransactionSlots(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	server := databases.ForTest(t, databases.Postgres, databases.Options{Settings: map[string]string{"max_prepared_transactions": "1"}})
	p := mustOpen(t, newTestDatabase(t, server).registered(map[string]any{"lock_timeout": "1m"}))
	first, second := branchOf(named("add", "x")), branchOf(named("add", "y"))
	mustPrepare(t, p, first)
	voted := startPrepare(callContext(t), p, second)
	if waits := awaitLockWaits(t, p, 1); waits[0].TxID != second.TxID {
		t.Errorf("reported %v", waits)
	}
	mustCommit(t, p, first)
	if vote := <-voted; vote.Kind != txn.VoteCommit {
		t.Fatalf("voted %s %q", vote.Kind, vote.Reason)
	}

	// A transaction that holds the only slot would wait for itself.
	sibling := branchOf(named("add", "z"))
	sibling.TxID, sibling.Number = second.TxID, 2
	if vote := voteOf(t, p, sibling); !vote.Retry || !strings.HasPrefix(vote.Reason, txn.DeadlockDetail) {
		t.Errorf("voted %s %q", vote.Kind, vote.Reason)
	}
	mustAbort(t, p, second)
}

func TestConnectionLimitBeforeAnyConnectionReservesOneForCommits(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := registrationOf(t, "host="+t.TempDir(), nil)
		cfg, err := parseConfig(r.Config)
		if err != nil {
			t.Fatal(err)
		}
		p, err := Driver{}.newParticipant(r, cfg, hclog.NewNullLogger())
		if err != nil {
			t.Fatal(err)
		}
		defer p.Close()
		p.noteLimit(&pgconn.PgError{Code: tooManyConnections})
		_, sessions := p.sessionGate.Load()
		if _, prepares := p.prepareGate.Load(); prepares >= sessions {
			t.Errorf("prepares may use %d of %d connections", prepares, sessions)
		}
	})
}

func TestCancelledPrepareLeavesTheLockQueueBeforeItsAbort(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	b := sharedDatabase(t)
	p := mustOpen(t, b.registered(map[string]any{"lock_timeout": "1m"}))
	holder, waiter := branchOf(named("add", "x")), branchOf(named("add", "x"))
	mustPrepare(t, p, holder)
	beforeLockTimeout := callContext(t) // poll.Until would wait until the lock timeout ends the statement.
	ctx, cancel := context.WithCancel(beforeLockTimeout)
	voted := startPrepare(ctx, p, waiter)
	awaitLockWaits(t, p, 1)
	cancel()
	<-voted
	if err := poll.Wait(beforeLockTimeout, "the server to stop the statement", func() (bool, error) {
		return b.query("SELECT count(*) FROM pg_stat_activity WHERE datname = current_database() AND wait_event_type = 'Lock'") == "0", nil
	}); err != nil {
		t.Fatal(err)
	}
	mustCommit(t, p, holder)
	mustAbort(t, p, waiter)
}
