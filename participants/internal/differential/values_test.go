package differential

import (
	"database/sql"
	"encoding/json"
	"fmt"
	"math"
	"math/rand/v2"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants/participanttest/databases"
)

// valueType is a column type on each kind of server, which is empty if the server has none.
type valueType struct {
	postgres, mysql string
	argumentType    string
	generate        func(*rand.Rand) any // a string, a json.Number, or a []byte
}

func oneOf(values ...string) func(*rand.Rand) any {
	return func(r *rand.Rand) any { return values[r.IntN(len(values))] }
}

func integer(bits int) func(*rand.Rand) any {
	return func(r *rand.Rand) any { return json.Number(fmt.Sprint(int64(r.Uint64()) >> (64 - bits))) }
}

func text(r *rand.Rand) any {
	pieces := []string{"a", "é", "👍", "'", `"`, `\`, "?", "$1", ";", "--", "\n", "007", "1e3", "AP8Q", "2026-01-01T00:00:00Z"}
	var s string
	for range r.IntN(4) {
		s += pieces[r.IntN(len(pieces))]
	}
	return s
}

func moment(layout string) func(*rand.Rand) any {
	return func(r *rand.Rand) any { return time.UnixMicro(1e12 + r.Int64N(2e15)).UTC().Format(layout) }
}

func float(bits int) func(*rand.Rand) any {
	return func(r *rand.Rand) any {
		return json.Number(strconv.FormatFloat(r.NormFloat64()*math.Pow10(r.IntN(60)-30), 'g', -1, bits))
	}
}

func decimal(r *rand.Rand) any {
	return json.Number(fmt.Sprintf("%d%d.%018d", 1+r.Int64N(1e9), r.Int64(), r.Int64N(1e18)))
}

func binary(r *rand.Rand) any {
	b := make([]byte, r.IntN(9))
	for i := range b {
		b[i] = "\x00\xff'\\1"[r.IntN(5)]
	}
	return b
}

var valueTypes = []valueType{
	{"smallint", "SMALLINT", "", integer(16)},
	{"bigint", "BIGINT", "", integer(64)},
	{"", "BIGINT UNSIGNED", "", func(r *rand.Rand) any { return json.Number(fmt.Sprint(r.Uint64())) }},
	{"numeric", "DECIMAL(60, 18)", "", decimal},
	{"real", "FLOAT", "", float(32)},
	{"double precision", "DOUBLE", "", float(64)},
	{"numeric", "", "", oneOf("NaN", "Infinity", "-0.000")},
	{"boolean", "BOOLEAN", "", oneOf("0", "1")},
	{"text", "TEXT CHARACTER SET utf8mb4", "", text},
	{"char(80)", "CHAR(80) CHARACTER SET utf8mb4", "", text},
	{"", "ENUM('2', '1', 'a')", "", oneOf("1", "2", "a")},
	{"", "SET('a', 'b')", "", oneOf("", "b", "a,b")},
	{"bytea", "BLOB", "bytes", binary},
	{"", "BINARY(8)", "bytes", binary},
	{"varbit", "", "", oneOf("0", "0101", "1111111111")},
	{"date", "DATE", "", moment(time.DateOnly)},
	{"time", "TIME(6)", "", moment("15:04:05.000000")},
	{"timestamp", "DATETIME(6)", "", moment("2006-01-02T15:04:05.000000")},
	{"timestamptz", "TIMESTAMP(6) NULL", "", moment("2006-01-02T15:04:05.000000")},
	{"", "YEAR", "", moment("2006")},
	{"interval", "", "", oneOf("1 day", "-1 mon 00:00:00.000001")},
	{"jsonb", "JSON", "", oneOf(`{"id":9007199254740993}`, `[0.1,"é",null]`, `{}`)},
	{"uuid", "", "", oneOf("01890a5d-ac96-774b-bcce-b302099a8057")},
	{"inet", "", "", oneOf("192.0.2.1/24", "::1")},
	{"bigint[]", "", "", oneOf("{}", "{9007199254740993,NULL}")},
	{"int4range", "", "", oneOf("[1,5)", "empty")},
}

// compareValues stores each value directly, as the argument of a branch, and by passing a branch's result back. The
// server must then hold the same value three times.
func compareValues(t *testing.T, db *database, random *rand.Rand, n int) {
	commit := func(it item) string {
		b := branchOf(it)
		vote, err := db.participant.Prepare(t.Context(), b)
		if err != nil || vote.Kind == txn.VoteAbort {
			t.Fatalf("%s: %+v, %v", b.Payload, vote, err)
		}
		if vote.Kind == txn.VoteCommit {
			must(t, db.participant.Commit(t.Context(), b))
		}
		return vote.Result
	}
	for i, vt := range valueTypes {
		table, column, exact := fmt.Sprint("v", i), vt.mysql, "HEX(CONCAT(v))"
		if db.engine == databases.Postgres {
			column, exact = vt.postgres, "v::text"
		} else if column == "FLOAT" {
			exact = "v + 0e0" // Its text has only six digits.
		}
		if column == "" {
			continue
		}
		db.exec(t, "CREATE TABLE "+table+" (id INT PRIMARY KEY, v "+column+")")
		for id := 0; id < 3*n; id += 3 {
			insert := func(id int) string { return db.dialect(fmt.Sprintf("INSERT INTO %s VALUES (%d, ?)", table, id)) }
			value := vt.generate(random)
			if random.IntN(20) == 0 {
				value = nil
			}
			if _, err := db.ExecContext(t.Context(), insert(id), plain(value)); err != nil {
				t.Fatalf("%s %q: %v", column, value, err)
			}
			commit(item{SQL: insert(id + 1), Args: []any{value}, Types: []string{vt.argumentType}})
			var result struct {
				R [1]struct{ V json.RawMessage }
			}
			must(t, json.Unmarshal([]byte(commit(item{SQL: fmt.Sprintf("SELECT v FROM %s WHERE id = %d", table, id), Returns: "r"})), &result))
			commit(item{SQL: insert(id + 2), Args: []any{result.R[0].V}, Types: []string{vt.argumentType}})

			var stored [3]sql.NullString
			for i := range stored {
				must(t, db.QueryRowContext(t.Context(), fmt.Sprintf("SELECT %s FROM %s WHERE id = %d", exact, table, id+i)).Scan(&stored[i]))
			}
			if stored[1] != stored[0] || stored[2] != stored[0] {
				t.Errorf("%s %q is stored as %v directly, as %v by a branch, and as %v from the result %s",
					strings.ToLower(column), value, stored[0], stored[1], stored[2], result.R[0].V)
			}
		}
	}
}

// plain returns a value as a client of the database passes it. A number is text, which both servers convert exactly.
func plain(value any) any {
	if n, ok := value.(json.Number); ok {
		return string(n)
	}
	return value
}
