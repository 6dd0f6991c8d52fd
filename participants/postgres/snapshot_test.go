package postgres

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/hashicorp/go-hclog"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/participanttest/databases"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/participants/participanttest/tier"
	"github.com/decree-tx/decree/participants/postgres/pgerr"
)

const sumCounters = "SELECT coalesce(sum(n), 0) AS n FROM counter"

// readOf is a read whose last statement has the arguments, and returns its rows as "r".
func readOf(args []any, sql ...string) participants.ReadRequest {
	list := make([]map[string]any, len(sql))
	for i := range sql {
		list[i] = map[string]any{"sql": sql[i]}
	}
	list[len(sql)-1]["returns"], list[len(sql)-1]["args"] = "r", append([]any{}, args...)
	raw, err := json.Marshal(map[string]any{"statements": list})
	if err != nil {
		panic(err)
	}
	return participants.ReadRequest{Payload: raw}
}

func readingParticipant(b *testDatabase) *participant {
	return mustOpen(b, b.registered(map[string]any{"raw_sql": true}))
}

// snapshotOf begins a read and takes its snapshot. The caller closes it.
func snapshotOf(t *testing.T, p *participant, request participants.ReadRequest) *reader {
	t.Helper()
	r, err := p.BeginRead(callContext(t), request)
	must(t, err)
	must(t, r.Snapshot(callContext(t)))
	return r.(*reader)
}

func readOnce(ctx context.Context, p *participant, request participants.ReadRequest) (string, error) {
	r, err := p.BeginRead(ctx, request)
	if err != nil {
		return "", err
	}
	defer r.Close()
	if err := r.Snapshot(ctx); err != nil {
		return "", err
	}
	return r.Run(ctx)
}

func wantSum(t *testing.T, p *participant, want int) {
	t.Helper()
	got, err := readOnce(callContext(t), p, readOf(nil, sumCounters))
	if err != nil || got != fmt.Sprintf(`{"r":[{"n":%d}]}`, want) {
		t.Fatalf("read: %s, %v; want the sum %d", got, err, want)
	}
}

func wantRetryable(t *testing.T, err error, words string) {
	t.Helper()
	var rejected *participants.ReadRejected
	if err == nil || errors.As(err, &rejected) || !strings.Contains(err.Error(), words) {
		t.Fatalf("got %T %v, want a retryable error with %q", err, err, words)
	}
}

func addOne(t *testing.T, p *participant, name string) {
	t.Helper()
	b := branchOf(named("add", name))
	mustPrepare(t, p, b)
	mustCommit(t, p, b)
}

func TestSnapshotHidesLaterCommits(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	for name, request := range map[string]participants.ReadRequest{
		"plain": readOf(nil, sumCounters),
		// The first try expects no array parameter, so the statement runs a second time.
		"parsed again": readOf([]any{[]string{"before", "begun", "prepared"}}, sumCounters+" WHERE name = ANY ($1)"),
	} {
		t.Run(name, func(t *testing.T) {
			p := readingParticipant(sharedDatabase(t))
			addOne(t, p, "before")
			prepared := branchOf(named("add", "prepared"))
			mustPrepare(t, p, prepared)
			r, err := p.BeginRead(callContext(t), request)
			must(t, err)
			addOne(t, p, "begun")
			must(t, r.Snapshot(callContext(t)))
			mustCommit(t, p, prepared)
			if got, err := r.Run(callContext(t)); err != nil || got != `{"r":[{"n":2}]}` {
				t.Errorf("read: %s, %v; want the two commits that came before the snapshot", got, err)
			}
			r.Close()
			next := snapshotOf(t, p, request)
			defer next.Close()
			if got, err := next.Run(callContext(t)); err != nil || got != `{"r":[{"n":3}]}` {
				t.Errorf("next read: %s, %v; want all three commits", got, err)
			}
		})
	}
}

func TestReadsReuseTheirConnection(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	p := readingParticipant(sharedDatabase(t))
	var last string
	// On a busy machine, a connection that is slow to reset is closed instead.
	poll.Until(t, "two reads in a row on one connection", func() bool {
		pid, err := readOnce(callContext(t), p, readOf(nil, "SELECT pg_backend_pid()"))
		must(t, err)
		same := pid == last
		last = pid
		return same
	})
}

