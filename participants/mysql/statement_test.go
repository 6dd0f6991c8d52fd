package mysql

// These tests check that a request cannot hide a second statement in its SQL, that transaction and
// session commands are rejected by name, and that numbers keep every digit.

import (
	"encoding/json"
	"strings"
	"testing"
	"unicode/utf8"
)

func TestCompileRejectsUnsafeStatements(t *testing.T) {
	for sql, word := range map[string]string{
		"":                                       "empty",
		" ; ":                                    "empty",
		"COMMIT":                                 "COMMIT is not allowed",
		"rollback":                               "ROLLBACK is not allowed",
		"BEGIN":                                  "BEGIN is not allowed",
		"START TRANSACTION":                      "START is not allowed",
		"SAVEPOINT a":                            "SAVEPOINT is not allowed",
		"XA END 'a'":                             "XA is not allowed",
		"SET autocommit = 0":                     "SET is not allowed",
		"LOCK TABLES account WRITE":              "LOCK is not allowed",
		"CREATE TABLE x (a INT)":                 "CREATE is not allowed",
		"DROP TABLE account":                     "DROP is not allowed",
		"ALTER TABLE account ADD b INT":          "ALTER is not allowed",
		"TRUNCATE account":                       "TRUNCATE is not allowed",
		"LOAD DATA LOCAL INFILE 'x' INTO y":      "LOAD is not allowed",
		"KILL 1":                                 "KILL is not allowed",
		"PREPARE s FROM 'COMMIT'":                "PREPARE is not allowed",
		"EXECUTE IMMEDIATE 'COMMIT'":             "EXECUTE is not allowed",
		"DO GET_LOCK('a', 0)":                    "DO is not allowed",
		"SELECT get_lock('a', 0)":                "GET_LOCK",
		"SELECT RELEASE_ALL_LOCKS()":             "RELEASE_ALL_LOCKS",
		"SELECT `release_all_locks`()":           "RELEASE_ALL_LOCKS",
		"INSERT INTO a SELECT `Get_Lock`('a',0)": "GET_LOCK",
		"SELECT 1 INTO OUTFILE '/tmp/x'":         "SELECT INTO",
		"SELECT 1 FOR UPDATE INTO OUTFILE '/x'":  "SELECT INTO",
		"SELECT 1e0INTO OUTFILE '/x'":            "SELECT INTO",
		"SELECT .5INTO OUTFILE '/x'":             "SELECT INTO",
		"SELECT 1; COMMIT":                       "one statement",
		"SELECT ';'":                             "one statement",
		"SELECT 1 -- more":                       "comments",
		"SELECT 1 # more":                        "comments",
		"SELECT 1 /* more */":                    "comments",
		"SELECT 1 /*! , SLEEP(1) */":             "comments",
		"/*M!100000 COMMIT */":                   "comments",
		"SELECT 1 /* open":                       "comments",
		"SELECT 'open":                           "quote",
		"SELECT `open":                           "quote",
		`SELECT 'open\'`:                         "quote",
		"SELECT 1 \x01":                          "control",
		"(SELECT 1)/* */":                        "comments",
		"UPDATE account SET id = 'a' WHERE --1":  "comments",
	} {
		if _, err := compile(sql); err == nil || !strings.Contains(err.Error(), word) {
			t.Errorf("%q: %v, want a word about %q", sql, err, word)
		}
	}
}

func TestCompileFindsPlaceholdersAndKinds(t *testing.T) {
	for sql, want := range map[string]struct {
		args               int
		reads, rows, calls bool
	}{
		"SELECT n FROM counter WHERE name = ?;":                    {args: 1, reads: true, rows: true},
		"select '?', \"?\", `?`, '''?''', '\\'?' from x where a=?": {args: 1, reads: true, rows: true},
		"(SELECT 1) UNION (SELECT 2)":                              {reads: true, rows: true},
		"WITH a AS (SELECT 1) SELECT * FROM a":                     {reads: true, rows: true},
		"VALUES (1), (2)":                                          {reads: true, rows: true},
		"SELECT n FROM counter FOR UPDATE":                         {rows: true},
		"SELECT n FROM counter LOCK IN SHARE MODE":                 {rows: true},
		"SELECT n FROM counter FOR SHARE":                          {rows: true},
		"SELECT updated FROM share":                                {reads: true, rows: true},
		"UPDATE a SET b = b - ? WHERE c = ?":                       {args: 2},
		"INSERT INTO a VALUES (?, ?, ?)":                           {args: 3},
		"INSERT INTO a VALUES (1) RETURNING id":                    {rows: true},
		"REPLACE a VALUES (1)":                                     {},
		"DELETE FROM a":                                            {},
		"CALL pay(?)":                                              {args: 1, calls: true},
	} {
		c, err := compile(sql)
		if err != nil {
			t.Errorf("%q: %v", sql, err)
			continue
		}
		if len(c.parts)-1 != want.args || c.reads != want.reads || c.rows != want.rows || c.calls != want.calls {
			t.Errorf("%q: %d args, %+v; want %+v", sql, len(c.parts)-1, c, want)
		}
	}
}

