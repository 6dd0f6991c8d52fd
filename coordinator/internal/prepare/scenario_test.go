package prepare_test

import (
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/decree-tx/decree/participants/participanttest/tier"
)

// payments go to one merchant's row.
func payments(rate float64, databases ...string) tenant {
	return tenant{databases: databases, rate: rate, timeout: 3 * time.Second, batch: true, statement: ms / 5, hot: 1, hotAt: []string{"b"}}
}

func onSlowDisks(tenants ...tenant) load {
	return load{sync: 20 * ms, connections: 28, anonymous: true, tenants: tenants, disturbance: calm, length: 30 * time.Second}
}

func TestTenantWhoseWorkersTimeOutDoesNotStopOthers(t *testing.T) {
	// At the lower rate, no payment overtakes the workers before they have lowered the limit.
	for rate, longest := range map[float64]time.Duration{3: 100 * ms, 0.08: heldUp} {
		l := onSlowDisks(payments(0, "b"), payments(rate, "b"))
		l.tenants[0].workers, l.disturbance, l.lasts = 20, slowTenant, time.Minute
		for i := range l.tenants {
			l.tenants[i].batch, l.tenants[i].hot, l.tenants[i].timeout = false, 0, 8*time.Second
		}
		if others := simulate(l, allOn)[1]; others.failed > 0 || others.slowest > longest {
			t.Errorf("at %v a second: %v", rate, others)
		}
	}
}

func TestBatchesThatKeepUpWithAHotRowAreNeverSuspended(t *testing.T) {
	tier.From(t, tier.CI)
	for seed := range uint64(12) {
		l := onSlowDisks(payments([]float64{60, 120, 500}[seed%3], "a", "b"))
		l.seed = seed
		w := newWorld(l, allOn).withClients()
		if got := w.finish()[0]; got.failed > 0 || w.suspensions > 0 {
			t.Errorf("%s: %d suspensions, %v", l, w.suspensions, got)
		}
	}
}

func TestBatchesReturnWhenARowBecomesHot(t *testing.T) {
	tier.From(t, tier.CI)
	for _, rate := range []float64{60, 120, 400} {
		for _, hot := range []float64{0.3, 1} {
			l := onSlowDisks(payments(rate, "a", "b"))
			l.tenants[0].hot = 0
			w, suspended := newWorld(l, allOn).withClients(), false
			w.after(15*time.Second, func() { w.tenants[0].hot, suspended = hot, w.batched < 100 })
			if got := w.finish()[0]; !suspended || got.failed > 0 {
				t.Errorf("%s: suspended before %t, %v", l, suspended, got)
			}
		}
	}
}

func TestQueuesThatShareARowKeepBatching(t *testing.T) {
	tier.From(t, tier.CI)
	for seed := range uint64(20) {
		d := []disturbance{calm, lockedTable}[seed%2]
		l := onSlowDisks(payments(40, "a", "b"), payments(40, "b"), payments(40, "b", "c"))
		l.seed, l.disturbance, l.lasts = seed, d, 2*time.Second
		if got := simulate(l, allOn).total(); got.final < 540 || d == calm && got.failed > 0 {
			t.Errorf("seed %d, %s: %v", seed, d, got)
		}
	}
}

func TestBacklogOfSlowStatementsDrainsInBatches(t *testing.T) {
	l := onSlowDisks(payments(40, "a", "b"))
	l.tenants[0].statement, l.tenants[0].timeout, l.disturbance, l.lasts = 12*ms, 15*time.Second, lockedTable, 2*time.Second
	if got := simulate(l, allOn)[0]; got.failed > 0 || got.final < 190 {
		t.Error(got)
	}
}

func TestFullBatchQueueDoesNotDelayOtherWork(t *testing.T) {
	tier.From(t, tier.CI)
	l := onSlowDisks(payments(500, "a", "b"), payments(20, "b"))
	l.tenants[0].statement, l.tenants[0].timeout, l.tenants[1].hot, l.tenants[1].batch = 4*ms, 5*time.Second, 0, false
	if got := simulate(l, allOn); got[0].final < 900 || got[0].failed == 0 || got[1].failed > 0 || got[1].slowest > 100*ms {
		t.Error(got)
	}
}

