package mysql

import (
	"context"
	"database/sql"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/marker"
	"github.com/decree-tx/decree/participants/participanttest"
	"github.com/decree-tx/decree/participants/participanttest/databases"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/participants/sqldriver"
)

func TestMain(m *testing.M) {
	// The tests mostly wait for their servers, so the number of cores is a poor default for -parallel.
	// Each running test needs a server to itself.
	if err := flag.Set("test.parallel", "4"); err != nil {
		panic(err)
	}
	code := databases.Run(m)
	for _, server := range spareServers.idle {
		if err := server.Close(); err != nil {
			fmt.Fprintln(os.Stderr, "close a server:", err)
			code = 1
		}
	}
	os.Exit(code)
}

// spareServers holds the servers that borrowServer has started and no test is using.
var spareServers struct {
	mu   sync.Mutex
	idle []*databases.Server // guarded by mu
}

// borrowServer returns a server that no other test uses until this one ends. Parallel tests cannot
// share one, because XA RECOVER, the status counters and the cache behind INNODB_TRX are server-wide.
// A test that restarts its server or changes a global setting must use databases.ForTest instead.
func borrowServer(t testing.TB) *databases.Server {
	t.Helper()
	var server *databases.Server
	spareServers.mu.Lock()
	if n := len(spareServers.idle); n > 0 {
		server, spareServers.idle = spareServers.idle[n-1], spareServers.idle[:n-1]
	}
	spareServers.mu.Unlock()
	if server == nil {
		databases.Require(t, databases.MySQLOrMariaDB())
		var err error
		options := databases.Options{Settings: map[string]string{"innodb_autoinc_lock_mode": "2"}} // MySQL's default
		if server, err = databases.Start(t.Context(), databases.MySQLOrMariaDB(), options); err != nil {
			t.Fatal(err)
		}
	}
	t.Cleanup(func() {
		// The next test must not see branches that this one left prepared.
		if prepared, err := server.Query(context.Background(), "", "XA RECOVER"); err != nil || prepared != "" || t.Failed() {
			if err := server.Close(); err != nil {
				t.Error(err)
			}
			return
		}
		spareServers.mu.Lock()
		defer spareServers.mu.Unlock()
		spareServers.idle = append(spareServers.idle, server)
	})
	return server
}

// sharedDatabase creates a test database on a borrowed server.
func sharedDatabase(t testing.TB) *testDatabase {
	t.Helper()
	return newTestDatabase(t, borrowServer(t))
}

// testDatabase is a database on a real server.
type testDatabase struct {
	server   *databases.Server
	database string
	db       *sql.DB // a client other than the driver
}

// newTestDatabase creates a database with counters, accounts, and a row for provoking duplicate
// keys.
func newTestDatabase(t testing.TB, server *databases.Server) *testDatabase {
	t.Helper()
	b := &testDatabase{server: server, database: databases.FreshDatabase(t, server)}
	var err error
	if b.db, err = sql.Open("mysql", server.DSN(b.database)); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { b.db.Close() })
	b.exec(t, "CREATE TABLE counter (name VARCHAR(64) PRIMARY KEY, n INT NOT NULL) ENGINE=InnoDB")
	b.exec(t, "CREATE TABLE account (id VARCHAR(64) PRIMARY KEY, balance DECIMAL(20,2) NOT NULL) ENGINE=InnoDB")
	b.exec(t, "CREATE TABLE taken (name VARCHAR(64) PRIMARY KEY) ENGINE=InnoDB")
	b.exec(t, "INSERT INTO taken VALUES ('seat')")
	return b
}

// isMySQL reports whether the server is MySQL and not MariaDB.
func (b *testDatabase) isMySQL() bool { return b.server.Engine() == databases.MySQL }

// rights returns the global privileges that the driver's user needs.
func (b *testDatabase) rights() string {
	if b.isMySQL() {
		return "PROCESS, XA_RECOVER_ADMIN"
	}
	return "PROCESS"
}

