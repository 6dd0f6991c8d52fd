package differential

// This file adds times to the schemas of schemas_test.go. It combines each way to write a time with each place in which
// one can stand. Separate transactions have different times, so members that share one show in the columns named o_at.

import (
	"math/rand/v2"
	"strings"

	"github.com/decree-tx/decree/participants/participanttest/databases"
)

var (
	// These expressions are allowed in a default too.
	postgresTimes = []string{
		"now()", "transaction_timestamp()", "CURRENT_TIMESTAMP", "LOCALTIMESTAMP::timestamptz", "to_timestamp(extract(epoch FROM now()))",
		"'now'::timestamptz", "'NOW()'::timestamptz", "timestamptz ' now'", `E'n\157w'::timestamptz`, "'no'\n'w'::timestamptz",
		"('{now}'::timestamptz[])[1]", "lower('[now,)'::tstzrange)",
		"('now'::text)::timestamp(6) with time zone", "('no' || 'w')::timestamptz", "CAST(reverse('won') AS timestamptz)", `"timestamptz"(reverse('won'))`,
		"timestamptz_in(textout(reverse('won')), 0, -1)", "(jsonb_populate_record(NULL::history, jsonb_build_object('o_at', reverse('won')))).o_at",
		"clock_timestamp()", "statement_timestamp()", "'2026-01-01'::timestamptz",
	}
	// These are allowed only in a statement.
	postgresStatementTimes = []string{
		"{time}", "{time}::timestamptz", "{time}::text::timestamptz", "price_time()",
		"(SELECT word::timestamptz FROM words)", "(SELECT (doc ->> 'at')::timestamptz FROM words)", "(SELECT w.timestamptz FROM words, lower(word) w)",
	}
	mysqlTimes = []string{
		"now(6)", "CURRENT_TIMESTAMP(6)", "LOCALTIMESTAMP(6)", "utc_timestamp(6)", "sysdate(6)",
		"from_unixtime(unix_timestamp(now(6)))", "CAST(concat(now(6)) AS datetime(6))", "CAST('2026-01-01' AS datetime)",
	}
)

func (s *schema) addTimes(engine databases.Engine, random *rand.Rand) {
	times, inStatements, timeType := mysqlTimes, mysqlTimes, "datetime(6)"
	if engine == databases.Postgres {
		times, inStatements, timeType = postgresTimes, postgresStatementTimes, "timestamptz"
	}
	stored := func(sql string) string { return strings.ReplaceAll(sql, "TIME_HERE", pick(random, times...)) }
	defaultOf := func(relation string) string {
		return stored("ALTER TABLE " + relation + " ALTER o_at SET DEFAULT (TIME_HERE)")
	}
	const clock = "CREATE OR REPLACE VIEW clock AS SELECT TIME_HERE AS o_at"
	s.tables = append(s.tables, stored("CREATE TABLE price (tag int PRIMARY KEY, account int, o_at "+timeType+" DEFAULT (TIME_HERE))"), stored(clock))
	s.migrations = append(s.migrations, migration{do: defaultOf("price"), undo: defaultOf("price")}, migration{do: stored(clock), undo: stored(clock)})
	s.ordinary = append(s.ordinary,
		"INSERT INTO price (tag, account) VALUES ({tag}, ?)",
		"INSERT INTO history (account, n, o_at) SELECT account, tag, o_at FROM price WHERE tag > {tag} AND account = ?")
	s.unusual = append(s.unusual, "UPDATE account SET o_at = (SELECT o_at FROM clock) WHERE id = ?", "SELECT o_at FROM clock")

	places := []string{"UPDATE account SET o_at = TIME_HERE WHERE id = ?", "INSERT INTO price VALUES ({tag}, ?, TIME_HERE)"}
	if engine == databases.Postgres {
		s.tables = append(s.tables,
			`CREATE TABLE words AS SELECT 'now' AS word, '{"at": "now"}'::jsonb AS doc`,
			stored("CREATE FUNCTION price_time(at timestamptz DEFAULT (TIME_HERE)) RETURNS timestamptz LANGUAGE sql AS 'SELECT at'"),
			"CREATE VIEW offer AS SELECT account, n, o_at FROM history", defaultOf("offer"))
		s.unusual = append(s.unusual, "INSERT INTO offer (account, n) VALUES (?, {tag}) RETURNING o_at")
		places = append(places, "SELECT coalesce(TIME_HERE, o_at) AS o_at FROM account WHERE id = ?")
	}
	for range 6 {
		expression := pick(random, pick(random, times, inStatements)...)
		s.unusual = append(s.unusual, strings.ReplaceAll(pick(random, places...), "TIME_HERE", expression))
	}
}
