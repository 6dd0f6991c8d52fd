package postgres

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/decree-tx/decree/participants"
)

const setConfig = `"set": {"sql": "SELECT set_config($1, $2, $3)", "params": ["name", "value", "local"]}`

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

func TestMemberDoesNotInheritTheSessionOfAnother(t *testing.T) {
	t.Parallel()
	const more = setConfig + `, "next": {"sql": "SELECT nextval('ids')"}, "last": {"sql": "SELECT lastval()"}, "state": {"returns": "r", "sql":
		"SELECT session_user, current_user, current_setting('search_path') a, current_setting('statement_timeout') b, current_setting('TimeZone') c"}`
	for name, setup := range map[string]string{
		"plain role":   "",
		"default role": "CREATE ROLE $role_group ROLE $role; ALTER ROLE $role SET role = $role_group",
		"superuser":    "ALTER ROLE $role SUPERUSER",
	} {
		t.Run(name, func(t *testing.T) {
			db := sharedDatabase(t)
			db.exec(`CREATE SEQUENCE ids; GRANT ALL ON ids TO PUBLIC; ALTER TABLE counter ENABLE ROW LEVEL SECURITY;
				CREATE POLICY tenant ON counter USING (name = current_setting('app.tenant', true))`)
			p := mustOpen(t, db.batchRole("GRANT pg_monitor TO $role; ALTER ROLE $role SET TimeZone = 'Asia/Tokyo';"+setup, more))
			changes := map[string]string{"role": "pg_monitor", "search_path": "other", "statement_timeout": "1h", "TimeZone": "UTC"}
			if name == "superuser" {
				changes["session_authorization"] = "pg_monitor"
			} else {
				wantFailed(t, p, []int{1}, payload(callOf("set", "app.tenant", "a", true), callOf("add", "a")), named("add", "a"))
			}
			alone := voteOf(t, p, branchOf(named("state"))).Result
			for setting, value := range changes {
				for _, local := range []bool{true, false} {
					change := payload(callOf("set", setting, value, local), callOf("state"))
					if got := wantFailed(t, p, nil, change, named("state"), change); got[0] == alone || got[1] != alone {
						t.Errorf("%s: the members saw %q, and a branch alone sees %s", setting, got, alone)
					}
				}
			}
			wantFailed(t, p, []int{1}, payload(callOf("next"), callOf("last")), named("last"))
		})
	}
}

func TestEachMemberHasTheDeclaredConstraintModes(t *testing.T) {
	t.Parallel()
	db := sharedDatabase(t)
	db.exec("CREATE TABLE strict (name text); ALTER TABLE owed DROP CONSTRAINT owed_name_fkey")
	p := db.batcher(`"strict": {"sql": "INSERT INTO strict VALUES ($1)", "params": ["name"]}, "defer": {"sql": "SET CONSTRAINTS ALL DEFERRED"}`)
	childFirst := func(statement, name string) []byte { return payload(callOf(statement, name), callOf("make", name)) }

	db.exec("ALTER TABLE owed ADD CONSTRAINT later FOREIGN KEY (name) REFERENCES counter INITIALLY DEFERRED")
	wantFailed(t, p, []int{0}, named("owe", "a"), named("make", "a")) // One member must not repair another.
	wantFailed(t, p, nil, childFirst("owe", "a"), childFirst("owe", "b"))

	for _, change := range []string{
		`ALTER TABLE strict ADD CONSTRAINT "At once" FOREIGN KEY (name) REFERENCES counter DEFERRABLE`,
		`ALTER TABLE strict RENAME CONSTRAINT "At once" TO renamed`,
	} {
		db.exec(change)
		wantFailed(t, p, []int{2}, named("defer"), childFirst("owe", "c"), childFirst("strict", "d"))
	}

	db.exec("ALTER TABLE strict RENAME CONSTRAINT renamed TO later")
	wantFailed(t, p, []int{0, 1}, named("add", "a"), named("add", "a"))
	if got := refusalOf(t, p.registration); p.Batchable(named("add", "a")) || !strings.Contains(got, "public.later") {
		t.Errorf("want no batches and a warning about the ambiguous name, got:\n%s", got)
	}

	db.exec("ALTER TABLE owed DROP CONSTRAINT later")
	must(t, p.inspect(t.Context()))
	wantFailed(t, p, []int{1}, payload(callOf("defer"), callOf("strict", "c"), callOf("make", "c")), childFirst("strict", "d"))
}

