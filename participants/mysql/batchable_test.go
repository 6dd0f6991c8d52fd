package mysql

import (
	"fmt"
	"strings"
	"testing"

	"github.com/decree-tx/decree/participants/statements"
)

func TestTextShowsEveryTableAndItsEvents(t *testing.T) {
	for sql, want := range map[string]string{
		"INSERT INTO a (x, y) VALUES (?, NOW()), (1, (SELECT 1 FROM b))":                 "a[INSERT] b[]",
		"INSERT d.`a``b` SET x = 1, y = 2 ON DUPLICATE KEY UPDATE x = VALUES(x), y = 1":  "a`b[INSERT UPDATE]",
		"INSERT INTO a (SELECT x, y FROM b, c)":                                          "a[INSERT] b[] c[]",
		"REPLACE LOW_PRIORITY INTO a PARTITION (p) VALUE (REPLACE(?, 'a', 'b'))":         "a[INSERT DELETE]",
		"UPDATE a JOIN b ON a.x IN (1, 2), (c, d) SET x = 1, y = EXTRACT(DAY FROM z)":    "a[UPDATE] b[UPDATE] c[UPDATE] d[UPDATE]",
		"UPDATE a, (SELECT x, y FROM b) returning, c SET a.from = 1":                     "a[UPDATE] b[] c[UPDATE]",
		"DELETE t FROM a t STRAIGHT_JOIN b IGNORE INDEX (i, j) JOIN c USING (x), d":      "a[DELETE] b[DELETE] c[DELETE] d[DELETE]",
		"DELETE FROM a WHERE x = ANY (SELECT x FROM \"b\") ORDER BY x, y RETURNING x, y": "a[DELETE] b[]",
		"SELECT 1.FROM a UNION SELECT x FROM DUAL, b GROUP BY x, y FOR UPDATE":           "a[] b[]",
	} {
		text, obstacle := readText(statements.Statement{SQL: sql})
		if obstacle != "" || text.calls != nil {
			t.Fatalf("%s: got %+v and the obstacle %q", sql, text, obstacle)
		}
		var got []string
		for _, use := range text.tables {
			got = append(got, fmt.Sprint(use.name, use.events))
		}
		if got := strings.ReplaceAll(strings.Join(got, " "), " [", "["); got != want {
			t.Errorf("%s: got %s, want %s", sql, got, want)
		}
	}
}

func TestTextObstacles(t *testing.T) {
	for _, c := range []struct {
		sql, want string
		trustable bool
	}{
		{"UPDATE a SET x = @n", "session variable", false},
		{"UPDATE a SET x = @@identity", "session variable", false},
		{"INSERT INTO a VALUES (last_insert_id())", "LAST_INSERT_ID", false},
		{"INSERT INTO a VALUES (`row_count` ())", "ROW_COUNT", false},
		{"SELECT FOUND_ROWS()", "FOUND_ROWS", false},
		{"SELECT GET_LOCK('a', 0)", "GET_LOCK", false},
		{"SELECT x FROM a FOR UPDATE SKIP LOCKED", "SKIP LOCKED", false},
		{"SELECT x FROM a FOR UPDATE NOWAIT", "NOWAIT", false},
		{"SELECT x FROM a FOR UPDATE WAIT 1", "WAIT", false},
		{"SELECT x FROM a LOCK IN SHARE MODE", "shared locks", false},
		{"SELECT PREVIOUS VALUE FOR s", "PREVIOUS VALUE", false},
		{"DELETE FROM a WHERE MATCH (x) AGAINST ('y')", "MATCH", false},
		{"UPDATE /*+ SET_VAR(sql_mode = '') */ a SET x = 1", "comments", false},
		{"UPDATE a /*!, b */ SET x = 1", "comments", false},
		{"WITH a AS (SELECT 1 FROM a) SELECT 1 FROM a", "WITH", false},
		{"UPDATE LOW_PRIORITY IGNORE a SET x = 1", "IGNORE", false},
		{"DELETE QUICK IGNORE FROM a", "IGNORE", false},
		{"INSERT IGNORE a VALUES (1) ON DUPLICATE KEY UPDATE x = 2", "IGNORE", false},
		{"INSERT INTO a TABLE b", "TABLE", false},
		{"DELETE FROM a USING (a, b)", "USING", false},
		{"SELECT 1 FROM a USE INDEX FOR ORDER BY (i), b", "FOR", false},
		{"SELECT 1 FROM { OJ a LEFT JOIN b ON 1 }", "{", false},
		{"SELECT 1 FROM JSON_TABLE(x, '$' COLUMNS (y INT PATH '$')) t", "JSON_TABLE", false},
		{"SELECT COUNT (x) FROM a", "space", false},
		{"SELECT ?abs(1)", "placeholder", false},
		{"UPDATE a SET x = price(x)", "PRICE", true},
		{"UPDATE a SET x = shop.abs(x)", "ABS", true},
		{"UPDATE a SET x = `count`(x)", "COUNT", true},
		{"CALL uuid_to_bin", "UUID_TO_BIN", true},
	} {
		if got := textObstacle(statements.Statement{SQL: c.sql}); !strings.Contains(got, c.want) {
			t.Errorf("%s: the obstacle is %q, want %s", c.sql, got, c.want)
		}
		if got := textObstacle(statements.Statement{SQL: c.sql, Batch: statements.BatchTrusted}); (got == "") != c.trustable {
			t.Errorf(`%s with "batch": true: the obstacle is %q`, c.sql, got)
		}
	}
}

