package xarecovery

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math"
	"sync"
	"time"

	"github.com/decree-tx/decree/coordinator/internal/leader"
	"github.com/decree-tx/decree/coordinator/internal/recovery"
	"github.com/decree-tx/decree/fsm/support/async"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
)

// This file chooses the branches that applications finish at XA participants, which the leader cannot call. It takes the
// place of both the retries and the orphan scan. acknowledge.go records the results.

// Work lists the transactions whose branches an instance must finish and then acknowledge.
type Work struct {
	Commit, Rollback []txn.TxID
	Horizon          txn.Time // no transaction that began before it needs its marker rows any more
}

// maxWork is small enough for an instance to finish before the branches are given to another.
const maxWork = 100

// RecoverXA records a scan, and returns the instance's work. It logs a presumed abort for an unknown transaction that
// no instance is running (R6). It never returns one that is undecided, or whose outcome has expired or was lost.
func (a API) RecoverXA(ctx context.Context, participant string, scan Scan) (Work, error) {
	j, ctx, done, err := leader.Enter(ctx, a())
	if err != nil {
		return Work{}, err
	}
	defer done()
	if err := j.checkParticipant(participant); err != nil {
		return Work{}, err
	}
	scan.Error = leader.TruncateDetail(scan.Error)
	work, unknown := j.assign(participant, scan)
	var presumptions sync.WaitGroup
	var mu sync.Mutex // guards work
	for _, id := range unknown {
		presumptions.Go(func() {
			// If this fails or the transaction is staged first, a later scan finds the branch again.
			if tx, err := j.term.Propose(ctx, txn.Presume{ID: id}); err == nil && tx.Decision() == txn.Abort {
				mu.Lock()
				defer mu.Unlock()
				work.Rollback = append(work.Rollback, id)
			}
		})
	}
	presumptions.Wait()
	return work, nil
}

// assign chooses an instance's work. The transactions in unknown are not in the log.
func (j *Job) assign(participant string, scan Scan) (work Work, unknown []txn.TxID) {
	j.mu.Lock()
	defer j.mu.Unlock()
	r, now := j.resource(participant), time.Now()
	work.Horizon = j.term.Horizon(participant)
	for _, id := range r.Report(scan, j.term.Stalled(participant, txn.TxID{}, math.MaxInt), now) {
		switch kind, presume := j.nextStep(participant, id); {
		case presume:
			unknown = append(unknown, id)
		case kind == txn.CommitBranch:
			work.Commit = append(work.Commit, id)
		case kind == txn.AbortBranch:
			work.Rollback = append(work.Rollback, id)
		default:
			continue
		}
		if r.Assign(id, now); len(unknown)+len(work.Commit)+len(work.Rollback) == maxWork {
			break
		}
	}
	if left, err := r.Prepared(now); err == nil {
		maps.DeleteFunc(left, func(_ txn.TxID, why string) bool { return why == "" })
		r.orphans = Orphans{At: r.Scanned, Left: left, Unknown: len(unknown)}
	}
	return work, unknown
}

// nextStep says how to end a transaction's branch, or that its abort must be logged first. It returns neither if
// the branch has to wait. mu is held.
func (j *Job) nextStep(participant string, id txn.TxID) (kind txn.WorkKind, presume bool) {
	r := j.resource(participant)
	progress, err := j.term.Progress(participant, id)
	tx := progress.Transaction
	switch {
	case errors.Is(err, txn.ErrOtherGroup):
		r.Leave(id, recovery.LeftToOtherGroup)
		return 0, false
	case errors.Is(err, txn.ErrExpired), errors.Is(err, txn.ErrLost):
		r.Leave(id, recovery.LeftUnresolved)
		return 0, false
	case tx == nil:
		return 0, errors.Is(err, txn.ErrUnknown)
	}
	switch n := tx.Branch(participant); {
	case n == 0:
	case r.Messages && tx.Branches[n-1].Resolved == txn.Abort: // An operator has discarded the messages.
		return txn.AbortBranch, false
	case txn.Contradicted(tx, participant, n):
		r.Leave(id, recovery.LeftContradicted)
		return 0, false
	case tx.Branches[n-1].Receipt.Heuristic() && tx.Branches[n-1].Resolved == txn.Commit:
		r.Leave(id, recovery.LeftRepaired)
		return 0, false
	case progress.Owed:
		if database := j.awaitedDatabase(progress); r.Messages && database != "" {
			j.term.Stall(participant, id, fmt.Sprintf("waits for %s to commit, or for its damage to be resolved as committed", database), false)
			return 0, false
		}
		j.term.Attempted(participant, id)
	}
	// An XID names its participant, so no other one can claim the branch.
	return txn.Orphan(tx, participant, max(tx.Branch(participant), 1), true), false
}

// awaitedDatabase returns a participant that must commit before a broker does, so that a message does not arrive before
// its row. mu is held.
func (j *Job) awaitedDatabase(p Progress) string {
	for _, name := range p.Uncommitted {
		if other := j.resources[name]; other == nil || !other.Messages || !j.IsXA(name) {
			return name
		}
	}
	return ""
}

// firstScan is how long a new leader waits for a scan before it reports that there is none. Instances scan every
// two seconds.
const firstScan = 3 * time.Second

// Prepared returns the branches that recent scans have listed. A branch has the number 0 if the log does not have it.
func (j *Job) Prepared(ctx context.Context, participant string) (found []participants.Branch, err error) {
	for {
		j.mu.Lock()
		prepared, err := j.resource(participant).Prepared(time.Now())
		j.mu.Unlock()
		if err != nil && time.Since(j.Began) < firstScan && async.Sleep(ctx, leader.PollInterval) {
			continue
		}
		for id := range prepared {
			b := participants.Branch{TxID: id}
			if tx, known := j.View.Transaction(id); known {
				b.Number = tx.Branch(participant)
			}
			found = append(found, b)
		}
		return found, err
	}
}
