package banktest

import (
	"context"
	"database/sql"
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/decree-tx/decree/cmd/internal/harness/bank"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/participanttest/databases"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/client"
)

func TestSynchronousPromotionsLoseNothing(t *testing.T) {
	if lost := runPromotions(t, true); lost != 0 {
		t.Errorf("%d transactions are damaged, want none", lost)
	}
}

func TestAsynchronousPromotionsReportEveryLostCommit(t *testing.T) {
	if lost, want := runPromotions(t, false), promotions()*commitsPerStep; lost < want {
		t.Errorf("%d transactions are damaged, but at least %d never reached a standby", lost, want)
	}
}

func promotions() int {
	if os.Getenv("DECREE_TEST_FULL") == "1" {
		return 10
	}
	return 2
}

// replicatedBank is a bank whose office ledger-a is on two PostgreSQL servers that take turns as
// the primary. Its other office is a kv store.
type replicatedBank struct {
	*testBank
	synchronous      bool
	primary, standby *databases.Server
}

// runPromotions promotes standbys under load, audits the bank, and returns the number of
// transactions that decree reports as damaged.
func runPromotions(t *testing.T, synchronous bool) (lost int) {
	t.Parallel()
	b := startReplicatedBank(t, synchronous)
	start := time.Now()
	traffic := bank.Traffic{Seed: 1, Workers: 8, Pace: 10 * time.Millisecond}
	b.must(b.RunDuring(t.Context(), traffic, b.count, func(context.Context) error {
		for n := range promotions() {
			if n > 0 { // The base backup is the slowest step, and no standby is needed after the last promotion.
				b.replaceStandby()
			}
			if n%2 == 0 { // The primary is the first host of the DSN, so it is tried first when it returns.
				b.failOver()
				b.bringBackFormerPrimary(n%4 == 0)
			} else {
				b.failOverAndInterruptCheck()
			}
			t.Logf("finished promotion %d after %s", n+1, time.Since(start).Round(time.Millisecond))
		}
		b.awaitCommits()
		return nil
	}))
	b.Resolve(t.Context())
	b.awaitCheck(false)
	b.awaitSettled()
	return b.audit()
}

func startReplicatedBank(t *testing.T, synchronous bool) *replicatedBank {
	ctx, cancel := context.WithTimeout(t.Context(), poll.Timeout)
	defer cancel()
	primary := databases.PrimaryForTest(t, databases.Postgres, databases.Options{})
	b := &replicatedBank{testBank: startTestBank(t, 200), synchronous: synchronous, primary: primary}
	b.must(b.primary.Exec(ctx, "", "CREATE ROLE teller LOGIN; CREATE DATABASE "+bank.SQLDatabase+" OWNER teller"))
	b.standby = databases.ReplicaForTest(t, b.primary, databases.Options{})
	b.must(b.primary.SetSynchronous(ctx, synchronous))

	ledger, err := bank.OpenPostgres(ctx, b.Cluster, ledgerA, databases.MultiHostDSN(bank.SQLDatabase, b.primary, b.standby)+" user=teller")
	b.must(err)
	store, err := bank.StartKV(b.Cluster, vault, b.Cluster.Path("vault.db"))
	b.must(err)
	b.open(ledger, store)
	b.must(b.primary.Exec(ctx, bank.SQLDatabase, markerGate))
	return b
}

// markerGate makes reads of the branches' marker rows wait while the test holds advisory lock 1.
// decree can then adopt a new primary, but cannot finish its check for lost commits.
const markerGate = `
CREATE FUNCTION pass_gate() RETURNS boolean LANGUAGE sql AS 'SELECT pg_advisory_lock_shared(1); SELECT pg_advisory_unlock_shared(1)';
CREATE POLICY gate ON decree_branch USING (CASE WHEN gid LIKE 'decree-server-%' THEN true ELSE pass_gate() END) WITH CHECK (true);
ALTER TABLE decree_branch ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY`

// failOver kills the primary and promotes the standby. An asynchronous standby first falls behind
// by at least commitsPerStep transfers. Afterwards, b.standby is the dead former primary.
func (b *replicatedBank) failOver() {
	ctx := b.t.Context()
	b.awaitCommits()
	b.must(b.standby.CatchUp(ctx, b.primary))
	if !b.synchronous {
		b.must(b.standby.StopReceiving(ctx))
	}
	b.awaitCommits()
	b.must(b.primary.Kill())
	b.must(b.standby.Promote(ctx))
	b.primary, b.standby = b.standby, b.primary
}

// failOverAndInterruptCheck kills decree's leader after it has recorded a failover and before it
// has finished the check, so that the next leader has to resume it.
func (b *replicatedBank) failOverAndInterruptCheck() {
	ctx := b.t.Context()
	db, err := sql.Open("pgx", b.standby.DSN(bank.SQLDatabase))
	b.must(err)
	defer db.Close()
	gate, err := db.Conn(ctx) // The session and its lock survive the promotion.
	b.must(err)
	defer gate.Close()
	_, err = gate.ExecContext(ctx, "SELECT pg_advisory_lock(1)")
	b.must(err)
	b.failOver()
	poll.Until(b.t, "decree to read marker rows on the new primary", func() (waiting bool) {
		b.must(gate.QueryRowContext(ctx, "SELECT count(*) > 0 FROM pg_locks WHERE locktype = 'advisory' AND NOT granted").Scan(&waiting))
		return waiting
	})
	b.awaitCheck(true)
	b.changeLeader(true)
}

