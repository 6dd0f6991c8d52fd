package banktest

import (
	"cmp"
	"errors"
	"flag"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/decree-tx/decree/cmd/internal/harness/bank"
	"github.com/decree-tx/decree/cmd/internal/sqlaccounts"
	"github.com/decree-tx/decree/participants/participanttest/databases"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/participants/participanttest/testseed"
	"github.com/decree-tx/decree/participants/participanttest/tier"
	"github.com/decree-tx/decree/transport/client"
)

var (
	dbaSeed       = flag.Uint64("dba.seed", testseed.Get(), "the seed from which DBA operations are drawn")
	dbaOperations = flag.Int("dba.operations", tier.Size(0, 0, 12, 40), "how many DBA operations to run on each database; 0 is the short run")
	dbaOnly       = flag.String("dba.only", "", "draw only these DBA operations, separated by commas")
	dbaResume     = flag.Duration("dba.resume", tier.Size(0, 0, 15*time.Second), "how soon commits must resume after an operation that loses nothing; 0 only requires that they do")
)

// operation is something that a DBA does. It starts and ends with one running server and no load.
type operation struct {
	name         string
	run          func(*dba)
	mayLose      bool
	harmless     bool // it resembles a danger, but must not stop a transfer even if no finding is accepted
	postgresOnly bool
	mysqlOnly    bool // MySQL and MariaDB
}

var operations = []operation{
	{name: "fail-over", run: (*dba).failOver, mayLose: true},
	{name: "fail-over-synchronously", run: (*dba).failOverSynchronously, postgresOnly: true},
	{name: "interrupt-check", run: (*dba).failOverAndInterruptCheck, mayLose: true, postgresOnly: true},
	{name: "switch-over", run: (*dba).switchOver, mayLose: true},
	{name: "split-brain", run: (*dba).moveFromWritablePrimary, mayLose: true},
	{name: "strand-primary", run: (*dba).strandPrimary, postgresOnly: true},
	{name: "drill", run: (*dba).promoteForDrill, postgresOnly: true},
	{name: "point-at-replica", run: (*dba).pointAtReplica},
	{name: "restore-snapshot", run: (*dba).restoreSnapshot, mayLose: true},
	{name: "restore-dump", run: (*dba).restoreDumpOnNewServer, mayLose: true},
	{name: "reload-dump", run: (*dba).reloadDump, mayLose: true},
	{name: "reload-dump-under-load", run: (*dba).reloadDumpDuringCommits, mysqlOnly: true},
	{name: "pause", run: (*dba).maintainWhilePaused},
	{name: "clone", run: (*dba).registerClone},
	{name: "second-name", run: (*dba).registerSecondName},
	{name: "misdirect-name", run: (*dba).misdirectSecondName},
	{name: "restart", run: (*dba).restart},
	{name: "rotate-password", run: (*dba).rotatePassword},
	{name: "add-column", run: (*dba).addAndDropColumn, harmless: true},
	{name: "retype-column", run: (*dba).retypeColumn, harmless: true},
	{name: "add-index", run: (*dba).addIndex, harmless: true},
	{name: "replace-trigger", run: (*dba).replaceTrigger, harmless: true},
	{name: "rebuild-table", run: (*dba).rebuildTable, harmless: true},
	{name: "swap-table", run: (*dba).swapTable, harmless: true},
	{name: "stream-log", run: (*dba).streamLog, harmless: true},
	{name: "add-subscriber", run: (*dba).runWithSubscriber, harmless: true, postgresOnly: true},
	{name: "add-read-replica", run: (*dba).addReadReplica, harmless: true},
	{name: "reset-test-schema", run: (*dba).resetTestSchema, harmless: true},
	{name: "restart-all", run: (*dba).restartAll, harmless: true},
	{name: "move", run: (*dba).moveByDump},
	{name: "move-too-early", run: (*dba).moveByStaleDump, mayLose: true},
	{name: "edit-dsn-early", run: (*dba).editDSNEarly},
	{name: "logical-cut-over", run: (*dba).cutOverLogically, postgresOnly: true},
	{name: "pg-upgrade", run: (*dba).upgrade, postgresOnly: true},
	{name: "switch-pair", run: (*dba).switchOverInPair, mysqlOnly: true},
	{name: "return-as-reader", run: (*dba).returnAsReader, mysqlOnly: true},
	{name: "copy-schema", run: (*dba).registerSchemaCopy},
	{name: "restore-marker-schema", run: (*dba).restoreWithMarkerSchema, mysqlOnly: true},
}

