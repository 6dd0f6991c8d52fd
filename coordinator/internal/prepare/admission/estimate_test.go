package admission

import (
	"testing"
	"time"
)

func TestPaceFollowsWorkThatHasJustBecomeQuicker(t *testing.T) {
	slow := window{rate: 10, hold: time.Second}
	r := &resource{slots: 10, groups: []*group{{}}, pace: pace{windows: 2, total: trustedUnits, recent: [3]window{slow, slow}}}
	for i := range minWindowUnits {
		if got := r.best(&Ticket{}, time.Time{}); got != slow {
			t.Fatalf("%d quick units have changed the pace to %+v", i, got)
		}
		r.completed(1, 10*time.Millisecond, time.Time{})
	}
	if got := r.best(&Ticket{}, time.Time{}); got.rate != 1000 {
		t.Errorf("got %+v, want 1,000 a second", got)
	}
}

func TestBlockWithTheLastSlotDoesNotWaitForASilentParticipant(t *testing.T) {
	var c Controller
	now, service, database := time.Unix(1e9, 0), c.NewParticipant("service", 1), c.NewParticipant("database", 1)
	c.SetServer(database, "server", 1)
	r := Request{Timeout: time.Minute, Deadline: now.Add(time.Minute), Branches: []Branch{{At: service}}}
	c.Admit(r, now)
	r.Branches = append(r.Branches, Branch{At: database, Prepared: true})
	if early, late := c.Check(r, now.Add(time.Second)), c.Check(r, now.Add(5*time.Second)); early != nil || late == nil {
		t.Errorf("got the refusals %v and %v, want only the second", early, late)
	}
}

func TestQuickCallAtFullLoadShowsThatSlowOnesAreNotQueued(t *testing.T) {
	l, now := &Limit{Max: 56}, time.Unix(1e9, 0)
	l.End(l.Begin(now), true, time.Second, now.Add(time.Millisecond))
	calls := []Call{l.Begin(now), l.Begin(now), l.Begin(now)}
	l.End(l.Begin(now.Add(time.Millisecond)), true, time.Second, now.Add(2*time.Millisecond))
	for _, c := range calls {
		l.End(c, true, time.Second, now.Add(800*time.Millisecond))
	}
	if l.base < 300*time.Millisecond {
		t.Errorf("the base latency is still %s", l.base)
	}
}

func TestLoweredLimitLastsWhileCallsReachIt(t *testing.T) {
	l, now := &Limit{Max: 56}, time.Unix(1e9, 0)
	l.Restart(1, now)
	l.End(l.Begin(now.Add(forgetAfter/2)), false, time.Second, now.Add(forgetAfter/2))
	l.End(l.Begin(now.Add(forgetAfter)), false, time.Second, now.Add(forgetAfter))
	if l.Current() != 1 {
		t.Errorf("the limit is %d although it is in use, want 1", l.Current())
	}
	if l.Begin(now.Add(2 * forgetAfter)); l.Current() != l.Max {
		t.Errorf("the unused limit is still %d", l.Current())
	}
}
