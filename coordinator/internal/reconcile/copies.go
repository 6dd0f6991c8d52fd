package reconcile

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
func (j *Job) mayBeCopy() bool { return j.checks.dormant && !j.warnOnly }

// unused reports whether the cluster may be a copy that no request has told to use the participant. mu is held.
func (j *Job) unused(q *participant) bool { return !q.requested && j.mayBeCopy() }

// Claim returns nil if the leader may write to a participant, which locks earlier leaders out of it. A database is first
// compared with the log, so that new rows cannot bury the evidence of a loss.
func (j *Job) Claim(ctx context.Context, name string) error {
	q := j.participant(name)
	if q.reading.claimed.Load() {
		return nil
	}
	if err := j.checkLog(ctx, q); err != nil {
		return err
	}
	if j.mayBeCopy() && j.HasMarkers(q.name) { // The other copy may have committed since the last check.
		if err := j.findStraysAt(ctx, q); err != nil {
			return err
		}
	}
	j.mu.Lock()
	defer j.mu.Unlock()
	if w, _ := j.witness(q.name, j.View.Cluster()); w.Shared {
		return errShared
	}
	q.reading.claimed.Store(!j.unused(q)) // Until then, its calls leave the fence alone.
	return nil
}

// attributeStrays turns a finding of stray rows into one of lost commits if another copy of the cluster has written them.
func (j *Job) attributeStrays(ctx context.Context, q *participant, f txn.Finding) (txn.Finding, error) {
	state, cluster := j.recoveryState(), j.View.Cluster()
	// Once its own commits there may have expired, only a cluster that has been idle all along knows that it has none.
	if state.Stopped == 0 || f.Newest.Time() <= state.Restarted || state.Restarted < cluster.Expired() && !j.idle() {
		return f, nil
	}
	page, err := j.readMarkers(ctx, q, recovery.NewestRows(j.View.ClusterID(), cluster.Expired(), j.Log.Now()))
	if err == nil && !recovery.CommittedSince(j.View, page.Rows, state.Restarted) {
		f.LostSince = state.Stopped
	}
	return f, err
}

// idle reports whether the cluster has run no request since its last full restart. It takes mu.
func (j *Job) idle() bool {
	j.mu.Lock()
	defer j.mu.Unlock()
	return j.mayBeCopy() && !j.checks.used
}

// Requested records that a request has named a participant. The term calls it with its lock held.
func (j *Job) Requested(name string) {
	j.mu.Lock()
	defer j.mu.Unlock()
	j.participant(name).requested = true
}

// Admitted records that a request is about to run. The term calls it with its lock held.
func (j *Job) Admitted() {
	j.mu.Lock()
	defer j.mu.Unlock()
	j.checks.used = true
}

// KeepsFence returns [participants.Branch.KeepFence] for a call. The term calls it with its lock held.
func (j *Job) KeepsFence(name string, id txn.TxID) bool {
	j.mu.Lock()
	defer j.mu.Unlock()
	return j.markers.shared && j.View.Cluster().Lost(id) || j.unused(j.participant(name))
}

// ErrUnsafeDismissal is wrapped by the errors of CheckDismissal.
var ErrUnsafeDismissal = errors.New("lost-log was not dismissed")

// CheckDismissal returns an error if the databases show that the cluster could not work after a dismissal of its lost
// commits, or would lock out a copy that is running. A database that cannot be read is checked before its first use.
func (a API) CheckDismissal(ctx context.Context) error {
	j, ctx, done, err := leader.Enter(ctx, a())
	if err != nil {
		return err
	}
	defer done()
	state := j.recoveryState()
	if !slices.ContainsFunc(state.Findings, func(f txn.Finding) bool { return f.LostSince != 0 && !f.Dismissed }) {
		return nil
	}
	var mu sync.Mutex // guards alive and fenced
	var alive, fenced error
	leader.ForEach(ctx, j.DatabaseNames(), func(name string) {
		page, err := j.peekMarkers(ctx, name, recovery.NewestRows(j.View.ClusterID(), max(state.Restarted, state.Dismissed)+1, j.Log.Now()))
		if err != nil {
			j.Logger.Warn("cannot look for another copy of this cluster", "participant", name, "error", err)
			return
		}
		mu.Lock()
		defer mu.Unlock()
		if i := slices.IndexFunc(page.Rows, func(row participants.Marker) bool {
			_, known := j.View.Transaction(row.TxID)
			return !known
		}); i >= 0 {
			alive = fmt.Errorf("%w: another copy of this cluster has used %q since this one started, most recently in transaction %s, and this one would lock it out; "+
				"point this cluster at its own databases, or add --force if that copy has stopped permanently", ErrUnsafeDismissal, name, page.Rows[i].TxID)
		} else if page.Epoch > j.Epoch {
			fenced = fmt.Errorf("%w: %q has seen epoch %d and this cluster is at %d, so nothing could commit there; "+
				"make sure that no other copy of this cluster uses that database, stop all nodes, and run decree cluster recover on the last leader", ErrUnsafeDismissal, name, page.Epoch, j.Epoch)
		}
	})
	if alive != nil {
		return alive
	}
	return errors.Join(fenced, context.Cause(ctx))
}

// peekMarkers reads a page through a driver of its own, because a halted term keeps its drivers closed.
func (j *Job) peekMarkers(ctx context.Context, name string, query participants.MarkerQuery) (participants.MarkerPage, error) {
	r, _ := j.View.Participant(name)
	if r.Paused {
		return participants.MarkerPage{}, txn.PausedError(name)
	}
	ctx, cancel := context.WithTimeout(ctx, j.DeliveryTimeout)
	defer cancel()
	p, err := j.Drivers.Open(ctx, r, j.Logger)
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
