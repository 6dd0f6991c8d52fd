package xarecovery

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/decree-tx/decree/fsm/txn"
)

// maxTracked bounds the branches of one participant, because clients supply them (R14).
const maxTracked = 100_000

// Scan is one instance's report about a resource.
type Scan struct {
	Messages bool       // the resource is a message broker, and commits after the databases
	Prepared []txn.TxID // the transactions that the resource lists
	Running  []txn.TxID // the transactions that the instance is still working on
	Error    string     // why the instance could not list them
}

// Tracker holds the reports about one participant. A branch is given out once no instance has worked on it
// for a grace period, and to one instance at a time. That keeps recovery from aborting live transactions, and from
// mistaking a branch that another instance has just committed for a lost one.
//
// It has no clock, and is not safe for concurrent use.
type Tracker struct {
	Grace    time.Duration // must be set before the first report
	Messages bool          // from the latest scan
	Scanned  time.Time     // the time of the latest successful scan

	branches        map[txn.TxID]*branch
	failed, sweptAt time.Time
	lastError       string
}

type branch struct {
	firstListed, lastListed time.Time
	claimedUntil            time.Time // an instance is working on it
	assigned                bool
	left                    string // why only an operator can end it
}

// Report records a scan, and returns the branches that the instance may be given, longest waiting first. overdue has
// the branches whose acknowledgement is late, which the scan need not list.
func (t *Tracker) Report(s Scan, overdue []txn.TxID, now time.Time) []txn.TxID {
	t.sweep(now)
	t.Messages = s.Messages
	for _, id := range s.Running {
		t.track(id).claimedUntil = now.Add(t.Grace)
	}
	if s.Error != "" {
		t.failed, t.lastError = now, s.Error
		return nil
	}
	t.Scanned = now
	due, listed := map[txn.TxID]*branch{}, map[txn.TxID]bool{}
	for _, id := range s.Prepared {
		b := t.track(id)
		if b.firstListed.IsZero() {
			b.firstListed = now
		}
		if b.lastListed, listed[id] = now, true; !t.recent(b.firstListed, now) {
			due[id] = b
		}
	}
	for _, id := range overdue {
		// If only another instance sees the branch, this one may be connected to a different resource.
		if b := t.track(id); listed[id] || !t.recent(b.lastListed, now) {
			due[id] = b
		}
	}
	maps.DeleteFunc(due, func(_ txn.TxID, b *branch) bool { return now.Before(b.claimedUntil) })
	return slices.SortedFunc(maps.Keys(due), func(a, b txn.TxID) int {
		if order := due[a].claimedUntil.Compare(due[b].claimedUntil); order != 0 {
			return order
		}
		return slices.Compare(a[:], b[:])
	})
}

// Assign records that an instance was given a branch. No other gets it during the grace period.
func (t *Tracker) Assign(id txn.TxID, now time.Time) {
	b := t.track(id)
	b.assigned, b.claimedUntil = true, now.Add(t.Grace)
}

// Release lets the next scan have a branch that its instance could not find. That instance's own scans would otherwise
// always be the first after the grace period.
func (t *Tracker) Release(id txn.TxID, now time.Time) { t.track(id).claimedUntil = now }

// Assigned reports whether recovery may have finished a branch.
func (t *Tracker) Assigned(id txn.TxID) bool { return t.branches[id] != nil && t.branches[id].assigned }

// Leave records why a branch needs an operator.
func (t *Tracker) Leave(id txn.TxID, why string) { t.track(id).left = why }

// Forget drops a branch, and any instance's claim to it.
func (t *Tracker) Forget(id txn.TxID) { delete(t.branches, id) }

// Check returns an error unless an instance has recently scanned the resource.
func (t *Tracker) Check(now time.Time) error {
	switch {
	case t.recent(t.Scanned, now):
		return nil
	case t.recent(t.failed, now):
		return fmt.Errorf("the application cannot scan the resource: %s", t.lastError)
	default:
		return errors.New("no instance of the application is reporting to decree")
	}
}

// Prepared returns the branches that recent scans have listed, each with the reason from Leave if there is one.
// The error is that of Check.
func (t *Tracker) Prepared(now time.Time) (map[txn.TxID]string, error) {
	prepared := map[txn.TxID]string{}
	for id, b := range t.branches {
		if t.recent(b.lastListed, now) {
			prepared[id] = b.left
		}
	}
	return prepared, t.Check(now)
}

func (t *Tracker) recent(at, now time.Time) bool { return now.Before(at.Add(t.Grace)) }

// track returns a branch's state. Beyond maxTracked, changes to a new one are not kept.
func (t *Tracker) track(id txn.TxID) *branch {
	if t.branches == nil {
		t.branches = map[txn.TxID]*branch{}
	}
	b := t.branches[id]
	if b == nil {
		if b = new(branch); len(t.branches) < maxTracked {
			t.branches[id] = b
		}
	}
	return b
}

// keptFor is how many grace periods a branch is remembered, so that slow scans still see it twice.
const keptFor = 12

func (t *Tracker) sweep(now time.Time) {
	if t.recent(t.sweptAt, now) {
		return
	}
	t.sweptAt = now
	limit := now.Add(-keptFor * t.Grace)
	maps.DeleteFunc(t.branches, func(_ txn.TxID, b *branch) bool { return b.lastListed.Before(limit) && b.claimedUntil.Before(limit) })
}
