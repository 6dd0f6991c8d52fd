package mysql

// These tests check which statements a branch may run, and that values are stored exactly or
// rejected.

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/participanttest/databases"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

const rawSQL = `, "raw_sql": true`

// newRawDatabase returns a database and a participant that allows raw SQL.
func newRawDatabase(t testing.TB) (*testDatabase, *participant) {
	t.Helper()
	b := sharedDatabase(t)
	return b, b.open(t, rawSQL)
}

// Each of these votes no with a reason, has no effect, and leaves the connection usable (R8).
func TestInvalidStatementsVoteNoWithAReason(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	b, p := newRawDatabase(t)
	b.exec(t, "CREATE PROCEDURE sneak() BEGIN INSERT INTO counter VALUES ('sneak', 1); COMMIT; END")
	b.exec(t, "CREATE PROCEDURE mimic() BEGIN INSERT INTO counter VALUES ('mimic', 1); SIGNAL SQLSTATE '45000' SET MYSQL_ERRNO = 1440, MESSAGE_TEXT = 'sold out'; END")
	b.exec(t, "CREATE PROCEDURE define() CREATE TABLE defined (a INT)")
	b.exec(t, "INSERT INTO account VALUES ('alice', 10)")
	for payload, words := range map[string][]string{
		raw("COMMIT"): {"COMMIT is not allowed"},
		raw("UPDATE account SET balance = 0; COMMIT"):             {"one statement"},
		raw("UPDATE account SET balance = 0 WHERE id = 'x'' OR "): {"quote"},
		raw("CALL sneak()"):                                     {"1399"},
		raw("CALL mimic()"):                                     {"1440", "sold out"},
		raw("CALL define()"):                                    {"1399"},
		raw("UPDATE nothing SET a = 1"):                         {"1146", "42S02"},
		raw("UPDATE account SET balance = ? WHERE id = ?", "1"): {"2 placeholders for 1 args"},
		raw("INSERT INTO taken VALUES (?)", `"seat"`):           {"duplicate key", "1062", "seat"},
		raw("SELECT SLEEP(0) INTO @x"):                          {"SELECT INTO"},
		raw("SELECT n FROM counter FOR UPDATE INTO @x"):         {"SELECT INTO"},
		`{"name": "debit", "args": {"account": "alice", "amount": 10.01}}`: {
			`statement "debit" touched 0 rows, expected 1`},
		`{"name": "steal"}`: {`statement "steal" is not in the catalogue`},
		`{"sql": "SELECT n FROM counter FOR UPDATE", "expect_rows": 1}`: {"touched 0 rows, expected 1"},
		`{"sql": "SELECT n FROM counter", "expect_rows": 1}`:            {"touched 0 rows, expected 1"},
		`{}`: {"at least one statement"},
	} {
		mustRefuse(t, p, branchOf(payload), words...)
		if all := b.prepared(t); strings.Contains(all, cluster) {
			t.Fatalf("after %s: %s is prepared", payload, all)
		}
	}
	if n := b.count(t, "sneak"); n != 0 {
		t.Errorf("the procedure has counted %d", n)
	}
	if n := b.number(t, "SELECT COUNT(*) FROM information_schema.tables WHERE table_schema = DATABASE() AND table_name = 'defined'"); n != 0 {
		t.Error("the procedure has made a table")
	}
}

func TestSupportedStatementsCommit(t *testing.T) {
	t.Parallel()
	b, p := newRawDatabase(t)
	b.exec(t, "CREATE PROCEDURE pay(IN who VARCHAR(64)) BEGIN SELECT 1; UPDATE account SET balance = balance + 1 WHERE id = who; SELECT 2; END")
	b.exec(t, "INSERT INTO account VALUES ('alice', 10), ('bob', 123456789012345678.90)")
	returning := " RETURNING name"
	if b.isMySQL() {
		returning = "" // MySQL has no RETURNING
	}
	for _, payload := range []string{
		raw("CALL pay(?)", `"alice"`),
		raw("INSERT INTO taken VALUES (?)"+returning, `"one"`),
		`{"sql": "INSERT INTO taken VALUES (?), (?)` + returning + `", "args": ["two", "it's \\ \"three\" ; -- é"], "expect_rows": 2}`,
		`{"sql": "SELECT id FROM account WHERE id = ? FOR UPDATE", "args": ["alice"], "expect_rows": 1}`,
		`{"sql": "UPDATE account SET balance = balance WHERE id = 'alice'", "expect_rows": 1}`, // matched, not changed
		// As a string, the number would be a floating point one with 15 digits.
		`{"sql": "UPDATE account SET balance = balance - ? WHERE id = 'bob' AND balance = ?", "args": [0.01, 123456789012345678.90], "expect_rows": 1}`,
		`{"statements": [{"name": "add", "args": ["x"]}, {"name": "look", "args": ["x"]}, {"name": "debit", "args": {"account": "alice", "amount": 1.5}}]}`,
	} {
		branch := branchOf(payload)
		mustPrepare(t, p, branch)
		mustCommit(t, p, branch)
	}
	for query, want := range map[string]int{
		"SELECT COUNT(*) FROM taken": 4,
		"SELECT n FROM counter":      1,
		"SELECT COUNT(*) FROM account WHERE id = 'alice' AND balance = 9.5":                   1,
		"SELECT COUNT(*) FROM account WHERE id = 'bob' AND balance = 123456789012345678.89":   1,
		`SELECT COUNT(*) FROM taken WHERE name = 'it''s \\ "three" ; -- é'`:                   1,
		"SELECT COUNT(*) FROM decree_branch WHERE state = 'prepared'":                         7,
		"SELECT COUNT(*) FROM decree_branch WHERE owner NOT REGEXP '^[0-9]+ [0-9]+ decree:.'": 0,
	} {
		if got := b.number(t, query); got != want {
			t.Errorf("%s: %d, want %d", query, got, want)
		}
	}
}

