package banktest

import (
	"cmp"
	"context"
	"database/sql"
	"errors"
	"fmt"
	"maps"
	"os"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/decree-tx/decree/cmd/internal/harness/bank"
	"github.com/decree-tx/decree/cmd/internal/sqlaccounts"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/participanttest/databases"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/client"
)

// movingBank is a bank whose store ledger-a moves between database servers and may lose commits on
// the way. Its other accounts are in a kv store. The test alone decides which server is the
// primary, and the audit reads that server whatever decree believes.
type movingBank struct {
	*testBank
	engine   databases.Engine
	seed     uint64
	primary  *databases.Server
	accepted []string    // the findings that new registrations accept
	names    []*testBank // one bank for each name of ledger-a; they share the accounts and the ledger

	lost       map[string]bool // the commits that the primary lacked at the last audit, by txid
	wasMissing map[string]bool // the commits that the primary has lacked at any time

	waitingSince time.Time     // if set, the next wait for commits counts from then
	wait         time.Duration // the longest wait for commits during the current operation
	longestWait  time.Duration // the same for all operations that lost nothing
}

func newMovingBank(b *testBank, engine databases.Engine, seed uint64) *movingBank {
	return &movingBank{testBank: b, engine: engine, seed: seed, accepted: []string{"async-standby"}, names: []*testBank{b}, wasMissing: map[string]bool{}}
}

// openOn creates the accounts on the first primary.
func (b *movingBank) openOn(primary *databases.Server, dsn string) {
	b.primary = primary
	b.createDatabase(primary)
	b.exec(primary, sqlaccounts.Table)
	if b.engine == databases.Postgres {
		b.exec(primary, "ALTER TABLE account OWNER TO teller")
	}
	b.writeDSN(ledgerA, dsn)
	store, err := bank.StartKV(b.Cluster, vault, b.Cluster.Path("vault.db"))
	b.must(err)
	b.open(b.store(ledgerA, primary), store)
}

// createDatabase creates an empty database and decree's user, with only the documented privileges.
func (b *movingBank) createDatabase(s *databases.Server) {
	setup := "CREATE ROLE teller LOGIN; CREATE DATABASE bank OWNER teller"
	if b.engine != databases.Postgres {
		setup = "CREATE DATABASE bank; CREATE USER teller@localhost; GRANT ALL ON bank.* TO teller@localhost; GRANT PROCESS ON *.* TO teller@localhost"
	}
	if b.engine == databases.MySQL {
		setup += "; GRANT XA_RECOVER_ADMIN ON *.* TO teller@localhost"
	}
	b.must(s.Exec(b.t.Context(), "", setup))
}

// writeDSN atomically replaces the file from which the nodes read a DSN, and changes its user to teller.
func (b *movingBank) writeDSN(name, dsn string) {
	dsn = strings.NewReplacer("user=postgres", "user=teller", "root@", "teller@").Replace(dsn)
	path := b.Cluster.Path(name + ".dsn")
	b.must(os.WriteFile(path+".new", []byte(dsn), 0o600))
	b.must(os.Rename(path+".new", path))
}

// store returns a store that decree reaches through the DSN of that name, and that the audit reads on s.
func (b *movingBank) store(name string, s *databases.Server) bank.AccountStore {
	return bank.AttachSQL(name, b.engine, b.Cluster.Path(name+".dsn"), b.connect(s), b.accepted...)
}

func (b *movingBank) connect(s *databases.Server) *sql.DB {
	driver := "mysql"
	if b.engine == databases.Postgres {
		driver = "pgx"
	}
	db, err := sql.Open(driver, s.DSN(sqlaccounts.Database))
	b.must(err)
	db.SetMaxIdleConns(-1) // An idle connection would not survive the next operation.
	b.Cluster.OnClose(db.Close)
	return db
}

func (b *movingBank) exec(s *databases.Server, statements string) string {
	b.t.Helper()
	ctx, cancel := context.WithTimeout(b.t.Context(), poll.Timeout)
	defer cancel()
	rows, err := s.Query(ctx, sqlaccounts.Database, statements)
	b.must(err)
	return rows
}

// underLoad moves money through every name while it calls operation. Transfers must commit both
// before and after the call.
func (b *movingBank) underLoad(operation func()) {
	b.resumeLoad(func() {
		b.awaitCommits()
		operation()
	})
}

// resumeLoad is underLoad for a database that need not work until operation has returned.
func (b *movingBank) resumeLoad(operation func()) {
	traffic := bank.Traffic{Seed: b.seed, Workers: 8, Pace: 10 * time.Millisecond}
	run := func(context.Context) error {
		operation()
		b.awaitCommits()
		return nil
	}
	for _, name := range b.names {
		inner := run
		run = func(ctx context.Context) error {
			traffic.Seed++
			return name.RunDuring(ctx, traffic, name.count, inner)
		}
	}
	b.must(run(b.t.Context()))
	b.Stores[0] = b.store(ledgerA, b.primary)
}

