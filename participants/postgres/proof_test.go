package postgres

import (
	"cmp"
	"encoding/json"
	"fmt"
	"strings"
	"testing"

	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/participanttest/databases"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/participants/participanttest/tier"
	"github.com/decree-tx/decree/participants/statements"
)

const (
	// keepVersion is the usual history trigger, which saves a row once in each transaction.
	keepVersion = `CREATE TABLE history (n int);
CREATE FUNCTION keep() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
	IF OLD.xmin::text::bigint <> txid_current() % 4294967296 THEN INSERT INTO history VALUES (1); END IF; RETURN NEW; END $$;
CREATE FUNCTION mine(int) RETURNS int IMMUTABLE LANGUAGE plpgsql AS 'BEGIN RETURN $1; END';
`
	proofSchema = keepVersion + `
CREATE EXTENSION "uuid-ossp"; CREATE EXTENSION citext; CREATE EXTENSION file_fdw;
CREATE TABLE versioned (id int PRIMARY KEY, n int);
CREATE TRIGGER history BEFORE UPDATE ON versioned FOR EACH ROW EXECUTE FUNCTION keep();
CREATE FUNCTION doubled(versioned) RETURNS int LANGUAGE sql AS 'SELECT 2';
CREATE VIEW facade AS SELECT * FROM versioned;
CREATE VIEW recent AS SELECT now() AS at;
CREATE VIEW clock AS SELECT localtimestamp AS at;
CREATE VIEW jobs AS SELECT * FROM counter FOR UPDATE SKIP LOCKED;
CREATE VIEW versions AS SELECT xmin AS version FROM counter;
CREATE VIEW classes AS SELECT relname FROM pg_class;
CREATE MATERIALIZED VIEW stored AS SELECT now() AS at;
CREATE TABLE ruled (n int); CREATE RULE also AS ON INSERT TO ruled DO ALSO INSERT INTO history VALUES (1);
CREATE TABLE secured (n int); ALTER TABLE secured ENABLE ROW LEVEL SECURITY;
CREATE UNLOGGED TABLE fast (n int);
CREATE SERVER files FOREIGN DATA WRAPPER file_fdw; CREATE FOREIGN TABLE remote (n int) SERVER files OPTIONS (filename 'none');
CREATE TABLE whole (n int) PARTITION BY LIST (n); CREATE TABLE part PARTITION OF whole DEFAULT;
CREATE TRIGGER history AFTER INSERT ON part FOR EACH ROW EXECUTE FUNCTION keep();
CREATE TABLE parent (id int PRIMARY KEY);
CREATE TABLE child (ref int PRIMARY KEY REFERENCES parent ON DELETE CASCADE);
CREATE TABLE grandchild (up int REFERENCES child ON DELETE SET NULL);
CREATE TRIGGER history AFTER UPDATE ON grandchild FOR EACH ROW EXECUTE FUNCTION keep();
CREATE TABLE stamped (n int, tx bigint DEFAULT txid_current());
CREATE TABLE series (id int, at timestamptz DEFAULT now(), PRIMARY KEY (id, at));
CREATE TABLE local_series (at timestamp DEFAULT localtimestamp); CREATE UNIQUE INDEX ON local_series (date_trunc('milliseconds', at));
CREATE TABLE checked (n int CHECK (mine(n) > 0));
CREATE TABLE indexed (n int); CREATE INDEX ON indexed (mine(n));
CREATE TABLE computed (n int, m int GENERATED ALWAYS AS (mine(n)) STORED);
CREATE DOMAIN positive AS int CHECK (mine(VALUE) > 0); CREATE TABLE typed (n positive[]);
CREATE OPERATOR @@@@ (RIGHTARG = int, FUNCTION = mine);
CREATE TYPE mood AS ENUM ('glad'); CREATE TYPE size AS ENUM ('large');
CREATE FUNCTION to_size(int) RETURNS size LANGUAGE sql AS $$ SELECT 'large'::size $$; CREATE CAST (int AS size) WITH FUNCTION to_size;
CREATE TABLE ordinary (id serial PRIMARY KEY, other bigint GENERATED ALWAYS AS IDENTITY, u uuid DEFAULT uuid_generate_v4(),
	owner int REFERENCES versioned ON DELETE CASCADE, age int CHECK (age > 0), locked bool, email citext UNIQUE, feels mood, felt mood[],
	at timestamptz DEFAULT clock_timestamp(), a timestamp DEFAULT (statement_timestamp() AT TIME ZONE 'utc'), date date DEFAULT '2026-01-01',
	who name DEFAULT current_user, note text CHECK (note::int > 0 OR note IN ('a', 'b')),
	twice int GENERATED ALWAYS AS (2 * age) STORED);
CREATE TABLE line (ref int REFERENCES ordinary ON DELETE CASCADE ON UPDATE CASCADE, at timestamptz) PARTITION BY HASH (ref);
CREATE TABLE line0 PARTITION OF line FOR VALUES WITH (MODULUS 1, REMAINDER 0);
CREATE VIEW latest_line AS SELECT ref FROM line ORDER BY at DESC LIMIT 1;
CREATE VIEW summary AS WITH RECURSIVE r (n) AS (VALUES (1) UNION SELECT n + 1 FROM r WHERE n < 3)
	SELECT count(*) FILTER (WHERE locked IS TRUE), rank() OVER (ORDER BY age), CASE age WHEN 1 THEN least(age, 2) END AS a, (ARRAY[age])[1] AS b,
		coalesce(nullif(age, 1), 2) AS c, ROW(age, 1) < ROW(2, 2) AS d, min(note COLLATE "C"), max(date_trunc('day', at + interval '1 day')), grouping(age) AS e
	FROM ordinary JOIN r ON n IS DISTINCT FROM age, generate_series(1, 2) g WHERE EXISTS (SELECT FROM line) GROUP BY ROLLUP (age);
CREATE TABLE ledger (n int, at timestamptz DEFAULT now());
CREATE TABLE old_ledger (n int, at timestamptz DEFAULT ('now'::text)::timestamp(6) with time zone);
CREATE TABLE daily (n int, day date DEFAULT current_date);
CREATE TABLE numbered (id bigint DEFAULT extract(epoch FROM now()) * 1e6);
CREATE TABLE notes (at text, CHECK (at::timestamptz > '2000-01-01'));
CREATE VIEW parsed AS SELECT at::timestamptz FROM notes;
CREATE VIEW listed AS SELECT ARRAY[at]::date[] AS days FROM notes;
CREATE VIEW filled AS SELECT * FROM jsonb_to_record('{"at": "now"}') t (at timestamptz);
CREATE VIEW sampled AS SELECT * FROM counter TABLESAMPLE SYSTEM (50) REPEATABLE (1);
CREATE VIEW defaulted AS SELECT * FROM line; ALTER VIEW defaulted ALTER at SET DEFAULT 'now'::text::timestamptz;
CREATE EXTENSION hstore;
CREATE TABLE ranked (n int UNIQUE DEFERRABLE);
CREATE TRIGGER same BEFORE UPDATE ON ordinary FOR EACH ROW EXECUTE FUNCTION suppress_redundant_updates_trigger();
CREATE TRIGGER off BEFORE UPDATE ON ordinary FOR EACH ROW EXECUTE FUNCTION keep(); ALTER TABLE ordinary DISABLE TRIGGER off`
)