func TestCompileCountsTheRowsOfAnInsert(t *testing.T) {
	for sql, want := range map[string]struct {
		upserts bool
		given   int64
	}{
		"INSERT INTO a VALUES (?, ?)": {false, 1},
		"INSERT INTO a (b, c) VALUES (f(1), 2), (3, (4)) ON DUPLICATE KEY UPDATE b=VALUES(b)": {true, 2},
		"insert a value (1) as new (x) on duplicate key update b = x":                         {true, 1},
		"REPLACE a VALUES (1), (2), (3)":                                                      {true, 3},
		"REPLACE INTO a SET b = ?, c = (SELECT 1)":                                            {true, 1},
		"INSERT INTO a SET b = 1 ON DUPLICATE KEY UPDATE b = VALUES(b) + (1)":                 {true, 1},
		"INSERT INTO a (b) SELECT b FROM c ON DUPLICATE KEY UPDATE b = VALUES(b)":             {true, 0},
		"REPLACE INTO a (SELECT 1)":                                                           {true, 0},
	} {
		if c, err := compile(sql); err != nil || c.upserts != want.upserts || c.inserts != want.given {
			t.Errorf("%q: %+v, %v; want %+v", sql, c, err, want)
		}
	}
}

func TestTextKeepsNumbersAndLeavesStringsToTheLibrary(t *testing.T) {
	c, err := compile("SELECT ?, a -?, ?, ?, ?")
	if err != nil {
		t.Fatal(err)
	}
	text, rest, err := c.text([]any{json.Number("12345678901234567890.10"), json.Number("-5"), true, nil, "it's"})
	if err != nil {
		t.Fatal(err)
	}
	if want := "SELECT  12345678901234567890.10 , a - -5 , 1, NULL, ?"; text != want {
		t.Errorf("text %q, want %q", text, want)
	}
	if len(rest) != 1 || rest[0] != "it's" {
		t.Errorf("left to the library: %v", rest)
	}
	for _, bad := range []string{"", "1; COMMIT", "0x1", "1e", "--1", "NaN", strings.Repeat("1", maxNumber+1), " 1", "1 ", "null"} {
		if text, err := number(json.Number(bad)); err == nil {
			t.Errorf("the number %q becomes %q", bad, text)
		}
	}
	if _, _, err := c.text(nil); err == nil {
		t.Error("no arguments fit five placeholders")
	}
}

// FuzzCompile checks that an accepted statement has no inner semicolon or comment, and that its
// parts join to the original text.
func FuzzCompile(f *testing.F) {
	for _, sql := range []string{"SELECT ?", "UPDATE a SET b = '\\'?' WHERE c = ?", "INSERT INTO `?` VALUES (\"?\", ?)", "SELECT 1 -- x", "SELECT é"} {
		f.Add(sql)
	}
	f.Fuzz(func(t *testing.T, sql string) {
		c, err := compile(sql)
		if err != nil {
			return
		}
		analyze(readTerms(sql, ""), len(c.parts)-1, func(relation) []column { return []column{{name: "b", class: binaryClass}} })
		whole := strings.Join(c.parts, "?")
		if strings.Contains(whole, ";") || strings.Contains(whole, "/*") {
			t.Fatalf("%q is taken", sql)
		}
		if !strings.Contains(sql, whole) {
			t.Fatalf("%q became %q", sql, whole)
		}
		if utf8.ValidString(sql) != utf8.ValidString(whole) && utf8.ValidString(sql) {
			t.Fatalf("%q was cut inside a character", sql)
		}
	})
}

func BenchmarkCompile(b *testing.B) {
	for b.Loop() {
		if _, err := compile("UPDATE `account` SET balance = balance + ?, note = 'it''s paid' WHERE id = ? AND balance + ? >= 0"); err != nil {
			b.Fatal(err)
		}
	}
}