// shortRun names the operations that fit into CI. The later tiers draw from all of them.
func shortRun(engine databases.Engine) []string {
	if engine == databases.Postgres {
		return []string{"fail-over-synchronously", "interrupt-check", "pg-upgrade", "pause", "stream-log"}
	}
	return []string{"reload-dump", "restore-dump", "second-name", "switch-pair", "reload-dump-under-load"}
}

// A seed repeats the operations and their variants, but not their timing against the transfers.
func TestRandomDBAOperationsReportExactlyTheLostCommits(t *testing.T) {
	tier.From(t, tier.CI)
	t.Parallel()
	for _, engine := range []databases.Engine{databases.Postgres, databases.MySQLOrMariaDB()} {
		t.Run(engine.String(), func(t *testing.T) {
			t.Parallel()
			t.Logf("-dba.seed=%d -dba.operations=%d", *dbaSeed, *dbaOperations)
			d := startDBA(t, engine)
			count, only := *dbaOperations, strings.FieldsFunc(*dbaOnly, func(r rune) bool { return r == ',' })
			if count == 0 && len(only) == 0 {
				only = shortRun(engine)
			}
			for n := range cmp.Or(count, len(only)) {
				op := d.draw(only)
				t.Logf("operation %d: %s", n+1, op.name)
				run := func() { op.run(d) }
				if op.harmless {
					run = func() { d.withoutAccepting(op.run) }
				}
				if lost := d.perform(run); lost > 0 && !op.mayLose {
					t.Fatalf("%d commits are not on the primary, but this operation loses none", lost)
				}
				d.closeOthers()
				d.stopUsingAlias()
			}
			d.finish()
		})
	}
}

// dba performs operations on the servers of ledger-a.
type dba struct {
	*movingBank
	random *rand.Rand
	deck   []operation

	// Servers come and go at these fixed socket directories, as they would on three hosts.
	hosts     [3]string
	servers   [3]*databases.Server // nil where a host is free
	multiHost bool                 // the PostgreSQL DSN lists all hosts
	alias     string               // if set, the DSN names this symbolic link to a host, which acts like a DNS name

	snapshots []backup[*databases.Snapshot]
	dumps     []backup[string]
	era       int // counts failovers, restores and disputes
	clones    int
}

func startDBA(t *testing.T, engine databases.Engine) *dba {
	databases.Require(t, engine)
	// The servers' user cannot enter t.TempDir, whose path is also too long for a socket.
	dir, err := os.MkdirTemp("", "decree-dba-")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { os.RemoveAll(dir) })
	d := &dba{movingBank: newMovingBank(startTestBank(t, 200), engine, *dbaSeed), random: rand.New(rand.NewPCG(*dbaSeed, uint64(engine)))}
	d.must(os.Chmod(dir, 0o711))
	for i := range d.hosts {
		d.hosts[i] = filepath.Join(dir, strconv.Itoa(i))
	}
	d.multiHost = engine == databases.Postgres
	first := d.add(databases.PrimaryForTest(t, engine, d.freeHost()))
	d.openOn(first, d.dsn(first))
	return d
}

// draw deals from a shuffled deck, so that a long run has every operation equally often.
func (d *dba) draw(only []string) operation {
	if len(d.deck) == 0 {
		d.deck = slices.DeleteFunc(slices.Clone(operations), func(op operation) bool {
			return op.postgresOnly && d.engine != databases.Postgres || op.mysqlOnly && d.engine == databases.Postgres ||
				len(only) > 0 && !slices.Contains(only, op.name)
		})
		if len(d.deck) == 0 {
			d.t.Fatalf("-dba.only=%s names no operation for %s", *dbaOnly, d.engine)
		}
		d.random.Shuffle(len(d.deck), func(i, j int) { d.deck[i], d.deck[j] = d.deck[j], d.deck[i] })
	}
	op := d.deck[0]
	d.deck = d.deck[1:]
	return op
}

// maybe chooses a variant half of the time, and logs it.
func (d *dba) maybe(variant string) bool {
	d.t.Helper()
	chosen := d.random.IntN(2) == 0
	if chosen {
		d.t.Log("  " + variant)
	}
	return chosen
}

// oneOf runs one of several variants, and logs its name.
func (d *dba) oneOf(variants map[string]func()) {
	d.t.Helper()
	name := slices.Sorted(maps.Keys(variants))[d.random.IntN(len(variants))]
	d.t.Log("  " + name)
	variants[name]()
}

func (d *dba) maybeChangeLeader() {
	if d.maybe("change decree's leader") {
		d.changeLeader(d.maybe("by killing it"))
	}
}