func TestProofFindsWhatCouldNoticeABatch(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	db := sharedDatabase(t)
	db.exec(proofSchema)
	p := db.participant()
	const history = "the trigger history on versioned"
	for _, c := range []struct{ sql, obstacle string }{
		{"UPDATE versioned SET n = 1", history},
		{`WITH w AS (update /* ! */ only "public"."versioned" SET n = 1) SELECT 1`, history},
		{"INSERT INTO versioned VALUES (1) ON CONFLICT (id) DO UPDATE SET n = 1", history},
		{"UPDATE facade SET n = 1", history},
		{"INSERT INTO whole VALUES (1)", "on part"},
		{"UPDATE whole SET n = 2", "on part"},
		{"DELETE FROM parent", "on grandchild"},
		{"INSERT INTO ruled VALUES (1)", "rule also"},
		{"SELECT * FROM secured", "row security"},
		{"INSERT INTO fast VALUES (1)", "unlogged"},
		{"SELECT * FROM remote", "foreign table"},
		{"SELECT * FROM recent", "now in the view recent"},
		{"SELECT * FROM clock", "view clock"},
		{"SELECT * FROM jobs", "view jobs"},
		{"SELECT * FROM versions", "view versions"},
		{"SELECT * FROM classes", "view classes"},
		{"INSERT INTO stamped VALUES (1)", "txid_current in the default of stamped.tx"},
		{"UPDATE stamped SET tx = DEFAULT", "stamped.tx"},
		{"INSERT INTO series VALUES (1)", "series.at"},
		{"INSERT INTO local_series DEFAULT VALUES", "local_series.at"},
		{"INSERT INTO ledger VALUES (1)", "now in the default of ledger.at"},
		{"UPDATE ledger SET at = DEFAULT", "ledger.at"},
		{"INSERT INTO old_ledger VALUES (1)", "conversion to the type timestamp with time zone in the default of old_ledger.at"},
		{"INSERT INTO daily VALUES (1)", "the transaction's time in the default of daily.day"},
		{"INSERT INTO numbered DEFAULT VALUES", "numbered.id"},
		{"INSERT INTO notes VALUES ($1)", "in the constraint notes_at_check"},
		{"INSERT INTO defaulted (ref) VALUES (1)", "defaulted.at"},
		{"SELECT * FROM parsed", "in the view parsed"},
		{"SELECT * FROM listed", "in the view listed"},
		{"SELECT * FROM filled", "jsonb_to_record in the view filled"},
		{"SELECT * FROM sampled", "TABLESAMPLECLAUSE in the view sampled"},
		{"UPDATE ordinary SET at = now()", "function now"},
		{"UPDATE ordinary SET date = current_date", "CURRENT_DATE"},
		{"INSERT INTO line (at) SELECT at::timestamptz FROM notes", "conversion to the type timestamp with time zone in the statement"},
		{"SELECT CAST(('n' || 'ow') AS pg_catalog.time)", "conversion"},
		{"SELECT $1::text::timestamp(3) with time zone", "conversion"},
		{"SELECT at::tstzrange FROM notes", "conversion"},
		{"SELECT at::line[] IS NULL, at::public.line FROM notes", "conversion"},
		{"SELECT date(at) FROM notes", "conversion"},
		{"SELECT tstzrange(concat('[', at, ',)')) FROM notes", "conversion"},
		{"SELECT _date(ARRAY[at, at]::text) FROM notes", "conversion"},
		{"SELECT (SELECT at AS clock_timestamp FROM notes)::date", "conversion"},
		{"SELECT (at).timestamptz FROM notes", "conversion"},
		{"SELECT t.timestamptz FROM unnest($1::text[]) AS t", "conversion"},
		{"SELECT timestamptz_in(textout(at), 0, -1) FROM notes", "timestamptz_in"},
		{"SELECT jsonb_populate_record(NULL::ledger, $1)", "jsonb_populate_record"},
		{"SELECT populate_record(NULL::ledger, $1::hstore)", "populate_record"},
		{"SELECT * FROM XMLTABLE('/a' PASSING $1 COLUMNS at timestamptz)", "XMLTABLE"},
		{"UPDATE ranked SET n = 1", "ranked_n_key on ranked, which is deferrable"},
		{"UPDATE ordinary SET at = 'NOW()'", "literal"},
		{"UPDATE ordinary SET at = 'today 12:00'", "literal"},
		{`UPDATE ordinary SET at = E'n\157w'`, "literal"},
		{"UPDATE ordinary SET at = 'no' -- a\n'w'", "literal"},
		{`SELECT '(1,n"o"w)'::ledger`, "literal"},
		{"UPDATE ordinary SET at = CURRENT_TIMESTAMP(3)", "CURRENT_TIMESTAMP"},
		{"UPDATE ordinary SET at = 'Now'", "literal"},
		{"UPDATE checked SET n = 1", "mine in the constraint"},
		{"UPDATE indexed SET n = 1", "mine in the index"},
		{"UPDATE computed SET n = 1", "computed.m"},
		{"UPDATE typed SET n = '{1}'", "type positive[]"},
		{"SELECT 1::positive", "type positive"},
		{"SELECT public.Mine (1)", "function mine"},
		{"SELECT v.doubled FROM versioned v", "function doubled"},
		{"SELECT @@@@ 1", "operator @@@@"},
		{"SELECT 1::size", "cast to size"},
		{"SELECT txid_current()", "txid_current"},
		{`SELECT "pg_try_advisory_xact_lock"(1)`, "advisory"},
		{"SELECT ('ordinary_id_seq'::regclass).currval", "currval"},
		{"SELECT set_config('a.b', 'c', true)", "set_config"},
		{"SELECT current_setting('lock_timeout')", "current_setting"},
		{"SELECT pg_notify('a', 'b')", "pg_notify"},
		{"SELECT count(*) FROM pg_locks", "pg_locks"},
		{"UPDATE counter SET n = 1 RETURNING xmax", "xmax"},
		{"SELECT FROM counter FOR UPDATE SKIP LOCKED", "LOCKED"},
		{"SELECT FROM counter FOR UPDATE NOWAIT", "NOWAIT"},
		{"SELECT 1 INTO copy", "INTO"},
		{"SET LOCAL search_path = other", "SET"},

		{"INSERT INTO versioned VALUES (1) ON CONFLICT DO NOTHING", ""},
		{"DELETE FROM whole", ""},
		{"UPDATE parent SET id = 1", ""},
		{"UPDATE stamped SET n = 1", ""},
		{"SELECT * FROM facade, stored, fast, ruled, typed, checked", ""},
		{"INSERT INTO ordinary DEFAULT VALUES RETURNING *", ""},
		{"INSERT INTO public.ordinary (age) VALUES ($1) ON CONFLICT (email) DO UPDATE SET age = ordinary.age + 1", ""},
		{"UPDATE ordinary o SET at = clock_timestamp(), locked = true WHERE o.age IN (1, 2) AND email = replace($1, 'known', '')", ""},
		{"DELETE FROM ordinary WHERE at < $1 OR a IS NULL OR clock_timestamp() - interval '1 day' > $1 -- now()", ""},
		{"INSERT INTO line (ref, at) VALUES ($1, $2) RETURNING ref, at", ""},
		{"UPDATE ledger SET n = 2 WHERE at = (SELECT max(at) FROM ledger) RETURNING at", ""},
		{"INSERT INTO line (at) SELECT at FROM ledger UNION SELECT at FROM old_ledger", ""},
		{"UPDATE ordinary o SET at = $1::timestamp(3) with time zone, a = CAST($2 AS timestamp), date = '2026-01-02'::date WHERE o.date > date '2026-01-01'", ""},
		{"SELECT at::text, n::numeric(9, 2), CAST(n AS varchar(9)), (n + 1)::text::jsonb, NULL::date FROM ledger WHERE n = ANY ($1)", ""},
		{"SELECT tstzrange($1::timestamptz, clock_timestamp()), daterange($2, $3, '[)'), clock_timestamp()::date", ""},
		{"SELECT * FROM summary, latest_line", ""},
		{"DELETE FROM ranked", ""},
		{"INSERT INTO line (ref) SELECT coalesce(max(id), nextval('ordinary_id_seq')) FROM ordinary", ""},
		{"SELECT jsonb_build_object('a', concat(n, pg_catalog.lower(name))), 'glad'::mood FROM counter FOR UPDATE", ""},
	} {
		err := p.withSession(callContext(t), func(s *session) error {
			got, err := s.prove(t.Context(), c.sql, statements.Statement{Name: "it", SQL: c.sql}, callTimeout)
			if (got == "") != (c.obstacle == "") || !strings.Contains(got, c.obstacle) {
				t.Errorf("%s: the obstacle is %q, want %q", c.sql, got, c.obstacle)
			}
			return err
		})
		if err != nil {
			t.Fatalf("%s: %v", c.sql, err)
		}
	}
}

