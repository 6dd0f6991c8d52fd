package postgres

import (
	"context"
	"errors"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/participanttest/databases"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/participants/participanttest/tier"
	"github.com/decree-tx/decree/participants/sqldriver"
)

// sharedLineage stands in for the record that a cluster keeps across its leaders.
type sharedLineage struct {
	mu        sync.Mutex
	record    string // guarded by mu
	failovers int    // guarded by mu
}

func (l *sharedLineage) Load() (string, bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.record, false
}

func (l *sharedLineage) Save(_ context.Context, old, record string, failover bool) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if old != l.record {
		return errors.New("the record has changed")
	}
	l.record = record
	if failover {
		l.failovers++
	}
	return nil
}

func (l *sharedLineage) count() int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.failovers
}

// replicatedDatabase returns a database on a primary and on its standby. Both have the marker tables
// and the unprivileged login app.
func replicatedDatabase(t *testing.T) (primary, standby *testDatabase) {
	t.Helper()
	tier.From(t, tier.CI)
	primary = newTestDatabase(t, databases.PrimaryForTest(t, databases.Postgres, databases.Options{}))
	primary.registered(nil)
	primary.exec("CREATE ROLE app LOGIN; GRANT ALL ON ALL TABLES IN SCHEMA public TO app")
	return primary, &testDatabase{TB: t, server: databases.ReplicaForTest(t, primary.server, databases.Options{}), database: primary.database}
}

func asLogin(dsn, login string) string {
	return strings.Replace(dsn, "user=postgres", "user="+login, 1)
}

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func wantCommits(t *testing.T, p *participant, branches []participants.Branch, want ...participants.Status) {
	t.Helper()
	if got, err := p.CheckCommits(callContext(t), branches); err != nil || !slices.Equal(got, want) {
		t.Fatalf("check commits: %v, %v; want %v", got, err, want)
	}
}

