package node

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/decree-tx/decree/cluster"
	"github.com/decree-tx/decree/fsm"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

var (
	shortRetention = fsm.Retention{Period: MinRetention, MaxRetained: 10}
	longRetention  = fsm.Retention{Period: 20 * time.Minute, MaxRetained: 1000}
)

// retentionCluster is a cluster whose nodes can be restarted with other retention settings.
type retentionCluster struct {
	*testCluster
	next  fsm.Retention // for the next node that starts
	level fsm.Level     // of the nodes that start next
}

func newRetentionCluster(t *testing.T, level fsm.Level, r fsm.Retention) *retentionCluster {
	x := &retentionCluster{next: r, level: level}
	x.testCluster = newTestCluster(t, func(base *testCluster) {
		base.adjust = func(_ string, c *Config) {
			c.Retention, c.MaxRetained = x.next.Period, x.next.MaxRetained
			c.Cluster.Level, c.Cluster.MinLevel = uint32(x.level), uint32(min(x.level, fsm.Baseline))
			// Slow timers make half an hour of virtual time cheap.
			c.Cluster.HeartbeatTimeout, c.Cluster.ElectionTimeout, c.Cluster.LeaderLease = 5*time.Second, 5*time.Second, 5*time.Second
			c.Coordinator.ScanInterval = time.Minute
		}
	})
	return x
}

func (x *retentionCluster) restart(r fsm.Retention, ids ...string) {
	x.next = r
	for _, id := range ids {
		x.stop(id)
		x.start(id)
		x.leader(nil)
	}
}

// wantKeyKeptFor checks that a retry just before the period ends is recognized, and that the key then expires.
func (x *retentionCluster) wantKeyKeptFor(period time.Duration) {
	x.t.Helper()
	payment := transfer(txn.TxID{})
	payment.Key = "order-1"
	first := x.submit(payment).Transaction.ID
	time.Sleep(period - time.Minute)
	if again := x.submit(payment).Transaction.ID; again != first {
		x.t.Errorf("the key ran as %s and again as %s", first, again)
	}
	time.Sleep(4 * time.Minute)
	if _, kept := x.leader(nil).Machine.Transaction(first); kept {
		x.t.Errorf("the transaction has not expired after %s", period)
	}
}

func (x *retentionCluster) wantRetention(want fsm.Retention) {
	x.t.Helper()
	time.Sleep(retentionInterval + 10*time.Second)
	n := x.leader(nil)
	if used, recorded := *n.retention.Load(), n.Machine.Retention(); used != want || recorded != want {
		x.t.Errorf("the leader uses %+v and has recorded %+v, want %+v", used, recorded, want)
	}
}

func TestLongestRetentionAppliesWhileItsMemberIsDown(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		x := newRetentionCluster(t, fsm.Newest, shortRetention)
		x.lead("n2")
		x.restart(longRetention, "n1")
		x.wantRetention(longRetention)

		x.stop("n1")
		for _, n := range x.all() {
			if err := n.Cluster.Snapshot(x.ctx()); err != nil {
				t.Fatal(err)
			}
		}
		x.restart(shortRetention, "n2", "n3")
		x.wantKeyKeptFor(longRetention.Period)
		x.wantRetention(longRetention)

		if err := x.leader(nil).Cluster.RemoveNode(x.ctx(), "n1"); err != nil {
			t.Fatal(err)
		}
		x.wantRetention(shortRetention)
	})
}

func TestRetentionFallsOnceEveryMemberHasLoweredIt(t *testing.T) {
	tier.From(t, tier.CI)
	synctest.Test(t, func(t *testing.T) {
		x := newRetentionCluster(t, fsm.Newest, longRetention)
		x.restart(shortRetention, "n2", "n3")
		x.lead("n3")
		x.wantRetention(longRetention)
		if c := x.leader(nil).Machine.Cluster(); c.Now.Sub(c.Horizon) < longRetention.Period {
			t.Errorf("the horizon is %s old, want %s", c.Now.Sub(c.Horizon), longRetention.Period)
		}
		x.restart(shortRetention, "n1")
		x.wantKeyKeptFor(shortRetention.Period)
	})
}

// The data of releases before 0.5.0 has no recorded retention, and a member that is down sends no report.
func TestRetentionOfEarlierLeadersAppliesUntilItIsRecorded(t *testing.T) {
	tier.From(t, tier.CI)
	withoutHistory := levelBefore(t, fsm.Collect{Limit: 1, Retention: time.Hour})
	for _, level := range []fsm.Level{withoutHistory, levelBefore(t, fsm.SetRetention{Retention: longRetention})} {
		synctest.Test(t, func(t *testing.T) {
			x := newRetentionCluster(t, level, longRetention)
			x.stop("n1")
			x.stop("n2")
			x.stop("n3")
			if level != withoutHistory {
				time.Sleep(time.Hour) // An outage must not be mistaken for a longer retention.
			}
			x.level, x.next = fsm.Newest, shortRetention
			x.start("n2")
			x.start("n3")
			x.wantKeyKeptFor(longRetention.Period)
		})
	}
}

func TestReportedRetentionIsReadBack(t *testing.T) {
	for _, period := range []time.Duration{MinRetention, 90 * time.Minute, 240 * time.Hour, time.Hour + 10*time.Second, time.Hour + time.Millisecond} {
		c := Config{Retention: period, MaxRetained: 7}
		if got, ok := reportedRetention(&cluster.Report{Settings: c.settings()}); !ok || got != c.ownRetention() {
			t.Errorf("%v was read as %+v, %t", c.settings(), got, ok)
		}
	}
	if _, ok := reportedRetention(&cluster.Report{}); ok {
		t.Error("a report without settings was accepted")
	}
}
