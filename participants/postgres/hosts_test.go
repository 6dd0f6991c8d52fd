package postgres

import (
	"errors"
	"os"
	"strings"
	"testing"

	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/participanttest/databases"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/participants/participanttest/tier"
	"github.com/decree-tx/decree/participants/sqldriver"
)

func TestAPromotedSpareDoesNotReplaceAPrimaryWithASynchronousStandby(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	primary, standby := replicatedDatabase(t)
	spare := databases.ReplicaForTest(t, primary.server, databases.Options{})
	must(t, primary.server.SetSynchronous(t.Context(), true))
	lineage := new(sharedLineage)
	r := registrationOf(t, asLogin(databases.MultiHostDSN(primary.database, spare, standby.server, primary.server), "app"), nil)
	r.Lineage = lineage
	p := mustOpen(t, r)
	pay := func(at *testDatabase, want int) {
		t.Helper()
		b := branchOf(named("add", "paid"))
		mustPrepare(t, p, b)
		mustCommit(t, p, b)
		cc, err := p.configure(t.Context(), false)
		must(t, err)
		if got := at.count("paid"); got != want || !strings.Contains(at.server.DSN(""), cc.Host) {
			t.Fatalf("the primary has %d of %d payments, and new connections first try %s", got, want, cc.Host)
		}
	}
	pay(primary, 1)
	must(t, spare.Promote(t.Context()))
	poll.Until(t, "a finding about the spare", func() bool { return strings.Contains(findingsOf(t, p), sqldriver.SecondPrimary) })
	pay(primary, 2)

	must(t, primary.server.Kill())
	poll.Until(t, "the spare to be refused", func() bool { return errors.Is(fitnessError(t, p), sqldriver.ErrFormerPrimary) })
	must(t, standby.server.Promote(t.Context())) // to the same timeline as the spare
	poll.NoError(t, "the failover", func() error { return fitnessError(t, p) })
	pay(standby, 3)
	if n := lineage.count(); n != 1 {
		t.Errorf("%d failovers were recorded, want 1", n)
	}
}

func TestPrepareThatHangsAtAReplacedPrimaryMovesToTheNewOne(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	old, next := replicatedDatabase(t)
	cascaded := databases.ReplicaForTest(t, old.server, databases.Options{})
	must(t, cascaded.StopReceiving(t.Context()))
	must(t, cascaded.Follow(t.Context(), next.server))
	must(t, next.server.SetSynchronous(t.Context(), true))
	must(t, old.server.SetSynchronous(t.Context(), true))
	r := registrationOf(t, databases.MultiHostDSN(old.database, old.server, next.server, cascaded), nil)
	r.Lineage = new(sharedLineage)
	p, first, stranded := mustOpen(t, r), branchOf(named("add", "first")), branchOf(named("add", "stranded"))
	mustPrepare(t, p, first)
	mustCommit(t, p, first)
	must(t, next.server.StopReceiving(t.Context()))
	voted := make(chan error, 1)
	go func() {
		_, err := p.Prepare(callContext(t), stranded)
		voted <- err
	}()
	poll.Until(t, "the prepare to wait for a standby", func() bool {
		return old.query("SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'SyncRep' AND query LIKE '%PREPARE TRANSACTION%'") == "1"
	})
	must(t, next.server.Promote(t.Context()))
	poll.NoError(t, "the failover", func() error { return fitnessError(t, p) })
	must(t, <-voted)
	mustCommit(t, p, stranded)
	if got := next.count("stranded"); got != 1 {
		t.Errorf("the new primary has the payment %d times", got)
	}
}

func TestNoLossIsReportedWhileADumpIsLoading(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	db := sharedDatabase(t)
	p := db.participant()
	db.exec("ALTER TABLE decree_branch DROP CONSTRAINT decree_branch_pkey")
	if got, err := p.CheckCommits(callContext(t), []participants.Branch{branchOf(nil)}); err == nil || !strings.Contains(err.Error(), "finish restoring") {
		t.Errorf("got %v, %v", got, err)
	}
}

func TestACutOverWaitsUntilTheSubscriptionIsDisabled(t *testing.T) {
	t.Parallel()
	tier.From(t, tier.CI)
	source := newTestDatabase(t, databases.ForTest(t, databases.Postgres, databases.Options{Settings: map[string]string{"wal_level": "logical"}}))
	target := newTestDatabase(t, source.server)
	target.registered(nil)
	target.exec("CREATE ROLE app LOGIN; GRANT ALL ON ALL TABLES IN SCHEMA public TO app")
	r := registrationOf(t, asLogin(target.server.DSN(target.database), "app"), nil)
	r.Identity = source.registered(nil).Identity
	source.exec("CREATE PUBLICATION moving FOR TABLE decree_branch; SELECT pg_create_logical_replication_slot('moving', 'pgoutput')")
	target.exec("CREATE SUBSCRIPTION moving CONNECTION $$" + source.server.DSN(source.database) + "$$ PUBLICATION moving WITH (create_slot = false, copy_data = false)")
	if _, err := probeOf(t, r); err == nil || !strings.Contains(err.Error(), "ALTER SUBSCRIPTION moving DISABLE") {
		t.Errorf("the probe of a subscriber returned %v", err)
	}
	p := source.participant()
	oneWay := func() (is bool) {
		p.hosts.SurveyDSN(callContext(t), asLogin(target.server.DSN(target.database), "app"), func(found []sqldriver.Server) { is = found[0].OneWay })
		return is
	}
	poll.Until(t, "the subscriber to show that its publisher is running", oneWay)
	target.exec("ALTER SUBSCRIPTION moving DISABLE")
	poll.Until(t, "the subscription to stop", func() bool { return !oneWay() })
	_, err := probeOf(t, r)
	must(t, err)
	target.exec("DROP SUBSCRIPTION moving")
}

func TestASwitchoverIsFollowedAlthoughConnectionsStayOpen(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	old, next := replicatedDatabase(t)
	p := mustOpen(t, old.registered(map[string]any{"accept": []string{sqldriver.AsyncStandby}}))
	mustAbort(t, p, branchOf(nil))
	old.exec("ALTER SYSTEM SET default_transaction_read_only = on; SELECT pg_reload_conf()")
	must(t, next.server.CatchUp(t.Context(), old.server))
	must(t, next.server.Promote(t.Context()))
	must(t, os.WriteFile(strings.TrimPrefix(string(p.cfg.DSN), "file:"), []byte(next.server.DSN(next.database)), 0o600))
	poll.Until(t, "a tombstone on the new primary", func() bool {
		return p.Abort(callContext(t), branchOf(nil)) == nil && next.query("SELECT count(*) > 1 FROM decree_branch WHERE state = 'aborted'") == "t"
	})
}