// maybeWhilePrepared calls step, in half of the cases while branches are prepared at the primary and undecided. They
// are decided before or after decree notices the step. It must be called under load.
func (d *dba) maybeWhilePrepared(step func()) {
	if !d.maybe("while branches are prepared") {
		step()
		return
	}
	other, store := d.Stores[1].(interface {
		Pause() error
		Resume() error
	}), d.store(ledgerA, d.primary)
	d.must(other.Pause())
	poll.Until(d.t, "branches to wait for the other store's vote", func() bool {
		held, err := store.Prepared(d.t.Context(), d.ClusterID())
		d.must(err)
		return len(held) > 1
	})
	step()
	time.Sleep(time.Duration(d.random.Int64N(int64(4 * time.Second)))) // decree surveys the servers every 3 seconds.
	d.must(other.Resume())
}

func (d *dba) freeHost() databases.Options {
	for _, i := range d.random.Perm(len(d.hosts)) {
		if d.servers[i] == nil {
			return databases.Options{Dir: d.hosts[i]}
		}
	}
	panic("all hosts are in use")
}

func (d *dba) add(s *databases.Server) *databases.Server {
	d.servers[slices.Index(d.hosts[:], s.Dir())] = s
	return s
}

func (d *dba) close(s *databases.Server) {
	d.must(s.Close())
	d.servers[slices.Index(d.servers[:], s)] = nil
}

func (d *dba) closeOthers() {
	for _, s := range d.servers {
		if s != nil && s != d.primary {
			d.close(s)
		}
	}
}

func (d *dba) dsn(s *databases.Server) string {
	if d.multiHost {
		return strings.Replace(s.DSN(sqlaccounts.Database), s.Dir(), strings.Join(d.hosts[:], ","), 1)
	}
	return strings.Replace(s.DSN(sqlaccounts.Database), s.Dir(), cmp.Or(d.alias, s.Dir()), 1)
}

// pointAt makes the DSN of both names lead to s without telling decree.
func (d *dba) pointAt(s *databases.Server) {
	if d.alias != "" {
		d.must(os.Symlink(s.Dir(), d.alias+".new"))
		d.must(os.Rename(d.alias+".new", d.alias))
	}
	d.writeDSN(ledgerA, d.dsn(s))
	d.writeDSN(secondName, d.dsn(s))
}

func (d *dba) pointOnlyAt(s *databases.Server) {
	d.multiHost = false
	d.pointAt(s)
}

// listAllHosts makes the PostgreSQL DSN list all hosts.
func (d *dba) listAllHosts() {
	if !d.multiHost {
		d.multiHost = true
		d.pointAt(d.primary)
		d.awaitDSNRead()
	}
}

// useOneHost makes the DSN lead only to the primary.
func (d *dba) useOneHost() {
	d.pointOnlyAt(d.primary)
	d.awaitDSNRead()
}

// useHostOrAlias is useOneHost, and chooses whether this operation edits the DSN or re-points its address.
func (d *dba) useHostOrAlias() {
	if d.maybe("re-point the address instead of editing the DSN") {
		d.alias = filepath.Join(filepath.Dir(d.hosts[0]), "alias")
	}
	d.useOneHost()
}

func (d *dba) stopUsingAlias() {
	if d.alias != "" {
		d.alias = ""
		d.useOneHost()
	}
}

// awaitDSNRead makes the leader connect with the current DSN. It only sets the scene for an operation,
// whose own changes decree has to notice without help.
func (d *dba) awaitDSNRead() {
	for _, name := range d.names {
		d.awaitUsable(name.Stores[0].Name(), false)
	}
}

// moveTo makes s the primary for the audit, and points the DSN at it without telling decree.
func (d *dba) moveTo(s *databases.Server) {
	d.primary = s
	d.era++
	d.pointAt(s)
}

// The errors with which decree asks for an operator.
const (
	notPrimary  = "not the current primary"
	twoWritable = "two servers are writable"
)

// check returns the error of `decree participant check`.
func (d *dba) check(name string) error {
	found, err := d.Cluster.Admin.CheckParticipant(d.t.Context(), name)
	if err == nil && !found.GetReachable() {
		err = errors.New(found.GetError())
	}
	return err
}

func (d *dba) awaitRefusal(name string, reasons ...string) {
	d.t.Helper()
	poll.NoError(d.t, fmt.Sprintf("decree to refuse the server with one of %q", reasons), func() error {
		err := d.check(name)
		switch {
		case err == nil:
			return errors.New("the check passes")
		case slices.ContainsFunc(reasons, func(reason string) bool { return strings.Contains(err.Error(), reason) }):
			return nil
		}
		return err
	})
}

