package batching

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/decree-tx/decree/coordinator/internal/drive"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
)

const ms = time.Millisecond

var (
	clean   = make([]participants.Pass, 2)
	blocked = []participants.Pass{{}, {Blocked: []int{0}}}
	failing = []participants.Pass{{}, {Failed: []int{0}}}
)

type testQueue struct {
	Queues
	now       time.Time
	databases []string
	serial    uint32
	left      []*Member // at the last call of next
	announced []Suspended
}

func newQueue() *testQueue { return &testQueue{now: time.Unix(1e9, 0), databases: []string{"a", "b"}} }

func (q *testQueue) after(d time.Duration) time.Time {
	q.now = q.now.Add(d)
	return q.now
}

// submit admits n members, whose txids decrease.
func (q *testQueue) submit(n int) (members []*Member) {
	for range n {
		q.serial--
		m := &Member{ID: txn.BatchID(0, q.serial), Databases: q.databases, Bytes: 100, MaxWait: MaxWait(time.Minute), Deadline: q.now.Add(time.Minute)}
		q.Join(m, q.now)
		members = append(members, m)
	}
	return members
}

func (q *testQueue) next() (started *Batch) {
	q.left = nil
	for q.Wake(q.now); q.Due(); {
		left, b, suspended := q.Next(q.now)
		if suspended != nil {
			q.announced = append(q.announced, *suspended)
		}
		if q.left = append(q.left, left...); b != nil {
			started = b
		}
	}
	return started
}

// batchOf starts a batch on an idle queue.
func (q *testQueue) batchOf(n int) *Batch {
	q.submit(n + 1)[0].End(true, q.now)
	return q.next()
}

func (q *testQueue) commit(b *Batch, perMember time.Duration) {
	b.AfterPass(clean, q.after(time.Duration(len(b.Members))*perMember))
	b.End(q.after(10 * ms))
}

func TestBatchHoldsThoseThatArrivedMeanwhile(t *testing.T) {
	q := newQueue()
	all := q.submit(102)
	if all[0].state != alone || q.next() != nil {
		t.Fatal("the first submission must run alone, and the others must wait for it")
	}
	all[0].End(true, q.now)
	all[1].End(false, q.now)
	first := q.next()
	if slices.Reverse(all[2:66]); !slices.Equal(first.Members, all[2:66]) {
		t.Fatal("the batch does not have the 64 oldest undecided members in txid order")
	}
	if q.submit(1); q.next() != nil {
		t.Fatal("a second batch started before the first was prepared")
	}
	first.Prepared()
	q.next().Prepared()
	if q.submit(2); q.next() != nil {
		t.Fatal("three batches are in flight")
	}
	first.End(q.now)
	first.End(q.now)
	q.next().Prepared()
	if q.submit(2); q.next() != nil {
		t.Fatal("one delivery has made room for two batches")
	}
}

func TestBatchIsBoundedInBytesAndTakesLateMembersLast(t *testing.T) {
	q := newQueue()
	all := q.submit(9)
	for _, m := range all {
		m.Bytes = MaxBytes / 3
	}
	all[0].End(true, q.now)
	all[1].Deadline = q.now.Add(100 * ms)
	if got := q.next().Members; len(got) != 3 || slices.Contains(got, all[1]) {
		t.Fatalf("got %d members, want 3 without the late one", len(got))
	}
}

func TestBatchIsSizedFromMeasuredTime(t *testing.T) {
	for name, c := range map[string]struct {
		end  func(*testQueue, *Batch)
		want int
	}{
		"quick":   {func(q *testQueue, b *Batch) { q.commit(b, ms) }, 64},
		"slow":    {func(q *testQueue, b *Batch) { q.commit(b, 10*ms) }, 33},
		"crowded": {func(q *testQueue, b *Batch) { b.Crowded = true; q.commit(b, 10*ms) }, 64},
		"timeout": {func(q *testQueue, b *Batch) { b.Dissolve(q.after(longestWait)) }, 6},
		"error":   {func(q *testQueue, b *Batch) { b.Dissolve(q.after(400 * ms)) }, 64},
		"locked":  {func(q *testQueue, b *Batch) { b.AfterPass(blocked, q.after(400*ms)); b.Dissolve(q.after(100 * ms)) }, 64},
	} {
		q := newQueue()
		b := q.batchOf(10)
		if c.end(q, b); b.queue.size() != c.want {
			t.Errorf("%s: the next batch may have %d members, want %d", name, b.queue.size(), c.want)
		}
	}
}