func TestMigrationEndsTheBatchesOfAStatement(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	const (
		update  = "UPDATE item SET n = abs(n::int2)"
		insert  = "INSERT INTO item (n) VALUES (1)"
		trigger = "CREATE TRIGGER history AFTER UPDATE ON %s FOR EACH ROW EXECUTE FUNCTION keep();"
	)
	// The server is the test's own, because DDL in other databases can also make it parse a sentinel again.
	server := databases.ForTest(t, databases.Postgres, databases.Options{})
	for name, c := range map[string]struct{ sql, setup, migration string }{
		"trigger":              {update, "", fmt.Sprintf(trigger, "item")},
		"trigger on partition": {update, "", fmt.Sprintf(trigger, "part")},
		"enabled trigger":      {update, fmt.Sprintf(trigger, "part") + "ALTER TABLE part DISABLE TRIGGER history", "ALTER TABLE part ENABLE TRIGGER history"},
		"new partition":        {update, "CREATE TABLE next (LIKE item);" + fmt.Sprintf(trigger, "next"), "ALTER TABLE item ATTACH PARTITION next FOR VALUES IN (2)"},
		"new heir": {"UPDATE history SET n = 1", "CREATE TABLE next (LIKE history);" + fmt.Sprintf(trigger, "next"),
			"ALTER TABLE next INHERIT history"},
		"new cascade": {"UPDATE counter SET n = 1", "CREATE TABLE next (name text);" + fmt.Sprintf(trigger, "next"),
			"ALTER TABLE next ADD FOREIGN KEY (name) REFERENCES counter ON UPDATE CASCADE"},
		"rule":           {update, "", "CREATE RULE also AS ON UPDATE TO item DO ALSO INSERT INTO history VALUES (1)"},
		"row security":   {update, "", "ALTER TABLE item ENABLE ROW LEVEL SECURITY"},
		"check":          {update, "", "ALTER TABLE part ADD CHECK (mine(n) > 0) NOT VALID"},
		"unlogged":       {insert, "", "ALTER TABLE part SET UNLOGGED"},
		"default":        {insert, "", "ALTER TABLE item ALTER at SET DEFAULT to_timestamp(txid_current())"},
		"time default":   {insert, "", "ALTER TABLE item ALTER at SET DEFAULT now()"},
		"deferrable key": {insert, "", "DELETE FROM item; ALTER TABLE part ADD UNIQUE (at) DEFERRABLE"},
		"replaced view":  {"SELECT * FROM latest", "CREATE VIEW latest AS SELECT max(clock_timestamp()) FROM item", "CREATE OR REPLACE VIEW latest AS SELECT now() AS max"},
		"new overload":   {update, "", "CREATE FUNCTION abs(text) RETURNS int LANGUAGE sql AS 'SELECT 1'"},
		"hidden table": {update, "CREATE SCHEMA AUTHORIZATION CURRENT_USER",
			"CREATE TABLE item (n int);" + fmt.Sprintf(trigger, "item")},
	} {
		t.Run(name, func(t *testing.T) {
			db := newTestDatabase(t, server)
			db.exec(keepVersion + `CREATE TABLE item (n int, at timestamptz DEFAULT clock_timestamp()) PARTITION BY LIST (n);
				CREATE TABLE part PARTITION OF item DEFAULT;` + c.setup)
			p := db.batcher(fmt.Sprintf(`"it": {"sql": %q}`, c.sql))
			for range 4 { // Each connection has a proof afterwards.
				wantFailed(t, p, nil, named("it"), named("it"))
			}
			db.exec(c.migration)
			wantFailed(t, p, []int{0, 2}, named("it"), named("read", "a"), named("it"))
			if p.Batchable(named("it")) || !p.Batchable(named("read", "a")) {
				t.Error("want only the changed statement to stay out of batches")
			}
		})
	}
}

