package mysql

import (
	"fmt"
	"testing"
	"time"

	"github.com/decree-tx/decree/participants/participanttest/poll"
)

func TestFirstRowComesFromAUniqueIndex(t *testing.T) {
	t.Parallel()
	p := sharedDatabase(t).open(t, "")
	key := func(account string, amount int) string {
		return p.FirstRow(fmt.Appendf(nil, `{"name": "debit", "args": {"account": %q, "amount": %d}}`, account, amount)).Key
	}
	poll.Until(t, "the driver to read the indexes", func() bool { return key("ann", 1) != "" })
	if key("ann", 1) != key("ann", 2) || key("ann", 1) == key("bob", 1) {
		t.Errorf("the rows are %q, %q and %q", key("ann", 1), key("ann", 2), key("bob", 1))
	}
}

func TestWaitAtTheLeaderShortensOnlyTheFirstLockTimeout(t *testing.T) {
	t.Parallel()
	db := sharedDatabase(t)
	p := db.open(t, `, "raw_sql": true, "max_connections": 1`)
	const request = `{"statements": [{"sql": "INSERT INTO counter VALUES ('first', @@innodb_lock_wait_timeout)"},
		{"sql": "INSERT INTO counter VALUES ('second', @@innodb_lock_wait_timeout)"}]}`
	for _, c := range []struct {
		waited time.Duration
		want   int
	}{{time.Minute, 540}, {time.Hour, 1}, {0, 600}} {
		b := branchOf(request)
		b.LockWaited = c.waited
		mustPrepare(t, p, b)
		mustCommit(t, p, b)
		if first, second := db.count(t, "first"), db.count(t, "second"); first != c.want || second != 600 {
			t.Errorf("after %s: the timeouts are %d and %d, want %d and 600", c.waited, first, second, c.want)
		}
		db.exec(t, "DELETE FROM counter")
	}
}