func TestRejectedReadLeavesNothingBehind(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	b := sharedDatabase(t)
	b.exec(`INSERT INTO counter VALUES ('x', 1); CREATE SEQUENCE ids;
CREATE FUNCTION run(sql text) RETURNS int LANGUAGE plpgsql AS 'BEGIN EXECUTE sql; RETURN 1; END';
CREATE FUNCTION hold() RETURNS void LANGUAGE sql AS 'SELECT pg_advisory_lock(1)'`)
	p := readingParticipant(b)
	reject := func(request participants.ReadRequest, want string) {
		t.Helper()
		var rejected *participants.ReadRejected
		if _, err := readOnce(callContext(t), p, request); !errors.As(err, &rejected) || !strings.Contains(rejected.Reason, want) {
			t.Errorf("%s: %v, want a rejection with %q", request.Payload, err, want)
		}
	}
	for sql, want := range map[string]string{
		"DELETE FROM counter": "DELETE is not allowed",
		"WITH gone AS (DELETE FROM counter RETURNING n) TABLE gone": "25006",
		"SELECT n FROM counter FOR UPDATE":                          "25006",
		"SELECT nextval('ids')":                                     "25006",
		"SELECT lo_create(0)":                                       mustOnlyRead,
		"NOTIFY news":                                               "NOTIFY is not allowed",
		"SELECT pg_notify('news', '')":                              "sent a notification",
		"SELECT pg_advisory_lock(1)":                                "advisory locks are not allowed",
		"SELECT hold()":                                             "took an advisory lock",
		"LOCK TABLE counter":                                        "LOCK is not allowed",
		"SELECT run('LOCK TABLE counter IN SHARE MODE')":            "locked a table",
		"COMMIT":           "COMMIT is not allowed",
		"SELECT 1; COMMIT": "42601",
		"SET LOCAL transaction_read_only TO DEFAULT":              "mode of its transaction",
		"SELECT set_config('transaction_read_only', 'off', true)": "25001",
		"SELECT set_config('transaction_isolation', NULL, true)":  "transaction",
		"SELECT missing FROM counter":                             "42703",
	} {
		reject(readOf(nil, sql, sumCounters), want)
	}
	reject(readOf(nil, "SELECT repeat('x', 1000) FROM generate_series(1, 5000)"), "limit of 1048576 bytes")
	reject(participants.ReadRequest{Payload: named("read", "x")}, `no statement has "returns"`)
	reject(participants.ReadRequest{Payload: []byte(`{"sql":"TABLE counter","returns":"r","expect_rows":2}`)}, "expected 2")
	reject(readOf([]any{"AP8Q"}, "SELECT $1::bytea"), "has no type")

	const left = `SELECT (SELECT count(*) FROM pg_largeobject_metadata) + (SELECT is_called::int FROM ids) + (SELECT count(*) FROM pg_locks
WHERE locktype = 'advisory' AND database = (SELECT oid FROM pg_database WHERE datname = current_database()))`
	poll.Until(t, "no large object, sequence value or lock to be left", func() bool { return b.query(left) == "0" })
	// A read may return more than a branch, and its settings do not reach the next one.
	got, err := readOnce(callContext(t), p, readOf(nil, "SET LOCAL search_path = ''", "SELECT repeat('x', 100000)"))
	if err != nil || len(got) < 100000 {
		t.Errorf("a large result: %d bytes, %v", len(got), err)
	}
	wantSum(t, p, 1)
}

func TestReadFailuresThatAreRetryable(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	b := sharedDatabase(t)
	p := readingParticipant(b)
	terminate := func(r *reader) {
		b.exec(fmt.Sprintf("SELECT pg_terminate_backend(%d)", r.s.conn.PID()))
		poll.Until(t, "the session to end", func() bool {
			return b.query(fmt.Sprintf("SELECT count(*) FROM pg_stat_activity WHERE pid = %d", r.s.conn.PID())) == "0"
		})
	}
	r := snapshotOf(t, p, readOf(nil, sumCounters))
	terminate(r)
	_, err := r.Run(callContext(t))
	wantRetryable(t, err, "run the statements")
	r.Close()

	r = snapshotOf(t, p, readOf(nil, sumCounters))
	r.Close()
	terminate(r)
	wantSum(t, p, 0) // the dead idle connection is replaced

	_, err = b.connect().Exec(t.Context(), "BEGIN; LOCK TABLE counter")
	must(t, err)
	_, err = readOnce(callContext(t), p, readOf(nil, "SET LOCAL lock_timeout = 10", sumCounters))
	wantRetryable(t, err, pgerr.LockNotAvailable)
}

