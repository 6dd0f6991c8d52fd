package batching

import (
	"testing"
	"time"
)

func steadyCost(commit, member time.Duration) cost {
	return cost{commit: commit, recent: mean{8 * float64(member), 8}, usual: mean{usualMembers * float64(member), usualMembers}}
}

func TestOneSlowBatchBarelyChangesTheUsualCost(t *testing.T) {
	c := steadyCost(5*ms, 4*ms)
	if c.add(44*ms, 0, 2, 0); c.member() < 9*ms || c.usualMember() > 5*ms {
		t.Errorf("a member costs %s, and usually %s", c.member(), c.usualMember())
	}
}

func TestUsualCostFollowsLargeChanges(t *testing.T) {
	slower, faster := steadyCost(5*ms, ms), steadyCost(5*ms, 100*ms)
	slower.add(400*ms, 0, 4, 0)
	faster.add(4*ms, 0, 4, 0)
	if slower.usualMember() < 15*ms || faster.usualMember() > 3*ms {
		t.Errorf("a member costs %s after a rise from 1 to 100 ms, and %s after a fall", slower.usualMember(), faster.usualMember())
	}
}

func TestBatchesAreWastefulOnlyWhileMembersAreRejected(t *testing.T) {
	q := newQueue()
	c := &q.queueAt(q.databases).cost
	if c.add(80*ms, 0, 4, 1); c.wasteful() {
		t.Error("they are wasteful although no commit has been measured")
	}
	if c.commit, c.committedAt = 11*ms, q.now; c.wasteful() {
		t.Error("repeating 10 ms to save 11 is wasteful")
	}
	c.commit = 9 * ms
	for range usualMembers {
		q.submit(1)[0].End(true, q.now)
	}
	if c.wasteful() {
		t.Error("they are still wasteful after the rejections have stopped")
	}
	if q.submit(1)[0].End(false, q.now); !c.wasteful() {
		t.Error("repeating 10 ms to save 9 is not wasteful")
	}
}
