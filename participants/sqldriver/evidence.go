package sqldriver

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/decree-tx/decree/participants"
)

// This file answers the second and third question of a choice: which servers can write, and which have the commits.

// ErrLoading means that a new server is not complete yet, so decree must not move to it.
var ErrLoading = errors.New("a dump is still being loaded there")

// writableRivals drops the rivals that cannot take an application's write. If any remain, it returns the state of the
// recorded primary.
func (c *choice) writableRivals(ctx context.Context) participants.PrimaryState {
	var open []rival
	c.rivals = slices.DeleteFunc(c.rivals, func(r rival) bool {
		restricted, err := r.restricted(ctx)
		if err = cmp.Or(r.testWrite(ctx), err); err != nil {
			c.refusal = fmt.Errorf("%s: %w", r.name(), err)
		} else if !restricted {
			open = append(open, r)
		}
		return err != nil
	})
	if len(c.rivals) == 0 {
		return participants.PrimaryUnreachable
	}
	// Some databases are always closed to all but a few logins, so only a difference between the servers counts.
	state := c.recordedState(ctx)
	switch {
	case len(open) > 0 && c.restricted && (c.current == nil || state != participants.PrimaryConfirmed):
		c.rivals, state = open, participants.PrimaryReadOnly
	case len(open) > 0:
		c.rivals = open
	case !c.restricted && state > participants.PrimaryBusy && !c.accept:
		c.rivals, c.refusal = nil, fmt.Errorf("%s: %w from ordinary logins", c.rivals[0].name(), ErrCannotWrite)
	}
	if c.readOnly = state == participants.PrimaryReadOnly; c.readOnly {
		c.fenced.Store(true) // before the commits are compared
	}
	return state
}

// checkSuccessor returns an error unless the only writable server may replace the recorded primary. A promoted standby
// need not have every commit, because the missing ones will never arrive and the applications have moved on.
func (c *choice) checkSuccessor(ctx context.Context, r rival, disputed bool) error {
	refuse := func(why string) error { return c.known.notPrimary(c.participant, r.Server, why) }
	if r.OneWay && !c.fenced.Load() {
		return refuse("it is still replicating from a running server, which decree cannot reach and which may be writable")
	}
	_, name, _ := strings.Cut(c.identity, "/")
	if _, found, _ := strings.Cut(r.OtherIdentity, "/"); r.OtherIdentity != "" && found != name {
		return refuse("the database has another name, so it may be a new tenant or a test")
	}
	for _, other := range c.store.Others() {
		if r.OtherIdentity != "" && other.Identity == r.OtherIdentity {
			return refuse("it has the database of " + other.Participant)
		}
	}
	if examiner, ok := r.Marks.(Examiner); ok && !r.Replicating {
		if err := examiner.CheckLoaded(ctx); errors.Is(err, ErrLoading) {
			return fmt.Errorf("%w: %w; decree moves to it when the load has finished", ErrFormerPrimary, err)
		} else if err != nil {
			return refuse(err.Error())
		}
	}
	if r.OtherIdentity != "" || r.Replicating || disputed || c.mayStillWrite {
		return c.checkComplete(ctx, r.Server)
	}
	return nil
}

// checkCopy returns an error unless a database with another identity was copied from this one, or an operator is
// choosing the server.
func (c *choice) checkCopy(ctx context.Context, seen Server) error {
	examiner, ok := seen.Marks.(Examiner)
	switch {
	case !ok || c.movable == nil:
	case c.chosen != "":
		return nil
	case c.record != "":
		if isCopy, err := examiner.IsCopy(ctx); isCopy || err != nil {
			return err
		}
		// This also recognizes the previous server, if an upgrade is rolled back before anything has committed.
		if found, err := c.compare(ctx, seen); err != nil || found.committed > 0 && found.missing == 0 {
			return err
		}
	}
	return c.known.notPrimary(c.participant, seen, "it has another database, or one that was replaced earlier")
}

// comparison counts the expected branches at a server. Those that it may have cleaned up are neither committed nor missing.
type comparison struct{ expected, committed, missing int }

func (c *choice) compare(ctx context.Context, seen Server) (found comparison, err error) {
	examiner, ok := seen.Marks.(Examiner)
	if !ok || c.movable == nil {
		return found, nil
	}
	committed, owed := c.movable.Expected()
	var statuses []participants.Status
	for page := range slices.Chunk(slices.Concat(committed, owed), participants.MaxCheckedCommits) {
		more, err := examiner.CheckCommits(ctx, page)
		if err != nil {
			return found, fmt.Errorf("%s: %w", seen.name(), err)
		}
		statuses = append(statuses, more...)
	}
	found.expected = len(statuses)
	for i, status := range statuses {
		// If decree committed a branch whose commit is still on its way, replication would stop at that commit.
		if status == participants.StatusAborted || status == participants.StatusPrepared && seen.Replicating && i < len(committed) {
			found.missing++
		} else if status == participants.StatusCommitted {
			found.committed++
		}
	}
	return found, nil
}

// checkComplete returns an error if a server lacks one of the newest commits or a branch that may have to commit.
func (c *choice) checkComplete(ctx context.Context, seen Server) error {
	found, err := c.compare(ctx, seen)
	if found.missing == 0 {
		return err
	}
	why := fmt.Sprintf("it lacks %d of the %d newest commits and prepared branches", found.missing, found.expected)
	if seen.Replicating {
		why += ", and is still replicating"
	}
	return c.known.notPrimary(c.participant, seen, why)
}

// testMark is the key of the write that tests the recorded primary's standbys. No rival can have it,
// and repeated tests leave only one row.
func (c *choice) testMark() string {
	facts := []any{c.record}
	for _, r := range c.rivals {
		facts = append(facts, r.Instance)
	}
	return markPrefix + Fingerprint(facts...)
}

// recordedState tests the recorded primary, through every participant that uses it.
func (c *choice) recordedState(ctx context.Context) (state participants.PrimaryState) {
	key := c.testMark()
	ctx, cancel := context.WithTimeout(ctx, witnessTimeout)
	defer cancel()
	examine := func(seen Server) {
		c.restricted, _ = seen.restricted(ctx) // If it does not say, it counts as open.
		state = seen.state(ctx, key)
	}
	if c.current != nil {
		examine(*c.current)
	} else {
		others := make(chan participants.PrimaryState)
		go func() { others <- c.store.PrimaryState(ctx, key) }()
		if c.found = c.withPrimary(ctx, examine); c.found.busy {
			state = participants.PrimaryBusy
		} else if !c.found.visited {
			state = c.neighborState(ctx)
		}
		state = max(state, <-others)
	}
	c.mayStillWrite = state > participants.PrimaryReadOnly || c.found.running && !c.found.visited
	if c.mayStillWrite {
		c.primarySeen = time.Now()
	}
	return state
}

func (c *choice) confirmedRivals(ctx context.Context) []rival {
	return slices.DeleteFunc(slices.Clone(c.rivals), func(r rival) bool {
		return r.state(ctx, testOnlyMark) != participants.PrimaryConfirmed
	})
}
