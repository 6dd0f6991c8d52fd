package coordinator

import (
	"context"
	"errors"
	"slices"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
)

// This file confirms that a database still has its recent commits. A database that goes back in time loses
// its newest commits first. Each round therefore asks for the commits since the last round, and again for the
// newest of that round: whenever data was lost, one of these is missing.

const (
	// keptCommits is how many confirmed commits the next round asks for again. One is not enough, because
	// concurrent commits are not acknowledged in the database's own order.
	keptCommits = 16
	// maxUnconfirmed bounds the commits that wait for a round (R14). Beyond it, a full check is needed.
	maxUnconfirmed = 1 << 17
)

// recentCommits is what a term knows about one database's commits. It is guarded by term.mu.
type recentCommits struct {
	round chan struct{} // set once; held during a round, and to remove from branches

	branches   []BranchID // in the order of their acknowledgements
	overflowed bool
	// begun counts the rounds, and passed is the number of the last one that was completed.
	begun, passed uint64
	// repairs counts the events after which a branch may commit outside a read's hold. settled is one more
	// than it was when no resolved branch was found prepared.
	repairs, settled uint64
	repairing        int      // such commits in flight
	horizon          txn.Time // the last result of Config.CheckedHorizon
}

func (r *recentCommits) add(id BranchID) {
	if len(r.branches) < maxUnconfirmed {
		r.branches = append(r.branches, id)
	} else {
		r.overflowed = true
	}
}

// newest returns the last commits of a list, and the one with the highest txid. After a restore, that may be the
// database's newest commit although it came from the history.
func newest(commits []BranchID) []BranchID {
	highest := 0
	for i, c := range commits {
		if !c.ID.Before(commits[highest].ID) {
			highest = i
		}
	}
	cut := max(0, len(commits)-keptCommits)
	if highest < cut {
		return append([]BranchID{commits[highest]}, commits[cut:]...)
	}
	return commits[cut:]
}

// horizon returns the horizon for a participant's branches. It never passes a transaction that is unfinished
// there or a commit that is waiting to be checked, because the participant may forget everything before it.
// mu is held.
func (q *participantQueue) horizon() txn.Time {
	horizon := q.t.view.Cluster().Horizon
	if checked := q.t.cfg.CheckedHorizon; checked != nil && q.commits.horizon < horizon {
		q.commits.horizon = checked(q.name)
		horizon = q.commits.horizon
	}
	return q.beforeUnfinished(horizon)
}

func (q *participantQueue) beforeUnfinished(horizon txn.Time) txn.Time {
	if oldest, ok := q.unfinished.Min(); ok {
		horizon = min(horizon, oldest.Time())
	}
	return horizon
}