func TestReadOfAForeignTableIsRejected(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	b := sharedDatabase(t)
	b.exec(`CREATE EXTENSION file_fdw; CREATE SERVER files FOREIGN DATA WRAPPER file_fdw;
CREATE TABLE parts (n int) PARTITION BY LIST (n); CREATE TABLE near PARTITION OF parts FOR VALUES IN (1);
CREATE FOREIGN TABLE far PARTITION OF parts FOR VALUES IN (2) SERVER files OPTIONS (filename '/dev/null');
CREATE VIEW over_far AS TABLE far; CREATE VIEW over_near AS TABLE near; CREATE MATERIALIZED VIEW copied AS TABLE far;
CREATE FUNCTION count_far() RETURNS bigint LANGUAGE plpgsql AS 'BEGIN RETURN (SELECT count(*) FROM far); END'`)
	p := readingParticipant(b)
	for _, sql := range []string{"TABLE far", "TABLE over_far", "TABLE parts", "SELECT count_far()"} {
		_, err := readOnce(callContext(t), p, readOf(nil, sql))
		if rejected, ok := errors.AsType[*participants.ReadRejected](err); !ok || !strings.Contains(rejected.Reason, "the foreign table public.far") {
			t.Errorf("%s: %v, want a rejection", sql, err)
		}
	}
	for _, sql := range []string{"TABLE over_near", "TABLE copied", "SELECT n FROM parts WHERE n = 1", "SELECT count(*) FROM pg_class"} {
		if _, err := readOnce(callContext(t), p, readOf(nil, sql)); err != nil {
			t.Errorf("%s: %v", sql, err)
		}
	}
}

func TestReadIsRetryableIfATableIsReplacedAfterTheSnapshot(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	b := sharedDatabase(t)
	p := readingParticipant(b)
	request := participants.ReadRequest{Payload: []byte(`{"statements": [
		{"sql": "SELECT n FROM \"Tea\"", "returns": "r", "expect_rows": 1}, {"sql": "SELECT count(*) FROM parts, totals"}]}`)}
	for change, table := range map[string]string{
		`TRUNCATE "Tea"; INSERT INTO "Tea" VALUES (1)`:                                      `"Tea"`,
		`ALTER TABLE "Tea" ALTER n TYPE bigint`:                                             `"Tea"`,
		`DROP TABLE "Tea"; CREATE TABLE "Tea" AS SELECT 1 AS n`:                             `"Tea"`,
		`INSERT INTO spare VALUES (1); DROP TABLE "Tea"; ALTER TABLE spare RENAME TO "Tea"`: `"Tea"`,
		`TRUNCATE parts`:                   "part",
		`REFRESH MATERIALIZED VIEW totals`: "totals",

		`ALTER TABLE "Tea" ADD note text DEFAULT 'x'; GRANT SELECT ON "Tea" TO PUBLIC; ANALYZE "Tea"`: "",
		`CREATE INDEX ON "Tea" (n); REINDEX TABLE "Tea"; TRUNCATE spare`:                              "",
	} {
		b.exec(`DROP TABLE IF EXISTS "Tea", spare, parts CASCADE; CREATE TABLE "Tea" (n int PRIMARY KEY); INSERT INTO "Tea" VALUES (1);
CREATE TABLE spare (n int); CREATE TABLE parts (n int) PARTITION BY LIST (n); CREATE TABLE part PARTITION OF parts DEFAULT;
CREATE MATERIALIZED VIEW totals AS SELECT count(*) FROM parts`)
		r := snapshotOf(t, p, request)
		b.exec(change)
		got, err := r.Run(callContext(t))
		r.Close()
		if table != "" {
			wantRetryable(t, err, "the table public."+table+" was truncated")
			got, err = readOnce(callContext(t), p, request)
		}
		if err != nil || got != `{"r":[{"n":1}]}` {
			t.Errorf("after %s: %s, %v", change, got, err)
		}
	}
}

func TestCanceledReadStopsItsQuery(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	b := sharedDatabase(t)
	p := mustOpen(t, b.registered(map[string]any{"raw_sql": true, "statement_timeout": "1h"}))
	r := snapshotOf(t, p, readOf(nil, "SELECT pg_sleep(3600)"))
	sleeping := fmt.Sprintf("SELECT count(*) FROM pg_stat_activity WHERE pid = %d AND wait_event = 'PgSleep'", r.s.conn.PID())
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	failed := make(chan error, 1)
	go func() {
		_, err := r.Run(ctx)
		r.Close()
		failed <- err
	}()
	poll.Until(t, "the query to start", func() bool { return b.query(sleeping) == "1" })
	cancel()
	wantRetryable(t, <-failed, "canceled")
	poll.Until(t, "the query to stop", func() bool { return b.query(sleeping) == "0" })
}

func TestExportedSnapshotCanBeImported(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	b := sharedDatabase(t)
	p := readingParticipant(b)
	addOne(t, p, "before")
	r := snapshotOf(t, p, participants.ReadRequest{Export: true})
	lastActive := fmt.Sprintf("SELECT state_change FROM pg_stat_activity WHERE pid = %d", r.s.conn.PID())
	before := b.query(lastActive)
	ctx, cancel := context.WithCancel(t.Context())
	id, err := r.Run(ctx)
	cancel() // the export outlives the call
	must(t, err)
	addOne(t, p, "after")
	poll.Until(t, "a heartbeat", func() bool { return b.query(lastActive) != before })
	importSum := func() (n int, err error) {
		conn := b.connect()
		if _, err = conn.Exec(t.Context(), beginSnapshot+"SET TRANSACTION SNAPSHOT '"+id+"'"); err == nil {
			err = conn.QueryRow(t.Context(), sumCounters).Scan(&n)
		}
		return n, err
	}
	if n, err := importSum(); err != nil || n != 1 {
		t.Errorf("the imported snapshot has the sum %d, %v; want 1", n, err)
	}
	r.Close()
	poll.Until(t, "the snapshot to be released", func() bool {
		_, err := importSum()
		return err != nil
	})
}

