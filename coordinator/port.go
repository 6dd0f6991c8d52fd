package coordinator

import (
	"context"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
)

// port implements the interfaces that the jobs declare under the name Term, where its methods are documented. It is
// their only way to the transactions in progress. Each method takes term.mu, and returns no drive or queue.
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
	_, b := q.storedDelivery(tx, branch)
	ctx, cancel := context.WithTimeout(ctx, p.t.DeliveryTimeout)
	defer cancel()
	return q.use(ctx, func(driver participants.Participant) error { return driver.Commit(ctx, b) })
}

func (p port) Stalled(participant string, after txn.TxID, limit int) []txn.TxID {
	return at(p, participant, func(q *participantQueue) (ids []txn.TxID) {
		q.unfinished.AscendGreaterOrEqual(after, func(id txn.TxID) bool {
			if id != after && q.deliveryStatus(id).Stalled {
				ids = append(ids, id)
			}
			return len(ids) < limit
		})
		return ids
	})
}
