package postgres

import (
	"fmt"
	"strings"
	"sync"
	"testing"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/participanttest/databases"
	"github.com/decree-tx/decree/participants/participanttest/tier"
	"github.com/decree-tx/decree/participants/sqldriver"
)

const beginSerializable = "BEGIN ISOLATION LEVEL SERIALIZABLE"

func (b *testDatabase) serializable() *participant {
	b.Helper()
	return mustOpen(b, b.registered(map[string]any{"serializable": true, "accept": []string{weakIsolation, "async-standby"}, "raw_sql": true}))
}

// wantValidation expects a yes vote if reason is empty, and otherwise a no vote. Only a conflict is retryable.
func wantValidation(t testing.TB, p *participant, b participants.Branch, reason string) {
	t.Helper()
	v, err := p.Validate(callContext(t), phaseTwo(b))
	if err != nil || v.Reason != reason || (v.Kind == txn.VoteCommit) != (reason == "") || v.Retry != (reason == outdatedReads) {
		t.Errorf("validate: %+v, %v; want the reason %q", v, err, reason)
	}
}

func TestValidationFailsOnceAWriterOfTheReadDataHasPrepared(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	const update, insert = "UPDATE counter SET n = 2 WHERE name = 'tea'", "INSERT INTO counter VALUES ('toast', 1)"
	db := sharedDatabase(t)
	p, writer := db.serializable(), db.connect()
	gid := "'writer " + db.database + "'"
	for name, c := range map[string]struct{ read, write string }{
		"an update":  {"SELECT n FROM counter WHERE name = 'tea'", update},
		"a delete":   {"SELECT n FROM counter WHERE name = 'tea'", "DELETE FROM counter"},
		"a new row":  {"SELECT n FROM counter WHERE name = 'toast'", insert},
		"a phantom":  {"SELECT count(*) FROM counter WHERE name > 's'", insert},
		"a seq scan": {"SELECT sum(n) FROM counter", update},
	} {
		for _, readsFirst := range []bool{true, false} {
			t.Run(fmt.Sprint(name, " ", readsFirst), func(t *testing.T) {
				mustRun(t, writer, "DELETE FROM counter", insertTea)
				for _, end := range []string{"ROLLBACK", "COMMIT"} {
					reader := branchOf(rawSQL(c.read))
					if readsFirst {
						mustPrepare(t, p, reader)
						mustRun(t, writer, beginSerializable, c.write)
						wantValidation(t, p, reader, "")
					} else {
						mustRun(t, writer, beginSerializable, c.write)
					}
					mustRun(t, writer, "PREPARE TRANSACTION "+gid)
					mustPrepare(t, p, reader)
					wantValidation(t, p, reader, outdatedReads)
					mustRun(t, writer, end+" PREPARED "+gid)
					wantValidation(t, p, reader, map[string]string{"COMMIT": outdatedReads}[end])
					mustAbort(t, p, reader)
				}
			})
		}
	}
	const leftovers = `SELECT (SELECT count(*) FROM pg_prepared_xacts WHERE database = current_database())` +
		` + count(*) FROM pg_stat_activity WHERE datname = current_database() AND state LIKE 'idle in transaction%'`
	if n := db.query(leftovers); n != "0" {
		t.Errorf("%s transactions are left", n)
	}
}

func TestConflictOfOneBranchDoesNotFailTheOthers(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	db := sharedDatabase(t)
	db.exec(insertTea + "; CREATE TABLE other (n int)")
	p := db.serializable()
	db.exec("ANALYZE decree_branch") // the planner now prefers a sequential scan of it
	var branches []participants.Branch
	var shared []*validation
	for i := range 12 {
		b := branchOf(rawSQL([]string{"TABLE other", "TABLE other", "TABLE counter"}[i%3]))
		mustPrepare(t, p, b)
		defer mustAbort(t, p, b)
		name, err := sqldriver.NameOf(b)
		must(t, err)
		branches, shared = append(branches, b), append(shared, &validation{name: name})
	}
	db.exec(beginSerializable + "; DELETE FROM counter; COMMIT")

	must(t, p.withSession(callContext(t), func(s *session) error {
		votes, err := p.witness(t.Context(), s, shared)
		if len(votes) != 3 || votes[0] != participants.Yes() || votes[1] != participants.Yes() || votes[2].Reason != outdatedReads {
			t.Errorf("one witness gave %+v, want two yes votes and a conflict", votes)
		}
		return err
	}))
	var calls sync.WaitGroup
	for i := range 4 * maxWitnessed {
		calls.Go(func() { wantValidation(t, p, branches[i%len(branches)], []string{"", "", outdatedReads}[i%3]) })
	}
	calls.Wait()
}

