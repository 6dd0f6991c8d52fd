package coordinator

import (
	"context"
	"time"

	"github.com/decree-tx/decree/coordinator/internal/readhold"
	"github.com/decree-tx/decree/fsm/txn"
)

// This file has the methods of port with which a consistent read holds back commits.

// commitHolds connects readhold.Rounds to the clock, the delivery schedulers and the goroutines of the reads.
type commitHolds struct {
	t *term // set once by newCommitHolds

	// Guarded by term.mu.
	rounds  readhold.Rounds
	timer   *time.Timer                      // for Rounds.WakeAt
	signals map[*readhold.Wait]chan struct{} // closed and removed when the wait ends
}

func newCommitHolds(t *term) *commitHolds {
	s := &commitHolds{t: t, signals: map[*readhold.Wait]chan struct{}{}}
	s.rounds.Config = readhold.Config{AppliedIndex: t.View.AppliedIndex, Backlog: s.backlog}
	return s
}

func (p port) AwaitBacklog(ctx context.Context, db readhold.Database) error {
	s := p.t.holds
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

func (p port) Join(ctx context.Context, databases []readhold.Database) (*readhold.Read, error) {
	s := p.t.holds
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

func (p port) AwaitReady(ctx context.Context, h *readhold.Hold) error {
	s := p.t.holds
	s.t.mu.Lock()
	defer s.t.mu.Unlock()
	return s.wait(ctx, &h.Ready)
}

func (p port) Leave(h *readhold.Hold) error {
	s := p.t.holds
	s.t.mu.Lock()
	defer s.t.mu.Unlock()
	acts, err := s.rounds.Leave(h, time.Now())
	s.carryOut(acts)
	return err
}

// deliveryChanged is called after a transaction's delivery has failed or may have ended. mu is held.
func (s *commitHolds) deliveryChanged(q *participantQueue, id txn.TxID) {
	if s.rounds.Awaits(q.name, id) {
		s.carryOut(s.rounds.Update(q.name, q.owedCommit(id)))
	}
}

// wait returns the result of w, or the cause of ctx if w has not ended by then. mu is held, and is released
// while it waits.
func (s *commitHolds) wait(ctx context.Context, w *readhold.Wait) error {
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
func (s *commitHolds) carryOut(a readhold.Acts) {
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

func (s *commitHolds) tick() {
	s.t.mu.Lock()
	defer s.t.mu.Unlock()
	if !s.t.ended {
		s.carryOut(s.rounds.Tick(time.Now()))
	}
}

// backlog implements readhold.Config.Backlog. mu is held.
func (s *commitHolds) backlog(participant string) readhold.Backlog {
	q := s.t.queue(participant)
	return readhold.Backlog{
		Commits: func(yield func(readhold.Commit) bool) {
			q.unfinished.Ascend(func(id txn.TxID) bool { return yield(q.owedCommit(id)) })
		},
		RestoredOrphans: s.t.reconcile.HasRestoredOrphans(participant),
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
