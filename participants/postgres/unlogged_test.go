package postgres

import (
	"encoding/json"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/participanttest/databases"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

var withArguments = strings.NewReplacer("$1", "'[]'")

func TestBothUnloggedChecksFindEveryKindOfWrite(t *testing.T) {
	tier.From(t, tier.CI)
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
			check = withArguments.Replace(check)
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
	conn := db.connect()
	mustRun(t, conn, "BEGIN", insertTea)
	var plan, scans string
	if err := conn.QueryRow(t.Context(), "EXPLAIN (ANALYZE, FORMAT JSON) "+withArguments.Replace(refuseUnloggedIfUsed)).Scan(&plan); err != nil {
		t.Fatal(err)
	}
	const loops = `SELECT jsonb_path_query_first($1::text::jsonb, '$.** ? (@."Function Name" == "pg_lock_status")."Actual Loops"')::text`
	if err := conn.QueryRow(t.Context(), loops, plan).Scan(&scans); err != nil || scans != "0" {
		t.Fatalf("pg_locks was read %s times (%v): %s", scans, err, plan)
	}
}

func TestSessionThatOpensNoNewTableScansNothing(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	conn := sharedDatabase(t).connect()
	for _, check := range []string{stillNoUnlogged, refuseOldSnapshot} {
		poll.Until(t, "the statistics to be flushed", func() (skipped bool) {
			var plan string
			must(t, conn.QueryRow(t.Context(), "EXPLAIN (ANALYZE, FORMAT JSON) "+check).Scan(&plan))
			const scans = `SELECT NOT jsonb_path_exists($1::text::jsonb, '$.** ? (@."Node Type" like_regex "Scan" && @."Actual Loops" > 0)')`
			must(t, conn.QueryRow(t.Context(), scans, plan).Scan(&skipped))
			return skipped
		})
	}
}

const (
	// copyToJournal makes each new counter write to the table journal.
	copyToJournal = `CREATE FUNCTION copy() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN INSERT INTO journal VALUES (1); RETURN NEW; END $$;
CREATE TRIGGER copy AFTER INSERT ON counter FOR EACH ROW EXECUTE FUNCTION copy();`
	acceptJournal = `"unlogged-table:public.journal"`
)

// awaitSkippedScans commits branches until several in a row have not scanned pg_class. Statistics are flushed about
// once a second, and DDL in other databases can cause a scan.
func awaitSkippedScans(t *testing.T, p *participant) {
	t.Helper()
	skipped := 0
	poll.Until(t, "the sessions to skip the scan", func() bool {
		commitPayload(t, p, rawSQL("INSERT INTO counter VALUES (txid_current(), 1)"))
		must(t, p.withSession(t.Context(), func(s *session) error {
			a, err := s.query(t.Context(), "SELECT "+openedNoTable)
			if skipped++; err != nil || !s.noUnlogged || !a.rows[0].bool(0) {
				skipped = 0
			}
			return err
		}))
		return skipped > 4
	})
}

func TestTableThatBecomesUnloggedIsRefusedAtOnce(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	for _, isolation := range []string{"read committed", "repeatable read"} {
		t.Run(isolation, func(t *testing.T) {
			t.Parallel()
			db := sharedDatabase(t)
			db.exec("CREATE TABLE journal (n int);" + copyToJournal)
			p := waitUsable(t, mustOpen(t, db.registered(map[string]any{"raw_sql": true, "max_connections": 2, "isolation": isolation})))
			for _, change := range []string{"ALTER TABLE journal SET UNLOGGED", "DROP TABLE journal; CREATE UNLOGGED TABLE journal (n int)"} {
				awaitSkippedScans(t, p)
				db.exec(change)
				// A branch that fails opens the table without checking it.
				mustRefuse(t, p, branchOf(payload(callOf("make", "a"), callOf("make", "a"))), "23505")
				poll.Until(t, "the statistics to be flushed", func() bool {
					return strings.Contains(voteOf(t, p, branchOf(returning("SELECT "+openedNoTable+" AS flushed"))).Result, "true")
				})
				for range 4 {
					mustRefuse(t, p, branchOf(named("make", "a")), "UNLOGGED", "SET LOGGED", acceptJournal)
				}
				db.exec("ALTER TABLE journal SET LOGGED")
				awaitSkippedScans(t, p)
				db.exec(change)
				mustRefuse(t, p, branchOf(named("make", "a")), acceptJournal)
				db.exec("ALTER TABLE journal SET LOGGED")
			}
		})
	}
}

func TestBranchChecksATableThatIsNewerThanItsSnapshot(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	db := sharedDatabase(t)
	db.exec("CREATE TABLE journal (n int);" + copyToJournal)
	p, migration := mustOpen(t, db.registered(map[string]any{"isolation": "repeatable read"})), db.connect()
	waitUsable(t, p)
	for i, c := range []struct {
		change  string
		refused bool
	}{
		{"ALTER TABLE journal ALTER n TYPE bigint", false},
		{"DROP TABLE journal; CREATE TABLE journal (n int)", false},
		{"ALTER TABLE journal SET UNLOGGED", true},
		{"DROP TABLE journal; CREATE UNLOGGED TABLE journal (n int)", true},
	} {
		mustRun(t, migration, strings.Split("BEGIN;"+c.change, ";")...)
		b, votes := branchOf(named("make", strconv.Itoa(i))), make(chan participants.Vote)
		go func() {
			v, _ := p.Prepare(callContext(t), b) // An error leaves no vote.
			votes <- v
		}()
		poll.Until(t, "the branch to wait", func() bool {
			return db.query("SELECT count(*) FROM pg_stat_activity WHERE datname = current_database() AND wait_event = 'relation'") == "1"
		})
		mustRun(t, migration, "COMMIT")
		if v := <-votes; strings.Contains(v.Reason, acceptJournal) != c.refused || (v.Kind == txn.VoteCommit) == c.refused {
			t.Errorf("%s: the vote is %+v", c.change, v)
		}
		mustAbort(t, p, b)
	}
}

// prepareBlock prepares an application's branch that runs some statements.
func prepareBlock(t *testing.T, db *testDatabase, p *participant, statements ...string) participants.Branch {
	t.Helper()
	b, sql := applicationBranch(t, p)
	conn := db.connect()
	mustRun(t, conn, slices.Concat([]string{"BEGIN"}, sql.Begin, statements, sql.Prepare)...)
	must(t, conn.Close(t.Context()))
	return b
}

func TestBlockThatWritesAnUnloggedTableIsRefusedEvenAfterACrash(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	db := newTestDatabase(t, databases.ForTest(t, databases.Postgres, databases.Options{}))
	p := waitUsable(t, db.participant())
	db.exec("CREATE UNLOGGED TABLE journal (n int); CREATE UNLOGGED TABLE old ();" + copyToJournal)
	direct, triggered := prepareBlock(t, db, p, "INSERT INTO journal VALUES (1)"), prepareBlock(t, db, p, "SAVEPOINT a", insertTea)
	unmarked, _ := prepareUnmarked(t, db.connect(), "DELETE FROM journal")
	harmless := prepareBlock(t, db, p, "SELECT FROM journal FOR UPDATE", "DROP TABLE old", "SAVEPOINT a", "DELETE FROM journal", "ROLLBACK TO a")
	for range 2 {
		for _, scanLocks := range []bool{false, true} {
			p.blocksScanLocks.Store(scanLocks)
			for _, b := range []participants.Branch{direct, triggered, unmarked} {
				wantConfirmation(t, p, b, acceptJournal)
			}
			wantConfirmation(t, p, harmless, "")
		}
		must(t, db.server.Kill())
		must(t, db.server.Restart(t.Context()))
		p = waitUsable(t, mustOpen(t, p.registration))
	}
}

func TestAcceptedUnloggedTableMayBeWritten(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	db := sharedDatabase(t)
	db.exec("CREATE UNLOGGED TABLE journal (n int); CREATE UNLOGGED TABLE other (n int)")
	for accept, otherRefused := range map[string]bool{acceptJournal: true, `"unlogged-table"`: false} {
		p := mustOpen(t, db.registered(map[string]any{"raw_sql": true, "accept": json.RawMessage("[" + accept + "]"),
			"catalogue": json.RawMessage(`{"note": {"sql": "INSERT INTO journal VALUES (1)"}}`)}))
		commitPayload(t, p, named("note"))
		b := prepareBlock(t, db, p, "DELETE FROM journal")
		wantConfirmation(t, p, b, "")
		mustCommit(t, p, b)
		b = branchOf([]byte(`{"statements": [{"name": "note"}, {"sql": "INSERT INTO other VALUES (1)"}]}`))
		if v := voteOf(t, p, b); strings.Contains(v.Reason, "unlogged-table:public.other") != otherRefused {
			t.Errorf("with %s, the vote is %+v", accept, v)
		}
		mustAbort(t, p, b)
	}
}
