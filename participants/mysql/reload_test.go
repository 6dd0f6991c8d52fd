package mysql

import (
	"errors"
	"slices"
	"strings"
	"testing"

	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/participanttest/poll"
)

func TestLoadEndsWithItsLastTableOrAfterSilence(t *testing.T) {
	const from = 1000
	for name, c := range map[string]struct {
		now     int64
		tables  []userTable
		running bool
		until   int64
		over    bool
	}{
		"no later table":             {now: from, tables: []userTable{{from, false}, {from - 5, false}}, over: true},
		"all replaced":               {now: from + 9, tables: []userTable{{from, true}, {from + 8, true}}, until: from + 8, over: true},
		"the last one is loading":    {now: from + 9, tables: []userTable{{from + 8, true}}, running: true, until: from + 8},
		"one left":                   {now: from + 9, tables: []userTable{{from + 1, true}, {1, true}}, until: from + 1},
		"one left, after silence":    {now: from + 1 + loadSilence, tables: []userTable{{from + 1, true}, {1, true}}, until: from + 1, over: true},
		"a large table is loading":   {now: from + 3600, tables: []userTable{{from + 1, true}, {1, true}}, running: true, until: from + 1},
		"the dump has another order": {now: from + 9, tables: []userTable{{from + 5, false}, {1, true}}, until: from + 5},
	} {
		r := reload{id: from, from: from, lastSign: from}
		if r.observe(c.now, c.tables, c.running); r.until != c.until || r.over != c.over {
			t.Errorf("%s: the load is %+v, want until %d and over %t", name, r, c.until, c.over)
		}
	}
}

// reloadBench has a table that a dump replaces after the marker tables.
type reloadBench struct {
	*testDatabase
	t            *testing.T
	registration participants.Registration
	p            *participant
}

func newReloadBench(t *testing.T) *reloadBench {
	t.Parallel()
	b := &reloadBench{testDatabase: sharedDatabase(t), t: t}
	b.exec(t, "CREATE TABLE payment (id INT AUTO_INCREMENT PRIMARY KEY)")
	b.registration = b.registered(t, b.login(t, "payer")(b.server), `, "raw_sql": true`)
	b.p = openAs(t, b.registration)
	return b
}

// pay commits a branch, and returns in a later second by the server's clock.
func (b *reloadBench) pay() participants.Branch {
	branch := branchOf(raw("INSERT INTO payment VALUES ()"))
	mustPrepare(b.t, b.p, branch)
	mustCommit(b.t, b.p, branch)
	b.nextSecond()
	return branch
}

func (b *reloadBench) nextSecond() { b.awaitNextSecond(b.t) }

func (b *testDatabase) awaitNextSecond(t *testing.T) {
	now := b.number(t, "SELECT UNIX_TIMESTAMP()")
	poll.Until(t, "the next second", func() bool { return b.lookup("SELECT UNIX_TIMESTAMP()") > now })
}

// dump returns functions that load a dump up to the table payment, and from there on.
func (b *reloadBench) dump() (loadStart, loadRest func()) {
	dump, err := b.server.Dump(b.t.Context(), b.database, "--compact", "--add-drop-table")
	must(b.t, err)
	at := strings.Index(dump, "DROP TABLE IF EXISTS `payment`")
	load := func(text string) func() {
		return func() { must(b.t, b.server.Exec(b.t.Context(), b.database, text)) }
	}
	return load(dump[:at]), load(dump[at:])
}

func (b *reloadBench) changeLeader() {
	must(b.t, b.p.Close())
	b.p = openAs(b.t, b.registration)
}

func (b *reloadBench) want(status participants.Status, branches ...participants.Branch) {
	b.t.Helper()
	for _, branch := range branches {
		wantStatuses(b.t, b.p, []participants.Branch{branch}, status)
	}
}

