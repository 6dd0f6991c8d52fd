package postgres

import (
	"fmt"
	"strings"
	"testing"

	"github.com/decree-tx/decree/participants/statements"
)

const reachedSchema = `
CREATE EXTENSION tcn; CREATE EXTENSION moddatetime; CREATE EXTENSION "uuid-ossp"; CREATE EXTENSION hstore;
CREATE FUNCTION keep() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN PERFORM '--', txid_current(); RETURN NEW; END $$;
CREATE FUNCTION pass() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN RETURN NEW; END $$;
CREATE TABLE versioned (id int PRIMARY KEY, n int);
CREATE TRIGGER history BEFORE UPDATE ON versioned FOR EACH ROW EXECUTE FUNCTION keep();
CREATE VIEW facade AS SELECT * FROM versioned;
CREATE VIEW recent AS SELECT now() AS at;
CREATE MATERIALIZED VIEW stored AS SELECT now() AS at;
CREATE TABLE ruled (n int);
CREATE RULE also AS ON INSERT TO ruled DO ALSO UPDATE versioned SET n = 1;
CREATE TABLE whole (n int) PARTITION BY LIST (n);
CREATE TABLE part PARTITION OF whole DEFAULT;
CREATE TRIGGER history AFTER INSERT ON part FOR EACH ROW EXECUTE FUNCTION keep();
CREATE TABLE parent (id int PRIMARY KEY, n int);
CREATE TABLE child (ref int PRIMARY KEY REFERENCES parent ON DELETE CASCADE ON UPDATE CASCADE);
CREATE TABLE grandchild (up int REFERENCES child ON DELETE SET NULL ON UPDATE CASCADE);
CREATE TRIGGER history AFTER UPDATE ON grandchild FOR EACH ROW EXECUTE FUNCTION keep();
CREATE SCHEMA tenant; CREATE TABLE tenant.versioned (n int);
CREATE TABLE tenant."Log" (n int, tx bigint DEFAULT txid_current());
GRANT USAGE ON SCHEMA tenant TO PUBLIC;
CREATE FUNCTION inner_call() RETURNS int LANGUAGE plpgsql SET search_path = tenant, public
	AS $$ BEGIN EXECUTE 'INSERT INTO "Log" VALUES (1)'; RETURN outer_call(); END $$;
CREATE FUNCTION outer_call() RETURNS int LANGUAGE sql AS 'SELECT Inner_Call ()';
CREATE PROCEDURE patient() LANGUAGE sql SET lock_timeout = '1min' AS 'SELECT 1';
CREATE TABLE series (id int, at timestamptz DEFAULT now(), PRIMARY KEY (id, at));
CREATE TRIGGER once BEFORE UPDATE ON series FOR EACH ROW WHEN (OLD.at < now()) EXECUTE FUNCTION pass();
CREATE TRIGGER compiled AFTER DELETE ON series FOR EACH ROW EXECUTE FUNCTION triggered_change_notification();
CREATE TABLE ordinary (id serial PRIMARY KEY, u uuid DEFAULT uuid_generate_v4(), owner int REFERENCES versioned, at timestamptz DEFAULT now(),
	a timestamp DEFAULT CURRENT_TIMESTAMP(3), b timestamp DEFAULT (now() AT TIME ZONE 'utc'), c timestamp DEFAULT timezone('utc', now()));
CREATE FUNCTION touch() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN -- It doesn't use xmin.
	NEW.at = NOW(); NEW."a" := current_timestamp; /* NOWAIT */ PERFORM hstore(NEW) FROM versioned FOR UPDATE;
	UPDATE parent SET n = n + 1 WHERE id = 1; RETURN NEW; END $$;
CREATE TRIGGER touch BEFORE INSERT OR UPDATE ON ordinary FOR EACH ROW EXECUTE FUNCTION touch();
CREATE TRIGGER stamp BEFORE UPDATE ON ordinary FOR EACH ROW EXECUTE FUNCTION moddatetime(at);
CREATE TRIGGER same BEFORE UPDATE ON ordinary FOR EACH ROW EXECUTE FUNCTION suppress_redundant_updates_trigger();
CREATE TRIGGER off BEFORE UPDATE ON ordinary FOR EACH ROW EXECUTE FUNCTION keep();
ALTER TABLE ordinary DISABLE TRIGGER off`

func batchOnly(sql string) map[string]any {
	return map[string]any{"catalogue": map[string]statements.Entry{"it": {SQL: sql, Batch: true}}}
}

func TestRegistrationWarnsAboutWhatABatchReaches(t *testing.T) {
	t.Parallel()
	db := sharedDatabase(t)
	db.exec(reachedSchema)
	const history = "function keep() of trigger history on table versioned, which uses txid_current"
	for _, c := range []struct{ sql, want string }{
		{"UPDATE versioned SET n = 1", history},
		{`WITH w AS (update /* ! */ only "public"."versioned" SET n = 1) SELECT 1`, history},
		{"INSERT INTO versioned VALUES (1) ON CONFLICT (id) DO UPDATE SET n = 1", history},
		{"UPDATE facade SET n = 1", history},
		{"INSERT INTO ruled VALUES (1)", history},
		{"SELECT * FROM recent", "view recent, which uses now()"},
		{"INSERT INTO whole VALUES (1)", "on table part"},
		{"DELETE FROM parent", "on table grandchild"},
		{"UPDATE parent SET n = 1, id = 2", "on table grandchild"},
		{"SELECT outer_call()", `column tx of table tenant."Log", which uses txid_current`},
		{"CALL patient()", "patient(), which uses lock_timeout"},
		{"INSERT INTO series VALUES (1)", "column at of table series, which uses now()"},
		{"UPDATE series SET id = 1", "trigger once on table series, which uses now()"},
		{"DELETE FROM series", "trigger compiled on table series, whose source cannot be read"},

		{"INSERT INTO versioned VALUES (1) ON CONFLICT DO NOTHING", ""},
		{"SELECT * FROM facade FOR UPDATE", ""},
		{"SELECT * FROM stored", ""},
		{"DELETE FROM versioned", ""},
		{"DELETE FROM ruled", ""},
		{"UPDATE tenant.versioned SET n = 1", ""},
		{"UPDATE parent SET n = 1 WHERE id = 2", ""},
		{"INSERT INTO ordinary DEFAULT VALUES", ""},
		{"UPDATE ordinary SET owner = 1", ""},
	} {
		got := refusalOf(t, db.registered(batchOnly(c.sql)))
		if strings.Count(got, `catalogue "it"`) != min(len(c.want), 1) || !strings.Contains(got, c.want) {
			t.Errorf("%s: want %q, got:\n%s", c.sql, c.want, got)
		}
	}
}

func TestCheckFindsATriggerAddedAfterRegistration(t *testing.T) {
	t.Parallel()
	db := sharedDatabase(t)
	db.exec(reachedSchema)
	p := waitUsable(t, mustOpen(t, db.registered(batchOnly("UPDATE ordinary SET owner = 1"))))
	for _, want := range []bool{false, true} {
		if got, err := p.CheckBatches(callContext(t)); err != nil || strings.Contains(fmt.Sprint(got), "trigger off") != want {
			t.Errorf("got %q and %v, want warning=%t", got, err, want)
		}
		db.exec("ALTER TABLE ordinary ENABLE TRIGGER off")
	}
}