func TestGrantsGiveTheTriggerPrivilege(t *testing.T) {
	for grants, want := range map[string]bool{
		"GRANT ALL PRIVILEGES ON *.* TO u":                                  true,
		"GRANT SELECT, TRIGGER ON `my\\_db`.* TO u":                         true,
		`GRANT UPDATE ("on"), TRIGGER ON "my_db"."t" TO u`:                  true,
		"GRANT TRIGGER ON `my_db`.* TO u;GRANT SELECT ON `other%`.* TO u":   true,
		"GRANT TRIGGER ON `my_db`.* TO u;GRANT SELECT ON `my\\_d%`.* TO u":  false,
		"GRANT TRIGGER ON *.* TO u;REVOKE TRIGGER ON `my_db`.* FROM u":      false,
		"GRANT UPDATE (`trigger`) ON `my_db`.`t` TO u;GRANT `trigger` TO u": false,
		"GRANT TRIGGER ON `my_db`.`other` TO u;GRANT ALL ON `my%`.* TO u":   false,
		"GRANT ALL ON PROCEDURE `my_db`.`t` TO u":                           false,
	} {
		var lines []row
		for line := range strings.SplitSeq(grants, ";") {
			lines = append(lines, row{line})
		}
		if got := grantsTrigger(lines, relation{database: "my_db", name: "t"}); got != want {
			t.Errorf("%s: got %t, want %t", grants, got, want)
		}
	}
}

func FuzzReadText(f *testing.F) {
	f.Add("UPDATE a JOIN (b, c) ON f(?) SET x = (SELECT 1 FROM d.e)")
	f.Fuzz(func(t *testing.T, sql string) {
		textObstacle(statements.Statement{SQL: sql})
		tableObstacle(sql, &mysqlServer)
		bodyObstacle(sql)
		readKeys(sql)
		parseGrant(sql)
	})
}

func TestBodyMayUseOnlyTheInsertIDOfItsOwnEarlierStatement(t *testing.T) {
	for body, refused := range map[string]bool{
		"INSERT INTO history VALUES (LAST_INSERT_ID())":                                true,
		"BEGIN UPDATE a SET n = ROW_COUNT(); END":                                      true,
		"BEGIN INSERT INTO a VALUES (); INSERT INTO b VALUES (LAST_INSERT_ID()); END":  false,
		"BEGIN UPDATE a SET n = 1; IF ROW_COUNT() = 0 THEN DELETE FROM b; END IF; END": false,
	} {
		if got := bodyObstacle(body); (got != "") != refused {
			t.Errorf("%s: the obstacle is %q", body, got)
		}
	}
}
