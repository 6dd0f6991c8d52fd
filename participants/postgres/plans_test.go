package postgres

import (
	"errors"
	"strconv"
	"strings"
	"testing"

	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/participanttest/databases"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

const (
	paymentTables = `CREATE TYPE kind AS ENUM ('card'); CREATE TABLE payment (cents int, kind kind); CREATE SEQUENCE runs;`
	payStatement  = `"pay": {"sql": "INSERT INTO payment VALUES ($1, $2)", "params": ["cents", "kind"]}`
	widenCents    = `ALTER TABLE payment ALTER cents TYPE bigint`
	recreateKind  = `ALTER TYPE kind RENAME TO former; CREATE TYPE kind AS ENUM ('cash', 'card');
		ALTER TABLE payment ALTER kind TYPE kind USING kind::text::kind; DROP TYPE former`
	checkCents = `BEGIN IF NEW.cents < 0 THEN RAISE 'negative'; END IF; RETURN NEW; END`
	// recreateTier outdates a function's variables. A plan would not do, because the server also resets a session's
	// plans if it has missed too much of other tests' DDL.
	recreateTier = `DROP TYPE IF EXISTS tier; CREATE TYPE tier AS ENUM ('gold');`
)

func triggerFunction(body string) string {
	return `CREATE FUNCTION guard() RETURNS trigger LANGUAGE plpgsql AS $$ ` + body + ` $$;`
}

func paymentTrigger(body string) string {
	return triggerFunction(body) + `CREATE TRIGGER guard BEFORE INSERT ON payment FOR EACH ROW EXECUTE FUNCTION guard();`
}

func payOne(t *testing.T, p *participant, cents int) {
	t.Helper()
	b := branchOf(named("pay", cents, "card"))
	mustPrepare(t, p, b)
	mustCommit(t, p, b)
}

// payTogether commits the payments in a batch, or alone if they cannot share one.
func payTogether(t *testing.T, p *participant, payments ...[]byte) {
	t.Helper()
	if b := branchOf(nil); mustRunBatch(t, p, b, membersOf(payments...)).Clean() {
		mustCommit(t, p, b)
		return
	}
	for _, payment := range payments {
		commitPayload(t, p, payment)
	}
}

// payOnSeveralSessions keeps branches waiting for a lock until each has a session of its own.
func payOnSeveralSessions(t *testing.T, db *testDatabase, p *participant) {
	const sessions = 4
	lock := db.connect()
	_, err := lock.Exec(t.Context(), "BEGIN; LOCK payment")
	must(t, err)
	done := make(chan error, sessions)
	for range sessions {
		go func() {
			b := branchOf(named("pay", 1, "card"))
			_, err := p.Prepare(callContext(t), b)
			done <- errors.Join(err, p.Commit(callContext(t), phaseTwo(b)))
		}()
	}
	poll.Until(t, "the branches to wait", func() bool {
		return db.query("SELECT count(*) FROM pg_stat_activity WHERE datname = current_database() AND wait_event = 'relation'") == strconv.Itoa(sessions)
	})
	must(t, lock.Close(t.Context()))
	for range sessions {
		must(t, <-done)
	}
}

func TestPaymentsCommitAfterAMigration(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	for name, c := range map[string]struct {
		setup, migration string
		cents            int
	}{
		"field of NEW": {paymentTrigger(checkCents), widenCents, 1},
		"deferred trigger": {triggerFunction(checkCents) +
			`CREATE CONSTRAINT TRIGGER guard AFTER INSERT ON payment INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION guard()`, widenCents, 1},
		"handler that raises": {paymentTrigger(`BEGIN ` + checkCents + `; EXCEPTION WHEN OTHERS THEN RAISE 'failed: %', SQLERRM; END`), widenCents, 1},
		"variable of a column's type": {paymentTrigger(`DECLARE c payment.cents%TYPE; BEGIN c := to_jsonb(NEW)->>'cents'; RETURN NEW; END`),
			widenCents, 5_000_000_000},
		"variable of a recreated enum":  {paymentTrigger(`DECLARE k kind; BEGIN k := to_jsonb(NEW)->>'kind'; RETURN NEW; END`), recreateKind, 1},
		"parameter of a recreated enum": {"", recreateKind, 1},
		"parameter of a wider type":     {"", widenCents, 5_000_000_000},
		"search_path": {"", `CREATE SCHEMA shop; ALTER TABLE payment SET SCHEMA shop;
			DO $$ BEGIN EXECUTE format('ALTER DATABASE %I SET search_path = shop, public', current_database()); END $$`, 1},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			db := sharedDatabase(t)
			db.exec(paymentTables + c.setup)
			p := mustOpen(t, db.registered(map[string]any{"catalogue": batchCatalogue(t, payStatement)}))
			waitUsable(t, p)
			payOnSeveralSessions(t, db, p)
			payment := named("pay", c.cents, "card")
			payTogether(t, p, named("pay", 1, "card"))
			db.exec(c.migration)
			payOne(t, p, c.cents)
			payTogether(t, p, payment, payment)
			payOnSeveralSessions(t, db, p)
			if n := db.query("SELECT count(*) FROM payment"); n != "12" {
				t.Errorf("%s of 12 payments are in the table", n)
			}
		})
	}
}