func TestValidationRejectsABranchWhoseConflictsAreNotTracked(t *testing.T) {
	t.Parallel()
	db := sharedDatabase(t)
	db.exec("CREATE SCHEMA elsewhere")
	p, plain, conn := db.serializable(), db.participant(), db.connect()

	for _, level := range []string{"READ COMMITTED", "REPEATABLE READ"} {
		_, sql := applicationBranch(t, p)
		mustRun(t, conn, "BEGIN ISOLATION LEVEL "+level)
		mustFail(t, conn, "set the isolation level of the block or the connection to serializable", sql.Begin...)
		mustRun(t, conn, "ROLLBACK")
	}
	for name, c := range map[string]struct {
		templateOf *participant
		begin      string
		want       string
	}{
		"the current statements":     {p, beginSerializable, ""},
		"statements from before":     {plain, "BEGIN ISOLATION LEVEL REPEATABLE READ", notSerializable},
		"a marker in another schema": {mustOpen(t, db.registered(map[string]any{"serializable": true, "accept": []string{weakIsolation}, "schema": "elsewhere"})), beginSerializable, notSerializable},
	} {
		t.Run(name, func(t *testing.T) {
			b, sql := applicationBranch(t, c.templateOf)
			mustRun(t, conn, c.begin)
			mustRun(t, conn, sql.Begin...)
			mustRun(t, conn, sql.Prepare...)
			mustRun(t, conn, "COMMIT")
			wantValidation(t, p, b, c.want)
			mustAbort(t, p, b)
			wantValidation(t, p, b, notSerializable)
		})
	}
	submitted := branchOf(named("add", "tea"))
	mustPrepare(t, plain, submitted)
	unmarked, _ := prepareUnmarked(t, conn, "SELECT 1")
	for _, b := range []participants.Branch{submitted, unmarked} {
		wantValidation(t, p, b, notSerializable)
		mustAbort(t, p, b)
	}
}

// prepareConflict prepares a branch whose read a committed transaction has overwritten.
func prepareConflict(t *testing.T, db *testDatabase, p *participant) participants.Branch {
	t.Helper()
	reader, writer := branchOf(named("read", "tea")), branchOf(named("add", "tea"))
	mustPrepare(t, p, reader)
	mustPrepare(t, p, writer)
	wantValidation(t, p, writer, "")
	mustCommit(t, p, writer)
	if n := db.count("tea"); n == 0 {
		t.Fatal("the writer has not committed")
	}
	return reader
}

func TestConflictIsFoundAfterTheServerHasForgottenIt(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	primary, standby := replicatedDatabase(t)
	p := primary.serializable()
	reader := prepareConflict(t, primary, p)
	wantRecovery := func(p *participant) {
		t.Helper()
		wantValidation(t, p, reader, outdatedReads)
		mustAbort(t, p, reader)
		next := branchOf(named("read", "tea"))
		mustPrepare(t, p, next)
		wantValidation(t, p, next, "")
	}
	must(t, standby.server.CatchUp(t.Context(), primary.server))
	must(t, primary.server.Kill())
	must(t, standby.server.Promote(t.Context()))
	wantRecovery(standby.serializable())
	must(t, primary.server.Restart(t.Context()))
	wantRecovery(p)
}

// The server tracks ten transactions for each session and prepared transaction, and summarizes older ones.
func TestConflictIsFoundAfterTheServerHasSummarizedIt(t *testing.T) {
	t.Parallel()
	tier.From(t, tier.CI)
	small := map[string]string{"max_connections": "10", "max_prepared_transactions": "2", "max_wal_senders": "0"}
	db := newTestDatabase(t, databases.ForTest(t, databases.Postgres, databases.Options{Settings: small}))
	p, conn := db.serializable(), db.connect()
	reader := prepareConflict(t, db, p)
	mustRun(t, conn, "CREATE TABLE other (n int)", "SET synchronous_commit = off", "SET default_transaction_isolation = serializable")
	for range 1000 {
		mustRun(t, conn, "INSERT INTO other VALUES (1)")
	}
	wantValidation(t, p, reader, outdatedReads)
}

func TestSerializableSetting(t *testing.T) {
	config := func(more string) []byte { return []byte(`{"dsn": "env:A", "raw_sql": true` + more + `}`) }
	traits := Driver{}.Traits()
	for more, want := range map[string]bool{``: false, `, "isolation": "serializable"`: false, `, "serializable": false`: false, `, "serializable": true`: true} {
		if got := traits.Serializable(config(more)); got != want {
			t.Errorf("%s: validation is %t, want %t", more, got, want)
		}
	}
	err := Driver{}.Check(config(`, "serializable": true, "isolation": "repeatable read"`))
	if err == nil || !strings.Contains(err.Error(), "too weak") {
		t.Errorf("a weaker isolation level: %v", err)
	}
}
