package mysql

// These tests check that an acknowledged commit or abort has really happened, whichever session
// held the branch and however that session ended, and that nothing else was ended with it (R7 to
// R10).

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/url"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/participanttest"
	"github.com/decree-tx/decree/participants/participanttest/databases"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/participants/participanttest/tier"
	"github.com/decree-tx/decree/participants/sqldriver"
)

// One driver instance prepares a thousand branches, and another ends them under load while their
// sessions stay open, disconnect or are killed. MariaDB is known to acknowledge some such commits
// without performing them (R7, R9).
func TestBranchesOfAnotherNodeEndAsAcknowledged(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	const callers = 25
	const each = 40
	b := sharedDatabase(t)
	r := b.registered(t, b.server.DSN(b.database), "")
	owner, ender := openAs(t, r), openAs(t, r)
	// MySQL 8.0.33 can send a killed session's last reply to a new connection that reuses its socket's
	// descriptor. The test's own connections are therefore all open before the first KILL.
	b.db.SetMaxIdleConns(callers)
	readers := make([]*sql.Conn, callers)
	for i := range readers {
		var err error
		readers[i], err = b.db.Conn(t.Context())
		must(t, err)
	}
	for _, c := range readers {
		must(t, c.Close()) // returns it to the pool
	}
	var committed atomic.Int64
	var all sync.WaitGroup
	for i := range callers {
		all.Go(func() {
			for j := range each {
				branch := branchOf(add(fmt.Sprintf("n%d-%d", i, j)))
				var v participants.Vote
				err := persist(t, "prepare", func() (err error) { // MySQL's session may be killed for an earlier branch
					v, err = owner.Prepare(callContext(t), branch)
					return err
				})
				if err != nil || v.Kind != txn.VoteCommit {
					t.Errorf("prepare: %s %q, %v", v.Kind, v.Reason, err)
					return
				}
				disturb(&all, owner, ender, branch, rand.IntN(3))
				end, want := ender.Commit, 1
				if j%4 == 3 {
					end, want = ender.Abort, 0
				}
				if err := end(callContext(t), branch); err != nil {
					t.Errorf("end: %v", err)
					return
				}
				committed.Add(int64(want))
				if n := b.count(t, fmt.Sprintf("n%d-%d", i, j)); n != want {
					t.Errorf("the counter is %d right after the end was answered, want %d", n, want)
				}
			}
		})
	}
	all.Wait()
	audit(t, b, int(committed.Load()))
}

// disturb leaves the session that prepared a branch alone (0), closes it (1) or kills it (2).
func disturb(closing *sync.WaitGroup, owner, other *participant, b participants.Branch, how int) {
	switch how {
	case 1:
		hangUp(closing, owner, b)
	case 2:
		name, _ := sqldriver.NameOf(b)
		seen, _ := other.readState(context.Background(), name)
		connection, _, _ := strings.Cut(seen.owner, " ")
		other.withSession(context.Background(), func(s *session) error {
			_, err := s.exec(context.Background(), "KILL "+connection)
			return err
		})
	}
}

// hangUp closes the connection that prepared a branch, in the background. On MySQL that connection
// is back in the pool, where it is most likely the last one returned.
func hangUp(closing *sync.WaitGroup, owner *participant, b participants.Branch) {
	closing.Go(func() {
		name, _ := sqldriver.NameOf(b)
		e, err := owner.branches.lock(context.Background(), name.GID())
		if err != nil {
			return
		}
		defer owner.branches.unlock(name.GID(), e)
		switch {
		case e.held == nil:
		case e.held.session != nil:
			e.held.session.close()
		default:
			if s := owner.branchPool.pop(); s != nil {
				s.close()
			}
		}
	})
}