func TestBrokenExportIsReported(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	b := sharedDatabase(t)
	lost := make(chan error, 1)
	r := snapshotOf(t, readingParticipant(b), participants.ReadRequest{Export: true, Lost: func(err error) { lost <- err }})
	defer r.Close()
	pid := r.s.conn.PID()
	_, err := r.Run(callContext(t))
	must(t, err)
	b.exec(fmt.Sprintf("SELECT pg_terminate_backend(%d)", pid))
	poll.Until(t, "the loss to be reported", func() bool { return len(lost) > 0 })
	wantRetryable(t, <-lost, "the connection that held the snapshot broke")
}

func TestExportTurnsOffTransactionTimeout(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	b := sharedDatabase(t)
	// Before PostgreSQL 17 there is no such setting, and the export must not fail on that.
	b.exec(`DO $$ BEGIN IF current_setting('transaction_timeout', true) IS NOT NULL THEN
EXECUTE format('ALTER DATABASE %I SET transaction_timeout = ''1h''', current_database()); END IF; END $$`)
	r := snapshotOf(t, readingParticipant(b), participants.ReadRequest{Export: true})
	defer r.Close()
	a, err := r.s.query(t.Context(), "SELECT coalesce(current_setting('transaction_timeout', true), '0')")
	must(t, err)
	if got := a.rows[0].text(0); got != "0" {
		t.Errorf("transaction_timeout is %s during an export", got)
	}
}

func TestExportsAndReadsHaveSeparateBounds(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	p := mustOpen(t, sharedDatabase(t).registered(map[string]any{"raw_sql": true, "max_connections": 2}))
	ended, cancel := context.WithCancel(t.Context())
	cancel()
	for limit, request := range map[int]participants.ReadRequest{maxExports: {Export: true}, maxReaders: readOf(nil, sumCounters)} {
		for range limit {
			defer snapshotOf(t, p, request).Close()
		}
		_, err := p.BeginRead(ended, request)
		wantRetryable(t, err, fmt.Sprintf("all %d connections", limit))
	}
	addOne(t, p, "x")
}

func TestWritersComeFirstAtTheConnectionLimit(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	b := sharedDatabase(t)
	b.registered(nil)
	role := b.database + "_reader"
	b.exec("CREATE ROLE " + role + " LOGIN CONNECTION LIMIT 3; GRANT ALL ON ALL TABLES IN SCHEMA public TO " + role)
	r := registrationOf(t, asLogin(b.server.DSN(b.database), role), map[string]any{"raw_sql": true})
	cfg, err := parseConfig(r.Config)
	must(t, err)
	// Without Open, no background work competes for the three connections.
	p, err := Driver{}.newParticipant(r, cfg, hclog.NewNullLogger())
	must(t, err)
	defer p.Close()

	export := snapshotOf(t, p, participants.ReadRequest{Export: true})
	if _, err := p.tryReaderSession(callContext(t)); err == nil {
		t.Fatal("a second reader took one of the last two connections of writers")
	}
	addOne(t, p, "x")
	export.Close()

	// The idle reader gives way when writers want all three connections.
	var held []*pgxpool.Conn
	for range 3 {
		conn, err := p.acquire(callContext(t), nil)
		must(t, err)
		held = append(held, conn)
	}
	for _, conn := range held {
		p.release(conn)
	}
	wantSum(t, p, 1) // a reader gets one back when they are idle
}

func TestSnapshotFailsOnAReplacedPrimary(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	old, next := replicatedDatabase(t)
	lineage := new(sharedLineage)
	registration := registrationOf(t, databases.MultiHostDSN(old.database, old.server, next.server), map[string]any{"raw_sql": true})
	registration.Lineage = lineage
	p := mustOpen(t, registration)
	r, err := p.BeginRead(callContext(t), readOf(nil, sumCounters))
	must(t, err)
	must(t, next.server.CatchUp(t.Context(), old.server))
	old.exec("ALTER SYSTEM SET default_transaction_read_only = on; SELECT pg_reload_conf()")
	must(t, next.server.Promote(t.Context()))
	poll.Until(t, "the participant to notice the promotion", func() bool { return lineage.count() == 1 })
	wantRetryable(t, r.Snapshot(callContext(t)), "failed over")
	r.Close()
	next.exec("INSERT INTO counter VALUES ('x', 7)")
	wantSum(t, p, 7)
}
