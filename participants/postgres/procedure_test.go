package postgres

import (
	"strings"
	"testing"

	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/marker"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

// procedureBranch is applicationBranch with the procedure. Its Begin starts with BEGIN.
func procedureBranch(t testing.TB, p *participant, isolation string) (participants.Branch, participants.BranchSQL) {
	t.Helper()
	b := phaseTwo(branchOf(nil))
	template, err := Driver{}.ProcedureTemplate(p.registration, b.Cluster, b.Number, participants.BranchOptions{Isolation: isolation})
	if err != nil {
		t.Fatal(err)
	}
	template.Begin = append([]string{"BEGIN"}, template.Begin...)
	return b, template.Fill(b.TxID).BranchSQL
}

func wantProcedure(t *testing.T, p *participant, want bool) {
	t.Helper()
	if got, err := p.HasProcedure(callContext(t)); err != nil || got != want {
		t.Fatalf("HasProcedure: %t, %v; want %t", got, err, want)
	}
}

func TestProcedureRefusesLikeThePlainStatement(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	db, other := sharedDatabase(t), sharedDatabase(t)
	p, conn := db.participant(), db.connect()
	b, sql := procedureBranch(t, p, "")
	begin := append([]string{"ROLLBACK"}, sql.Begin...)
	for range 7 { // The server switches to generic plans after five calls.
		mustRun(t, conn, begin...)
	}
	mustFail(t, db.connect(), refusedBranch, begin...) // started twice
	mustFail(t, conn, "refused a COMMIT", "COMMIT")
	mustAbort(t, p, b)
	mustFail(t, conn, refusedBranch, begin...)

	other.registered(nil)
	mustFail(t, other.connect(), "does not point at the database", begin...)

	b, sql = procedureBranch(t, p, "")
	begin = append([]string{"ROLLBACK"}, sql.Begin...)
	if _, err := p.raiseFence(callContext(t), b.Cluster, participants.Fence{Epoch: b.Epoch, Horizon: b.TxID.Time()}); err != nil {
		t.Fatal(err)
	}
	mustRun(t, conn, begin...)
	db.exec("UPDATE decree_fence SET horizon = horizon + 1")
	mustFail(t, conn, refusedBranch, begin...)
}

func TestProcedureBeginsSerializableBranches(t *testing.T) {
	t.Parallel()
	db := sharedDatabase(t)
	p := mustOpen(t, db.registered(map[string]any{"serializable": true, "accept": []string{weakIsolation}}))
	_, weak := procedureBranch(t, p, "REPEATABLE READ")
	mustFail(t, db.connect(), "participant is serializable", weak.Begin...)
	var overlapping []participants.Branch
	for range 3 {
		b, sql := procedureBranch(t, p, "SERIALIZABLE")
		mustRun(t, db.connect(), append(sql.Begin, sql.Prepare...)...)
		overlapping = append(overlapping, b)
	}
	for _, b := range overlapping {
		if v, err := p.Validate(callContext(t), b); err != nil || v.Kind != participants.Yes().Kind {
			t.Errorf("validate: %+v, %v", v, err)
		}
		mustCommit(t, p, b)
	}
}

func TestProcedureNeedsOnlyThePrivilegesOnTheTables(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	db := sharedDatabase(t)
	role := "caller_" + db.database
	db.exec("ALTER DEFAULT PRIVILEGES REVOKE EXECUTE ON ROUTINES FROM PUBLIC; REVOKE USAGE ON LANGUAGE plpgsql FROM PUBLIC; CREATE ROLE " + role)
	p, conn := mustOpen(t, db.registered(map[string]any{"schema": "Books"})), db.connect()
	wantProcedure(t, p, true)
	db.exec(`GRANT USAGE ON SCHEMA "Books" TO ` + role)
	b, sql := procedureBranch(t, p, "")
	mustRun(t, conn, "SET ROLE "+role, "SET search_path = ''")
	mustFail(t, conn, "permission denied for table", sql.Begin...)
	mustRun(t, conn, "ROLLBACK")

	db.exec(`GRANT SELECT, INSERT ON "Books".decree_branch TO ` + role + `; GRANT SELECT ON "Books".decree_fence TO ` + role)
	mustRun(t, conn, append(sql.Begin, sql.Prepare...)...)
	wantConfirmation(t, p, b, "")
	mustCommit(t, p, b)
	if got := db.query(`SELECT string_agg(state, ' ') FROM "Books".decree_branch`); got != marker.Prepared {
		t.Fatalf("marker rows %q, want one marker", got)
	}
}

func TestRegistrationRepairsAnUnusableProcedure(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	db := sharedDatabase(t)
	p := db.participant()
	waitUsable(t, p)
	const procedure = " PROCEDURE " + marker.PostgresProcedure
	for _, change := range []string{
		"DROP" + procedure,
		"REVOKE EXECUTE ON" + procedure + " FROM PUBLIC",
		"ALTER" + procedure + " SECURITY DEFINER",
		strings.Replace(p.sql.CreateProcedure()[0], "NOT FOUND", "false", 1),
		"DROP TABLE decree_branch, decree_fence, decree_schema",
	} {
		t.Log(change)
		db.exec(change)
		wantProcedure(t, p, false)
		db.registered(nil)
		wantProcedure(t, p, true)
	}
	db.exec("CREATE ROLE other_" + db.database + "; ALTER" + procedure + " OWNER TO other_" + db.database)
	wantProcedure(t, p, false)
}

func TestRegistrationSucceedsWithoutTheProcedure(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	db := sharedDatabase(t)
	db.exec("DROP EXTENSION plpgsql")
	wantProcedure(t, db.participant(), false)

	role := "limited_" + db.database
	db.exec("CREATE EXTENSION plpgsql; REVOKE CREATE ON SCHEMA public FROM PUBLIC;" +
		" CREATE ROLE " + role + " LOGIN; GRANT ALL ON ALL TABLES IN SCHEMA public TO " + role)
	r := registrationOf(t, strings.Replace(db.server.DSN(db.database), "user=postgres", "user="+role, 1), nil)
	var err error
	if r.Identity, err = probeOf(t, r); err != nil {
		t.Fatal(err)
	}
	p := mustOpen(t, r)
	wantProcedure(t, p, false)
	db.exec(strings.Join(p.sql.CreateProcedure(), ";")) // as an administrator
	wantProcedure(t, p, true)
}
