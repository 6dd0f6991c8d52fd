package postgres

import (
	"fmt"
	"strconv"
	"strings"
	"testing"

	"github.com/hashicorp/go-hclog"

	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/participanttest/databases"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

func fitnessError(t *testing.T, p *participant) error {
	_, err := p.CheckFitness(callContext(t))
	return err
}

// findingsOf returns the names of the participant's findings, with a "!" after each that stops prepares.
func findingsOf(t *testing.T, p *participant) string {
	found, err := p.CheckFitness(callContext(t))
	if err != nil {
		return err.Error()
	}
	var names []string
	for _, f := range found {
		names = append(names, f.Name+map[bool]string{false: "!"}[f.Latent])
	}
	return strings.Join(names, " ")
}

func awaitFindings(t *testing.T, p *participant, want string) {
	t.Helper()
	poll.NoError(t, "the findings "+strconv.Quote(want), func() error {
		if got := findingsOf(t, p); got != want {
			return fmt.Errorf("got %q", got)
		}
		return nil
	})
}

// refusalOf returns why a registration is refused, or "".
func refusalOf(t *testing.T, r participants.Registration) string {
	if _, err := (Driver{}).Probe(callContext(t), r, hclog.NewNullLogger()); err != nil {
		return err.Error()
	}
	return ""
}

func TestAsynchronousStandbyStopsPreparesOnlyIfDecreeWouldFollowIt(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	db := newTestDatabase(t, databases.PrimaryForTest(t, databases.Postgres, databases.Options{}))
	db.registered(nil)
	db.exec("CREATE ROLE app LOGIN; GRANT ALL ON ALL TABLES IN SCHEMA public TO app")
	dsn := asLogin(db.server.DSN(db.database), "app")
	single := registrationOf(t, dsn, nil)
	several := registrationOf(t, strings.Replace(dsn, db.server.Dir(), db.server.Dir()+","+t.TempDir(), 1), nil)
	one, many := mustOpen(t, single), mustOpen(t, several)

	stop, err := db.server.StreamLog(t.Context())
	must(t, err)
	awaitFindings(t, many, "async-standby")
	if got := findingsOf(t, one) + refusalOf(t, single); got != "" {
		t.Errorf("a backup tool counts as a standby: %s", got)
	}
	stop()

	standby := databases.ReplicaForTest(t, db.server, databases.Options{})
	awaitFindings(t, one, "async-standby")
	awaitFindings(t, many, "async-standby!")
	mustBeUnfit(t, single, "synchronous_standby_names is empty", `"async-standby"`)
	if got := refusalOf(t, registrationOf(t, dsn, map[string]any{"accept": []string{"async-standby"}})); got != "" {
		t.Errorf("an accepted standby is refused: %s", got)
	}

	must(t, db.server.SetSynchronous(t.Context(), true))
	awaitFindings(t, many, "")
	if got := refusalOf(t, several); got != "" {
		t.Errorf("a synchronous standby is refused: %s", got)
	}

	must(t, db.server.SetSynchronous(t.Context(), false))
	must(t, standby.Kill())
	awaitFindings(t, one, "")
	awaitFindings(t, many, "async-standby!") // The standby could come back and be promoted.
}

func TestSettingsThatChangeAfterRegistrationAreFound(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	db := newTestDatabase(t, databases.ForTest(t, databases.Postgres, databases.Options{}))
	r := db.registered(nil)
	p := mustOpen(t, r)
	awaitFindings(t, p, "")
	must(t, db.server.Exec(t.Context(), "", "ALTER SYSTEM SET fsync = off; ALTER SYSTEM SET full_page_writes = off; SELECT pg_reload_conf()"))
	awaitFindings(t, p, "relaxed-durability! partial-page-writes")
	mustBeUnfit(t, r, `"relaxed-durability"`, `"partial-page-writes"`)
}
