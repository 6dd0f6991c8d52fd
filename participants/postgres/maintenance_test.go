package postgres

import (
	"slices"
	"strings"
	"testing"

	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/participants/participanttest/tier"
	"github.com/decree-tx/decree/participants/sqldriver"
)

// VACUUM FULL would wait for such a lock, and every new connection would queue behind it.
func TestPreparedBranchesLockNoSystemCatalog(t *testing.T) {
	tier.From(t, tier.CI)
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

// A new leader has no connection yet, and after a failover every new connection looks for the primary's mark in decree_branch.
func TestNewLeaderFinishesBranchesWhileARebuildWaitsForTheMarkerTable(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	db := sharedDatabase(t)
	r := db.registered(nil)
	lineage := new(sharedLineage)
	r.Lineage = lineage
	waitUsable(t, mustOpen(t, r))
	record, _ := lineage.Load() // It has a mark only after a failover.
	must(t, lineage.Save(t.Context(), record, strings.TrimSuffix(record, "}")+`,"mark":"`+sqldriver.NewMark()+`"}`, false))
	for i, finish := range []func(testing.TB, participants.Participant, participants.Branch){mustCommit, mustAbort} {
		b := branchOf(named("add", "a"))
		b.Epoch = uint64(i + 1)
		mustPrepare(t, waitUsable(t, mustOpen(t, r)), b)
		rebuilt := db.startRebuild("decree_branch")

		b.Epoch++
		finish(t, mustOpen(t, r), b)
		must(t, <-rebuilt)
	}
	if n, epoch := db.count("a"), db.query("SELECT epoch FROM decree_fence"); n != 1 || epoch != "3" {
		t.Errorf("the counter is %d and the stored epoch %s, want 1 and 3", n, epoch)
	}
}

// startRebuild starts VACUUM FULL, and returns once that waits for a lock on the table.
func (b *testDatabase) startRebuild(table string) <-chan error {
	b.Helper()
	conn, rebuilt := b.connect(), make(chan error, 1)
	go func() {
		_, err := conn.Exec(b.Context(), "VACUUM FULL "+table)
		rebuilt <- err
	}()
	poll.Until(b, "the rebuild to wait for the branch", func() bool {
		return b.query("SELECT count(*) FROM pg_locks WHERE relation = '"+table+"'::regclass AND mode = 'AccessExclusiveLock' AND NOT granted"+
			" AND database = (SELECT oid FROM pg_database WHERE datname = current_database())") == "1"
	})
	return rebuilt
}
