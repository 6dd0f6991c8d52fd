package coordinator

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"

	"github.com/decree-tx/decree/coordinator/internal/leader"
	"github.com/decree-tx/decree/coordinator/internal/recovery"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
)

// This file keeps a copy of a cluster, such as a staging machine that was started from its volumes, from disturbing
// the original (R19).

// errShared is the error for a write to a database at which another copy of the cluster commits.
var errShared = errors.New("another copy of this cluster commits in this database; see decree status")

// mayBeCopy reports whether a cluster that has run before had begun no transaction between its last full restart and
// this term.
func (c *logChecks) mayBeCopy() bool { return c.dormant && !c.t.cfg.WarnOfLostLog }

// unused reports whether the cluster may be a copy that no request has told to use the participant. mu is held.
func (q *participantQueue) unused() bool { return !q.requested && q.t.logChecks.mayBeCopy() }

// claim returns nil if the leader may write to a participant, which locks earlier leaders out of it. A database is first
// compared with the log, so that new rows cannot bury the evidence of a loss.
func (q *participantQueue) claim(ctx context.Context) error {
	if q.reading.claimed.Load() {
		return nil
	}
	t := q.t
	if err := q.checkLog(ctx); err != nil {
		return err
	}
	if t.logChecks.mayBeCopy() && t.HasMarkers(q.name) { // The other copy may have committed since the last check.
		if err := t.logChecks.findStraysAt(ctx, q); err != nil {
			return err
		}
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if w, _ := t.witness(q.name, t.View.Cluster()); w.Shared {
		return errShared
	}
	q.reading.claimed.Store(!q.unused()) // Until then, its calls leave the fence alone.
	return nil
}

// attributeStrays turns a finding of stray rows into one of lost commits if another copy of the cluster has written them.
func (c *logChecks) attributeStrays(ctx context.Context, q *participantQueue, f txn.Finding) (txn.Finding, error) {
	t, state, cluster := c.t, c.t.recoveryState(), c.t.View.Cluster()
	// Once its own commits there may have expired, only a cluster that has been idle all along knows that it has none.
	if state.Stopped == 0 || f.Newest.Time() <= state.Restarted || state.Restarted < cluster.Expired() && !c.idle() {
		return f, nil
	}
	page, err := q.readMarkers(ctx, recovery.NewestRows(t.View.ClusterID(), cluster.Expired(), t.log.Now()))
	if err == nil && !recovery.CommittedSince(t.View, page.Rows, state.Restarted) {
		f.LostSince = state.Stopped
	}
	return f, err
}

// idle reports whether the cluster has run no request since its last full restart. It takes mu.
func (c *logChecks) idle() bool {
	c.t.mu.Lock()
	defer c.t.mu.Unlock()
	return c.mayBeCopy() && !c.used
}

// ErrUnsafeDismissal is wrapped by the errors of CheckDismissal.
var ErrUnsafeDismissal = errors.New("lost-log was not dismissed")

// CheckDismissal returns an error if the databases show that the cluster could not work after a dismissal of its lost
// commits, or would lock out a copy that is running. A database that cannot be read is checked before its first use.
func (c *Coordinator) CheckDismissal(ctx context.Context) error {
	t, ctx, done, err := leader.Enter(ctx, c.current())
	if err != nil {
		return err
	}
	defer done()
	state := t.recoveryState()
	if !slices.ContainsFunc(state.Findings, func(f txn.Finding) bool { return f.LostSince != 0 && !f.Dismissed }) {
		return nil
	}
	var mu sync.Mutex // guards alive and fenced
	var alive, fenced error
	leader.ForEach(ctx, t.DatabaseNames(), func(name string) {
		page, err := t.peekMarkers(ctx, name, recovery.NewestRows(t.View.ClusterID(), max(state.Restarted, state.Dismissed)+1, t.log.Now()))
		if err != nil {
			t.Logger.Warn("cannot look for another copy of this cluster", "participant", name, "error", err)
			return
		}
		mu.Lock()
		defer mu.Unlock()
		if i := slices.IndexFunc(page.Rows, func(row participants.Marker) bool {
			_, known := t.View.Transaction(row.TxID)
			return !known
		}); i >= 0 {
			alive = fmt.Errorf("%w: another copy of this cluster has used %q since this one started, most recently in transaction %s, and this one would lock it out; "+
				"point this cluster at its own databases, or add --force if that copy has stopped permanently", ErrUnsafeDismissal, name, page.Rows[i].TxID)
		} else if page.Epoch > t.Epoch {
			fenced = fmt.Errorf("%w: %q has seen epoch %d and this cluster is at %d, so nothing could commit there; "+
				"make sure that no other copy of this cluster uses that database, stop all nodes, and run decree cluster recover on the last leader", ErrUnsafeDismissal, name, page.Epoch, t.Epoch)
		}
	})
	if alive != nil {
		return alive
	}
	return errors.Join(fenced, context.Cause(ctx))
}

// peekMarkers reads a page through a driver of its own, because a halted term keeps its drivers closed.
func (t *term) peekMarkers(ctx context.Context, name string, query participants.MarkerQuery) (participants.MarkerPage, error) {
	r, _ := t.View.Participant(name)
	if r.Paused {
		return participants.MarkerPage{}, txn.PausedError(name)
	}
	ctx, cancel := context.WithTimeout(ctx, t.DeliveryTimeout)
	defer cancel()
	p, err := t.Drivers.Open(ctx, r, t.Logger)
	if err != nil {
		return participants.MarkerPage{}, err
	}
	defer p.Close()
	reader, ok := p.(participants.MarkerReader)
	if !ok {
		return participants.MarkerPage{}, errNoMarkers
	}
	return reader.Markers(ctx, query)
}
