package decreesql_test

import (
	"bytes"
	"cmp"
	"context"
	"database/sql"
	"errors"
	"fmt"
	"net"
	"strings"
	"testing"
	"time"

	mysqldriver "github.com/go-sql-driver/mysql"

	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/marker"
	"github.com/decree-tx/decree/participants/participanttest/databases"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/participants/participanttest/proxy"
	"github.com/decree-tx/decree/participants/participanttest/tier"
	"github.com/decree-tx/decree/transport/branch"
	"github.com/decree-tx/decree/transport/branch/branchtest"
	"github.com/decree-tx/decree/transport/branch/decreesql"
)

// These tests are specific to MariaDB and MySQL, where a branch is attached to its session at least
// until it is prepared. decree must be able to finish it regardless of that session, its isolation
// level and its user.

// The marker row identifies the branch's session, so that decree's driver can kill it if it is
// still alive.
func TestMarkerNamesTheSession(t *testing.T) {
	s := branchtest.NewApplication(t, kit)
	b, name := branchtest.Enlisted()
	work, err := s.Pool.Begin(t.Context(), b)
	if err != nil {
		t.Fatal(err)
	}
	defer work.Rollback(context.Background())
	var id uint64
	if err := work.Tx().QueryRowContext(t.Context(), "SELECT CONNECTION_ID()").Scan(&id); err != nil {
		t.Fatal(err)
	}
	var written string
	tx, err := newDB(t, s.DSN, nil).BeginTx(t.Context(), &sql.TxOptions{Isolation: sql.LevelReadUncommitted})
	if err != nil {
		t.Fatal(err)
	}
	defer tx.Rollback()
	if err := tx.QueryRowContext(t.Context(), "SELECT owner FROM decree_branch WHERE gid = ?", name.GID()).Scan(&written); err != nil {
		t.Fatal(err)
	}
	owner, ok := marker.ParseMySQLOwner(written)
	if !ok || owner.Connection != id || s.Number("SELECT IS_USED_LOCK(?)", owner.Lock) != int(id) {
		t.Errorf("the row has the owner %q, want session %d", written, id)
	}
}

// A multiplexing proxy would autocommit the application's statements, so the branch must not begin.
func TestMultiplexingProxyIsRefused(t *testing.T) {
	s := branchtest.NewApplication(t, kit)
	config, err := mysqldriver.ParseDSN(s.DSN)
	if err != nil {
		t.Fatal(err)
	}
	config.Addr, config.InterpolateParams = proxy.Multiplexer(t, config.Addr), true
	b, name := branchtest.Enlisted()
	_, err = decreesql.Run(t.Context(), newDB(t, config.FormatDSN(), nil), b, kit.Sell("a"))
	if err == nil || !strings.Contains(err.Error(), "a database proxy is spreading") {
		t.Errorf("%v, want a word about the proxy", err)
	}
	s.Clean(name)
	if n := s.Number("SELECT COUNT(*) FROM item"); n != 0 {
		t.Errorf("%d items, want none", n)
	}
}

func TestWriteToANontransactionalTableVotesNo(t *testing.T) {
	tier.From(t, tier.CI)
	s := branchtest.NewApplication(t, kit)
	type testCase struct {
		before, sql     string // The first runs earlier on the same connection.
		accept, refused bool
	}
	setup := []string{"CREATE TABLE isam (n INT) ENGINE=MyISAM", "CREATE TABLE heap (n INT) ENGINE=MEMORY", "CREATE TABLE inno (n INT PRIMARY KEY)"}
	cases := []testCase{
		{sql: "INSERT INTO isam VALUES (1)", refused: true},
		{sql: "INSERT INTO heap VALUES (1); INSERT IGNORE INTO inno VALUES (1), (1)", refused: true},
		{before: "CREATE TEMPORARY TABLE earlier (n INT)", sql: "INSERT INTO isam VALUES (7)", refused: true},
		{sql: "INSERT INTO isam VALUES (2)", accept: true},
		{sql: "INSERT INTO inno SELECT n + 10 FROM isam"},
		{sql: "INSERT IGNORE INTO inno VALUES (2), (2)"},
	}
	if kit.Engine == databases.MariaDB {
		setup = append(setup, "CREATE TABLE aria ENGINE=Aria SELECT 3 AS n")
		cases = append(cases, testCase{sql: "INSERT INTO inno SELECT n FROM aria"},
			testCase{before: "CREATE TEMPORARY TABLE used (n INT)", sql: "INSERT INTO used VALUES (1)"},
			testCase{before: "CREATE TEMPORARY TABLE dropped (n INT)", sql: "DROP TEMPORARY TABLE dropped"},
			testCase{sql: "CREATE TEMPORARY TABLE scratch ENGINE=MEMORY SELECT 4 AS n; INSERT INTO inno SELECT n FROM scratch"})
	}
	for _, statement := range setup {
		if err := s.Pool.Exec(t.Context(), statement); err != nil {
			t.Fatal(err)
		}
	}
	for _, c := range cases {
		db := newDB(t, s.DSN, nil)
		if _, err := db.ExecContext(t.Context(), cmp.Or(c.before, "DO 0")); err != nil {
			t.Fatal(err)
		}
		b, name := branchtest.Enlisted()
		vote, err := decreesql.Config{AcceptNontransactional: c.accept}.Run(t.Context(), db, b, func(ctx context.Context, tx *sql.Tx) error {
			for statement := range strings.SplitSeq(c.sql, "; ") {
				if _, err := tx.ExecContext(ctx, statement); err != nil {
					return err
				}
			}
			return nil
		})
		if err != nil || c.refused != strings.Contains(vote.Reason(), "wrote to a non-transactional table") || c.refused == (vote == branch.Yes()) {
			t.Fatalf("%+v: %s, %v", c, vote, err)
		}
		if c.refused {
			s.Clean(name)
		} else if err := s.Driver.Commit(t.Context(), branchtest.Asked(name)); err != nil {
			t.Fatal(err)
		}
	}
}

