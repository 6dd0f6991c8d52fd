package mysql

import (
	"bytes"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

func (b *testDatabase) execAll(t testing.TB, queries ...string) {
	t.Helper()
	for _, query := range queries {
		b.exec(t, query)
	}
}

// openWith opens the database with one more statement in its catalogue, whose name is "it".
func (b *testDatabase) openWith(t testing.TB, dsn, sql string, trusted bool) *participant {
	t.Helper()
	r := b.registered(t, dsn, rawSQL)
	setting := map[bool]string{true: "true", false: "null"}[trusted]
	r.Config = bytes.Replace(r.Config, []byte(catalogue), fmt.Appendf(nil, `{"it": {"sql": %q, "batch": %s}}`, sql, setting), 1)
	return openAs(t, r)
}

// wantObstacle checks that RunsAlone and a pass agree on the statement "it". It has no obstacle if want is empty.
func wantObstacle(t testing.TB, p *participant, want string) {
	t.Helper()
	all, err := p.RunsAlone(callContext(t))
	got := ""
	if i := slices.IndexFunc(all, func(u participants.Unbatched) bool { return u.Statement == "it" }); i >= 0 {
		got = all[i].Cause
	}
	if err != nil || !strings.Contains(got, want) || (got == "") != (want == "") {
		t.Fatalf("%s: the obstacle is %q (%v), want %q", p.cfg.Catalogue["it"].SQL, got, err, want)
	}
	if want == "" {
		wantFailed(t, p, nil, `{"name": "it"}`)
		return
	}
	if wantFailed(t, p, []int{0}, `{"name": "it"}`); p.Batchable([]byte(`{"name": "it"}`)) {
		t.Error("the statement still joins batches")
	}
}

func TestOrdinarySchemasQualify(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	db := sharedDatabase(t)
	db.execAll(t,
		`CREATE TABLE customer (id BIGINT UNSIGNED AUTO_INCREMENT PRIMARY KEY, email VARCHAR(80) UNIQUE COMMENT 'a@b.c',
			kind ENUM('a', 'b') DEFAULT 'a', token CHAR(36) DEFAULT (UUID()), doc JSON, lower_email VARCHAR(80) AS (LOWER(email)),
			created DATETIME(6) DEFAULT CURRENT_TIMESTAMP(6), changed TIMESTAMP DEFAULT CURRENT_TIMESTAMP ON UPDATE CURRENT_TIMESTAMP,
			KEY (email(10)), CHECK (CHAR_LENGTH(email) BETWEEN 1 AND 80 AND kind IN ('a', 'b')))`,
		`CREATE TABLE orders (id INT AUTO_INCREMENT PRIMARY KEY, customer BIGINT UNSIGNED, total DECIMAL(10, 2), note TEXT, FULLTEXT (note),
			FOREIGN KEY (customer) REFERENCES customer (id) ON DELETE CASCADE)`,
		"CREATE TABLE events (day DATE, n INT) PARTITION BY RANGE (TO_DAYS(day)) (PARTITION p VALUES LESS THAN MAXVALUE)",
		"CREATE TRIGGER unused BEFORE DELETE ON events FOR EACH ROW SET @n = 1")
	payloads := []string{
		raw("INSERT INTO customer (email) VALUES (?) ON DUPLICATE KEY UPDATE kind = 'b'", `"a@b.c"`),
		raw("INSERT INTO orders (customer, total) SELECT id, ROUND(?, 2) FROM customer", "1.5"),
		raw("UPDATE orders o JOIN customer c ON c.id = o.customer SET total = total + 1, created = NOW(6)"),
		raw("INSERT INTO events VALUES (CURRENT_DATE, (SELECT COUNT(*) FROM orders))"),
		raw("REPLACE INTO taken VALUES ('seat')"),
		raw("DELETE FROM customer"),
	}
	if db.isMySQL() {
		db.execAll(t, "INSERT INTO customer (id, email) VALUES (1, 'a')", "INSERT INTO orders VALUES (1, 1, 0, '')")
		payloads = []string{
			raw("UPDATE customer SET kind = 'b', created = NOW(6) WHERE id = ?", "1"),
			raw("UPDATE orders o SET o.total = ROUND(total + ?, 2) WHERE total BETWEEN 0 AND 100 AND o.id = 1", "1.5"),
		}
	} else {
		db.execAll(t, "CREATE SEQUENCE s", "CREATE TABLE numbered (id INT DEFAULT NEXT VALUE FOR s, n INT)")
		payloads = append(payloads, raw("INSERT INTO numbered (n) VALUES (NEXT VALUE FOR s)"))
	}
	for _, isolation := range []string{"", readCommitted, "serializable"} {
		wantFailed(t, db.open(t, rawSQL+`, "isolation": "`+isolation+`"`), nil, payloads...)
	}
	wantFailed(t, db.openAt(t, db.dsnWith("sql_mode=%27ANSI_QUOTES%27"), rawSQL), nil, append(payloads, raw(`UPDATE orders SET "total" = 0 WHERE id = 1`))...)
}

func (b *testDatabase) dsnWith(parameter string) string {
	dsn := b.server.DSN(b.database)
	if strings.Contains(dsn, "?") {
		return dsn + "&" + parameter
	}
	return dsn + "?" + parameter
}

func TestObstaclesInTheDatabase(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	db := sharedDatabase(t)
	db.execAll(t,
		"CREATE TABLE audited (id INT PRIMARY KEY, n INT)", "CREATE TABLE stamped (n INT)", "CREATE TABLE old (n INT) ENGINE = MyISAM",
		"CREATE TRIGGER audit BEFORE UPDATE ON audited FOR EACH ROW SET NEW.n = 1",
		"CREATE TRIGGER stamp BEFORE INSERT ON stamped FOR EACH ROW SET NEW.n = @n",
		"CREATE VIEW recent AS SELECT id FROM audited",
		"CREATE FUNCTION twice(n INT) RETURNS INT DETERMINISTIC RETURN 2 * n",
		"CREATE FUNCTION previous_id() RETURNS INT DETERMINISTIC RETURN LAST_INSERT_ID()",
		"CREATE FUNCTION wrapper() RETURNS INT DETERMINISTIC RETURN previous_id()",
		"CREATE PROCEDURE bump() BEGIN UPDATE counter SET n = n + 1; SELECT ROW_COUNT(); END")
	type obstacles struct{ sql, plain, trusted string }
	cases := []obstacles{
		{"INSERT IGNORE INTO audited VALUES (1, 0)", "", ""},
		{"INSERT INTO audited VALUES (1, 0) ON DUPLICATE KEY UPDATE n = 2", "the trigger audit on audited", ""},
		{"INSERT INTO stamped VALUES (1)", "the trigger stamp", "a session variable in the trigger stamp"},
		{"DELETE FROM counter WHERE n IN (SELECT id FROM recent)", "the view recent", "the view recent"},
		{"DELETE FROM counter WHERE n IN (SELECT n FROM old)", "the engine MyISAM", "the engine MyISAM"},
		{"UPDATE counter SET n = twice(n)", "the call of TWICE", ""},
		{"UPDATE counter SET n = wrapper()", "the call of WRAPPER", "LAST_INSERT_ID in the routine previous_id"},
		{"CALL bump()", "the call of BUMP", ""},
		{"DELETE FROM counter WHERE n IN (SELECT trx_id FROM information_schema.innodb_trx)", "innodb_trx", "innodb_trx"},
	}
	if db.isMySQL() { // The user's code could wait for a lock.
		cases[0].plain = "a lock wait"
		for i := range cases {
			cases[i].trusted = cases[i].plain
		}
	} else {
		db.execAll(t, "CREATE TABLE history (n INT) WITH SYSTEM VERSIONING", "CREATE TABLE remembers (n INT DEFAULT (@n))",
			"CREATE FUNCTION uuid_to_bin(n INT) RETURNS INT RETURN 1")
		cases = append(cases,
			obstacles{"DELETE FROM history", "system versioning", "system versioning"},
			obstacles{"INSERT INTO remembers VALUES ()", "a session variable", "a session variable"},
			obstacles{"UPDATE counter SET n = UUID_TO_BIN(n)", "the call of UUID_TO_BIN", ""})
	}
	for _, c := range cases {
		for trusted, want := range map[bool]string{false: c.plain, true: c.trusted} {
			p := db.openWith(t, db.server.DSN(db.database), c.sql, trusted)
			wantObstacle(t, p, want)
			p.Close() // cannot fail
		}
	}
	wantObstacle(t, db.openWith(t, db.dsnWith("sql_auto_is_null=1"), "DELETE FROM counter", false), "sql_auto_is_null")
}

// The proof does not examine the tables that a cascade changes. It relies on the server's error instead.
func TestSecondCascadeToAVersionedRowRunsAlone(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	db := sharedDatabase(t)
	if db.isMySQL() {
		return
	}
	db.execAll(t, "CREATE TABLE parent (id INT PRIMARY KEY)",
		`CREATE TABLE child (n INT PRIMARY KEY, parent INT, s BIGINT UNSIGNED AS ROW START, e BIGINT UNSIGNED AS ROW END, PERIOD FOR SYSTEM_TIME (s, e),
			FOREIGN KEY (parent) REFERENCES parent (id) ON UPDATE CASCADE ON DELETE CASCADE) WITH SYSTEM VERSIONING`,
		"INSERT INTO parent VALUES (1)", "INSERT INTO child (n, parent) VALUES (1, 1)")
	p := db.open(t, rawSQL)
	for _, second := range []string{"UPDATE parent SET id = 3", "DELETE FROM parent", "UPDATE IGNORE parent SET id = 3", "DELETE IGNORE FROM parent"} {
		wantFailed(t, p, []int{1}, raw("UPDATE parent SET id = 2"), raw(second))
	}
}

// The server reports a call of an unknown function as a missing routine, and any other mistake differently.
func TestSafeFunctionsAreBuiltIn(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	db := sharedDatabase(t)
	own := map[bool]*server{true: &mysqlServer, false: &mariadbServer}[db.isMySQL()]
	isStored := func(call string) bool {
		_, err := db.db.Exec("DO " + call)
		return err != nil && strings.Contains(err.Error(), "FUNCTION "+db.database)
	}
	if !isStored("missing()") {
		t.Fatal("the test does not recognize a stored function")
	}
	for _, name := range slices.Concat(slices.Collect(maps.Keys(safeFunctions)), slices.Collect(maps.Keys(own.safeFunctions))) {
		for _, args := range []string{"()", "(1)", "(1, 1)", "(1, 1, 1)"} {
			if name != "SLEEP" && (isStored(name+args) || isStored(name+" "+args) && !spacedFunctions[name]) {
				t.Errorf("%s%s can be a stored function", name, args)
			}
		}
	}
}

func TestProofNeedsToSeeTheTriggers(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	db := sharedDatabase(t)
	user := "u" + db.database[len("test_"):]
	account, dsn := user+"@localhost", strings.Replace(db.server.DSN(db.database), "root@", user+"@", 1)
	db.open(t, "")
	db.execAll(t, "CREATE USER "+account, "GRANT "+db.rights()+" ON *.* TO "+account, "GRANT SELECT, UPDATE ON counter TO "+account)
	for _, table := range []string{"decree_branch", "decree_fence", "decree_resource"} {
		db.exec(t, "GRANT SELECT, INSERT, UPDATE, DELETE ON "+table+" TO "+account)
	}
	const update = "UPDATE counter SET n = 1 WHERE name = 'a'"
	db.bump(t, "a")
	p := db.openWith(t, dsn, update, false)
	if db.isMySQL() {
		wantObstacle(t, p, "GRANT TRIGGER ON `"+db.database+"`.`counter`")
		wantObstacle(t, db.openWith(t, dsn, update, true), "GRANT TRIGGER")
	}
	for _, on := range []string{"counter", "`" + db.database + "`.*", "*.*"} { // The open sessions predate each grant.
		db.execAll(t, "CREATE TRIGGER one BEFORE UPDATE ON counter FOR EACH ROW SET NEW.n = 1")
		wantObstacle(t, p, "the trigger")
		db.exec(t, "GRANT TRIGGER ON "+on+" TO "+account)
		wantObstacle(t, p, "the trigger one")
		db.exec(t, "DROP TRIGGER one")
		wantObstacle(t, p, "")
		db.exec(t, "REVOKE TRIGGER ON "+on+" FROM "+account)
	}
}

// On MariaDB, the pass must not wait, because interrupting it could break the table's triggers.
func TestPassBehindSchemaChangeIsBlockedOrSeesTheChange(t *testing.T) {
	t.Parallel()
	db := sharedDatabase(t)
	p := db.open(t, rawSQL+`, "lock_timeout": "10m"`)
	conn, err := db.db.Conn(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	run := func(sql string) {
		if _, err := conn.ExecContext(t.Context(), sql); err != nil {
			t.Fatal(err)
		}
	}
	payloads := []string{db.bump(t, "a"), db.bump(t, "b"), raw("DELETE FROM taken")}
	run("LOCK TABLES taken WRITE")
	if pass := mustRunBatch(t, p, branchOf(""), membersOf(payloads...)); !slices.Equal(pass.Blocked, []int{2}) {
		t.Errorf("the pass is %+v, want the last member to be blocked", pass)
	}
	if !db.isMySQL() {
		for _, last := range []string{payloads[2], raw("INSERT INTO taken VALUES ()"), raw("DELETE FROM taken WHERE ? = 1", "1")} {
			b := branchOf("")
			b.LockTimeout = time.Hour
			if pass := mustRunBatch(t, p, b, membersOf(add("a"), last)); !slices.Equal(pass.Blocked, []int{1}) {
				t.Errorf("the pass is %+v, want %s to be blocked", pass, last)
			}
		}
		run("UNLOCK TABLES")
		return
	}
	db.exec(t, "INSERT INTO account VALUES ('x', 1)")
	run("LOCK TABLES account WRITE")
	payloads[2] = raw("UPDATE account SET balance = 2 WHERE id = 'x'")
	var waiting sync.WaitGroup
	waiting.Go(func() {
		p.RunBatch(callContext(t), patientBatch(), membersOf(payloads...), func(pass participants.Pass) bool {
			if !slices.Equal(pass.Failed, []int{2}) {
				t.Errorf("the pass is %+v, want the last member to fail", pass)
			}
			return false
		})
	})
	poll.Until(t, "the pass to wait", func() bool { return db.waitsForLock(p) })
	run("CREATE TRIGGER late BEFORE UPDATE ON account FOR EACH ROW SET @n = 1")
	run("UNLOCK TABLES")
	waiting.Wait()
}

func TestTriggerAddedUnderLoadNeverRunsInABatch(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	db := sharedDatabase(t)
	db.execAll(t, "CREATE TABLE fired (n INT) ENGINE = MyISAM", "INSERT INTO counter VALUES ('0', 0), ('1', 0), ('2', 0)") // A rollback leaves its rows.
	p := db.open(t, rawSQL)
	var committed, refused atomic.Int64
	var stop atomic.Bool
	var load sync.WaitGroup
	defer load.Wait()
	defer stop.Store(true)
	for i := range 3 {
		payload := []string{db.bump(t, "0"), raw("UPDATE counter SET n = n + 1 WHERE name = '1'"), db.bump(t, "2")}[i]
		load.Go(func() {
			for !stop.Load() {
				b, clean := branchOf(""), false
				err := p.RunBatch(callContext(t), b, membersOf(payload, payload), func(pass participants.Pass) bool {
					refused.Add(int64(len(pass.Failed)))
					clean = pass.Clean()
					return clean
				})
				if err == nil && clean {
					err = p.Commit(callContext(t), b)
					committed.Add(2)
				}
				if err != nil {
					t.Error(err)
					return
				}
			}
		})
	}
	for range 5 {
		before := committed.Load()
		poll.Until(t, "batches to commit", func() bool { return committed.Load() > before+10 || t.Failed() })
		db.exec(t, "CREATE TRIGGER late BEFORE UPDATE ON counter FOR EACH ROW INSERT INTO fired VALUES (1)")
		before = refused.Load()
		poll.Until(t, "batches to be refused", func() bool { return refused.Load() > before+10 || t.Failed() })
		db.exec(t, "DROP TRIGGER late")
	}
	stop.Store(true)
	load.Wait()
	if fired, sum := db.number(t, "SELECT COUNT(*) FROM fired"), db.number(t, "SELECT SUM(n) FROM counter"); fired != 0 || int64(sum) != committed.Load() {
		t.Errorf("the trigger ran %d times, and %d commits made %d changes", fired, committed.Load(), sum)
	}
}