func TestIdentityWithQuickWorkGetsMoreTurns(t *testing.T) {
	tier.From(t, tier.CI)
	l := onSlowDisks(payments(100, "b"), payments(100, "b"))
	l.anonymous, l.tenants[0].statement = false, 500*ms
	for i := range l.tenants {
		l.tenants[i].batch, l.tenants[i].hot, l.tenants[i].timeout = false, 0, 15*time.Second
	}
	if got := simulate(l, allOn)[1]; got.failed > 0 || got.slowest > heldUp {
		t.Error(got)
	}
}

func TestWaitingClientsGetTheFasterWay(t *testing.T) {
	tier.From(t, tier.CI)
	for _, c := range []struct {
		clients   int
		statement time.Duration
		hot, gain float64
	}{{2, ms, 0, 0.9}, {4, ms / 5, 0, 0.9}, {16, 2 * ms, 0, 0.9}, {32, 30 * ms, 0, 0.9}, {8, 400 * ms, 0, 0.9}, {8, ms, 1, 3.2}, {64, ms, 1, 14}} {
		served := func(m mechanisms) float64 {
			l := onSlowDisks(payments(0, "a", "b"))
			l.tenants[0].statement, l.tenants[0].hot, l.tenants[0].timeout = c.statement, c.hot, 15*time.Second
			w, random := newWorld(l, m), rand.New(rand.NewPCG(0, 0))
			for range c.clients {
				w.work(func() *request { return l.newRequest(0, random, w.elapsed) }, ms/2)
			}
			return float64(w.finish()[0].served)
		}
		if gain := served(allOn) / served(mechanisms{admission: true}); gain < c.gain {
			t.Errorf("%+v: batches give %.2f times the rate", c, gain)
		}
	}
}

// The times are those of make bench WHAT=batch, which commits about 2,400 transfers a second without batches.
func TestRatesWhenTheCPUIsTheLimit(t *testing.T) {
	tier.From(t, tier.CI)
	for _, c := range []struct {
		clients                     int
		statement                   time.Duration
		hot, rejected, locked, gain float64
	}{
		{clients: 64, gain: 2.9}, {clients: 32, gain: 2}, {clients: 8, gain: 0.97}, {clients: 1, gain: 1}, {clients: 64, hot: 1, gain: 10},
		{clients: 64, locked: 0.01, gain: 0.9}, {clients: 64, rejected: 0.5, gain: 0.9}, {clients: 64, statement: 5 * ms, gain: 0.9},
	} {
		served := func(m mechanisms) float64 {
			l := onSlowDisks(payments(0, "a", "b"))
			p := &l.tenants[0]
			p.statement, p.hot, p.rejected, p.timeout = c.statement, c.hot, c.rejected, 15*time.Second
			l.sync, l.cpu, l.lockedRows, l.rowHints, l.length = ms/10, 85*time.Microsecond, c.locked, true, 6*time.Second
			w, random := newWorld(l, m), rand.New(rand.NewPCG(0, 0))
			for range c.clients {
				w.work(func() *request { return l.newRequest(0, random, w.elapsed) }, ms/10)
			}
			return float64(w.finish()[0].final)
		}
		on, off := served(allOn), served(withoutBatches)
		if t.Logf("%+v: %.0f served, and %.0f without batches", c, on, off); on < c.gain*off {
			t.Errorf("%+v: batches give %.2f times the rate", c, on/off)
		}
	}
}

// Alone, a payment holds the rows for so long that only a quarter of the load would commit.
func TestHotRowKeepsItsRateAfterAnInterruption(t *testing.T) {
	tier.From(t, tier.CI)
	for _, kind := range []interruption{coldStart, leaderChange, stalledLeader, pausedWriters} {
		for seed := range uint64(12) {
			l := onSlowDisks(payments(60, "a", "b"))
			l.seed, l.sync, l.rowHints, l.tenants[0].hotAt, l.tenants[0].timeout = seed, 15*ms, seed%2 == 0, []string{"a", "b"}, 15*time.Second
			l.interruption, l.breakFor, l.connectTime = kind, 2*time.Second, 50*ms
			if kind != coldStart {
				l.breakAt = 4*time.Second + time.Duration(seed)*7*ms
			}
			if seed%3 == 0 { // An orphan keeps the row for a while.
				l.disturbance, l.lasts = lockedRow, l.breakAt+l.breakFor+time.Second-disturbAt
			}
			l.length = l.breakAt + l.breakFor + 2*time.Second + finalPeriod
			if got := simulate(l, allOn)[0]; got.failed > 0 || got.final < 290 || got.slowest > 9*time.Second {
				t.Errorf("%s\n%v", l, got)
			}
		}
	}
}