func (b *testDatabase) exec(t testing.TB, query string, args ...any) {
	t.Helper()
	if _, err := b.db.ExecContext(context.Background(), query, args...); err != nil {
		t.Fatalf("%s: %v", query, err)
	}
}

func (b *testDatabase) number(t testing.TB, query string, args ...any) (n int) {
	t.Helper()
	if err := b.db.QueryRowContext(context.Background(), query, args...).Scan(&n); err != nil && err != sql.ErrNoRows {
		t.Fatalf("%s: %v", query, err)
	}
	return n
}

// lookup is like number, but returns 0 if the server is down.
func (b *testDatabase) lookup(query string, args ...any) (n int) {
	if b.db.QueryRow(query, args...).Scan(&n) != nil {
		return 0
	}
	return n
}

func (b *testDatabase) count(t testing.TB, counter string) int {
	t.Helper()
	return b.number(t, "SELECT n FROM counter WHERE name = ?", counter)
}

// catalogue is the catalogue of every test participant.
const catalogue = `{
  "add": {"sql": "INSERT INTO counter VALUES (?, 1) ON DUPLICATE KEY UPDATE n = n + 1", "params": ["counter"]},
  "bump": {"sql": "UPDATE counter SET n = n + 1 WHERE name = ?", "params": ["counter"]},
  "debit": {"sql": "UPDATE account SET balance = balance - ? WHERE id = ? AND balance >= ?", "params": ["amount", "account", "amount"], "expect_rows": 1},
  "id": {"sql": "SELECT UUID() AS id", "returns": "r"},
  "sit": {"sql": "INSERT INTO taken VALUES (?)", "params": ["seat"]},
  "look": {"sql": "SELECT n FROM counter WHERE name = ?", "params": ["counter"]}
}`

// registration returns a registration whose DSN is in a file. more is appended to its
// configuration.
func (b *testDatabase) registration(t testing.TB, dsn, more string) participants.Registration {
	t.Helper()
	path := filepath.Join(t.TempDir(), "dsn")
	if err := os.WriteFile(path, []byte(dsn), 0o600); err != nil {
		t.Fatal(err)
	}
	if !strings.Contains(more, "lock_timeout") {
		more += `, "lock_timeout": "10m"`
	}
	return participants.Registration{
		Name:   "bank",
		Driver: "mysql",
		Config: fmt.Appendf(nil, `{"dsn": "file:%s", "catalogue": %s%s}`, path, catalogue, more),
	}
}

// logger is quiet, unless a test is run with -v and DECREE_TEST_LOG.
func logger() hclog.Logger {
	if os.Getenv("DECREE_TEST_LOG") == "" {
		return hclog.NewNullLogger()
	}
	return hclog.New(&hclog.LoggerOptions{Level: hclog.Debug})
}

// open registers and opens the database as a node does.
func (b *testDatabase) open(t testing.TB, more string) *participant {
	t.Helper()
	return b.openAt(t, b.server.DSN(b.database), more)
}

func (b *testDatabase) openAt(t testing.TB, dsn, more string) *participant {
	t.Helper()
	return openAs(t, b.registered(t, dsn, more))
}

// registered probes the database and returns its registration, including the identity.
func (b *testDatabase) registered(t testing.TB, dsn, more string) participants.Registration {
	t.Helper()
	r := b.registration(t, dsn, more)
	var err error
	if r.Identity, err = (Driver{}).Probe(callContext(t), b.registration(t, b.server.DSN(b.database), more), logger()); err != nil {
		t.Fatal(err)
	}
	return r
}

func openAs(t testing.TB, r participants.Registration) *participant {
	t.Helper()
	opened, err := (Driver{}).Open(context.Background(), r, logger())
	if err != nil {
		t.Fatal(err)
	}
	p := opened.(*participant)
	t.Cleanup(func() { p.Close() }) // cannot fail
	poll.Until(t, "the driver to have looked at the database", p.Recovers)
	return p
}