func TestStatementReturnsToBatchesWhenItsTriggerIsDropped(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	db := sharedDatabase(t)
	db.exec(keepVersion + "CREATE TRIGGER history BEFORE UPDATE ON counter FOR EACH ROW EXECUTE FUNCTION keep()")
	p, add := db.batcher(""), named("add", "a")
	wantFailed(t, p, []int{0, 1}, add, add)
	for _, want := range []bool{false, true} {
		wantAlone(t, p, map[bool]string{false: "[{add the trigger history on counter}", true: "["}[want])
		if got := p.Batchable(add); got != want {
			t.Fatalf("Batchable is %t, want %t", got, want)
		}
		db.exec("DROP TRIGGER IF EXISTS history ON counter")
	}
	wantFailed(t, p, nil, add, add)
}

func TestPassNoticesATriggerThatItWaitedFor(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	db := sharedDatabase(t)
	db.exec(keepVersion)
	p, add, migration := db.batcher(""), named("add", "a"), db.connect()
	for range 4 {
		wantFailed(t, p, nil, add, add)
	}
	mustRun(t, migration, "BEGIN", "CREATE TRIGGER history BEFORE UPDATE ON counter FOR EACH ROW EXECUTE FUNCTION keep()")
	b, done := branchOf(nil), make(chan error)
	b.LockTimeout = callTimeout
	go func() {
		done <- p.RunBatch(callContext(t), b, membersOf(add, add), func(pass participants.Pass) bool {
			if len(pass.Failed) != 2 {
				t.Errorf("the pass is %+v, want both members to run alone", pass)
			}
			return false
		})
	}()
	poll.Until(t, "the pass to wait", func() bool {
		return db.query("SELECT count(*) FROM pg_stat_activity WHERE datname = current_database() AND wait_event = 'relation'") == "1"
	})
	mustRun(t, migration, "COMMIT")
	must(t, <-done)
}

