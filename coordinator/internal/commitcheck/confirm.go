package commitcheck

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/decree-tx/decree/coordinator/internal/commitcheck/rules"
	"github.com/decree-tx/decree/coordinator/internal/drivers"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
)

// This file confirms that a database still has its recent commits, periodically and for consistent reads. Package
// rules explains how.

// recentCommits is what a term knows about one database's commits. It is guarded by Job.mu.
type recentCommits struct {
	rules.Recent
	round   chan struct{} // set once; held during a round and for Remember
	repairs rules.Repairs
}

// recentAt returns a participant's recent commits. mu is held.
func (j *Job) recentAt(participant string) *recentCommits {
	r := j.recent[participant]
	if r == nil {
		r = &recentCommits{round: make(chan struct{}, 1)}
		j.recent[participant] = r
	}
	return r
}

// Committed records that a database has acknowledged a commit. The term calls it with its lock held, and before it
// stops counting the branch as unfinished.
func (j *Job) Committed(at *drivers.Handle, id txn.BranchID) {
	if at.ChecksCommits() {
		j.mu.Lock()
		defer j.mu.Unlock()
		j.recentAt(at.Name).Add(id)
	}
}

// Recovering reports whether a participant may lack commits that it has acknowledged.
func (j *Job) Recovering(participant string) bool {
	return j.Enabled() && j.state.Database(participant).Lineage.Unchecked != 0
}

// Confirm returns once a participant's recent commits are confirmed, or a full check is due.
func (j *Job) Confirm(ctx context.Context, name string) error {
	if !j.Enabled() {
		return nil
	}
	db := j.state.Database(name)
	w := j.watch(db)
	if w == nil {
		return nil
	}
	j.mu.Lock()
	err := w.await(ctx, w.core.AwaitPrimed(db))
	j.mu.Unlock()
	if err == nil {
		_, err = j.confirmRecent(ctx, name, w.suspect)
	}
	if err != nil {
		return fmt.Errorf("confirm the recent commits of %s: %w", name, err)
	}
	return nil
}

// withCommits runs a function as the only user of a participant's recent commits. before is the number of
// rounds that had begun at the time of the call.
func (j *Job) withCommits(ctx context.Context, participant string, use func(ctx context.Context, recent *recentCommits, before uint64) error) error {
	ctx, done, err := j.Enter(ctx)
	if err != nil {
		return err
	}
	defer done()
	j.mu.Lock()
	recent := j.recentAt(participant)
	before := recent.Begun()
	j.mu.Unlock()
	select {
	case recent.round <- struct{}{}:
		defer func() { <-recent.round }()
		return use(ctx, recent, before)
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

func (j *Job) rememberCommits(ctx context.Context, participant string, step rules.Remember) error {
	return j.withCommits(ctx, participant, func(_ context.Context, recent *recentCommits, _ uint64) error {
		j.mu.Lock()
		defer j.mu.Unlock()
		recent.Remember(step)
		return nil
	})
}

// confirmRecent asks a participant for its recent commits. If one is missing it calls suspect, which must
// durably schedule a full check. Concurrent calls share a round. Every commit before the returned horizon has
// been confirmed or left to that check.
func (j *Job) confirmRecent(ctx context.Context, participant string, suspect func(context.Context) error) (horizon txn.Time, err error) {
	horizon = j.term.Horizon(participant)
	return horizon, j.withCommits(ctx, participant, func(ctx context.Context, recent *recentCommits, before uint64) error {
		j.mu.Lock()
		round := recent.Begin(before)
		j.mu.Unlock()
		if round == nil {
			return nil
		}
		for page := range slices.Chunk(round.Commits, participants.MaxCheckedCommits) {
			statuses, err := j.statuses(ctx, participant, page)
			if err != nil {
				return err
			}
			round.Answer(page, statuses)
		}
		if round.Suspect {
			if err := suspect(ctx); err != nil {
				return err
			}
		}
		j.mu.Lock()
		defer j.mu.Unlock()
		recent.Finish(round)
		return nil
	})
}

// beginRepair fails the consistent reads that overlap a commit which their holds do not control.
func (j *Job) beginRepair(participant string) (end func()) {
	j.mu.Lock()
	defer j.mu.Unlock()
	repairs := &j.recentAt(participant).repairs
	repairs.Begin()
	return func() {
		j.mu.Lock()
		defer j.mu.Unlock()
		repairs.End()
	}
}

// Recommitting must surround an attempt to commit a branch that is not owed. Even if the response is lost, that may then
// be the database's newest commit, and so the first one that it would lose.
func (j *Job) Recommitting(participant string, id txn.BranchID) (end func()) {
	endRepair := j.beginRepair(participant)
	return func() {
		j.Committed(j.pool.Get(participant), id)
		endRepair()
	}
}

// NoteResolved fails the reads that overlap an operator's resolving of a branch as committed. Reads no longer wait for
// that branch, although it may still be prepared. The term calls it with its lock held.
func (j *Job) NoteResolved(tx *txn.Transaction) {
	for i := range tx.Branches {
		if b := &tx.Branches[i]; b.Resolved == txn.Commit {
			j.mu.Lock()
			if recent := j.recent[b.Participant]; recent != nil {
				recent.repairs.Resolved()
			}
			j.mu.Unlock()
		}
	}
}

// MarkRepairs is called before a snapshot, and returns the mark for RepairedSince. It fails if a branch that an operator
// has resolved as committed is still prepared.
func (j *Job) MarkRepairs(ctx context.Context, participant string) (mark uint64, err error) {
	j.mu.Lock()
	mark, settled := j.recentAt(participant).repairs.Mark()
	j.mu.Unlock()
	if !settled {
		err = j.checkResolved(ctx, participant, mark)
	}
	return mark, err
}

// RepairedSince reports whether a commit that no read can hold back may have taken effect since a mark.
func (j *Job) RepairedSince(participant string, mark uint64) bool {
	j.mu.Lock()
	defer j.mu.Unlock()
	return j.recentAt(participant).repairs.Since(mark)
}

// checkResolved fails if a branch that an operator has resolved as committed is still prepared.
func (j *Job) checkResolved(ctx context.Context, participant string, mark uint64) error {
	var prepared []participants.Branch
	err := j.pool.AskDatabase(ctx, participant, func(ctx context.Context, p participants.Participant) (err error) {
		prepared, err = p.Recover(ctx, j.View.ClusterID())
		return err
	})
	if err != nil && !errors.Is(err, errors.ErrUnsupported) {
		return err
	}
	for _, b := range prepared {
		if tx, ok := j.View.Transaction(b.TxID); ok && tx.Branch(participant) == b.Number && tx.Branches[b.Number-1].Resolved == txn.Commit {
			return errors.New("a branch that an operator resolved as committed is still prepared there")
		}
	}
	j.mu.Lock()
	defer j.mu.Unlock()
	j.recentAt(participant).repairs.Settle(mark)
	return nil
}
