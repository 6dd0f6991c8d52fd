package rowhint

import (
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/decree-tx/decree/participants/statements"
)

func indexesOf(table []string) ([]Index, error) {
	switch strings.ToLower(Unquote(table[len(table)-1])) {
	case "account":
		return []Index{{"pk", []string{"id"}}, {"name", []string{"Bank", "name"}}}, nil
	case "hidden":
		return nil, errors.New("permission denied")
	}
	return nil, nil
}

func entry(sql string) statements.Entry {
	return statements.Entry{SQL: sql, Params: []string{"one", "two"}, ExpectRows: new(int64(1))}
}

func keyOf(catalogue map[string]statements.Entry, payload string) string {
	var h Hints
	dialect := statements.PostgreSQL
	if strings.Contains(catalogue["s"].SQL, "?") {
		dialect = statements.MySQL
	}
	_ = h.Load(dialect, catalogue, indexesOf)
	return strings.ReplaceAll(h.FirstRow(statements.Set{Catalogue: catalogue, RawSQL: true}, []byte(payload), time.Second).Key, "\x00", " ")
}

func TestRowOfAStatement(t *testing.T) {
	for sql, want := range map[string]string{
		`UPDATE account SET n = n + $1 WHERE id = $2 AND n + $1 >= 0`:                       "pk 7",
		`update ONLY public."account" AS a set n = 1 where $2::int = a."id" returning n;`:   "pk 7",
		"UPDATE `account` SET n = (SELECT ? FROM t WHERE id = 3) WHERE `id` = ? LIMIT 1":    "pk 7",
		`DELETE FROM account a WHERE name = $1 /* OR */ AND (x OR y) AND bank = 'it''s'`:    "name it's x",
		"-- WHERE id = 1\nUPDATE account SET note = 'WHERE id = 2' WHERE id = 3":            "pk 3",
		`UPDATE account SET n = 1 WHERE bank = $1 AND name = $1 AND id = $2`:                "pk 7",
		`UPDATE account SET n = 1 WHERE name = $1`:                                          "",
		`UPDATE account SET n = 1 WHERE id = $2 OR n = 0`:                                   "",
		`UPDATE account SET n = 1 WHERE n = 0 OR n = 1 AND id = $2`:                         "",
		`UPDATE account SET n = 1 WHERE (id = $2 AND n > 0)`:                                "", // the manual's way to avoid the queue
		`UPDATE account SET n = 1 WHERE NOT id = $2`:                                        "",
		`UPDATE account SET n = 1 WHERE id >= $2`:                                           "",
		`UPDATE account SET n = 1 WHERE id = $2 % 100`:                                      "",
		`UPDATE account SET n = 1 WHERE id = other`:                                         "",
		`UPDATE account SET n = 1 WHERE id = $3`:                                            "",
		`UPDATE account SET n = 1 WHERE id = `:                                              "",
		`UPDATE account SET n = 1 WHERE id = '`:                                             "",
		`UPDATE account SET n = 1 FROM t WHERE t.id = $2`:                                   "",
		`UPDATE account JOIN t ON t.a = account.id SET n = 1 WHERE t.id = ?`:                "",
		`DELETE FROM account USING t WHERE t.id = $2`:                                       "",
		`UPDATE account SET note = 'a\' WHERE id = 1 -- ' WHERE id = $2`:                    "",
		`UPDATE account SET note = $$ WHERE id = 1 AND $$`:                                  "",
		`UPDATE account SET n = 1 WHERE id = $$7$$`:                                         "",
		`UPDATE account SET n = 1 /* /* */ WHERE id = 1 AND */ WHERE id = $2`:               "pk 7",
		`UPDATE account SET n = ? WHERE id = 2fa`:                                           "",
		`UPDATE account SET n = 1`:                                                          "",
		`UPDATE account.`:                                                                   "",
		`UPDATE history SET n = 1 WHERE id = $2`:                                            "",
		`UPDATE hidden SET n = 1 WHERE id = $2`:                                             "",
		`SELECT n FROM account WHERE id = $2`:                                               "",
		`WITH t AS (UPDATE other SET n = 1) UPDATE account SET n = 1 WHERE id = $2`:         "",
		`INSERT INTO account VALUES ($2) ON CONFLICT (id) DO UPDATE SET n = 1 WHERE id = 1`: "",
	} {
		if got := keyOf(map[string]statements.Entry{"s": entry(sql)}, `{"name": "s", "args": ["x", 7]}`); got != want {
			t.Errorf("%s: got %q, want %q", sql, got, want)
		}
	}
}

func TestRowOfAPayload(t *testing.T) {
	const sql = "UPDATE account SET note = $1 WHERE id = $2"
	optional := entry(sql)
	optional.ExpectRows = nil
	catalogue := map[string]statements.Entry{"set": entry(sql), "optional": optional, "denied": entry("DELETE FROM hidden WHERE id = $1")}
	for payload, want := range map[string]string{
		`{"name": "set", "args": {"two": "7", "one": 1}}`:                                         "pk 7",
		`{"statements": [{"name": "set", "args": [1, 7]}, {"name": "set", "args": [1, 8]}]}`:      "pk 7",
		`{"statements": [{"name": "optional", "args": [1, 7]}, {"name": "set", "args": [1, 8]}]}`: "",
		`{"name": "set", "args": [1, null]}`:                                                      "",
		`{"name": "set", "args": [1]}`:                                                            "",
		`{"name": "set", "args": ["` + strings.Repeat("x", maxPayload) + `", 7]}`:                 "",
		`{"sql": "` + sql + `", "args": [1, 7], "expect_rows": 1}`:                                "",
		`{`: "",
	} {
		if got := keyOf(catalogue, payload); got != want {
			t.Errorf("%.100s: got %q, want %q", payload, got, want)
		}
	}
}

func TestShortLockTimeoutHasNoRows(t *testing.T) {
	set := statements.Set{Catalogue: map[string]statements.Entry{"s": entry("DELETE FROM account WHERE id = $1")}}
	var h Hints
	if err := h.Load(statements.PostgreSQL, set.Catalogue, indexesOf); err != nil {
		t.Fatal(err)
	}
	for maxWait, named := range map[time.Duration]bool{minWait: true, minWait - 1: false} {
		if got := h.FirstRow(set, []byte(`{"name": "s", "args": [1, 2]}`), maxWait); (got.Key != "") != named {
			t.Errorf("with %s: got %+v", maxWait, got)
		}
	}
}