func TestMemberThatPassesARelativeTimeRunsAlone(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	db := sharedDatabase(t)
	p := db.batcher(`"time": {"sql": "SELECT $1::timestamptz", "params": ["at"]}, "times": {"sql": "SELECT $1::timestamptz[]", "params": ["at"]},
		"both": {"sql": "SELECT $1 || '', $1::timestamptz", "params": ["at"]}, "json": {"sql": "SELECT $1::jsonb", "params": ["at"]}`)
	for _, payload := range [][]byte{
		named("time", "NOW"), named("time", " now() "), named("time", "tomorrow 9:00"), named("both", "now"),
		named("times", []string{"now"}), named("times", `{n\ow}`), named("times", json.RawMessage(`["\u006eow"]`)),
	} {
		wantFailed(t, p, []int{1}, named("time", "2026-01-01"), payload)
	}
	wantFailed(t, p, nil, named("add", "now"), named("add", `pay\today`), named("json", map[string]any{"now": 1}), named("both", "2026-01-01"))
}

func TestImplicitConversionOfTextToATimeIsAnObstacle(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	db := sharedDatabase(t)
	db.exec("CREATE TABLE event (at timestamptz); CREATE CAST (text AS timestamptz) WITH INOUT AS ASSIGNMENT")
	wantFailed(t, db.batcher(`"copy": {"sql": "INSERT INTO event SELECT name FROM counter"}`), []int{0}, named("copy"))
}