func TestStuckWorkDoesNotHoldTheQueue(t *testing.T) {
	q := newQueue()
	q.submit(3)
	q.next()
	if q.now = q.WakeAt; q.next() == nil {
		t.Fatal("a transaction that never ends keeps the batch from starting")
	}
	late := q.submit(2)
	q.next()
	q.now = q.WakeAt
	if q.next(); !slices.Equal(q.left, late) {
		t.Fatal("members still wait behind a batch that never ends")
	}
}

func TestOnlyACleanPassIsPrepared(t *testing.T) {
	q := newQueue()
	b := q.batchOf(5)
	failed := b.Members[1]
	step := b.AfterPass([]participants.Pass{{}, {Failed: []int{1, 1}}}, q.now)
	if q.next(); step != Repeat || !slices.Equal(q.left, []*Member{failed}) || failed.First != "b" {
		t.Fatalf("after a failure: got step %d and %v", step, q.left)
	}
	b.Members[0].End(false, q.now)
	if step := b.AfterPass(clean, q.now); step != Repeat {
		t.Fatalf("after a member was aborted: got step %d", step)
	}
	if step := b.AfterPass(clean, q.now); step != Prepare || len(b.Members) != 3 {
		t.Fatalf("after a clean pass: got step %d with %d members", step, len(b.Members))
	}
}

func TestAllRunAloneAfterThreeFailedPasses(t *testing.T) {
	q := newQueue()
	b := q.batchOf(10)
	for _, want := range []Step{Repeat, Repeat, Dissolve} {
		step := b.AfterPass([]participants.Pass{{Failed: []int{0}}, {Failed: []int{1}}}, q.now)
		if q.next(); step != want || q.left[1].First != "a" {
			t.Fatalf("got step %d, want %d, and both members to start at the same database", step, want)
		}
	}
	b.Dissolve(q.now)
	if q.next(); len(q.left) != 4 {
		t.Fatalf("%d members run alone, want the remaining 4", len(q.left))
	}
}

func TestBlockedMemberLeavesOnlyForAnOutsideLock(t *testing.T) {
	q := newQueue()
	other := q.batchOf(2)
	other.AfterPass(clean, q.after(ms))
	q.databases = []string{"0", "b"}
	b := q.batchOf(10)
	pass := func(wait time.Duration, leaving int) {
		t.Helper()
		step := b.AfterPass(blocked, q.after(wait))
		if q.next(); step != Repeat || len(q.left) != leaving || leaving > 0 && q.left[0].First != "0" || !b.InOrder(q.now) {
			t.Fatalf("got step %d and %v, want an ordered pass after %d have left", step, q.left, leaving)
		}
	}
	if pass(50*ms, 0); b.LockTimeout <= participants.BatchLockTimeout {
		t.Error("the batch would lose its turn at the row again")
	}
	other.End(q.now)
	pass(10*ms, 0)
	pass(100*ms, 1)
	if b.InOrder(q.now.Add(orderFor)) {
		t.Error("passes must be in order for a limited time")
	}
}

func TestQueuesAreBounded(t *testing.T) {
	q := newQueue()
	first := q.submit(1)[0]
	for i := range maxQueues {
		q.databases = []string{fmt.Sprint(i)}
		if m := q.submit(2)[1]; m.Waiting() != (i < maxQueues-1) || m.Waiting() != (q.Seats(m) != nil) {
			t.Fatalf("set %d has a queue: %t", i, m.Waiting())
		}
	}
	if first.End(true, q.now); !q.submit(2)[1].Waiting() {
		t.Error("an idle queue was not replaced")
	}
}

