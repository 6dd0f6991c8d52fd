package postgres

import (
	"testing"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

// A read-only branch leaves no prepared transaction or marker row. A query that writes is prepared normally.
func TestOnlyBranchesThatDoNotWriteVoteReadOnly(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	b := sharedDatabase(t)
	b.exec("INSERT INTO counter VALUES ('x', 7); CREATE SEQUENCE numbers")
	p := mustOpen(t, b.registered(map[string]any{"raw_sql": true}))
	for _, sql := range []string{
		"SELECT n FROM counter", "/* one /* two */ */ -- three\n (SELECT 1)", "VALUES (1)", "TABLE counter", "SHOW work_mem",
		"WITH c AS (SELECT n FROM counter) SELECT * FROM c",
	} {
		if v := voteOf(t, p, branchOf(rawSQL(sql))); v.Kind != txn.VoteReadOnly {
			t.Errorf("%s: %s %q, want read-only", sql, v.Kind, v.Reason)
		}
	}
	if n := b.query("SELECT count(*) FROM decree_branch"); n != "0" {
		t.Errorf("read-only branches left %s marker rows", n)
	}
	for _, sql := range []string{
		"SELECT n FROM counter FOR UPDATE", "SELECT nextval('numbers')", "SELECT n INTO copies FROM counter",
		"WITH c AS (DELETE FROM counter RETURNING n) SELECT * FROM c",
	} {
		br := branchOf(rawSQL(sql))
		mustPrepare(t, p, br)
		mustPrepare(t, p, br)
		mustAbort(t, p, br)
		mustRefuse(t, p, br)
	}
	mustRefuse(t, p, branchOf(rawSQL("SELECT 1 / 0")), "22012")
	mustRefuse(t, p, branchOf(rawSQL("SELECT 1 / (n - 7) FROM counter")), "22012") // after its row description
	mustRefuse(t, p, branchOf([]byte(`{"statements": [{"sql": "SELECT 1", "expect_rows": 0}]}`)), "touched 1 rows, expected 0")
}

func TestFunctionThatCatchesAllErrorsStillWrites(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	b := sharedDatabase(t)
	b.exec(`INSERT INTO counter VALUES ('x', 0);
		CREATE FUNCTION pay(who text) RETURNS bool LANGUAGE plpgsql AS $$
			BEGIN UPDATE counter SET n = n + 1 WHERE name = who; RETURN true; EXCEPTION WHEN OTHERS THEN RETURN false; END $$;
		CREATE FUNCTION look(who text) RETURNS bool LANGUAGE plpgsql AS 'BEGIN RETURN true; EXCEPTION WHEN OTHERS THEN RETURN false; END'`)
	p := b.batcher(`"pay": {"sql": "SELECT pay($1)", "params": ["who"]}, "look": {"sql": "SELECT look($1)", "params": ["who"]}`)
	payment := branchOf(named("pay", "x"))
	mustPrepare(t, p, payment)
	mustCommit(t, p, payment)
	if n := b.count("x"); n != 1 {
		t.Errorf("the counter is %d, want 1", n)
	}
	if v := voteOf(t, p, branchOf(named("look", "x"))); v.Kind != txn.VoteReadOnly {
		t.Errorf("a function that catches nothing gets the vote %s %q, want read-only", v.Kind, v.Reason)
	}
}

// A query's side effects are held until the decision. If PostgreSQL cannot prepare them, the branch votes no.
func TestQuerySideEffectsWaitForTheDecision(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	b := sharedDatabase(t)
	b.exec(`CREATE FUNCTION wake() RETURNS int LANGUAGE sql AS $$SELECT pg_notify('news', 'early'); SELECT 1$$;
		CREATE VIEW waking AS SELECT wake()`)
	conn := b.connect()
	if _, err := conn.Exec(t.Context(), "LISTEN news"); err != nil {
		t.Fatal(err)
	}
	for _, isolation := range []string{"read committed", "serializable"} {
		p := mustOpen(t, b.registered(map[string]any{"raw_sql": true, "isolation": isolation, "catalogue": map[string]any{
			"wake": map[string]any{"sql": "SELECT wake()"},
		}}))
		for _, payload := range [][]byte{rawSQL("SELECT pg_notify('news', 'early')"), rawSQL("TABLE waking"), named("wake")} {
			mustRefuse(t, p, branchOf(payload), "NOTIFY", "after the transaction commits")
		}
		object := branchOf(rawSQL("SELECT lo_from_bytea(4711, 'kept')"))
		mustPrepare(t, p, object)
		if n := b.query("SELECT count(*) FROM pg_largeobject_metadata"); n != "0" {
			t.Error("a large object is visible before the decision")
		}
		mustCommit(t, p, object)
		if text := b.query("SELECT convert_from(lo_get(4711), 'UTF8'), lo_unlink(4711)"); text != "kept\t1" {
			t.Errorf("the large object is %q after the commit", text)
		}
		lock := branchOf(rawSQL("SELECT pg_advisory_xact_lock(4711)"))
		mustPrepare(t, p, lock)
		if free := b.query("SELECT pg_try_advisory_xact_lock(4711)"); free != "f" {
			t.Error("the branch released its lock before the decision")
		}
		mustAbort(t, p, lock)
	}
	b.exec("NOTIFY news, 'the test'")
	n, err := conn.WaitForNotification(callContext(t))
	if err != nil || n.Payload != "the test" {
		t.Fatalf("received %v, %v; want only the test's own notification", n, err)
	}
}