// wantLoading checks the database while a session writes as a dump does.
func (b *reloadBench) wantLoading() {
	conn, err := b.db.Conn(b.t.Context())
	must(b.t, err)
	defer conn.Close()
	run := func(statements ...string) {
		for _, statement := range statements {
			_, err := conn.ExecContext(b.t.Context(), statement)
			must(b.t, err)
		}
	}
	run("SET foreign_key_checks = 0", "BEGIN", "INSERT INTO taken VALUES ('loading')")
	defer run("ROLLBACK", "SET foreign_key_checks = 1")
	poll.Until(b.t, "the check to report the load", func() bool { return errors.Is(fitnessError(b.t, b.p), participants.ErrLoading) })
}

func TestCommitDuringTheLoadOfADumpIsPossiblyLost(t *testing.T) {
	for name, checkedBefore := range map[string]bool{"one leader": true, "a new leader at each step": false} {
		t.Run(name, func(t *testing.T) {
			b := newReloadBench(t)
			step := func() {
				if !checkedBefore {
					b.changeLeader()
				}
			}
			dumped := b.pay()
			b.want(participants.StatusCommitted, dumped)
			loadStart, loadRest := b.dump()
			loadStart() // It loses no commit, so only the tables show it.
			step()
			b.nextSecond()
			erased := b.pay()
			b.want(participants.StatusCommitted, dumped, erased)
			b.wantLoading()
			loadRest()
			step()
			b.want(participants.StatusPossiblyLost, erased)
			later := b.pay()
			b.exec(t, "ALTER TABLE payment ADD note TEXT, FORCE")
			step()
			b.want(participants.StatusCommitted, dumped, later)
			b.want(participants.StatusPossiblyLost, erased)
			if rows := b.number(t, "SELECT COUNT(*) FROM payment"); rows != 2 {
				t.Errorf("%d payments are left, want the first and the last", rows)
			}
		})
	}
}

func TestCommitsStayIntactWhenTablesAreRebuiltOrAdded(t *testing.T) {
	b := newReloadBench(t)
	first := b.pay()
	b.exec(t, "CREATE TABLE refund (id INT PRIMARY KEY)") // as soon after the registration as a migration can be
	b.want(participants.StatusCommitted, first)
	must(t, b.server.Exec(t.Context(), b.database, "OPTIMIZE TABLE decree_branch, decree_fence, decree_resource"))
	between := b.pay()
	must(t, b.server.Exec(t.Context(), b.database, "OPTIMIZE TABLE payment, refund"))
	b.want(participants.StatusCommitted, first, between)
	b.changeLeader()
	b.want(participants.StatusCommitted, first, between)
}

// After a restore, the leader asks about branches that may never have been prepared.
func TestUndecidedBranchRightAfterTheRegistrationShowsNoLoad(t *testing.T) {
	b := newReloadBench(t)
	first, undecided := b.pay(), branchOf(raw("INSERT INTO payment VALUES ()"))
	undecided.Undecided = true
	b.exec(t, "CREATE TABLE refund (id INT PRIMARY KEY)")
	b.want(participants.StatusAborted, undecided)
	b.want(participants.StatusCommitted, first)
}

func TestCommitRightAfterACheckOfAFinishedLoadIsIntact(t *testing.T) {
	b := newReloadBench(t)
	dumped := b.pay()
	loadStart, loadRest := b.dump()
	loadStart()
	loadRest()
	b.changeLeader()
	must(t, fitnessError(t, b.p))
	b.want(participants.StatusCommitted, b.pay(), dumped)
}

func TestLoadThatAnOlderReleaseMissedDoesNotIncludeLaterMigrations(t *testing.T) {
	b := newReloadBench(t)
	b.pay()
	loadStart, loadRest := b.dump()
	loadStart()
	loadRest()
	b.nextSecond()
	old := b.pay()
	b.exec(t, "ALTER TABLE payment FORCE")
	b.changeLeader()
	// The first check comes an hour later, by the clock of its session.
	must(t, b.p.withSession(callContext(t), func(s *session) error {
		defer s.close()
		if _, err := s.exec(callContext(t), "SET timestamp = UNIX_TIMESTAMP() + 3600"); err != nil {
			return err
		}
		_, err := b.p.followReload(callContext(t), s, false)
		return err
	}))
	b.want(participants.StatusCommitted, old)
}

