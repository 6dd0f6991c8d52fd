package batching

import (
	"time"

	"github.com/decree-tx/decree/fsm/txn"
)

const (
	// A window ends once it has covered this much busy time and this many decisions.
	windowTime      = 250 * time.Millisecond
	windowDecisions = 16
	// minPresent is the mean number of submissions below which both ways behave the same.
	minPresent = 1.5
	// The time between trials starts at firstInterval, and grows while they confirm the choice. A trial without
	// batches delays the clients of a hot row, so it becomes rare.
	firstInterval    = time.Second
	intervalGrowth   = 4
	longestBatching  = 10 * time.Minute
	longestSuspended = 30 * time.Second
	// A score differs clearly from another by this factor. The load has changed if that lasts for changedWindows.
	clearFactor    = 3
	changedWindows = 3
	// Batches use few connections, so a trial without them may first have to open more. It gets a second window
	// unless it was slower by this factor.
	coldFactor = 5
)

// choice decides whether to batch by measuring both ways. Batches lose if many members fail, statements are slow,
// rows are locked from outside, or the database has idle cores, and one comparison covers all of these causes.
//
// Now and then, and when the load changes, one window is a trial of the other way. The better score continues.
type choice struct {
	suspended bool // in the current window
	trial     bool
	extended  bool // the trial is in its second window
	resuming  bool // no batch has started since the last suspension

	present   int // submissions
	countedAt time.Time
	window    window

	recent       window // the last window that was not a trial
	usual        window // the winner of the last trial
	unusual      int    // consecutive windows that differed clearly from that
	backlogLimit int    // the number of submissions at which a trial without batches is given up
	interval     time.Duration
	sinceTrial   time.Duration // counts only concurrent load
}

type window struct {
	busy      time.Duration
	waited    time.Duration // summed over the submissions, including those that are stuck
	decisions int
	// slowLock is set if a batch has waited long for the queue's own locks. Alone, each member would wait that long,
	// so a trial could stall the clients for seconds.
	slowLock bool
}

func (w window) meanPresent() float64 { return float64(w.waited) / float64(w.busy) }

func (w window) rate() float64 { return float64(w.decisions) / max(w.busy, 1).Seconds() }

// score is the rate divided by the mean latency, which Kleinrock calls power. Neither is enough alone: the clients
// set the rate while decree keeps up, and the admission sets the latency when it does not.
func (w window) score() float64 {
	return w.rate() * float64(w.decisions) / max(w.waited, 1).Seconds()
}

func (c *choice) count(now time.Time) {
	if c.present > 0 {
		elapsed := now.Sub(c.countedAt)
		c.window.busy += elapsed
		c.window.waited += elapsed * time.Duration(c.present)
	}
	c.countedAt = now
}

// arrive also ends the window. A decision would be a bad time for that, because it may be only the first of its batch.
func (c *choice) arrive(now time.Time) {
	c.count(now)
	switch w := c.window; {
	case c.trial && c.suspended && c.present > c.backlogLimit:
		c.endTrial(window{})
	case w.busy >= windowTime && w.decisions >= windowDecisions && (!c.resuming || c.present < 2):
		c.window = window{}
		c.review(w)
	}
	c.present++
}

func (c *choice) leave(decided bool, now time.Time) {
	c.count(now)
	if c.present--; decided {
		c.window.decisions++
	}
}

// batchStarted restarts the first window after a suspension, which has so far measured those that ran alone.
func (c *choice) batchStarted(now time.Time) {
	if c.resuming {
		c.resuming, c.window, c.countedAt = false, window{}, now
	}
}

func (c *choice) review(w window) {
	switch concurrent := w.meanPresent() >= minPresent; {
	case c.trial && c.suspended && !concurrent: // The load has ended, which is no reason to suspend batches.
		c.endTrial(c.recent)
	case c.trial && c.suspended && !c.extended && w.score() <= c.recent.score() && w.rate() > c.recent.rate()/coldFactor:
		c.extended = true
	case c.trial:
		c.endTrial(w)
	case concurrent && !w.slowLock:
		c.recent, c.backlogLimit = w, 2*max(int(w.meanPresent()), c.present)+txn.MaxMembers
		if c.loadChanged(w) {
			c.unusual++
		} else {
			c.unusual = 0
		}
		c.sinceTrial += w.busy
		if c.trial = c.unusual == changedWindows || c.sinceTrial >= c.interval; c.trial {
			c.toggle()
		}
	}
}

// loadChanged compares a window with the last trial's winner. A backlog alone lowers the score too, but must not
// stop the batches that are working it off.
func (c *choice) loadChanged(w window) bool {
	worse, better := w.score() < c.usual.score()/clearFactor, w.score() > c.usual.score()*clearFactor
	if c.suspended {
		return worse || better
	}
	return worse && w.rate() < c.usual.rate()*2/3
}

func (c *choice) endTrial(trial window) {
	c.trial, c.extended, c.unusual = false, false, 0
	if trial.score() > c.recent.score() {
		// A second trial follows soon, because a stall or an outage may have decided this one.
		c.usual, c.interval = trial, firstInterval
	} else {
		c.toggle()
		c.usual, c.interval = c.recent, max(c.interval, firstInterval)*intervalGrowth
		if trial.score() < c.recent.score()/clearFactor {
			c.interval *= intervalGrowth
		}
	}
	if c.interval = min(c.interval, longestBatching); c.suspended {
		c.interval = min(c.interval, longestSuspended)
	}
	c.sinceTrial = 0
}

func (c *choice) toggle() { c.suspended, c.resuming = !c.suspended, c.suspended }
