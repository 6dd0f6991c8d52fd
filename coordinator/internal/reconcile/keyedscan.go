package reconcile

import (
	"errors"
	"slices"

	"github.com/decree-tx/decree/coordinator/internal/recovery"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
)

// This file has the scans that run ahead of a term's first orphan scan.
//
// A leader that fails may leave a transaction prepared but not staged. A retry by txid takes
// those branches over, which is why the first scan waits for OrphanGrace. A retry by key
// gets a new txid, and would wait all that time for the locks of its own first run. So during
// the grace period, starting a run also ends the orphans of its key. The run does not wait for
// this, because most keys have no orphans.

// RunStarted schedules a scan for orphans of a new run's key at each of its participants. The term calls it with its
// lock held.
func (j *Job) RunStarted(id txn.TxID, branches []txn.Branch) {
	j.mu.Lock()
	defer j.mu.Unlock()
	if !j.schedule.WantsKeys() {
		return
	}
	j.orphans.retriedKeys[id.KeyHash()] = struct{}{}
	for _, b := range branches {
		if b.Mode != txn.Deferred && !j.participant(b.Participant).cannotList {
			j.request(recovery.Job{Kind: recovery.Keys, Participant: b.Participant})
		}
	}
}

// scanKeyed ends the orphans of retried keys at one participant. It reports whether a transaction is in progress
// there, which may be waiting for an orphan that was not prepared yet.
func (j *Job) scanKeyed(q *participant) (more bool) {
	err := j.endEarly(q, func(id txn.TxID) bool {
		j.mu.Lock()
		defer j.mu.Unlock()
		_, retried := j.orphans.retriedKeys[id.KeyHash()]
		return retried && !neverPresumed(j.View.Cluster(), id)
	})
	if err != nil { // the regular scan warns about it
		j.Logger.Debug("cannot scan for orphaned branches of retried keys", "participant", q.name, "error", err)
	}
	more = j.term.HasUnfinished(q.name)
	j.mu.Lock()
	defer j.mu.Unlock()
	q.cannotList = errors.Is(err, errors.ErrUnsupported) // It is never prepared before staging, so it has no such orphans (R4).
	return !q.cannotList && more
}

// endEarly ends the orphans at a participant that no retry can take over.
func (j *Job) endEarly(q *participant, abandoned func(txn.TxID) bool) error {
	if j.IsXA(q.name) {
		return nil // See RecoverXA.
	}
	prepared, err := j.ListPrepared(j.Ctx, q.name)
	if err != nil {
		return err
	}
	prepared = slices.DeleteFunc(prepared, func(b participants.Branch) bool {
		return !abandoned(b.TxID) || j.term.Drives(b.TxID)
	})
	orphans, err := j.confirmOrphans(j.Ctx, q, prepared)
	if err != nil {
		return err
	}
	return j.endAll(j.Ctx, q, orphans, new(leftBranches))
}
