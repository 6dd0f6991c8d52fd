package postgres

import (
	"context"
	"encoding/json"
	"flag"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/jackc/pgx/v5"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/participanttest"
	"github.com/decree-tx/decree/participants/participanttest/databases"
)

func TestMain(m *testing.M) {
	// The tests mostly wait for their servers, so the number of cores is a poor default for -parallel.
	// Many more at once would exceed the shared server's max_connections.
	if err := flag.Set("test.parallel", "4"); err != nil {
		panic(err)
	}
	os.Exit(databases.Run(m))
}

// callTimeout must be shorter than the tests' lock timeout, which is the longest that the driver accepts.
// Otherwise a call that wrongly waits for a lock could still pass.
const callTimeout = 55 * time.Second

// testDatabase is a database with the tables that tests work on.
type testDatabase struct {
	testing.TB
	server   *databases.Server
	database string

	mu     sync.Mutex
	counts *pgx.Conn // used by count; guarded by mu
}

// tables is the test schema. The foreign key of owed is deferred, so it is checked only at prepare.
const tables = `
CREATE TABLE counter (name text PRIMARY KEY, n int NOT NULL CHECK (n >= 0));
CREATE TABLE owed (name text REFERENCES counter DEFERRABLE INITIALLY DEFERRED);
`

const catalogue = `{
	"add": {"sql": "INSERT INTO counter AS c VALUES ($1, 1) ON CONFLICT (name) DO UPDATE SET n = c.n + 1", "params": ["name"], "expect_rows": 1},
	"add_quietly": {"sql": "INSERT INTO counter AS c VALUES ($1, 1) ON CONFLICT (name) DO UPDATE SET n = c.n + 1", "params": ["name"]},
	"add_with_id": {"sql": "INSERT INTO counter AS c VALUES ($1, 1) ON CONFLICT (name) DO UPDATE SET n = c.n + 1 RETURNING gen_random_uuid() AS id", "params": ["name"], "returns": "r"},
	"take": {"sql": "UPDATE counter SET n = n - $2 WHERE name = $1", "params": ["name", "much"], "expect_rows": 1},
	"make": {"sql": "INSERT INTO counter VALUES ($1, 1)", "params": ["name"]},
	"owe": {"sql": "INSERT INTO owed VALUES ($1)", "params": ["name"]},
	"read": {"sql": "SELECT n FROM counter WHERE name = $1", "params": ["name"]}
}`

func newTestDatabase(t testing.TB, server *databases.Server) *testDatabase {
	t.Helper()
	b := &testDatabase{TB: t, server: server, database: databases.FreshDatabase(t, server)}
	b.exec(tables)
	return b
}

func sharedDatabase(t testing.TB) *testDatabase {
	t.Helper()
	return newTestDatabase(t, databases.Shared(t, databases.Postgres))
}

// exec runs SQL as the superuser.
func (b *testDatabase) exec(sql string) {
	b.Helper()
	if err := b.server.Exec(b.Context(), b.database, sql); err != nil {
		b.Fatalf("%s: %v", sql, err)
	}
}

// query runs a query as the superuser and returns its output.
func (b *testDatabase) query(sql string) string {
	b.Helper()
	out, err := b.server.Query(b.Context(), b.database, sql)
	if err != nil {
		b.Fatalf("%s: %v", sql, err)
	}
	return strings.TrimSpace(out)
}

// connect opens a direct connection for the test.
func (b *testDatabase) connect() *pgx.Conn {
	b.Helper()
	conn, err := pgx.Connect(b.Context(), b.server.DSN(b.database))
	if err != nil {
		b.Fatal(err)
	}
	b.Cleanup(func() { conn.Close(context.Background()) })
	return conn
}

// secretFile writes a secret to a file and returns a reference to it.
func secretFile(t testing.TB, secret string) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "dsn")
	if err := os.WriteFile(path, []byte(secret+"\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	return "file:" + path
}

// registrationOf returns a registration for a DSN. The entries of more are added to its configuration.
func registrationOf(t testing.TB, dsn string, more map[string]any) participants.Registration {
	t.Helper()
	config := map[string]any{
		"dsn":          secretFile(t, dsn),
		"catalogue":    json.RawMessage(catalogue),
		"lock_timeout": "60s",
	}
	for name, value := range more {
		config[name] = value
	}
	raw, err := json.Marshal(config)
	if err != nil {
		t.Fatal(err)
	}
	return participants.Registration{Name: "orders", Driver: "postgres", Config: raw, Revision: 1}
}

// registered probes the database and returns its registration, including the identity.
func (b *testDatabase) registered(more map[string]any) participants.Registration {
	b.Helper()
	r := registrationOf(b, b.server.DSN(b.database), more)
	var err error
	if r.Identity, err = (Driver{}).Probe(b.Context(), r, hclog.NewNullLogger()); err != nil {
		b.Fatal(err)
	}
	return r
}

// mustOpen opens a participant and closes it when the test ends.
func mustOpen(t testing.TB, r participants.Registration) *participant {
	t.Helper()
	p, err := Driver{}.Open(t.Context(), r, hclog.NewNullLogger())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { p.Close() })
	return p.(*participant)
}

