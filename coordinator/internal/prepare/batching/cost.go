package batching

import (
	"math"
	"time"
)

const (
	// usualMembers is about how many members the long-term means cover.
	usualMembers = 100
	// blockedMembers is larger, because an outside lock may stop only one batch in several.
	blockedMembers = 1000
	// changeFactor separates statements that have become slower from the usual differences between batches.
	changeFactor = 3
	// trendMembers is about how many members count as the latest in a trend.
	trendMembers = 16
)

// cost is the measured time of a queue's batches.
type cost struct {
	commit      time.Duration // from the prepare to the end
	committedAt time.Time     // of the last batch

	// The time of the passes, for each member.
	recent   mean // in the last few batches
	usual    mean // in the long term
	repeated mean // the part of usual that was rolled back because a member was rejected
	blocked  mean // in passes that met an outside lock, which is not part of usual

	streak int // the members that have committed since one did not
}

// mean holds two decaying sums.
type mean struct{ work, members float64 }

func (m mean) value() time.Duration { return time.Duration(m.work / max(m.members, 1)) }

func (m *mean) add(work time.Duration, members, keep float64) {
	m.work, m.members = m.work*keep+float64(work), m.members*keep+members
}

// add records the time of all passes of a batch.
func (c *cost) add(work, blocked time.Duration, size, failedPasses int) {
	n, failed := float64(size), time.Duration(failedPasses)
	// Earlier batches may have been slow for a reason that has passed.
	c.recent.work = min(c.recent.work, 4*float64(work)/n*c.recent.members)
	c.recent.add(work, n, 0.5)
	keep := usualMembers / (usualMembers + n)
	c.usual.add(work, n, keep)
	c.repeated.add(work*failed/(1+failed), n, keep)
	c.blocked.add(blocked, n, blockedMembers/(blockedMembers+n))
}

// member returns the time that each member adds to a batch, which is positive.
func (c *cost) member() time.Duration { return max(c.recent.value(), 1) }

// usualMember is like member, but discounts an unusually slow batch, which is often what starts a suspension.
func (c *cost) usualMember() time.Duration {
	return min(c.member(), max(c.usual.value(), c.member()/changeFactor))
}

// lockDelay returns the time that outside locks add to a batch for each member. It stays well below a commit, which is
// what each member of a hot row takes alone.
func (c *cost) lockDelay() time.Duration { return min(c.blocked.value(), c.commit/4) }

// quick reports whether statements take so little time that differences between batches are mostly noise.
func (c *cost) quick() bool { return c.usualMember() < c.commit/8 }

// slowerThan reports whether batches have become clearly slower than an earlier time for each member.
func (c *cost) slowerThan(member time.Duration) bool {
	return !c.quick() && (c.member() > changeFactor*member || c.usualMember() > member*3/2)
}

// wasteful reports whether repeated passes cost more than the commits that batches save, even on a hot row. No pass
// is measured during a suspension, so the streak shows when the rejections have stopped.
func (c *cost) wasteful() bool {
	return c.commit > 0 && min(c.repeated.value(), c.member()) > c.commit && c.streak < usualMembers/3
}

// gain returns how many times faster a batch is than its members alone, if they all update one row.
func (c *cost) gain(size int) float64 {
	return float64(size) * float64(c.commit+c.member()) / float64(c.commit+time.Duration(size)*c.member())
}

// trend follows the latency of the members that run alone. Its means are geometric, so that a few slow ones hardly count.
type trend struct{ members, all, latest float64 }

// add returns how many times longer the latest members have taken than all of them.
func (t *trend) add(took time.Duration) float64 {
	x := math.Log(float64(max(took, 1)))
	t.members++
	t.all += (x - t.all) / t.members
	t.latest += (x - t.latest) / min(t.members, trendMembers)
	return math.Exp(t.latest - t.all)
}
