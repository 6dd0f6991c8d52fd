package sim

import (
	"context"
	"flag"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/decree-tx/decree/coordinator"
	"github.com/decree-tx/decree/coordinator/node"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

var handovers = flag.Int("sim.handovers", 10, "how many failovers TestFailoverWaitsForNoOtherDatabase times")

// After an ordinary failover, the log is known to be whole, so a database that is down delays nothing that does not use
// it. With -v, the test prints how long each kind of request has taken from the new leader's start, in virtual time.
func TestFailoverWaitsForNoOtherDatabase(t *testing.T) {
	tier.From(t, tier.CI)
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(Plan{Seed: *seed, Disasters: 1})
		w.bootstrap()
		defer w.stopAll()
		w.sleep(2 * time.Second)
		w.cutRoutesTo(databaseNames[0])
		took := map[string][]time.Duration{}
		for n := 0; n < *handovers && len(w.Violations()) == 0; n++ {
			w.runPayments()
			w.crash(w.leader())
			for w.leader() == nil {
				time.Sleep(time.Millisecond / 10)
			}
			w.timeRequests(took)
			w.repairAll()
			w.settleBank()
			w.sleep(electionWait)
		}
		for _, v := range w.Violations() {
			t.Error(v)
		}
		for what, all := range took {
			slices.Sort(all)
			t.Logf("%s: median %s, 90th percentile %s", what, all[len(all)/2], all[len(all)*9/10])
		}
	})
}

// timeRequests sends some requests at once, each of which must get an outcome.
func (w *World) timeRequests(took map[string][]time.Duration) {
	var mu sync.Mutex // guards took
	began, fresh, unknown := time.Now(), w.newPayment(true, ledgerNames...), w.newPayment(false, ledgerNames...)
	fresh.Timeout = time.Second
	for what, call := range map[string]nodeCall{
		"a new key": func(ctx context.Context, n *node.Node) (coordinator.Result, error) {
			s := fresh.Submission
			s.Branches = slices.Clone(s.Branches)
			return n.Coordinator.Submit(ctx, s)
		},
		"an inquiry about an unknown txid": func(ctx context.Context, n *node.Node) (coordinator.Result, error) {
			return n.Coordinator.Inquire(ctx, unknown.ID)
		},
		"the abort of an unknown key": func(ctx context.Context, n *node.Node) (coordinator.Result, error) {
			return n.Coordinator.AbortKey(ctx, txn.Owner{}, "never-"+fresh.Key, "gave up", coordinator.WaitDecision)
		},
	} {
		w.startClient(0, txn.TxID{}, func(c *client) {
			if c.ask(txn.TxID{}, call) == txn.Undecided {
				c.violation("%s got no outcome after a failover", what)
			}
			mu.Lock()
			defer mu.Unlock()
			took[what] = append(took[what], time.Since(began))
		})
	}
	w.clients.Wait()
}
