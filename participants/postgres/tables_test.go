package postgres

import (
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/participanttest"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

func TestCommitRepeatedAfterTheTablesWereRestoredIsAHazard(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	db := sharedDatabase(t)
	p := db.participant()
	poll.Until(t, "the first inspection", p.Recovers)
	b := branchOf(named("add", "tea"))
	mustPrepare(t, p, b)
	mustCommit(t, p, b)

	db.exec("DROP TABLE decree_branch, decree_fence")
	for _, err := range []error{fitnessError(t, p), p.Commit(callContext(t), b)} {
		if err == nil || !strings.Contains(err.Error(), "missing (decree_branch, decree_fence)") {
			t.Fatalf("got %v, want the names of the missing tables", err)
		}
	}
	if _, err := (Driver{}).Probe(callContext(t), p.registration, hclog.NewNullLogger()); err != nil {
		t.Fatal(err)
	}
	later := b
	later.TxID = participanttest.NewTxID(txn.Time(time.Now().Add(time.Second).UnixNano()))
	for want, b := range map[txn.Receipt]participants.Branch{txn.HeuristicHazard: b, txn.HeuristicAbort: later} {
		var damage *participants.Heuristic
		if err := p.Commit(callContext(t), b); !errors.As(err, &damage) || damage.Receipt != want {
			t.Errorf("commit: %v, want %s", err, want)
		}
		if epoch := db.query("SELECT epoch FROM decree_fence"); epoch != "1" {
			t.Errorf("the restored fence has epoch %q, want 1", epoch)
		}
	}
}

func TestSchemaOfARoleThatMayNotCreateOne(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	db := sharedDatabase(t)
	role := "schema_" + db.database
	db.exec("CREATE ROLE " + role + " LOGIN; CREATE SCHEMA AUTHORIZATION " + role)
	dsn := strings.Replace(db.server.DSN(db.database), "user=postgres", "user="+role, 1)

	r := registrationOf(t, dsn, map[string]any{"schema": "decree"})
	_, sql, _ := strings.Cut(mustBeUnfit(t, r, "CREATE SCHEMA"), "run as the schema's owner: ")
	db.exec(sql)
	if _, err := probeOf(t, r); err != nil {
		t.Fatalf("after running the suggested SQL: %v", err)
	}
}

func TestMovedTablesKeepTheProofOfCommits(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	db := sharedDatabase(t)
	p, b := db.participant(), branchOf(named("add", "tea"))
	waitUsable(t, p)
	mustPrepare(t, p, b)
	mustCommit(t, p, b)
	db.exec("CREATE SCHEMA decree")
	for _, table := range []string{"decree_branch", "decree_fence", "decree_schema"} {
		db.exec("ALTER TABLE " + table + " SET SCHEMA decree")
	}
	mustCommit(t, mustOpen(t, db.registered(map[string]any{"schema": "decree"})), b)
}
