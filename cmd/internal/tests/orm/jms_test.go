//go:build unix

package orm

import (
	"slices"
	"syscall"
	"testing"

	"github.com/decree-tx/decree/cmd/internal/localcluster"
	"github.com/decree-tx/decree/participants/participanttest/databases"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/participants/participanttest/tier"
	"github.com/decree-tx/decree/transport/client"
)

// jmsListeners is the number of listener threads in each worker.
const jmsListeners = 4

func TestJMS(t *testing.T) {
	tier.From(t, tier.Verify)
	t.Parallel()
	skipIfEmpty(t, stacks("spring-data-jpa"))
	project := buildJMSProject(t, "decree")
	t.Run("Starter", func(t *testing.T) {
		t.Parallel()
		testJMSStarter(t, project, "compiler:testCompile", "surefire:test")
	})
	t.Run("Kills", func(t *testing.T) {
		t.Parallel()
		testJMSKills(t, startJMSWorld(t, newWorld(t, databases.Postgres), project))
	})
	t.Run("Cluster", func(t *testing.T) {
		t.Parallel()
		testJMSCluster(t, startLedgerWorld(t, project))
	})
	t.Run("Balancer", func(t *testing.T) {
		t.Parallel()
		base := startWorld(t, databases.Postgres, localcluster.Config{Nodes: 1})
		testJMSBalancer(t, startJMSWorldOn(t, base, base.orders, 2, project))
	})
	t.Run("AdministratorRollbackIsDamage", func(t *testing.T) {
		t.Parallel()
		testJMSRollback(t, startJMSWorld(t, newWorld(t, databases.Postgres), project))
	})
}

// testJMSStarter runs the JUnit tests of a project with these Maven goals.
func testJMSStarter(t *testing.T, project string, goals ...string) {
	w := startWorld(t, databases.Postgres, localcluster.Config{Nodes: 1})
	ledger := startDatabase(t, databases.MariaDB, "ledger")
	check(t, ledger.server.Exec(t.Context(), "", "CREATE USER recovery IDENTIFIED BY 'other'; GRANT SELECT ON ledger.* TO recovery"))
	for _, name := range []string{"ledger", "stock", "sales", "classic"} {
		w.putXAResource(t, name, nil)
	}
	env := slices.Concat(must(t, installed.java).env, w.newProgram(t, stack{}, false).env,
		[]string{"LEDGER_URL=jdbc:mariadb://" + ledger.address + "/ledger?user=app&password=secret", "SALES_URL=" + w.jdbcURL(t, w.orders)})
	check(t, maven(project, env, append(goals, "-P", "decree")...))
}

// testJMSKills sends a batch of messages for each fault, and injects the fault while workers handle it.
func testJMSKills(t *testing.T, w *jmsWorld) {
	worker := w.startWorker(t, "decree", jmsListeners)
	w.awaitBroker(t, "idle polls", func(s brokerState) bool { return s.OnePhaseCommits >= jmsListeners })
	equal(t, "the transactions at decree after idle polls", w.countTransactions(t, client.Filter{}), 0)

	replace := func() {
		worker.kill()
		w.command(t, "drop-commits?none")
		worker = w.startWorker(t, "decree", jmsListeners)
	}
	killLeader := func() { w.killLeader(t, func() {}) }
	killBoth := func() { w.killLeader(t, replace) }
	killBeforeCommit := func() {
		w.sendAndDropCommit(t)
		replace()
	}
	// The other worker has to finish the frozen one's branches, which then tries to finish them too.
	freeze := func() {
		check(t, worker.Signal(syscall.SIGSTOP))
		w.awaitBroker(t, "recovery during the freeze", func(s brokerState) bool { return s.Prepared == 0 && s.Requests <= jmsListeners })
		check(t, worker.Signal(syscall.SIGCONT))
	}
	faults, batch := []func(){killLeader, killBeforeCommit}, int64(100)
	if tier.Current() == tier.Soak {
		faults, batch = slices.Repeat([]func(){killLeader, replace, killBoth, freeze, killBeforeCommit}, 4), 500
		w.startWorker(t, "decree", jmsListeners)
	}
	w.command(t, "record-replies")
	for _, fault := range faults {
		before := w.sent
		w.send(t, batch-before%batch)
		poll.Until(t, "workers to start on the batch", func() bool { return w.orders.count(t, "handled") >= before+batch/10 })
		fault()
	}
	w.audit(t)
	t.Logf("%d messages, %d faults", w.sent, len(faults))
}

// audit waits until all messages are handled, and checks that each has one row and one reply.
func (w *jmsWorld) audit(t *testing.T) {
	t.Helper()
	w.awaitBroker(t, "empty queues", func(s brokerState) bool { return s.Requests+s.Replies+s.Prepared == 0 })
	equal(t, "the dead letters", w.command(t, "state").Dead, 0)
	w.settle(t)
	poll.Until(t, "every reply", func() bool { return w.rows.count(t, "reply") >= w.sent })
	for _, rows := range []string{"handled", "reply", "(SELECT DISTINCT id FROM handled) ids", "(SELECT DISTINCT id FROM reply) ids"} {
		equal(t, "the rows of "+rows, w.rows.count(t, rows), w.sent)
	}
	equal(t, "the replies that arrived before their rows", w.rows.count(t, "reply WHERE NOT had_row"), 0)
	equal(t, "the damaged transactions", w.countTransactions(t, client.Filter{Damaged: true}), 0)
}

// testJMSRollback checks that Artemis reports a heuristic outcome, as "missing: committed" requires.
func testJMSRollback(t *testing.T, w *jmsWorld) {
	worker := w.startWorker(t, "decree", 1)
	w.sendAndDropCommit(t)
	worker.kill()
	equal(t, "the transactions at decree", w.countTransactions(t, client.Filter{}), 1)
	equal(t, "the heuristic outcomes", w.command(t, "roll-back-prepared").Heuristic, 1)
	w.command(t, "drop-commits?none")
	w.startWorker(t, "decree", 1)
	w.awaitBroker(t, "recovery to forget the branch", func(s brokerState) bool { return s.Heuristic == 0 })
	equal(t, "the damaged transactions", w.countTransactions(t, client.Filter{Damaged: true}), 1)
}

// sendAndDropCommit returns when a committed transaction's branch is left prepared in the broker.
func (w *jmsWorld) sendAndDropCommit(t *testing.T) {
	before := w.command(t, "drop-commits?0").DroppedCommits
	w.send(t, 1)
	w.awaitBroker(t, "a commit", func(s brokerState) bool { return s.DroppedCommits > before })
}

func (w *jmsWorld) countTransactions(t *testing.T, filter client.Filter) (n int) {
	for _, err := range w.cluster.Client.List(t.Context(), filter) {
		check(t, err)
		n++
	}
	return n
}