// shortLocks is the setting for a test that expects a lock timeout. The other tests get one that
// a busy machine does not reach.
const shortLocks = `, "lock_timeout": "1s"`

// callTimeout limits each call, and is long enough for a busy machine.
const callTimeout = poll.Timeout

func callContext(t testing.TB) context.Context {
	t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), callTimeout)
	t.Cleanup(cancel)
	return ctx
}

const cluster = "c1"

// branchOf returns a branch with a new txid and epoch 1.
func branchOf(payload string) participants.Branch {
	return participants.Branch{
		Cluster: cluster,
		TxID:    participanttest.NewTxID(txn.Time(time.Now().UnixNano())),
		Number:  1,
		Epoch:   1,
		Digest:  txn.NewBranch("bank", []byte(payload)).Digest,
		Payload: []byte(payload),
	}
}

func add(counter string) string {
	return fmt.Sprintf(`{"name": "add", "args": [%q]}`, counter)
}

// bump is like add, but creates the counter at once, and returns a payload that MySQL can batch too.
func (b *testDatabase) bump(t testing.TB, counter string) string {
	t.Helper()
	if b.number(t, "SELECT COUNT(*) FROM counter WHERE name = ?", counter) == 0 {
		b.exec(t, "INSERT INTO counter VALUES (?, 0)", counter)
	}
	return fmt.Sprintf(`{"name": "bump", "args": [%q]}`, counter)
}

// addWithResult is like add, but returns a different ID each time it runs.
func addWithResult(counter string) string {
	return fmt.Sprintf(`{"statements": [%s, {"name": "id"}]}`, add(counter))
}

func raw(sql string, args ...string) string {
	return fmt.Sprintf(`{"sql": %q, "args": [%s]}`, sql, strings.Join(args, ", "))
}

func mustPrepare(t testing.TB, p participants.Participant, b participants.Branch) {
	t.Helper()
	if v, err := p.Prepare(callContext(t), b); err != nil || v.Kind != txn.VoteCommit {
		t.Fatalf("prepare %s: %s %q, %v; want a yes vote", b.Name(), v.Kind, v.Reason, err)
	}
}

func mustRefuse(t testing.TB, p participants.Participant, b participants.Branch, words ...string) {
	t.Helper()
	v, err := p.Prepare(callContext(t), b)
	if err != nil || v.Kind != txn.VoteAbort {
		t.Fatalf("prepare %s: %s, %v; want a no vote", b.Name(), v.Kind, err)
	}
	for _, w := range words {
		if !strings.Contains(v.Reason, w) {
			t.Fatalf("the no says %q, want %q in it", v.Reason, w)
		}
	}
}

func mustCommit(t testing.TB, p participants.Participant, b participants.Branch) {
	t.Helper()
	if err := p.Commit(callContext(t), b); err != nil {
		t.Fatalf("commit %s: %v", b.Name(), err)
	}
}

func mustAbort(t testing.TB, p participants.Participant, b participants.Branch) {
	t.Helper()
	if err := p.Abort(callContext(t), b); err != nil {
		t.Fatalf("abort %s: %v", b.Name(), err)
	}
}

func xidOf(b participants.Branch) string {
	return marker.Branch{Cluster: b.Cluster, TxID: b.TxID, Number: b.Number}.XID().String()
}

// endManually ends a prepared branch as an operator would, after releasing it from its session.
func (b *testDatabase) endManually(t testing.TB, p *participant, branch participants.Branch, verb string) {
	t.Helper()
	name, _ := sqldriver.NameOf(branch)
	seen, err := p.readState(callContext(t), name)
	if err != nil || !seen.known {
		t.Fatalf("look: %+v, %v", seen, err)
	}
	if err := p.release(callContext(t), name, seen.owner); err != nil {
		t.Fatal(err)
	}
	b.exec(t, verb+" "+xidOf(branch))
}