func TestPromotedStandbyReplacesARunningPrimaryOnceThatIsReadOnly(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	old, next := replicatedDatabase(t)
	both := asLogin(databases.MultiHostDSN(old.database, old.server, next.server), "app")
	lineage := new(sharedLineage)
	open := func(dsn string, lineage participants.Lineage) *participant {
		r := registrationOf(t, dsn, nil)
		r.Lineage = lineage
		return mustOpen(t, r)
	}
	p := open(both, lineage)
	kept, prepared, lost := branchOf(named("add", "kept")), branchOf(named("add", "prepared")), branchOf(named("add", "lost"))
	lost.Epoch = 2
	mustPrepare(t, p, kept)
	mustCommit(t, p, kept)
	mustPrepare(t, p, prepared)
	must(t, next.server.CatchUp(t.Context(), old.server))
	must(t, next.server.StopReceiving(t.Context()))
	mustCommit(t, p, prepared)
	mustPrepare(t, p, lost)
	mustCommit(t, p, lost)

	// The new primary has no standby yet, which must not delay its adoption.
	must(t, next.server.SetSynchronous(t.Context(), true))
	must(t, next.server.Promote(t.Context()))
	poll.Until(t, "the idle participant to notice the promotion", func() bool { return p.servers.Paused() != nil })
	_, prepareErr := p.Prepare(callContext(t), branchOf(named("add", "paused")))
	_, confirmErr := p.ConfirmPrepared(callContext(t), branchOf(nil))
	_, readErr := p.BeginRead(callContext(t), participants.ReadRequest{Export: true})
	_, checkErr := p.CheckCommits(callContext(t), []participants.Branch{lost})
	for i, err := range []error{prepareErr, confirmErr, readErr, checkErr, fitnessError(t, p)} {
		if !errors.Is(err, sqldriver.ErrTwoPrimaries) {
			t.Errorf("call %d with two writable servers: %v", i, err)
		}
	}
	old.exec("ALTER SYSTEM SET default_transaction_read_only = on; SELECT pg_reload_conf()")
	poll.Until(t, "the failover", func() bool { return lineage.count() == 1 })
	old.exec("ALTER SYSTEM RESET default_transaction_read_only; SELECT pg_reload_conf()")
	poll.Until(t, "the old primary to be writable", func() bool { return old.query("SHOW transaction_read_only") == "off" })
	must(t, next.server.SetSynchronous(t.Context(), false))
	wantCommits(t, p, []participants.Branch{kept, prepared, lost},
		participants.StatusCommitted, participants.StatusPrepared, participants.StatusAborted)
	prepared.Epoch = 2
	mustCommit(t, p, prepared)

	// The same participant and the next leader's both skip the old primary, which is listed first.
	for _, p := range []*participant{p, open(both, lineage)} {
		b := branchOf(named("add", "after"))
		b.Epoch = 2
		mustPrepare(t, p, b)
		mustCommit(t, p, b)
		if epoch := next.query("SELECT epoch FROM decree_fence"); epoch != "2" {
			t.Errorf("the new primary's fence has epoch %s, want 2", epoch)
		}
	}
	if there, here := old.count("after"), next.count("after"); there != 0 || here != 2 {
		t.Errorf("the old primary has %d of the later commits and the new one has %d, want 0 and 2", there, here)
	}

	stale := open(asLogin(old.server.DSN(old.database), "app"), lineage)
	wantNoOutcome(t, stale, lost, "at a former primary")
	if err := fitnessError(t, stale); !errors.Is(err, sqldriver.ErrFormerPrimary) {
		t.Errorf("check of a former primary: %v", err)
	}
	if n := lineage.count(); n != 1 {
		t.Errorf("%d failovers were recorded, want 1", n)
	}

	// A dump from before the failover lacks the mark, without which the server is refused after a restart.
	const markRows = " FROM decree_branch WHERE gid LIKE 'decree-server-%' AND gid NOT LIKE 'decree-server-of-%'"
	next.exec("DELETE" + markRows)
	// Each check waits up to a second for the write. A longer wait would see the write of some new connection.
	for checks := 0; next.query("SELECT count(*)"+markRows) != "1"; checks++ {
		if checks == 30 {
			t.Fatal("finding a lost commit did not bring back the primary's mark")
		}
		wantCommits(t, p, []participants.Branch{lost}, participants.StatusAborted)
	}

	old.exec("DROP TABLE owed, counter") // the catalogue now runs only on the new primary
	if _, err := probeOf(t, registrationOf(t, both, map[string]any{"accept": []string{sqldriver.AsyncStandby}})); err != nil {
		t.Errorf("the probe did not choose the highest timeline: %v", err)
	}

	next.exec("DROP TABLE decree_branch")
	err := fitnessError(t, open(asLogin(next.server.DSN(next.database), "app"), lineage))
	if err == nil || !strings.Contains(err.Error(), "marker tables are missing (decree_branch)") {
		t.Errorf("check without the marker table: %v", err)
	}
}

func TestCheckCommitsClaimsALossOnlyWithProof(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	db := sharedDatabase(t)
	p := db.participant()
	noted := func(counter, end string) participants.Branch {
		b, gid := prepareUnmarked(t, db.connect(), "INSERT INTO counter VALUES ('"+counter+"', 1)")
		wantConfirmation(t, p, b, "")
		db.exec(end + " PREPARED " + gid)
		return b
	}
	wantCommits(t, p, []participants.Branch{noted("a", "COMMIT"), noted("b", "ROLLBACK")},
		participants.StatusCommitted, participants.StatusAborted)

	forgotten := branchOf(named("add", "x"))
	mustPrepare(t, p, forgotten)
	mustCommit(t, p, forgotten)
	horizon := forgotten.TxID.Time() + 1
	forget := func(want participants.Status) {
		_, err := p.forget(t.Context(), cluster, "decree_", horizon, 100)
		must(t, err)
		wantCommits(t, p, []participants.Branch{forgotten}, want)
	}
	forget(participants.StatusCommitted) // this server has not stored the horizon
	_, err := p.raiseFence(t.Context(), cluster, participants.Fence{Epoch: 1, Horizon: horizon})
	must(t, err)
	forget(participants.StatusUnknown)

	missing := []participants.Branch{branchOf(nil)}
	wantCommits(t, p, missing, participants.StatusAborted)
	must(t, p.withSession(t.Context(), func(s *session) error {
		_, err := s.query(t.Context(), p.sql.Restored, int64(missing[0].TxID.Time()+1))
		return err
	}))
	wantCommits(t, p, missing, participants.StatusUnknown)
}