// withCommits runs a function as the only user of a participant's recent commits. before is the number of
// rounds that had begun at the time of the call.
func (c *Coordinator) withCommits(ctx context.Context, participant string, use func(ctx context.Context, q *participantQueue, before uint64) error) error {
	t, ctx, done, err := c.enterTerm(ctx)
	if err != nil {
		return err
	}
	defer done()
	t.mu.Lock()
	q := t.queue(participant)
	before := q.commits.begun
	t.mu.Unlock()
	select {
	case q.commits.round <- struct{}{}:
		defer func() { <-q.commits.round }()
		return use(ctx, q, before)
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// WatchCommits adds commits from the history, oldest first, to those that ConfirmCommits asks for. With replace,
// it first drops the present ones, which a participant with another marker table could not confirm.
func (c *Coordinator) WatchCommits(ctx context.Context, participant string, earlier []BranchID, replace bool) error {
	return c.withCommits(ctx, participant, func(_ context.Context, q *participantQueue, _ uint64) error {
		q.t.mu.Lock()
		defer q.t.mu.Unlock()
		if replace {
			q.commits.branches, q.commits.overflowed = nil, false
		}
		q.commits.branches = slices.Concat(newest(earlier), q.commits.branches)
		return nil
	})
}

// ConfirmCommits asks a participant for its recent commits. If one is missing it calls suspect, which must
// durably schedule a full check. Concurrent calls share a round. Every commit before the returned horizon has
// been confirmed or left to that check.
func (c *Coordinator) ConfirmCommits(ctx context.Context, participant string, suspect func(context.Context) error) (horizon txn.Time, err error) {
	if t := c.current(); t != nil {
		t.mu.Lock()
		horizon = t.queue(participant).beforeUnfinished(t.view.Cluster().Horizon)
		t.mu.Unlock()
	}
	return horizon, c.withCommits(ctx, participant, func(ctx context.Context, q *participantQueue, before uint64) error {
		recent := &q.commits
		q.t.mu.Lock()
		if recent.passed > before {
			q.t.mu.Unlock()
			return nil
		}
		recent.begun++
		asked, missing := recent.branches, recent.overflowed
		q.t.mu.Unlock()

		var present []BranchID
		for page := range slices.Chunk(asked, participants.MaxCheckedCommits) {
			statuses, err := q.commitStatuses(ctx, page)
			if err != nil {
				return err
			}
			for i, status := range statuses {
				if status == participants.StatusCommitted {
					present = append(present, page[i])
				} else if status != participants.StatusUnknown {
					missing = true
				}
			}
		}
		if missing {
			if err := suspect(ctx); err != nil {
				return err
			}
		}
		q.t.mu.Lock()
		defer q.t.mu.Unlock()
		recent.branches = slices.Concat(newest(present), recent.branches[len(asked):])
		recent.passed, recent.overflowed = recent.begun, recent.overflowed && !missing
		return nil
	})
}

// beginRepair fails the consistent reads that overlap a commit which their holds do not control.
func (q *participantQueue) beginRepair() (end func()) {
	count := func(change int) {
		q.t.mu.Lock()
		defer q.t.mu.Unlock()
		q.commits.repairs++
		q.commits.repairing += change
	}
	count(1)
	return func() { count(-1) }
}

// noteResolved does the same for the branches that an operator has resolved as committed. Reads no longer wait
// for them, although they may still be prepared. mu is held.
func (t *term) noteResolved(tx *txn.Transaction) {
	for i := range tx.Branches {
		if b := &tx.Branches[i]; b.Resolved == txn.Commit && t.queues[b.Participant] != nil {
			t.queues[b.Participant].commits.repairs++
		}
	}
}

var errRecovering = errors.New("the database has failed over or lacks a commit, and decree is still looking for lost commits")

// checkBefore runs before a part's snapshot. It fails if the database is known to lack a commit.
func (r *read) checkBefore(ctx context.Context, p *readPart) error {
	own, _ := r.t.view.Participant(p.name)
	p.repairs = map[*participantQueue]uint64{}
	for _, name := range p.names {
		if other, _ := r.t.view.Participant(name); name != p.name && own.Database != "" && other.Database != own.Database {
			continue // It is a clone, which shares only the identity.
		}
		r.t.mu.Lock()
		q := r.t.queue(name)
		p.repairs[q] = q.commits.repairs
		settled := q.commits.settled > q.commits.repairs
		r.t.mu.Unlock()
		if !settled {
			if err := q.checkResolved(ctx, p.repairs[q]); err != nil {
				return err
			}
		}
	}
	return r.checkRecovering(p)
}

// checkResolved fails if a branch that an operator has resolved as committed is still prepared.
func (q *participantQueue) checkResolved(ctx context.Context, repairs uint64) error {
	var prepared []participants.Branch
	err := q.askDatabase(ctx, func(ctx context.Context, p participants.Participant) (err error) {
		prepared, err = p.Recover(ctx, q.t.view.ClusterID())
		return err
	})
	if err != nil && !errors.Is(err, errors.ErrUnsupported) {
		return err
	}
	for _, b := range prepared {
		if tx, ok := q.t.view.Transaction(b.TxID); ok && tx.Branch(q.name) == b.Number && tx.Branches[b.Number-1].Resolved == txn.Commit {
			return errors.New("a branch that an operator resolved as committed is still prepared there")
		}
	}
	q.t.mu.Lock()
	defer q.t.mu.Unlock()
	q.commits.settled = max(q.commits.settled, repairs+1)
	return nil
}

// checkAfter runs after a part's snapshot, and confirms that the database had all of its commits.
func (r *read) checkAfter(ctx context.Context, p *readPart) error {
	for q := range p.repairs {
		if r.t.cfg.Confirm != nil {
			if err := r.t.cfg.Confirm(ctx, q.name); err != nil {
				return err
			}
		}
	}
	// The repairs are compared last, because a full check could begin and finish at any time.
	if err := r.checkRecovering(p); err != nil {
		return err
	}
	r.t.mu.Lock()
	defer r.t.mu.Unlock()
	for q, before := range p.repairs {
		if q.commits.repairs != before || q.commits.repairing > 0 {
			return errors.New("a branch was resolved or committed again during the read")
		}
	}
	return nil
}

func (r *read) checkRecovering(p *readPart) error {
	if r.t.cfg.Recovering != nil && slices.ContainsFunc(p.names, r.t.cfg.Recovering) {
		return errRecovering
	}
	return nil
}
