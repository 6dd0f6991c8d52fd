package batching

import "time"

// Batches that keep up still make each member wait for others, which is pointless if they share no rows. A queue
// finds that out while its batches continue: a member, the probe, runs alone as soon as a batch holds all of its
// locks. A probe that needs one of those locks ends a whole commit later than one that does not.

const (
	// minDelayed is how many members must have waited for a batch before a suspension is worth trying.
	minDelayed = 16
	// The more a hot row would gain from batches, the smaller is the share of members that can overload it by running
	// alone. A suspension needs probesPerGain quick probes in a row for each unit of cost.gain above harmlessGain.
	harmlessGain, probesPerGain, maxProbes = 2, 3, 12
)

// probes is the evidence that the members of a queue share no rows.
type probes struct {
	from  time.Time     // when the queue may start to gather it
	pause time.Duration // before from; it doubles with each lock wait

	delayed int     // the members that have had to wait, less those that found the queue idle
	gain    float64 // the highest of the recent batches
	quick   int
}

// planProbes returns how many members a batch that could have this size should leave behind as probes. The number
// doubles while they are quick.
func (q *queue) planProbes(size int, now time.Time) int {
	p, gain := &q.probes, q.cost.gain(size)
	if q.cost.committedAt.IsZero() { // Nothing has been measured, so assume the worst.
		p.gain = float64(size)
		return 0
	}
	if p.gain = max(p.gain*0.9, gain); gain <= harmlessGain || now.Before(p.from) {
		return 0
	}
	return min(1+p.quick, size/3, maxProbes/3)
}

// sendProbes must be called when a batch has got all of its locks.
func (q *queue) sendProbes(n int, now time.Time) {
	for ; n > 0 && len(q.waiting) > 0; n, q.waiting = n-1, q.waiting[1:] {
		q.waiting[0].probe = true
		q.leave(q.waiting[:1], now)
	}
}

func (q *queue) probeCommitted(m *Member, now time.Time) {
	if q.cost.committedAt.After(m.aloneAt) { // The next batch has waited for it, which is not the fault of batches.
		q.period.committing += now.Sub(q.cost.committedAt)
	}
	if p := &q.probes; now.Sub(m.aloneAt) <= q.cost.commit+q.cost.member() {
		p.quick++
	} else {
		p.postpone(now)
	}
}

// postpone records that a probe or a batch has waited for a lock.
func (p *probes) postpone(now time.Time) {
	if !now.Before(p.from) {
		p.pause = min(max(2*p.pause, firstPause), longestInterval)
		p.restart(now.Add(p.pause))
	}
}

func (p *probes) restart(at time.Time) { p.from, p.delayed, p.quick = at, 0, 0 }

// conclusive reports whether members keep waiting for batches that they do not need.
func (p *probes) conclusive(now time.Time) bool {
	return !now.Before(p.from) && p.delayed >= minDelayed && float64(p.quick) >= min(probesPerGain*(p.gain-harmlessGain), maxProbes)
}
