package batching

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
)

const ms = time.Millisecond

var (
	clean   = make([]participants.Pass, 2)
	waited  = []participants.Pass{{}, {Blocked: []int{0}}}
	failing = []participants.Pass{{}, {Failed: []int{0}}}
)

type testQueue struct {
	Queues
	now       time.Time
	databases []string
	timeout   time.Duration
	serial    uint32
	left      []*Member // at the last call of next
	announced []Suspended
}

func newQueue() *testQueue {
	return &testQueue{now: time.Unix(1e9, 0), databases: []string{"a", "b"}, timeout: time.Minute}
}

func (q *testQueue) after(d time.Duration) time.Time {
	q.now = q.now.Add(d)
	return q.now
}

// submit admits n members, whose txids decrease.
func (q *testQueue) submit(n int) (members []*Member) {
	for range n {
		q.serial--
		m := &Member{ID: txn.BatchID(0, q.serial), Databases: q.databases, Bytes: 100, Timeout: q.timeout, Deadline: q.now.Add(q.timeout), Commit: 10 * ms}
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
	if slices.Reverse(all[2 : 2+firstSize]); !slices.Equal(first.Members, all[2:2+firstSize]) {
		t.Fatal("the batch does not have the oldest undecided members in txid order")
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
		"timeout": {func(q *testQueue, b *Batch) { b.Dissolve(q.after(600 * ms)) }, 5},
		"error":   {func(q *testQueue, b *Batch) { b.Dissolve(q.after(400 * ms)) }, firstSize},
		"locked":  {func(q *testQueue, b *Batch) { b.AfterPass(waited, q.after(400*ms)); b.Dissolve(q.after(100 * ms)) }, firstSize},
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
	all := q.submit(3)
	q.next()
	q.now = q.WakeAt
	if q.next(); !slices.Equal(q.left, all[1:]) || !all[1].Released() {
		t.Fatal("members still wait behind a transaction that never ends")
	}
	q = newQueue()
	q.batchOf(2)
	late := q.submit(2)
	q.next()
	q.now = q.WakeAt
	if q.next(); !slices.Equal(q.left, late) {
		t.Fatal("members still wait behind a batch that never ends")
	}
}

func TestShorterTimeoutsHaveTheirOwnQueue(t *testing.T) {
	q := newQueue()
	q.batchOf(2)
	if q.timeout = 5 * time.Second; q.submit(1)[0].Waiting() {
		t.Error("the member waits for a batch of more patient ones")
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
		step := b.AfterPass(waited, q.after(wait))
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

func TestWaitsForOtherBatchesDoNotCountAsWork(t *testing.T) {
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
		if q.commit(b, ms); b.queue.member() != ms {
			t.Errorf("measured %s for a member", b.queue.member())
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
