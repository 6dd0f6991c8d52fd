package sqldriver

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"time"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
)

// This file carries out a choice: it marks the chosen server, and changes the record that all names of a database share.

// goneAfter is how long one of two servers must be unusable before that ends a pause. One failed connection must not.
const goneAfter = 5 * time.Second

// checkOtherRecords keeps a former primary from being used under a new name.
func (c *choice) checkOtherRecords(ctx context.Context, seen Server) (err error) {
	if _, inUse := c.sharedRecord(seen.Instance); inUse {
		return nil
	}
	for _, other := range c.store.Others() {
		if known, parseErr := parseLineage(other.Record); parseErr == nil && other.Identity == c.identity {
			if _, err = known.checkHistory(ctx, seen, c.participant); err == nil {
				break
			}
		}
	}
	return err
}

// sharedRecord returns the record of another participant that uses an instance, unless this one does too.
func (c *choice) sharedRecord(instance string) (lineage, bool) {
	if instance == "" || instance == c.known.Instance {
		return lineage{}, false
	}
	for _, other := range c.store.Others() {
		if txn.InstanceOf(other.Record) == instance {
			known, err := parseLineage(other.Record)
			return known, err == nil
		}
	}
	return lineage{}, false
}

// Neighbors returns the other participants that use this one's server. That includes those which have not followed a
// failover yet, and those whose server only has the same ID. It does not block.
func (s *Servers) Neighbors() (neighbors []participants.OtherLineage) {
	own, _ := s.known() // No connection is admitted with an unreadable record.
	for _, other := range s.store.Others() {
		known, err := parseLineage(other.Record)
		if err == nil && (known.ID == own.ID || slices.Contains(own.Former, known.ID) || slices.Contains(known.Former, own.ID)) {
			neighbors = append(neighbors, other)
		}
	}
	return neighbors
}

// recordFirst chooses the server of a participant that has no record yet.
func (c *choice) recordFirst(ctx context.Context) error {
	best := c.rivals
	if len(best) > 1 {
		best = slices.DeleteFunc(slices.Clone(best), func(r rival) bool {
			_, inUse := c.sharedRecord(r.Instance)
			return !inUse
		})
	}
	if len(best) != 1 {
		best = c.confirmedRivals(ctx)
	}
	if len(best) != 1 {
		return fmt.Errorf("%w (%s and %s); make the DSN of %s lead only to one of them, or choose one: %s", ErrTwoPrimaries,
			c.rivals[0].name(), c.rivals[1].name(), c.participant, acceptCommand(c.participant, "HOST"))
	}
	return c.save(ctx, c.known.movedTo(best[0].Server), false)
}

// pause stops the database until the servers change or an operator chooses one.
func (c *choice) pause(ctx context.Context, state participants.PrimaryState) error {
	next := c.known
	if state >= participants.PrimaryBlocked {
		for _, r := range c.rivals {
			next.Rivals = withIDs(next.Rivals, maxRivals, r.ID)
			next.Lookalike = next.Lookalike || next.mayHaveRestarted(r.Server)
		}
	}
	if next.PausedBy = cmp.Or(next.PausedBy, c.participant); next.PausedBy == c.participant {
		next.RivalHost = next.nameOf(c.rivals[0].Server)
	}
	next.ListedBy = c.listedBy(state)
	if c.known.PausedBy == "" {
		c.log.Error("the database is paused", "error", next.twoPrimaries(c.participant))
	}
	return cmp.Or(c.save(ctx, next, false), next.twoPrimaries(next.PausedBy))
}

// refuseRivals returns the record with which the rivals are refused, unless they have its mark.
func (c *choice) refuseRivals(next lineage) lineage {
	for _, r := range c.rivals {
		next.Former = withIDs(next.Former, maxFormer, r.ID)
	}
	return next
}

// resume ends a pause after a survey has found no rival. A new mark distinguishes the earlier rivals
// from standbys that are promoted later.
func (c *choice) resume(ctx context.Context) error {
	if c.known.PausedBy == "" {
		return nil
	}
	if slices.ContainsFunc(c.store.Others(), func(other participants.OtherLineage) bool {
		return other.Participant == c.known.PausedBy && other.Record == c.record // only its survey can see the rival
	}) {
		next := c.known
		next.ListedBy = cmp.Or(next.ListedBy, c.participant)
		return c.save(ctx, next, false)
	}
	err := c.markAndSave(ctx, *c.current, c.known, false)
	if err == nil {
		c.log.Warn("the database resumes, because the DSN no longer leads to a second writable server")
	}
	return err
}

