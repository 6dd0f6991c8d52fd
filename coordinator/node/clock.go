package node

import (
	"context"
	"sync"
	"time"

	"github.com/decree-tx/decree/fsm/txn"
)

const (
	// observationTime is how long entries must agree on cluster time before this node trusts it over its own
	// wall clock. Entries that are replayed after a restart carry old times and arrive all at once, whereas a
	// live leader writes the current time at least every retentionInterval.
	observationTime = 2 * retentionInterval
	// observationSlack is how late an entry may be applied and still confirm the observed time.
	observationSlack = 5 * time.Second
	// clockTolerance is the difference up to which two clocks count as agreeing. It is well below
	// overfullRetention, so a step of this size cannot move the horizon past new txids.
	clockTolerance = 10 * time.Second
)

// epochTime returns the cluster time at which a new leader begins.
//
// Cluster time has to follow the wall clocks, because the cluster may have been off for any length
// of time. But a step forward is permanent: it moves the horizon, which participants store too. So
// a leader whose clock disagrees with cluster time uses the time that a majority of the clocks has
// reached. An error means that no majority responded.
func (n *Node) epochTime(ctx context.Context) (txn.Time, error) {
	state := n.Machine.Cluster()
	observed, confirmed := n.clock.now()
	// The cluster that a restore replaced may have been ahead of all wall clocks.
	known := max(observed, state.Now, state.Restored.Until.Add(-txn.MaxSkew))
	wall := txn.Time(n.cfg.Wall().UnixNano())
	if ahead := wall.Sub(known); ahead <= clockTolerance && (confirmed || ahead >= -clockTolerance) {
		return max(wall, known), nil
	}
	majority, err := n.Cluster.MajorityClock(ctx, clockTolerance)
	if err != nil {
		return 0, err
	}
	agreed := txn.Time(majority.UnixNano())
	if off := n.cfg.Wall().Sub(majority); off.Abs() > clockTolerance {
		n.logger.Warn("ignoring this node's wall clock because a majority of the nodes does not confirm it; compare the clocks with decree doctor", "offset", off)
	}
	switch ahead := agreed.Sub(known); {
	case confirmed && ahead > n.retention.Load().Period/2:
		// The cluster was not off, so the clocks may share a wrong time source.
		n.logger.Warn("ignoring the wall clocks because they are too far ahead of cluster time; if they are correct, restart all nodes", "ahead", ahead)
		return known, nil
	case ahead < -clockTolerance:
		n.logger.Warn("cluster time is ahead of the wall clocks, and cannot go back", "ahead", -ahead)
	}
	return max(agreed, known), nil
}

// clock estimates cluster time from the headers of the entries that this node applies, and from the monotonic
// clock between entries. A new leader checks its wall clock against this estimate. Otherwise a wall clock that
// is days ahead would permanently advance cluster time and the horizon, and all new txids would be rejected as
// expired (R11).
type clock struct {
	watch stopwatch // set once by newClock

	mu sync.Mutex // guards the fields below
	// offset is cluster time minus the stopwatch's reading. An entry is applied some time after its header was
	// written, so the largest observed offset is the most accurate.
	offset   time.Duration
	since    time.Duration // stopwatch reading when this offset was first observed, within the slack
	last     time.Duration // stopwatch reading when an entry last confirmed it
	observed bool          // offset is valid
}

func newClock(suspendedTime func() time.Duration) *clock {
	return &clock{watch: startStopwatch(suspendedTime)}
}

// observe records the cluster time of an entry that is being applied.
func (c *clock) observe(t txn.Time) {
	now := c.watch.elapsed()
	offset := t.Sub(txn.Time(now))
	c.mu.Lock()
	defer c.mu.Unlock()
	switch {
	case !c.observed, offset > c.offset+observationSlack:
		c.observed, c.offset, c.since, c.last = true, offset, now, now
	case offset >= c.offset-observationSlack:
		c.offset, c.last = max(c.offset, offset), now
	}
}

// now returns the estimated cluster time, and whether a live leader has confirmed it. An unconfirmed time may
// come from replayed entries, so it is only a lower bound.
func (c *clock) now() (txn.Time, bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return txn.Time(c.offset + c.watch.elapsed()), c.last-c.since >= observationTime
}

// stopwatch measures elapsed time, including any time in which the machine was suspended. The monotonic clock
// stops during a suspend, so a leader that resumed after a night would reject every new txid as being in the
// future.
type stopwatch struct {
	suspendedTime    func() time.Duration // total since the machine booted
	began            time.Time
	suspendedAtStart time.Duration
}

func startStopwatch(suspendedTime func() time.Duration) stopwatch {
	return stopwatch{suspendedTime: suspendedTime, began: time.Now(), suspendedAtStart: suspendedTime()}
}

func (s stopwatch) elapsed() time.Duration {
	return time.Since(s.began) + s.suspendedTime() - s.suspendedAtStart
}
