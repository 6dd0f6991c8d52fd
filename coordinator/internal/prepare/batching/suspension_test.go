package batching

import (
	"strings"
	"testing"
	"time"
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
		q := queue{cost: cost{commit: 16 * ms, work: float64(ms)}, waiting: make([]*Member, 2), suspension: suspension{reason: c.reason, fastest: 9 * ms}}
		if got := q.saved(&Member{beside: 4, WaitedForLock: c.locked}, c.took); got != c.want {
			t.Errorf("%s: saved %s, want %s", name, got, c.want)
		}
	}
}

func TestRenewalsGrowOnlyWithoutLockWaits(t *testing.T) {
	for contended, want := range map[bool]time.Duration{false: 16 * time.Second, true: renewedLength} {
		now := time.Unix(1e9, 0)
		s := suspension{began: now.Add(-renewedLength), until: now, renewable: true, contended: contended}
		if s.begin(needless, now); s.until.Sub(now) != want {
			t.Errorf("lock waits %t: renewed for %s, want %s", contended, s.until.Sub(now), want)
		}
	}
}
