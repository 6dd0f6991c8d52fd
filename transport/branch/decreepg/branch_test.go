package decreepg_test

import (
	"context"
	"errors"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"

	"github.com/decree-tx/decree/participants/participanttest/databases"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/participants/participanttest/tier"
	"github.com/decree-tx/decree/transport/branch"
	"github.com/decree-tx/decree/transport/branch/branchtest"
	"github.com/decree-tx/decree/transport/branch/decreepg"
)

// These tests are specific to PostgreSQL. They cover the causes of a no vote, nested transactions,
// a single connection and synchronous standbys (R7, R8).

func TestAbortVoteLeavesNothingBehind(t *testing.T) {
	s := branchtest.NewApplication(t, kit)
	s.Exec("INSERT INTO item VALUES ('taken')")
	s.Exec("CREATE TABLE part (item text REFERENCES item DEFERRABLE INITIALLY DEFERRED)")
	s.Exec("CREATE TABLE audited (item text)")
	s.Exec("CREATE FUNCTION veto() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN RAISE 'vetoed' USING ERRCODE = 'U0001'; END $$")
	s.Exec("CREATE CONSTRAINT TRIGGER veto AFTER INSERT ON audited INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION veto()")
	for name, c := range map[string]struct {
		work func(context.Context, pgx.Tx) error
		says string
	}{
		"the function refuses": {func(ctx context.Context, tx pgx.Tx) error {
			return errors.Join(kit.Sell("a")(ctx, tx), errors.New("sold out"))
		}, "sold out"},
		"a statement fails": {kit.Sell("taken"), "duplicate key"},
		"a statement fails and the function swallows it": {func(ctx context.Context, tx pgx.Tx) error {
			_ = kit.Sell("taken")(ctx, tx)
			return nil
		}, "a statement in the branch failed"},
		"a constraint is checked at prepare": {func(ctx context.Context, tx pgx.Tx) error {
			_, err := tx.Exec(ctx, "INSERT INTO part VALUES ('nothing')")
			return err
		}, "foreign key"},
		"a deferred trigger raises its own SQLSTATE": {func(ctx context.Context, tx pgx.Tx) error {
			_, err := tx.Exec(ctx, "INSERT INTO audited VALUES ('a')")
			return err
		}, "vetoed (U0001)"},
		"a temporary table": {func(ctx context.Context, tx pgx.Tx) error {
			_, err := tx.Exec(ctx, "CREATE TEMP TABLE mine ON COMMIT DROP AS SELECT 1")
			return err
		}, "temporary"},
		"the function rolls back": {func(ctx context.Context, tx pgx.Tx) error {
			defer tx.Rollback(ctx)
			return kit.Sell("b")(ctx, tx)
		}, "rolled its transaction back"},
		"the function commits": {func(ctx context.Context, tx pgx.Tx) error {
			return errors.Join(kit.Sell("c")(ctx, tx), tx.Commit(ctx))
		}, "decree ends it"},
	} {
		t.Run(name, func(t *testing.T) { s.Refuses(t, c.work, c.says) })
	}
}

// A COMMIT statement may have made changes permanent, so Run returns an error instead of a no vote.
func TestCommitStatementIsAnError(t *testing.T) {
	s := branchtest.NewApplication(t, kit)
	for _, after := range []error{nil, errors.New("sold out")} {
		b, name := branchtest.Enlisted()
		vote, err := s.Pool.Run(t.Context(), "", b, func(ctx context.Context, tx pgx.Tx) error {
			_, err := tx.Exec(ctx, "COMMIT")
			return errors.Join(err, after)
		})
		if err == nil || vote != (branch.Vote{}) || !strings.Contains(err.Error(), "may have been committed") {
			t.Errorf("%s, %v; want an error", vote, err)
		}
		s.Prepared(name, false)
	}
}

