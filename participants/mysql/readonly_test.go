package mysql

import (
	"testing"

	"github.com/decree-tx/decree/fsm/txn"
)

// A read-only branch leaves no marker row. A query that writes or locks rows is prepared normally.
func TestFunctionThatHandlesAllErrorsStillWrites(t *testing.T) {
	t.Parallel()
	db := sharedDatabase(t)
	db.execAll(t, "INSERT INTO counter VALUES ('x', 0)", `CREATE FUNCTION pay() RETURNS INT DETERMINISTIC
		BEGIN DECLARE EXIT HANDLER FOR SQLEXCEPTION RETURN 0; UPDATE counter SET n = n + 1; RETURN 1; END`)
	p, b := db.open(t, rawSQL), branchOf(raw("SELECT pay()"))
	mustPrepare(t, p, b)
	mustCommit(t, p, b)
	if n := db.count(t, "x"); n != 1 {
		t.Errorf("the counter is %d, want 1", n)
	}
}

func TestOnlyBranchesThatDoNotWriteVoteReadOnly(t *testing.T) {
	t.Parallel()
	b, p := newRawDatabase(t)
	b.exec(t, "CREATE FUNCTION touch() RETURNS INT MODIFIES SQL DATA BEGIN INSERT INTO counter VALUES ('touched', 1); RETURN 1; END")
	reads := branchOf(`{"statements": [{"name": "look", "args": ["x"]}, {"sql": "SELECT COUNT(*) FROM account", "expect_rows": 1}]}`)
	if v, err := p.Prepare(callContext(t), reads); err != nil || v.Kind != txn.VoteReadOnly {
		t.Fatalf("prepare: %s %q, %v; want read-only", v.Kind, v.Reason, err)
	}
	if n := b.number(t, "SELECT COUNT(*) FROM decree_branch"); n != 0 {
		t.Errorf("a reading branch has left %d rows", n)
	}
	for _, sql := range []string{"SELECT touch()", "SELECT id FROM account FOR UPDATE"} {
		branch := branchOf(raw(sql))
		mustPrepare(t, p, branch)
		mustCommit(t, p, branch)
	}
	if n := b.count(t, "touched"); n != 1 {
		t.Errorf("the function has written %d rows, want 1", n)
	}
}
