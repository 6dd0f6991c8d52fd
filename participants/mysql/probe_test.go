package mysql

// These tests check that registration reports every problem at once, each with its fix, and gives
// each database a stable identity.

import (
	"bytes"
	"errors"
	"net"
	"strings"
	"testing"

	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/participanttest/databases"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

func TestIdentityIsStableAndUniquePerDatabase(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	server := borrowServer(t)
	b, other := newTestDatabase(t, server), newTestDatabase(t, server)
	names := make(chan string, 8)
	for range cap(names) { // several nodes at once
		go func() {
			name, err := (Driver{}).Probe(callContext(t), b.registration(t, server.DSN(b.database), ""), logger())
			if err != nil {
				t.Errorf("probe: %v", err)
			}
			names <- name
		}()
	}
	first := <-names
	for range cap(names) - 1 {
		if next := <-names; next != first {
			t.Errorf("one database has the names %q and %q", first, next)
		}
	}
	if !strings.HasPrefix(first, strings.ToLower(server.Engine().String())+":") || !strings.HasSuffix(first, "/"+b.database) {
		t.Errorf("the name is %q", first)
	}
	if second, err := (Driver{}).Probe(callContext(t), other.registration(t, server.DSN(other.database), ""), logger()); err != nil || second == first {
		t.Errorf("another database has the name %q, %v", second, err)
	}
	if n := b.number(t, "SELECT COUNT(*) FROM decree_branch"); n != 0 {
		t.Errorf("the rehearsal has left %d rows", n)
	}
	if n := b.number(t, "SELECT COUNT(*) FROM decree_fence"); n != 0 {
		t.Errorf("the rehearsal has left %d fences", n)
	}
	if strings.Contains(b.prepared(t), "rehearsal") {
		t.Error("the rehearsal is still prepared")
	}
}

// mustBeUnfit expects the probe to fail with an error that contains all of words.
func mustBeUnfit(t *testing.T, r participants.Registration, words ...string) {
	t.Helper()
	_, err := (Driver{}).Probe(callContext(t), r, logger())
	if !errors.Is(err, participants.ErrUnfit) {
		t.Fatalf("probe: %v, want it to wrap ErrUnfit", err)
	}
	for _, w := range words {
		if !strings.Contains(err.Error(), w) {
			t.Errorf("probe: %v\nwant a word about %q", err, w)
		}
	}
}

func TestProbeRejectsUnsafeServerSettings(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	server := databases.ForTest(t, databases.MySQLOrMariaDB(), databases.Options{Settings: map[string]string{
		"log_bin": "binlog", "server_id": "1", "binlog_format": "STATEMENT", "sync_binlog": "0",
		"innodb_flush_log_at_trx_commit": "2",
	}})
	b := newTestDatabase(t, server)
	r := b.registration(t, server.DSN(b.database), "")
	mustBeUnfit(t, r, "innodb_flush_log_at_trx_commit = 1", "sync_binlog = 1", "set binlog_format = ")
	b.exec(t, "SET GLOBAL binlog_format = MIXED")
	p := b.open(t, `, "accept": ["relaxed-durability"]`)
	awaitFindings(t, p, "relaxed-durability! relaxed-durability!")
	b.exec(t, "SET GLOBAL innodb_flush_log_at_trx_commit = 1")
	b.exec(t, "SET GLOBAL sync_binlog = 1")
	awaitFindings(t, p, "")
	if b.isMySQL() {
		b.exec(t, "ALTER INSTANCE DISABLE INNODB REDO_LOG")
		awaitFindings(t, p, "relaxed-durability!")
		b.exec(t, "ALTER INSTANCE ENABLE INNODB REDO_LOG")
	}
	b.exec(t, "SET GLOBAL read_only = ON")
	if b.isMySQL() {
		b.exec(t, "SET GLOBAL super_read_only = ON") // for root too
	}
	mustBeUnfit(t, r, "SET GLOBAL read_only = OFF")
	if _, err := (Driver{}).Probe(callContext(t), r, logger()); strings.Contains(err.Error(), "GRANT") {
		t.Errorf("probe: %v, though no right is missing", err)
	}
	b.exec(t, "SET GLOBAL read_only = OFF")
	if _, err := (Driver{}).Probe(callContext(t), r, logger()); err != nil {
		t.Errorf("probe after all was changed: %v", err)
	}
}

func TestWritableReplicaIsUnsafeUntilItIsPromoted(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	source, err := net.Listen("tcp", "127.0.0.1:0") // the replica waits for its greeting
	if err != nil {
		t.Fatal(err)
	}
	defer source.Close()
	_, port, _ := net.SplitHostPort(source.Addr().String())
	server := databases.ForTest(t, databases.MySQLOrMariaDB(), databases.Options{Settings: map[string]string{"server_id": "2"}})
	b := newTestDatabase(t, server)
	change, start, stop := "CHANGE MASTER TO master_host = '127.0.0.1', master_user = 'x', master_port = "+port, "START SLAVE", "STOP SLAVE"
	if b.isMySQL() {
		change, start, stop = "CHANGE REPLICATION SOURCE TO source_host = '127.0.0.1', source_user = 'x', source_port = "+port, "START REPLICA", "STOP REPLICA"
	}
	b.exec(t, change)
	p := b.open(t, "")
	b.exec(t, start)
	awaitFindings(t, p, "writable-replica!")
	mustBeUnfit(t, b.registration(t, server.DSN(b.database), ""), "point the DSN at the source", `"writable-replica"`)
	if got := refusalOf(t, b.registration(t, server.DSN(b.database), `, "accept": ["writable-replica"]`)); got != "" {
		t.Errorf("one of two primaries is refused: %s", got)
	}
	b.exec(t, stop)
	awaitFindings(t, p, "")
}

func TestProbeSuggestsSQLForMissingTablesAndPrivileges(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	server := borrowServer(t)
	b := newTestDatabase(t, server)
	user := "u" + b.database[len("test_"):]
	account := user + "@localhost"
	b.exec(t, "CREATE USER "+account)
	b.exec(t, "GRANT SELECT, INSERT, UPDATE, DELETE ON `"+b.database+"`.* TO "+account)
	r := b.registration(t, strings.Replace(server.DSN(b.database), "root@", user+"@", 1), "")
	for _, right := range strings.Split(b.rights(), ", ") {
		mustBeUnfit(t, r, "GRANT "+right+" ON *.* TO '"+user+"'@'localhost'", "CREATE TABLE IF NOT EXISTS decree_branch", "CREATE TABLE IF NOT EXISTS decree_resource")
	}
	b.exec(t, "GRANT "+b.rights()+" ON *.* TO "+account)
	owner := b.registration(t, server.DSN(b.database), "")
	if _, err := (Driver{}).Probe(callContext(t), owner, logger()); err != nil {
		t.Fatal(err)
	}
	// The tables exist, so the user needs no CREATE privilege.
	if _, err := (Driver{}).Probe(callContext(t), r, logger()); err != nil {
		t.Fatal(err)
	}
	b.exec(t, "REVOKE DELETE ON `"+b.database+"`.* FROM "+account)
	mustBeUnfit(t, r, "GRANT SELECT, INSERT, UPDATE, DELETE ON decree_branch")

	// The user may not create a schema, and the SQL in the error is all that it needs.
	r.Config = bytes.Replace(r.Config, []byte("{"), []byte(`{"schema": "`+b.database+`_decree", `), 1)
	_, refusal := (Driver{}).Probe(callContext(t), r, logger())
	if refusal == nil {
		t.Fatal("the probe succeeded without the schema")
	}
	_, script, _ := strings.Cut(refusal.Error(), "run as a privileged user:\n")
	for statement := range strings.SplitSeq(strings.TrimSuffix(script, ";"), ";") {
		b.exec(t, statement)
	}
	if _, err := (Driver{}).Probe(callContext(t), r, logger()); err != nil {
		t.Fatal(err)
	}
}

func TestProbeReportsEveryInvalidCatalogueStatement(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	server := borrowServer(t)
	b := newTestDatabase(t, server)
	b.exec(t, "CREATE TABLE journal (line TEXT) ENGINE=MyISAM")
	b.exec(t, "CREATE TABLE jour (line TEXT) ENGINE=InnoDB")
	r := b.registration(t, server.DSN(b.database), "")
	r.Config = bytes.Replace(r.Config, []byte(`"catalogue": {`), []byte(`"catalogue": {
		"typo": {"sql": "UPDATE acount SET balance = 0"},
		"syntax": {"sql": "UPDATE account balance"},
		"rowless": {"sql": "UPDATE account SET balance = 0", "returns": "accounts"},
		"note": {"sql": "INSERT INTO journal VALUES (?)", "params": ["line"]},
		"fine": {"sql": "INSERT INTO jour VALUES (?)", "params": ["line"]},`), 1)
	mustBeUnfit(t, r, `"typo"`, "acount", `"syntax"`, `the statement produces no result set to return as "accounts"`, `"note"`, "`journal` ENGINE = InnoDB")
	_, err := (Driver{}).Probe(callContext(t), r, logger())
	if strings.Contains(err.Error(), `"fine"`) {
		t.Errorf("probe: %v, though nothing is wrong with that", err)
	}
}

func TestProbeRejectsAnUnknownTableVersion(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	server := borrowServer(t)
	b := newTestDatabase(t, server)
	r := b.registered(t, server.DSN(b.database), "")
	b.exec(t, "UPDATE decree_resource SET version = 2")
	mustBeUnfit(t, r, "version 2")
}

func TestMarkerTablesCanUseASeparateSchema(t *testing.T) {
	t.Parallel()
	server := borrowServer(t)
	b := newTestDatabase(t, server)
	p := b.open(t, `, "schema": "`+databases.FreshDatabase(t, server)+`"`)
	branch := branchOf(add("x"))
	mustPrepare(t, p, branch)
	mustCommit(t, p, branch)
	mustCommit(t, p, branch)
	if n := b.number(t, "SELECT COUNT(*) FROM information_schema.tables WHERE table_schema = DATABASE() AND table_name LIKE 'decree%'"); n != 0 {
		t.Errorf("%d marker tables stand in the database itself", n)
	}
}

func TestUnsupportedServerVersionsAreRejected(t *testing.T) {
	for version, word := range map[string]string{
		"10.11.19-MariaDB-0+deb12u1": "",
		"5.5.5-10.6.18-MariaDB":      "",
		"11.4.2-MariaDB-log":         "",
		"10.4.34-MariaDB":            "upgrade the server to 10.5",
		"5.5.68-MariaDB":             "upgrade the server to 10.5",
		"MariaDB":                    "cannot parse",
		"8.0.29":                     "",
		"8.4.6-6.1":                  "",
		"9.7.4":                      "",
		"8.0.28":                     "upgrade the server to 8.0.29",
		"5.7.44-log":                 "upgrade the server to 8.0.29",
		"8.0.11-TiDB-v7.5.1":         "upgrade the server to 8.0.29",
	} {
		_, err := identify(version, "a build")
		if word == "" && err != nil || word != "" && (err == nil || !strings.Contains(err.Error(), word)) {
			t.Errorf("%s: %v, want %q", version, err, word)
		}
	}
}

func TestCheckReportsEveryConfigProblem(t *testing.T) {
	err := (Driver{}).Check([]byte(`{"dsn": "x", "schema": "a;b", "max_connections": -1, "lock_timeout": "1500ms", "connect_timeout": "1h",
		"catalogue": {"a": {"sql": "COMMIT"}, "b": {"sql": "SELECT ?"}}}`))
	for _, word := range []string{`"dsn"`, `"schema"`, `"max_connections"`, `"lock_timeout"`, `"connect_timeout"`, `"a": COMMIT is not allowed in a branch`, `"b": the statement has 1 placeholders for 0 params`} {
		if err == nil || !strings.Contains(err.Error(), word) {
			t.Errorf("%v\nwant a word about %s", err, word)
		}
	}
	for _, config := range []string{``, `null`, `{}`, `{"dsn": "env:A"}`, `{"dsn": "env:A", "raw_sql": true, "more": 1}`, `{"dsn": "env:A", "raw_sql": true} {}`, `{"dsn": "env:A", "raw_sql": true, "lock_timeout": 2}`} {
		if (Driver{}).Check([]byte(config)) == nil {
			t.Errorf("%s passes", config)
		}
	}
	if err := (Driver{}).Check([]byte(`{"dsn": "env:A", "raw_sql": true, "lock_timeout": "3s"}`)); err != nil {
		t.Error(err)
	}
}