func TestTrustedStatementRunsAloneOnlyIfItsCodeDependsOnTheTransaction(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	db := sharedDatabase(t)
	db.exec(proofSchema + `;
CREATE TABLE audited (n int); CREATE TABLE audit (n int, at timestamptz DEFAULT clock_timestamp());
CREATE FUNCTION audit() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN INSERT INTO audit (n) VALUES (mine(NEW.n)); RETURN NEW; END';
CREATE TRIGGER audit AFTER UPDATE ON audited FOR EACH ROW EXECUTE FUNCTION audit();
CREATE TABLE tenants (n int); ALTER TABLE tenants ENABLE ROW LEVEL SECURITY; CREATE POLICY own ON tenants USING (n = current_setting('a.b')::int);
CREATE FUNCTION stamp() RETURNS timestamptz LANGUAGE sql AS 'SELECT now()';
CREATE FUNCTION stamp_at(at timestamptz DEFAULT now()) RETURNS timestamptz LANGUAGE sql AS 'SELECT at';
CREATE FUNCTION foreign_code(int) RETURNS int LANGUAGE internal AS 'int4abs'`)
	p := db.participant()
	for _, c := range []struct{ sql, body, obstacle string }{
		{"UPDATE versioned SET n = 1", "", "xmin in the function keep"},
		{"SELECT * FROM tenants", "", "current_setting in the policy own"},
		{"SELECT foreign_code(1)", "", "function foreign_code"},
		{"UPDATE ordinary SET at = now()", "", "function now"},
		{"SELECT stamp_at()", "", "function now"},
		{"", "PERFORM stamp()", "function now"},
		{"", "UPDATE facade SET n = 1", "function keep"},
		{"", "INSERT INTO stamped VALUES (1)", "stamped.tx"},
		{"", "PERFORM ''now''::timestamptz", "literal"},
		{"", "INSERT INTO ledger VALUES (1)", "ledger.at"},
		{"", "PERFORM FROM counter FOR UPDATE SKIP LOCKED", "LOCKED"},
		{"", "EXECUTE ''SELECT 1''", "EXECUTE"},
		{"", "IF true THEN SET LOCAL search_path = other; END IF", "SET"},
		{"", "CREATE TEMPORARY TABLE scratch ()", "CREATE"},
		{"", "UPDATE counter SET n = 1; EXCEPTION WHEN OTHERS THEN NULL", "OTHERS"},

		{"UPDATE audited SET n = 1", "", ""},
		{"UPDATE checked SET n = 1", "", ""},
		{"UPDATE typed SET n = '{1}'", "", ""},
		{"SELECT * FROM secured", "", ""},
		{"SELECT @@@@ 1, 1::size", "", ""},
		{"", "SELECT n INTO lock FROM counter; lock := 1; UPDATE audited SET n = lock; IF NOT FOUND THEN RAISE ''none''; END IF", ""},
		{"", "INSERT INTO audit DEFAULT VALUES; EXCEPTION WHEN unique_violation THEN PERFORM it()", ""},
	} {
		st := statements.Statement{Name: "it", SQL: cmp.Or(c.sql, "SELECT it()"), Batch: statements.BatchTrusted}
		db.exec("CREATE OR REPLACE FUNCTION it() RETURNS void LANGUAGE plpgsql AS 'DECLARE lock int; BEGIN " + cmp.Or(c.body, "NULL") + "; END'")
		must(t, p.withSession(callContext(t), func(s *session) error {
			got, err := s.prove(t.Context(), st.Name, st, callTimeout)
			if (got == "") != (c.obstacle == "") || !strings.Contains(got, c.obstacle) {
				t.Errorf("%s%s: the obstacle is %q, want %q", c.sql, c.body, got, c.obstacle)
			}
			return err
		}))
	}
}

