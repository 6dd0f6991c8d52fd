package mysql

import (
	"strings"
	"testing"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants/participanttest/databases"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

func TestFullTableIsRetryable(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	settings := map[string]string{"innodb_data_file_path": "ibdata1:12M:autoextend:max:16M", "innodb_file_per_table": "OFF"}
	insert := "INSERT INTO document VALUES (REPEAT('x', 3000000))"
	if databases.MySQLOrMariaDB() == databases.MariaDB { // Version 11.8 crashes if its system tablespace is full.
		settings = map[string]string{"tmp_disk_table_size": "1M"}
		insert = "INSERT INTO document SELECT DISTINCT REPEAT(seq, 100000) FROM seq_1_to_100"
	}
	b := newTestDatabase(t, databases.ForTest(t, databases.MySQLOrMariaDB(), databases.Options{Settings: settings}))
	p := b.open(t, rawSQL)
	b.exec(t, "CREATE TABLE document (body LONGTEXT)")
	for range 10 {
		branch := branchOf(raw(insert))
		vote, err := p.Prepare(callContext(t), branch)
		if vote.Kind != txn.VoteCommit {
			if !vote.Retry || !strings.Contains(vote.Reason, "1114") {
				t.Errorf("got %+v, %v; want a retryable vote with error 1114", vote, err)
			}
			return
		}
		mustCommit(t, p, branch)
	}
	t.Error("the table did not become full")
}

func TestTransactionBeyondTheBinaryLogCacheIsRetryable(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	b := newTestDatabase(t, databases.PrimaryForTest(t, databases.MySQLOrMariaDB(), databases.Options{
		Settings: map[string]string{"max_binlog_cache_size": "64K", "binlog_format": "ROW"},
	}))
	b.exec(t, "CREATE TABLE document (id INT PRIMARY KEY, body LONGTEXT)")
	vote, err := b.open(t, rawSQL).Prepare(callContext(t), branchOf(raw("INSERT INTO document VALUES (1, REPEAT('x', 100000)), (2, REPEAT('x', 100000)), (3, REPEAT('x', 100000))")))
	if err != nil || !vote.Retry || !strings.Contains(vote.Reason, "1197") {
		t.Errorf("got %+v, %v; want a retryable vote with error 1197", vote, err)
	}
}

func TestNewDefaultRoleTakesEffect(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	b := newTestDatabase(t, databases.ForTest(t, databases.MySQLOrMariaDB(), databases.Options{}))
	b.exec(t, "CREATE USER app")
	b.exec(t, "GRANT "+b.rights()+" ON *.* TO app")
	r := b.registered(t, strings.Replace(b.server.DSN(b.database), "root@", "app@", 1), rawSQL)
	for _, table := range []string{"decree_branch", "decree_fence", "decree_resource", "counter", "account", "taken"} {
		b.exec(t, "GRANT ALL ON "+table+" TO app")
	}
	// newRole creates a table that only the user's new default role can use.
	newRole := func(name string) {
		b.exec(t, "CREATE TABLE "+name+" (n INT)")
		b.exec(t, "CREATE ROLE "+name)
		b.exec(t, "GRANT ALL ON "+name+" TO "+name)
		b.exec(t, "GRANT "+name+" TO app")
		b.exec(t, "SET DEFAULT ROLE "+name+map[bool]string{true: " TO", false: " FOR"}[b.isMySQL()]+" app")
	}
	p := openAs(t, r)
	commitPayload(t, p, add("tea"))
	_, err := readOnce(callContext(t), p, countRows)
	must(t, err)

	newRole("writer")
	commitPayload(t, p, raw("INSERT INTO writer VALUES (1)"))
	newRole("reader")
	if got := returnedValue(t, p, raw("SELECT COUNT(*) AS v FROM reader")); got != "0" {
		t.Errorf("got %s, want 0", got)
	}
	_, err = readOnce(callContext(t), p, query("SELECT * FROM reader"))
	wantRetryable(t, err, "outdated privileges")
	_, err = readOnce(callContext(t), p, query("SELECT * FROM reader"))
	must(t, err)

	b.exec(t, "DROP ROLE reader")
	newRole("successor")
	commitPayload(t, p, raw("INSERT INTO successor VALUES (?)", "1"))

	for _, sql := range []string{"INSERT INTO writer VALUES (2)", "SELECT * FROM writer"} {
		vote, err := p.Prepare(callContext(t), branchOf(raw(sql)))
		if err != nil || vote.Retry || !strings.Contains(vote.Reason, "denied") {
			t.Errorf("%s: got %+v, %v; want a final rejection", sql, vote, err)
		}
	}
}
