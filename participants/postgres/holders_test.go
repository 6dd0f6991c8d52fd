package postgres

import (
	"strings"
	"testing"
	"time"

	"github.com/decree-tx/decree/participants/participanttest/tier"
)

// Holders lists another client's session that blocks a branch, with the statement that terminates it. It omits
// readers and decree's own sessions.

func TestHoldersListsBlockingSessions(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	b := sharedDatabase(t)
	p := mustOpen(t, b.registered(shortLocks()))
	ours := branchOf(named("add", "x"))
	mustPrepare(t, p, ours)

	holder, reader := b.connect(), b.connect()
	for _, sql := range []string{"SET application_name = 'psql'", "BEGIN", "INSERT INTO counter VALUES ('y', 1)"} {
		if _, err := holder.Exec(t.Context(), sql); err != nil {
			t.Fatal(err)
		}
	}
	for _, sql := range []string{"BEGIN", "SELECT * FROM counter"} {
		if _, err := reader.Exec(t.Context(), sql); err != nil {
			t.Fatal(err)
		}
	}
	mustRefuse(t, p, branchOf(named("add", "y")), "lock timeout")

	found, err := p.Holders(callContext(t))
	if err != nil || len(found) != 1 || !strings.HasSuffix(found[0].Who, ", psql") || found[0].Open < time.Second {
		t.Fatalf("found %+v, %v", found, err)
	}
	b.exec(found[0].End)
	mustPrepare(t, p, branchOf(named("add", "y")))
	if found, err := p.Holders(callContext(t)); err != nil || len(found) != 0 {
		t.Errorf("after that: %+v, %v", found, err)
	}
}

func TestHoldersListsSessionsOfOtherRolesWithoutTheirAge(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	b := sharedDatabase(t)
	r := b.registered(nil)
	role := "plain_" + b.database
	b.exec("CREATE ROLE " + role + " LOGIN; GRANT ALL ON SCHEMA public TO " + role + "; GRANT ALL ON ALL TABLES IN SCHEMA public TO " + role)
	r.Config = registrationOf(t, strings.Replace(b.server.DSN(b.database), "user=postgres", "user="+role, 1), nil).Config
	p := mustOpen(t, r)

	holder := b.connect()
	if _, err := holder.Exec(t.Context(), "BEGIN; INSERT INTO counter VALUES ('y', 1)"); err != nil {
		t.Fatal(err)
	}
	found, err := p.Holders(callContext(t))
	if err != nil || len(found) != 1 || found[0].Who != "postgres" || found[0].Open != 0 {
		t.Errorf("found %+v, %v", found, err)
	}
}
