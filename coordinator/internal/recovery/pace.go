package recovery

import "time"

const (
	// pacedAdoptions keeps a log entry from delaying the transactions behind it by more than a few milliseconds.
	pacedAdoptions = 50
	// pauseRatio leaves four fifths of the time to the transactions.
	pauseRatio = 4
	// maxPause limits the pause after a step that only waited, as it does for a database that hangs.
	maxPause = 200 * time.Millisecond
	// idleAfter is how long after the last transaction a pass returns to full speed.
	idleAfter = 5 * time.Second
)

// Pace slows a [Pass] down while the cluster runs transactions. The zero value is ready to use.
type Pace struct{ resumed, used time.Time }

// Next is called before each step. used reports whether a transaction has begun since the last call. It returns
// how long to pause, and how many commands the step may log.
func (p *Pace) Next(now time.Time, used bool) (pause time.Duration, commands int) {
	if used {
		p.used = now
	}
	commands = PageRows
	if now.Sub(p.used) < idleAfter && !p.resumed.IsZero() {
		pause, commands = min(pauseRatio*now.Sub(p.resumed), maxPause), pacedAdoptions
	}
	p.resumed = now.Add(pause)
	return pause, commands
}