// participant opens the database with the default configuration.
func (b *testDatabase) participant() *participant {
	b.Helper()
	return mustOpen(b, b.registered(nil))
}

func (b *testDatabase) count(counter string) (n int) {
	b.Helper()
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.counts == nil || b.counts.Ping(b.Context()) != nil { // its server may have been killed
		b.counts = b.connect()
	}
	err := b.counts.QueryRow(b.Context(), "SELECT coalesce(sum(n), 0) FROM counter WHERE name = $1", counter).Scan(&n)
	if err != nil {
		b.Fatalf("counter %s: %v", counter, err)
	}
	return n
}

// named returns the payload for one catalogue statement.
func named(name string, args ...any) []byte { return payload(call{name, args}) }

type call struct {
	Name string `json:"name"`
	Args []any  `json:"args"`
}

func payload(calls ...call) []byte {
	raw, err := json.Marshal(map[string]any{"statements": calls})
	if err != nil {
		panic(err)
	}
	return raw
}

// rawSQL returns the payload for one statement that is not in the catalogue.
func rawSQL(sql string, args ...any) []byte {
	raw, err := json.Marshal(map[string]any{"statements": []any{map[string]any{"sql": sql, "args": append([]any{}, args...)}}})
	if err != nil {
		panic(err)
	}
	return raw
}

const cluster = "c1"

// branchOf returns a branch with a new txid.
func branchOf(payload []byte) participants.Branch {
	return participants.Branch{
		Cluster: cluster,
		TxID:    participanttest.NewTxID(txn.Time(time.Now().UnixNano())),
		Number:  1,
		Epoch:   1,
		Digest:  txn.NewBranch("orders", payload).Digest,
		Payload: payload,
	}
}

// phaseTwo removes the digest and payload, which commits and aborts do not carry.
func phaseTwo(b participants.Branch) participants.Branch {
	b.Digest, b.Payload = txn.Digest{}, nil
	return b
}

func callContext(t testing.TB) context.Context {
	ctx, cancel := context.WithTimeout(t.Context(), callTimeout)
	t.Cleanup(cancel)
	return ctx
}

// voteOf prepares a branch and fails the test on an error.
func voteOf(t testing.TB, p participants.Participant, b participants.Branch) participants.Vote {
	t.Helper()
	v, err := p.Prepare(callContext(t), b)
	if err != nil {
		t.Fatalf("prepare: %v, want a vote", err)
	}
	return v
}

func mustPrepare(t testing.TB, p participants.Participant, b participants.Branch) {
	t.Helper()
	if v := voteOf(t, p, b); v.Kind != txn.VoteCommit {
		t.Fatalf("prepare: %s %q, want a yes vote", v.Kind, v.Reason)
	}
}

// mustRefuse expects a no vote whose reason contains all of words.
func mustRefuse(t testing.TB, p participants.Participant, b participants.Branch, words ...string) {
	t.Helper()
	v := voteOf(t, p, b)
	if v.Kind != txn.VoteAbort {
		t.Fatalf("prepare: %s, want a no vote", v.Kind)
	}
	for _, word := range words {
		if !strings.Contains(v.Reason, word) {
			t.Fatalf("the reason is %q, want it to contain %q", v.Reason, word)
		}
	}
}

func mustCommit(t testing.TB, p participants.Participant, b participants.Branch) {
	t.Helper()
	if err := p.Commit(callContext(t), phaseTwo(b)); err != nil {
		t.Fatalf("commit: %v", err)
	}
}

func mustAbort(t testing.TB, p participants.Participant, b participants.Branch) {
	t.Helper()
	if err := p.Abort(callContext(t), phaseTwo(b)); err != nil {
		t.Fatalf("abort: %v", err)
	}
}
