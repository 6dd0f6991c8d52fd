package mysql

import (
	"strings"
	"testing"

	"github.com/decree-tx/decree/participants/mysql/mysqlerr"
	"github.com/decree-tx/decree/participants/participanttest/databases"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/participants/participanttest/tier"
	"github.com/decree-tx/decree/participants/sqldriver"
)

// The steps share a server of their own, because a backup locks all of its databases.
func TestLockTimeoutCoversMetadataLocks(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	b := newTestDatabase(t, databases.ForTest(t, databases.MySQLOrMariaDB(), databases.Options{}))
	p, admin := b.open(t, shortLocks), b.application(t)
	branch := branchOf(add("a"))
	name, err := sqldriver.NameOf(branch)
	must(t, err)

	admin.run("LOCK TABLES counter WRITE")
	if vote, err := p.Prepare(callContext(t), branchOf(add("b"))); err != nil || !vote.Retry || !strings.Contains(vote.Reason, "lock timeout") {
		t.Errorf("a prepare behind a metadata lock returned %+v, %v", vote, err)
	}

	// A dirty read that timed out must not make the next read take a prepared branch for a committed one.
	admin.run("LOCK TABLES decree_branch WRITE")
	must(t, p.withSession(callContext(t), func(s *session) error {
		if _, err := p.readRow(callContext(t), s, "SET TRANSACTION ISOLATION LEVEL READ UNCOMMITTED;\n", name); mysqlerr.Number(err) != mysqlerr.LockWaitTimeout {
			t.Errorf("a read behind a metadata lock returned %v", err)
		}
		admin.run("UNLOCK TABLES")
		mustPrepare(t, p, branch)
		if seen, err := p.readRow(callContext(t), s, "", name); err == nil && seen.known {
			t.Error("the session's next read saw an uncommitted row")
		}
		return nil
	}))

	// A commit that times out leaves the branch prepared.
	admin.run("FLUSH TABLES WITH READ LOCK")
	if err := p.Commit(callContext(t), branch); mysqlerr.Number(err) != mysqlerr.LockWaitTimeout {
		t.Errorf("a commit during a backup returned %v", err)
	}
	admin.run("UNLOCK TABLES")
	mustCommit(t, p, branch)
	if n := b.count(t, "a"); n != 1 {
		t.Errorf("the counter is %d after the backup, want 1", n)
	}
	if !b.isMySQL() {
		return
	}

	// An application's rollback outlasts the lock timeout.
	app := b.application(t)
	_, statements := applicationBranch(t, b.registered(t, b.server.DSN(b.database), shortLocks))
	app.run(statements.Begin...)
	admin.run("FLUSH TABLES WITH READ LOCK")
	app.fail("1205", insertTea)
	done := make(chan struct{})
	go func() {
		defer close(done)
		for _, statement := range statements.Rollback {
			_ = app.try(statement)
		}
	}()
	poll.Until(t, "the rollback to keep waiting", func() bool {
		return b.number(t, "SELECT COUNT(*) FROM "+sessionList+" WHERE info LIKE 'XA ROLLBACK%' AND time > 2") == 1
	})
	admin.run("UNLOCK TABLES")
	<-done
	app.run("COMMIT", insertTea)
}
