package coordinator

import (
	"slices"
	"time"

	"github.com/decree-tx/decree/coordinator/internal/delivery"
	"github.com/decree-tx/decree/coordinator/internal/timeline"
	"github.com/decree-tx/decree/fsm/txn"
)

// These types describe what one leader has seen of a transaction, beyond the replicated state.
type (
	// Timeline has the times of a transaction's events under one leader.
	Timeline = timeline.Timeline
	// BranchTimeline is one branch of a Timeline.
	BranchTimeline = timeline.BranchTimeline
	// Try is one failed attempt at a delivery.
	Try = timeline.Try
)

// Timelines returns what this node recorded of a transaction while it was the leader, ordered by epoch.
// The node has timelines of the transactions in progress and of those that it finished most recently.
func (c *Coordinator) Timelines(id txn.TxID) []Timeline {
	all := c.recordings.Find(id)
	if t := c.current(); t != nil {
		t.mu.Lock()
		defer t.mu.Unlock()
		if d := t.live[id]; d != nil {
			all = slices.DeleteFunc(all, func(tl Timeline) bool { return tl.Epoch == t.Epoch })
			all = append(all, d.timeline())
		}
	}
	return all
}

// timeline returns a drive's events so far. mu is held.
func (d *txDrive) timeline() Timeline {
	clock := d.t.clock
	tl := d.recording.Timeline(clock)
	tl.AsOf = clock.ClusterTime(time.Now())
	for i := range tl.Branches {
		tl.Branches[i].Next = clock.ClusterTime(d.nextAttempt(i))
		tl.Branches[i].WaitsFor = d.t.prepares.WaitsFor(&d.scheduled, i+1)
	}
	return tl
}

// nextAttempt returns when the failed delivery to a branch is retried, or the zero time. mu is held.
func (d *txDrive) nextAttempt(index int) time.Time {
	if q := d.t.queues[d.counted[index].Participant]; q != nil {
		return q.deliveryStatus(d.id).Next
	}
	return time.Time{}
}

// Deliveries returns what this leader knows of a transaction's branches, beyond the replicated state. It
// returns nil unless the transaction is in progress on this node.
func (c *Coordinator) Deliveries(id txn.TxID) []Delivery {
	t := c.current()
	if t == nil {
		return nil
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	d := t.live[id]
	if d == nil {
		return nil
	}
	all := make([]Delivery, len(d.counted))
	for i, b := range d.recording.Timeline(t.clock).Branches {
		all[i] = Delivery{Branch: b.Branch, Vote: b.Vote, Attempts: b.Attempts, Next: d.nextAttempt(i)}
		if b.Answered == 0 {
			all[i].LastError = b.LastError
			if q := t.queue(d.counted[i].Participant); q.xa { // It can be stalled without a failed attempt.
				all[i].LastError = q.deliveryStatus(id).LastError
			}
			all[i].WaitsForDatabase = d.Decided() && d.databasesOf(b.Branch) == delivery.Stalled
		}
	}
	return all
}

// archiveRecording ends a drive's trace, and keeps its recording if the transaction is in the log. mu is held.
func (d *txDrive) archiveRecording() {
	d.endTrace()
	if d.Transaction() != nil {
		d.t.recordings.Add(d.id, d.t.clock, &d.recording)
	}
}
