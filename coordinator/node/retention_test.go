package node

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/decree-tx/decree/coordinator"
	"github.com/decree-tx/decree/fsm/txn"
)

// TestTheHorizonIsBoundedByRoom holds R11 and R14 against each other: outcomes are
// kept for as long as the configuration says; past the bound on their number for as
// long as there is room, ten minutes at least; and where a quarter more is there, for
// a minute.
func TestTheHorizonIsBoundedByRoom(t *testing.T) {
	const m = 1_000_000
	c := Config{Retention: 24 * time.Hour, MaxRetained: m}
	now := txn.Time(1_700_000_000 * int64(time.Second))
	for name, x := range map[string]struct {
		kept   int
		oldest time.Duration // before now
		before time.Duration // the horizon, as it is
		want   time.Duration
	}{
		"none":                        {0, 0, 30 * time.Hour, 24 * time.Hour},
		"as many as may be":           {m, 20 * time.Hour, 30 * time.Hour, 24 * time.Hour},
		"half as many again":          {m * 3 / 2, 24 * time.Hour, 30 * time.Hour, 16 * time.Hour},
		"all of the last hour":        {m * 10 / 9, time.Hour, 30 * time.Hour, 54 * time.Minute},
		"a burst":                     {m + m/8, 5 * time.Minute, 30 * time.Hour, 5*time.Minute + 30*time.Second},
		"a burst that is just over":   {m + 1, 5 * time.Minute, 30 * time.Hour, 10 * time.Minute},
		"20,000 a second":             {m + m/4, 62 * time.Second, time.Hour, time.Minute},
		"far too many":                {3 * m, time.Minute, time.Hour, time.Minute},
		"the horizon never goes back": {m, time.Hour, 2 * time.Minute, 2 * time.Minute},
	} {
		got := now.Sub(c.horizon(now, now.Add(-x.before), x.kept, now.Add(-x.oldest)))
		if (got - x.want).Abs() > 10*time.Millisecond {
			t.Errorf("%s: the horizon lies %s back, want %s", name, got, x.want)
		}
	}
}

// TestNewTransactionsAreSlowedEvenly holds R14 and R10 where more transactions finish than can
// be kept. Below the bound nobody is refused. Past it as many are let in as are forgotten, in
// every ten seconds, and every outcome stays for a minute at least.
func TestNewTransactionsAreSlowedEvenly(t *testing.T) {
	const (
		bound   = 3000 // MaxRetained
		lasting = 2 * bound / 60
		window  = 10 // seconds
	)
	for name, c := range map[string]struct {
		wanted      int // a second
		least, most int // let in, a second, once the first two minutes are over
	}{
		"half of what can be kept":      {lasting / 2, lasting / 2, lasting / 2},
		"three times what can be kept":  {lasting * 3, lasting * 8 / 10, lasting * 12 / 10},
		"thirty times what can be kept": {lasting * 30, lasting * 8 / 10, lasting * 12 / 10},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				n := startNight(t, 10*bound, true)
				defer n.close()
				// Between the node's looks for room: at the same instant, chance says who is first.
				time.Sleep(admitInterval / 4)
				var first []txn.TxID // of each second
				var paces []int
				for second := range 240 {
					in := 0
					for step := range 20 {
						time.Sleep(50 * time.Millisecond)
						if want := c.wanted*(step+1)/20 - c.wanted*step/20; n.admit() == nil {
							ids := n.write(want)
							if in += want; len(first) == second {
								first = append(first, ids[0])
							}
						}
					}
					if len(first) == second {
						first = append(first, txn.TxID{})
					}
					if second%window == 0 {
						paces = append(paces, 0)
					}
					paces[len(paces)-1] += in
					if old := second - 58; old >= 0 && first[old] != (txn.TxID{}) {
						if _, ok := n.Machine.Transaction(first[old]); !ok {
							t.Fatalf("second %d: an outcome is gone after less than a minute", second)
						}
					}
					if kept := n.Machine.Stats().Finished; kept > 2*bound+c.wanted/5 {
						t.Fatalf("second %d: %d are kept", second, kept)
					}
				}
				t.Logf("let in, in each %d seconds: %v", window, paces)
				for i, in := range paces {
					if i*window >= 120 && (in < c.least*window || in > c.most*window) || in == 0 {
						t.Errorf("from second %d on: %d a second, want %d to %d", i*window, in/window, c.least, c.most)
					}
				}
				if got := n.Machine.Stats().Unfinished; got != n.open {
					t.Errorf("%d are unfinished, and were %d", got, n.open)
				}
			})
		})
	}
}

// TestFullNodesRefuse holds R14: a node that has no room for outcomes refuses what is new, with
// a time to come back, until it looks again as the leader.
func TestFullNodesRefuse(t *testing.T) {
	x := newTrio(t, nil)
	leader := x.leader(nil)
	for _, n := range x.nodes {
		if n == leader {
			continue // it looks by itself
		}
		n.full.Store(true)
		var busy *coordinator.BusyError
		if err := n.admit(); !errors.As(err, &busy) || busy.RetryAfter != fullDelay {
			t.Errorf("a new transaction where there is no room: %v", err)
		}
	}
	leader.full.Store(true)
	x.await("the next look, which finds room", func() bool { return !leader.full.Load() })
	x.submit(transfer(newID()))
}
