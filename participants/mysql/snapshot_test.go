package mysql

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

func query(sql string) string { return fmt.Sprintf(`{"sql": %q, "returns": "r"}`, sql) }

var countRows = query("SELECT COUNT(*) AS n FROM counter")

func beginRead(t *testing.T, p *participant, payload string) participants.Reader {
	t.Helper()
	r, err := p.BeginRead(callContext(t), participants.ReadRequest{Payload: []byte(payload)})
	must(t, err)
	t.Cleanup(r.Close)
	return r
}

// openSnapshot returns a reader whose snapshot is taken.
func openSnapshot(t *testing.T, p *participant, payload string) participants.Reader {
	t.Helper()
	r := beginRead(t, p, payload)
	must(t, r.Snapshot(callContext(t)))
	return r
}

func readOnce(ctx context.Context, p *participant, payload string) (string, error) {
	r, err := p.BeginRead(ctx, participants.ReadRequest{Payload: []byte(payload)})
	if err != nil {
		return "", err
	}
	defer r.Close()
	if err := r.Snapshot(ctx); err != nil {
		return "", err
	}
	return r.Run(ctx)
}

// wantCount runs and closes a reader whose result is one number.
func wantCount(t *testing.T, r participants.Reader, n int) {
	t.Helper()
	defer r.Close()
	if got, err := r.Run(callContext(t)); err != nil || got != fmt.Sprintf(`{"r":[{"n":%d}]}`, n) {
		t.Fatalf("the read returned %s, %v; want n = %d", got, err, n)
	}
}

func isRejected(err error) bool { return errors.As(err, new(*participants.ReadRejected)) }

func wantRetryable(t *testing.T, err error, text string) {
	t.Helper()
	if err == nil || isRejected(err) || !strings.Contains(err.Error(), text) {
		t.Fatalf("the read returned %#v; want a retryable error with %q", err, text)
	}
}

func TestSnapshotShowsExactlyTheAcknowledgedCommits(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	b, p := newRawDatabase(t)
	next := b.open(t, "") // the next leader, which has to take over the branch
	for i, committer := range []*participant{p, next, p} {
		branch := branchOf(add(fmt.Sprint(i)))
		mustPrepare(t, p, branch)
		prepared := openSnapshot(t, p, countRows)
		mustCommit(t, committer, branch)
		committed := openSnapshot(t, p, countRows)
		mustCommit(t, p, branch)
		wantCount(t, openSnapshot(t, p, countRows), i+1)
		wantCount(t, committed, i+1)
		wantCount(t, prepared, i)
	}
}

func TestReadUsesCatalogueArgumentsAndLargerLimit(t *testing.T) {
	t.Parallel()
	b, p := newRawDatabase(t)
	b.exec(t, "INSERT INTO account VALUES ('a', 123456789012345678.91), ('b', 123456789012345678.92)")
	got, err := readOnce(callContext(t), p, `{"statements": [{"name": "look", "args": ["x"]},
		{"sql": "SELECT id FROM account WHERE balance + ? = ?", "args": ["0", "123456789012345678.91"], "types": ["decimal", "decimal"], "expect_rows": 1, "returns": "r"}]}`)
	if err != nil || got != `{"r":[{"id":"a"}]}` {
		t.Errorf("the read returned %s, %v", got, err)
	}
	if got, err := readOnce(callContext(t), p, query("SELECT REPEAT('x', 400000) AS x FROM account")); err != nil || len(got) < 800000 {
		t.Errorf("a large read returned %d bytes, %v", len(got), err)
	}
}