func TestSessionThatLoadsADumpIsRecognized(t *testing.T) {
	b := newReloadBench(t)
	loading := func() (n int64) {
		must(t, b.p.withSession(callContext(t), func(s *session) (err error) {
			// The server refreshes its list of transactions only if that has not been read for 100 ms.
			n, err = s.number(callContext(t), "DO SLEEP(0.15);\n"+loadingSessions)
			return err
		}))
		return n
	}
	tx, err := b.db.BeginTx(t.Context(), nil)
	must(t, err)
	defer tx.Rollback()
	_, err = tx.Exec("INSERT INTO payment VALUES ()")
	must(t, err)
	if loading() != 0 {
		t.Error("an application's transaction counts as a load")
	}
	_, err = tx.Exec("SET foreign_key_checks = 0")
	must(t, err)
	_, err = tx.Exec("INSERT INTO payment VALUES ()")
	must(t, err)
	poll.Until(t, "the session to count as a load", func() bool { return loading() == 1 })
}

func TestLoadRightAfterTheRegistrationIsFoundByItsLoss(t *testing.T) {
	b := newReloadBench(t)
	loadStart, loadRest := b.dump() // No row is older than the tables.
	lost := b.pay()
	loadStart()
	var found reload
	must(t, b.p.withSession(callContext(t), func(s *session) error {
		defer s.close()
		var created, written int64
		times, err := s.row(callContext(t), b.p.sql.ResourceTimes)
		must(t, errors.Join(err, times.scan(&created, &written)))
		if _, err := s.exec(callContext(t), "SET timestamp = ?", created+1); err != nil {
			return err
		}
		if early, err := b.p.findReload(callContext(t), s, created, false, false); err != nil || early != (reload{}) {
			t.Errorf("without a sign of a load, the result is %+v, %v", early, err)
		}
		found, err = b.p.findReload(callContext(t), s, created, false, true)
		return err
	}))
	b.nextSecond()
	erased := b.pay()
	loadRest()
	b.want(participants.StatusPossiblyLost, erased)
	if b.want(participants.StatusAborted, lost); found.id == 0 || found.over {
		t.Errorf("after a loss, the result is %+v", found)
	}
}

func TestCommitFromTheFirstSecondOfALoadIsDamageUnlessTheDumpMayHaveIt(t *testing.T) {
	var rs reloads
	short, long, next := reload{id: 7, from: 7, until: 8}, reload{id: 7, from: 7, until: 9}, reload{id: 20, from: 20, until: 20}
	got := []participants.Status{
		rs.statusOfFirstSecond(short, false), rs.statusOfFirstSecond(long, false),
		rs.statusOfFirstSecond(short, true), rs.statusOfFirstSecond(short, false), rs.statusOfFirstSecond(next, false),
	}
	const unknown, damage = participants.StatusUnknown, participants.StatusPossiblyLost
	if want := []participants.Status{unknown, damage, damage, damage, unknown}; !slices.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}

func TestLoadIsNotOverWhileItsLastTableIsBeingReplaced(t *testing.T) {
	b := newReloadBench(t)
	b.pay()
	loadStart, _ := b.dump()
	loadStart()
	b.nextSecond()
	erased := b.pay()
	b.exec(t, "DROP TABLE payment, taken") // No later table is left.
	lock, err := b.db.Conn(t.Context())
	must(t, err)
	defer lock.Close()
	_, err = lock.ExecContext(t.Context(), "LOCK TABLES counter WRITE")
	must(t, err)
	created := make(chan error, 1)
	go func() {
		created <- b.server.Exec(t.Context(), b.database, "CREATE TABLE payment SELECT * FROM counter")
	}()
	poll.Until(t, "the creation to wait", func() bool {
		return b.lookup("SELECT COUNT(*) FROM "+sessionList+" WHERE db = DATABASE() AND info LIKE 'CREATE TABLE%'") == 1
	})
	b.want(participants.StatusCommitted, erased)
	_, err = lock.ExecContext(t.Context(), "UNLOCK TABLES")
	must(t, errors.Join(err, <-created))
	b.want(participants.StatusPossiblyLost, erased)
}
