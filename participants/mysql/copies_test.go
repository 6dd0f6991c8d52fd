package mysql

// These tests register databases that were copied, emptied or split across two schemas.

import (
	"fmt"
	"strings"
	"testing"

	"github.com/decree-tx/decree/participants/participanttest/databases"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

func TestEmptyMarkerTablesCanBeRegistered(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	db := sharedDatabase(t)
	original := db.registered(t, db.server.DSN(db.database), "")
	account := "'copy@example.com'@'localhost'"
	db.exec(t, "CREATE USER "+account)
	defer db.exec(t, "DROP USER "+account)
	for _, grant := range []string{db.rights() + " ON *.*", "SELECT ON *", "ALL ON counter", "ALL ON account", "ALL ON taken"} {
		db.exec(t, "GRANT "+grant+" TO "+account)
	}
	r := db.registration(t, strings.Replace(db.server.DSN(db.database), "root", "copy@example.com", 1), "")

	// The first round is a schema-only copy, and the second is a registered database that was truncated.
	for round := range 2 {
		for _, table := range []string{"decree_branch", "decree_fence", "decree_resource"} {
			db.exec(t, "TRUNCATE "+table)
		}
		if round == 0 {
			_, err := Driver{}.Probe(callContext(t), r, logger())
			_, remedy, ok := strings.Cut(fmt.Sprint(err), "run as a privileged user: ")
			if failed := db.server.Exec(t.Context(), db.database, remedy); !ok || failed != nil {
				t.Fatalf("the remedy in %q: %v", err, failed)
			}
		}
		var err error
		if r.Identity, err = (Driver{}).Probe(callContext(t), r, logger()); err != nil || r.Identity == original.Identity {
			t.Fatalf("round %d: %s, %v; want a new identity", round, r.Identity, err)
		}
		p, b := openAs(t, r), branchOf(add("tea"))
		mustPrepare(t, p, b)
		mustCommit(t, p, b)
	}
}

func TestPrivilegedRegistrationWritesNothingOnAReadOnlyServer(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	db := newTestDatabase(t, databases.ForTest(t, databases.MySQLOrMariaDB(), databases.Options{}))
	r := db.registered(t, db.server.DSN(db.database), "")
	db.exec(t, "TRUNCATE decree_resource") // as on a replica that has yet to receive the row
	db.exec(t, "SET GLOBAL read_only = ON")
	if _, err := (Driver{}).Probe(callContext(t), r, logger()); !strings.Contains(fmt.Sprint(err), "read-only") {
		t.Errorf("got %v, want a refusal of the read-only server", err)
	}
	if n := db.number(t, "SELECT COUNT(*) FROM decree_resource"); n != 0 {
		t.Error("the registration stored an identity")
	}
}