func TestReadIsRejectedWithTheReason(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	b, p := newRawDatabase(t)
	b.exec(t, "CREATE FUNCTION touch() RETURNS INT MODIFIES SQL DATA BEGIN INSERT INTO counter VALUES ('touched', 1); RETURN 1; END")
	b.exec(t, "CREATE TABLE plain (n INT) ENGINE=MyISAM")
	must(t, p.refreshNontransactional(callContext(t)))
	for payload, reason := range map[string]string{
		add("x"):                     "INSERT is not allowed in a consistent read",
		query("COMMIT"):              "COMMIT is not allowed in a consistent read",
		query("CALL anything()"):     "CALL is not allowed in a consistent read",
		query("DO (SELECT 1)"):       "DO is not allowed in a consistent read",
		query("SET @a = (SELECT 1)"): "SET is not allowed in a consistent read",
		query("SELECT 1; COMMIT"):    "only one statement",
		query("SELECT touch()"):      "cannot write",

		query("SELECT n FROM counter FOR UPDATE"):                     "locking read",
		query("SELECT n FROM counter FOR SHARE"):                      "locking read",
		query("SELECT (SELECT n FROM counter LOCK IN SHARE MODE)"):    "locking read",
		query("SELECT GET_LOCK('a', 0)"):                              "GET_LOCK",
		query("SELECT 1 INTO OUTFILE '" + t.TempDir() + "/rows'"):     "SELECT INTO",
		query("SELECT n FROM plain"):                                  "(MyISAM) has no snapshots",
		query("SELECT 1 FROM (" + b.database + ".plain, taken)"):      "(MyISAM) has no snapshots",
		query("SELECT 1 FROM taken WHERE 1 IN (SELECT n FROM plain)"): "(MyISAM) has no snapshots",
		query("SELECT missing FROM counter"):                          "Unknown column",
		query("SELECT REPEAT('x', 1100000) AS x"):                     "1048576",
		raw("SELECT 1"): `"returns"`,
		`{"sql": "SELECT 1", "returns": "r", "expect_rows": 2}`: "2",
	} {
		if _, err := readOnce(callContext(t), p, payload); !isRejected(err) || !strings.Contains(err.Error(), reason) {
			t.Errorf("%s returned %v; want a rejection with %q", payload, err, reason)
		}
	}
	if _, err := p.BeginRead(callContext(t), participants.ReadRequest{Export: true}); !isRejected(err) {
		t.Errorf("an export returned %v", err)
	}
	if _, err := readOnce(callContext(t), b.open(t, ""), countRows); !isRejected(err) || !strings.Contains(err.Error(), "raw SQL is disabled") {
		t.Errorf("SQL without raw_sql returned %v", err)
	}
	// Nothing was written, and a column may have the name of a MyISAM table.
	wantCount(t, openSnapshot(t, p, query("SELECT COUNT(plain) AS n FROM (SELECT n AS plain FROM counter) c")), 0)
}

func TestReadChecksStoredFunctions(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	b, p := newRawDatabase(t)
	b.exec(t, "CREATE TABLE plain (n INT) ENGINE=MEMORY")
	must(t, p.refreshNontransactional(callContext(t)))
	for name, body := range map[string]string{
		"harmless":   "SET x = (SELECT COUNT(*) FROM counter)",
		"shares":     "SELECT COUNT(*) INTO x FROM counter LOCK IN SHARE MODE",
		"updates":    "SELECT COUNT(*) INTO x FROM counter FOR UPDATE",
		"indirect":   "SET x = shares()",
		"named_lock": "SET x = GET_LOCK('a', 0)",
		"in_memory":  "SET x = (SELECT COUNT(*) FROM plain)",
	} {
		b.exec(t, "CREATE FUNCTION "+name+"() RETURNS INT READS SQL DATA BEGIN DECLARE x INT; "+body+"; RETURN x; END")
	}
	for call, reason := range map[string]string{
		"shares()":                 "LOCK IN SHARE",
		b.database + ".indirect()": "LOCK IN SHARE",
		"ABS(updates())":           "cannot write or lock rows",
		"named_lock()":             "GET_LOCK",
		"in_memory()":              "(MEMORY) has no snapshots",
	} {
		if _, err := readOnce(callContext(t), p, query("SELECT "+call)); !isRejected(err) || !strings.Contains(err.Error(), reason) {
			t.Errorf("%s returned %v; want a rejection with %q", call, err, reason)
		}
	}
	harmless := query("SELECT harmless() AS n")
	r := openSnapshot(t, p, harmless)
	b.exec(t, "INSERT INTO counter VALUES ('later', 1)")
	wantCount(t, r, 0)

	login := b.login(t, "clerk")
	if !b.isMySQL() { // since MariaDB 11.3, ALL includes the right to see definitions
		b.exec(t, "/*M!110301 REVOKE SHOW CREATE ROUTINE ON "+b.database+".* FROM clerk"+b.database[len("test"):]+"@localhost */")
	}
	clerk := b.openAt(t, login(b.server), `, "raw_sql": true`)
	if _, err := readOnce(callContext(t), clerk, harmless); !isRejected(err) || !strings.Contains(err.Error(), "cannot see its definition") {
		t.Errorf("a function of another user returned %v", err)
	}
	if b.isMySQL() {
		b.exec(t, "GRANT SHOW_ROUTINE ON *.* TO clerk"+b.database[len("test"):]+"@localhost")
	} else {
		b.exec(t, "GRANT SELECT ON mysql.proc TO clerk"+b.database[len("test"):]+"@localhost")
	}
	wantCount(t, openSnapshot(t, clerk, harmless), 1)
}

