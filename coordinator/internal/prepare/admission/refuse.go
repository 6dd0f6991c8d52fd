package admission

import (
	"cmp"
	"fmt"
	"slices"
	"time"
)

// A ticket may wait for as long as it can still finish, so a burst that fits its timeouts commits. If a group
// keeps losing transactions anyway, the load is not a burst. A long queue then adds only latency, so the group
// keeps a short one until the losses stop, as CoDel does.

const (
	// SweepInterval is how often Sweep must be called while Contended is true.
	SweepInterval = 100 * time.Millisecond
	// A group is overloaded once it has had this many losses, spread over this time.
	overloadLosses = 4
	overloadAfter  = time.Second
	// A series of losses ends after lossGap without one, and an overload after overloadFor. Both also end when
	// nothing has had to wait for lossGap.
	lossGap     = 3 * time.Second
	overloadFor = 10 * time.Second
	// shortQueuePart is the part of its timeout that a new ticket of an overloaded group may expect to wait. It may
	// then wait twice as long, so that nearly all refusals are immediate.
	shortQueuePart = 10
	// optimism scales a measured rate, so that a ticket that may just make it is not refused.
	optimism = 1.1
	// The range of Refusal.RetryAfter.
	minRetryAfter = time.Second
	maxRetryAfter = 5 * time.Second
)

// Refusal says why a transaction cannot start. If both names are set, the participant has used up its share of
// the server's slots.
type Refusal struct {
	Participant, Server string
	RetryAfter          time.Duration
}

func (r *resource) refusal() *Refusal {
	why := &Refusal{Server: cmp.Or(r.server, r).name}
	if r.participant != nil {
		why.Participant = r.participant.Name
	}
	return why
}

func (r *Refusal) String() string {
	switch {
	case r.Participant == "":
		return fmt.Sprintf("the prepared-transaction slots of database server %s are all reserved", r.Server)
	case r.Server != "":
		return fmt.Sprintf("transactions that wait for participant %q have reserved most prepared-transaction slots of database server %s", r.Participant, r.Server)
	}
	return fmt.Sprintf("participant %q is overloaded or not responding", r.Participant)
}

// losses is a series of transactions that were refused, or timed out after a long wait.
type losses struct {
	count          int
	began, end     time.Time
	oldest, newest time.Time // the range of their arrivals
	sustained      bool
	timeouts       int           // of admitted transactions
	tooShort       time.Duration // the time that the last of them had left when it was admitted
}

func (g *group) lose(t *Ticket, now time.Time) {
	if now.After(g.losses.end) {
		g.losses = losses{began: now, oldest: t.arrived}
	}
	l := &g.losses
	if l.count++; t.arrived.After(l.newest) {
		l.newest = t.arrived
	}
	// The excess of one burst may be refused bit by bit, but it all arrived together, and nothing follows it.
	l.sustained = l.sustained || l.count >= overloadLosses && l.newest.Sub(l.oldest) >= overloadAfter && g.lastArrival.Sub(l.began) >= overloadAfter
	g.keepUntil = now.Add(lossGap)
	if l.end = g.keepUntil; l.sustained {
		l.end = now.Add(overloadFor)
	}
}

func (g *group) overloaded(now time.Time) bool { return g.losses.sustained && !now.After(g.losses.end) }

// expectedWait returns the time that the group needs to admit a number of units, or 0 if that is not known.
func (g *group) expectedWait(units int, pace window) time.Duration {
	if pace.rate == 0 {
		return 0
	}
	own := 0
	for _, other := range g.at.groups {
		if other.key.identity == g.key.identity {
			own += min(other.units, units)
		}
	}
	// Every identity gets as many turns meanwhile, if it can use them.
	ahead, turns := max(g.at.used-g.at.limit(), 0), 0
	for i, other := range g.at.groups {
		if i == 0 || other.key.identity != g.at.groups[i-1].key.identity {
			turns = own
		}
		used := min(other.units, turns)
		ahead, turns = ahead+used, turns-used
	}
	return time.Duration(float64(ahead) / (pace.rate * optimism) * float64(time.Second))
}

// latestStart returns the time until which a ticket may wait.
func (g *group) latestStart(t *Ticket, pace window, now time.Time) time.Time {
	needs := pace.hold + pace.hold/8
	if l := &g.losses; l.timeouts >= overloadLosses && !now.After(l.end) {
		needs = max(needs, 2*l.tooShort)
	}
	// It may be quicker than the work ahead of it, so it can always wait for a short time.
	short := t.timeout / shortQueuePart
	wait := max(t.deadline.Sub(t.arrived)-needs, short)
	if g.overloaded(now) {
		wait = min(wait, 2*short)
	}
	if t.holdsSpareSlot() {
		wait = min(wait, g.at.silenceLimit())
	}
	return t.arrived.Add(min(wait, t.deadline.Sub(t.arrived)-1))
}

