package coordinator

import (
	"context"
	"fmt"
	"time"

	"github.com/decree-tx/decree/coordinator/internal/leader"
	"github.com/decree-tx/decree/coordinator/internal/maintenance"
	"github.com/decree-tx/decree/fsm/support/async"
	"github.com/decree-tx/decree/fsm/txn"
)

// This file has the methods of port with which a job replaces or drains the resource behind a participant.

// busyReplacing refuses new transactions at a participant whose resource is being replaced.
func busyReplacing(participant string) error {
	return &BusyError{What: fmt.Sprintf("the resource of %q is being replaced", participant), RetryAfter: time.Second}
}

func (p port) Block(participant string) (unblock func(), err error) {
	p.t.mu.Lock()
	defer p.t.mu.Unlock()
	q := p.t.queue(participant)
	if q.replacing {
		return nil, busyReplacing(participant)
	}
	q.replacing = true
	return func() {
		p.t.mu.Lock()
		defer p.t.mu.Unlock()
		q.replacing = false
	}, nil
}

func (p port) AbortUndecided(ctx context.Context, participant string) error {
	why := txn.Reason{Code: txn.ReasonClient, Detail: fmt.Sprintf("the resource of %q is being replaced", participant)}
	for {
		found := false
		for _, d := range at(p, participant, (*participantQueue).drives) {
			p.t.mu.Lock()
			if !p.t.ended && !d.Decided() {
				found = true
				d.abort(why)
			}
			p.t.mu.Unlock()
		}
		if !found {
			return nil
		}
		if !async.Sleep(ctx, leader.PollInterval) {
			return context.Cause(ctx)
		}
	}
}

func (p port) AwaitStaged(ctx context.Context, participant string) {
	for _, d := range at(p, participant, (*participantQueue).drives) {
		_, _ = d.awaitStaged(ctx) // A transaction whose staging fails cannot commit.
	}
}

func (p port) Driven(participant string) (ids []txn.TxID) {
	for _, d := range at(p, participant, (*participantQueue).drives) {
		ids = append(ids, d.id)
	}
	return ids
}

func (p port) RetryAll(participant string) {
	p.t.mu.Lock()
	defer p.t.mu.Unlock()
	p.t.queue(participant).retryAll()
}

func (p port) MayCommit(participant string) (decided, undecided []BranchID) {
	p.t.mu.Lock()
	defer p.t.mu.Unlock()
	for _, d := range p.t.queue(participant).drives() {
		if tx := d.Transaction(); tx != nil {
			switch n := tx.Branch(participant); {
			case n == 0 || !d.MayCommit(n) || p.t.BatchOf(tx, participant) != nil:
			case d.Decided():
				decided = append(decided, BranchID{ID: d.id, Branch: n})
			default:
				undecided = append(undecided, BranchID{ID: d.id, Branch: n})
			}
		}
	}
	return decided, undecided
}

func (p port) Work(participant string) maintenance.Work {
	return at(p, participant, func(q *participantQueue) maintenance.Work {
		oldest, unfinished := q.unfinished.Min()
		return maintenance.Work{Unfinished: unfinished, Oldest: oldest, Preparing: q.preparing() > 0, Deliveries: q.deliveries.Stats()}
	})
}

// drives returns the drives with an unfinished branch at the participant. mu is held.
func (q *participantQueue) drives() (found []*txDrive) {
	q.unfinished.Ascend(func(id txn.TxID) bool {
		if d := q.t.live[id]; d != nil {
			found = append(found, d)
		}
		return true
	})
	return found
}