// checkReads expects each query to be rejected with its reason, or to pass if that is empty.
func checkReads(t *testing.T, p *participant, reasons map[string]string) {
	t.Helper()
	must(t, p.refreshNontransactional(callContext(t)))
	for sql, reason := range reasons {
		_, err := readOnce(callContext(t), p, query(sql))
		if reason == "" && err != nil || reason != "" && (!isRejected(err) || !strings.Contains(err.Error(), reason)) {
			t.Errorf("%s returned %v; want the reason %q", sql, err, reason)
		}
	}
}

func TestReadChecksViews(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	b, p := newRawDatabase(t)
	other := newTestDatabase(t, b.server)
	must(t, b.server.Exec(t.Context(), b.database, `CREATE TABLE plain (n INT) ENGINE=MyISAM;
CREATE FUNCTION shares() RETURNS INT READS SQL DATA RETURN (SELECT COUNT(*) FROM counter LOCK IN SHARE MODE);
CREATE VIEW ordinary AS SELECT COUNT(*) AS plain, CONCAT('for share', MAX(c.name)) AS note FROM counter c JOIN taken USING (name);
CREATE VIEW nested AS SELECT plain FROM ordinary UNION SELECT n FROM counter;
CREATE VIEW locking AS SELECT COUNT(*) AS n FROM counter LOCK IN SHARE MODE;
CREATE VIEW updating AS SELECT COUNT(*) AS n FROM counter FOR UPDATE;
CREATE VIEW calling AS SELECT shares() AS n;
CREATE TABLE dropped (n INT); CREATE VIEW broken AS SELECT n FROM dropped; DROP TABLE dropped;
SET sql_mode = 'ANSI_QUOTES,NO_BACKSLASH_ESCAPES';
CREATE VIEW isam AS SELECT 'it''s' AS a, "n" FROM taken LEFT JOIN "plain" ON n = 1;
CREATE VIEW deep AS WITH c AS (SELECT n FROM isam) SELECT 1 AS n FROM taken WHERE EXISTS (SELECT 1 FROM c);
CREATE FUNCTION viewing() RETURNS INT READS SQL DATA RETURN (SELECT COUNT(*) FROM isam);
USE `+other.database+`;
CREATE FUNCTION theirs() RETURNS INT READS SQL DATA RETURN (SELECT COUNT(*) FROM counter LOCK IN SHARE MODE);
CREATE VIEW calling AS SELECT theirs() AS n;
CREATE VIEW isam AS SELECT n FROM counter`))
	reasons := map[string]string{
		"SELECT note FROM ordinary, nested isam":       "",
		"SELECT * FROM " + other.database + ".isam":    "",
		"SELECT * FROM isam":                           "the view " + b.database + ".isam cannot be used in a consistent read: the table",
		"SELECT * FROM " + b.database + ".deep":        "(MyISAM) has no snapshots",
		"SELECT viewing()":                             "(MyISAM) has no snapshots",
		"SELECT * FROM calling":                        "LOCK IN SHARE",
		"SELECT * FROM " + other.database + ".calling": "LOCK IN SHARE",
	}
	if b.isMySQL() { // It drops the locking clause when it stores a view.
		r := openSnapshot(t, p, query("SELECT locking.n + updating.n AS n FROM locking, updating"))
		b.exec(t, "INSERT INTO counter VALUES ('later', 1)")
		wantCount(t, r, 0)
	} else {
		reasons["SELECT * FROM locking"], reasons["SELECT * FROM updating"] = "LOCK IN SHARE", "cannot write or lock rows"
	}
	checkReads(t, p, reasons)

	login := b.login(t, "clerk")
	b.exec(t, "REVOKE SHOW VIEW ON "+b.database+".* FROM clerk"+b.database[len("test"):]+"@localhost")
	checkReads(t, b.openAt(t, login(b.server), `, "raw_sql": true`), map[string]string{"SELECT * FROM nested": ""})
}

