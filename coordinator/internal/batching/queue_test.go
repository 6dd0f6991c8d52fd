package batching

import (
	"slices"
	"testing"
	"time"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
)

type testQueue struct {
	Queue
	now    time.Time
	serial uint32
}

func newQueue() *testQueue { return &testQueue{now: time.Unix(1e9, 0)} }

// submit admits n members, whose txids decrease.
func (q *testQueue) submit(n int) (members []*Member) {
	for range n {
		q.serial--
		m := &Member{ID: txn.BatchID(0, q.serial), Bytes: 100, MaxWait: MaxWait(time.Minute)}
		q.Arrive(q.now)
		q.Admit(m, q.now)
		members = append(members, m)
	}
	return members
}

// batchOf starts a batch on an idle queue.
func (q *testQueue) batchOf(n int) *Batch {
	q.End(q.submit(n + 1)[0], true, q.now)
	return q.Next(q.now).Start
}

func TestBatchHoldsThoseThatArrivedMeanwhile(t *testing.T) {
	q := newQueue()
	all := q.submit(101)
	acts := q.Next(q.now)
	if all[0].state != alone || acts.Start != nil {
		t.Fatal("the first submission must run alone, and the others must wait for it")
	}
	if !slices.Equal(acts.Release, all[2:65]) {
		t.Fatalf("%d members gave up their admission, want all of the next batch but its first", len(acts.Release))
	}
	q.End(all[0], true, q.now)
	first := q.Next(q.now).Start
	if slices.Reverse(all[1:65]); !slices.Equal(first.Members, all[1:65]) {
		t.Fatal("the batch does not have the 64 oldest members in txid order")
	}
	if q.Next(q.now).Start != nil {
		t.Fatal("a second batch started before the first was prepared")
	}
	first.Prepared()
	q.Next(q.now).Start.Prepared()
	if q.submit(2); q.Next(q.now).Start != nil {
		t.Fatal("three batches are in flight")
	}
	if first.End(q.now); q.Next(q.now).Start == nil {
		t.Fatal("no batch followed a delivery")
	}
}

func TestBatchIsBoundedInBytes(t *testing.T) {
	q := newQueue()
	all := q.submit(9)
	for _, m := range all {
		m.Bytes = MaxBytes / 3
	}
	q.End(all[0], true, q.now)
	if n := len(q.Next(q.now).Start.Members); n != 3 {
		t.Fatalf("got %d members, want 3", n)
	}
}

func TestStuckWorkDoesNotHoldTheQueue(t *testing.T) {
	q := newQueue()
	q.submit(3)
	if q.now = q.Next(q.now).WakeAt; q.Next(q.now).Start == nil {
		t.Fatal("a transaction that never ends keeps the batch from starting")
	}
	late := q.submit(2)
	if q.now = q.Next(q.now).WakeAt; !slices.Equal(q.Next(q.now).Alone, late) {
		t.Fatal("members still wait behind a batch that never ends")
	}
}

func TestOnlyACleanPassIsPrepared(t *testing.T) {
	q := newQueue()
	b := q.batchOf(5)
	failed := b.Members[1]
	if next, removals := b.AfterPass([]participants.Pass{{}, {Failed: []int{1}}}, q.now); next != Repeat || !slices.Equal(removals, []Removal{{failed, 1}}) {
		t.Fatalf("after a failure: got step %d and %v", next, removals)
	}
	q.End(b.Members[0], true, q.now)
	if next, removals := b.AfterPass(make([]participants.Pass, 2), q.now); next != Repeat || removals != nil {
		t.Fatalf("after a member was aborted: got step %d and %v", next, removals)
	}
	if next, _ := b.AfterPass(make([]participants.Pass, 2), q.now); next != Prepare || len(b.Members) != 3 {
		t.Fatalf("after a clean pass: got step %d with %d members", next, len(b.Members))
	}
}

func TestAllRunAloneAfterThreeFailedPasses(t *testing.T) {
	q := newQueue()
	b := q.batchOf(10)
	for _, want := range []Step{Repeat, Repeat, Dissolve} {
		if next, _ := b.AfterPass([]participants.Pass{{Failed: []int{0}}}, q.now); next != want {
			t.Fatalf("got step %d, want %d", next, want)
		}
	}
	if n := len(b.Dissolve(q.now)); n != 7 {
		t.Fatalf("%d members run alone, want the remaining 7", n)
	}
}

func TestBlockedMemberLeavesOnlyForAnOutsideLock(t *testing.T) {
	q := newQueue()
	previous := q.batchOf(2)
	previous.Prepared()
	q.submit(10)
	b := q.Next(q.now).Start
	for pass := range 2 * maxFailedPasses {
		q.now = q.now.Add(participants.BatchLockTimeout)
		next, removals := b.AfterPass([]participants.Pass{{}, {Blocked: []int{0}}}, q.now)
		if next != Repeat || len(removals) != min(pass, 1) || pass > 0 && removals[0].First != 0 {
			t.Fatalf("pass %d: got step %d and %v", pass, next, removals)
		}
		previous.End(q.now)
	}
	if !b.InOrder(q.now) || b.InOrder(q.now.Add(orderFor)) {
		t.Error("passes must be in order for a limited time")
	}
}

// serve runs 64 clients for a minute against a database that needs these times for a transaction. It returns the
// rate as a share of the better way's.
func (q *testQueue) serve(batched, unbatched time.Duration) float64 {
	c, decisions := &q.choice, 0
	for end := q.now.Add(time.Minute); q.now.Before(end); decisions++ {
		for c.present < 64 {
			c.arrive(q.now)
		}
		if c.suspended {
			q.now = q.now.Add(unbatched)
		} else {
			c.batchStarted(q.now)
			q.now = q.now.Add(batched)
		}
		c.leave(true, q.now)
	}
	return float64(decisions) * min(batched, unbatched).Minutes()
}

func TestQueueFollowsTheFasterWay(t *testing.T) {
	const ms = time.Millisecond
	q := newQueue()
	for _, load := range []struct {
		name               string
		batched, unbatched time.Duration
	}{
		{"hot row", ms / 2, 4 * ms}, {"outside locks", 2 * ms, 5 * ms / 4}, {"hot row again", ms / 2, 4 * ms}, {"slow statements", 20 * ms, ms},
	} {
		if share := q.serve(load.batched, load.unbatched); share < 0.95 || q.Suspended() != (load.unbatched < load.batched) {
			t.Errorf("%s: reached %.2f of the best rate, and suspended is %t", load.name, share, q.Suspended())
		}
	}
}