// resumeElsewhere ends a pause after the DSN has come to lead to no usable server at all. If this name cannot reach the
// recorded primary either, it leaves that to the database's next name.
func (c *choice) resumeElsewhere(ctx context.Context) (err error) {
	found := c.withPrimary(ctx, func(seen Server) {
		if time.Since(c.rivalSeen) >= goneAfter && seen.open(ctx) {
			c.current = &seen
			err = c.resume(ctx)
		}
	})
	if found.visited {
		return err
	}
	var names []string
	for _, other := range c.store.Others() {
		if other.Record == c.record {
			names = append(names, other.Participant)
		}
	}
	ask, cancel := context.WithTimeout(ctx, witnessTimeout)
	defer cancel()
	if len(names) == 0 || c.store.PrimaryState(ask, testOnlyMark) < participants.PrimaryBlocked {
		return nil
	}
	slices.Sort(names)
	at, _ := slices.BinarySearch(names, c.participant)
	next := c.known
	next.PausedBy = names[at%len(names)]
	return c.save(ctx, next, false)
}

// drain commits the decided branches at a read-only primary, because a logical replica receives a branch only then.
// Their deliveries may never get there, because they need a writable session.
func (c *choice) drain(ctx context.Context) {
	c.movable.Drain(func(branches []participants.Branch) {
		c.withPrimary(ctx, func(seen Server) {
			drainer, ok := seen.Marks.(Drainer)
			for i := 0; ok && i < len(branches); i++ {
				if err := drainer.CommitPrepared(ctx, branches[i]); err != nil {
					c.log.Debug("cannot commit a branch at the read-only primary", "branch", branches[i].Name(), "error", err)
				}
			}
		})
	})
}

// adopt makes seen the current server.
func (c *choice) adopt(ctx context.Context, seen Server) error {
	previous := cmp.Or(c.known.Host, c.known.ID)
	if seen.OtherIdentity != "" {
		c.log.Warn("the database has moved; updating its registration", "previous", previous, "current", seen.name(), "identity", seen.OtherIdentity)
		return c.movable.Move(ctx, seen.OtherIdentity)
	}
	next := c.refuseRivals(c.known.movedTo(seen))
	next.Former, next.Rivals, next.Lookalike = withIDs(next.Former, maxFormer, append(next.Rivals, c.known.ID)...), nil, false
	defer c.failedOver()
	err := c.markAndSave(ctx, seen, next, true)
	if err == nil {
		c.fenced.Store(false)
		c.log.Warn("the database has failed over; the previous primary will not be used again", "previous", previous, "current", seen.name())
	}
	return err
}

// markAndSave ends any pause. It writes the mark first: if the record is not saved after that, the next
// attempt writes another mark, and the unused one does no harm.
func (c *choice) markAndSave(ctx context.Context, primary Server, next lineage, failover bool) error {
	next = next.resumed()
	next.Mark = NewMark()
	if err := primary.Marks.WriteMark(ctx, next.Mark); err != nil {
		return fmt.Errorf("mark the primary: %w", err)
	}
	return c.save(ctx, next, failover)
}

// save replaces the record. If other participants already use the new instance, it includes what they know.
func (c *choice) save(ctx context.Context, next lineage, failover bool) error {
	if ctx.Err() != nil { // The recorded primary may not have had time to answer.
		return context.Cause(ctx)
	}
	if other, ok := c.sharedRecord(next.Instance); ok {
		next.Former, next.Rivals = withIDs(next.Former, maxFormer, other.Former...), withIDs(next.Rivals, maxRivals, other.Rivals...)
		next.Mark, next.PausedBy = cmp.Or(next.Mark, other.Mark), cmp.Or(next.PausedBy, other.PausedBy)
		next.Lookalike = next.Lookalike || other.Lookalike
		next.RivalHost, next.ListedBy = other.RivalHost, other.ListedBy
	}
	next.Former = slices.DeleteFunc(slices.Clone(next.Former), func(id string) bool { return id == next.ID })
	record, err := json.Marshal(next)
	if err == nil && (string(record) != c.record || c.accept) {
		err = c.store.Save(ctx, c.record, string(record), failover)
	}
	if err != nil {
		return fmt.Errorf("record the current primary: %w", err)
	}
	c.record, c.known, c.accept = string(record), next, false
	return nil
}