// Lock timeouts leave each payment's next attempt less time. In queues of their own, those would compete with the others.
func TestRetriedPaymentsStayInTheirQueue(t *testing.T) {
	l := generateHarsh(11514) // A disk stalls for six seconds under a hot row, and the timeout is eight.
	if got := simulate(l, allOn)[0]; got.failed > 0 {
		t.Error(got)
	}
}

// The orders are those of make bench WHAT=overload, whose capacity is 28 a second.
func TestOverloadOfSlowMembersKeepsItsCapacity(t *testing.T) {
	tier.From(t, tier.CI)
	for _, rate := range []float64{56, 280} {
		for _, timeout := range []time.Duration{3 * time.Second, 15 * time.Second} {
			l := onSlowDisks(payments(rate, "b"), payments(10, "a"))
			l.sync, l.connections, l.tenants[0].statement, l.tenants[0].timeout = ms, 7, 250*ms, timeout
			l.tenants[0].hot, l.tenants[1].hot = 0, 0
			on, off := simulate(l, allOn), simulate(l, withoutBatches)
			if on[0].served < off[0].served*97/100 || on[1].failed > 0 {
				t.Errorf("%v a second, timeout %s: %v, but without batches %v", rate, timeout, on, off)
			}
		}
	}
}

func TestLockedRowDoesNotFailOtherPayments(t *testing.T) {
	for _, rate := range []float64{4, 12} {
		l := onSlowDisks(payments(rate, "b"), payments(20, "b"))
		l.tenants[1].hot, l.disturbance, l.lasts = 0, lockedRow, 10*time.Second
		if got := simulate(l, allOn)[1]; got.failed > 0 {
			t.Errorf("with %v a second at the locked row: %v", rate, got)
		}
	}
}

func TestBacklogBehindHangingStatementsIsServed(t *testing.T) {
	if got := simulate(generate(555), allOn)[0]; got.served < 700 {
		t.Error(got)
	}
}

// Each load runs with several seeds, because one unlucky run says little.
func TestBusyRowWithSlowStatements(t *testing.T) {
	tier.From(t, tier.CI)
	for name, c := range map[string]struct {
		rate, slow, rejected float64
		statement, mean      time.Duration
		hotAt                []string
	}{
		"a few are slower":   {100, 0.05, 0, 4 * ms, 32 * ms, []string{"b"}},
		"it needs batches":   {92, 0, 0.02, 8 * ms, 40 * ms, []string{"b"}},
		"batches are wasted": {60, 0.05, 0.1, 8 * ms, 900 * ms, []string{"b"}},
		// After a deadlock, passes are sequential and take as long as the payments alone.
		"in two databases": {80, 0.05, 0, 4 * ms, 5 * time.Second, []string{"a", "b"}},
	} {
		var all outcomes
		for seed := range uint64(6) {
			p := payments(c.rate, "a", "b")
			p.statement, p.slow, p.rejected, p.hotAt = c.statement, c.slow, c.rejected, c.hotAt
			p.timeout = 15 * time.Second
			l := onSlowDisks(p)
			l.seed, l.sync = seed, ms
			all = append(all, simulate(l, allOn)...)
		}
		if got := all.total(); got.failed > 0 || got.mean() > c.mean {
			t.Errorf("%s: %v, want a mean of at most %s", name, got, c.mean)
		}
	}
}

func TestSlowStatementsOnPartlySharedRowsRunAlone(t *testing.T) {
	l := generate(548)
	l.disturbance, l.length = calm, time.Minute
	if on, off := simulate(l, allOn)[0], simulate(l, mechanisms{admission: true})[0]; on.served < off.served*85/100 {
		t.Errorf("%v, but without batches %v", on, off)
	}
}

func TestBatchesAreSuspendedSoonAfterStatementsBecomeSlow(t *testing.T) {
	tier.From(t, tier.CI)
	for at := 8 * time.Second; at < 20*time.Second; at += 2 * time.Second {
		l := onSlowDisks(payments(120, "a", "b"))
		l.sync, l.tenants[0].statement = 2*ms, 3*ms
		w := newWorld(l, allOn).withClients()
		w.after(at, func() { w.tenants[0].hot, w.tenants[0].statement = 0, 30*ms })
		if got := w.finish()[0]; got.failed > 0 {
			t.Errorf("after %s on a hot row: %v", at, got)
		}
	}
}

