package differential

// This file has the schemas, migrations and statements of batches_test.go. The values of a column whose name starts
// with o_ differ between runs, so only their equality is compared.

import (
	"fmt"
	"math/rand/v2"
	"regexp"
	"slices"
	"strings"

	"github.com/decree-tx/decree/participants/participanttest/databases"
)

// migration changes a schema. Each one can be made and undone in any order.
type migration struct {
	do, undo string
	unlocked bool // it takes no lock on a table, so it has no place in the order if it runs during a pass
}

type schema struct {
	tables            []string
	migrations        []migration
	ordinary, unusual []string // see parameter
}

// In a statement, each ? becomes an account, {tag} a number that few other statements have, and {time} a time as text.
var parameter = regexp.MustCompile(`\?|{tag}|{time}`)

const dumpTables = `SELECT 'account' AS name, id AS k, n, 0 AS o_id, o_tx, o_at FROM account
UNION ALL SELECT 'entry', tag, account, o_id, o_tx, o_at FROM entry
UNION ALL SELECT 'history', account, n, 0, o_tx, o_at FROM history
UNION ALL SELECT 'price', tag, account, 0, NULL, o_at FROM price ORDER BY 1, 2, 3, 5, 6`

func pick[T any](random *rand.Rand, from ...T) T { return from[random.IntN(len(from))] }

func drawSchema(engine databases.Engine, random *rand.Rand) schema {
	s := mysqlSchema(random)
	if engine == databases.Postgres {
		s = postgresSchema(random)
	}
	s.addTimes(engine, random)
	if engine == databases.MySQL { // Only these can share a transaction there.
		s.ordinary = append(s.ordinary, slices.Repeat([]string{
			"UPDATE account SET n = n * 2 % 7 WHERE id = ?", "UPDATE account SET o_tx = {tag} WHERE id = ? AND n > 2", "UPDATE account SET o_at = now(6) WHERE id = ?",
		}, 24)...)
		s.ordinary = append(s.ordinary, slices.Repeat([]string{"INSERT IGNORE INTO account (id, n) VALUES (?, 3)"}, 8)...)
	}
	s.tables = append(s.tables, "INSERT INTO account (id, n) VALUES (1, 3), (2, 3)", "CREATE VIEW report AS SELECT id, n, 0 + o_tx AS o_tx FROM account")
	s.ordinary = append(s.ordinary,
		"UPDATE account SET n = n + 1 WHERE id = ?",
		"UPDATE account SET n = n - 2 WHERE id = ?",
		"INSERT INTO entry (tag, account) VALUES ({tag}, ?)",
		"INSERT INTO entry (tag, account) SELECT {tag}, id FROM account WHERE id = ? AND n > 2",
		"DELETE FROM entry WHERE account = ?",
		"DELETE FROM account WHERE id = ?",
		"SELECT n, o_tx FROM report WHERE id = ?",
		"SELECT count(*) AS n FROM entry WHERE account = ?",
		"SELECT n, o_at FROM account WHERE id = ? FOR UPDATE")
	s.migrations = append(s.migrations,
		migration{do: "ALTER TABLE account ADD CONSTRAINT small CHECK (n < 1000)", undo: "ALTER TABLE account DROP CONSTRAINT small"},
		migration{do: "ALTER TABLE account ADD COLUMN note int DEFAULT 1", undo: "ALTER TABLE account DROP COLUMN note"})
	return s
}

