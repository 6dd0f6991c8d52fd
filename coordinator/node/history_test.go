package node

import (
	"testing"
	"testing/synctest"

	"github.com/decree-tx/decree/fsm"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants/participanttest/poll"
)

// TestAFollowerThatWasAwayGetsTheHistory checks that a follower receives the transactions which are
// neither in the leader's log nor in its snapshot, and keeps them through a restart.
func TestAFollowerThatWasAwayGetsTheHistory(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		x := newTestCluster(t, func(x *testCluster) {
			x.adjust = func(_ string, c *Config) { c.Cluster.TrailingLogs = 1 }
		})
		x.leader(nil)
		away := "n1"
		if x.leader(nil).cfg.Cluster.ID == away {
			away = "n2"
		}
		x.stop(away)
		var ids []txn.TxID
		for range 10 {
			s := transfer(newID())
			x.submit(s)
			ids = append(ids, s.ID)
		}
		for _, n := range x.all() {
			poll.Until(t, "all transactions to finish", func() bool { return n.Machine.Stats().Finished == len(ids) })
			if err := n.Cluster.Snapshot(x.ctx()); err != nil {
				t.Fatal(err)
			}
		}
		for range 2 {
			n := x.start(away)
			poll.Until(t, "the follower to have every transaction", func() bool { return len(finishedTransactions(n)) == len(ids) })
			x.stop(away)
		}
	})
}

func finishedTransactions(n *Node) []*txn.Transaction {
	page, _, _ := n.Machine.List(fsm.Query{States: []txn.State{txn.Committed, txn.Aborted}})
	return page
}
