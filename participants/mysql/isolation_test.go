package mysql

import (
	"fmt"
	"strings"
	"testing"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/participanttest/databases"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

func TestBranchesRunAtTheServersIsolationLevel(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	b := newTestDatabase(t, databases.ForTest(t, databases.MySQLOrMariaDB(), databases.Options{}))
	variable := map[bool]string{true: "transaction_isolation", false: "tx_isolation"}[b.isMySQL()]
	repeatableRead := map[bool]string{true: "REPEATABLE-READ", false: "SERIALIZABLE"}[b.isMySQL()] // see keepLocks
	for _, tt := range []struct{ server, dsn, setting, want string }{
		{"REPEATABLE-READ", "", "", repeatableRead},
		{"SERIALIZABLE", "", "", "SERIALIZABLE"},
		{"READ-UNCOMMITTED", "", "", "READ-COMMITTED"},
		{"REPEATABLE-READ", "READ-COMMITTED", "", "READ-COMMITTED"},
		{"REPEATABLE-READ", "", "read committed", "READ-COMMITTED"},
		{"READ-COMMITTED", "READ-COMMITTED", "serializable", "SERIALIZABLE"},
	} {
		b.exec(t, "SET GLOBAL "+variable+" = '"+tt.server+"'")
		dsn := b.server.DSN(b.database)
		if tt.dsn != "" {
			dsn += "?" + variable + "='" + tt.dsn + "'"
		}
		p := b.openAt(t, dsn, rawSQL+fmt.Sprintf(`, "max_connections": 1, "isolation": %q`, tt.setting))
		for range 2 { // The second branch follows a reset.
			branch := branchOf(fmt.Sprintf(`{"statements": [%s, %s]}`, add("tea"), query("SELECT @@"+variable+" AS v FROM taken")))
			vote, err := p.Prepare(callContext(t), branch)
			if err != nil || !strings.Contains(vote.Result, `"`+tt.want+`"`) {
				t.Fatalf("%+v: got %+v, %v", tt, vote, err)
			}
			mustCommit(t, p, branch)
		}
	}
	if err := (Config{Isolation: "READ UNCOMMITTED"}).Validate(); !strings.Contains(fmt.Sprint(err), `"isolation": invalid value`) {
		t.Errorf("an invalid level gives %v", err)
	}
}

// Every wait in this test would last until its call times out.
func TestPreparedBranchLocksNoOtherRowOfTheMarkerTables(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	for _, level := range []string{"repeatable read", "serializable"} {
		b := sharedDatabase(t)
		setting := fmt.Sprintf(`, "isolation": %q`, level)
		old, next := b.open(t, setting), b.open(t, setting)
		before, held, after := branchOf(add("a")), branchOf(addWithResult("b")), branchOf(add("c"))
		mustPrepare(t, old, held)
		mustPrepare(t, old, before)
		mustAbort(t, old, branchOf(""))
		otherCluster := branchOf(add("d"))
		otherCluster.Cluster = cluster + "2"
		mustPrepare(t, old, otherCluster)
		mustCommit(t, old, otherCluster)

		after.Epoch, held.Epoch, before.Epoch = 2, 2, 2
		mustPrepare(t, next, after)
		if _, err := old.Prepare(callContext(t), branchOf(add("e"))); !strings.Contains(fmt.Sprint(err), "epoch") {
			t.Errorf("%s: a prepare of the former leader returned %v", level, err)
		}
		mustCommit(t, next, held)
		mustCommit(t, next, before)
		mustCommit(t, next, after)
	}
}

// prepareAfterWait prepares second while first holds its lock, commits first, and returns the vote of second.
func prepareAfterWait(t *testing.T, p *participant, first, second string) (vote participants.Vote) {
	holder, waiter, done := branchOf(first), branchOf(second), make(chan error, 1)
	mustPrepare(t, p, holder)
	go func() {
		var err error
		vote, err = p.Prepare(callContext(t), waiter)
		done <- err
	}()
	poll.Until(t, "the second branch to wait", func() bool {
		waits, _ := p.LockWaits(callContext(t))
		return len(waits) > 0
	})
	mustCommit(t, p, holder)
	must(t, <-done)
	mustAbort(t, p, waiter)
	return vote
}

func TestSnapshotStartsAtTheBranchsFirstQuery(t *testing.T) {
	t.Parallel()
	const locked = `{"statements": [{"sql": "SELECT 1 FROM taken WHERE name = 'seat' FOR UPDATE"}, %s]}`
	vote := prepareAfterWait(t, sharedDatabase(t).open(t, rawSQL), fmt.Sprintf(locked, add("tea")), fmt.Sprintf(locked, countRows))
	if vote.Result != `{"r":[{"n":1}]}` {
		t.Errorf("got %+v; want the row that was committed during the wait", vote)
	}
}

// MariaDB 11.6.2 and later have this setting by default.
func TestUpdateWaitsForItsRowUnderSnapshotIsolation(t *testing.T) {
	t.Parallel()
	b := sharedDatabase(t)
	if b.isMySQL() {
		return
	}
	b.exec(t, "INSERT INTO counter VALUES ('tea', 0)")
	p, update := b.openAt(t, b.server.DSN(b.database)+"?innodb_snapshot_isolation=1", rawSQL), raw("UPDATE counter SET n = n + 1")
	if vote := prepareAfterWait(t, p, update, update); vote.Kind != txn.VoteCommit {
		t.Errorf("got %+v, want a yes vote", vote)
	}
}

func TestPreparedBranchKeepsItsSharedLocks(t *testing.T) {
	t.Parallel()
	b := sharedDatabase(t)
	p := b.open(t, rawSQL)
	for _, payload := range []string{
		raw("INSERT INTO counter SELECT name, 1 FROM taken"),
		fmt.Sprintf(`{"statements": [%s, %s]}`, raw("SELECT 1 FROM taken LOCK IN SHARE MODE"), countRows),
		fmt.Sprintf(`{"statements": [%s, %s]}`, raw("INSERT IGNORE INTO taken VALUES ('seat')"), countRows),
	} {
		branch := branchOf(payload)
		mustPrepare(t, p, branch)
		if _, err := b.db.ExecContext(callContext(t), "SELECT 1 FROM taken FOR UPDATE NOWAIT"); err == nil {
			t.Errorf("%s: another client can lock the row that the branch has read", payload)
		}
		mustAbort(t, p, branch)
	}
}
