package coordinator

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/decree-tx/decree/fsm/txn"
)

// maxHold limits how long consistent reads hold back the commits to a participant. It is long enough for a
// commit and a snapshot at a database in another region.
const maxHold = 500 * time.Millisecond

var errHoldExpired = fmt.Errorf("it did not acknowledge earlier commits and open a snapshot within %s", maxHold)

// readRounds batches consistent reads into rounds. The reads of a round share one position, and one hold at
// each resource. A read never joins a round that began before it, so it sees every commit that had been
// reported to a client when it began.
type readRounds struct {
	active atomic.Int32 // reads in progress

	// Guarded by term.mu.
	waiting []*read
	busy    bool // a round, or the pause after it, is in progress
	began   time.Time
	holds   int         // the round's holds that have not been lifted
	expiry  *time.Timer // lifts them after maxHold
	pause   *dumpPause  // the latest pause for a dump, or nil
}

// commitHold delays one resource's commits that were decided after a position. It is guarded by term.mu.
type commitHold struct {
	t       *term
	owed    *owedCommits // the commits up to the position
	readers int          // the readers that have yet to take their snapshot
	lifted  bool
}

// awaitRound waits until the read has a position and its holds. After a nil error, the caller must
// leave each hold.
func (r *read) awaitRound(ctx context.Context) error {
	t := r.t
	r.started = make(chan struct{})
	t.mu.Lock()
	t.reads.waiting = append(t.reads.waiting, r)
	t.startRound()
	t.mu.Unlock()
	select {
	case <-r.started:
		return nil
	case <-ctx.Done():
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if at := slices.Index(t.reads.waiting, r); at >= 0 {
		t.reads.waiting = slices.Delete(t.reads.waiting, at, at+1)
		return context.Cause(ctx)
	}
	return nil
}

// startRound begins the holds of all waiting reads. Only applied decisions are delivered (R2), so no commit
// after the applied index has been sent or queued yet. mu is held.
func (t *term) startRound() {
	rounds := &t.reads
	if rounds.busy || t.ended || len(rounds.waiting) == 0 {
		return
	}
	position := t.view.AppliedIndex()
	// The key has all names of the resource, because a later read may know of more than an earlier one.
	holds := map[string]*commitHold{}
	for _, r := range rounds.waiting {
		for _, p := range r.parts {
			key := strings.Join(p.names, " ")
			if holds[key] == nil {
				holds[key] = t.holdCommits(p.names, position)
			}
			p.hold = holds[key]
			p.hold.readers++
		}
		r.position = position
		close(r.started)
	}
	rounds.waiting, rounds.busy, rounds.began, rounds.holds = nil, true, time.Now(), len(holds)
	rounds.expiry = time.AfterFunc(maxHold, func() {
		t.mu.Lock()
		defer t.mu.Unlock()
		for _, h := range holds {
			h.lift()
		}
	})
}

// holdCommits begins a hold. mu is held.
func (t *term) holdCommits(names []string, position uint64) *commitHold {
	h := &commitHold{t: t, owed: t.watchCommits(names, position)}
	for _, q := range h.owed.queues {
		q.deliveries.Hold(position)
	}
	return h
}

// leave records that one reader no longer needs the hold. mu is held.
func (h *commitHold) leave() {
	if h.readers--; h.readers == 0 {
		h.lift()
	}
}

// lift ends the hold. After a round's last hold, the next round waits for as long as this one took, so that
// writers get at least half of the time however many reads there are. mu is held.
func (h *commitHold) lift() {
	if h.lifted {
		return
	}
	h.lifted = true
	h.owed.end(errHoldExpired)
	for _, q := range h.owed.queues {
		q.deliveries.EndHold()
		q.dispatchDeliveries()
	}
	t := h.t
	if t.reads.holds--; t.reads.holds > 0 {
		return
	}
	t.reads.expiry.Stop()
	time.AfterFunc(time.Since(t.reads.began), func() {
		t.mu.Lock()
		defer t.mu.Unlock()
		t.reads.busy = false
		t.startRound()
	})
}

// owedCommits waits until some participants have acknowledged every commit up to a position. It is
// guarded by term.mu.
type owedCommits struct {
	queues []*participantQueue
	left   map[owedCommit]bool
	ended  bool
	err    error // set before done is closed
	done   chan struct{}
}

type owedCommit struct {
	queue *participantQueue
	id    txn.TxID
}

// watchCommits starts watching the unacknowledged commits up to a position. It reads the applied state, which
// may be ahead of the drives. mu is held.
func (t *term) watchCommits(names []string, position uint64) *owedCommits {
	o := &owedCommits{left: map[owedCommit]bool{}, done: make(chan struct{})}
	var obstacle error
	for _, name := range names {
		q := t.queue(name)
		o.queues, q.watchers = append(o.queues, q), append(q.watchers, o)
		q.unfinished.Ascend(func(id txn.TxID) bool {
			tx, ok := t.view.Transaction(id)
			switch {
			case !ok:
			case t.view.Cluster().Held(tx):
				obstacle = errors.New("a transaction may have committed before the cluster was restored; an operator must decide it (decree tx unresolved)")
			case !q.owesCommit(tx) || tx.Decided.Index > position:
			case q.deliveryStatus(id).Failing:
				obstacle = q.cannotCommit(id)
			default:
				o.left[owedCommit{q, id}] = true
			}
			return obstacle == nil
		})
		if t.orphans.found[name].orphans > 0 && t.view.Cluster().Restored != (txn.Restored{}) {
			obstacle = errors.New("it has prepared branches that may have committed before the cluster was restored (decree tx unresolved)")
		}
	}
	if obstacle != nil || len(o.left) == 0 {
		o.end(obstacle)
	}
	return o
}

// cannotCommit explains a failed delivery to a reader. It leaves out the txid, which may belong to
// another client and which the participant's error can repeat. mu is held.
func (q *participantQueue) cannotCommit(id txn.TxID) error {
	why := q.deliveryStatus(id).LastError
	return fmt.Errorf("it is owed a commit that has failed (decree delivery list): %s", strings.ReplaceAll(why, id.String(), "TXID"))
}

// owesCommit reports whether the participant has yet to acknowledge the commit of an applied
// transaction. mu is held.
func (q *participantQueue) owesCommit(tx *txn.Transaction) bool {
	n := tx.Branch(q.name)
	if tx.Decision() != txn.Commit || n == 0 || !tx.Branches[n-1].Owed() {
		return false
	}
	d := q.t.live[tx.ID]
	return d == nil || !d.decided || d.Owes(n)
}

// notifyWatchers updates the watchers after a transaction's delivery has failed or may have ended. mu is
// held.
func (q *participantQueue) notifyWatchers(id txn.TxID) {
	if !slices.ContainsFunc(q.watchers, func(o *owedCommits) bool { return o.left[owedCommit{q, id}] }) {
		return
	}
	tx, ok := q.t.view.Transaction(id)
	for _, o := range slices.Clone(q.watchers) {
		switch key := (owedCommit{q, id}); {
		case !o.left[key]:
		case !ok || !q.owesCommit(tx):
			if delete(o.left, key); len(o.left) == 0 {
				o.end(nil)
			}
		case q.deliveryStatus(id).Failing:
			o.end(q.cannotCommit(id))
		}
	}
}

// end stops watching. Only the first call has an effect. mu is held.
func (o *owedCommits) end(err error) {
	if o.ended {
		return
	}
	o.ended, o.err = true, err
	close(o.done)
	for _, q := range o.queues {
		q.watchers = slices.DeleteFunc(q.watchers, func(other *owedCommits) bool { return other == o })
	}
}

// wait returns nil once all watched commits are acknowledged. mu is not held.
func (o *owedCommits) wait(ctx context.Context) error {
	select {
	case <-o.done:
		return o.err
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}
