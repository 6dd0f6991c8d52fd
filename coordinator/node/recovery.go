package node

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/decree-tx/decree/fsm"
	"github.com/decree-tx/decree/fsm/txn"
)

// recoveryState implements coordinator.RecoveryState.
type recoveryState struct {
	*fsm.Machine
	n *Node
}

func (s recoveryState) Record(ctx context.Context, epoch uint64, c txn.RecoveryCommand) error {
	_, err := s.n.proposeIn(ctx, epoch, c)
	if report, ok := c.(txn.ReportFinding); ok && report.Halt && err == nil {
		// A halt would be the last entry, so a recovery could trust neither it nor the entry before it (see Proven).
		// The repeats change nothing else, and must outlast the term that the halt ends.
		for range maxInFlight {
			_, _ = s.n.proposeIn(context.WithoutCancel(ctx), epoch, c)
		}
	}
	return err
}

func (s recoveryState) DecidedWithoutBranches(before txn.TxID) ([]*txn.Transaction, txn.TxID) {
	page, next, _ := s.List(fsm.Query{Before: before, Limit: 1000, Match: (*txn.Transaction).MayHaveMoreBranches})
	return page, next
}

// BeganSince looks only at the newest txids. If it misses a transaction, the leader is cautious until the next request.
func (s recoveryState) BeganSince(at txn.Time) bool {
	newest, _, _ := s.List(fsm.Query{Limit: 16})
	return slices.ContainsFunc(newest, func(tx *txn.Transaction) bool { return tx.Staged.At > at && !tx.Tombstone() && !tx.Recovered })
}

// dismissed names each kind of dismissal in the audit trail.
var dismissed = map[txn.Dismissal]string{
	txn.DismissFindings: "lost-log", txn.DismissUnread: "unread", txn.DismissBackups: "old-backups", txn.DismissServices: "reconcile",
}

// Dismiss ends a halt, a wait or a warning, and records that in the audit trail. It returns the errors of a coordinator.Log,
// and unless force is set those of [coordinator.Coordinator.CheckDismissal].
func (n *Node) Dismiss(ctx context.Context, by fsm.Operator, kind txn.Dismissal, force bool) error {
	audited := fsm.Audited{Who: by.Who, Why: by.Why, Action: "dismiss", Target: dismissed[kind], Command: kind}
	if force {
		audited.Detail = "forced"
	} else if kind == txn.DismissFindings {
		if err := n.Coordinator.CheckDismissal(ctx); err != nil {
			return err
		}
	}
	defer n.Coordinator.FollowHalt()
	_, err := n.propose(ctx, n.withAudit(audited))
	if err == nil && kind == txn.DismissServices {
		n.Coordinator.DismissUnaskedServices()
	}
	return err
}

// maxHandover is how long a node may be without a leader for its election to count as an ordinary failover. It allows
// for several split votes, but not for stopping the other nodes and restoring their volumes.
const maxHandover = 5 * time.Second

// leaderWatch remembers which leader this process has followed most recently.
type leaderWatch struct {
	mu       sync.Mutex // guards the fields below
	term     uint64     // of the present leader, or 0 without one
	previous uint64     // the last term before that which had a leader
	lostAt   time.Time  // when that leader was lost
	lookedAt time.Time
	wokeAt   time.Time // when the process last continued after a pause or a partition, which may have hidden the loss of a leader
}

// watchLeader keeps n.leaders up to date until ctx ends.
func (n *Node) watchLeader(ctx context.Context) {
	changes, unsubscribe := n.Cluster.LeaderChanges()
	defer unsubscribe()
	ticker := time.NewTicker(maxHandover / 2)
	defer ticker.Stop()
	for ctx.Err() == nil {
		status := n.Cluster.Status()
		if status.Leader.ID == "" {
			status.Term = 0
		}
		n.leaders.observe(time.Now(), status.Term)
		select {
		case <-changes:
		case <-ticker.C:
		case <-ctx.Done():
		}
	}
}

func (w *leaderWatch) observe(now time.Time, term uint64) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if !w.lookedAt.IsZero() && now.Sub(w.lookedAt) > maxHandover {
		w.wokeAt = now
	}
	// When a partition ends, messages can arrive from a leader that has long been dead.
	if w.term == 0 && term != 0 && !w.lostAt.IsZero() && now.Sub(w.lostAt) > maxHandover {
		w.wokeAt = now
	}
	if w.term != 0 && w.term != term {
		w.previous, w.lostAt = w.term, now
	}
	w.term, w.lookedAt = term, now
}

// followed reports whether the process has followed the leader of an epoch until just now. election is the election
// timeout, which extends the limit if it is unusually long.
func (w *leaderWatch) followed(now time.Time, epoch uint64, election time.Duration) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	limit := max(maxHandover, 4*election)
	paused := now.Sub(w.lookedAt) > maxHandover || now.Sub(w.wokeAt) <= limit
	return !paused && (w.term == epoch || w.previous == epoch && now.Sub(w.lostAt) <= limit)
}