// bringBackFormerPrimary starts the former primary as a writable server, and checks that a new
// leader, which has never seen it fail, does not write to it.
func (b *replicatedBank) bringBackFormerPrimary(killLeader bool) {
	ctx, former := b.t.Context(), b.standby
	b.awaitCommits() // Until decree has seen the new primary, it cannot know that this one was replaced.
	b.must(former.Restart(ctx))
	b.must(former.SetSynchronous(ctx, false))
	contents := func() string {
		text, err := former.Query(ctx, bank.SQLDatabase, `SELECT * FROM account ORDER BY id;
			SELECT * FROM decree_branch ORDER BY gid; SELECT gid FROM pg_prepared_xacts ORDER BY gid`)
		b.must(err)
		return text
	}
	before := contents()
	b.changeLeader(killLeader)
	b.awaitCommits()
	if contents() != before {
		b.t.Error("decree wrote to the former primary")
	}
}

// changeLeader kills and restarts decree's leader, or else transfers its leadership.
func (b *replicatedBank) changeLeader(kill bool) {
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

// replaceStandby rebuilds the former primary as a standby at the same address.
func (b *replicatedBank) replaceStandby() {
	b.must(b.standby.Close())
	b.standby = databases.ReplicaForTest(b.t, b.primary, databases.Options{Dir: b.standby.Dir()})
	b.must(b.primary.SetSynchronous(b.t.Context(), b.synchronous))
}

// awaitCheck waits until the leader reports that a check for lost commits is pending, or that none is.
func (b *replicatedBank) awaitCheck(pending bool) {
	b.t.Helper()
	poll.NoError(b.t, fmt.Sprintf("the leader to report checking_commits=%t", pending), func() error {
		views, err := b.Cluster.Admin.Views(b.t.Context())
		if err != nil {
			return err
		}
		for _, view := range views {
			for _, load := range view.GetLoads() {
				if view.GetLeading() && load.GetParticipant() == ledgerA && load.GetCheckingCommits() == pending {
					return nil
				}
			}
		}
		return fmt.Errorf("the nodes report %v", views)
	})
}

// audit removes the branches that decree reports as lost from what the bank expects, and then
// requires a clean audit. An unreported loss or a false report leaves an account wrong.
func (b *replicatedBank) audit() (lost int) {
	t := b.t
	evidence, err := b.Collect(t.Context())
	b.must(err)
	committed := 0
	for i := range evidence.Entries {
		e := &evidence.Entries[i]
		if e.Committed() {
			committed++
		}
		if evidence.Nodes[0].Transactions[e.TxID].GetDamage() != decreev1.Receipt_RECEIPT_UNSPECIFIED {
			lost++
			b.writeOff(&evidence, e)
		}
	}
	if found := evidence.Audit(nil).All(); found.Count > 0 {
		t.Errorf("the audit has %d findings:\n%s", found.Count, strings.Join(found.Texts, "\n"))
	}
	listed := 0
	for _, err := range b.Cluster.Client.List(t.Context(), client.Filter{Damaged: true}) {
		b.must(err)
		listed++
	}
	if listed != lost {
		t.Errorf("the list of damaged transactions has %d entries, want %d", listed, lost)
	}
	t.Logf("%d promotions, %d transfers, %d committed, %d damaged; the total changed by %d",
		promotions(), len(evidence.Entries), committed, lost, evidence.Total-b.Total())
	return lost
}

// writeOff checks the report of one damaged transaction, and changes the evidence so that the
// audit expects its branch at ledger-a to have moved no money.
func (b *replicatedBank) writeOff(evidence *bank.Evidence, e *bank.Entry) {
	branch := bank.Branch{TxID: e.TxID, Number: 1 + slices.Index(e.Participants(), ledgerA)}
	for _, view := range evidence.Nodes {
		tx := view.Transactions[e.TxID]
		for _, reported := range tx.GetBranches() {
			isLost := reported.GetReceipt() == decreev1.Receipt_RECEIPT_HEURISTIC_ABORT
			if !e.Committed() || isLost != (reported.GetParticipant() == ledgerA) {
				b.t.Fatalf("%s has %v; want a commit that only %s has lost", view.Node, tx, ledgerA)
			}
		}
		tx.Damage = decreev1.Receipt_RECEIPT_UNSPECIFIED
	}
	markers := evidence.Contents[0].Branches
	if markers[branch] == participants.StatusCommitted {
		b.t.Errorf("%s is reported as lost, but the database has it", branch)
	}
	markers[branch], e.Result.Damage = participants.StatusCommitted, client.NoDamage
	for i, m := range e.Moves {
		if m.Account.Bank == ledgerA {
			evidence.Total -= m.Amount
			e.Moves[i].Amount = 0
		}
	}
}
