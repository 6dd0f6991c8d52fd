package batching

import (
	"strings"
	"testing"
	"time"

	"github.com/decree-tx/decree/fsm/txn"
)

func TestSuspensionNamesItsCause(t *testing.T) {
	for _, cause := range []string{"slow", "locks", "rejected"} {
		q := newQueue()
		b := q.batchOf(10)
		q.submit(2)
		switch q.after(300 * ms); cause {
		case "locks":
			b.AfterPass(blocked, q.now)
		case "rejected":
			b.AfterPass(failing, q.now)
		}
		if q.next(); len(q.announced) != 1 || !strings.HasSuffix(q.announced[0].Reason, cause) {
			t.Errorf("%s: announced %v", cause, q.announced)
		}
	}
}

// A batch of four would take 20 ms, and two members are waiting.
func TestTimeThatAMemberSavesByRunningAlone(t *testing.T) {
	for name, c := range map[string]struct {
		reason     string
		locked     bool
		took, want time.Duration
	}{
		"quick":                     {needless, false, 12 * ms, 2 * ms},
		"one slow statement":        {"", false, 420 * ms, -5 * ms},
		"lock":                      {"", true, 420 * ms, -100 * ms},
		"slow, and batches kept up": {needless, false, 28 * ms, -6 * ms},
		"lock, and batches kept up": {needless, true, 28 * ms, -24 * ms},
	} {
		q := queue{cost: steadyCost(16*ms, ms), waiting: make([]*Member, 2), suspension: suspension{reason: c.reason}}
		if got := q.saved(&Member{beside: 4, WaitedForLock: c.locked}, c.took); got != c.want {
			t.Errorf("%s: saved %s, want %s", name, got, c.want)
		}
	}
}

func TestRenewalsGrowOnlyIfLockWaitsAreRare(t *testing.T) {
	for waiters, want := range map[int]time.Duration{0: 16 * time.Second, 10: 16 * time.Second, 100: renewedLength} {
		now := time.Unix(1e9, 0)
		s := suspension{began: now.Add(-renewedLength), until: now, renewable: true, members: 1000, waiters: waiters, trend: trend{members: 1}}
		if s.begin(needless, now); s.until.Sub(now) != want {
			t.Errorf("%d lock waits: renewed for %s, want %s", waiters, s.until.Sub(now), want)
		}
	}
}

func TestSlowFirstMembersCostNoLeadUnlessTheyWaitForLocks(t *testing.T) {
	for name, c := range map[string]struct {
		member, start, took time.Duration
		locked, loses       bool
	}{
		"new connection":            {5 * ms, 0, 200 * ms, false, false},
		"lock wait":                 {5 * ms, 0, 200 * ms, true, true},
		"too short for lock report": {5 * ms, 0, 80 * ms, false, true},
		"after the warm-up":         {5 * ms, warmUp, 200 * ms, false, true},
		"quick statements":          {ms / 5, 0, 200 * ms, false, true},
	} {
		q, now := queue{cost: steadyCost(10*ms, c.member)}, time.Unix(1e9, 0)
		q.suspension.begin("", now)
		q.compare(&Member{aloneAt: now.Add(c.start), beside: 3, WaitedForLock: c.locked}, true, now.Add(c.start+c.took))
		if lead := q.suspension.lead; lead < firstLead != c.loses {
			t.Errorf("%s: the lead is %s", name, lead)
		}
	}
}

func TestOneSlowCommitDoesNotLimitPermits(t *testing.T) {
	for took, want := range map[time.Duration]int{5 * ms: txn.MaxMembers, 250 * ms: firstPermits + 2} {
		q, now := queue{maxWait: longestWait, cost: steadyCost(400*ms, 5*ms)}, time.Unix(1e9, 0)
		q.suspension.begin("", now)
		for range txn.MaxMembers {
			q.compare(&Member{aloneAt: now, beside: 3}, true, now.Add(took))
		}
		if q.suspension.permits != want {
			t.Errorf("members of %s: %d permits, want %d", took, q.suspension.permits, want)
		}
	}
}

// A member ends just before the pass does, which on a hot row means that the pass has waited until then.
func TestBatchDuringASuspensionLooksQuickOnlyAfterLockWaits(t *testing.T) {
	for waiters, want := range map[int]time.Duration{0: 50 * ms, 1: ms} {
		now := time.Unix(1e9, 0)
		q := queue{cost: steadyCost(10*ms, 5*ms)}
		q.suspension.begin("", now)
		q.suspension.waiters = waiters
		b := Batch{queue: &q, Members: make([]*Member, 10), passAt: now, workAt: now.Add(59 * ms)}
		if b.addWork(now.Add(60 * ms)); b.work != want {
			t.Errorf("%d lock waits: the pass counts as %s, want %s", waiters, b.work, want)
		}
	}
}

func TestPauseAfterASuspensionHasLostItsLead(t *testing.T) {
	for name, c := range map[string]struct {
		sequential           bool
		before, member, want time.Duration
	}{
		"similar statements":                   {false, 2 * ms, 2500 * time.Microsecond, firstPause},
		"slower statements":                    {false, 2 * ms, 4 * ms, 0},
		"still quick":                          {false, ms / 5, ms, firstPause},
		"deadlock":                             {true, 2 * ms, 4 * ms, deadlockPause},
		"deadlock, and then slower statements": {true, 2 * ms, 8 * ms, 0},
		"deadlock of very slow statements":     {true, 30 * ms, 30 * ms, firstPause},
	} {
		q, now := queue{names: []string{"a", "b"}, cost: steadyCost(10*ms, c.before)}, time.Unix(1e9, 0)
		q.suspension.begin("", now)
		q.compare(&Member{aloneAt: now, beside: 2, WaitedForLock: true, Sequential: c.sequential}, true, now.Add(500*ms))
		q.cost = steadyCost(10*ms, c.member)
		if end := now.Add(500*ms + c.want); q.pausing(end) || c.want > 0 && !q.pausing(end.Add(-ms)) {
			t.Errorf("%s: the pause does not last %s", name, c.want)
		}
	}
}

