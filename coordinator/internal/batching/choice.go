package batching

import "time"

const (
	// A window ends once it has covered this much busy time and this many decisions.
	windowTime      = 250 * time.Millisecond
	windowDecisions = 16
	// minPresent is the mean number of submissions below which both ways behave the same.
	minPresent = 1.5
	// The time between trials starts at firstInterval, and grows while they confirm the choice. A trial without
	// batches delays the clients of a hot row, so it becomes rare.
	firstInterval    = 2 * time.Second
	intervalGrowth   = 4
	longestBatching  = 10 * time.Minute
	longestSuspended = 30 * time.Second
	// A latency differs clearly from another by this factor. The load has changed if that lasts for changedWindows.
	clearFactor    = 2
	changedWindows = 3
)

// choice decides whether to batch by measuring both ways. Batches lose if many members fail, statements are slow,
// rows are locked from outside, or the database has idle cores, and one comparison covers all of these causes.
//
// The measure is the mean time from arrival to decision. It follows from the number of submissions present and the
// rate of decisions (Little's law), and so includes those that are stuck. For a fixed number of clients, it is
// inversely proportional to the throughput.
//
// Now and then, and when the load changes, one window is a trial of the other way. The faster way continues.
type choice struct {
	suspended bool // in the current window
	trial     bool
	resuming  bool // no batch has started since the last suspension

	present   int
	countedAt time.Time
	window    window

	recent    time.Duration // the latency in the last window that was not a trial
	usual     time.Duration // the winner's latency at the last trial
	unusual   int           // consecutive windows that differed clearly from that
	interval  time.Duration
	nextTrial time.Time
}

type window struct {
	busy      time.Duration
	waited    time.Duration // summed over the submissions
	decisions int
}

func (c *choice) count(now time.Time) {
	if c.present > 0 {
		elapsed := now.Sub(c.countedAt)
		c.window.busy += elapsed
		c.window.waited += elapsed * time.Duration(c.present)
	}
	c.countedAt = now
}

func (c *choice) arrive(now time.Time) {
	c.count(now)
	// A window ends at an arrival, because a decision may be only the first of its batch.
	if w := c.window; w.busy >= windowTime && w.decisions >= windowDecisions {
		c.window = window{}
		if float64(w.waited) >= minPresent*float64(w.busy) || c.trial {
			c.review(w.waited/time.Duration(w.decisions), now)
		}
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

func (c *choice) review(latency time.Duration, now time.Time) {
	if c.trial {
		c.endTrial(latency, now)
		return
	}
	c.recent = latency
	if latency > c.usual*clearFactor || c.suspended && latency < c.usual/clearFactor {
		c.unusual++
	} else {
		c.unusual = 0
	}
	if c.trial = c.unusual == changedWindows || !now.Before(c.nextTrial); c.trial {
		c.toggle()
	}
}

func (c *choice) endTrial(latency time.Duration, now time.Time) {
	if latency < c.recent {
		c.interval = 0
	} else {
		c.toggle()
	}
	c.trial, c.usual, c.unusual = false, min(latency, c.recent), 0
	c.interval = max(c.interval*intervalGrowth, firstInterval)
	if max(latency, c.recent) > c.usual*clearFactor {
		c.interval *= intervalGrowth
	}
	if c.interval = min(c.interval, longestBatching); c.suspended {
		c.interval = min(c.interval, longestSuspended)
	}
	c.nextTrial = now.Add(c.interval)
}

func (c *choice) toggle() { c.suspended, c.resuming = !c.suspended, c.suspended }
