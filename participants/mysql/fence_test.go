package mysql

// These tests check that only marker rows older than the horizon are deleted (R7, R10, R11), and
// that idle sessions are closed.

import (
	"testing"
	"time"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

func TestRowsBeforeTheHorizonAreDeleted(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	b := sharedDatabase(t)
	p := b.open(t, "")
	finished, waiting, young, stranger := branchOf(add("a")), branchOf(add("b")), branchOf(add("c")), branchOf(add("d"))
	gone := branchOf(add("e"))
	stranger.Cluster = cluster + "2" // its name begins like ours
	young.TxID[0]++                  // centuries later
	mustPrepare(t, p, finished)
	mustCommit(t, p, finished)
	mustAbort(t, p, gone)
	mustPrepare(t, p, waiting)
	mustPrepare(t, p, young)
	mustCommit(t, p, young)
	mustPrepare(t, p, stranger)
	mustCommit(t, p, stranger)
	// More rows than one statement deletes.
	b.exec(t, "INSERT INTO decree_branch (gid, state) SELECT CONCAT('decree_c1_00000000-0000-7000-8000-', LPAD(seq, 12, '0'), '_1'), 'aborted' FROM (WITH RECURSIVE s (seq) AS (SELECT 1 UNION ALL SELECT seq + 1 FROM s WHERE seq < 900) SELECT seq FROM s) numbers")

	horizon := finished.TxID.Time().Add(time.Minute)
	b.exec(t, p.sql.RaiseFence, cluster, 1, int64(horizon))
	p.fences.DeleteExpired(callContext(t), map[string]txn.Time{cluster: horizon}, p.forget)
	if n := b.number(t, "SELECT COUNT(*) FROM decree_branch"); n != 2 {
		t.Errorf("%d rows are left, want that of the young branch and that of the other cluster", n)
	}
	mustCommit(t, p, waiting)
	mustCommit(t, p, young)
	if n := b.number(t, "SELECT SUM(n) FROM counter"); n != 4 {
		t.Errorf("%d effects, want 4", n)
	}
}

func TestIdleSessionsAreClosed(t *testing.T) {
	t.Parallel()
	b := sharedDatabase(t)
	p := b.open(t, "")
	poll.Until(t, "the driver to have given its session back", func() bool {
		inUse, _ := p.branchPool.gate.Load()
		return inUse == 0 && p.pool.hasSpare()
	})
	branch := branchOf(add("a"))
	mustPrepare(t, p, branch)
	p.branchPool.trim(time.Now().Add(2 * idleFor)) // a session that holds a branch is not idle
	mustCommit(t, p, branch)
	// On MySQL the first branch's session was idle and has been closed, so run another branch.
	branch = branchOf(add("a"))
	mustPrepare(t, p, branch)
	mustCommit(t, p, branch)
	if n := len(p.branchPool.idle); n != 1 {
		t.Fatalf("%d idle sessions, want 1", n)
	}
	p.branchPool.trim(time.Now())
	if n := len(p.branchPool.idle); n != 1 {
		t.Errorf("%d idle sessions after a moment, want 1", n)
	}
	p.branchPool.trim(time.Now().Add(2 * idleFor))
	if n := len(p.branchPool.idle); n != 0 {
		t.Errorf("%d idle sessions after a long time, want none", n)
	}
}