// awaitCommits waits for new commits through every name, and records how long that took. It makes no
// call that would prompt decree to look at the database.
func (b *movingBank) awaitCommits() {
	b.t.Helper()
	start := cmp.Or(b.waitingSince, time.Now())
	b.waitingSince = time.Time{}
	for _, name := range b.names {
		name.awaitCommits()
	}
	b.wait = max(b.wait, time.Since(start))
}

// perform runs and audits an operation, and returns the number of commits that it lost. If it lost none,
// commits must have resumed within -dba.resume after each of its steps.
func (b *movingBank) perform(operation func()) (lost int) {
	b.t.Helper()
	start, before := time.Now(), b.lost
	b.wait = 0
	operation()
	b.audit()
	lost = b.lostSince(before)
	b.t.Logf("  lost %d commits, waited up to %.1fs for commits, and took %.1fs", lost, b.wait.Seconds(), time.Since(start).Seconds())
	if lost == 0 {
		b.longestWait = max(b.longestWait, b.wait)
		b.requirePrompt("commits resumed", b.wait)
	}
	return lost
}

func (b *movingBank) requirePrompt(event string, took time.Duration) {
	b.t.Helper()
	if *dbaResume > 0 && took > *dbaResume {
		b.t.Fatalf("%s after %s, but the limit is %s", event, took, *dbaResume)
	}
}

// changeLeader kills and restarts decree's leader, or else transfers its leadership.
func (b *movingBank) changeLeader(kill bool) {
	ctx, cancel := context.WithTimeout(b.t.Context(), poll.Timeout)
	defer cancel()
	leader, epoch := b.awaitLeader(0, nil)
	if kill {
		b.must(leader.Restart())
	} else {
		b.must(b.Cluster.MakeLeader(ctx, b.Cluster.Others(leader)[0]))
	}
	b.awaitLeader(epoch, nil)
}

// leavesAlone fails the test if the accounts or the branches on s change while it calls during.
func (b *movingBank) leavesAlone(s *databases.Server, during func()) {
	b.t.Helper()
	store := b.store(ledgerA, s)
	before, err := store.Read(b.t.Context(), b.ClusterID())
	b.must(err)
	during()
	after, err := store.Read(b.t.Context(), b.ClusterID())
	b.must(err)
	if !maps.Equal(before.Balances, after.Balances) || !maps.Equal(before.Branches, after.Branches) {
		b.t.Fatalf("decree ran or ended branches on %s, which is not the primary", s.Dir())
	}
}

// checking reports whether the leader has a check for lost commits pending.
func (b *movingBank) checking() (bool, error) {
	views, err := b.Cluster.Admin.Views(b.t.Context())
	for _, view := range views {
		if view.GetLeading() {
			return slices.ContainsFunc(view.GetLoads(), (*decreev1.Load).GetCheckingCommits), nil
		}
	}
	return false, errors.Join(errors.New("no node is the leader"), err)
}

// audit waits until the reported damage is exactly what the primary lacks and explains every
// balance. It does not ask decree to check anything. No transfers may run meanwhile.
func (b *movingBank) audit() {
	b.t.Helper()
	b.Resolve(b.t.Context())
	poll.NoError(b.t, "the reported damage to match the database", func() error {
		if open := b.Cluster.Unsettled(b.t.Context()); open != "" {
			return errors.New(open)
		}
		if pending, err := b.checking(); pending || err != nil {
			return errors.Join(errors.New("the check for lost commits has not finished"), err)
		}
		return b.compare()
	})
	b.auditLogs()
}

var loggedDamage = regexp.MustCompile(`damaged transaction: .* txid=(\S+) `)

// auditLogs finds false reports that decree has withdrawn, which leave no trace in the transaction.
func (b *movingBank) auditLogs() {
	b.t.Helper()
	for _, node := range b.Cluster.Nodes {
		log, err := node.Log()
		b.must(err)
		for _, report := range loggedDamage.FindAllStringSubmatch(log, -1) {
			if !b.wasMissing[report[1]] {
				b.t.Fatalf("%s reported a commit that was never missing: %s", node.Name(), report[0])
			}
		}
	}
}

// lostSince counts the commits that are lost now, but were not in an earlier value of b.lost.
func (b *movingBank) lostSince(before map[string]bool) (n int) {
	for txid := range b.lost {
		if !before[txid] {
			n++
		}
	}
	return n
}

// finish requires that nothing stays prepared, and that a full check changes no report.
func (b *movingBank) finish() {
	b.t.Helper()
	b.awaitSettled()
	_, err := b.Cluster.Admin.VerifyParticipant(b.t.Context(), ledgerA)
	b.must(err)
	b.audit()
	b.t.Logf("%d transfers, of which %d are damaged", len(b.Ledger.Entries()), len(b.lost))
	b.t.Logf("when nothing was lost, commits resumed within %.1fs", b.longestWait.Seconds())
}

