package mysql

// These tests check that a branch cannot write to a non-transactional table, but may read one and
// may use temporary tables.

import (
	"bytes"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/decree-tx/decree/participants/participanttest/databases"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

func TestWritesToNontransactionalTablesAreRejected(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	// Savepoints are in the binary log, too.
	settings := map[string]string{"log_bin": "binlog", "server_id": "1", "sync_binlog": "1", "binlog_format": "MIXED"}
	if databases.MySQLOrMariaDB() == databases.MySQL {
		settings["gtid_mode"], settings["enforce_gtid_consistency"] = "OFF", "OFF" // otherwise the server rejects some writes first
	}
	server := databases.ForTest(t, databases.MySQLOrMariaDB(), databases.Options{Settings: settings})
	b := newTestDatabase(t, server)
	engines := map[string]string{"isam": "MyISAM", "aria": "Aria", "old": "Aria TRANSACTIONAL=0", "heap": "MEMORY", "csv": "CSV"}
	if b.isMySQL() {
		engines["aria"], engines["old"] = "MyISAM", "MyISAM"
	}
	for name, engine := range engines {
		b.exec(t, "CREATE TABLE "+name+" (line VARCHAR(40) NOT NULL) ENGINE="+engine)
		b.exec(t, "INSERT INTO "+name+" VALUES ('first')")
	}
	other := databases.FreshDatabase(t, server)
	b.exec(t, "CREATE TABLE `"+other+"`.isam (line VARCHAR(40)) ENGINE=InnoDB")
	r := b.registered(t, server.DSN(b.database), rawSQL)
	p := openAs(t, r)
	b.exec(t, "CREATE TRIGGER gossip AFTER INSERT ON taken FOR EACH ROW CALL tell()")
	b.exec(t, "CREATE PROCEDURE join_in() UPDATE aria JOIN taken SET line = CONCAT(line, '!')")
	b.exec(t, "CREATE PROCEDURE tell() INSERT INTO heap VALUES ('told')")
	b.exec(t, `CREATE PROCEDURE sum_up() BEGIN CREATE TEMPORARY TABLE scratch ENGINE=MEMORY SELECT line FROM isam;
		INSERT INTO counter SELECT line, 1 FROM scratch ON DUPLICATE KEY UPDATE n = n + 1; DROP TEMPORARY TABLE scratch; END`)
	must(t, p.refreshNontransactional(callContext(t)))
	for _, name := range []string{"isam", "aria", "old", "heap", "csv"} {
		for _, sql := range []string{"INSERT INTO %s VALUES ('second')", "REPLACE `%s` SELECT name FROM taken", "UPDATE LOW_PRIORITY %s SET line = ''", "DELETE FROM %s", "DELETE FROM x USING %s AS x"} {
			mustRefuse(t, p, branchOf(raw(fmt.Sprintf(sql, name))), "is not transactional", "ENGINE = InnoDB")
		}
		if n := b.number(t, "SELECT COUNT(*) FROM "+name+" WHERE line = 'first'"); n != 1 {
			t.Errorf("%s has %d rows, want its own one", name, n)
		}
	}
	sums := "CALL sum_up()"
	if b.isMySQL() { // MySQL allows no temporary tables in XA transactions
		mustRefuse(t, p, branchOf(raw(sums)), "Temporary tables cannot be accessed inside XA transactions")
		sums = "UPDATE counter SET n = 2 WHERE name = 'first'"
	}
	for _, sql := range []string{
		"INSERT INTO counter SELECT line, 1 FROM isam", "UPDATE counter SET n = (SELECT COUNT(*) FROM aria)",
		sums, "INSERT INTO `" + other + "`.isam VALUES ('second')",
	} {
		branch := branchOf(raw(sql))
		mustPrepare(t, p, branch)
		mustCommit(t, p, branch)
	}
	if n := b.count(t, "first"); n != 2 {
		t.Errorf("the counter is %d, want 2", n)
	}
	b.exec(t, "SET GLOBAL sql_mode = CONCAT(@@global.sql_mode, ',ANSI_QUOTES')")
	mustRefuse(t, openAs(t, r), branchOf(raw(`INSERT INTO "isam" VALUES ('second')`)), "is not transactional")
	b.exec(t, "SET GLOBAL sql_mode = DEFAULT")
	for _, sql := range []string{"INSERT INTO taken VALUES ('bench')", "REPLACE taken SET name = 'bench'", "CALL tell()"} {
		mustRefuse(t, p, branchOf(raw(sql)), "the procedure tell writes to it", `add "nontransactional-table:heap" to "accept"`)
	}
	if n := b.number(t, "SELECT COUNT(*) FROM heap"); n != 1 {
		t.Errorf("heap has %d rows, want its own one", n)
	}
	commitPayload(t, p, raw("UPDATE taken SET name = 'chair'")) // The trigger is only for inserts.
	// A write with several tables is detected afterwards, and the reason says that it remains.
	mustRefuse(t, p, branchOf(raw("CALL join_in()")), "cannot be rolled back", "nontransactional-table:NAME")
	mustRefuse(t, p, branchOf(`{"statements": [{"sql": "CALL join_in()"}, {"sql": "DELETE FROM taken WHERE name = 'y'", "expect_rows": 1}]}`),
		"cannot be rolled back")

	b.exec(t, "ALTER TABLE heap ENGINE = InnoDB")
	commitPayload(t, p, raw("INSERT INTO taken VALUES ('bench')"))
}

// journalDatabase has a trigger that writes to the MyISAM table journal, and a second such table.
func journalDatabase(t *testing.T) *testDatabase {
	b := sharedDatabase(t)
	for _, table := range []string{"journal", "archive"} {
		b.exec(t, "CREATE TABLE "+table+" (line TEXT) ENGINE=MyISAM")
		t.Cleanup(func() { b.exec(t, "DROP TABLE "+table) }) // Later tests on this server would see it.
	}
	b.exec(t, "CREATE TRIGGER log AFTER DELETE ON taken FOR EACH ROW INSERT INTO journal VALUES (OLD.name)")
	return b
}

func TestFirstBranchIsRefusedBeforeItsTriggerWrites(t *testing.T) {
	t.Parallel()
	b := journalDatabase(t)
	p, err := Driver{}.Open(t.Context(), b.registered(t, b.server.DSN(b.database), rawSQL), logger())
	must(t, err)
	defer p.Close()
	mustRefuse(t, p, branchOf(raw("DELETE FROM taken")), "the trigger log writes to it")
	if n := b.number(t, "SELECT COUNT(*) FROM journal"); n != 0 {
		t.Errorf("the journal has %d rows", n)
	}
}

func TestAcceptedNontransactionalTableCanBeWritten(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	b := journalDatabase(t)
	p := b.open(t, rawSQL+`, "accept": ["nontransactional-table:journal"]`)
	commitPayload(t, p, raw("DELETE FROM taken"))
	mustRefuse(t, p, branchOf(`{"sql": "INSERT INTO journal VALUES ('once')", "expect_rows": 2}`), "touched 1 rows")
	if n := b.number(t, "SELECT COUNT(*) FROM journal"); n != 2 {
		t.Errorf("the journal has %d rows, want 2", n)
	}
	mustRefuse(t, p, branchOf(raw("INSERT INTO archive VALUES ('')")), "nontransactional-table:archive")
	commitPayload(t, b.open(t, rawSQL+`, "accept": ["nontransactional-table"]`), raw("INSERT INTO archive VALUES ('')"))
}

func TestNontransactionalTableIsNoticedAfterRegistration(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	b := sharedDatabase(t)
	b.exec(t, "CREATE TABLE journal (line TEXT)")
	defer b.exec(t, "DROP TABLE journal")
	b.exec(t, "CREATE TRIGGER log AFTER UPDATE ON taken FOR EACH ROW INSERT INTO journal VALUES (OLD.name)")
	p, update := b.open(t, rawSQL), raw("UPDATE taken SET name = name")
	b.exec(t, "OPTIMIZE TABLE journal, taken")
	commitPayload(t, p, update)
	b.exec(t, "ALTER TABLE journal ENGINE = MyISAM")
	expired := *p.engines.Load()
	expired.read, expired.expires = time.Time{}, time.Time{}
	p.engines.Store(&expired)
	mustRefuse(t, p, branchOf(update), "the trigger log writes to it")
}

func TestTriggerThatWritesToAnInvisibleTableIsChecked(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	b := newTestDatabase(t, databases.ForTest(t, databases.MySQLOrMariaDB(), databases.Options{}))
	b.exec(t, "CREATE DATABASE audit")
	b.exec(t, "CREATE TABLE audit.journal (line TEXT)")
	b.exec(t, "CREATE TRIGGER log AFTER INSERT ON taken FOR EACH ROW INSERT INTO audit.journal VALUES (NEW.name)")
	b.exec(t, "CREATE USER app")
	b.exec(t, "GRANT ALL ON "+b.database+".* TO app")
	b.exec(t, "GRANT "+b.rights()+" ON *.* TO app")
	p := b.openAt(t, strings.Replace(b.server.DSN(b.database), "root@", "app@", 1), "")
	commitPayload(t, p, `{"name": "sit", "args": ["bench"]}`)
	b.exec(t, "ALTER TABLE audit.journal ENGINE = MyISAM")
	mustRefuse(t, p, branchOf(`{"name": "sit", "args": ["sofa"]}`), "cannot be rolled back")
}

func TestBlockCannotPrepareAfterANontransactionalWrite(t *testing.T) {
	t.Parallel()
	if databases.MySQLOrMariaDB() != databases.MySQL {
		return // TestBranchSQL shows that MariaDB refuses these branches
	}
	b := newTestDatabase(t, databases.ForTest(t, databases.MySQL, databases.Options{}))
	b.exec(t, "CREATE TABLE journal (line TEXT) ENGINE=MyISAM")
	b.exec(t, "CREATE TABLE archive (n INT) ENGINE=MEMORY")
	b.exec(t, "CREATE TRIGGER log AFTER UPDATE ON taken FOR EACH ROW INSERT INTO journal VALUES (OLD.name)")
	const update, prefix = "UPDATE taken SET name = name", "nontransactional-table"
	app := b.application(t)
	for _, tt := range []struct{ accept, sql, refusal string }{
		{``, "INSERT INTO counter SELECT line, 1 FROM journal", ""},
		{``, "INSERT IGNORE INTO taken VALUES ('seat')", ""}, // This warning is the application's own.
		{``, "INSERT INTO journal VALUES ('')", prefix + ":NAME"},
		{``, update, prefix + ":NAME"},
		{`"@:journal"`, update, prefix + ":archive"},
		{`"@:journal", "@:` + b.database + `.archive"`, update, ""},
		{`"@"`, update, ""},
	} {
		r := b.registered(t, b.server.DSN(b.database), `, "accept": [`+strings.ReplaceAll(tt.accept, "@", prefix)+`]`)
		branch, sql := applicationBranch(t, r)
		app.run(append(sql.Begin, tt.sql)...)
		if tt.refusal != "" {
			app.fail(tt.refusal, sql.Prepare...)
			app.rollBack(sql)
			continue
		}
		app.run(append(sql.Prepare, "ROLLBACK")...)
		mustCommit(t, openAs(t, r), branch)
	}
}

func TestActionsOf(t *testing.T) {
	for sql, want := range map[string]string{
		"INSERT IGNORE INTO a (x) VALUES (f(1)) ON DUPLICATE KEY UPDATE x = 1": "INSERT DB.A, FUNCTION DB.F, UPDATE DB.A",
		"REPLACE `o`.`a` SET x = REPLACE(x, 'a', 'b')":                         "DELETE O.A, INSERT O.A",
		"UPDATE a AS b SET x = 1; UPDATE c d SET x = 1":                        "UPDATE DB.A, UPDATE DB.C",
		"UPDATE a, b SET x = 1; UPDATE a JOIN b SET x = 1":                     "",
		"DELETE FROM a WHERE x; DELETE b FROM b; DELETE FROM c USING d AS c":   "DELETE DB.A",
		"SELECT 'DELETE FROM a' FROM b FOR UPDATE; /* DELETE FROM c */ CALL p": "PROCEDURE DB.P",
	} {
		var got []string
		for _, a := range actionsOf(sql, "db") {
			if a.name != "VALUES" {
				got = append(got, a.verb+" "+a.schema+"."+a.name)
			}
		}
		if strings.Join(got, ", ") != want {
			t.Errorf("%s: got %q, want %s", sql, got, want)
		}
	}
}

// A catalogue statement may name a non-transactional table as long as it does not modify it.
func TestCatalogueMayOnlyReadNontransactionalTables(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	server := borrowServer(t)
	b := newTestDatabase(t, server)
	b.exec(t, "CREATE TABLE journal (line TEXT) ENGINE=MyISAM")
	r := b.registration(t, server.DSN(b.database), "")
	r.Config = bytes.Replace(r.Config, []byte(`"catalogue": {`), []byte(`"catalogue": {
		"reads": {"sql": "INSERT INTO taken SELECT line FROM journal WHERE line = ?", "params": ["line"]},
		"writes": {"sql": "INSERT INTO journal VALUES (?)", "params": ["line"]},`), 1)
	mustBeUnfit(t, r, `"writes"`, "ALTER TABLE `"+b.database+"`.`journal` ENGINE = InnoDB")
	if _, err := (Driver{}).Probe(callContext(t), r, logger()); strings.Contains(err.Error(), `"reads"`) {
		t.Errorf("probe: %v, though the one statement only reads", err)
	}
}
