package coordinator

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/decree-tx/decree/coordinator/internal/commitcheck"
	"github.com/decree-tx/decree/coordinator/internal/leader"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
)

// This file lets a driver follow its database to another server, and lets operators see and settle such a move.

// ErrServerRefused is wrapped by the error for an operator's choice of a database server that has not taken effect.
var ErrServerRefused = errors.New("cannot accept the server")

// expectedPages bounds the search of the history for a participant's newest commits.
const expectedPages = 20

var _ participants.MovableLineage = driverLineage{}

// Expected implements participants.MovableLineage.
func (d driverLineage) Expected() (committed, owed []participants.Branch) {
	own := d.state.Database(d.name)
	for _, name := range append(d.otherNames(d.name), d.name) {
		db := d.state.Database(name)
		if d.scopeOf(db.Registration) != d.scopeOf(own.Registration) {
			continue
		}
		// A branch that is acknowledged between these two calls is in at least one of the lists.
		decided, undecided := d.t.queueFor(name).mayCommit()
		owed = slices.Concat(owed, d.branches(decided), d.branches(undecided))
		committed = append(committed, d.branches(d.newestCommits(db))...)
	}
	return committed, owed
}

// Drain implements participants.MovableLineage.
func (d driverLineage) Drain(commit func([]participants.Branch)) {
	q := d.t.queueFor(d.name)
	if decided, _ := q.mayCommit(); len(decided) > 0 {
		defer q.beginRepair()()
		commit(d.branches(decided))
	}
}

func (c *commitChecks) branches(ids []BranchID) (all []participants.Branch) {
	for _, id := range ids {
		all = append(all, participants.Branch{Cluster: c.t.View.ClusterID(), TxID: id.ID, Number: id.Branch})
	}
	return all
}

// mayCommit returns the participant's prepared branches that have not been aborted. A batch stands for its members,
// which look missing while it is prepared. It takes mu.
func (q *participantQueue) mayCommit() (decided, undecided []BranchID) {
	q.t.mu.Lock()
	defer q.t.mu.Unlock()
	q.unfinished.Ascend(func(id txn.TxID) bool {
		if d := q.t.live[id]; d != nil && d.Transaction() != nil {
			switch n := d.Transaction().Branch(q.name); {
			case n == 0 || !d.MayCommit(n) || q.t.BatchOf(d.Transaction(), q.name) != nil:
			case d.Decided():
				decided = append(decided, BranchID{ID: id, Branch: n})
			default:
				undecided = append(undecided, BranchID{ID: id, Branch: n})
			}
		}
		return true
	})
	return decided, undecided
}

// newestCommits returns the commits that began last and those that were acknowledged last. It goes beyond the
// horizon, because an old copy has an older horizon.
func (c *commitChecks) newestCommits(db commitcheck.Database) (ids []BranchID) {
	var cursor txn.TxID
	for range expectedPages {
		var page []*txn.Transaction
		page, cursor = c.state.Commits(db.Name, false, cursor)
		ids = commitcheck.BranchesAt(db.Name, slices.DeleteFunc(page, func(tx *txn.Transaction) bool {
			_, member := tx.Batch() // See mayCommit.
			return member || !db.Expects(tx)
		})...)
		if len(ids) > 0 || cursor == (txn.TxID{}) {
			break
		}
	}
	c.t.mu.Lock()
	defer c.t.mu.Unlock()
	for _, id := range c.t.queue(db.Name).commits.Newest() {
		if !slices.Contains(ids, id) {
			ids = append(ids, id)
		}
	}
	return ids
}

// Move implements participants.MovableLineage. If the leader fails between two names, the remaining ones refuse the
// new server until an operator accepts it for them too.
func (d driverLineage) Move(_ context.Context, identity string) error {
	// The first new registration can close the calling driver, which would cancel its context.
	ctx, cancel := context.WithTimeout(d.t.Ctx, replaceTimeout)
	defer cancel()
	var moving []commitcheck.Database
	for _, name := range slices.Sorted(slices.Values(append(d.otherNames(d.name), d.name))) {
		r := replacement{d.t, d.t.queueFor(name)}
		if !r.setReplacing(true) {
			return busyReplacing(name)
		}
		defer r.setReplacing(false)
		db := d.state.Database(name)
		if db.Identity != d.opened.Identity || name == d.name && db.Revision != d.opened.Revision {
			return txn.ErrLineageChanged
		}
		if err := r.awaitDecisions(ctx); err != nil {
			return err
		}
		moving = append(moving, db)
	}
	for _, db := range moving {
		if err := d.state.SetIdentity(ctx, db, identity); err != nil {
			return fmt.Errorf("register the new server of %s: %w", db.Name, err)
		}
		d.t.mu.Lock()
		d.t.queue(db.Name).retryAll()
		d.t.mu.Unlock()
	}
	return nil
}