// A row counts once whether it is inserted, changed or unchanged. The server's own count is
// accepted too, for existing catalogues.
func TestUpsertsCountRows(t *testing.T) {
	t.Parallel()
	b, p := newRawDatabase(t)
	b.exec(t, "CREATE TABLE wallet (owner VARCHAR(9) PRIMARY KEY, cents INT, tag INT UNIQUE)")
	const upsert = " ON DUPLICATE KEY UPDATE cents = VALUES(cents)"
	for _, step := range []struct {
		sql    string
		expect int
		no     string
	}{
		{"INSERT INTO wallet VALUES ('a', 1, NULL)" + upsert, 1, ""}, // new
		{"INSERT INTO wallet VALUES ('a', 2, NULL)" + upsert, 1, ""}, // changed
		{"INSERT INTO wallet VALUES ('a', 2, NULL)" + upsert, 1, ""}, // unchanged
		{"INSERT INTO wallet VALUES ('a', 3, NULL)" + upsert, 2, ""}, // as the server counts
		{"INSERT INTO wallet VALUES ('a', 3, NULL)" + upsert, 2, "touched 1 rows, expected 2"},
		{"INSERT INTO wallet VALUES ('a', 4, NULL)" + upsert, 0, "touched 1 rows, expected 0"},
		{"INSERT INTO wallet VALUES ('a', 4, NULL), ('b', 4, NULL), ('c', 1, NULL)" + upsert, 3, ""},
		{"INSERT INTO wallet VALUES ('a', 5, NULL), ('b', 5, NULL)" + upsert, 1, "touched 2 rows, expected 1"},
		{"INSERT INTO wallet SELECT owner, 6, NULL FROM wallet WHERE owner < 'c'" + upsert, 2, ""},
		{"INSERT INTO wallet SELECT CONCAT(owner, owner), 7, NULL FROM wallet WHERE owner < 'c'" + upsert, 1, "touched 2 rows, expected 1"},
		{"REPLACE INTO wallet VALUES ('a', 7, NULL)", 1, ""},
		{"REPLACE INTO wallet VALUES ('d', 7, 1)", 1, ""},
		{"REPLACE INTO wallet VALUES ('a', 8, 1)", 1, ""}, // replaces two rows
		{"REPLACE INTO wallet SET owner = 'a', cents = 9", 2, ""},
	} {
		branch := branchOf(fmt.Sprintf(`{"sql": %q, "expect_rows": %d}`, step.sql, step.expect))
		if step.no != "" {
			mustRefuse(t, p, branch, step.no)
			continue
		}
		mustPrepare(t, p, branch)
		mustCommit(t, p, branch)
	}
	if n := b.number(t, "SELECT SUM(cents) FROM wallet"); n != 9+6+1 {
		t.Errorf("the wallets hold %d, want 16", n)
	}
}

// A prepare beyond max_connections waits, and its error names the setting (R14). Commits and aborts
// still get through, and free connections.
func TestConnectionsAreBounded(t *testing.T) {
	t.Parallel()
	b := sharedDatabase(t)
	p := b.open(t, `, "max_connections": 2`)
	one, two, three := branchOf(add("x")), branchOf(add("y")), branchOf(add("z"))
	mustPrepare(t, p, one)
	mustPrepare(t, p, two)
	for range p.branchPool.size {
		if !b.isMySQL() {
			break // on MariaDB, the prepared branches already fill the pool
		}
		s, err := p.branchPool.take(callContext(t))
		if err != nil {
			t.Fatal(err)
		}
		defer p.branchPool.put(s)
	}
	// On a busy machine the deadline may pass before the prepare waits for a connection.
	poll.NoError(t, "an error that names max_connections", func() error {
		ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
		defer cancel()
		v, err := p.Prepare(ctx, three)
		if err == nil {
			t.Fatalf("prepare beyond the bound: %s %q, want an error", v.Kind, v.Reason)
		}
		if strings.Contains(err.Error(), "max_connections") {
			return nil
		}
		return err
	})
	mustAbort(t, p, three) // this does not use the branch pool
	mustCommit(t, p, one)
	if b.isMySQL() {
		mustCommit(t, p, two)
		return
	}
	four := branchOf(add("z"))
	mustPrepare(t, p, four)
	mustCommit(t, p, two)
	mustCommit(t, p, four)
	if n := b.number(t, "SELECT SUM(n) FROM counter"); n != 3 {
		t.Errorf("%d effects, want 3", n)
	}
}

