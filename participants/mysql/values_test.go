package mysql

import (
	"encoding/json"
	"flag"
	"fmt"
	"math"
	"math/rand/v2"
	"net/url"
	"strings"
	"testing"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants/participanttest/testseed"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

var valuesSeed = flag.Uint64("values-seed", testseed.Get(), "seed of TestValuesSurviveARoundTrip")

// The clock changes of the test zone, which is one hour ahead of UTC in winter and two in summer.
const (
	springForward = 1774746000 // 2026-03-29T01:00:00Z
	fallBack      = 1792890000 // 2026-10-25T01:00:00Z
)

// openInZone opens the database with sessions in a time zone that has clock changes. The test's
// own connections stay in UTC.
func (b *testDatabase) openInZone(t *testing.T) *participant {
	t.Helper()
	result, err := b.db.Exec("INSERT INTO mysql.time_zone (Use_leap_seconds) VALUES ('N')")
	if err != nil {
		t.Fatal(err)
	}
	id, _ := result.LastInsertId()
	b.exec(t, "INSERT INTO mysql.time_zone_name VALUES (?, ?)", b.database, id)
	b.exec(t, fmt.Sprintf("INSERT INTO mysql.time_zone_transition_type VALUES (%d, 0, 3600, 0, 'CET'), (%[1]d, 1, 7200, 1, 'CEST')", id))
	b.exec(t, fmt.Sprintf("INSERT INTO mysql.time_zone_transition VALUES (%d, %d, 1), (%[1]d, %[3]d, 0)", id, springForward, fallBack))
	dsn, separator := b.server.DSN(b.database), "?"
	if strings.Contains(dsn, "?") {
		separator = "&"
	}
	return b.openAt(t, dsn+separator+"time_zone="+url.QueryEscape("'"+b.database+"'"), `, "raw_sql": true`)
}

func typed(sql, types string, args ...string) string {
	return fmt.Sprintf(`{"sql": %q, "types": [%s], "args": [%s]}`, sql, types, strings.Join(args, ", "))
}

func commitPayload(t *testing.T, p *participant, payload string) {
	t.Helper()
	br := branchOf(payload)
	if v := voteOf(t, p, br); v.Kind != txn.VoteCommit {
		t.Fatalf("%s: %s %q", payload, v.Kind, v.Reason)
	}
	mustCommit(t, p, br)
}

// returnedValue is the JSON of the column v in the one row that a payload returns.
func returnedValue(t *testing.T, p *participant, payload string) string {
	t.Helper()
	v := voteOf(t, p, branchOf(strings.TrimSuffix(payload, "}")+`, "returns": "r"}`))
	var result struct{ R []struct{ V json.RawMessage } }
	if err := json.Unmarshal([]byte(v.Result), &result); err != nil || len(result.R) != 1 {
		t.Fatalf("%s: %s %q %s", payload, v.Kind, v.Reason, v.Result)
	}
	return string(result.R[0].V)
}

// randomColumn is a column type, the entry in "types" that it needs, and a source of SQL values.
type randomColumn struct {
	declared, types string
	value           func() string
}

func randomColumns(r *rand.Rand) []randomColumn {
	pick := func(from ...string) string { return from[r.IntN(len(from))] }
	repeat := func(most int, from ...string) (s string) {
		for range r.IntN(most + 1) {
			s += pick(from...)
		}
		return s
	}
	digits := func(most int) string { return repeat(most, strings.Split("0123456789", "")...) }
	signed := func(bits int) func() string {
		return func() string { return fmt.Sprint(int64(r.Uint64()) >> (64 - bits + r.IntN(3)*r.IntN(bits/2))) }
	}
	unsigned := func(bits int) func() string {
		return func() string { return fmt.Sprint(r.Uint64() >> (64 - bits)) }
	}
	text := func() string {
		return fmt.Sprintf("_utf8mb4 x'%x'", pick("007", "abcd", "1e3", "2026-10-25T02:30:00+01:00", repeat(9, "a", "'", `\`, "?", "é", "😀", "\x00", "\n", "1")))
	}
	binary := func() string { return "x'" + repeat(8, "00", "ff", "27", "5c", "31", "a9") + "'" }
	clock := func() string { return fmt.Sprintf("%02d:%02d.%06d", r.IntN(60), r.IntN(60), r.IntN(1e6)) }
	date := func() string { return fmt.Sprintf("%d-%02d-%02d", 1000+r.IntN(9000), 1+r.IntN(12), 1+r.IntN(28)) }
	instant := func() string {
		around := []int{springForward, fallBack, fallBack, 7200 + r.IntN(2e9)}[r.IntN(4)]
		return fmt.Sprintf("FROM_UNIXTIME(%d.%06d)", around-4000+r.IntN(8000), r.IntN(1e6))
	}
	return []randomColumn{
		{"TINYINT", "", signed(8)}, {"SMALLINT", "", signed(16)}, {"MEDIUMINT", "", signed(24)}, {"INT", "", signed(32)},
		{"BIGINT", "", signed(64)}, {"BIGINT UNSIGNED", "", unsigned(64)}, {"BOOLEAN", "", unsigned(1)},
		{"BIT(1)", "", unsigned(1)}, {"BIT(6)", "", unsigned(6)}, {"BIT(16)", "", unsigned(16)}, {"BIT(64)", "", unsigned(64)},
		{"DECIMAL(65,30)", "", func() string { return pick("-", "") + "0" + digits(35) + "." + digits(29) + "1" }},
		{"DECIMAL(40,0)", "", func() string { return "0" + digits(40) }},
		{"FLOAT", "", func() string {
			return pick(fmt.Sprintf("%.17e", math.Float32frombits(r.Uint32N(0x7f800000))), fmt.Sprint(r.Float32()), "16777216", "-3.4028234663852886e38")
		}},
		{"DOUBLE", "", func() string {
			return fmt.Sprintf("%.17e", []float64{math.Float64frombits(r.Uint64N(0x7ff << 52)), r.NormFloat64()}[r.IntN(2)])
		}},
		{"CHAR(30)", "", text}, {"VARCHAR(30)", "", text}, {"TEXT", "", text},
		{"ENUM('2','1','abcd')", "", func() string { return pick("'1'", "'2'", "'abcd'") }},
		{"SET('2','1','abcd')", "", unsigned(3)},
		{"BINARY(8)", `"bytes"`, binary}, {"VARBINARY(8)", `"bytes"`, binary}, {"BLOB", `"bytes"`, binary},
		{"JSON", `"json"`, func() string {
			return pick(`'{"a": [1, 2.5, "é"]}'`, `'[]'`, `'12'`, `'true'`, `'null'`, `'"007"'`, `'[18446744073709551615]'`)
		}},
		{"GEOMETRY", "", func() string { return fmt.Sprintf("POINT(%v, %v)", r.Float64(), r.Float64()) }},
		{"YEAR", "", func() string { return pick("0", fmt.Sprint(1901+r.IntN(255))) }},
		{"DATE", "", func() string { return "'" + date() + "'" }},
		{"TIME(6)", "", func() string { return fmt.Sprintf("'%s%d:%s'", pick("-", ""), r.IntN(838), clock()) }},
		{"DATETIME(6)", "", func() string { return "'" + pick(date(), "2026-03-29", "2026-10-25") + " 02:" + clock() + "'" }},
		{"TIMESTAMP(6) NULL", "", instant},
	}
}

func TestValuesSurviveARoundTrip(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	seed := *valuesSeed
	b := sharedDatabase(t)
	t.Logf("repeat on %v with -values-seed=%d", b.server.Engine(), seed)
	columns := randomColumns(rand.New(rand.NewPCG(seed, 0)))
	var declared []string
	for i, c := range columns {
		declared = append(declared, fmt.Sprintf("c%d %s", i, c.declared))
	}
	b.exec(t, "CREATE TABLE v (id INT PRIMARY KEY, "+strings.Join(declared, ", ")+") CHARSET utf8mb4")
	p := b.openInZone(t)
	const rounds = 12
	for id := 1; id <= rounds; id++ {
		var values, names, args, types []string
		for _, c := range columns {
			values = append(values, c.value())
		}
		b.exec(t, fmt.Sprintf("INSERT INTO v VALUES (%d, %s)", id, strings.Join(values, ", ")))
		for i, c := range columns {
			name := fmt.Sprintf("c%d", i)
			arg := returnedValue(t, p, raw(fmt.Sprintf("SELECT %s AS v FROM v WHERE id = %d", name, id)))
			if c.types == "" {
				c.types = "null"
			}
			if c.declared == "JSON" && !b.isMySQL() {
				c.types = "null" // MariaDB returns JSON as text
			}
			find := fmt.Sprintf("SELECT COUNT(*) AS v FROM v WHERE id = %d AND %s = ?", id, name)
			if returnedValue(t, p, typed(find, c.types, arg)) != "1" {
				t.Errorf("%s: %s was returned as %s, which does not find it", c.declared, values[i], arg)
			}
			names, args, types = append(names, name+" = ?"), append(args, arg), append(types, c.types)
		}
		write := fmt.Sprintf("INSERT INTO v VALUES (%d%s)", -id, strings.Repeat(", ?", len(args)))
		if id%2 == 0 {
			b.exec(t, "INSERT INTO v (id) VALUES (?)", -id)
			write = fmt.Sprintf("UPDATE v SET %s WHERE id = %d", strings.Join(names, ", "), -id)
		}
		commitPayload(t, p, typed(write, strings.Join(types, ", "), args...))
		for i, c := range columns {
			same := fmt.Sprintf("SELECT a.c%d = b.c%[1]d AND HEX(a.c%[1]d) <=> HEX(b.c%[1]d) FROM v a, v b WHERE a.id = %d AND b.id = -a.id", i, id)
			if b.number(t, same) != 1 {
				t.Errorf("%s: %s was returned as %s, which stored another value", c.declared, values[i], args[i])
			}
		}
	}
}

func TestArgumentsAreExact(t *testing.T) {
	t.Parallel()
	b := sharedDatabase(t)
	b.exec(t, "CREATE TABLE w (id BIGINT, u BIGINT UNSIGNED, d DECIMAL(36,18), name VARCHAR(30), f DOUBLE)")
	b.exec(t, "INSERT INTO w VALUES (9007199254740993, 1, 1000.123456789012345678, '007', 1)")
	p := b.open(t, `, "raw_sql": true`)
	const near, big = `"1000.123456789012345679"`, `"9007199254740992"`
	for _, tt := range []struct{ payload, want string }{
		{raw("SELECT d + ? AS v FROM w", `"1.123"`), `"1001.246456789012345678"`},
		{raw("SELECT ? + w.d v FROM w", `1e-7`), `"1000.123456889012345678"`},
		{raw("SELECT d - COALESCE(?, 0) AS v FROM w", `"1e3"`), `"0.123456789012345678"`},
		{raw("SELECT d + CASE WHEN name = ? THEN ? ELSE 0 END AS v FROM w", `"007"`, `"1"`), `"1001.123456789012345678"`},
		{raw("SELECT id - ? AS v FROM w", big), `"1"`},
		{raw("SELECT u - ? < 0 AS v FROM w", `"5"`), `1`},
		{raw("SELECT f / ? AS v FROM w", `"3"`), `0.3333333333333333`},
		{raw("SELECT f * ? AS v FROM w", `1e300`), `1e+300`},
		{raw("SELECT COUNT(*) AS v FROM w x WHERE x.d >= ? OR ? <= `d` OR d IN (?, ?) OR d BETWEEN ? AND ?", near, near, near, near, near, near), `0`},
		{raw("SELECT COUNT(*) AS v FROM w WHERE id + 0 = ? OR (name, d) IN ((?, ?)) OR (SELECT MAX(d) FROM w) = ?", big, `"007"`, near, near), `0`},
		{raw("WITH s AS (SELECT SUM(d) AS total FROM w) SELECT total < ? AS v FROM s", near), `1`},
		{raw("SELECT COUNT(*) AS v FROM w WHERE name = ? OR name IN (?) OR name LIKE ?", `"7"`, `"07"`, `"7"`), `0`},
		{raw("SELECT CONCAT(?, COALESCE(?, id), d + 0 > 0) AS v FROM w", `"007"`, `"1e3"`), `"0071e31"`},
		{raw("SELECT ? + INTERVAL ? DAY AS v", `"20260101"`, `"1"`), `"2026-01-02"`},
		{typed("SELECT ? AS v", `"decimal"`, `"1e-20"`), `"0.00000000000000000001"`},
		{typed("SELECT ? AS v", `"integer"`, big), big},
		{typed("SELECT ? / 4 AS v", `"float"`, `1`), `0.25`},
		{typed("SELECT HEX(?) AS v", `"bytes"`, `"AP8Q"`), `"00FF10"`},
	} {
		if got := returnedValue(t, p, tt.payload); got != tt.want {
			t.Errorf("%s returned %s, want %s", tt.payload, got, tt.want)
		}
	}
	if b.isMySQL() {
		const path = `SELECT j->>'$.a' = ? AS v FROM (SELECT CAST('{"a": "7"}' AS JSON) AS j) x`
		if got := returnedValue(t, p, raw(path, `"007"`)); got != "0" {
			t.Errorf("text from a JSON path was compared as a number: %s", got)
		}
	}
	mustRefuse(t, p, branchOf(raw("UPDATE w SET d = d + ?", "1e-300")), "argument 1", `"types" to "float"`)
}

func TestBinaryArgumentNeedsAType(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	b := sharedDatabase(t)
	b.exec(t, "CREATE TABLE k (hidden INT INVISIBLE, name VARCHAR(20), b VARBINARY(20))")
	b.exec(t, "CREATE PROCEDURE put(n TEXT, v BLOB) INSERT INTO k VALUES (n, v)")
	p := b.open(t, `, "raw_sql": true`)
	for _, sql := range []string{
		"INSERT INTO k VALUES (?, ?)",
		"INSERT INTO k (name, b) VALUES (?, NULL), ('', ?)",
		"INSERT IGNORE k (b, name) SELECT NULL, ? UNION ALL SELECT ?, ''",
		"INSERT INTO k SET name = ? ON DUPLICATE KEY UPDATE name = VALUES(name), b = ?",
		"REPLACE `" + b.database + "`.`k` VALUE (?, (?))",
		"UPDATE k SET name = ?, b = COALESCE(?, b)",
		"UPDATE counter c JOIN k AS x ON x.name = c.name SET c.name = ? WHERE x.b = ?",
		"DELETE FROM k WHERE name = ? AND b NOT IN (?)",
		"SELECT 1 FROM counter WHERE name = ? AND EXISTS (SELECT 1 FROM k WHERE ? = b)",
		"CALL put(?, ?)",
	} {
		mustRefuse(t, p, branchOf(raw(sql, `"abcd"`, `"AP8Q"`)), "argument 2", `"types" to "bytes"`)
	}
	for _, value := range []string{`"not base64"`, `""`, "7", "null"} {
		mustRefuse(t, p, branchOf(raw("INSERT INTO k VALUES (?, ?)", `"abcd"`, value)), "argument 2", "has no type")
	}
	commitPayload(t, p, typed("INSERT INTO k VALUES (?, ?)", `null, "bytes"`, `"AP8Q"`, `"Sm9obg=="`))
	commitPayload(t, p, typed("INSERT INTO k VALUES (?, ?)", `null, "text"`, `"007"`, `"AP8Q"`))
	b.exec(t, "ALTER TABLE k MODIFY b VARCHAR(20)")
	commitPayload(t, p, raw("INSERT INTO k VALUES (?, ?)", `"1e3"`, `"AP8Q"`))
	if n := b.number(t, "SELECT COUNT(*) FROM k WHERE CONCAT(name, b) IN ('AP8QJohn', '007AP8Q', '1e3AP8Q')"); n != 3 {
		t.Errorf("%d of 3 rows hold their value", n)
	}
}

func TestBinaryParameterOfTheCatalogueNeedsAType(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	b := sharedDatabase(t)
	b.exec(t, "CREATE TABLE v (name TEXT, photo TEXT, typed BINARY(16))")
	r := b.registered(t, b.server.DSN(b.database), "")
	r.Config = []byte(strings.Replace(string(r.Config), catalogue, `{"put": {"sql": "INSERT INTO v SELECT ?, ?, ? FROM DUAL",
		"params": ["name", "photo", "typed"], "types": {"typed": "bytes"}}}`, 1))
	if _, err := (Driver{}).Probe(callContext(t), r, logger()); err != nil {
		t.Fatal(err)
	}
	const put = `{"name": "put", "args": ["Ann", "AP8Q", "AP8Q"]}`
	first, prepared := openAs(t, r), branchOf(put)
	mustPrepare(t, first, prepared)
	mustCommit(t, first, prepared)

	b.exec(t, "ALTER TABLE v MODIFY photo BLOB")
	mustBeUnfit(t, r, `catalogue "put"`, `"types": {"photo": "bytes"}`)
	next := openAs(t, r)
	mustRefuse(t, next, branchOf(put), "argument 2", `"types": {"photo": "bytes"}`)
	mustPrepare(t, next, prepared) // An earlier vote stands.
}

func TestBitExpressionsReturnTheirValue(t *testing.T) {
	t.Parallel()
	b := sharedDatabase(t)
	b.exec(t, "CREATE TABLE flags (b BIT(10), c BIT(8))")
	b.exec(t, "INSERT INTO flags VALUES (513, 49)")
	p := b.open(t, `, "raw_sql": true`)
	for _, expression := range []string{"b", "MAX(b)", "COALESCE(b, b)", "IF(c, b, b)", "(SELECT b FROM flags)", "c + 464"} {
		if got := returnedValue(t, p, raw("SELECT "+expression+" AS v FROM flags")); got != "513" {
			t.Errorf("%s returned %s, want 513", expression, got)
		}
	}
	if got := returnedValue(t, p, raw("SELECT c AS v FROM flags")); got != "49" {
		t.Errorf("the byte of the digit 1 was returned as %s, want 49", got)
	}
	mustRefuse(t, p, branchOf(raw("UPDATE flags SET b = ?", `"101"`)), `"types" to "bit"`)
	commitPayload(t, p, typed("UPDATE flags SET c = ?", `"bit"`, `"1"`))
	mustRefuse(t, p, branchOf(returning("SELECT COALESCE(c, c) AS v FROM flags")), "could be 1 or 49", "+ 0")
}

func TestTimestampsInTheRepeatedHour(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	b := sharedDatabase(t)
	b.exec(t, "CREATE TABLE e (id INT, at TIMESTAMP NULL, wall DATETIME)")
	p := b.openInZone(t)
	commitPayload(t, p, `{"statements": [`+
		raw("INSERT INTO e (id, at) VALUES (1, ?), (2, ?)", `"2026-10-25T00:30:00Z"`, `"2026-10-25T07:00:00+05:30"`)+", "+
		raw("INSERT INTO e (id, at) VALUES (3, ?)", `"2026-07-01T12:00:00"`)+`]}`)
	for id, want := range []string{`"2026-10-25T02:30:00+02:00"`, `"2026-10-25T02:30:00+01:00"`, `"2026-07-01T12:00:00+02:00"`} {
		if got := returnedValue(t, p, raw("SELECT at AS v FROM e WHERE id = ?", fmt.Sprint(id+1))); got != want {
			t.Errorf("row %d holds %s, want %s", id+1, got, want)
		}
	}
	mustRefuse(t, p, branchOf(raw("INSERT INTO e VALUES (4, ?, NOW())", `"2026-10-25T00:30:00Z"`)), "repeated hour", "time_zone")
	mustRefuse(t, p, branchOf(returning("SELECT at, UUID() AS id FROM e")), "repeated hour", "UNIX_TIMESTAMP")
}