func TestConcurrentPaymentsReplaceTheSessionsAtMostOnce(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	db := sharedDatabase(t)
	db.exec(paymentTables + recreateTier + paymentTrigger(`DECLARE t tier := (SELECT 'gold'::text); BEGIN RETURN NEW; END`))
	p, log := openWithLog(t, db.registered(map[string]any{"catalogue": batchCatalogue(t, payStatement)}))
	waitUsable(t, p)
	payOnSeveralSessions(t, db, p)
	db.exec(recreateTier)
	payOnSeveralSessions(t, db, p)
	// No replacement is needed if each payment's second attempt happens to get a new session.
	if n := strings.Count(log.String(), "replacing the database sessions"); n > 1 || db.query("SELECT count(*) FROM payment") != "8" {
		t.Errorf("the sessions were replaced %d times, or a payment is missing", n)
	}
}

func TestOrdinaryRejectionsRunOnce(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	db := sharedDatabase(t)
	db.exec(paymentTables + `ALTER TABLE payment ADD CHECK (cents <> 1);` + paymentTrigger(`BEGIN PERFORM nextval('runs');
		IF NEW.cents = 2 THEN RAISE 'no'; ELSIF NEW.cents = 3 THEN RAISE insufficient_privilege; END IF;
		ASSERT NEW.cents <> 4; IF NEW.cents = 5 THEN INSERT INTO counter VALUES ('x', -1); END IF; RETURN NEW; END`))
	p := mustOpen(t, db.registered(map[string]any{"raw_sql": true}))
	for cents := 1; cents <= 5; cents++ {
		mustRefuse(t, p, branchOf(rawSQL("INSERT INTO payment VALUES ($1)", cents)))
	}
	mustRefuse(t, p, branchOf(rawSQL("INSERT INTO payment VALUES ($1)", "many")), "22P02")
	if runs := db.query("SELECT last_value FROM runs"); runs != "5" || len(p.plans.confirmed) > 0 {
		t.Errorf("5 payments ran %s times, and new sessions confirmed %v", runs, p.plans.confirmed)
	}
}

func TestBrokenFunctionIsRejectedWithoutReplacingSessions(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	db := sharedDatabase(t)
	db.exec(paymentTables + paymentTrigger(`BEGIN PERFORM nextval('runs'); PERFORM NEW.missing; END`))
	p := mustOpen(t, db.registered(map[string]any{"raw_sql": true}))
	const payments = 50
	for range payments {
		if v := voteOf(t, p, branchOf(rawSQL("INSERT INTO payment VALUES (1)"))); v.Retry || !strings.Contains(v.Reason, "42703") {
			t.Fatalf("the vote is %+v", v)
		}
	}
	runs, _ := strconv.Atoi(db.query("SELECT last_value FROM runs"))
	if runs <= payments || runs > payments+payments/5 || !p.plans.renewed.IsZero() {
		t.Errorf("%d payments ran %d times, and the sessions were replaced at %v", payments, runs, p.plans.renewed)
	}
}

