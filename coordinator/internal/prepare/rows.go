package prepare

import (
	"slices"
	"time"

	"github.com/decree-tx/decree/coordinator/internal/drive"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
)

const (
	// rowStall is how long a row may stay with one holder before its waiters need evidence that it is locked. A
	// participant reports a lock wait well within that time.
	rowStall = 250 * time.Millisecond
	// voteWeight is the weight of the last vote in row.wasted.
	voteWeight = 1.0 / 64
	// maxWasted is the share of wasted turns above which a row has no queue. A turn is wasted if its statement is
	// rejected, because that may need no lock, or if others take the row first. The whole queue has only one place
	// among those who wait in the database, so they would otherwise crowd it out.
	maxWasted = 0.25
	// unqueuedFor is how long such a row stays without a queue. Others then get few turns, which does not mean that they have gone.
	unqueuedFor = 5 * time.Second
	// maxTurnsOfOthers limits the estimate for one vote, so that a single stall does not end the queue.
	maxTurnsOfOthers = 6
)

// row is the queue of the prepares that lock the same row first. Each is sent when the one before it has voted, so the
// database has one holder and one waiter. A transaction joins all of its queues at once, so all databases see one order.
// A row exists only while it has prepares.
type row struct {
	at      *Participant
	key     string
	waiting []Call // including those that have not reached the last stage
	sent    int
	last    txn.TxID // joined most recently

	holder  *branch   // voted yes at movedAt
	movedAt time.Time // the last yes vote
	triedAt time.Time // the last yes vote or call
	locked  bool      // a call has been reported to wait for a lock since movedAt
	watched bool      // it is in Scheduler.longRows

	wasted        float64 // the recent share of wasted turns
	unqueuedUntil time.Time
}

// joinRows gives an admitted transaction its place in the queue of each of its rows. It is idempotent.
//
// A resumed transaction may hold its row already.
func (s *Scheduler) joinRows(tx *Transaction, now time.Time) {
	if tx.joinedRows || tx.Resumed {
		return
	}
	if tx.joinedRows = true; tx.Rows == nil && tx.member != nil && s.RowsOf != nil {
		tx.Rows = s.RowsOf(tx)
	}
	var ahead txn.TxID
	tx.inOneOrder = tx.Rows != nil
	for i, hint := range tx.Rows {
		b := &tx.branches[i]
		if b.at == nil || hint.Key == "" || tx.Drive.Branches()[i].Journaled { // A journaled call blocks its abort until it returns.
			tx.inOneOrder = tx.inOneOrder && b.at == nil
			continue
		}
		if b.row = b.at.rows[hint.Key]; b.row == nil {
			b.row, tx.inOneOrder = &row{at: b.at, key: hint.Key, triedAt: now}, false
			b.at.rows[hint.Key] = b.row
		} else {
			tx.inOneOrder = tx.inOneOrder && (!tx.behindOthers || ahead == b.row.last)
			ahead, tx.behindOthers = b.row.last, true
			tx.WaitsForLock()
		}
		b.row.waiting, b.row.last = append(b.row.waiting, Call{Tx: tx, Branch: i + 1}), tx.ID
	}
}

// BehindOthers reports whether the transaction has found another one in the queue of one of its rows.
func (tx *Transaction) BehindOthers() bool { return tx.behindOthers }

// nextInRow sends at most one prepare. A row is due after each event that may end a wait.
func (s *Scheduler) nextInRow(now time.Time) Act {
	r := s.dueRows.pop()
	free, stalled := r.sent == 0, now.Sub(r.triedAt) >= rowStall
	for i, c := range r.waiting {
		b := c.branch()
		if b.atRowSince.IsZero() {
			// Once prepares are parallel again, a later one that overtook this one here would deadlock with it.
			free = free && (s.Contention.Sequential(r.at.Name) || !c.Tx.Drive.HeldBack(c.Branch))
			continue
		}
		waited := now.Sub(b.atRowSince)
		if r.movedAt.After(b.atRowSince) {
			waited = now.Sub(r.movedAt)
		}
		// Only the database knows whether this branch needs the lock, so it is asked before a timeout.
		overdue := waited >= rowStall && waited >= min(c.Tx.Rows[c.Branch-1].MaxWait, c.Tx.Deadline.Sub(now))
		if !free && !overdue && (!stalled || r.locked) && !now.Before(r.unqueuedUntil) {
			continue
		}
		c.Tx.inOneOrder = c.Tx.inOneOrder && free
		if r.locked && waited >= rowStall {
			c.LockWaited = waited
		}
		r.waiting, r.sent, r.triedAt = slices.Delete(r.waiting, i, i+1), r.sent+1, now
		if len(r.waiting) > 0 {
			s.dueRows.push(r)
		}
		b.state, b.sentFromRowAt, b.atRowSince = inFlight, now, time.Time{}
		return Act{Kind: Send, Call: c}
	}
	if len(r.waiting) > 0 && !r.watched {
		r.watched, s.longRows = true, append(s.longRows, r)
		s.scheduleSweep(now)
	}
	return Act{}
}