// audit compares the counters with the marker rows, and checks that no branch is still open.
func audit(t *testing.T, b *testDatabase, committed int) {
	t.Helper()
	if n := b.number(t, "SELECT COALESCE(SUM(n), 0) FROM counter"); n != committed {
		t.Errorf("the counters' sum is %d, want %d", n, committed)
	}
	if n := b.number(t, "SELECT COUNT(*) FROM decree_branch WHERE state = 'prepared'"); n != committed {
		t.Errorf("%d rows say committed, want %d", n, committed)
	}
	// A dirty read would also show the writes of a branch that the server has lost.
	dirty, err := b.db.BeginTx(callContext(t), &sql.TxOptions{Isolation: sql.LevelReadUncommitted})
	if err != nil {
		t.Fatal(err)
	}
	defer dirty.Rollback()
	n := 0
	if err := dirty.QueryRow("SELECT COALESCE(SUM(n), 0) FROM counter").Scan(&n); err != nil || n != committed {
		t.Errorf("the counters' sum is %d including uncommitted changes, want %d (%v)", n, committed, err)
	}
	if all := b.prepared(t); strings.Contains(all, "decree_"+cluster) {
		t.Errorf("prepared at the end:\n%s", all)
	}
}

// A restarted server reuses connection IDs. The driver must neither kill their new users nor wait
// for them.
func TestReusedConnectionIDsAreNotKilledAfterARestart(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	server := databases.ForTest(t, databases.MySQLOrMariaDB(), databases.Options{})
	b := newTestDatabase(t, server)
	p := b.open(t, "")
	branch := branchOf(add("x"))
	mustPrepare(t, p, branch)
	name, _ := sqldriver.NameOf(branch)
	seen, err := p.readState(callContext(t), name)
	if err != nil {
		t.Fatal(err)
	}
	// The driver detects a restart by the server's start time, which is in whole seconds.
	poll.Until(t, "the server to run for a second", func() bool {
		return b.number(t, "SELECT UNIX_TIMESTAMP() - ?", strings.Fields(seen.owner)[1]) > 0
	})
	if err := errors.Join(server.Kill(), server.Restart(callContext(t))); err != nil {
		t.Fatal(err)
	}
	// Other clients take every connection ID up to the owner's, and each opens a transaction.
	for {
		conn, err := b.db.Conn(callContext(t))
		if err != nil {
			continue // the pool has old connections
		}
		t.Cleanup(func() { conn.Close() })
		var id uint64
		if err := conn.QueryRowContext(callContext(t), "SELECT CONNECTION_ID()").Scan(&id); err != nil {
			t.Fatal(err)
		}
		if _, err := conn.ExecContext(callContext(t), "BEGIN"); err != nil {
			t.Fatal(err)
		}
		if _, err := conn.ExecContext(callContext(t), "INSERT INTO account VALUES (?, 1)", fmt.Sprint(id)); err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() {
			if err := conn.PingContext(context.Background()); err != nil {
				t.Errorf("connection %d, an innocent's: %v", id, err)
			}
		})
		if fmt.Sprint(id) >= strings.Fields(seen.owner)[0] && len(fmt.Sprint(id)) >= len(strings.Fields(seen.owner)[0]) {
			break
		}
	}
	mustCommit(t, p, branch)
	if n := b.count(t, "x"); n != 1 {
		t.Errorf("the counter is %d, want 1", n)
	}
}

