package postgres

import (
	"encoding/json"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/participanttest/databases"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

func callOf(name string, args ...any) call { return call{name, args} }

// batchRole is like asNewRole, with batchCatalogue.
func (b *testDatabase) batchRole(setup, more string) participants.Registration {
	r := b.asNewRole(setup)
	cfg := mustConfig(b, r)
	cfg.Catalogue = batchCatalogue(b, more)
	var err error
	r.Config, err = json.Marshal(cfg)
	must(b, err)
	return r
}

func TestEachMemberHasTheDeclaredConstraintModes(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	db := sharedDatabase(t)
	db.exec("CREATE TABLE strict (name text); ALTER TABLE owed DROP CONSTRAINT owed_name_fkey")
	p := db.batcher(`"strict": {"sql": "INSERT INTO strict VALUES ($1)", "params": ["name"]}`)
	childFirst := func(statement, name string) []byte { return payload(callOf(statement, name), callOf("make", name)) }

	db.exec("ALTER TABLE owed ADD CONSTRAINT later FOREIGN KEY (name) REFERENCES counter INITIALLY DEFERRED")
	wantFailed(t, p, []int{0}, named("owe", "a"), named("make", "a")) // One member must not repair another.
	wantFailed(t, p, nil, childFirst("owe", "a"), childFirst("owe", "b"))

	// The first member leaves all constraints deferred, which must not let the second violate an immediate one.
	db.exec("ALTER TABLE strict ADD CONSTRAINT at_once FOREIGN KEY (name) REFERENCES counter")
	wantFailed(t, p, []int{1}, childFirst("owe", "c"), childFirst("strict", "d"))
	db.exec("ALTER TABLE strict ALTER CONSTRAINT at_once DEFERRABLE")
	wantFailed(t, p, []int{1}, childFirst("owe", "c"), childFirst("strict", "d"))
	db.exec("ALTER TABLE strict ALTER CONSTRAINT at_once INITIALLY DEFERRED")
	wantFailed(t, p, nil, childFirst("owe", "c"), childFirst("strict", "d"))
	wantFailed(t, p, []int{0}, named("strict", "e"), named("make", "e"))
}

func TestShortDeadlockTimeoutRulesOutBatches(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	db := sharedDatabase(t)
	db.exec("ALTER DATABASE " + db.database + " SET deadlock_timeout = '20ms'")
	p := db.batcher("")
	if p.Batchable(named("add", "a")) {
		t.Error("want no batches")
	}
	wantFailed(t, p, []int{0, 1}, named("add", "a"), named("add", "a"))
	wantAlone(t, p, "[{ the deadlock_timeout of 20ms")
}

// The first attempt would sleep for ten minutes, and the second not at all.
func TestPassStartsAgainBeforeOthersLookForADeadlock(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	db := sharedDatabase(t)
	db.exec("CREATE SEQUENCE attempts")
	p := db.batcher(`"slow": {"sql": "SELECT pg_sleep(CASE nextval('attempts') WHEN 1 THEN 600 ELSE 0 END)"}`)
	wantFailed(t, p, nil, named("add", "a"), named("slow"))
	if n := db.count("a"); n != 1 {
		t.Errorf("the counter is %d, want 1", n)
	}
}

// The waiting session could be in a cycle with the pass through a third one, so it need not wait for the pass itself.
func TestQuietPeriodEndsBeforeAnEarlierWaiterLooksForADeadlock(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	db := sharedDatabase(t)
	db.exec("ALTER DATABASE " + db.database + " SET deadlock_timeout = '1h'")
	p, waiter := db.batcher(""), db.connect()
	quietFrom := func() time.Time { // the start of the wait that ends the period
		must(t, p.withSession(callContext(t), func(s *session) error { return p.readQuietPeriod(t.Context(), s) }))
		return p.quietUntil.Load().Add(searchMargin - time.Hour)
	}
	if now := time.Now(); quietFrom().Before(now) {
		t.Error("the period is too short, although no session is waiting")
	}
	var waiting sync.WaitGroup
	defer waiting.Wait()
	defer db.block("a")()
	waiting.Go(func() { waiter.Exec(t.Context(), "INSERT INTO counter VALUES ('a', 1) ON CONFLICT DO NOTHING") })
	poll.Until(t, "the period to count from the start of the wait", func() bool {
		now := time.Now()
		return quietFrom().Before(now)
	})
	wantFailed(t, p, nil, named("add", "b"), named("add", "c"))
}

func TestPassNoticesChangedTypes(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	db := sharedDatabase(t)
	db.exec("CREATE TABLE item (v int)")
	p := db.batcher(`"put": {"sql": "INSERT INTO item VALUES ($1) RETURNING v::text", "params": ["v"], "returns": "r"},
		"all": {"sql": "SELECT * FROM item LIMIT 1", "returns": "r"}`)
	for _, c := range []struct {
		change  string
		payload []byte
		want    string
	}{
		{"", named("put", "007"), `"7"`},
		{"ALTER v TYPE text", named("put", "007"), `"007"`},
		{"ALTER v TYPE int[] USING NULL", named("put", []int{1, 2}), `"{1,2}"`},
		{"ALTER v TYPE jsonb USING NULL", named("put", []int{1, 2}), `"[1, 2]"`},
		{"", named("all"), `null`},
		{"ADD w int", named("all"), `null,"w":null`},
	} {
		if c.change != "" {
			db.exec("ALTER TABLE item " + c.change)
		}
		for range 4 { // Each connection has the statement cached afterwards.
			if got := wantFailed(t, p, nil, named("put", nil), c.payload, c.payload); got[1] != `{"r":[{"v":`+c.want+`}]}` || got[2] != got[1] {
				t.Fatalf("%s after %q returned %q, want %s", c.payload, c.change, got, c.want)
			}
		}
	}
}

func TestPassTakesOneRoundTripDespiteWrongCounts(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	// The server is the test's own, because DDL in other databases can make it repeat a proof.
	db := newTestDatabase(t, databases.ForTest(t, databases.Postgres, databases.Options{Settings: map[string]string{"autovacuum": "off", "deadlock_timeout": "1h"}}))
	p := db.batcher(returnCount)
	trips := countRoundTrips(t, p)
	for range 4 { // Each connection has the proofs afterwards.
		wantFailed(t, p, nil, named("add", "a"), named("count", "a"), named("take", "a", 0))
	}
	trips()
	wantFailed(t, p, nil, slices.Repeat([][]byte{named("add", "a"), named("count", "a")}, 32)...)
	if n := trips(); n != 3 {
		t.Errorf("the pass, the prepare and the commit took %d round trips", n)
	}
	wantFailed(t, p, []int{0, 2}, named("take", "b", 1), named("add", "a"), named("take", "c", 1))
	if n := trips(); n != 2 {
		t.Errorf("the pass and the rollback took %d round trips", n)
	}
	db.exec("ANALYZE counter")
	wantFailed(t, p, nil, named("add", "a"), named("count", "a"))
}

func TestLockTimeoutEndsThePass(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	db := sharedDatabase(t)
	p := db.batcher("")
	defer db.block("locked")()
	for want, payloads := range map[string][][]byte{
		"{[] [0] []}":  {named("add", "locked"), named("add", "locked")},
		"{[0] [2] []}": {named("take", "a", "x"), named("add", "a"), named("add", "locked"), named("take", "a", "x")},
	} {
		if got := fmt.Sprint(mustRunBatch(t, p, branchOf(nil), membersOf(payloads...))); got != want {
			t.Errorf("the pass is %s, want %s", got, want)
		}
	}
}