func TestDeferredTriggerRunsWithItsMembersSettings(t *testing.T) {
	t.Parallel()
	db := sharedDatabase(t)
	db.exec(`CREATE TABLE audit (line text);
		CREATE FUNCTION audit() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN INSERT INTO audit VALUES (NEW.name || current_setting('app.who')); RETURN NULL; END $$;
		CREATE CONSTRAINT TRIGGER audit AFTER INSERT ON counter INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION audit()`)
	wantFailed(t, db.batcher(setConfig), nil,
		payload(callOf("make", "a"), callOf("set", "app.who", "1", true)), payload(callOf("make", "b"), callOf("set", "app.who", "2", true)))
	if got := db.query("SELECT string_agg(line, ' ' ORDER BY line) FROM audit"); got != "a1 b2" {
		t.Errorf("the trigger wrote %q", got)
	}
}

func TestPassNoticesChangedTypes(t *testing.T) {
	t.Parallel()
	db := sharedDatabase(t)
	db.exec("CREATE TABLE item (v int); CREATE SCHEMA other; CREATE TABLE other.item (v text)")
	p := db.batcher(setConfig + `, "put": {"sql": "INSERT INTO item VALUES ($1) RETURNING v::text", "params": ["v"], "returns": "r"},
		"all": {"sql": "SELECT * FROM item LIMIT 1", "returns": "r"}`)
	elsewhere := payload(callOf("set", "search_path", "other", true), callOf("put", "007"))
	for _, c := range []struct {
		change  string
		payload []byte
		want    string
	}{
		{"", elsewhere, `"007"`},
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

func TestPassTakesOneRoundTripDespiteAnalyzeAndWrongCounts(t *testing.T) {
	t.Parallel()
	db := sharedDatabase(t)
	p := db.batcher(returnCount)
	wantFailed(t, p, nil, slices.Repeat([][]byte{named("add", "a")}, 64)...)
	trips := countRoundTrips(t, p)
	db.exec("ANALYZE counter")
	wantFailed(t, p, nil, named("add", "a"), named("count", "a"))
	if n := trips(); n != 3 {
		t.Errorf("the pass, the prepare and the commit took %d round trips", n)
	}
	wantFailed(t, p, []int{0, 2}, named("take", "b", 1), named("add", "a"), named("take", "c", 1))
	if n := trips(); n != 2 {
		t.Errorf("the pass and the rollback took %d round trips", n)
	}
}

func TestLockTimeoutEndsThePass(t *testing.T) {
	t.Parallel()
	db := sharedDatabase(t)
	p := db.batcher(`"nowait": {"sql": "LOCK counter NOWAIT"}`)
	defer db.block("locked")()
	for want, payloads := range map[string][][]byte{
		"{[] [0] []}":  {named("add", "locked"), named("add", "locked")},
		"{[0] [2] []}": {named("nowait"), named("add", "a"), named("add", "locked"), named("nowait")},
	} {
		if got := fmt.Sprint(mustRunBatch(t, p, branchOf(nil), membersOf(payloads...))); got != want {
			t.Errorf("the pass is %s, want %s", got, want)
		}
	}
}

// Registration warns about these differences.
func TestMembersShareTheirTimeTransactionAndLocks(t *testing.T) {
	t.Parallel()
	db := sharedDatabase(t)
	db.exec("INSERT INTO counter VALUES ('a', 1), ('b', 1)")
	p := db.batcher(`"job": {"sql": "SELECT name, now(), txid_current(), pg_try_advisory_xact_lock(1) FROM counter LIMIT 1 FOR UPDATE SKIP LOCKED", "returns": "r"}`)
	if got := wantFailed(t, p, nil, named("job"), named("job")); got[0] != got[1] {
		t.Errorf("the results differ: %q", got)
	}
}

func TestMemberThatCannotBePreparedFailsTheBatch(t *testing.T) {
	t.Parallel()
	p := sharedDatabase(t).batcher(`"temp": {"sql": "CREATE TEMP TABLE scratch ()"}, "notify": {"sql": "SELECT pg_notify('a', 'b')"}`)
	for _, name := range []string{"temp", "notify"} {
		members := membersOf(named(name), named("add", "a"))
		if err := p.RunBatch(callContext(t), branchOf(nil), members, participants.Pass.Clean); err == nil {
			t.Fatalf("%s: the batch was prepared", name)
		}
		mustRefuse(t, p, members[0], "not supported")
		mustPrepare(t, p, members[1])
		mustCommit(t, p, members[1])
	}
}