func TestWastefulBatchesAreNeverFasterUnlessMembersDeadlock(t *testing.T) {
	q := queue{cost: cost{commit: 4 * ms}}
	q.cost.add(80*ms, 0, 4, 1)
	for _, sequential := range []bool{false, true} {
		if saved := q.saved(&Member{beside: 2, Sequential: sequential}, time.Second); saved < 0 != sequential {
			t.Errorf("sequential %t: saved %s", sequential, saved)
		}
	}
}

func TestSuspensionEndsEarlyWhenItsLoadChanges(t *testing.T) {
	for name, c := range map[string]struct {
		took         time.Duration
		every        int
		locked, ends bool
		permits      int
	}{
		"hot row":            {400 * ms, 1, true, true, firstPermits},
		"quicker statements": {10 * ms, 1, false, true, 20},
		"slower statements":  {400 * ms, 1, false, false, 20},
		"a few lock waits":   {1000 * ms, 10, true, false, 20},
	} {
		now := time.Unix(1e9, 0)
		s := suspension{began: now, until: now.Add(renewedLength), renewable: true, permits: 20}
		for i := 0; i < 300 && now.Before(s.until); i++ {
			if i >= 200 && i%c.every == 0 {
				s.endIfChanged(&Member{WaitedForLock: c.locked}, c.took, now)
			} else {
				s.endIfChanged(&Member{}, 100*ms, now)
			}
		}
		ended := s.until.Equal(now)
		if s.begin("", now); ended != c.ends || s.until.Sub(now) == firstLength != c.ends || s.permits != c.permits {
			t.Errorf("%s: ended %t, renewed for %s with %d permits", name, ended, s.until.Sub(now), s.permits)
		}
	}
}

func TestPauseGrowsSlowlyIfNewConnectionsMayHaveLostTheLead(t *testing.T) {
	for name, c := range map[string]struct {
		reason       string
		waiters      int
		member, want time.Duration
	}{
		"slow statements":  {"", 0, 5 * ms, 2 * time.Second},
		"quick statements": {"", 0, ms / 5, 8 * time.Second},
		"lock waits":       {"", 1, 5 * ms, 8 * time.Second},
		"batches kept up":  {needless, 0, 5 * ms, 8 * time.Second},
	} {
		q := queue{cost: steadyCost(20*ms, c.member), suspension: suspension{reason: c.reason, waiters: c.waiters, pause: time.Second}}
		if got := q.nextPause(); got != c.want {
			t.Errorf("%s: %s, want %s", name, got, c.want)
		}
	}
}

// Twenty members end after half a second behind locks.
func TestWaitersThatEndTogetherDoNotEndASuspension(t *testing.T) {
	for name, c := range map[string]struct {
		quick int
		apart time.Duration
		ends  bool
	}{
		"outside locks":     {1000, ms / 10, false},
		"one commit apart":  {1000, 4 * ms, true},
		"most members wait": {40, ms / 10, true},
	} {
		q, now := queue{maxWait: longestWait, cost: steadyCost(4*ms, ms)}, time.Unix(1e9, 0)
		q.suspension.begin("", now)
		for range c.quick {
			q.compare(&Member{aloneAt: now, beside: 60}, true, now.Add(20*ms))
		}
		for i := range time.Duration(20) {
			q.compare(&Member{aloneAt: now, beside: 60, WaitedForLock: true}, true, now.Add(500*ms+i*c.apart))
		}
		if ended := q.suspension.until.Before(now.Add(firstLength)); ended != c.ends {
			t.Errorf("%s: ended %t", name, ended)
		}
	}
}

// Without the locks, a batch of 50 would take 9 ms. Only one of the three batches meets a lock.
func TestMembersSaveTheTimeThatBatchesLoseToOutsideLocks(t *testing.T) {
	for name, c := range map[string]struct {
		lost, took    time.Duration
		locked, saves bool
	}{
		"no outside lock":           {0, 20 * ms, false, false},
		"outside lock":              {50 * ms, 20 * ms, false, true},
		"it has waited itself":      {50 * ms, 20 * ms, true, false},
		"hot row, not yet reported": {900 * ms, 50 * 4 * ms, false, false},
	} {
		q := queue{cost: steadyCost(4*ms, ms/10)}
		for _, lost := range []time.Duration{c.lost, 0, 0} {
			q.cost.add(5*ms, lost, 50, 0)
		}
		if saved := q.saved(&Member{beside: 50, WaitedForLock: c.locked}, c.took); saved > 0 != c.saves {
			t.Errorf("%s: saved %s", name, saved)
		}
	}
}

func TestPassThatMeetsAnOutsideLockIsNotCountedAsWork(t *testing.T) {
	q := newQueue()
	b := q.batchOf(10)
	q.after(50 * ms)
	b.AfterPass(blocked, q.now)
	q.after(10 * ms)
	b.AfterPass(clean, q.now)
	if c := b.queue.cost; c.member() != ms || c.blocked.value() != 5*ms {
		t.Errorf("a member costs %s, and %s behind locks", c.member(), c.blocked.value())
	}
}