func TestReplacedFunctionEndsTheBatchesOfATrustedStatement(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	db := sharedDatabase(t)
	const replace = "CREATE OR REPLACE FUNCTION innermost() RETURNS bigint LANGUAGE sql AS "
	db.exec(replace + `'SELECT 1::bigint';
CREATE FUNCTION count_it() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN PERFORM innermost(); RETURN NEW; END';
CREATE TRIGGER count_it BEFORE UPDATE ON counter FOR EACH ROW EXECUTE FUNCTION count_it()`)
	p, it := db.batcher(`"it": {"sql": "UPDATE counter SET n = n + 1", "batch": true}`), named("it")
	for range 4 { // Each connection has a proof afterwards.
		wantFailed(t, p, nil, it, it)
	}
	wantFailed(t, p, []int{1}, it, named("add", "a"))
	db.exec(replace + "'SELECT txid_current()'")
	wantFailed(t, p, []int{0, 1}, it, it)
}

func TestInlineStatementsOfOneShapeShareAProof(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	db := sharedDatabase(t)
	db.exec(keepVersion + "CREATE TABLE event (n int, at timestamptz)")
	p := waitUsable(t, mustOpen(t, db.registered(map[string]any{"raw_sql": true, "max_connections": 2})))
	insert := func(n int, at string) []byte {
		return fmt.Appendf(nil, `{"sql": "INSERT INTO event VALUES (%d, '%s')", "expect_rows": 1}`, n, at)
	}
	wantFailed(t, p, []int{1}, insert(1, "2026-01-01"), insert(2, "now"))
	for n := range 4 {
		wantFailed(t, p, nil, insert(n, "2026-01-01"), insert(10*n, "2026-01-02"))
	}
	must(t, p.withSession(callContext(t), func(s *session) error {
		if len(s.proofs) > 1 {
			t.Errorf("the session has %d proofs, want one at most", len(s.proofs))
		}
		return nil
	}))
	if sum := db.query("SELECT sum(n) FROM event"); sum != "66" {
		t.Errorf("the sum is %s, want 66", sum)
	}
	db.exec("CREATE TRIGGER history AFTER INSERT ON event FOR EACH ROW EXECUTE FUNCTION keep()")
	wantFailed(t, p, []int{0, 1}, insert(1, "2026-01-01"), insert(2, "2026-01-01"))
	if p.Batchable(insert(3, "2026-01-03")) || !p.Batchable([]byte(`{"sql": "DELETE FROM event"}`)) {
		t.Error("want only the inserts to stay out of batches")
	}
}

func TestSessionKeepsALimitedNumberOfInlineStatements(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	p := waitUsable(t, mustOpen(t, sharedDatabase(t).registered(map[string]any{"raw_sql": true, "max_connections": 2})))
	for n := 0; n < 4*maxBatchCache; {
		var twice [][]byte
		for ; len(twice) < 256; n++ {
			twice = append(twice, fmt.Appendf(nil, `{"sql": "SELECT %d"}`, n), fmt.Appendf(nil, `{"sql": "SELECT %d"}`, n))
		}
		wantFailed(t, p, nil, twice...)
		must(t, p.withSession(callContext(t), func(s *session) error {
			a, err := s.query(t.Context(), "SELECT count(*) > $1 FROM pg_prepared_statements", maxBatchCache+128+maxParsed)
			if err == nil && a.rows[0].bool(0) {
				t.Errorf("after %d statements, the server keeps too many", n)
			}
			return err
		}))
	}
}
