package batching

import (
	"testing"
	"time"
)

// wantMode advances the queues, and checks that of a member.
func (q *testQueue) wantMode(t *testing.T, m *Member, want mode) {
	t.Helper()
	if q.next(); m.queue.mode != want {
		t.Fatalf("the mode is %d, want %d", m.queue.mode, want)
	}
}

// behindALock returns a queue whose first member waits for a lock, and the members that have followed it to the database.
func behindALock(t *testing.T) (q *testQueue, running []*Member) {
	q = newQueue()
	first := q.submit(100)[0]
	first.WaitsForLock()
	q.next()
	q.now = q.WakeAt
	if q.wantMode(t, first, blocked); len(q.left) != blockedPermits-1 {
		t.Fatalf("%d members have followed the first", len(q.left))
	}
	return q, append(q.left, first)
}

func TestBlockedQueueReturnsToBatchesWhenTheLockMoves(t *testing.T) {
	q, running := behindALock(t)
	for _, m := range running {
		m.WaitsForLock()
	}
	q.after(time.Second)
	q.wantMode(t, running[0], blocked)
	for _, m := range running {
		m.End(true, q.after(10*ms))
	}
	if q.next() == nil || len(q.left) > 0 {
		t.Errorf("no batch has started, or %d more members run alone", len(q.left))
	}
}

func TestBlockedQueueReleasesItsMembers(t *testing.T) {
	for name, then := range map[string]func(*testQueue, []*Member){
		"one needs no lock": func(q *testQueue, running []*Member) { running[0].End(true, q.after(ms)) },
		"the lock never ends": func(q *testQueue, running []*Member) {
			for _, m := range running {
				m.WaitsForLock()
			}
			q.after(longestBlock)
		},
	} {
		q, running := behindALock(t)
		then(q, running)
		if q.wantMode(t, running[0], suspended); len(q.left) != 100-blockedPermits || !q.left[0].Released() || q.announced[0].Reason != locked {
			t.Errorf("%s: %d members have left, with the announcements %v", name, len(q.left), q.announced)
		}
	}
}

func TestSuspendedQueueResumesOnlyForLocksThatKeepChangingHands(t *testing.T) {
	for name, c := range map[string]struct {
		refilled bool
		took     time.Duration
		refused  bool
		want     mode
	}{
		"a hot row":                   {true, 50 * ms, false, batching},
		"an outside lock":             {false, 50 * ms, false, suspended},
		"members are short of time":   {true, time.Second, false, suspended},
		"members are refused as well": {true, time.Second, true, batching},
	} {
		t.Run(name, func(t *testing.T) {
			q := newQueue()
			q.timeout = trialTimeout - time.Second
			running := q.submit(10)
			for _, m := range running {
				m.WaitsForLock()
			}
			if running[0].End(true, q.after(c.took)); c.refilled {
				q.submit(1)[0].WaitsForLock()
			}
			if c.refused {
				q.Refused(running[0], q.now)
			}
			running[1].End(true, q.after(10*ms))
			q.wantMode(t, running[0], c.want)
		})
	}
}

func TestComparisonGrowsOnlyWhileMembersAreQuickerAlone(t *testing.T) {
	for _, hotRow := range []bool{false, true} {
		q := newQueue()
		b := q.batchOf(leaseMembers)
		q.commit(b, ms)
		for _, m := range b.Members {
			m.End(true, q.now)
		}
		q.after(firstLease)
		first := q.submit(100)[:firstPermits:firstPermits]
		q.next()
		ran := 0
		for running := first; b.queue.mode == comparing; running = append(running[1:], q.left...) {
			if q.now = running[0].startedAt.Add(6 * ms); hotRow {
				q.after(time.Duration(ran) * 11 * ms)
			}
			running[0].End(true, q.now)
			q.next()
			ran++
		}
		if suspended := q.Suspended(q.now) != nil; suspended == hotRow || hotRow && ran != firstPermits || !hotRow && ran != lastPermits {
			t.Errorf("hot row %t: %d ran alone, and suspended is %t", hotRow, ran, suspended)
		}
	}
}

func TestSuspensionNamesItsCause(t *testing.T) {
	for want, pass := range map[string]func(*testQueue, *Batch){
		slow:     func(q *testQueue, b *Batch) { b.Dissolve(q.after(time.Second)) },
		rejected: func(q *testQueue, b *Batch) { b.AfterPass(failing, q.after(time.Second)); b.Dissolve(q.now) },
	} {
		q := newQueue()
		pass(q, q.batchOf(10))
		if got := q.Suspended(q.now); len(got) != 1 || got[0].Reason != want {
			t.Errorf("got %v, want %q", got, want)
		}
	}
}

// A large first batch asks for a comparison before any of its members has ended. With no latency to compare with, no
// member would be quick or slow, and the queue would let only two run at a time forever.
func TestComparisonWaitsForTheLatencyOfABatch(t *testing.T) {
	now := time.Unix(1e9, 0)
	q := &queue{all: &Queues{}, maxWait: longestWait, timeout: 15 * time.Second, commit: 10 * time.Millisecond}
	q.begin(now)
	q.charge(time.Second, 64, slow, now)
	q.review(now)
	if q.mode != batching {
		t.Fatalf("the mode is %d before a member has ended, want batching", q.mode)
	}
	member := &Member{queue: q, state: inBatch, joinedAt: now, startedAt: now, Timeout: q.timeout, Deadline: now.Add(q.timeout)}
	now = now.Add(time.Second)
	member.End(true, now)
	q.review(now)
	if q.mode != comparing {
		t.Errorf("the mode is %d afterwards, want comparing", q.mode)
	}
}
