package mysql

import (
	"slices"
	"strings"
	"testing"

	"github.com/decree-tx/decree/participants/participanttest/databases"
	"github.com/decree-tx/decree/participants/participanttest/tier"
	"github.com/decree-tx/decree/participants/statements"
)

// The definition is as MySQL 8.4 prints it.
var keyedTable = strings.ReplaceAll(`CREATE TABLE ~t~ (
  ~shop~ int NOT NULL,
  ~Id~ varchar(20) NOT NULL,
  ~n~ decimal(10,2) DEFAULT NULL COMMENT 'KEY (n)',
  ~owner~ int DEFAULT NULL,
  ~base~ int DEFAULT NULL,
  ~middle~ int GENERATED ALWAYS AS ((~base~ + 1)) VIRTUAL,
  ~top~ int GENERATED ALWAYS AS ((~middle~ + 1)) VIRTUAL,
  ~doubled~ int DEFAULT NULL,
  ~note~ text,
  ~changed~ timestamp NULL DEFAULT CURRENT_TIMESTAMP ON UPDATE CURRENT_TIMESTAMP,
  PRIMARY KEY (~shop~,~Id~ DESC),
  UNIQUE KEY ~u~ (((~doubled~ * 2))),
  KEY ~n~ (~owner~) /*!80000 INVISIBLE */,
  KEY ~top~ (~top~),
  FULLTEXT KEY ~note~ (~note~),
  CONSTRAINT ~f~ FOREIGN KEY (~owner~) REFERENCES ~o~ (~n~) ON UPDATE CASCADE,
  CONSTRAINT ~c~ CHECK ((~n~ >= 0))
) ENGINE=InnoDB`, "~", "`")

func TestOnlyAnUpdateByPrimaryKeyThatChangesNoIndexCannotWait(t *testing.T) {
	const key, notKeyed = " WHERE shop = 1 AND id = ?", "by its primary key"
	for _, c := range []struct{ sql, definition, want string }{
		{"UPDATE t SET n = n + ?" + key + " AND n >= ?", keyedTable, ""},
		{"UPDATE d.t AS a SET a.N = IF(n, 1, 2), `changed` = NOW() WHERE owner = 1 AND 'x' = a.id AND shop = ? LIMIT 1", keyedTable, ""},
		{"UPDATE t SET n = 1 WHERE ((t.id = ?) AND shop = 1 AND (n > 0 OR n IS NULL))", keyedTable, ""},
		{"UPDATE t SET n = 1 WHERE shop = 1 AND (id = ? OR n = 0)", keyedTable, notKeyed},
		{"UPDATE t SET n = 1 WHERE shop = 1 AND (id = ?) IS FALSE", keyedTable, notKeyed},
		{"UPDATE t SET n = 1 WHERE shop = 1 AND (SELECT 1 AND id = ?)", keyedTable, notKeyed},
		{"UPDATE t SET n = 1 WHERE shop = 1", keyedTable, notKeyed},
		{"UPDATE t SET n = 1" + key + " OR n = 0", keyedTable, notKeyed},
		{"UPDATE t SET n = 1" + key + " + 1", keyedTable, notKeyed},
		{"UPDATE t SET n = 1 WHERE id = ? AND n BETWEEN 0 AND shop = 1", keyedTable, notKeyed},
		{"UPDATE t SET n = (SELECT MAX(n) FROM o)" + key, keyedTable, notKeyed},
		{"UPDATE t JOIN o SET t.n = 1" + key, keyedTable, notKeyed},
		{"DELETE FROM t" + key, keyedTable, notKeyed},
		{"INSERT INTO t VALUES () ON DUPLICATE KEY UPDATE n = 1", keyedTable, notKeyed},
		{"SELECT n FROM t" + key + " FOR UPDATE", keyedTable, notKeyed},
		{"UPDATE t SET n = 1" + key, strings.Replace(keyedTable, "` DESC", "`(5)", 1), notKeyed},
		{"UPDATE t SET n = 1" + key, strings.Replace(keyedTable, "PRIMARY KEY", "UNIQUE KEY `k`", 1), notKeyed},
		{"UPDATE t SET n = 1" + key, strings.Replace(keyedTable, "(`top`)", "(`changed`)", 1), "t.changed"},
		{"UPDATE t SET n = 1, id = 'b'" + key, keyedTable, "t.id"},
		{"UPDATE t SET n = 1, t.owner = 2" + key, keyedTable, "t.owner"},
		{"UPDATE t SET base = 1" + key, keyedTable, "t.base"},
		{"UPDATE t SET doubled = 1" + key, keyedTable, "t.doubled"},
		{"UPDATE t SET note = ''" + key, keyedTable, "t.note"},
	} {
		text, obstacle := readText(statements.Statement{SQL: c.sql})
		if obstacle == "" {
			obstacle = text.keyed.prove(&examinedTable{tableUse: text.tables[0], definition: []row{{"t", c.definition}}})
		}
		if (obstacle == "") != (c.want == "") || !strings.Contains(obstacle, c.want) {
			t.Errorf("%s: the obstacle is %q, want %q", c.sql, obstacle, c.want)
		}
	}
}