// MariaDB can lose a prepared branch from its list until it restarts (see DESIGN.md). The driver
// reports that without calling it damage, and commits the branch once it is listed again.
//
// The fault itself is a race in the server, so the test builds the state that it leaves: an
// uncommitted marker row whose owner is gone, in a transaction that XA RECOVER does not list.
func TestLostBranchCommitsAfterARestart(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	if databases.MySQLOrMariaDB() == databases.MySQL {
		t.Skip("MySQL loses no branch whose prepare was answered")
	}
	server := databases.ForTest(t, databases.MariaDB, databases.Options{})
	b := newTestDatabase(t, server)
	r := b.registered(t, server.DSN(b.database), "")
	p := openAs(t, r)
	lost := branchOf(add("lost"))
	name, _ := sqldriver.NameOf(lost)
	holder, err := b.db.Conn(callContext(t))
	if err != nil {
		t.Fatal(err)
	}
	defer holder.Close() // the server was killed under it
	exec := func(statement string, args ...any) {
		t.Helper()
		if _, err := holder.ExecContext(callContext(t), statement, args...); err != nil {
			t.Fatalf("%s: %v", statement, err)
		}
	}
	exec("XA START " + xidOf(lost))
	exec("INSERT INTO decree_branch (gid, state, digest, owner) VALUES (?, 'prepared', ?, ?)", name.GID(), lost.Digest[:], goneOwner(t, p))
	exec("INSERT INTO counter VALUES ('lost', 1)")

	var damage *participants.Heuristic
	if err := p.Commit(callContext(t), lost); !errors.Is(err, errLost) || errors.As(err, &damage) {
		t.Fatalf("commit: %v, want %v", err, errLost)
	}
	exec("XA END " + xidOf(lost))
	exec("XA PREPARE " + xidOf(lost))
	if err := errors.Join(server.Kill(), server.Restart(callContext(t))); err != nil {
		t.Fatal(err)
	}
	if err := persist(t, "commit after the restart", func() error { return p.Commit(callContext(t), lost) }); err != nil {
		t.Fatal(err)
	}
	if n := b.count(t, "lost"); n != 1 {
		t.Errorf("the counter is %d, want 1", n)
	}
}

// goneOwner returns the owner of a branch whose session has ended since.
func goneOwner(t *testing.T, p *participant) string {
	t.Helper()
	branch := branchOf(add("other"))
	mustPrepare(t, p, branch)
	name, _ := sqldriver.NameOf(branch)
	seen, err := p.readState(callContext(t), name)
	if err != nil {
		t.Fatal(err)
	}
	var closing sync.WaitGroup
	hangUp(&closing, p, branch)
	closing.Wait()
	if err := persist(t, "abort", func() error { return p.Abort(callContext(t), branch) }); err != nil {
		t.Fatal(err)
	}
	return seen.owner
}

// The connection breaks before or after the server receives a query. An interrupted prepare can be
// aborted, and an interrupted commit can be retried.
func TestBranchEndsAfterALostConnection(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	server := borrowServer(t)
	b := newTestDatabase(t, server)
	for i := range 10 {
		wire := participanttest.NewProxy(t, "unix", socketOf(t, server))
		p := b.openAt(t, "root@unix("+wire.Addr()+")/"+url.PathEscape(b.database), "")
		branch := branchOf(add("x"))
		wire.CutAt([]string{"XA START", "XA END", "XA COMMIT"}[i%3], i%2 == 0)
		v, err := p.Prepare(callContext(t), branch)
		if i%3 == 2 {
			if err != nil || v.Kind != txn.VoteCommit {
				t.Fatalf("prepare: %s %q, %v", v.Kind, v.Reason, err)
			}
			if err := persist(t, "commit", func() error { return p.Commit(callContext(t), branch) }); err != nil {
				t.Fatal(err)
			}
			continue
		}
		if err == nil && v.Kind != txn.VoteAbort {
			t.Fatalf("prepare: %s, though the connection broke", v.Kind)
		}
		mustAbort(t, p, branch)
		mustRefuse(t, p, branch)
	}
	audit(t, b, 3)
}

// The named lock identifies the session that holds a branch. If a request could release it, another
// node could not end the branch while that session is alive (R10).
func TestRequestCannotReleaseTheOwnerLock(t *testing.T) {
	t.Parallel()
	b := sharedDatabase(t)
	r := b.registered(t, b.server.DSN(b.database), rawSQL)
	owner, ender := openAs(t, r), openAs(t, r)
	branch := branchOf(raw("INSERT INTO counter SELECT 'x', `RELEASE_ALL_LOCKS`()"))
	if v, err := owner.Prepare(callContext(t), branch); err != nil || v.Kind != txn.VoteAbort {
		t.Errorf("prepare: %s, %v; want a no vote", v.Kind, err)
	}
	if err := ender.Abort(callContext(t), branch); err != nil {
		t.Errorf("abort: %v", err)
	}
}
