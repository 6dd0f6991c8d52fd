package mysql

import (
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/participanttest/databases"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/participants/participanttest/tier"
	"github.com/decree-tx/decree/participants/sqldriver"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// login creates a user with only the documented privileges, and returns its DSN for a server.
func (b *testDatabase) login(t *testing.T, name string) func(*databases.Server) string {
	t.Helper()
	user := name + b.database[len("test"):]
	b.exec(t, "CREATE USER "+user+"@localhost")
	b.exec(t, "GRANT ALL ON `"+b.database+"`.* TO "+user+"@localhost")
	b.exec(t, "GRANT "+b.rights()+" ON *.* TO "+user+"@localhost")
	return func(s *databases.Server) string { return strings.Replace(s.DSN(b.database), "root@", user+"@", 1) }
}

// pointAt changes where new connections lead, as a DNS record or a proxy would.
func pointAt(t *testing.T, p *participant, dsn string) {
	t.Helper()
	must(t, os.WriteFile(strings.TrimPrefix(string(p.cfg.DSN), "file:"), []byte(dsn), 0o600))
}

func closeIdleSessions(p *participant) {
	p.branchPool.trim(time.Now().Add(2 * idleFor))
	p.pool.trim(time.Now().Add(2 * idleFor))
}

func wantStatuses(t *testing.T, p *participant, branches []participants.Branch, want ...participants.Status) {
	t.Helper()
	if got, err := p.CheckCommits(callContext(t), branches); err != nil || !slices.Equal(got, want) {
		t.Fatalf("CheckCommits returned %v, %v; want %v", got, err, want)
	}
}

// The steps share one pair of servers, because starting them takes most of the time.
func TestReplicatedDatabase(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	primary := databases.PrimaryForTest(t, databases.MySQLOrMariaDB(), databases.Options{})
	b := newTestDatabase(t, primary)
	dsn := b.login(t, "clerk")
	b.exec(t, "CREATE TABLE keyless (n INT, KEY (n))")
	b.exec(t, "CREATE TABLE unique_key (n INT NOT NULL UNIQUE)")
	b.exec(t, "CREATE VIEW a_view AS SELECT 1")
	refusal := func(settings string) string { return refusalOf(t, b.registration(t, dsn(primary), settings)) }
	if got := refusal(""); got != "" {
		t.Errorf("a standalone server with a binary log is refused: %s", got)
	}
	replica := databases.ReplicaForTest(t, primary, databases.Options{})
	if got := refusal(""); !strings.Contains(got, `"async-standby"`) || !strings.Contains(got, `"keyless-table:keyless"`) {
		t.Errorf("with an asynchronous replica, the refusal is %q", got)
	}
	if got := refusal(`, "accept": ["async-standby", "keyless-table:keyless"]`); got != "" {
		t.Errorf("accepted findings are refused: %s", got)
	}
	p := b.openAt(t, dsn(primary), `, "raw_sql": true, "accept": ["async-standby", "keyless-table"]`)
	awaitFindings(t, p, "async-standby keyless-table:keyless")
	b.exec(t, "DROP TABLE keyless")
	checkWriteTest(t, b, p, replica)
	checkSemiSync(t, b, p, replica)
	checkSwitchover(t, b, p, replica, dsn)
}

// checkWriteTest examines a replica as root, whom read_only does not stop.
func checkWriteTest(t *testing.T, b *testDatabase, p *participant, replica *databases.Server) {
	ctx := callContext(t)
	position := func() string {
		query := "SELECT @@gtid_binlog_state"
		if b.isMySQL() {
			query = "SELECT @@gtid_executed"
		}
		found, err := replica.Query(ctx, "", query)
		must(t, err)
		return found
	}
	examine := func() (seen sqldriver.Server, restricted bool) {
		hosts{p}.SurveyDSN(ctx, replica.DSN(b.database), func(found []sqldriver.Server) {
			if seen = found[0]; seen.Unusable == nil {
				var err error
				restricted, err = seen.Marks.(marks).Restricted(ctx)
				must(t, errors.Join(err, seen.Marks.(marks).TestWrite(ctx)))
			}
		})
		return seen, restricted
	}
	must(t, replica.CatchUp(ctx, b.server))
	before := position()
	if seen, _ := examine(); !errors.Is(seen.Unusable, errReadOnly) {
		t.Errorf("a read-only replica: %v", seen.Unusable)
	}
	set := "SET GLOBAL " + mariadbServer.readOnlyVariable
	if b.isMySQL() {
		set = "SET GLOBAL " + mysqlServer.readOnlyVariable
	}
	must(t, replica.Exec(ctx, "", "SET GLOBAL read_only = OFF"))
	if seen, restricted := examine(); seen.Unusable != nil || restricted || !seen.OneWay {
		t.Errorf("a writable replica: %v, restricted %t, one-way %t", seen.Unusable, restricted, seen.OneWay)
	}
	must(t, replica.Exec(ctx, "", set+" = ON"))
	if _, restricted := examine(); !restricted {
		t.Error("read-only transactions by default are not seen as a restriction")
	}
	must(t, replica.Exec(ctx, "", set+" = OFF; SET GLOBAL read_only = ON"))
	if after := position(); after != before {
		t.Errorf("the test writes moved the replica's binary log from %s to %s", before, after)
	}
}

func checkSemiSync(t *testing.T, b *testDatabase, p *participant, replica *databases.Server) {
	set := "SET GLOBAL " + mariadbServer.semiSyncPrefix
	enable := "SET GLOBAL rpl_semi_sync_slave_enabled = ON"
	if b.isMySQL() {
		set = "SET GLOBAL " + mysqlServer.semiSyncPrefix
		b.exec(t, "INSTALL PLUGIN rpl_semi_sync_source SONAME 'semisync_source.so'")
		enable = "SET GLOBAL super_read_only = OFF; INSTALL PLUGIN rpl_semi_sync_replica SONAME 'semisync_replica.so'; SET GLOBAL rpl_semi_sync_replica_enabled = ON"
	}
	must(t, replica.StopReceiving(t.Context()))
	must(t, replica.Exec(t.Context(), "", enable))
	b.exec(t, set+"wait_point = AFTER_COMMIT")
	b.exec(t, set+"enabled = ON")
	found, err := p.CheckFitness(callContext(t))
	if got := fmt.Sprint(found); err != nil || !strings.Contains(got, "within 10000 ms") || !strings.Contains(got, "AFTER_COMMIT") {
		t.Errorf("the findings for a timeout and AFTER_COMMIT are %s, %v", got, err)
	}
	b.exec(t, set+"wait_point = AFTER_SYNC")
	b.exec(t, set+"timeout = "+longestFallback)
	if err := fitnessError(t, p); !errors.Is(err, errNoReplica) {
		t.Errorf("the check without a replica returned %v", err)
	}
	must(t, replica.Follow(t.Context(), b.server))
	awaitFindings(t, p, "")
	branch := branchOf(add("acknowledged"))
	mustPrepare(t, p, branch)
	mustCommit(t, p, branch)
	wantCount(t, openSnapshot(t, p, countRows), 1)
	checkVotesWaitForReplica(t, b, p, replica)
	b.exec(t, set+"enabled = OFF")
}

// checkSwitchover promotes a replica that lags, while the old primary keeps its connections.
func checkSwitchover(t *testing.T, b *testDatabase, p *participant, replica *databases.Server, dsn func(*databases.Server) string) {
	kept, half, lost := branchOf(add("kept")), branchOf(add("half")), branchOf(add("lost"))
	pending, stranded := branchOf(add("pending")), branchOf(add("stranded"))
	mustPrepare(t, p, kept)
	mustCommit(t, p, kept)
	mustPrepare(t, p, half)
	mustPrepare(t, p, pending)
	must(t, replica.CatchUp(t.Context(), b.server))
	must(t, replica.StopReceiving(t.Context()))
	mustCommit(t, p, half)
	for _, branch := range []*participants.Branch{&lost, &stranded, &pending, &half} {
		branch.Epoch = 2 // the replica never hears of this fence
	}
	mustPrepare(t, p, lost)
	mustCommit(t, p, lost)
	mustPrepare(t, p, stranded)
	old, err := p.branchPool.take(callContext(t))
	must(t, err)
	demoted, replaced := beginRead(t, p, countRows), beginRead(t, p, countRows)

	pointAt(t, p, dsn(replica))
	must(t, replica.Exec(t.Context(), "", "SET GLOBAL read_only = OFF"))
	poll.Until(t, "the writable replica to pause the database", func() bool { return p.FollowDSN(callContext(t)) != nil })
	must(t, replica.Promote(t.Context()))
	if _, err := p.pool.dialer.dialDSN(callContext(t), dsn(replica), false); !errors.Is(err, sqldriver.ErrTwoPrimaries) {
		t.Fatalf("a connection to a second writable server returned %v", err)
	}
	pointAt(t, p, dsn(b.server))
	poll.NoError(t, "the pause to end", p.servers.Paused)

	b.exec(t, "SET GLOBAL read_only = ON")
	wantRetryable(t, demoted.Snapshot(callContext(t)), errReadOnly.Error())
	pointAt(t, p, dsn(replica))
	p.servers.RequestSurvey()
	poll.Until(t, "the switchover", func() bool { return !old.current() })
	must(t, persist(t, "commit on the new primary", func() error { return p.Commit(callContext(t), pending) }))
	wantStatuses(t, p, []participants.Branch{kept, half, lost, pending},
		participants.StatusCommitted, participants.StatusPrepared, participants.StatusAborted, participants.StatusCommitted)
	mustCommit(t, p, half)
	if err := p.killQuery(callContext(t), old); err == nil {
		t.Error("a connection ID of the old primary was killed on the new one")
	}

	// The old primary accepts writes again, and still has sessions of ours.
	b.exec(t, "SET GLOBAL read_only = OFF")
	wantRetryable(t, replaced.Snapshot(callContext(t)), errFailedOver.Error())
	p.branchPool.put(old)
	after := branchOf(add("after"))
	after.Epoch = 2
	mustPrepare(t, p, after)
	mustCommit(t, p, after)
	var damage *participants.Heuristic
	if err := p.Commit(callContext(t), stranded); !errors.As(err, &damage) || damage.Receipt != txn.HeuristicAbort {
		t.Errorf("the commit of a branch that only the old primary has returned %v", err)
	}
	got, err := replica.Query(t.Context(), b.database, "SELECT GROUP_CONCAT(name ORDER BY name) FROM counter; SELECT epoch FROM decree_fence")
	if want := "acknowledged,after,half,kept,pending\n2"; err != nil || got != want {
		t.Errorf("the new primary has %q, %v; want %q", got, err, want)
	}
	if n := b.count(t, "after") + b.count(t, "stranded") + b.count(t, "pending"); n != 0 {
		t.Errorf("the old primary got %d commits after the switchover", n)
	}

	// A dump from before the switchover lacks the mark, without which the server is refused after a restart.
	const markRows = " FROM decree_branch WHERE gid LIKE 'decree-server-%' AND gid NOT LIKE 'decree-server-of-%'"
	must(t, replica.Exec(t.Context(), b.database, "DELETE"+markRows))
	// Each check waits up to a second for the write. A longer wait would see the write of some new connection.
	for checks, marks := 0, "0"; marks != "1"; checks++ {
		if checks == 30 {
			t.Fatal("finding a lost commit did not bring back the primary's mark")
		}
		wantStatuses(t, p, []participants.Branch{lost}, participants.StatusAborted)
		marks, err = replica.Query(t.Context(), b.database, "SELECT COUNT(*)"+markRows)
		must(t, err)
	}

	pointAt(t, p, dsn(b.server))
	closeIdleSessions(p)
	if _, err := p.pool.dialer.dialDSN(callContext(t), dsn(b.server), false); !errors.Is(err, sqldriver.ErrFormerPrimary) {
		t.Errorf("a new connection to the old primary returned %v", err)
	}
}

func TestCheckCommitsClaimsNoLossWithoutProof(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	b := sharedDatabase(t)
	p := b.open(t, "")
	var branches []participants.Branch
	for i := range 20 {
		branches = append(branches, branchOf(add(fmt.Sprint(i))))
		mustPrepare(t, p, branches[i])
	}
	committed := make(chan error, len(branches))
	for _, branch := range branches {
		go func() { committed <- p.Commit(callContext(t), branch) }()
	}
	for done := false; !done; {
		done = len(committed) == len(branches)
		got, err := p.CheckCommits(callContext(t), branches)
		if err != nil || slices.Contains(got, participants.StatusAborted) || done && slices.Contains(got, participants.StatusPrepared) {
			t.Errorf("while the branches commit: %v, %v", got, err)
		}
	}

	// Nothing is deleted by a horizon that this server has not stored.
	horizon := txn.Time(time.Now().Add(time.Second).UnixNano())
	if key, err := p.forget(callContext(t), cluster, "decree_", horizon, 1); key != "" || err != nil {
		t.Fatalf("deleted the row %q, %v", key, err)
	}
	missing := []participants.Branch{branchOf(add("missing"))}
	wantStatuses(t, p, missing, participants.StatusAborted)
	b.exec(t, p.sql.Restored, fmt.Sprint(int64(missing[0].TxID.Time())+1))
	wantStatuses(t, p, missing, participants.StatusUnknown)
	b.exec(t, "DELETE FROM decree_branch")
	b.exec(t, "UPDATE decree_fence SET horizon = ?", int64(horizon))
	wantStatuses(t, p, branches[:1], participants.StatusUnknown)
}

func TestMovedConnectionIsReplaced(t *testing.T) {
	t.Parallel()
	b := sharedDatabase(t)
	r := b.registered(t, b.server.DSN(b.database), "")
	c, err := parseConfig(r.Config)
	must(t, err)
	p, err := Driver{}.newParticipant(r, c, logger()) // without background work, which would share the pool
	must(t, err)
	defer p.Close() // cannot fail
	must(t, p.withSession(callContext(t), func(s *session) error { s.serverID = "another server"; return nil }))
	if _, err := p.Recover(callContext(t), cluster); !errors.Is(err, errMoved) {
		t.Errorf("Recover on a moved connection returned %v", err)
	}
	must(t, fitnessError(t, p))
}

func TestAnotherLoginEndsBranches(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	b := sharedDatabase(t)
	blue, green := b.login(t, "blue")(b.server), b.login(t, "green")(b.server)
	p, next := b.openAt(t, blue, ""), b.openAt(t, green, "")
	own, inherited := branchOf(add("own")), branchOf(add("inherited"))
	mustPrepare(t, p, own)
	mustPrepare(t, p, inherited)
	pointAt(t, p, green)
	closeIdleSessions(p)
	mustCommit(t, p, own)
	if !b.isMySQL() { // the branch is attached to a session of the previous leader
		if err := next.Commit(callContext(t), inherited); err == nil || !strings.Contains(err.Error(), "GRANT CONNECTION ADMIN ON *.* TO 'green_") {
			t.Errorf("the commit of a branch that another login holds returned %v", err)
		}
		must(t, p.Close())
	}
	must(t, persist(t, "commit", func() error { return next.Commit(callContext(t), inherited) }))
	if n := b.count(t, "own") + b.count(t, "inherited"); n != 2 {
		t.Errorf("%d branches committed, want 2", n)
	}
}

// A replica that started in the same second as its primary can give the connection ID in a replicated
// marker row to the session that reads InnoDB's transactions. That session must not wait for itself.
func TestTransactionListOmitsItsReader(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	b := newTestDatabase(t, databases.ForTest(t, databases.MySQLOrMariaDB(), databases.Options{}))
	p := b.open(t, "")
	reader, err := p.pool.take(callContext(t))
	must(t, err)
	defer p.pool.put(reader)
	other, err := p.branchPool.take(callContext(t))
	must(t, err)
	defer p.branchPool.put(other)
	_, err = other.exec(callContext(t), "START TRANSACTION; DELETE FROM counter")
	must(t, err)

	attached, err := readFresh(callContext(t), reader)
	must(t, err)
	if attached[reader.owner.Connection] || !attached[other.owner.Connection] {
		t.Errorf("the list is %v, want connection %d and not the reader's, %d", attached, other.owner.Connection, reader.owner.Connection)
	}
}

func TestADumpThatIsStillLoadingIsRecognized(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	b := sharedDatabase(t)
	p := b.open(t, "")
	loaded := func() error {
		return p.withSession(callContext(t), func(s *session) error { return marks{s, p.sql}.CheckLoaded(callContext(t)) })
	}
	b.exec(t, "CREATE TABLE `last?` (n INT PRIMARY KEY)")
	must(t, loaded()) // A script asks only once.
	dump, err := p.branchPool.dialer.dial(callContext(t))
	must(t, err)
	defer dump.close()
	_, err = dump.exec(callContext(t), "LOCK TABLES `last?` WRITE")
	must(t, err)
	if err := loaded(); !errors.Is(err, sqldriver.ErrLoading) {
		t.Errorf("while the newest table is locked: %v", err)
	}
}
