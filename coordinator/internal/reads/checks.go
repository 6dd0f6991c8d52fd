package reads

import (
	"context"
	"errors"
	"slices"

	"github.com/decree-tx/decree/fsm/txn"
)

// This file fails a read whose database may lack a commit, or may have one that no hold controls.

var errRecovering = errors.New("the database has failed over or lacks a commit, and decree is still looking for lost commits")

// checkBefore runs before a part's snapshot. It fails if the database is known to lack a commit.
func (r *read) checkBefore(ctx context.Context, p *part) (err error) {
	own, _ := r.j.View.Participant(p.name)
	p.repairs = map[string]uint64{}
	for _, name := range p.names {
		if other, _ := r.j.View.Participant(name); name != p.name && own.Database != "" && other.Database != own.Database {
			continue // It is a clone, which shares only the identity.
		}
		if p.repairs[name], err = r.j.commits.MarkRepairs(ctx, name); err != nil {
			return err
		}
	}
	return r.checkRecovering(p)
}

// checkAfter runs after a part's snapshot, and confirms that the database had all of its commits.
func (r *read) checkAfter(ctx context.Context, p *part) error {
	for name := range p.repairs {
		if err := r.j.commits.Confirm(ctx, name); err != nil {
			return err
		}
	}
	// The repairs are compared last, because a full check could begin and finish at any time.
	if err := r.checkRecovering(p); err != nil {
		return err
	}
	for name, mark := range p.repairs {
		if r.j.commits.RepairedSince(name, mark) {
			return errors.New("a branch was resolved or committed again during the read")
		}
	}
	return nil
}

func (r *read) checkRecovering(p *part) error {
	if r.j.Paused(p.name) {
		return txn.PausedError(p.name)
	}
	if slices.ContainsFunc(p.names, r.j.commits.Recovering) {
		return errRecovering
	}
	return nil
}