func TestLaterMemberChangesOnlyItsOwnRow(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	db := sharedDatabase(t)
	db.execAll(t, "CREATE TABLE stock (shop INT, item BINARY(2), n INT, PRIMARY KEY (shop, item), KEY (item))",
		"INSERT INTO stock VALUES (1, 'aa', 0), (1, 'bb', 0), (2, 'aa', 0)")
	p := db.open(t, rawSQL)
	const sql = `{"sql": " UPDATE stock SET n = n + ? WHERE item = ? AND shop = ?;", "types": [null, "bytes", null], "expect_rows": 1, "args": `
	wantFailed(t, p, nil, sql+`[1, "YWE=", 1]}`, sql+`[10, "YWE=", 2]}`, sql+`[100, "YWE=", 2]}`)
	wantFailed(t, p, []int{1}, sql+`[1, "YWE=", 1]}`, sql+`[1, "YmI=", 2]}`)
	if sum := db.number(t, "SELECT SUM(n * shop) FROM stock WHERE item = 'aa'"); sum != 221 {
		t.Errorf("the weighted sum is %d, want 221", sum)
	}
}

func TestStatementThatCouldWaitForTheAutoIncLockRunsAlone(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	db := newTestDatabase(t, databases.ForTest(t, databases.MySQLOrMariaDB(), databases.Options{}))
	if db.isMySQL() { // It batches no insert.
		return
	}
	db.execAll(t, "CREATE TABLE entry (id INT AUTO_INCREMENT PRIMARY KEY, n INT)",
		"CREATE TRIGGER audit AFTER DELETE ON account FOR EACH ROW INSERT INTO entry VALUES ()")
	for _, c := range []struct{ sql, want string }{
		{"INSERT INTO entry (n) VALUES (1)", "the AUTO-INC lock of the table entry"},
		{"DELETE FROM account", "innodb_autoinc_lock_mode = 2"},
		{"UPDATE entry SET n = 1", ""},
		{"INSERT INTO counter SELECT id, n FROM entry", ""},
	} {
		wantObstacle(t, db.openWith(t, db.server.DSN(db.database), c.sql, true), c.want)
	}
}

func TestLaterMemberThatNeedsItsOwnRoundTripIsBlocked(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	db := sharedDatabase(t)
	db.exec(t, "CREATE TABLE floats (f FLOAT)")
	p, first, second := db.open(t, rawSQL), db.bump(t, "a"), db.bump(t, "b")
	if !db.isMySQL() {
		second = together(second, returning("SELECT f FROM floats"))
	}
	defer db.block(t, "b")()
	if pass := mustRunBatch(t, p, branchOf(""), membersOf(first, second)); !slices.Equal(pass.Blocked, []int{1}) {
		t.Errorf("the pass is %+v, want the second member to be blocked", pass)
	}
}