// compare is one attempt of audit. It writes off the commits that are missing and reported, and then
// requires the bank's usual audit to be clean.
func (b *movingBank) compare() error {
	evidence, err := b.Collect(b.t.Context())
	if err != nil {
		return err
	}
	useFirstName(&evidence)
	var found bank.Findings
	markers := evidence.Contents[0].Branches
	b.lost = map[string]bool{}
	for i := range evidence.Entries {
		e := &evidence.Entries[i]
		branch := bank.Branch{TxID: e.TxID, Number: 1 + slices.Index(e.Participants(), ledgerA)}
		if !e.Committed() {
			// The scan for orphans can take half a minute, so only finish waits for it.
			for _, c := range evidence.Contents {
				orphan := bank.Branch{TxID: e.TxID, Number: 1 + slices.Index(e.Participants(), c.Participant)}
				if c.Branches[orphan] == participants.StatusPrepared {
					delete(c.Branches, orphan)
				}
			}
			continue
		}
		if status := markers[branch]; status != participants.StatusCommitted && status != participants.StatusPrepared {
			b.lost[e.TxID], b.wasMissing[e.TxID] = true, true
			markers[branch] = participants.StatusCommitted
			writeOff(&evidence, e)
		}
		for _, view := range evidence.Nodes {
			b.compareReport(&found, view.Transactions[e.TxID])
		}
		if b.wasMissing[e.TxID] {
			e.Result.Damage = client.NoDamage
		}
	}
	evidence.Prepared = bank.Findings{}
	if found.Add(evidence.Audit(nil).All()); found.Count > 0 {
		return fmt.Errorf("the audit has %d findings:\n%s", found.Count, strings.Join(found.Texts, "\n"))
	}
	return b.compareList("", b.lost)
}

// compareReport checks what a node reports about one commit, and clears the damage that it has checked.
func (b *movingBank) compareReport(found *bank.Findings, tx *decreev1.Transaction) {
	for _, branch := range tx.GetBranches() {
		atLedger := branch.GetParticipant() == ledgerA
		reported := branch.GetReceipt() == decreev1.Receipt_RECEIPT_HEURISTIC_ABORT
		unresolved := reported && branch.GetResolved() == decreev1.Outcome_OUTCOME_UNSPECIFIED
		switch lost := atLedger && b.lost[tx.GetTxid()]; {
		case reported && (!atLedger || !b.wasMissing[tx.GetTxid()]):
			b.t.Fatalf("a commit that was never missing is reported as lost: %v", tx)
		case lost && !unresolved:
			found.Note("%s is lost, but its branch has %s and is resolved as %s", tx.GetTxid(), branch.GetReceipt(), branch.GetResolved())
		case !lost && unresolved:
			found.Note("%s is in the database again, but is still reported as lost", tx.GetTxid())
		case reported:
			tx.Damage = decreev1.Receipt_RECEIPT_UNSPECIFIED
		}
	}
}

// compareList checks the list from which an operator would repair the damage. An empty participant means all.
func (b *movingBank) compareList(participant string, lost map[string]bool) error {
	listed := map[string]bool{}
	for tx, err := range b.Cluster.Client.List(b.t.Context(), client.Filter{Damaged: true, Participant: participant}) {
		if err != nil {
			return err
		}
		listed[tx.GetTxid()] = true
	}
	if !maps.Equal(listed, lost) {
		return fmt.Errorf("the %d transactions that are listed as damaged are not the %d that are lost", len(listed), len(lost))
	}
	return nil
}

// writeOff makes the audit expect that a transfer has moved no money at ledger-a.
func writeOff(evidence *bank.Evidence, e *bank.Entry) {
	for i, m := range e.Moves {
		if m.Account.Bank == ledgerA {
			evidence.Total -= m.Amount
			e.Moves[i].Amount = 0
		}
	}
}

// The names under which the test registers ledger-a again, and a clone of it.
const (
	secondName = "second-name"
	cloneName  = "clone"
)

// useFirstName attributes the second name's branches to ledger-a, and drops the transactions of clones.
func useFirstName(evidence *bank.Evidence) {
	for i := range evidence.Entries {
		e := &evidence.Entries[i]
		e.Moves = slices.Clone(e.Moves) // The ledger keeps the original.
		for j, m := range e.Moves {
			if m.Account.Bank == secondName {
				e.Moves[j].Account.Bank = ledgerA
			}
		}
	}
	for _, view := range evidence.Nodes {
		for txid, tx := range view.Transactions {
			for _, branch := range tx.GetBranches() {
				if branch.GetParticipant() == secondName {
					branch.Participant = ledgerA
				} else if strings.HasPrefix(branch.GetParticipant(), cloneName) {
					delete(view.Transactions, txid)
				}
			}
		}
	}
}
