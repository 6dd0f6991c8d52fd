package prepare

import "testing"

func TestQueueThatIsNeverEmptyReusesItsMemory(t *testing.T) {
	var q fifo[int]
	q.push(0)
	for i := range 1000 {
		if q.push(i + 1); q.pop() != i {
			t.Fatalf("item %d is out of order", i)
		}
	}
	if cap(q.items) > 8 {
		t.Errorf("its capacity is %d items, but it never held more than two", cap(q.items))
	}
}
