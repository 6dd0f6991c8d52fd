package postgres

import (
	"strings"
	"testing"
)

func TestBothUnloggedChecksFindEveryKindOfWrite(t *testing.T) {
	t.Parallel()
	db := sharedDatabase(t)
	db.exec(`CREATE TABLE parent (n int PRIMARY KEY) PARTITION BY LIST (n);
CREATE UNLOGGED TABLE journal PARTITION OF parent DEFAULT;
CREATE TABLE logged (n int);
INSERT INTO journal VALUES (1)`)
	for _, write := range []string{
		"INSERT INTO parent VALUES (2)",
		"UPDATE journal SET n = 2 WHERE ctid = '(0,1)'",
		"DELETE FROM journal WHERE ctid = '(0,1)'",
		"SAVEPOINT a; INSERT INTO journal VALUES (2); RELEASE a",
		"SAVEPOINT a; TRUNCATE journal; RELEASE a",
		"ALTER TABLE logged SET UNLOGGED",
		"CREATE UNLOGGED TABLE empty ()",
		"SET track_counts = off; INSERT INTO journal VALUES (2)",
	} {
		conn := db.connect() // a new session has no statistics from earlier transactions
		for _, check := range []string{refuseUnloggedIfUsed, refuseUnlogged} {
			mustRun(t, conn, append([]string{"BEGIN", insertTea}, strings.Split(write, ";")...)...)
			if err := runAll(t, conn, check); err == nil || !strings.Contains(err.Error(), unloggedMark) {
				t.Errorf("%s: got %v, want a refusal", write, err)
			}
			mustRun(t, conn, "ROLLBACK")
		}
	}
}

func TestUnloggedCheckUsuallySkipsPgLocks(t *testing.T) {
	t.Parallel()
	db := sharedDatabase(t)
	db.exec("CREATE UNLOGGED TABLE journal (line text)")
	p, conn := mustOpen(t, db.registered(map[string]any{"raw_sql": true})), db.connect()
	waitUsable(t, p)
	mustRun(t, conn, "BEGIN", insertTea)
	var plan, scans string
	if err := conn.QueryRow(t.Context(), "EXPLAIN (ANALYZE, FORMAT JSON) "+p.unloggedCheck()).Scan(&plan); err != nil {
		t.Fatal(err)
	}
	const loops = `SELECT jsonb_path_query_first($1::text::jsonb, '$.** ? (@."Function Name" == "pg_lock_status")."Actual Loops"')::text`
	if err := conn.QueryRow(t.Context(), loops, plan).Scan(&scans); err != nil || scans != "0" {
		t.Fatalf("pg_locks was read %s times (%v): %s", scans, err, plan)
	}
}