// sweepRows makes the rows with waiters due. Those that still have some afterwards are watched again.
func (s *Scheduler) sweepRows() {
	for _, r := range s.longRows {
		r.watched = false
		s.dueRows.push(r)
	}
	s.longRows = slices.Delete(s.longRows, 0, len(s.longRows))
}

// rowAnswered reports the end of a call. The vote is zero if it failed or was abandoned.
func (s *Scheduler) rowAnswered(b *branch, vote participants.Vote, now time.Time) {
	r := b.row
	switch r.sent--; {
	case vote.Kind == txn.VoteCommit:
		r.countVote(r.turnsOfOthers(b, now), now)
		r.holder, r.movedAt, r.triedAt, r.locked = b, now, now, false
	case vote.Kind != txn.VoteNone && !vote.Retry:
		r.countVote(1, now)
	}
	s.leftRow(b)
}

// countVote records a vote, and the turns that were wasted since the one before it.
func (r *row) countVote(wasted float64, now time.Time) {
	if r.wasted += (wasted - r.wasted) * voteWeight; r.wasted > maxWasted {
		r.unqueuedUntil = now.Add(unqueuedFor)
	}
}

// turnsOfOthers estimates how often batches, blocks or other programs have held the row between its last holder and the
// next one's yes vote. A slow statement looks the same, and only loses the benefit of the queue.
func (r *row) turnsOfOthers(next *branch, now time.Time) float64 {
	if r.holder == nil || !r.holder.endedAt.After(r.movedAt) {
		return 0
	}
	turn, waited := r.holder.endedAt.Sub(r.movedAt), min(now.Sub(r.holder.endedAt), now.Sub(next.sentFromRowAt))
	return min(max(waited.Seconds()/turn.Seconds()-1, 0), maxTurnsOfOthers) // One turn is allowed for its own work.
}

// leaveRow removes a prepare that will not be sent.
func (s *Scheduler) leaveRow(tx *Transaction, b *branch, now time.Time) {
	b.row.waiting = slices.DeleteFunc(b.row.waiting, func(c Call) bool { return c.Tx == tx })
	if !b.atRowSince.IsZero() {
		s.endCall(tx, b, false, tx.Drive.Timeout(), now)
	}
	s.leftRow(b)
}

func (s *Scheduler) leftRow(b *branch) {
	if r := b.row; len(r.waiting) > 0 {
		s.dueRows.push(r)
	} else if r.sent == 0 {
		delete(r.at.rows, r.key)
	}
	b.row = nil
}

// WithRowWaiters records a participant's report that some of its calls wait for locks. It returns them, followed by the
// prepares in the queues of their rows, which wait for the same locks.
func WithRowWaiters(reported []Call) []Call {
	all, seen := reported, map[*row]bool{}
	for _, c := range reported {
		if c.Branch > len(c.Tx.branches) {
			continue
		}
		if b := c.branch(); b.row != nil && !b.sentFromRowAt.IsZero() && !seen[b.row] {
			b.row.locked, seen[b.row] = true, true
			for _, waiter := range b.row.waiting {
				if !waiter.branch().atRowSince.IsZero() {
					all = append(all, waiter)
				}
			}
		}
	}
	return all
}

// LockWait describes a call's wait for a lock to drive.Contention.
func (c Call) LockWait() drive.LockWait {
	return drive.LockWait{Drive: c.Tx.Drive, Branch: c.Branch, Ordered: c.Tx.inOneOrder}
}