func TestHotRowAlternatesWithSlowStatements(t *testing.T) {
	tier.From(t, tier.CI)
	for seed := range uint64(20) {
		l, slow := onSlowDisks(payments(40, "a", "b")), payments(40, "a", "b")
		slow.hot, slow.statement = 0, 60*ms
		l.seed, l.sync, l.bursty, l.phases = seed, 10*ms, true, []tenant{slow, payments(60, "a", "b")}
		if got := simulate(l, allOn)[0]; got.failed > 0 || got.mean() > 200*ms {
			t.Errorf("seed %d: %v", seed, got)
		}
	}
}

// After each renewal, the quickest statements end first, which must not look like a change of the load.
func TestPoolWithStatementsOfMixedSpeedStaysSuspended(t *testing.T) {
	tier.From(t, tier.CI)
	pool := payments(0, "a", "b")
	pool.workers, pool.hot, pool.statement, pool.slow = 64, 0, 20*ms, 0.1
	l := onSlowDisks(pool)
	l.sync, l.bursty, l.length = 10*ms, true, 40*time.Second
	w := newWorld(l, allOn).withClients()
	if on, off := w.finish()[0], simulate(l, mechanisms{admission: true})[0]; on.served < off.served*93/100 || w.suspensions > 6 {
		t.Errorf("%v with %d suspensions, but without batches %v", on, w.suspensions, off)
	}
}

// inBursts runs 64 clients for 1.5 seconds in every 10, as a periodic job would. Each burst has the next of the tenants.
func inBursts(m mechanisms, seed uint64, bursts ...tenant) outcome {
	const interval = 10 * time.Second
	l := onSlowDisks(bursts[0])
	l.seed, l.sync = seed, 2*ms
	w, random := newWorld(l, m), rand.New(rand.NewPCG(seed, 0))
	for i, t := range bursts {
		w.after(time.Duration(i)*interval, func() {
			w.tenants[0], w.length = t, w.elapsed+1500*ms
			for range 64 {
				w.work(func() *request { return l.newRequest(0, random, w.elapsed) }, ms/2)
			}
		})
	}
	return w.finish()[0]
}

func TestSuspensionIsRenewedAfterAnIdlePeriod(t *testing.T) {
	tier.From(t, tier.CI)
	slow := payments(0, "a", "b")
	slow.hot, slow.statement = 0, 30*ms
	bursts := slices.Repeat([]tenant{slow}, 10)
	on, off := inBursts(allOn, 0, bursts...), inBursts(mechanisms{admission: true}, 0, bursts...)
	if on.served < off.served*85/100 {
		t.Errorf("%v, but without batches %v", on, off)
	}
}

func TestRowThatIsHotAfterAnIdlePeriodGetsBatches(t *testing.T) {
	tier.From(t, tier.CI)
	slow, hot := payments(0, "a", "b"), payments(0, "a", "b")
	slow.hot, slow.statement = 0, 30*ms
	for _, hot.hotAt = range [][]string{{"b"}, {"a", "b"}} {
		for seed := range uint64(3) {
			before, all := inBursts(allOn, seed, slow, slow), inBursts(allOn, seed, slow, slow, hot)
			if unbatched := inBursts(mechanisms{admission: true}, seed, hot); all.failed > 0 || all.served-before.served < 4*unbatched.served {
				t.Errorf("hot at %v, seed %d: %v after %v, but without batches %v", hot.hotAt, seed, all, before, unbatched)
			}
		}
	}
}

// Two clients never form a batch, because one runs alone while the other waits for it.
func TestTwoClientsWithSlowStatementsStopTakingTurns(t *testing.T) {
	pair := payments(0, "a", "b")
	pair.workers, pair.hot, pair.statement, pair.timeout = 2, 0, 30*ms, 15*time.Second
	l := onSlowDisks(pair)
	if on, off := simulate(l, allOn), simulate(l, withoutBatches); losesRate(l, on, off) {
		t.Errorf("%v, but without batches %v", on, off)
	}
}
