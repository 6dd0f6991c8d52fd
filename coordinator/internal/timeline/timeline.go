// Package timeline records when a leader sent each message of a transaction, and when it was answered.
//
// The records are for people: decree tx show, traces, metrics and logs. The coordinator never bases a
// decision on them. They are kept in memory only, and are not replicated.
package timeline

import (
	"time"

	"github.com/decree-tx/decree/fsm/txn"
)

// Timeline is what one leader has seen of a transaction. Its times are cluster time by the leader's
// clock. A zero time means that the event has not happened, or not under this leader.
type Timeline struct {
	Epoch uint64
	Since txn.Time // when this leader's epoch began
	// AsOf is when the timeline was read. It is zero if the leader no longer drives the transaction.
	AsOf txn.Time
	// TakenOver is set if the transaction began under an earlier leader, whose events are not included.
	TakenOver bool

	Begun     txn.Time // it was admitted or taken over
	Staging   txn.Time // its staging entry was proposed
	Staged    txn.Time // its staging entry was applied on this node
	Deciding  txn.Time // its decision was proposed
	Decided   txn.Time // its decision was applied on this node
	Delivered txn.Time // the last branch acknowledged the decision

	Branches []BranchTimeline
}

// BranchTimeline is one branch of a Timeline.
type BranchTimeline struct {
	Branch int // from 1

	HeldBack   txn.Time // its prepare began to wait for another branch's vote
	LockWait   txn.Time // its participant first reported that the prepare waits for a lock
	Prepared   txn.Time // the first prepare was sent
	Prepares   int      // how many prepares were sent
	Voted      txn.Time // the vote arrived, or the prepare failed
	Vote       txn.Vote // VoteAbort if the prepare failed
	VoteDetail string   // for VoteAbort, the participant's reason or the prepare's error
	FirstSent  txn.Time // the first delivery was sent
	LastSent   txn.Time // the latest delivery was sent
	Attempts   int
	Next       txn.Time // when the next attempt is due; zero if no retry is queued
	LastError  string   // of the last attempt that failed, even if a later one succeeded
	Failed     []Try    // the latest attempts that failed, at most MaxTries
	Answered   txn.Time // the branch acknowledged the decision or reported damage
	Receipt    txn.Receipt
	Evidence   string // of damage
	WaitsFor   string // what currently keeps its prepare from being sent, as text that follows "waits for"
}

// Try is one failed attempt at a delivery.
type Try struct{ Sent, Failed txn.Time }

// MaxTries is how many failed attempts are kept for each branch.
const MaxTries = 8

// Clock converts the times of one epoch. It measures them with the monotonic clock.
type Clock struct {
	Epoch uint64
	Since txn.Time  // when the epoch began, in cluster time
	Began time.Time // the same moment on this node
}

// Time is the number of nanoseconds since the epoch began, plus one, so that zero means "never".
type Time int64

// Now returns the current time.
func (c *Clock) Now() Time { return Time(time.Since(c.Began)) + 1 }

// At converts a local time. The zero time stays zero.
func (c *Clock) At(when time.Time) Time {
	if when.IsZero() {
		return 0
	}
	return Time(when.Sub(c.Began)) + 1
}

// ClusterTime converts a local time to cluster time. The zero time stays zero.
func (c *Clock) ClusterTime(when time.Time) txn.Time { return c.clusterTime(c.At(when)) }

func (c *Clock) clusterTime(t Time) txn.Time {
	if t == 0 {
		return 0
	}
	return c.Since.Add(time.Duration(t - 1))
}

// setOnce sets a time unless it is set already, and reports whether it did.
func (t *Time) setOnce(now Time) bool {
	if *t != 0 {
		return false
	}
	*t = now
	return true
}
