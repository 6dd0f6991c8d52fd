//go:build unix

package orm

import (
	"context"
	"math/rand/v2"
	"net"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/decree-tx/decree/cmd/internal/localcluster"
	"github.com/decree-tx/decree/fsm/support/async"
	"github.com/decree-tx/decree/participants/participanttest/databases"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/participants/participanttest/proxy"
	"github.com/decree-tx/decree/participants/participanttest/tier"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/client"
)

// clusterListeners is more than the ten times that Artemis delivers a message by default.
const clusterListeners = 12

// A ledgerWorld has the manual's configuration: an Artemis cluster of two, and MariaDB as the XA participant "ledger".
// Its workers reach decree through a tap.
type ledgerWorld struct {
	*jmsWorld
	tap *tap
}

func startLedgerWorld(t *testing.T, project string) *ledgerWorld {
	base := startWorld(t, databases.MariaDB, localcluster.Config{Nodes: 1})
	base.putXAResource(t, "ledger", nil)
	p := base.newProgram(t, stack{}, true)
	return &ledgerWorld{startJMSWorldOn(t, base, base.billing, 2, project, p.env...), p.tap}
}

func (w *ledgerWorld) startWorker(t *testing.T) *jvm {
	return w.jmsWorld.startWorker(t, "ledger", clusterListeners)
}

// lose drops the workers' calls to decree whose names contain the text.
func (w *ledgerWorld) lose(call string) {
	w.tap.intercept(func(e exchange) action { return action{loseRequest: strings.Contains(e.statements[0], call)} })
}

func testJMSCluster(t *testing.T, w *ledgerWorld) {
	w.command(t, "record-replies")

	// A worker that starts while decree is down leaves the messages in their queue.
	w.lose("")
	worker := w.startWorker(t)
	w.send(t, 1)
	poll.Until(t, "the listener to pause", func() bool { return strings.Contains(worker.output.String(), "is paused") })
	polls := w.command(t, "state").OnePhaseCommits
	w.awaitBroker(t, "idle polls", func(s brokerState) bool { return s.OnePhaseCommits > polls+8*clusterListeners })
	w.tap.intercept(nil)
	w.audit(t)

	// The next worker finds one transaction whose acknowledgements were lost, and one that is prepared at a node that is down.
	w.lose("acknowledge")
	w.send(t, 1)
	poll.Until(t, "a reply", func() bool { return w.billing.count(t, "reply") == w.sent })
	w.command(t, "drop-commits?1")
	for w.command(t, "state").DroppedCommits == 0 {
		w.send(t, 1)
		poll.Until(t, "a reply or a lost commit", func() bool {
			return w.billing.count(t, "reply") == w.sent || w.command(t, "state").DroppedCommits > 0
		})
	}
	worker.kill()
	w.command(t, "drop-commits?none")
	w.command(t, "refuse-connections?1")
	w.tap.intercept(nil)
	worker = w.startWorker(t)
	poll.Until(t, "the branch to stay owed", func() bool {
		return w.countBranches(t, func(b *decreev1.Branch) bool { return strings.Contains(b.GetLastError(), "has not reached") }) > 0
	})
	w.command(t, "accept-connections?1")
	w.audit(t)
	for name, want := range map[string]bool{"broker": true, "ledger": false} {
		n := w.countBranches(t, func(b *decreev1.Branch) bool { return b.GetUnconfirmed() && b.GetParticipant() == name })
		equal(t, "whether a branch is unconfirmed at "+name, n > 0, want)
	}

	if tier.Current() == tier.Soak {
		worker = w.killBusyWorkers(t, worker)
	}
	w.rollBackByHand(t, worker)
}

