package coordinator

import (
	"cmp"
	"context"
	"time"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
)

// port implements the interfaces that the jobs declare under the name Term, where its methods are documented. It is
// their only way to the transactions in progress. Its methods take term.mu themselves, and return no drive or queue.
type port struct{ t *term }

// at runs a function on a participant's queue, with the lock held.
func at[T any](p port, participant string, f func(q *participantQueue) T) T {
	p.t.mu.Lock()
	defer p.t.mu.Unlock()
	return f(p.t.queue(participant))
}

func (p port) HasUnfinished(participant string) bool {
	return at(p, participant, func(q *participantQueue) bool { return q.unfinished.Len() > 0 })
}

func (p port) Needs(participant string) bool {
	return p.t.commits.KeepsChecking(participant) || p.HasUnfinished(participant)
}

func (p port) Lineage(r participants.Registration) participants.Lineage {
	return p.t.commits.Lineage(r)
}

func (p port) Propose(ctx context.Context, c txn.Command) (*txn.Transaction, error) {
	return p.t.propose(ctx, c)
}

func (p port) Branch(participant string, id txn.TxID, number int) participants.Branch {
	return at(p, participant, func(q *participantQueue) participants.Branch { return q.branch(id, number, txn.Branch{}) })
}

func (p port) Horizon(participant string) txn.Time {
	return at(p, participant, func(q *participantQueue) txn.Time { return q.beforeUnfinished(p.t.View.Cluster().Horizon) })
}

func (p port) SendCommit(ctx context.Context, tx *txn.Transaction, branch int) error {
	q := p.t.queueFor(tx.Branches[branch-1].Participant)
	_, b := p.Request(tx, branch)
	ctx, cancel := context.WithTimeout(ctx, p.t.DeliveryTimeout)
	defer cancel()
	return q.use(ctx, func(driver participants.Participant) error { return driver.Commit(ctx, b) })
}

func (p port) Stalled(participant string, after txn.TxID, limit int) (ids []txn.TxID) {
	p.t.mu.Lock()
	defer p.t.mu.Unlock()
	if q := p.t.queues[participant]; q != nil { // A new queue would appear in the status and the metrics.
		q.unfinished.AscendGreaterOrEqual(after, func(id txn.TxID) bool {
			if id != after && q.deliveryStatus(id).Stalled {
				ids = append(ids, id)
			}
			return len(ids) < limit
		})
	}
	return ids
}

func (p port) ProposeAll(ctx context.Context, commands ...txn.Command) (states []*txn.Transaction, failed error) {
	t := p.t
	var answers []<-chan commandResult
	t.mu.Lock()
	for _, c := range commands {
		if failed = t.commands.reserve(c); failed != nil {
			break
		}
		answers = append(answers, t.commands.write(c))
	}
	t.mu.Unlock()
	states = make([]*txn.Transaction, len(commands))
	for i, answer := range answers {
		if tx, err := t.commands.await(ctx, answer); err == nil {
			states[i] = tx
		} else {
			failed = cmp.Or(failed, err)
		}
	}
	return states, failed
}

func (p port) Resume(ids ...txn.TxID) (err error) {
	p.t.mu.Lock()
	defer p.t.mu.Unlock()
	for _, id := range ids {
		if tx, known := p.t.View.Transaction(id); known && p.t.View.Cluster().Held(tx) {
			p.t.countHeld(tx)
		} else if known {
			_, _, failed := p.t.lookup(id) // It starts a drive.
			err = cmp.Or(err, failed)
		}
	}
	return err
}

func (p port) Deliver(ctx context.Context, txs []*txn.Transaction) {
	for _, tx := range txs {
		for _, w := range txn.Pending(tx) {
			p.RetryNow(tx.Branches[w.Branch-1].Participant, tx.ID)
		}
	}
	for _, tx := range txs {
		_, _ = p.t.awaitRun(ctx, tx, WaitDelivery) // The deliveries continue after an error.
	}
}

func (p port) RetryNow(participant string, id txn.TxID) {
	p.t.mu.Lock()
	defer p.t.mu.Unlock()
	q := p.t.queue(participant)
	q.deliveries.RetryNow(id, time.Now())
	q.dispatchDeliveries()
}

func (p port) Reconsider() {
	t := p.t
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.ended || t.Ctx.Err() != nil {
		return
	}
	t.WakeWaiters()
	delayed := t.delayedAborts
	t.delayedAborts = nil
	for _, propose := range delayed {
		propose()
	}
}

func (p port) Drives(id txn.TxID) bool {
	p.t.mu.Lock()
	defer p.t.mu.Unlock()
	return p.t.live[id] != nil
}

func (p port) Undriven(participant string, prepared []participants.Branch) (found []participants.Branch) {
	p.t.mu.Lock()
	defer p.t.mu.Unlock()
	for _, b := range prepared {
		if d, ok := p.t.live[b.TxID]; !ok || !d.OwnsBranch(participant, b.Number) {
			found = append(found, b)
		} else {
			p.t.prepares.FoundPrepared(&d.scheduled, time.Now())
		}
	}
	return found
}
