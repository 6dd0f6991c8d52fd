package postgres

import (
	"strings"
	"testing"

	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/participanttest/databases"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

const emptyMarkerTables = "TRUNCATE decree_branch, decree_fence, decree_schema"

// schemaOnlyCopy returns a database whose marker tables have no rows.
func schemaOnlyCopy(t *testing.T) *testDatabase {
	t.Helper()
	db := sharedDatabase(t)
	db.registered(nil)
	db.exec(emptyMarkerTables)
	return db
}

// commitOne commits a branch once the participant has inspected its database.
func commitOne(t *testing.T, p *participant) participants.Branch {
	t.Helper()
	waitUsable(t, p)
	b := branchOf(named("add", "tea"))
	mustPrepare(t, p, b)
	mustCommit(t, p, b)
	return b
}

func (b *testDatabase) wantVersion(want string) {
	b.Helper()
	if got := b.query("SELECT version FROM decree_schema"); got != want {
		b.Errorf("decree_schema contains %q, want %q", got, want)
	}
}

func TestSchemaOnlyCopyCanBeRegistered(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	db := schemaOnlyCopy(t)
	commitOne(t, db.participant())
	db.wantVersion("")
}

func TestTruncatedDatabaseStaysUsableAndReportsItsLostCommits(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	db := sharedDatabase(t)
	r := db.registered(nil)
	lost := commitOne(t, mustOpen(t, r))
	db.exec(emptyMarkerTables + ", counter, owed")
	refusalOf(t, r) // The probe must succeed.
	p := mustOpen(t, r)
	wantCommits(t, p, []participants.Branch{lost, commitOne(t, p)}, participants.StatusAborted, participants.StatusCommitted)
	db.wantVersion("") // a data-only dump may still bring the row
}

func TestRegistrationDoesNotBreakALoadingDump(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	source := sharedDatabase(t)
	source.registered(nil)
	dump, err := source.server.Dump(t.Context(), source.database)
	must(t, err)
	// The two parts run in separate sessions, so the second must not end psql's restricted mode.
	dump, _, _ = strings.Cut(dump, `\unrestrict`)
	data := strings.Index(dump, "\nCOPY ")
	db := &testDatabase{TB: t, server: source.server, database: databases.FreshDatabase(t, source.server)}
	db.exec(dump[:data])
	mustBeUnfit(t, registrationOf(t, db.server.DSN(db.database), nil), "finish restoring")
	db.exec(dump[data:])
	commitOne(t, db.participant())
}

func TestRegistrationDoesNotBreakACopyingSubscriber(t *testing.T) {
	t.Parallel()
	tier.From(t, tier.CI)
	start := func() *testDatabase {
		settings := map[string]string{"wal_level": "logical", "wal_retrieve_retry_interval": "50ms"}
		db := newTestDatabase(t, databases.ForTest(t, databases.Postgres, databases.Options{Settings: settings}))
		db.registered(nil)
		return db
	}
	source, db := start(), start()
	source.exec("CREATE PUBLICATION move FOR TABLE decree_schema")
	db.exec(emptyMarkerTables + "; CREATE SUBSCRIPTION move CONNECTION $$" + source.server.DSN(source.database) + "$$ PUBLICATION move WITH (enabled = false)")
	mustBeUnfit(t, registrationOf(t, db.server.DSN(db.database), nil), "has yet to copy")
	db.wantVersion("")
	db.exec("ALTER SUBSCRIPTION move ENABLE")
	poll.Until(t, "the copy", func() bool { return db.query("SELECT version FROM decree_schema") == "1" })
	db.registered(nil)
}