// Rolling back to a savepoint clears a failure, and the branch continues.
func TestNestedTransactions(t *testing.T) {
	s := branchtest.NewApplication(t, kit)
	s.Exec("INSERT INTO item VALUES ('taken')")
	b, name := branchtest.Enlisted()
	vote, err := s.Pool.Run(t.Context(), "", b, func(ctx context.Context, tx pgx.Tx) error {
		if err := pgx.BeginFunc(ctx, tx, func(tx pgx.Tx) error { return kit.Sell("taken")(ctx, tx) }); err == nil {
			return errors.New("sold twice")
		}
		return pgx.BeginFunc(ctx, tx, func(tx pgx.Tx) error { return kit.Sell("other")(ctx, tx) })
	})
	if err != nil || vote != branch.Yes() {
		t.Fatalf("%s, %v; want yes", vote, err)
	}
	s.Exec("COMMIT PREPARED '" + name.GID() + "'")
	if n := s.Number("SELECT count(*) FROM item"); n != 2 {
		t.Errorf("%d items, want 2", n)
	}
}

func TestRunLeavesSingleConnectionIdle(t *testing.T) {
	s := branchtest.NewApplication(t, kit)
	conn, err := pgx.Connect(t.Context(), s.DSN)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close(context.Background())
	for _, item := range []string{"a", "a", "b"} { // the second waits for the first one's key
		b, name := branchtest.Enlisted()
		vote, err := decreepg.Run(t.Context(), conn, b, func(ctx context.Context, tx pgx.Tx) error {
			_, err := tx.Exec(ctx, "SET LOCAL lock_timeout = 100")
			return errors.Join(err, kit.Sell(item)(ctx, tx))
		})
		if err != nil {
			t.Fatal(err)
		}
		if vote == branch.Yes() {
			s.Prepared(name, true)
		} else if !strings.Contains(vote.Reason(), "lock timeout") {
			t.Fatal(vote)
		}
		if conn.PgConn().TxStatus() != 'I' {
			t.Fatal("the connection is not idle")
		}
	}
}

// A branch does not vote yes until the synchronous standbys have it, regardless of the role's
// synchronous_commit, because a failover would lose it (R7).
func TestYesWaitsForStandbys(t *testing.T) {
	tier.From(t, tier.CI)
	server := databases.ForTest(t, databases.Postgres, databases.Options{})
	s := branchtest.NewApplicationAt(t, kit, server)
	standbys := func(names string) {
		if err := server.Exec(context.Background(), "postgres", "ALTER SYSTEM SET synchronous_standby_names = '"+names+"'; SELECT pg_reload_conf()"); err != nil {
			t.Fatal(err)
		}
		poll.Until(t, "the setting to be in force", func() bool {
			return s.Number("SELECT count(*) FROM pg_settings WHERE name = 'synchronous_standby_names' AND setting = ?", names) == 1
		})
		s.Exec("CHECKPOINT") // The checkpointer propagates the setting to the sessions.
	}
	for _, setting := range []string{"off", "local"} {
		s.Exec("DO $$ BEGIN EXECUTE format('ALTER DATABASE %I SET synchronous_commit = " + setting + "', current_database()); END $$")
		s.Pool.(pool).Reset()
		standbys("nobody")
		b, name := branchtest.Enlisted()
		ctx, cancel := context.WithCancel(t.Context())
		voted := make(chan error, 1)
		go func() {
			vote, err := s.Pool.Run(ctx, "", b, kit.Sell(setting))
			if err == nil {
				err = errors.New(vote.String())
			}
			voted <- err
		}()
		poll.Until(t, "the branch to wait for standbys", func() bool {
			return len(voted) > 0 || s.Number("SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'SyncRep'") > 0
		})
		cancel()
		if err := <-voted; !errors.Is(err, decreepg.ErrAmbiguous) {
			t.Errorf("synchronous_commit %s: %v; no standby has it", setting, err)
		}
		standbys("")
		if err := s.Driver.Abort(t.Context(), branchtest.Asked(name)); err != nil {
			t.Fatal(err)
		}
	}
}