func TestCheckCommitsDuringTheCommits(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	p := sharedDatabase(t).participant()
	var branches []participants.Branch
	for i := range 16 {
		branches = append(branches, branchOf(named("add", string(rune('a'+i)))))
		mustPrepare(t, p, branches[i])
	}
	var commits sync.WaitGroup
	defer commits.Wait()
	commits.Go(func() {
		for _, b := range branches {
			if err := p.Commit(callContext(t), phaseTwo(b)); err != nil {
				t.Error(err)
			}
		}
	})
	for !t.Failed() {
		got, err := p.CheckCommits(callContext(t), branches)
		if err != nil || slices.Contains(got, participants.StatusAborted) || slices.Contains(got, participants.StatusUnknown) {
			t.Fatalf("check commits: %v, %v", got, err)
		}
		if !slices.Contains(got, participants.StatusPrepared) {
			return
		}
	}
}

func TestMissingStandbyIsNamed(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	db, standby := replicatedDatabase(t)
	r := registrationOf(t, asLogin(db.server.DSN(db.database), "app"), map[string]any{"max_connections": minConnections})
	p := mustOpen(t, r)
	must(t, db.server.SetSynchronous(t.Context(), true))
	db.exec("ALTER ROLE app SET synchronous_commit = local")
	mustAbort(t, p, branchOf(nil))
	must(t, fitnessError(t, p))

	must(t, standby.server.StopReceiving(t.Context()))
	var aborts sync.WaitGroup
	t.Cleanup(aborts.Wait)
	for range minConnections {
		aborts.Go(func() {
			if err := p.Abort(t.Context(), branchOf(nil)); err != nil {
				t.Error(err)
			}
		})
	}
	poll.Until(t, "the whole pool to wait for the standby", func() bool {
		return db.query("SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'SyncRep' AND usename = 'app'") == "2"
	})
	poll.Until(t, "the check to name the standby", func() bool { return errors.Is(fitnessError(t, p), errNoStandby) })
	poll.Until(t, "prepares to fail with that reason", func() bool {
		ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
		defer cancel()
		if err := p.Abort(ctx, branchOf(nil)); err == nil {
			t.Fatal("an abort succeeded without the standby")
		}
		_, err := p.Prepare(ctx, branchOf(named("add", "x")))
		return errors.Is(err, errNoStandby)
	})

	must(t, standby.server.Follow(t.Context(), db.server))
	poll.Until(t, "prepares to succeed again", func() bool {
		vote, _ := p.Prepare(callContext(t), branchOf(named("add", "x")))
		return vote.Kind == txn.VoteCommit
	})
	aborts.Wait()
}

func TestSynchronousStandbysAreCounted(t *testing.T) {
	for names, enough := range map[string]bool{
		"": true, "*": true, "A": true, "c, b": true, "c": false, `"x-1"`: false, `"b"`: true, "any": false,
		"2 (a, b)": true, "FIRST 2 (a, c)": false, "ANY 2(*)": true, "any 3 (*)": false,
	} {
		if err := (replication{names: names, connected: []string{"a", "b"}}).check(); (err == nil) != enough {
			t.Errorf("synchronous_standby_names = '%s' with standbys a and b: %v", names, err)
		}
	}
}
