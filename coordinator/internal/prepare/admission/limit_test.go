package admission

import (
	"testing"
	"time"
)

// saturate keeps the limit filled until 5,000 calls have ended in order. end returns when a new call will end.
func saturate(l *Limit, now time.Time, end func(now time.Time) time.Time) time.Time {
	var calls []Call
	var ends []time.Time
	for n := 0; n < 5000 || len(calls) > 0; n++ {
		for n < 5000 && l.InFlight() < l.Current() {
			calls, ends = append(calls, l.Begin(now)), append(ends, end(now))
		}
		now = ends[0]
		l.End(calls[0], true, 15*time.Second, now)
		calls, ends = calls[1:], ends[1:]
	}
	return now
}

// serial returns a participant that completes one call after another.
func serial(work time.Duration) func(time.Time) time.Time {
	var free time.Time
	return func(now time.Time) time.Time {
		free = now.Add(max(free.Sub(now), 0) + work)
		return free
	}
}

func TestLimitFollowsTheParticipant(t *testing.T) {
	l, now := &Limit{Max: 256}, time.Unix(1e9, 0)
	for _, phase := range []struct {
		name        string
		end         func(time.Time) time.Time
		least, most int
	}{
		{"a short queue", serial(time.Millisecond), 256, 256},
		{"20 a second", serial(50 * time.Millisecond), 10, 40},
		{"100 a second", serial(10 * time.Millisecond), 60, 180},
		{"slow without a queue", func(now time.Time) time.Time { return now.Add(4 * time.Second) }, 256, 256},
		{"20 a second again", serial(50 * time.Millisecond), 10, 180},
	} {
		if now = saturate(l, now, phase.end); l.Current() < phase.least || l.Current() > phase.most {
			t.Errorf("%s: the limit is %d, want %d to %d", phase.name, l.Current(), phase.least, phase.most)
		}
	}
	if l.Begin(now.Add(time.Minute)); l.Current() != l.Max {
		t.Errorf("the limit is still %d a minute after the load", l.Current())
	}
}

func TestLimitThatWasNeverCutFollowsItsUpperBound(t *testing.T) {
	l, now := &Limit{Max: 1}, time.Unix(1e9, 0)
	l.End(l.Begin(now), true, 15*time.Second, now.Add(2*time.Second))
	if l.Max = 56; l.Current() != 56 {
		t.Errorf("the limit is %d", l.Current())
	}
}

func TestImpatientClientDoesNotLowerTheLimit(t *testing.T) {
	l, now := &Limit{Max: 256}, time.Unix(1e9, 0)
	l.End(l.Begin(now), true, 15*time.Second, now.Add(2*time.Second))
	for range 100 {
		l.End(l.Begin(now), false, time.Second, now.Add(time.Second))
	}
	if l.Current() != l.Max {
		t.Errorf("the limit is %d", l.Current())
	}
}

// timeOutTogether lets twenty calls time out, and calls meanwhile while they are in flight.
func timeOutTogether(l *Limit, now time.Time, meanwhile func()) time.Time {
	var calls []Call
	for range 20 {
		calls = append(calls, l.Begin(now))
	}
	meanwhile()
	for _, c := range calls {
		l.End(c, false, 8*time.Second, now.Add(8*time.Second))
	}
	return now.Add(8 * time.Second)
}

func TestOvertakenCallsDoNotLowerTheLimit(t *testing.T) {
	l, now := &Limit{Max: 56}, time.Unix(1e9, 0)
	timeOutTogether(l, now, func() { l.End(l.Begin(now.Add(time.Second)), true, 8*time.Second, now.Add(1010*time.Millisecond)) })
	if l.Current() != l.Max {
		t.Errorf("the limit is %d", l.Current())
	}
}

func TestLoweredLimitLastsWhileTheLoadReachesIt(t *testing.T) {
	l := &Limit{Max: 56}
	now := timeOutTogether(l, time.Unix(1e9, 0), func() {})
	for range 100 {
		now = now.Add(time.Second)
		l.End(l.Begin(now), false, 8*time.Second, now)
	}
	if l.Current() != 1 {
		t.Errorf("the limit is %d", l.Current())
	}
}

func TestLoweredLimitIsKeptWhileOneLongCallFillsIt(t *testing.T) {
	l, now := Limit{Max: 8}, time.Unix(1e9, 0)
	l.Restart(1, now)
	call := l.Begin(now)
	now = now.Add(2 * forgetAfter)
	l.End(call, false, time.Hour, now)
	if l.Begin(now); l.Current() != 1 {
		t.Errorf("the limit is %d, want 1", l.Current())
	}
}