func TestSuspensionGrowsOnlyWhileItIsFaster(t *testing.T) {
	for _, hotRow := range []bool{false, true} {
		q := newQueue()
		b := q.batchOf(30)
		q.submit(100)
		q.commit(b, 10*ms)
		if q.next(); len(q.left) != firstPermits || !strings.Contains(q.Suspended(q.now)[0].Reason, "fall behind") {
			t.Fatalf("%d members run alone, and the suspensions are %v", len(q.left), q.Suspended(q.now))
		}
		ran, most := 0, 0
		for running := q.left; len(running) > 0; running = append(running[1:], q.left...) {
			if q.now = running[0].aloneAt.Add(15 * ms); hotRow {
				q.now = b.queue.cost.committedAt.Add(time.Duration(ran+1) * 25 * ms)
			}
			running[0].WaitedForLock = q.now.Sub(running[0].aloneAt) >= drive.SlowPollInterval
			running[0].End(true, q.now)
			q.next()
			ran, most = ran+1, max(most, len(running))
		}
		if suspended := q.Suspended(q.now) != nil; suspended == hotRow || hotRow && (ran > 12 || most > 4) || !hotRow && (ran != 100 || most < 32) {
			t.Errorf("hot row %t: %d ran alone, up to %d at once, and suspended is %t", hotRow, ran, most, suspended)
		}
	}
}

func TestMostImpatientMemberSetsTheWait(t *testing.T) {
	q := newQueue()
	q.batchOf(2)
	q.submit(1)
	impatient := &Member{Databases: q.databases, MaxWait: shortestWait}
	q.Join(impatient, q.now)
	q.after(shortestWait)
	if q.next(); !slices.Equal(q.left, []*Member{impatient}) {
		t.Errorf("%v have left, want only the impatient member", q.left)
	}
}

func TestWaitsForOtherBatchesCountAsCommitsAndNotAsWork(t *testing.T) {
	for _, timesOut := range []bool{false, true} {
		q := newQueue()
		other := q.batchOf(2)
		other.AfterPass(clean, q.after(ms))
		q.databases = []string{"b", "c"}
		b, spare := q.batchOf(10), longestWait
		if timesOut {
			b.AfterPass([]participants.Pass{{Blocked: []int{0}}}, q.after(50*ms))
			spare += b.LockTimeout
		} else {
			other.End(q.after(250 * ms))
		}
		if got := b.Deadline.Sub(q.now); got != spare {
			t.Errorf("the batch has %s left, want %s", got, spare)
		}
		q.after(spare - longestWait)
		if q.commit(b, ms); b.queue.cost.member() != ms || b.queue.period.committing != 260*ms {
			t.Errorf("measured %s for a member, and %s for commits", b.queue.cost.member(), b.queue.period.committing)
		}
	}
}

func TestWaitForAConnectionCountsForTheWholeBatch(t *testing.T) {
	q := newQueue()
	b := q.batchOf(10)
	b.Crowded = true
	if q.commit(b, 10*ms); b.queue.cost.commit != 110*ms {
		t.Errorf("a batch costs %s", b.queue.cost.commit)
	}
}

func TestSuspensionIsRenewedOnlyAfterItHasGainedTime(t *testing.T) {
	for _, waitedForLock := range []bool{false, true} {
		q, now := &queue{cost: steadyCost(10*ms, 200*ms)}, time.Unix(1e9, 0)
		s := &q.suspension
		s.until, s.pause = now, firstPause
		s.begin("", now)
		took, length, pause := 400*ms, 20*time.Second, time.Duration(0)
		if waitedForLock {
			took, length, pause = 1600*ms, firstLength, 8*firstPause
		}
		q.compare(&Member{aloneAt: now, beside: 4, WaitedForLock: waitedForLock}, true, now.Add(took))
		if s.begin("", s.until); s.until.Sub(s.began) != length || s.pause != pause {
			t.Errorf("waited for a lock %t: the next suspension is %+v", waitedForLock, s)
		}
	}
}

func TestIdleTimeDoesNotCountAgainstBatches(t *testing.T) {
	q := newQueue()
	q.commit(q.batchOf(2), ms)
	if q.after(time.Minute); q.batchOf(2) == nil || q.Suspended(q.now) != nil {
		t.Error("batches are suspended")
	}
}
