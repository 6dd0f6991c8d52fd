package node

import (
	"context"
	"sync"
	"time"

	"github.com/decree-tx/decree/fsm/txn"
)

const (
	// observationTime is for how long entries must have agreed on cluster time before this
	// node judges its own wall clock by it. Entries that are replayed after a restart tell an
	// old time, all of them at once; a live leader tells the present time at least every
	// retentionInterval.
	observationTime = 2 * retentionInterval
	// observationSlack is how late an entry may be applied and still confirm it.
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
	case confirmed && ahead > n.cfg.Retention/2:
		// The cluster was not off, so the clocks may share a wrong time source.
		n.logger.Warn("ignoring the wall clocks because they are too far ahead of cluster time; if they are correct, restart all nodes", "ahead", ahead)
		return known, nil
	case ahead < -clockTolerance:
		n.logger.Warn("cluster time is ahead of the wall clocks, and cannot go back", "ahead", -ahead)
	}
	return max(agreed, known), nil
}

// clock is cluster time as this node observes it, in the headers of the entries that it
// applies. Its own monotonic clock fills the time between them. A new leader compares its wall
// clock with it: a wall clock that is days ahead would move cluster time for good, and with it
// the horizon, and every younger txid would be refused as expired (rule R11).
type clock struct {
	watch stopwatch // set once by newClock

	mu sync.Mutex // guards what follows
	// offset is cluster time minus the watch. An entry is applied some time after its header
	// was made, so that the largest offset observed is the best.
	offset   time.Duration
	since    time.Duration // by the watch: when this offset was first observed, within the slack
	last     time.Duration // by the watch: when an entry last confirmed it
	observed bool          // there is an offset
}

func newClock(suspendedTime func() time.Duration) *clock {
	return &clock{watch: startStopwatch(suspendedTime)}
}

// observe takes the cluster time of an entry that is applied now.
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

// now is the cluster time that was observed. If that may be a replay's, it is only a lower bound,
// and the second result is false.
func (c *clock) now() (txn.Time, bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return txn.Time(c.offset + c.watch.elapsed()), c.last-c.since >= observationTime
}

// stopwatch measures time, the time in which the machine was asleep included. The monotonic
// clock stands still then, and a leader that woke up after a night would refuse every new txid
// as one from the future.
type stopwatch struct {
	suspendedTime    func() time.Duration // in all, since the machine was started
	began            time.Time
	suspendedAtStart time.Duration // asleep until then
}

func startStopwatch(suspendedTime func() time.Duration) stopwatch {
	return stopwatch{suspendedTime: suspendedTime, began: time.Now(), suspendedAtStart: suspendedTime()}
}

func (s stopwatch) elapsed() time.Duration {
	return time.Since(s.began) + s.suspendedTime() - s.suspendedAtStart
}