// holdsSpareSlot reports whether a ticket that is not admitted has a prepared branch on a nearly full server.
func (t *Ticket) holdsSpareSlot() bool {
	return slices.ContainsFunc(t.claims, func(cl claim) bool {
		return cl.held > 0 && cl.at.used+cl.at.heldByWaiting > cl.at.slots*(sparePart-1)/sparePart
	})
}

// accepts records the arrival of a new ticket, and reports whether it may wait in the group.
func (g *group) accepts(t *Ticket, now time.Time) bool {
	g.lastArrival = now
	r, pace := g.at, g.at.best(t, now)
	wait := g.expectedWait(g.units, pace)
	silent := now.Sub(r.silentSince) > r.silenceLimit()
	if t.holdsSpareSlot() && silent {
		return false
	}
	if g.overloaded(now) && (wait > t.timeout/shortQueuePart || silent && g.waiting > 0 || t.holdsSpareSlot()) {
		return false
	}
	return !now.Add(wait).After(g.latestStart(t, pace, now))
}

func (c *Controller) refuse(t *Ticket, g *group, now time.Time) {
	r := g.at
	g.lose(t, now)
	r.reportedAt().refusals++
	r.reportedAt().refusedAt = now
	t.Refusal = r.refusal()
	t.Refusal.RetryAfter = min(max(r.best(t, now).hold.Truncate(time.Second), minRetryAfter), maxRetryAfter)
	c.Release(t, now)
}

// drop refuses a waiting ticket, which Next then returns.
func (c *Controller) drop(t *Ticket, now time.Time) {
	c.refuse(t, t.line.group, now)
	c.refused = append(c.refused, t)
}

// TimedOut reports that a ticket's transaction has reached its deadline undecided. A waiting ticket is refused,
// and Next does not return it.
func (c *Controller) TimedOut(t *Ticket, now time.Time) (refused bool) {
	if refused = t.Waiting(); refused {
		c.refuse(t, t.line.group, now)
	} else if t.waitedAt != nil && t.admitted.Sub(t.arrived) > 2*t.timeout/shortQueuePart {
		g := c.group(t, t.waitedAt, now)
		g.lose(t, now)
		g.losses.timeouts, g.losses.tooShort = g.losses.timeouts+1, now.Sub(t.admitted)
	}
	return refused
}

// Displace refuses a recent ticket of the identity that has the most waiting, in favour of an identity that
// has fewer. If at is not nil, the ticket must use that participant. It returns the ticket or nil, and Next does not.
func (c *Controller) Displace(identity string, at *Participant, now time.Time) *Ticket {
	largest := identity
	for other, n := range c.waiting {
		if n > c.waiting[largest] {
			largest = other
		}
	}
	if c.waiting[largest] <= c.waiting[identity]+1 {
		return nil
	}
	for key, l := range c.lines {
		if key.identity == largest && !key.returning && (at == nil || l.head().claimAt(&at.places) != nil) {
			t := l.tickets.Back().Value.(*Ticket)
			c.refuse(t, l.group, now)
			return t
		}
	}
	return nil
}

// Contended reports whether tickets are waiting or have recently been. If not, Next and Sweep have nothing to do.
func (c *Controller) Contended() bool { return len(c.contended) > 0 }

// Sweep refuses the waiting tickets that can no longer start in time, and notices limits that have grown. It calls
// refresh for the participants whose limits matter.
func (c *Controller) Sweep(now time.Time, refresh func(participant string)) {
	c.contended = slices.DeleteFunc(c.contended, func(r *resource) bool {
		for _, g := range r.groups {
			for _, t := range g.late(now) {
				c.drop(t, now)
			}
		}
		if c.wake(r); r.isPlaces() {
			refresh(r.participant.Name)
			r.participant.Prepares.reachedAt = now // even if a backlog keeps the calls below the limit
		}
		r.groups = slices.DeleteFunc(r.groups, func(g *group) bool { return g.waiting == 0 && now.After(g.keepUntil) })
		return len(r.groups) == 0
	})
}

func (g *group) late(now time.Time) (late []*Ticket) {
	g.lines.Ascend(func(l *line) bool {
		pace := g.at.best(l.head(), now)
		ahead, units := 0, l.head().claimAt(g.at).want
		for e := l.tickets.Front(); e != nil; e = e.Next() {
			if t := e.Value.(*Ticket); now.Add(g.expectedWait(ahead, pace)).After(g.latestStart(t, pace, now)) {
				late = append(late, t)
			} else {
				ahead += units
			}
		}
		return true
	})
	return late
}