// awaitWarning waits until decree warns that it does not use the server that the DSN leads to. A leader that
// has no way to reach the primary reports an error instead, which must have one of the given reasons.
func (d *dba) awaitWarning(name string, orReasons ...string) {
	d.t.Helper()
	poll.NoError(d.t, fmt.Sprintf("a warning about the DSN, or an error with one of %q", orReasons), func() error {
		found, err := d.Cluster.Admin.CheckParticipant(d.t.Context(), name)
		warns := slices.ContainsFunc(found.GetWarnings(), func(w string) bool { return strings.HasPrefix(w, "the DSN ") })
		refuses := slices.ContainsFunc(orReasons, func(reason string) bool { return strings.Contains(found.GetError(), reason) })
		if err != nil || warns && found.GetReachable() || refuses {
			return err
		}
		return fmt.Errorf("the check returns %v", found)
	})
}

// overdraw submits a transfer that cannot commit, and returns why it aborted. It keeps the database in use
// without changing it.
func (d *dba) overdraw() string {
	e, err := d.Submit(d.t.Context(), bank.Order{Expect: bank.MustAbort, Moves: []bank.Move{
		{Account: d.Account(ledgerA, 0), Amount: -2 * d.Total()}, {Account: d.Account(vault, 0), Amount: 2 * d.Total()},
	}})
	d.must(err)
	return fmt.Sprint(cmp.Or(e.Err, e.Result.Err()))
}

// awaitPause waits until decree has noticed, without a check, that two servers are writable.
func (d *dba) awaitPause() {
	d.t.Helper()
	start := time.Now()
	poll.NoError(d.t, "decree to pause the database", func() error {
		if reason := d.overdraw(); !strings.Contains(reason, twoWritable) {
			return errors.New(reason)
		}
		return nil
	})
	d.requirePrompt("decree paused", time.Since(start))
}

var printedCommand = regexp.MustCompile(`decree participant accept-server (\S+) --server (\S+) --reason`)

// choose ends a pause in favor of s, with the command that decree prints.
func (d *dba) choose(s, former *databases.Server) {
	d.t.Helper()
	pause := fmt.Sprint(d.check(ledgerA))
	command := printedCommand.FindStringSubmatch(pause)
	if command == nil || !strings.Contains(command[2], d.hostOf(s)) || !strings.Contains(pause, d.hostOf(former)) {
		d.t.Fatalf("the error must name %s, and have a command that chooses %s: %s", d.hostOf(former), d.hostOf(s), pause)
	}
	_, err := d.Cluster.Admin.ChooseServer(client.Because(d.t.Context(), "the DBA chose this server"), command[1], command[2])
	d.must(err)
}

// hostOf returns the part of a server's name that distinguishes it from the others on this machine.
func (d *dba) hostOf(s *databases.Server) string {
	if d.engine == databases.Postgres {
		return s.Dir()
	}
	return ":" + d.exec(s, "SELECT @@port")
}

func (d *dba) accept(name string) {
	d.t.Log("  accept the server")
	d.must(d.Cluster.Admin.AcceptServer(client.Because(d.t.Context(), "the DBA chose this server"), name))
}

// awaitRestored waits until decree uses a restored database. It accepts the server only if decree
// asks for that, and only if the backup is from before the previous failover, restore or dispute.
func (d *dba) awaitRestored(backupEra int) {
	d.t.Helper()
	d.awaitUsable(ledgerA, backupEra < d.era-1)
	// A copy of MariaDB's files at the same address looks like a restore in place.
	_, err := d.Cluster.Admin.ResumeParticipant(d.t.Context(), ledgerA, false)
	d.must(err)
}

// resumeAfterRestore waits until decree has paused a database that was restored in place, and resumes it.
func (d *dba) resumeAfterRestore(name string) {
	d.t.Helper()
	poll.Until(d.t, "the restore to pause "+name, func() bool {
		p, err := d.Cluster.Admin.Participant(d.t.Context(), name)
		return err == nil && p.GetTablesReplaced() && p.GetPausedSince() != nil
	})
	d.maybeChangeLeader()
	_, err := d.Cluster.Admin.ResumeParticipant(d.t.Context(), name, false)
	d.must(err)
}

// verify makes the leader inspect the marker tables, so that the commits so far are no hazards of a later restore.
func (d *dba) verify(name string) {
	_, err := d.Cluster.Admin.VerifyParticipant(d.t.Context(), name)
	d.must(err)
}

func (d *dba) awaitUsable(name string, mayAccept bool) {
	d.t.Helper()
	poll.NoError(d.t, "decree to use the database of "+name, func() error {
		err := d.check(name)
		if mayAccept && err != nil && strings.Contains(err.Error(), notPrimary) {
			d.accept(name)
			mayAccept = false
		}
		return err
	})
}
