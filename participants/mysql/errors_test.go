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
	vote, err := b.open(t, rawSQL).Prepare(callContext(t), branchOf(raw("INSERT INTO document VALUES (1, REPEAT('x', 1000000))")))
	if err != nil || !vote.Retry || !strings.Contains(vote.Reason, "1197") {
		t.Errorf("got %+v, %v; want a retryable vote with error 1197", vote, err)
	}
}
