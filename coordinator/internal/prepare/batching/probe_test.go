package batching

import (
	"testing"
	"time"
)

// probedBatch runs twelve members whose batch commits in 10 ms. It returns the number of probes, which take the given time.
func (q *testQueue) probedBatch(probeTime time.Duration, committed bool) int {
	b := q.batchOf(12)
	b.AfterPass(clean, q.now)
	q.next()
	b.End(q.after(10 * ms))
	q.after(probeTime - 10*ms)
	for _, m := range q.left {
		m.End(committed, q.now)
	}
	return len(q.left)
}

func TestQuickProbesMultiplyAndSuspendBatches(t *testing.T) {
	q := newQueue()
	for i, want := range []int{0, 1, 2, 4, 4, 4} { // The first batch measures the cost.
		if got := q.probedBatch(10*ms, true); got != want || q.announced != nil {
			t.Fatalf("batch %d has %d probes, want %d and no suspension", i, got, want)
		}
	}
	q.batchOf(12)
	if q.batchOf(12); len(q.announced) != 1 || q.announced[0].Reason != needless {
		t.Errorf("announced %v, want one suspension", q.announced)
	}
}

func TestSlowProbesBecomeRare(t *testing.T) {
	q, probes := newQueue(), 0
	for end := q.now.Add(time.Minute); q.now.Before(end); {
		probes += q.probedBatch(15*ms, true)
	}
	if probes != 8 || q.announced != nil {
		t.Errorf("got %d probes in a minute and the suspensions %v, want 8 and none", probes, q.announced)
	}
}

func TestSlowProbesOfOneBatchCountOnce(t *testing.T) {
	q := newQueue()
	for _, took := range []time.Duration{10 * ms, 10 * ms, 10 * ms, 15 * ms} {
		q.probedBatch(took, true)
	}
	if q.after(firstPause); q.probedBatch(10*ms, true) != 1 {
		t.Error("probes did not start again from one after the shortest pause")
	}
}

func TestProbeThatAbortsProvesNothing(t *testing.T) {
	q := newQueue()
	q.probedBatch(10*ms, true)
	for range 2 * maxProbes {
		if got := q.probedBatch(10*ms, false); got != 1 {
			t.Fatalf("got %d probes, want 1", got)
		}
	}
}

func TestWaitForAProbeDoesNotCountAgainstBatches(t *testing.T) {
	q := newQueue()
	q.probedBatch(10*ms, true)
	if q.probedBatch(30*ms, true); q.queueAt(q.databases).period.committing != 30*ms {
		t.Error("the probe's turn at the row was not counted as a commit")
	}
}

func TestQueueThatIsMostlyIdleIsNotSuspended(t *testing.T) {
	q := newQueue()
	for range 2 * minDelayed {
		if b := q.batchOf(2); b != nil {
			q.commit(b, ms)
		}
		q.submit(1)[0].End(true, q.now)
	}
	if q.announced != nil {
		t.Errorf("announced %v", q.announced)
	}
}
