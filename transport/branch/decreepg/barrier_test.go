package decreepg_test

import (
	"context"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"

	"github.com/decree-tx/decree/participants/participanttest/databases"
	"github.com/decree-tx/decree/participants/participanttest/tier"
	"github.com/decree-tx/decree/transport/branch"
	"github.com/decree-tx/decree/transport/branch/branchtest"
	"github.com/decree-tx/decree/transport/branch/decreepg"
)

// These tests are specific to PostgreSQL. They check that the barrier is durable (R7) and that the
// documentation's example works.

// A server with fsync off is rejected, and synchronous_commit = off is overridden (R7).
func TestDurability(t *testing.T) {
	tier.From(t, tier.CI)
	server := databases.ForTest(t, databases.Postgres, databases.Options{Settings: map[string]string{"fsync": "off"}})
	if _, err := decreepg.NewTCC(t.Context(), newPool(t, server.DSN("postgres"), nil), &branchtest.Script[pgx.Tx]{}, branch.Config{}); err == nil || !strings.Contains(err.Error(), "fsync = on") {
		t.Errorf("a server that does not sync: %v", err)
	}

	seen := ""
	s := branchtest.NewService(t, kit, &branchtest.Script[pgx.Tx]{OnTry: func(ctx context.Context, tx pgx.Tx, _ branch.Branch) (branch.Vote, error) {
		return branch.Yes(), tx.QueryRow(ctx, "SHOW synchronous_commit").Scan(&seen)
	}}, branch.Config{})
	for setting, want := range map[string]string{"off": "on", "local": "local", "remote_apply": "remote_apply"} {
		s.Exec("DO $$ BEGIN EXECUTE format('ALTER DATABASE %I SET synchronous_commit = " + setting + "', current_database()); END $$")
		s.Pool.(pool).Reset()
		s.Votes(branchtest.NewBranch(), "a", "COMMIT")
		if seen != want {
			t.Errorf("synchronous_commit %s became %s, want %s", setting, seen, want)
		}
	}
}

// The example never oversells, and frees the seats of a canceled branch.
func TestExampleSeats(t *testing.T) {
	tier.From(t, tier.CI)
	s := branchtest.NewService(t, kit, seats{}, branch.Config{})
	s.Exec("CREATE TABLE flight (name text PRIMARY KEY, free int, held int, sold int)")
	s.Exec("INSERT INTO flight VALUES ('BER', 5, 0, 0)")
	a, b := branchtest.NewBranch(), branchtest.NewBranch()
	s.Votes(a, `{"flight": "BER", "seats": 3}`, "COMMIT")
	s.Votes(branchtest.NewBranch(), `{"flight": "BER", "seats": 3}`, "ABORT: BER has no 3 seats")
	s.Votes(b, `{"flight": "BER", "seats": 2}`, "COMMIT")
	s.Commits(a, branchtest.Done)
	s.Aborts(b, branchtest.Done)
	var free, held, sold int
	if err := s.Pool.(pool).QueryRow(t.Context(), "SELECT free, held, sold FROM flight").Scan(&free, &held, &sold); err != nil || free != 2 || held != 0 || sold != 3 {
		t.Errorf("%d free, %d held, %d sold, %v; want 2, 0, 3", free, held, sold, err)
	}
}