// testJMSBalancer reaches a cluster through a load balancer, where its nodes do not give their IDs.
func testJMSBalancer(t *testing.T, w *jmsWorld) {
	nodes := []string{w.broker, w.second}
	var target atomic.Int32 // the index of the node that gets new connections
	w.options = "&useTopologyForLoadBalancing=false"
	w.broker = relay(t, w.broker, func(_ context.Context, client, server net.Conn) {
		if n := target.Load(); n > 0 {
			var err error
			if server, err = net.Dial("tcp", nodes[n]); err != nil {
				return
			}
		}
		proxy.Join(client, server)
	})
	awaitReplies := func(want int) {
		t.Helper()
		w.settle(t)
		equal(t, "the replies", w.command(t, "state").Replies, want)
	}

	// The next worker reaches only the second node at first, while a committed branch is prepared at the first.
	worker := w.startWorker(t, "decree", 1)
	w.sendAndDropCommit(t)
	worker.kill()
	w.command(t, "drop-commits?none")
	target.Store(1)
	worker = w.startWorker(t, "decree", 1)
	poll.Until(t, "the branch to stay owed", func() bool {
		return w.countBranches(t, func(b *decreev1.Branch) bool { return strings.Contains(b.GetLastError(), "has not reached") }) == 1
	})
	target.Store(0)
	awaitReplies(1)

	// At a cluster's only node, a branch whose acknowledgement was lost needs no operator.
	worker.kill()
	w.command(t, "stop?1")
	deaf := w.newProgram(t, stack{}, true)
	deaf.tap.intercept(func(e exchange) action { return action{loseRequest: strings.Contains(e.statements[0], "acknowledge")} })
	env := w.env
	w.env = slices.Concat(env, deaf.env)
	worker = w.startWorker(t, "decree", 1)
	w.env = env
	w.send(t, 1)
	w.awaitBroker(t, "a reply", func(s brokerState) bool { return s.Replies == 2 })
	worker.kill()
	w.startWorker(t, "decree", 1)
	awaitReplies(2)
	equal(t, "the unconfirmed branches", w.countBranches(t, (*decreev1.Branch).GetUnconfirmed), 1)
}

// killBusyWorkers returns the last worker, which is still running.
func (w *ledgerWorld) killBusyWorkers(t *testing.T, worker *jvm) *jvm {
	const kills, batch = 20, 400
	for range kills {
		before := w.billing.count(t, "handled")
		w.send(t, max(before+batch-w.sent, 1))
		poll.Until(t, "the worker to be busy", func() bool { return w.billing.count(t, "handled") >= before+batch/10 })
		time.Sleep(rand.N(200 * time.Millisecond))
		worker.kill()
		worker = w.startWorker(t)
	}
	w.audit(t)
	t.Logf("%d messages, %d kills, %d unconfirmed branches", w.sent, kills, w.countBranches(t, (*decreev1.Branch).GetUnconfirmed))
	return worker
}

// rollBackByHand checks that a missing marker row is damage, and that the reply waits.
func (w *ledgerWorld) rollBackByHand(t *testing.T, worker *jvm) {
	decided := w.tap.loseResponse("commit")
	w.send(t, 1)
	poll.Until(t, "the decision", func() bool { return async.IsClosed(decided.reached) })
	worker.kill()
	var xid, ignored string
	check(t, w.billing.admin.QueryRowContext(t.Context(), "XA RECOVER FORMAT='SQL'").Scan(&ignored, &ignored, &ignored, &xid))
	poll.NoError(t, "the worker's session to end", func() error { return w.billing.server.Exec(t.Context(), "", "XA ROLLBACK "+xid) })
	w.startWorker(t)
	poll.Until(t, "the damage", func() bool { return w.countTransactions(t, client.Filter{Damaged: true}) == 1 })
	equal(t, "the branches at the broker", w.command(t, "state").Prepared, 1)
}

// audit also checks that no damage was reported in the meantime, because that alone pages an operator.
func (w *ledgerWorld) audit(t *testing.T) {
	t.Helper()
	w.jmsWorld.audit(t)
	log, err := w.cluster.Nodes[0].Log()
	check(t, err)
	equal(t, "the reports of damage", strings.Count(log, "damaged transaction"), 0)
}

func (w *jmsWorld) countBranches(t *testing.T, match func(*decreev1.Branch) bool) (n int) {
	for tx, err := range w.cluster.Client.List(t.Context(), client.Filter{}) {
		check(t, err)
		if tx.GetFinished() == nil { // A list has no errors of deliveries.
			tx, err = w.cluster.Client.Get(t.Context(), tx.GetTxid())
			check(t, err)
		}
		for _, b := range tx.GetBranches() {
			if match(b) {
				n++
			}
		}
	}
	return n
}