// withNeighbor is the record of a participant whose server also has the participant "shop".
type withNeighbor struct {
	identity string
	record   atomic.Value
}

func (l *withNeighbor) Load() (string, bool) {
	record, _ := l.record.Load().(string)
	return record, false
}

func (l *withNeighbor) Save(_ context.Context, _, record string, _ bool) error {
	l.record.Store(record)
	return nil
}

func (l *withNeighbor) Others() []participants.OtherLineage {
	record, _ := l.Load()
	return []participants.OtherLineage{{Participant: "shop", Identity: l.identity, Record: record}}
}

func (*withNeighbor) PrimaryState(context.Context, string) participants.PrimaryState {
	return participants.PrimaryUnreachable
}

func TestReadOfAnotherParticipantsDatabaseIsRejected(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	b := sharedDatabase(t)
	shop, unregistered := newTestDatabase(t, b.server), newTestDatabase(t, b.server)
	r := b.registered(t, b.server.DSN(b.database), `, "raw_sql": true`)
	r.Lineage = &withNeighbor{identity: shop.registered(t, b.server.DSN(shop.database), "").Identity}
	names := strings.NewReplacer("shop", shop.database, "bank", b.database, "unregistered", unregistered.database)
	must(t, b.server.Exec(t.Context(), b.database, names.Replace(`CREATE VIEW theirs AS SELECT n FROM shop.counter;
CREATE FUNCTION shop.total() RETURNS INT READS SQL DATA RETURN (SELECT COUNT(*) FROM counter);
CREATE FUNCTION shop.one() RETURNS INT NO SQL RETURN (SELECT 1 FROM DUAL)`)))
	const reason = `.counter is in the database of the participant "shop"`
	reasons := map[string]string{}
	for sql, reason := range map[string]string{
		"SELECT n FROM shop.counter": reason,
		"SELECT n FROM theirs":       reason,
		"SELECT shop.total()":        reason,

		"SELECT shop.one() FROM bank.counter, unregistered.account":       "",
		"SELECT 1 FROM taken JOIN counter shop ON shop.name = taken.name": "",
	} {
		reasons[names.Replace(sql)] = reason
	}
	checkReads(t, openAs(t, r), reasons)
}

func TestTablesInAQuery(t *testing.T) {
	for sql, want := range map[string]string{
		"SELECT a.x, b.y FROM a x, d.b AS y JOIN c ON c.i = a.i AND (c.j, c.k) = (1, 2), e ORDER BY a.x, b.y": "a d.b c e",
		"SELECT STRAIGHT_JOIN a.x FROM ((a, b) LEFT JOIN (c) USING (i, j)) STRAIGHT_JOIN `d`.`e`":             "a b c d.e",
		"SELECT EXTRACT(DAY FROM a.x), TRIM(1 FROM (SELECT y FROM b)) FROM a, JSON_TABLE(a.x, '$') j":         "b a",
		"SELECT 1 FROM a PARTITION (p, q) USE INDEX FOR ORDER BY (i, j) USE INDEX FOR JOIN (k), b":            "a b",
		"WITH c AS (TABLE a) SELECT 1 FROM DUAL UNION SELECT 1, x FROM b, LATERAL (SELECT 1, y FROM d) l":     "a b d",
		"SELECT 1 FROM { OJ a LEFT JOIN b ON CASE WHEN a.x THEN (SELECT 1 FROM c) END }, oj":                  "a b c oj",
		"BEGIN DECLARE c CURSOR FOR SELECT 1 FROM a; SET x = 1, y = 2; FETCH FROM c INTO x, y; END":           "a",
	} {
		var got []string
		for _, table := range tablesIn(readTerms(sql, ""), false) {
			got = append(got, strings.TrimPrefix(table.qualifier+"."+table.text, "."))
		}
		if strings.Join(got, " ") != want {
			t.Errorf("%s has the tables %q, want %s", sql, got, want)
		}
	}
}

