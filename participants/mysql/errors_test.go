package mysql

import (
	"fmt"
	"strings"
	"testing"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants/participanttest/databases"
)

func TestFullTablespaceIsRetryable(t *testing.T) {
	t.Parallel()
	b := newTestDatabase(t, databases.ForTest(t, databases.MySQLOrMariaDB(), databases.Options{
		Settings: map[string]string{"innodb_data_file_path": "ibdata1:12M:autoextend:max:16M"},
	}))
	p := b.open(t, rawSQL)
	b.exec(t, "SET GLOBAL innodb_file_per_table = OFF")
	b.exec(t, "CREATE TABLE document (body LONGTEXT)")
	for {
		branch := branchOf(raw("INSERT INTO document VALUES (REPEAT('x', 3000000))"))
		vote, err := p.Prepare(callContext(t), branch)
		switch {
		case vote.Kind == txn.VoteCommit:
			mustCommit(t, p, branch)
		case vote.Retry && strings.Contains(vote.Reason, "1114"):
			return
		case strings.Contains(fmt.Sprint(err), "recording the refusal failed: Error 1114"):
			return // MariaDB keeps its undo log in the same file, so there may be no vote at all.
		default:
			t.Fatalf("got %+v, %v; want a retryable vote with error 1114", vote, err)
		}
	}
}

func TestTransactionBeyondTheBinaryLogCacheIsRetryable(t *testing.T) {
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
