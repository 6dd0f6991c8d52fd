package postgres

import (
	"slices"
	"testing"

	"github.com/decree-tx/decree/participants"
)

// VACUUM FULL would wait for such a lock, and every new connection would queue behind it.
func TestPreparedBranchesLockNoSystemCatalog(t *testing.T) {
	t.Parallel()
	db := sharedDatabase(t)
	conn := db.connect()
	query := func(sql string) (value string) {
		t.Helper()
		must(t, conn.QueryRow(t.Context(), sql).Scan(&value))
		return value
	}
	check := func(what string, p *participant, b participants.Branch) {
		t.Helper()
		const locks = ` FROM pg_locks WHERE virtualtransaction = (SELECT virtualtransaction FROM pg_locks JOIN pg_prepared_xacts` +
			` ON transaction = transactionid WHERE pg_prepared_xacts.database = current_database())`
		if held := query(`SELECT concat(string_agg(relation::regclass::text, ' '))` + locks + ` AND relation < 16384`); held != "" {
			t.Errorf("%s locks %s", what, held)
		}
		mustCommit(t, p, b)
		// A subtransaction that writes gets its own ID, and many of those slow down every snapshot on the server.
		const ids = `SELECT count(DISTINCT xmin::text)::text FROM (SELECT xmin FROM counter WHERE name = 'a' UNION ALL SELECT xmin FROM decree_branch WHERE gid = `
		if n := query(ids + `(SELECT gid FROM decree_branch WHERE state = 'prepared' ORDER BY created DESC, gid LIMIT 1)) rows`); n != "1" {
			t.Errorf("%s wrote in a subtransaction", what)
		}
	}
	payloads := map[string][]byte{
		"a catalogue statement": named("add", "a"),
		"a returned row":        named("add_with_id", "a"),
		"an untyped argument":   rawSQL("UPDATE counter SET n = n + 1 WHERE name = $1", "a"),
		"an untyped list":       rawSQL("UPDATE counter SET n = n + 1 WHERE name = ANY ($1)", []string{"a"}),
	}
	db.exec("INSERT INTO counter VALUES ('a', 1)")
	for _, settings := range []map[string]any{{"isolation": "repeatable read"}, {"serializable": true, "accept": []string{weakIsolation, "async-standby"}}, {}} {
		settings["raw_sql"], settings["max_connections"] = true, 2
		p := waitUsable(t, mustOpen(t, db.registered(settings)))
		for what, payload := range payloads {
			for _, scanLocks := range []bool{false, false, false, true} { // Later branches use what the session has cached.
				p.branchesScanLocks.Store(scanLocks)
				b := branchOf(payload)
				mustPrepare(t, p, b)
				check(what, p, b)
			}
			if b := branchOf(nil); p.readCommitted.Load() {
				if pass := mustRunBatch(t, p, b, membersOf(payload, payload)); !pass.Clean() {
					t.Fatalf("the pass with %s is %+v", what, pass)
				}
				check("a batch with "+what, p, b)
			}
		}
	}

	p := db.participant()
	block := func(b participants.Branch, sql participants.BranchSQL) {
		mustRun(t, conn, slices.Concat([]string{"BEGIN"}, sql.Begin, []string{"UPDATE counter SET n = 1"}, sql.Prepare, []string{"COMMIT"})...)
		check("a block", p, b)
	}
	block(applicationBranch(t, p))
	block(procedureBranch(t, p, ""))
}