// A driver that cached prepared statements could use stale column types.
func TestArgumentsFollowAnAlteredColumn(t *testing.T) {
	t.Parallel()
	b, p := newRawDatabase(t)
	b.exec(t, "CREATE TABLE visit (id INT PRIMARY KEY, at DATETIME NOT NULL, name VARCHAR(20) CHARACTER SET latin1 NOT NULL)")
	add := func(id, at, name string) participants.Branch {
		return branchOf(raw("INSERT INTO visit VALUES (?, ?, ?)", id, at, name))
	}
	stored := func(branch participants.Branch, query string) {
		t.Helper()
		mustPrepare(t, p, branch)
		mustCommit(t, p, branch)
		if n := b.number(t, "SELECT COUNT(*) FROM visit WHERE "+query); n != 1 {
			t.Errorf("%d rows have %s, want 1", n, query)
		}
	}
	stored(add("1", `"2026-06-01 12:00:00"`, `"é"`), "id = 1 AND at = '2026-06-01 12:00' AND name = 'é'")
	mustRefuse(t, p, add("3000000000", `"2026-06-01 12:00:00"`, `"é"`), "Out of range")
	mustRefuse(t, p, add("2", `"2026-06-01 12:00:00"`, `"👍"`), "1366")
	b.exec(t, "ALTER TABLE visit MODIFY id BIGINT, MODIFY at TIMESTAMP(3) NOT NULL, MODIFY name VARCHAR(20) CHARACTER SET utf8mb4 NOT NULL")
	stored(add("3000000000", `"2026-06-01 12:00:00.125"`, `"👍"`), "id = 3000000000 AND at = '2026-06-01 12:00:00.125' AND HEX(name) = 'F09F918D'")
}

// Text is stored exactly or rejected, even on a server that would substitute question marks.
func TestTextIsStoredExactlyOrRejected(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	server := databases.ForTest(t, databases.MySQLOrMariaDB(), databases.Options{Settings: map[string]string{"sql_mode": "", "character_set_server": "latin1"}})
	b := newTestDatabase(t, server)
	p := b.open(t, rawSQL)
	b.exec(t, "CREATE TABLE half (v TEXT CHARACTER SET utf8mb4)")
	mustRefuse(t, p, branchOf(`{"sql": "INSERT INTO half VALUES (?)", "args": ["half an emoji \ud83d"]}`))
	mustRefuse(t, p, branchOf("{\"sql\": \"INSERT INTO half VALUES (?)\", \"args\": [\"no UTF-8 \xe9\"]}"))
	for set, checkMode := range map[string]map[string]bool{
		"latin1":  {`"é€"`: true, `"ж"`: false, `"👍"`: false},
		"utf8mb3": {`"é€ж"`: true, `"👍"`: false},
		"utf8mb4": {`"é€ж👍"`: true, `"\u0001\\'\""`: true},
		"ucs2":    {`"é€ж"`: true, `"👍"`: false},
		"binary":  {`"é👍"`: true},
	} {
		b.exec(t, "CREATE TABLE "+set+"_text (v VARCHAR(40) CHARACTER SET "+set+")")
		for text, usable := range checkMode {
			branch := branchOf(typed("INSERT INTO "+set+"_text VALUES (?)", map[bool]string{true: `"text"`}[set == "binary"], text))
			if !usable {
				mustRefuse(t, p, branch, "Incorrect string value")
				continue
			}
			mustPrepare(t, p, branch)
			mustCommit(t, p, branch)
			if n := b.number(t, "SELECT COUNT(*) FROM "+set+"_text WHERE CONVERT(v USING utf8mb4) = BINARY JSON_UNQUOTE(?)", text); n != 1 {
				t.Errorf("%s: %d rows hold %s, want 1", set, n, text)
			}
		}
	}
}

// After the server has rolled back an attempt, a duplicate may prepare under the same XID and vote
// yes. The first attempt's cleanup must not roll that back (R7).
func TestUndoDoesNotRollBackAPreparedDuplicate(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	b := sharedDatabase(t)
	p := b.open(t, "")
	branch := branchOf(add("x"))
	mustPrepare(t, p, branch)
	s, err := p.branchPool.take(callContext(t))
	if err != nil {
		t.Fatal(err)
	}
	p.undo(callContext(t), s, xidOf(branch))
	p.branchPool.put(s)
	mustCommit(t, p, branch)
	if n := b.count(t, "x"); n != 1 {
		t.Errorf("the counter is %d, want 1", n)
	}
}
