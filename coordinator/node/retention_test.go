package node

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/decree-tx/decree/coordinator"
	"github.com/decree-tx/decree/fsm"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

// The horizon normally follows the retention (R11). Above MaxRetained it advances early to bound resources
// (R14), but it stays at least ten minutes back, falling to one minute at 25% above the limit.
func TestHorizonAdvancesEarlyAboveMaxRetained(t *testing.T) {
	const m = 1_000_000
	c := fsm.Retention{Period: 24 * time.Hour, MaxRetained: m}
	now := txn.Time(1_700_000_000 * int64(time.Second))
	for name, x := range map[string]struct {
		kept   int
		oldest time.Duration // age of the oldest transaction
		before time.Duration // age of the current horizon
		want   time.Duration
	}{
		"none":                        {0, 0, 30 * time.Hour, 24 * time.Hour},
		"at the limit":                {m, 20 * time.Hour, 30 * time.Hour, 24 * time.Hour},
		"50% above the limit":         {m * 3 / 2, 24 * time.Hour, 30 * time.Hour, 16 * time.Hour},
		"all from the last hour":      {m * 10 / 9, time.Hour, 30 * time.Hour, 54 * time.Minute},
		"a burst":                     {m + m/8, 5 * time.Minute, 30 * time.Hour, 5*time.Minute + 30*time.Second},
		"a burst just over the limit": {m + 1, 5 * time.Minute, 30 * time.Hour, 10 * time.Minute},
		"20,000 a second":             {m + m/4, 62 * time.Second, time.Hour, time.Minute},
		"far too many":                {3 * m, time.Minute, time.Hour, time.Minute},
		"the horizon never goes back": {m, time.Hour, 2 * time.Minute, 2 * time.Minute},
	} {
		got := now.Sub(horizonFor(c, now, now.Add(-x.before), x.kept, now.Add(-x.oldest)))
		if (got - x.want).Abs() > 10*time.Millisecond {
			t.Errorf("%s: the horizon is %s old, want %s", name, got, x.want)
		}
	}
}

// Without a history, a key is forgotten as soon as the horizon passes it, so the horizon must not advance early
// before the level has risen (R11).
func TestUpgradeOfAFullMemoryKeepsKeys(t *testing.T) {
	tier.From(t, tier.CI)
	synctest.Test(t, func(t *testing.T) {
		n := startLoadedNode(t, 1000, true, levelBefore(t, fsm.Collect{Limit: 1, Retention: time.Hour}))
		first := n.mustPay("order-1")
		n.write(2 * n.maxRetained)
		time.Sleep(time.Hour)
		n.close()

		cfg := n.cfg
		cfg.Cluster.Level, cfg.Cluster.MinLevel = 0, 0
		var err error
		if n.Node, err = Open(t.Context(), cfg); err != nil {
			t.Fatal(err)
		}
		defer n.close()
		awaitLeader(t, func() []*Node { return []*Node{n.Node} }, nil)
		if again := n.mustPay("order-1"); again != first {
			t.Errorf("the key committed as %s and again as %s", first, again)
		}
	})
}

// pay submits a transaction with an idempotency key.
func (n *loadedNode) pay(key string) (coordinator.Result, error) {
	return n.Coordinator.Submit(n.t.Context(), coordinator.Submission{Key: key, Branches: []txn.Branch{txn.NewBranch("a", payload)}})
}

// mustPay returns the txid under which a key has committed.
func (n *loadedNode) mustPay(key string) txn.TxID {
	n.t.Helper()
	r, err := n.pay(key)
	if err != nil || r.Decision() != txn.Commit {
		n.t.Fatalf("pay %s: %+v, %v", key, r, err)
	}
	return r.Transaction.ID
}

// TestKeysAreKeptForTheRetentionAtAnyRate checks that MaxRetained moves only the horizon, and that
// an idle node frees the disk once the retention has passed.
func TestKeysAreKeptForTheRetentionAtAnyRate(t *testing.T) {
	tier.From(t, tier.CI)
	synctest.Test(t, func(t *testing.T) {
		n := startLoadedNode(t, 1000, true, fsm.Newest)
		defer n.close()
		first := n.mustPay("order-1")
		n.write(50 * n.maxRetained)
		time.Sleep(time.Hour)
		if horizon := n.Machine.Cluster().Horizon; horizon <= first.Time() {
			t.Errorf("the horizon is at %s, so participants keep too many marker rows", horizon.Std())
		}
		if again := n.mustPay("order-1"); again != first {
			t.Errorf("the key committed as %s and again as %s", first, again)
		}
		n.mustPay("order-2")

		if err := n.Cluster.Snapshot(t.Context()); err != nil {
			t.Fatal(err)
		}
		full := n.Machine.HistoryBytes()
		time.Sleep(n.cfg.Retention + time.Hour)
		if left := n.Machine.HistoryBytes(); left > full/4 || n.Machine.Stats().Finished != 0 {
			t.Errorf("after the retention %d of %d bytes are left: %+v", left, full, n.Machine.Stats())
		}
	})
}

func TestTheForecastAllowsForExpiry(t *testing.T) {
	const rate, perTransaction, gigabyte = 1000, 200, 1e9 // a day takes 17.3 GB
	now := txn.Time(1_700_000_000 * int64(time.Second))
	for name, c := range map[string]struct {
		running, retention time.Duration
		free               int64
		want               time.Duration
	}{
		"a new cluster on a small disk":       {time.Hour, 24 * time.Hour, 2 * gigabyte, 170 * time.Minute},
		"a new cluster on a large disk":       {time.Hour, 24 * time.Hour, 17 * gigabyte, 0},
		"as many expire as finish":            {24 * time.Hour, 24 * time.Hour, gigabyte, 0},
		"expiry begins before the disk fills": {23 * time.Hour, 24 * time.Hour, gigabyte, 0},
		"the retention was raised":            {24 * time.Hour, 720 * time.Hour, 7 * gigabyte, 590 * time.Minute},
		"the disk fills in two days":          {24 * time.Hour, 720 * time.Hour, 35 * gigabyte, 0},
	} {
		since := func(t txn.Time) int { return int(rate * max(0, min(now.Sub(t), c.running)).Seconds()) }
		if got := fillsIn(c.free, int64(since(0))*perTransaction, now, c.retention, since); got != c.want {
			t.Errorf("%s: the disk fills in %s, want %s", name, got, c.want)
		}
	}
}
