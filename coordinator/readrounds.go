package coordinator

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/decree-tx/decree/coordinator/internal/readhold"
	"github.com/decree-tx/decree/fsm/txn"
)

// readRounds connects readhold.Rounds to the clock, the delivery schedulers and the goroutines of the reads.
type readRounds struct {
	t      *term        // set once by newReadRounds
	active atomic.Int32 // reads in progress

	// Guarded by term.mu.
	rounds  readhold.Rounds
	timer   *time.Timer                      // for Rounds.WakeAt
	signals map[*readhold.Wait]chan struct{} // closed and removed when the wait ends
}

func newReadRounds(t *term) *readRounds {
	s := &readRounds{t: t, signals: map[*readhold.Wait]chan struct{}{}}
	s.rounds.Config = readhold.Config{AppliedIndex: t.View.AppliedIndex, Backlog: s.backlog}
	return s
}

// awaitBacklog waits for the commits that a database is owed now. It takes mu.
func (s *readRounds) awaitBacklog(ctx context.Context, db readhold.Database) error {
	s.t.mu.Lock()
	defer s.t.mu.Unlock()
	w, acts := s.rounds.WatchBacklog(db, time.Now())
	s.carryOut(acts)
	err := s.wait(ctx, w)
	if !w.Ended() {
		s.carryOut(s.rounds.CancelBacklog(w, err))
	}
	return err
}

// join waits for the next round. After a nil error, the caller must leave each hold. It takes mu.
func (s *readRounds) join(ctx context.Context, databases []readhold.Database) (*readhold.Read, error) {
	s.t.mu.Lock()
	defer s.t.mu.Unlock()
	if s.t.ended {
		return nil, ErrNotLeader
	}
	r, acts := s.rounds.Join(databases, time.Now())
	s.carryOut(acts)
	if err := s.wait(ctx, &r.Started); err != nil {
		s.rounds.Withdraw(r)
		delete(s.signals, &r.Started)
		return nil, err
	}
	return r, nil
}

// awaitReady waits until a hold's database has every commit up to the position. It takes mu.
func (s *readRounds) awaitReady(ctx context.Context, h *readhold.Hold) error {
	s.t.mu.Lock()
	defer s.t.mu.Unlock()
	return s.wait(ctx, &h.Ready)
}

// leave ends a read's use of a hold, and returns an error if the hold has expired. It takes mu.
func (s *readRounds) leave(h *readhold.Hold) error {
	s.t.mu.Lock()
	defer s.t.mu.Unlock()
	acts, err := s.rounds.Leave(h, time.Now())
	s.carryOut(acts)
	return err
}

// deliveryChanged is called after a transaction's delivery has failed or may have ended. mu is held.
func (s *readRounds) deliveryChanged(q *participantQueue, id txn.TxID) {
	if s.rounds.Awaits(q.name, id) {
		s.carryOut(s.rounds.Update(q.name, q.owedCommit(id)))
	}
}

// wait returns the result of w, or the cause of ctx if w has not ended by then. mu is held, and is released
// while it waits.
func (s *readRounds) wait(ctx context.Context, w *readhold.Wait) error {
	for !w.Ended() {
		if ctx.Err() != nil {
			return context.Cause(ctx)
		}
		if s.signals[w] == nil {
			s.signals[w] = make(chan struct{})
		}
		ended := s.signals[w]
		s.t.mu.Unlock()
		select {
		case <-ended:
		case <-ctx.Done():
		}
		s.t.mu.Lock()
	}
	return w.Err()
}

// carryOut does the work that an event has returned, and sets the timer. mu is held.
func (s *readRounds) carryOut(a readhold.Acts) {
	for _, name := range a.Hold {
		s.t.queue(name).deliveries.Hold(a.Position)
	}
	for _, name := range a.Release {
		q := s.t.queue(name)
		q.deliveries.EndHold()
		q.dispatchDeliveries()
	}
	for _, w := range a.Ended {
		if ended := s.signals[w]; ended != nil {
			close(ended)
			delete(s.signals, w)
		}
	}
	if s.timer != nil {
		s.timer.Stop()
	}
	if at := s.rounds.WakeAt(); !at.IsZero() {
		s.timer = time.AfterFunc(time.Until(at), s.tick)
	}
}

func (s *readRounds) tick() {
	s.t.mu.Lock()
	defer s.t.mu.Unlock()
	if !s.t.ended {
		s.carryOut(s.rounds.Tick(time.Now()))
	}
}

// backlog implements readhold.Config.Backlog. mu is held.
func (s *readRounds) backlog(participant string) readhold.Backlog {
	q := s.t.queue(participant)
	return readhold.Backlog{
		Commits: func(yield func(readhold.Commit) bool) {
			q.unfinished.Ascend(func(id txn.TxID) bool { return yield(q.owedCommit(id)) })
		},
		RestoredOrphans: s.t.orphans.found[participant].orphans > 0 && s.t.View.Cluster().Restored != (txn.Restored{}),
	}
}

// owedCommit describes a transaction's commit at the participant. It reads the applied state, which may be
// ahead of the drive. mu is held.
func (q *participantQueue) owedCommit(id txn.TxID) readhold.Commit {
	c := readhold.Commit{ID: id}
	switch tx, ok := q.t.View.Transaction(id); {
	case !ok:
	case q.t.View.Cluster().Held(tx):
		c.State = readhold.Unresolved
	case q.owesCommit(tx):
		c.State, c.Index = readhold.Owed, tx.Decided.Index
		if status := q.deliveryStatus(id); status.Failing {
			c.State, c.Error = readhold.Failing, status.LastError
		}
	}
	return c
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