func TestFunctionThatFailsInEveryUsedSessionReplacesThemOnlySoOften(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	db := sharedDatabase(t)
	db.exec(paymentTables + `CREATE FUNCTION positive(type text) RETURNS bool LANGUAGE plpgsql AS
		$$ DECLARE r record; BEGIN EXECUTE 'SELECT 1::' || type || ' AS n' INTO r; RETURN r.n > 0; END $$`)
	p := mustOpen(t, db.registered(map[string]any{"raw_sql": true, "max_connections": 2}))
	for i := range 50 * renewalBurst {
		if v := voteOf(t, p, branchOf(rawSQL("SELECT positive($1)", []string{"int", "bigint", "numeric"}[i%3]))); v.Retry {
			return
		} else if v.Reason != "" {
			t.Fatalf("the vote is final: %+v", v)
		}
	}
	t.Error("every call got a new session")
}

func TestOutdatedSessionIsReplacedAtTheConnectionLimitAndIsNoVerdictWithoutALogin(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	db := newTestDatabase(t, databases.ForTest(t, databases.Postgres, databases.Options{}))
	db.exec(paymentTables + paymentTrigger(checkCents))
	more := map[string]any{"catalogue": batchCatalogue(t, payStatement)}
	db.registered(more)
	db.exec("CREATE ROLE app LOGIN; GRANT ALL ON ALL TABLES IN SCHEMA public TO app")
	p := mustOpen(t, registrationOf(t, asLogin(db.server.DSN(db.database), "app"), more))
	waitUsable(t, p)
	payOnSeveralSessions(t, db, p)

	db.exec("ALTER ROLE app NOLOGIN;" + widenCents)
	var v participants.Vote
	poll.Until(t, "a payment on an outdated session", func() bool {
		b := branchOf(named("pay", 1, "card"))
		v = voteOf(t, p, b)
		mustAbort(t, p, b)
		return v.Reason != ""
	})
	if !v.Retry || !strings.Contains(v.Reason, "42804") {
		t.Fatalf("without a new session, the vote is %+v", v)
	}
	db.exec("ALTER ROLE app LOGIN CONNECTION LIMIT 2")
	for range 8 { // more than the pool has sessions
		payOne(t, p, 1)
	}
}

func TestReadKeepsItsSnapshotOnANewSession(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	db := sharedDatabase(t)
	db.exec(paymentTables + recreateTier + `INSERT INTO payment VALUES (1); CREATE FUNCTION total() RETURNS int STABLE LANGUAGE plpgsql AS
		$$ DECLARE t tier := (SELECT 'gold'::text); BEGIN RETURN (SELECT sum(cents) FROM payment); END $$`)
	p, total := readingParticipant(db), readOf(nil, "SELECT total()")
	_, err := readOnce(callContext(t), p, total)
	must(t, err)
	db.exec(recreateTier)
	r := snapshotOf(t, p, total)
	defer r.Close()
	outdated := r.s
	db.exec("INSERT INTO payment VALUES (10)")
	if got, err := r.Run(callContext(t)); err != nil || got != `{"r":[{"total":1}]}` || r.s == outdated {
		t.Errorf("the read returns %s, %v; it has a new session: %t", got, err, r.s != outdated)
	}
	db.exec("CREATE OR REPLACE FUNCTION total() RETURNS int LANGUAGE plpgsql AS $$ BEGIN RETURN missing(); END $$")
	if _, err := readOnce(callContext(t), p, total); !errors.As(err, new(*participants.ReadRejected)) {
		t.Errorf("a read of a broken function returns %v", err)
	}
}