// followDSN is a call of its own, because the driver has to be opened again after a move.
func (q *participantQueue) followDSN(ctx context.Context) error {
	return q.driver.Call(ctx, func(p participants.Participant) error {
		if follower, ok := p.(participants.ServerFollower); ok {
			return follower.FollowDSN(ctx)
		}
		return nil
	})
}

// FollowDSN has a database participant find out where a new connection leads, which takes a few seconds at most. It
// returns why the database is paused, or the result of [Coordinator.ServerWarning].
func (c *Coordinator) FollowDSN(ctx context.Context, name string) (problem string) {
	t, ctx, done, err := leader.Enter(ctx, c.current())
	if err != nil {
		return ""
	}
	defer done()
	if _, ok := t.View.Participant(name); !ok {
		return ""
	}
	if err := t.queueFor(name).followDSN(ctx); err != nil {
		return err.Error()
	}
	return c.ServerWarning(name)
}

// ServerWarning returns why a participant's DSN does not lead to the server in use, or "". It does not block.
func (c *Coordinator) ServerWarning(name string) (warning string) {
	if t := c.current(); t != nil {
		t.pool.IfOpen(name, func(p participants.Participant) {
			if follower, ok := p.(participants.ServerFollower); ok {
				warning = follower.ServerWarning()
			}
		})
	}
	return warning
}

// serverWarnings also asks the database for the last commit from before its registration.
func (q *participantQueue) serverWarnings(ctx context.Context) (warnings []string) {
	if warning := q.t.ServerWarning(q.name); warning != "" {
		warnings = append(warnings, warning)
	}
	var earlier BranchID
	q.t.mu.Lock()
	if checks := q.t.checks; checks != nil && checks.coreOf(q.name) != nil {
		earlier = checks.coreOf(q.name).Earlier()
	}
	horizon := q.horizon()
	q.t.mu.Unlock()
	if earlier == (BranchID{}) || earlier.ID.Time() < horizon {
		return warnings
	}
	if found, err := q.commitStatuses(ctx, []BranchID{earlier}); err == nil && found[0] != participants.StatusCommitted {
		warnings = append(warnings, fmt.Sprintf("%shas no record of the commits up to %s, from before it was registered. If it should have their data, "+
			"compare it with decree tx list --participant %s --state committed", participants.CutOverWarning, earlier.ID.Time().Std().UTC().Format(time.RFC3339), q.name))
	}
	return warnings
}

// ChooseServer makes a database participant use a host that its DSN leads to; see participants.ServerFollower. Errors
// are ErrNotLeader, ErrUnknownParticipant, ErrInvalid for another kind of participant, and ErrServerRefused.
func (c *Coordinator) ChooseServer(ctx context.Context, name, host string) error {
	t, ctx, done, err := leader.Enter(ctx, c.current())
	if err != nil {
		return err
	}
	defer done()
	defer t.pool.Connect(name)()
	q := t.queueFor(name)
	err = q.driver.Call(ctx, func(p participants.Participant) error {
		follower, ok := p.(participants.ServerFollower)
		if !ok {
			return fmt.Errorf("%w: %q is not a database, so it has no server to choose", ErrInvalid, name)
		}
		if err := follower.ChooseServer(ctx, host); err != nil {
			return fmt.Errorf("%w: %s", ErrServerRefused, err.Error())
		}
		return nil
	})
	if err == nil {
		if paused := q.followDSN(ctx); paused != nil {
			err = fmt.Errorf("%w: %s", ErrServerRefused, paused.Error())
		}
	}
	if t.Ctx.Err() != nil {
		return ErrNotLeader // The call can be repeated.
	}
	return err
}
