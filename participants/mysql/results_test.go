package mysql

import (
	"fmt"
	"strings"
	"testing"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/participanttest/databases"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

// These tests check that results are encoded without loss, survive repeated prepares and crashes,
// and are limited in size, and that a no vote says whether a retry may succeed.

// returning is the payload of one statement that returns its rows as "r".
func returning(sql string) string { return fmt.Sprintf(`{"sql": %q, "returns": "r"}`, sql) }

func voteOf(t testing.TB, p participants.Participant, b participants.Branch) participants.Vote {
	t.Helper()
	v, err := p.Prepare(callContext(t), b)
	if err != nil {
		t.Fatalf("prepare: %v, want a vote", err)
	}
	return v
}

func TestReturnedValuesAreEncodedWithoutLoss(t *testing.T) {
	t.Parallel()
	b := sharedDatabase(t)
	b.exec(t, `CREATE TABLE kinds (i BIGINT, u BIGINT UNSIGNED, t TINYINT(1), y YEAR, n DECIMAL(40,10), d DOUBLE, bits BIT(10),
		c CHAR(3), v VARCHAR(20), e ENUM('glad'), x TEXT, j JSON, bin VARBINARY(9), lob BLOB, at DATETIME(1), day DATE, clock TIME)`)
	b.exec(t, `INSERT INTO kinds VALUES (-9223372036854775808, 18446744073709551615, TRUE, 2026, 12345678901234567890.10, 1e300, 513,
		'é', '<"\\>', 'glad', '', '{"b": 1.5}', x'00ff5c', x'', '2026-12-24 18:00:00.5', '2026-12-24', '-18:00:00')`)
	p := b.open(t, `, "raw_sql": true`)
	json := `"{\"b\": 1.5}"` // MariaDB says that it is text
	if b.isMySQL() {
		json = `{"b": 1.5}`
	}
	for sql, want := range map[string]string{
		"SELECT i, u, t, y, n, d, bits FROM kinds":                    `{"i":"-9223372036854775808","u":"18446744073709551615","t":1,"y":2026,"n":"12345678901234567890.1000000000","d":1e+300,"bits":513}`,
		"SELECT c, v, e, x, j FROM kinds":                             `{"c":"é","v":"<\"\\>","e":"glad","x":"","j":` + json + `}`,
		"SELECT bin, lob, at, day, clock, NULL AS nothing FROM kinds": `{"bin":"AP9c","lob":"","at":"2026-12-24T18:00:00.5","day":"2026-12-24","clock":"-18:00:00","nothing":null}`,
	} {
		v := voteOf(t, p, branchOf(returning(sql)))
		if want = `{"r":[` + want + `]}`; v.Kind != txn.VoteReadOnly || v.Result != want {
			t.Errorf("%s: %s %q\n%s, want\n%s", sql, v.Kind, v.Reason, v.Result, want)
		}
	}
}

func TestVoteCarriesTheReturnedRows(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	b := sharedDatabase(t)
	b.exec(t, "CREATE TABLE orders (id INT AUTO_INCREMENT PRIMARY KEY, item VARCHAR(20)) AUTO_INCREMENT = 17")
	b.exec(t, "CREATE PROCEDURE both_orders() BEGIN SELECT id FROM orders; SELECT 'more'; END")
	p := b.open(t, `, "raw_sql": true`)
	br := branchOf(`{"statements": [
		{"sql": "INSERT INTO orders (item) VALUES (?)", "args": ["tea"], "expect_rows": 1},
		{"sql": "SELECT LAST_INSERT_ID() AS id", "returns": "order"},
		{"sql": "SELECT item FROM orders WHERE id = 0", "returns": "none", "expect_rows": 0},
		{"sql": "INSERT INTO orders (item) VALUES ('milk')"},
		{"sql": "CALL both_orders()", "returns": "all"}]}`)
	if v := voteOf(t, p, br); v.Kind != txn.VoteCommit || v.Result != `{"order":[{"id":17}],"none":[],"all":[{"id":17},{"id":18}]}` {
		t.Errorf("%+v", v)
	}
	mustCommit(t, p, br)
	if !b.isMySQL() {
		br := branchOf(returning("INSERT INTO orders (item) VALUES ('salt'), ('bread') RETURNING id, item"))
		if v := voteOf(t, p, br); v.Result != `{"r":[{"id":19,"item":"salt"},{"id":20,"item":"bread"}]}` {
			t.Errorf("RETURNING: %+v", v)
		}
		mustAbort(t, p, br)
	}
	mustRefuse(t, p, branchOf(returning("UPDATE orders SET item = 'x'")), "no result set to return", "RETURNING")
	mustRefuse(t, p, branchOf(returning("SELECT id, item AS id FROM orders")), `duplicate column name "id"`)
	mustRefuse(t, p, branchOf(returning("SELECT id, item AS id FROM orders FOR UPDATE")), `duplicate column name "id"`)
	if n := b.number(t, "SELECT COUNT(*) FROM orders WHERE item = 'x'"); n != 0 {
		t.Errorf("refused branches changed %d orders", n)
	}
}

// Some of these statements would run for hours unless they are killed.
func TestOversizedResultCancelsTheStatement(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	b := sharedDatabase(t)
	b.exec(t, "CREATE TABLE ten (k INT)")
	b.exec(t, "INSERT INTO ten VALUES (1), (1), (1), (1), (1), (1), (1), (1), (1), (1)")
	p := b.open(t, `, "raw_sql": true`)
	const endless = "SELECT REPEAT('x', 20000) AS x, SLEEP(0.1) AS s FROM ten a JOIN ten b JOIN ten c JOIN ten d JOIN ten e"
	for _, sql := range []string{endless, endless + " FOR UPDATE", "SELECT REPEAT('x', 5000)"} {
		br := branchOf(returning(sql))
		mustRefuse(t, p, br, "limit of 4096 bytes", "return fewer rows")
		mustRefuse(t, p, br, "limit of 4096 bytes")
		mustPrepare(t, p, branchOf(add("a"))) // the participant still works
		b.endAll(t, p)
	}
}

// endAll aborts all prepared branches.
func (b *testDatabase) endAll(t testing.TB, p *participant) {
	t.Helper()
	all, err := p.Recover(callContext(t), cluster)
	if err != nil {
		t.Fatal(err)
	}
	for _, br := range all {
		br.Epoch = 1
		mustAbort(t, p, br)
	}
}

// AUTO_INCREMENT gives each run a new ID, so an unchanged result must have been stored.
func TestRepeatedPrepareReturnsTheSameResult(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	b := newTestDatabase(t, databases.ForTest(t, databases.MySQLOrMariaDB(), databases.Options{}))
	b.exec(t, "CREATE TABLE orders (id INT AUTO_INCREMENT PRIMARY KEY, item TEXT)")
	r := b.registered(t, b.server.DSN(b.database), `, "raw_sql": true`)
	first, second := openAs(t, r), openAs(t, r)
	long := strings.Repeat("é' \\", 600) // takes several rows
	br := branchOf(fmt.Sprintf(`{"statements": [{"sql": "INSERT INTO orders (item) VALUES (?)", "args": [%q]},
		{"sql": "SELECT id, item FROM orders WHERE id = LAST_INSERT_ID()", "returns": "r"}]}`, long))
	want := voteOf(t, first, br)
	if want.Kind != txn.VoteCommit || want.Result != fmt.Sprintf(`{"r":[{"id":1,"item":%q}]}`, long) {
		t.Fatalf("%+v", want)
	}
	again := func(when string, p participants.Participant) {
		t.Helper()
		br.Epoch++
		if v := voteOf(t, p, br); v != want {
			t.Errorf("prepared again %s: %+v, want %+v", when, v, want)
		}
	}
	again("by the same node", first)
	again("by another", second)
	first.Close()
	again("after the driver has ended", second)
	if err := b.server.Kill(); err != nil {
		t.Fatal(err)
	}
	if err := b.server.Restart(callContext(t)); err != nil {
		t.Fatal(err)
	}
	again("after the server was killed", second)
	mustCommit(t, second, br)
	if n := b.number(t, "SELECT COUNT(*) FROM orders"); n != 1 {
		t.Errorf("%d orders", n)
	}
	if v := voteOf(t, second, br); v.Kind != txn.VoteCommit {
		t.Errorf("prepared again after the commit: %+v", v)
	}
}

func TestOnlyTransientFailuresAreRetryable(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	b := sharedDatabase(t)
	b.exec(t, "CREATE PROCEDURE race() SIGNAL SQLSTATE '40001' SET MESSAGE_TEXT = 'somebody was faster'")
	b.exec(t, "CREATE PROCEDURE rule() SIGNAL SQLSTATE '45000' SET MESSAGE_TEXT = 'sold out'")
	p := b.open(t, `, "raw_sql": true`+shortLocks)
	holder := branchOf(add("x"))
	mustPrepare(t, p, holder)
	aborted := branchOf(add("y"))
	mustAbort(t, p, aborted)
	for _, tt := range []struct {
		what  string
		retry bool
		br    participants.Branch
	}{
		{"a lock timeout", true, branchOf(add("x"))},
		{"a lock timeout of a query", true, branchOf(raw("SELECT n FROM counter WHERE name = 'x' FOR UPDATE"))},
		{"an abort that came first", true, aborted},
		{"a procedure signals a conflict", true, branchOf(raw("CALL race()"))},
		{"a procedure signals a rule violation", false, branchOf(raw("CALL rule()"))},
		{"a duplicate key", false, branchOf(`{"name": "sit", "args": ["seat"]}`)},
		{"an expectation", false, branchOf(`{"name": "debit", "args": ["1", "nobody", "1"]}`)},
		{"bad SQL", false, branchOf(raw("SELECT"))},
	} {
		first := voteOf(t, p, tt.br)
		if first.Kind != txn.VoteAbort || first.Retry != tt.retry {
			t.Errorf("%s: %+v, want a no vote with retry %t", tt.what, first, tt.retry)
		}
		if again := voteOf(t, p, tt.br); again != first {
			t.Errorf("%s again: %+v, want %+v", tt.what, again, first)
		}
	}
	mustAbort(t, p, holder)
}
