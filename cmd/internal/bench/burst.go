package bench

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/decree-tx/decree/fsm/support/async"
)

// Burst is the result of a run in which contention starts and then stops. Times are in seconds,
// and -1 means that the event did not happen during the run.
type Burst struct {
	// Before, Hot and After are commits per second. Hot and After cover the second half of their
	// phase, so Hot is the rate with ordered prepares.
	Before float64 `json:"commits_per_s_before"`
	Hot    float64 `json:"commits_per_s_hot"`
	After  float64 `json:"commits_per_s_after"`
	// Adapted is the time from the start of contention until commits resume at the hot rate.
	Adapted float64 `json:"adapted_s"`
	// Parallel is the time from the end of contention until the last ordered prepare, rounded up
	// to the next poll.
	Parallel float64 `json:"parallel_again_s"`
	// PreparedInOrder, Aborted and Failed count transactions from the start of contention on.
	PreparedInOrder uint64 `json:"prepared_in_order"`
	Aborted         uint64 `json:"aborted"`
	Failed          uint64 `json:"failed"`
}

const (
	// Commits have resumed when resumeWindows windows in a row each reach resumeShare of the hot
	// rate. Several windows are needed because a few transfers commit before the first deadlock.
	resumeWindow  = 50 * time.Millisecond
	resumeWindows = 4
	resumeShare   = 0.5
	// inOrderPoll is how often the nodes' metrics are read after contention has stopped.
	inOrderPoll = 200 * time.Millisecond
	// parallelFor is how long no prepare may be ordered for prepares to count as parallel again.
	parallelFor = 500 * time.Millisecond
)

// burst runs the configured load for the warm-up, moves all transfers to one row per database for
// HotFor, and returns to the configured load for Duration.
func (b *bench) burst(ctx context.Context) error {
	var commits spanLog
	t := b.traffic()
	l := newLoad(func(ctx context.Context, n uint64) (answer, error) {
		began := time.Now()
		a, err := t.run(ctx, n)
		if a == committed {
			commits.add(began, time.Now())
		}
		return a, err
	})
	began := time.Now()
	l.start(ctx, b.cfg.Steps[0], b.cfg.InFlight)
	b.watch(ctx, l, b.cfg.Warmup, "before contention")
	inOrderBefore, errBefore := b.cluster.preparedInOrder(ctx)

	hot := &b.cluster.ledgers.transfers.hot
	hot.Store(true)
	started := time.Now()
	outcomes := b.watch(ctx, l, b.cfg.HotFor, "one hot row")
	hot.Store(false)
	stopped := time.Now()

	parallel, inOrder, err := b.watchOrder(ctx, stopped)
	ended := time.Now()
	l.stop()
	if err := errors.Join(errBefore, err, ctx.Err()); err != nil {
		return err
	}
	outcomes.add(l.tally.cut())
	spans := commits.read()
	result := Burst{
		Before: lateRate(spans, began, started), Hot: lateRate(spans, started, stopped), After: lateRate(spans, stopped, ended),
		Parallel: parallel, PreparedInOrder: uint64(inOrder - inOrderBefore),
		Aborted: outcomes.answers[aborted], Failed: outcomes.answers[failed],
	}
	result.Adapted = resumedAfter(spans, started, stopped, result.Hot)
	b.report.Bursts = append(b.report.Bursts, result)
	return nil
}

// watchOrder polls the count of ordered transactions for Duration. It returns the seconds from
// stopped until the count last grew, or -1 if it was still growing at the end, and the final count.
func (b *bench) watchOrder(ctx context.Context, stopped time.Time) (seconds, count float64, err error) {
	b.say("contention has stopped; waiting for parallel prepares")
	if count, err = b.cluster.preparedInOrder(ctx); err != nil {
		return 0, 0, err
	}
	grew := stopped
	for time.Since(stopped) < b.cfg.Duration {
		async.Sleep(ctx, inOrderPoll)
		now, err := b.cluster.preparedInOrder(ctx)
		if err != nil {
			return 0, 0, err
		}
		if now > count {
			count, grew = now, time.Now()
		}
	}
	if grew.After(stopped) && time.Since(grew) < parallelFor {
		return -1, count, nil
	}
	return grew.Sub(stopped).Seconds(), count, nil
}

// lateRate returns the commits per second in the second half of a phase.
func lateRate(commits []span, from, to time.Time) float64 {
	half := to.Sub(from) / 2
	count := 0.0
	for _, c := range commits {
		if c.answered.After(from.Add(half)) && !c.answered.After(to) {
			count++
		}
	}
	return ratio(count, half.Seconds())
}

// resumedAfter returns the seconds from started until the commit with which commits resume at
// the given rate, or -1 if they never do. It ignores transfers that began before started, because
// those do not use the hot row.
func resumedAfter(commits []span, started, stopped time.Time, rate float64) float64 {
	var times []time.Duration
	for _, c := range commits {
		if !c.began.Before(started) && c.answered.Before(stopped) {
			times = append(times, c.answered.Sub(started))
		}
	}
	slices.Sort(times)
	least := max(1, resumeShare*rate*resumeWindow.Seconds())
	for _, first := range times {
		steady := true
		for w := range time.Duration(resumeWindows) {
			from, _ := slices.BinarySearch(times, first+w*resumeWindow)
			to, _ := slices.BinarySearch(times, first+(w+1)*resumeWindow)
			steady = steady && float64(to-from) >= least
		}
		if steady {
			return first.Seconds()
		}
	}
	return -1
}