// If XA PREPARE fails, here because of a backup's lock, the branch leaves nothing behind and can
// run again.
func TestFailedPrepareCanBeRetried(t *testing.T) {
	tier.From(t, tier.CI)
	server := databases.ForTest(t, kit.Engine, databases.Options{})
	s := branchtest.NewApplicationAt(t, kit, server)
	db := newDB(t, s.DSN+"?lock_wait_timeout=1", nil)
	b, name := branchtest.Enlisted()
	work, err := decreesql.Begin(t.Context(), db, b)
	if err != nil {
		t.Fatal(err)
	}
	if err := kit.Sell("a")(t.Context(), work.Tx()); err != nil {
		t.Fatal(err)
	}
	backup, err := newDB(t, s.DSN, nil).Conn(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	if _, err := backup.ExecContext(t.Context(), "FLUSH TABLES WITH READ LOCK"); err != nil {
		t.Fatal(err)
	}
	if vote, err := work.Prepare(t.Context()); !errors.Is(err, decreesql.ErrAmbiguous) || !strings.Contains(err.Error(), "1205") {
		t.Errorf("%s, %v; want %v with 1205", vote, err, decreesql.ErrAmbiguous)
	}
	if _, err := backup.ExecContext(t.Context(), "UNLOCK TABLES"); err != nil {
		t.Fatal(err)
	}
	s.Clean(name)
	if vote, err := decreesql.Run(t.Context(), db, b, kit.Sell("a")); err != nil || vote != branch.Yes() {
		t.Errorf("the next attempt: %s, %v; want yes", vote, err)
	}
}

// On MySQL, the session returns to the pool unchanged. Its later work and the branch's commit or
// abort do not affect each other.
func TestSessionIsReusableAfterPrepare(t *testing.T) {
	if kit.Engine != databases.MySQL {
		t.Skip("MariaDB keeps a prepared branch for its session, which is closed")
	}
	s := branchtest.NewApplication(t, kit)
	s.Exec("CREATE TABLE work (n INT PRIMARY KEY)")
	s.Exec("INSERT INTO work VALUES (1)")
	_, open := kit.Account(t, s.DSN, s.Pool, "INSERT, SELECT ON decree_branch", "SELECT ON decree_fence", "INSERT ON item", "SELECT, UPDATE ON work")
	db := open().(pool).DB
	db.SetMaxOpenConns(1)
	session := func() (id int) {
		if err := db.QueryRowContext(t.Context(), "SELECT CONNECTION_ID()").Scan(&id); err != nil {
			t.Fatal(err)
		}
		return id
	}
	for verb, end := range map[string]func(context.Context, participants.Branch) error{"commit": s.Driver.Commit, "abort": s.Driver.Abort} {
		before := session()
		b, name := branchtest.Enlisted()
		if vote, err := decreesql.Run(t.Context(), db, b, kit.Sell(verb)); err != nil || vote != branch.Yes() {
			t.Fatalf("%s, %v; want yes", vote, err)
		}
		if after := session(); after != before {
			t.Fatalf("the pool has the session %d, want %d", after, before)
		}
		if n := s.Number("SELECT COUNT(*) FROM performance_schema.metadata_locks WHERE object_type = 'USER LEVEL LOCK'" +
			" AND object_name LIKE 'decree:%' AND owner_thread_id = (SELECT thread_id FROM performance_schema.threads WHERE processlist_id = " + fmt.Sprint(before) + ")"); n != 0 {
			t.Errorf("the session has %d locks of the branch", n)
		}
		finish, err := s.Pool.Lock(t.Context(), "SELECT n FROM work FOR UPDATE")
		if err != nil {
			t.Fatal(err)
		}
		worked := make(chan error, 1)
		go func() {
			_, err := db.ExecContext(t.Context(), "UPDATE work SET n = n + 1")
			worked <- err
		}()
		poll.Until(t, "the session to be at work", func() bool {
			return s.Number("SELECT COUNT(*) FROM performance_schema.processlist WHERE command = 'Query' AND id = "+fmt.Sprint(before)) == 1
		})
		if err := end(t.Context(), branchtest.Asked(name)); err != nil {
			t.Errorf("%s: %v", verb, err)
		}
		if n := s.Number("SELECT COUNT(*) FROM item WHERE name = ?", verb); (n == 1) != (verb == "commit") {
			t.Errorf("%d items after %s", n, verb)
		}
		if err := errors.Join(finish(), <-worked); err != nil {
			t.Errorf("the session's work: %v", err)
		}
	}
}

// With xa_detach_on_prepare = OFF, MySQL behaves like MariaDB, so the session is closed. If the
// application hangs before that, decree's driver kills the session.
func TestSessionWithAttachedBranchIsClosed(t *testing.T) {
	if kit.Engine != databases.MySQL {
		t.Skip("every session of MariaDB does")
	}
	s := branchtest.NewApplication(t, kit)
	dsn := s.DSN + "?xa_detach_on_prepare=OFF"
	b, name := branchtest.Enlisted()
	if vote, err := decreesql.Run(t.Context(), newDB(t, dsn, nil), b, kit.Sell("a")); err != nil || vote != branch.Yes() {
		t.Fatalf("%s, %v; want yes", vote, err)
	}
	if err := s.Driver.Commit(t.Context(), branchtest.Asked(name)); err != nil {
		t.Fatalf("commit: %v", err)
	}
	b, name = branchtest.Enlisted()
	if _, err := decreesql.Run(t.Context(), newDB(t, dsn, hanging(t)), b, kit.Sell("b")); !errors.Is(err, decreesql.ErrAmbiguous) {
		t.Fatalf("%v, want %v", err, decreesql.ErrAmbiguous)
	}
	s.Prepared(name, true)
	if err := s.Driver.Abort(t.Context(), branchtest.Asked(name)); err != nil {
		t.Fatalf("abort: %v", err)
	}
	s.Prepared(name, false)
	if n := s.Number("SELECT COUNT(*) FROM item FOR UPDATE"); n != 1 { // and no lock is left
		t.Errorf("%d items, want 1", n)
	}
}

// hanging simulates a process that hangs after XA PREPARE and keeps its connections open.
func hanging(t *testing.T) branchtest.Dial {
	return func(ctx context.Context, network, address string) (net.Conn, error) {
		conn, err := new(net.Dialer).DialContext(ctx, network, address)
		if err == nil {
			t.Cleanup(func() { conn.Close() })
		}
		return &hangingConn{Conn: conn}, err
	}
}

type hangingConn struct {
	net.Conn
	hangs bool
}

func (c *hangingConn) Write(b []byte) (n int, err error) {
	if c.hangs {
		return 0, errors.New("the process hangs")
	}
	n, err = c.Conn.Write(b)
	if bytes.Contains(b, []byte(kit.Prepare)) {
		c.hangs = true
		_, err = c.Read(make([]byte, 1))
		err = errors.Join(errors.New("the process hangs"), err)
	}
	return n, err
}

func (c *hangingConn) Close() error { return nil }

// A pool of one connection is enough, because a prepared branch releases its connection.
func TestRunWorksWithPoolOfOne(t *testing.T) {
	s := branchtest.NewApplication(t, kit)
	one := newDB(t, s.DSN, nil)
	one.SetMaxOpenConns(1)
	for _, payer := range []string{"a", "b"} {
		b, name := branchtest.Enlisted()
		vote, err := decreesql.Run(t.Context(), one, b, kit.Sell(payer))
		if err != nil || vote != branch.Yes() {
			t.Fatalf("%s, %v; want yes", vote, err)
		}
		s.Prepared(name, true)
	}
}

// At every isolation level, a new leader can raise the fence and finish the branch (R10). A branch
// that locked the fence would deadlock with that leader.
func TestNextLeaderCommitsAtEveryIsolationLevel(t *testing.T) {
	tier.From(t, tier.CI)
	s := branchtest.NewApplication(t, kit)
	epoch := uint64(1)
	_, first := branchtest.Enlisted()
	if err := s.Driver.Abort(t.Context(), branchtest.Asked(first)); err != nil { // This creates the fence row.
		t.Fatal(err)
	}
	variable := "tx_isolation"
	if kit.Engine == databases.MySQL {
		variable = "transaction_isolation"
	}
	for _, session := range []string{"'READ-UNCOMMITTED'", "'REPEATABLE-READ'", "'SERIALIZABLE'", "'SERIALIZABLE'&autocommit=0"} {
		db := newDB(t, s.DSN+"?"+variable+"="+strings.ReplaceAll(session, "'", "%27"), nil)
		b, name := branchtest.Enlisted()
		if vote, err := decreesql.Run(t.Context(), db, b, kit.Sell(name.GID())); err != nil || vote != branch.Yes() {
			t.Fatalf("%s: %s, %v; want yes", session, vote, err)
		}
		epoch++
		next := branchtest.Asked(name)
		next.Epoch = epoch
		ctx, cancel := context.WithTimeout(t.Context(), poll.Timeout)
		defer cancel()
		if err := s.Driver.Commit(ctx, next); err != nil {
			t.Fatalf("%s: the next leader's commit: %v", session, err)
		}
		if n := s.Number("SELECT COUNT(*) FROM item WHERE name = ?", name.GID()); n != 1 {
			t.Errorf("%s: %d items, want 1", session, n)
		}
	}
}

// If decree has its own user, it needs the documented privilege to kill the application's sessions.
// Without it, the abort of a hung branch fails with an error that names the privilege (R10).
func TestDecreeEndsSessionsOfAnotherUser(t *testing.T) {
	tier.From(t, tier.CI)
	s := branchtest.NewApplication(t, kit)
	user := newUser()
	s.Exec("CREATE USER " + user + "@localhost")
	s.Exec("GRANT SELECT, INSERT, UPDATE, DELETE ON * TO " + user + "@localhost")
	rights, killRight := "PROCESS", "CONNECTION ADMIN"
	if kit.Engine == databases.MySQL {
		rights, killRight = "PROCESS, XA_RECOVER_ADMIN", "CONNECTION_ADMIN"
	}
	s.Exec("GRANT " + rights + " ON *.* TO " + user + "@localhost")
	decree := branchtest.Register(t, kit, as(t, s.DSN, user))
	_, application := kit.Account(t, s.DSN, s.Pool, "INSERT, SELECT ON decree_branch", "SELECT ON decree_fence")
	b, name := branchtest.Enlisted()
	hangs, err := application().Begin(t.Context(), b)
	if err != nil {
		t.Fatal(err)
	}
	defer hangs.Rollback(context.Background())
	if err := decree.Abort(t.Context(), branchtest.Asked(name)); err == nil || !strings.Contains(err.Error(), "GRANT "+killRight) {
		t.Fatalf("abort without the right: %v, want a word about it", err)
	}
	s.Exec("GRANT " + killRight + " ON *.* TO " + user + "@localhost")
	again := branchtest.Register(t, kit, as(t, s.DSN, user)) // The grant applies only to new sessions.
	if err := again.Abort(t.Context(), branchtest.Asked(name)); err != nil {
		t.Errorf("abort: %v", err)
	}
}

func TestLockTimeoutCoversMetadataLocks(t *testing.T) {
	tier.From(t, tier.CI)
	s := branchtest.NewApplication(t, kit)
	db, migration := newDB(t, s.DSN+"?lock_wait_timeout=777", nil), newDB(t, s.DSN, nil)
	db.SetMaxOpenConns(1)
	defer migration.Close()
	if _, err := migration.ExecContext(t.Context(), "LOCK TABLES item WRITE"); err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), poll.Timeout)
	defer cancel()
	b, _ := branchtest.Enlisted()
	vote, err := decreesql.Config{LockTimeout: time.Second}.Run(ctx, db, b, kit.Sell("a"))
	if err != nil || !strings.Contains(vote.String(), "lock timeout") {
		t.Errorf("%s, %v; want a lock timeout", vote, err)
	}
	var after int
	if err := db.QueryRowContext(ctx, "SELECT @@lock_wait_timeout").Scan(&after); err != nil || after != 777 {
		t.Errorf("the session's lock_wait_timeout is %d, %v; want 777", after, err)
	}
}

func TestSnapshotStartsAtTheApplicationsFirstQuery(t *testing.T) {
	s := branchtest.NewApplication(t, kit)
	other := newDB(t, s.DSN, nil)
	if _, err := other.Exec("CREATE TABLE late (n INT)"); err != nil {
		t.Fatal(err)
	}
	b, _ := branchtest.Enlisted()
	work, err := s.Pool.Begin(t.Context(), b)
	if err != nil {
		t.Fatal(err)
	}
	defer work.Rollback(context.Background())
	if _, err := other.Exec("INSERT INTO late VALUES (1)"); err != nil {
		t.Fatal(err)
	}
	var n int
	if err := work.Tx().QueryRowContext(t.Context(), "SELECT COUNT(*) FROM late").Scan(&n); err != nil || n != 1 {
		t.Errorf("the branch sees %d rows, want 1: %v", n, err)
	}
}
