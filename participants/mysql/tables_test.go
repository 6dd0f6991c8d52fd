package mysql

import (
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/participanttest"
	"github.com/decree-tx/decree/participants/participanttest/databases"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

func TestCommitRepeatedAfterTheTablesWereRestoredIsAHazard(t *testing.T) {
	t.Parallel()
	db := sharedDatabase(t)
	r := db.registered(t, db.server.DSN(db.database), "")
	p := openAs(t, r)
	b := branchOf(add("tea"))
	mustPrepare(t, p, b)
	mustCommit(t, p, b)

	db.exec(t, "DROP TABLE decree_branch, decree_fence")
	for _, err := range []error{fitnessError(t, p), p.Commit(callContext(t), b)} {
		if err == nil || !strings.Contains(err.Error(), "missing (decree_branch, decree_fence)") {
			t.Fatalf("got %v, want the names of the missing tables", err)
		}
	}
	if _, err := (Driver{}).Probe(callContext(t), r, logger()); err != nil {
		t.Fatal(err)
	}
	later := b
	later.TxID = participanttest.NewTxID(txn.Time(time.Now().Add(time.Second).UnixNano()))
	for want, b := range map[txn.Receipt]participants.Branch{txn.HeuristicHazard: b, txn.HeuristicAbort: later} {
		var damage *participants.Heuristic
		if err := p.Commit(callContext(t), b); !errors.As(err, &damage) || damage.Receipt != want {
			t.Errorf("commit: %v, want %s", err, want)
		}
	}
	if epoch := db.number(t, "SELECT epoch FROM decree_fence"); epoch != 1 {
		t.Errorf("the restored fence has epoch %d, want 1", epoch)
	}
}

func TestParticipantsShareASchemaThatRegistrationCreates(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	server := borrowServer(t)
	db, otherDB := newTestDatabase(t, server), newTestDatabase(t, server)
	schema := db.database + "_decree"
	setting := `, "schema": "` + schema + `"`
	r := db.registered(t, server.DSN(db.database), setting)
	p, other := openAs(t, r), otherDB.open(t, setting)

	branches := []participants.Branch{branchOf(add("coffee"))}
	mustPrepare(t, p, branches[0])
	if db.isMySQL() {
		b, sql := applicationBranch(t, r)
		otherDB.application(t).fail("does not point at the database", sql.Begin...)
		db.application(t).run(append(sql.Begin, sql.Prepare...)...)
		branches = append(branches, b)
	}
	owned := map[*participant]int{p: len(branches), other: 0}
	for p, want := range owned {
		if found, err := p.Recover(callContext(t), branches[0].Cluster); err != nil || len(found) != want {
			t.Errorf("recover: %d branches, %v; want %d", len(found), err, want)
		}
	}
	horizon := txn.Time(time.Now().Add(time.Hour).UnixNano())
	for _, b := range branches {
		b.Horizon = horizon
		mustCommit(t, p, b)
	}
	for _, p := range []*participant{other, p} {
		rows := "SELECT COUNT(*) FROM " + quoteName(p.cfg.Schema) + ".decree_branch"
		before := db.number(t, rows)
		_, err := p.forget(callContext(t), branches[0].Cluster, "decree_", horizon, 10)
		if n := before - db.number(t, rows); err != nil || n != owned[p] {
			t.Errorf("forget: %d rows, %v; want %d", n, err, owned[p])
		}
	}

	db.exec(t, "DROP DATABASE "+schema)
	if err := fitnessError(t, p); err == nil || !strings.Contains(err.Error(), "marker tables are missing") {
		t.Errorf("got %v, want the names of the missing tables", err)
	}
}

func TestMovedTablesKeepTheIdentityAndTheProofOfCommits(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	db := sharedDatabase(t)
	r, b := db.registered(t, db.server.DSN(db.database), ""), branchOf(add("tea"))
	p := openAs(t, r)
	mustPrepare(t, p, b)
	mustCommit(t, p, b)
	schema := databases.FreshDatabase(t, db.server)
	for _, table := range []string{"decree_branch", "decree_fence", "decree_resource"} {
		db.exec(t, "RENAME TABLE "+table+" TO "+schema+"."+table)
	}
	moved := db.registered(t, db.server.DSN(db.database), `, "schema": "`+schema+`"`)
	if moved.Identity != r.Identity {
		t.Fatalf("the identity is %s, and was %s", moved.Identity, r.Identity)
	}
	mustCommit(t, openAs(t, moved), b)
}