func postgresSchema(random *rand.Rand) schema {
	s := schema{
		tables: []string{
			"CREATE TABLE account (id int PRIMARY KEY, n int, o_tx bigint, o_at timestamptz)" +
				pick(random, "", " PARTITION BY LIST (id); CREATE TABLE one PARTITION OF account FOR VALUES IN (1); CREATE TABLE rest PARTITION OF account DEFAULT"),
			fmt.Sprintf("CREATE TABLE entry (o_id %s PRIMARY KEY, tag int UNIQUE, account int %s, o_tx bigint, o_at timestamptz)",
				pick(random, "serial", "int GENERATED ALWAYS AS IDENTITY"),
				pick(random, "", "REFERENCES account", "REFERENCES account ON DELETE CASCADE", "REFERENCES account ON DELETE SET NULL", "REFERENCES account DEFERRABLE INITIALLY DEFERRED")),
			"CREATE TABLE history (account int, n int, o_tx bigint, o_at timestamptz)",
			"CREATE FUNCTION serial_number() RETURNS bigint LANGUAGE sql AS 'SELECT 0::bigint'",
		},
		migrations: []migration{
			{do: "ALTER TABLE entry ALTER o_tx SET DEFAULT txid_current()", undo: "ALTER TABLE entry ALTER o_tx DROP DEFAULT"},
			{do: "ALTER TABLE entry ALTER o_at SET DEFAULT now(), ADD CONSTRAINT once UNIQUE (o_at)", undo: "ALTER TABLE entry ALTER o_at DROP DEFAULT, DROP CONSTRAINT once"},
			{do: "CREATE RULE also AS ON DELETE TO entry DO ALSO INSERT INTO history VALUES (OLD.tag, -1, txid_current())", undo: "DROP RULE also ON entry"},
			{do: "CREATE OR REPLACE VIEW report AS SELECT id, n, txid_current() AS o_tx FROM account", undo: "CREATE OR REPLACE VIEW report AS SELECT id, n, o_tx FROM account"},
			{unlocked: true, do: "CREATE OR REPLACE FUNCTION serial_number() RETURNS bigint LANGUAGE sql AS 'SELECT txid_current()'",
				undo: "CREATE OR REPLACE FUNCTION serial_number() RETURNS bigint LANGUAGE sql AS 'SELECT 0::bigint'"},
		},
		ordinary: []string{
			"INSERT INTO account (id, n) VALUES (?, 3) ON CONFLICT (id) DO UPDATE SET n = account.n + 1 RETURNING n",
			"INSERT INTO entry (tag, account) VALUES ({tag}, ?) ON CONFLICT DO NOTHING RETURNING o_id",
			"UPDATE account SET o_at = clock_timestamp() WHERE id = ? RETURNING n, o_at",
		},
		unusual: []string{
			"UPDATE account SET o_at = now() WHERE id = ? RETURNING o_at",
			"UPDATE account SET o_at = 'now' WHERE id = ? RETURNING o_at",
			"UPDATE account SET o_tx = serial_number() WHERE id = ? RETURNING o_tx",
			"SELECT xmin::text::bigint = txid_current() AS mine FROM account WHERE id = ?",
			"SELECT currval('entry_o_id_seq') AS o_id",
			"SELECT set_config('my.count', coalesce(current_setting('my.count', true), '') || 'x', true) AS n",
		},
	}
	for _, trigger := range [][3]string{
		{"once_per_transaction", "BEFORE UPDATE ON account", "IF OLD.xmin::text::bigint <> txid_current() THEN INSERT INTO history VALUES (OLD.id, OLD.n); END IF"},
		{"stamp", "BEFORE UPDATE ON account", "NEW.o_at := now()"},
		{"audit", "AFTER UPDATE ON account", "INSERT INTO history VALUES (NEW.id, NEW.n, serial_number())"},
		{"cascaded", "AFTER DELETE OR UPDATE ON entry", "INSERT INTO history VALUES (OLD.tag, -2, txid_current())"},
	} {
		name := trigger[0]
		_, table, _ := strings.Cut(trigger[1], " ON ")
		s.tables = append(s.tables, fmt.Sprintf("CREATE FUNCTION %s() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN %s; RETURN NEW; END $$", name, trigger[2]))
		s.migrations = append(s.migrations, migration{
			do:   fmt.Sprintf("CREATE TRIGGER %s %s FOR EACH ROW EXECUTE FUNCTION %[1]s()", name, trigger[1]),
			undo: fmt.Sprintf("DROP TRIGGER %s ON %s", name, table),
		})
	}
	return s
}

func mysqlSchema(random *rand.Rand) schema {
	partitions, reference := "", pick(random, "", " ON DELETE CASCADE", " ON DELETE SET NULL")
	if reference = ", FOREIGN KEY (account) REFERENCES account (id)" + reference; random.IntN(3) == 0 { // InnoDB allows only one of the two.
		partitions, reference = " PARTITION BY HASH (id) PARTITIONS 2", ""
	}
	s := schema{
		tables: []string{
			"CREATE TABLE account (id int PRIMARY KEY, n int, o_tx bigint, o_at datetime(6)" + pick(random, "", " DEFAULT now(6) ON UPDATE now(6)") + ")" + partitions,
			"CREATE TABLE entry (o_id int AUTO_INCREMENT PRIMARY KEY, tag int UNIQUE, account int, o_tx bigint, o_at datetime(6)" + reference + ")",
			"CREATE TABLE history (account int, n int, o_tx bigint, o_at datetime(6))",
			"CREATE FUNCTION counted() RETURNS int NO SQL BEGIN SET @calls = coalesce(@calls, 0) + 1; RETURN @calls; END",
		},
		migrations: []migration{
			{do: "CREATE OR REPLACE VIEW report AS SELECT id, n + counted() AS n, o_tx FROM account", undo: "CREATE OR REPLACE VIEW report AS SELECT id, n, o_tx FROM account"},
		},
		ordinary: []string{
			"INSERT INTO account (id, n) VALUES (?, 3) ON DUPLICATE KEY UPDATE n = n + 1",
			"INSERT IGNORE INTO entry (tag, account) VALUES ({tag}, ?)",
			"UPDATE account SET o_at = now(6) WHERE id = ?",
		},
		unusual: []string{
			"UPDATE account SET n = counted() WHERE id = ?",
			"SELECT last_insert_id() > 0 AS n",
			"SELECT @calls AS n",
			"UPDATE account SET n = (@calls := coalesce(@calls, 0) + 1) WHERE id = ?",
		},
	}
	for name, trigger := range []string{
		"BEFORE UPDATE ON account FOR EACH ROW INSERT INTO history VALUES (OLD.id, counted(), NULL, NULL)",
		"AFTER UPDATE ON account FOR EACH ROW INSERT INTO history VALUES (NEW.id, NEW.n, NULL, now(6))",
		"BEFORE INSERT ON entry FOR EACH ROW INSERT INTO history VALUES (NEW.tag, last_insert_id() > 0, NULL, NULL)",
	} {
		s.migrations = append(s.migrations, migration{do: fmt.Sprintf("CREATE TRIGGER t%d %s", name, trigger), undo: fmt.Sprintf("DROP TRIGGER t%d", name)})
	}
	return s
}