func TestReadersHaveTheirOwnConnections(t *testing.T) {
	t.Parallel()
	b := sharedDatabase(t)
	p := b.open(t, `, "raw_sql": true, "max_connections": 1`)
	var readers []participants.Reader
	for range readSessions {
		readers = append(readers, openSnapshot(t, p, countRows))
	}
	ended, cancel := context.WithCancel(t.Context())
	cancel()
	_, err := readOnce(ended, p, countRows)
	wantRetryable(t, err, "connections for consistent reads are in use")
	branch := branchOf(add("x"))
	mustPrepare(t, p, branch)
	mustCommit(t, p, branch)
	for _, r := range readers {
		wantCount(t, r, 0)
	}

	// The connection is reused without its variables. A ROLLBACK that is slow closes it instead.
	poll.Until(t, "a read to reuse a connection", func() bool {
		payload := query("SELECT CONNECTION_ID() AS id, @seen AS earlier, @seen := 1 AS seen")
		first, err := readOnce(callContext(t), p, payload)
		must(t, err)
		second, err := readOnce(callContext(t), p, payload)
		must(t, err)
		return first == second
	})
}

// startSlowRead returns once the server is running a read that lasts until it is stopped.
func startSlowRead(ctx context.Context, t *testing.T, b *testDatabase, p *participant) <-chan error {
	t.Helper()
	done := make(chan error, 1)
	go func() {
		_, err := readOnce(ctx, p, query("SELECT SLEEP(600) AS n"))
		done <- err
	}()
	poll.Until(t, "the read to run", func() bool { return b.slowRead(t) != 0 })
	return done
}

// slowRead returns the connection of startSlowRead, or 0.
func (b *testDatabase) slowRead(t *testing.T) int {
	return b.number(t, "SELECT id FROM information_schema.processlist WHERE db = DATABASE() AND info LIKE 'SELECT SLEEP%'")
}

func TestCanceledReadStopsInTheServer(t *testing.T) {
	t.Parallel()
	b, p := newRawDatabase(t)
	ctx, cancel := context.WithCancel(callContext(t))
	defer cancel()
	done := startSlowRead(ctx, t, b, p)
	cancel()
	wantRetryable(t, <-done, "canceled")
	poll.Until(t, "the query to stop", func() bool { return b.slowRead(t) == 0 })
	wantCount(t, openSnapshot(t, p, countRows), 0)
}

func TestReadYieldsAtTheConnectionLimit(t *testing.T) {
	t.Parallel()
	b := sharedDatabase(t)
	r := b.asNewUser(t, 2)
	r.Config = []byte(strings.Replace(string(r.Config), "{", `{"raw_sql": true, `, 1))
	p := openAs(t, r)
	done := startSlowRead(callContext(t), t, b, p)
	branch := branchOf(add("x"))
	mustPrepare(t, p, branch)
	mustCommit(t, p, branch)
	wantRetryable(t, <-done, "connection limit")
	wantCount(t, openSnapshot(t, p, countRows), 1)
}

func TestTemporaryReadFailuresAreRetryable(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	b := sharedDatabase(t)
	p := b.open(t, `, "raw_sql": true`+shortLocks)

	r := openSnapshot(t, p, countRows)
	b.exec(t, "ALTER TABLE counter FORCE, ALGORITHM = COPY")
	_, err := r.Run(callContext(t))
	wantRetryable(t, err, "definition has changed")
	r.Close()

	r = openSnapshot(t, p, countRows)
	b.exec(t, fmt.Sprint("KILL ", r.(*reader).session.owner.Connection))
	_, err = r.Run(callContext(t))
	wantRetryable(t, err, "")
	r.Close()

	locker, err := b.db.Conn(t.Context())
	must(t, err)
	defer locker.Close()
	_, err = locker.ExecContext(t.Context(), "LOCK TABLES counter WRITE")
	must(t, err)
	_, timedOut := readOnce(callContext(t), p, countRows)
	_, err = locker.ExecContext(t.Context(), "UNLOCK TABLES")
	must(t, err)
	wantRetryable(t, timedOut, "lock timeout")
}
