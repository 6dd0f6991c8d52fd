package mysql

// These tests check that a branch cannot write to a non-transactional table, but may read one and
// may use temporary tables.

import (
	"bytes"
	"fmt"
	"strings"
	"testing"

	"github.com/decree-tx/decree/participants/participanttest/databases"
	"github.com/decree-tx/decree/participants/participanttest/poll"
)

func TestWritesToNontransactionalTablesAreRejected(t *testing.T) {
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
	b.exec(t, "CREATE TRIGGER gossip AFTER INSERT ON taken FOR EACH ROW INSERT INTO aria VALUES (NEW.name)")
	b.exec(t, "CREATE PROCEDURE tell() INSERT INTO heap VALUES ('told')")
	b.exec(t, `CREATE PROCEDURE sum_up() BEGIN CREATE TEMPORARY TABLE scratch ENGINE=MEMORY SELECT line FROM isam;
		INSERT INTO counter SELECT line, 1 FROM scratch ON DUPLICATE KEY UPDATE n = n + 1; DROP TEMPORARY TABLE scratch; END`)
	r := b.registration(t, server.DSN(b.database), rawSQL)
	identity, err := (Driver{}).Probe(callContext(t), r, logger())
	if err != nil {
		t.Fatal(err)
	}
	r.Identity = identity
	p := openAs(t, r)
	poll.Until(t, "the driver to know the tables", func() bool { return p.nontransactional.Load() != nil })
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
	quoting := b.open(t, rawSQL)
	poll.Until(t, "the driver to know the tables", func() bool { return quoting.nontransactional.Load() != nil })
	mustRefuse(t, quoting, branchOf(raw(`INSERT INTO "isam" VALUES ('second')`)), "is not transactional")
	b.exec(t, "SET GLOBAL sql_mode = DEFAULT")
	// An indirect write is detected afterwards, and the reason says that it remains.
	mustRefuse(t, p, branchOf(raw("INSERT INTO taken VALUES ('bench')")), "cannot be rolled back")
	mustRefuse(t, p, branchOf(raw("CALL tell()")), "cannot be rolled back")
	mustRefuse(t, p, branchOf(`{"statements": [{"sql": "INSERT INTO taken VALUES ('sofa')"}, {"sql": "UPDATE taken SET name = 'x' WHERE name = 'y'", "expect_rows": 1}]}`),
		"cannot be rolled back")
	if n := b.number(t, "SELECT COUNT(*) FROM taken"); n != 1 {
		t.Errorf("%d seats are taken, want the first one", n)
	}
}

// A catalogue statement may name a non-transactional table as long as it does not modify it.
func TestCatalogueMayOnlyReadNontransactionalTables(t *testing.T) {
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
