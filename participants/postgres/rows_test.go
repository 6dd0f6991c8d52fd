package postgres

import (
	"encoding/json"
	"strings"
	"testing"
	"time"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

func TestFirstRowComesFromAUniqueIndex(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	db := sharedDatabase(t)
	db.exec(`CREATE SCHEMA shop; CREATE TABLE shop."Stock" (id int, store int, item text, code text, lot text, n int, PRIMARY KEY (id) INCLUDE (n), UNIQUE (store, item));
		CREATE UNIQUE INDEX ON shop."Stock" (code) WHERE n > 0; CREATE UNIQUE INDEX ON shop."Stock" (lot, lower(code)); CREATE INDEX ON shop."Stock" (n)`)
	conditions := map[string]bool{"id = $1": true, "item = 'tea' AND store = $1": true, "store = $1": false, "code = $1": false, "lot = $1": false, "n = $1": false}
	entries, names := map[string]any{}, map[string]string{}
	for condition := range conditions {
		names[condition] = "by_" + condition[:strings.Index(condition, " ")]
		entries[names[condition]] = map[string]any{"sql": `UPDATE Shop."Stock" SET n = n - 1 WHERE ` + condition, "params": []string{"key"}, "expect_rows": 1}
	}
	p := waitUsable(t, mustOpen(t, db.registered(map[string]any{"catalogue": entries})))
	keys := map[string]bool{}
	for condition, unique := range conditions {
		one, again, two := p.FirstRow(named(names[condition], 1)), p.FirstRow(named(names[condition], "1")), p.FirstRow(named(names[condition], 2))
		if (one.Key != "") != unique || one != again || unique && (one == two || keys[one.Key] || one.MaxWait >= time.Minute) {
			t.Errorf("%s: the rows are %+v, %+v and %+v", condition, one, again, two)
		}
		keys[one.Key] = true
	}
}

func TestWaitAtTheLeaderShortensOnlyTheFirstLockTimeout(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	db := sharedDatabase(t)
	db.exec("INSERT INTO counter VALUES ('locked', 1)")
	p := mustOpen(t, db.registered(map[string]any{"raw_sql": true, "max_connections": 2}))
	show := func(name string) map[string]string {
		return map[string]string{"sql": "INSERT INTO counter VALUES (random()::text, 1) RETURNING current_setting('lock_timeout') AS t", "returns": name}
	}
	request, _ := json.Marshal(map[string]any{"statements": []any{show("first"), show("second")}})
	for _, c := range []struct {
		waited time.Duration
		want   string
	}{{20 * time.Second, "40s"}, {time.Hour, "100ms"}, {0, "1min"}} {
		b := branchOf(request)
		b.LockWaited = c.waited
		if got := voteOf(t, p, b).Result; got != `{"first":[{"t":"`+c.want+`"}],"second":[{"t":"1min"}]}` {
			t.Errorf("after %s: the timeouts are %s, want %s and 1min", c.waited, got, c.want)
		}
		mustCommit(t, p, b)
	}

	if _, err := db.connect().Exec(t.Context(), "BEGIN; SELECT FROM counter WHERE name = 'locked' FOR UPDATE"); err != nil {
		t.Fatal(err)
	}
	for range 3 { // The statement's checked form runs too.
		b := branchOf(named("take", "locked", 1))
		b.LockWaited = time.Minute
		if v := voteOf(t, p, b); v.Kind != txn.VoteAbort || !v.Retry || !strings.Contains(v.Reason, `statement "take" exceeded the lock_timeout of 1m0s`) {
			t.Errorf("got %+v, want a lock timeout", v)
		}
	}
}
