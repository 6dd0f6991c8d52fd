package xarecovery

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/decree-tx/decree/coordinator/internal/leader"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
)

// This file turns an application's reports about its XA branches into receipts.

// Ending says what a resource has done with a branch, whether it was asked to or not.
type Ending string

// The endings.
const (
	Committed  Ending = "committed"
	RolledBack Ending = "rolled_back"
	Unknown    Ending = "unknown" // the resource reports a mixed or uncertain heuristic outcome
	Missing    Ending = "missing" // the resource no longer has the branch
	Failed     Ending = "failed"  // the branch has not ended
)

// Report is the result of an attempt to finish a branch.
type Report struct {
	ID     txn.TxID
	Ending Ending
	Detail string
	// FirstAttempt means that the instance that prepared the branch had not tried to commit it before.
	FirstAttempt bool
	// Searched has the locations in which the instance has looked for the branch.
	Searched []string
}

// markerLocation is among the locations of a branch that has written marker rows. The others are resource managers.
const markerLocation = "marker"

// locations returns where an owed branch has prepared, according to its vote.
func locations(b txn.Branch) []string { return strings.Fields(b.Record) }

// incomplete explains why the report cannot end an owed branch, or returns "". A branch is missing only if it is
// missing from all of its locations, and one that has several may have been finished in only some of them.
func (r Report) incomplete(b txn.Branch, decision txn.Decision) string {
	if r.Ending == Failed {
		return "the application could not finish it: " + participants.Quote(r.Detail)
	}
	all := locations(b)
	if r.heuristic(decision) != txn.ReceiptNone || r.Ending != Missing && len(all) < 2 {
		return ""
	}
	for _, location := range all {
		switch {
		case slices.Contains(r.Searched, location):
		case location != markerLocation:
			return fmt.Sprintf("it was prepared at the resource manager %s, which the application's recovery has not reached", location)
		case decision == txn.Commit:
			return "it is no longer prepared, and the application's recovery has not read its marker row; check the application's log"
		}
	}
	return ""
}

// Receipt is the response to an Report.
type Receipt struct {
	Recorded bool // the log accounts for the ending, so the resource may forget the branch
	Damaged  bool
}

// AcknowledgeXA records up to leader.MaxBulk reports, and returns their receipts once they are replicated. It is idempotent.
func (a API) AcknowledgeXA(ctx context.Context, participant string, reports []Report) ([]Receipt, error) {
	j, ctx, done, err := leader.Enter(ctx, a())
	if err != nil {
		return nil, err
	}
	defer done()
	if err := j.checkParticipant(participant); err != nil {
		return nil, err
	}
	// A deposed leader would drop the only proof of a commit that its successor has decided.
	if slices.ContainsFunc(reports, func(r Report) bool { return j.DecidedState(r.ID) == nil }) {
		if err := j.Log.Barrier(ctx); err != nil {
			return nil, err
		}
	}
	receipts, errs := make([]Receipt, len(reports)), make([]error, len(reports))
	var work sync.WaitGroup
	for i, r := range reports {
		work.Go(func() { receipts[i], errs[i] = j.acknowledge(ctx, participant, r) })
	}
	work.Wait()
	return receipts, cmp.Or(errs...)
}

func (j *Job) acknowledge(ctx context.Context, participant string, r Report) (_ Receipt, err error) {
	tx := j.DecidedState(r.ID)
	if tx == nil {
		return Receipt{}, nil
	}
	r.Detail = leader.TruncateDetail(r.Detail)
	against := r.heuristic(tx.Decision()) != txn.ReceiptNone
	if against && tx.Tombstone() && tx.Decision() == txn.Abort && len(tx.Branches) == 0 {
		b := txn.NewBranch(participant, nil) // A presumed abort needs a branch that can hold the damage.
		b.External = true
		if _, err := j.term.Propose(ctx, txn.Decide{ID: r.ID, Decision: txn.Abort, Reason: tx.Reason, Branches: []txn.Branch{b}}); err != nil {
			return Receipt{}, err
		}
	}
	if tx, err = j.logReceipt(ctx, participant, r); tx == nil {
		return Receipt{}, err
	}
	damaged, err := j.correctReceipt(ctx, participant, tx, r)
	if err != nil {
		return Receipt{}, err
	}
	j.mu.Lock()
	defer j.mu.Unlock()
	if against && !damaged {
		j.resource(participant).Leave(r.ID, "the resource has ended it against the decision; repair the data, and make the resource forget it")
		return Receipt{Damaged: true}, nil
	}
	j.resource(participant).Forget(r.ID)
	return Receipt{Recorded: true, Damaged: damaged}, nil
}

// heuristic returns the damage that the resource itself has reported, if any.
func (r Report) heuristic(decision txn.Decision) txn.Receipt {
	switch {
	case r.Ending == Unknown:
		return txn.HeuristicHazard
	case r.Ending == Committed && decision == txn.Abort:
		return txn.HeuristicCommit
	case r.Ending == RolledBack && decision == txn.Commit:
		return txn.HeuristicAbort
	}
	return txn.ReceiptNone
}

// logReceipt gives an owed branch its receipt. It returns a state in which the branch is no longer owed, or nil
// if the report does not end it.
func (j *Job) logReceipt(ctx context.Context, participant string, r Report) (*txn.Transaction, error) {
	tx, err := j.term.AwaitDecision(ctx, r.ID)
	if errors.Is(err, txn.ErrUnknown) { // It has just expired.
		return nil, nil
	} else if err != nil {
		return nil, err
	}
	n := tx.Branch(participant)
	owed := n > 0 && tx.Branches[n-1].Owed()
	var b txn.Branch
	if owed {
		b = tx.Branches[n-1]
	}
	switch {
	case !j.track(participant, r, owed, r.incomplete(b, tx.Decision())):
		return nil, nil
	case !owed:
		return tx, nil
	}
	receipt, damage := j.receiptFor(r, b, tx.Decision())
	tx, taken, err := j.term.Acknowledge(ctx, participant, r.ID, receipt, damage)
	if taken && receipt == txn.Unconfirmed {
		j.Logger.Warn("counted a missing branch as committed, as its registration allows", "txid", r.ID, "participant", participant)
	}
	return tx, err
}

// track records why a report is incomplete, if it is, and returns whether the report ends its branch.
func (j *Job) track(participant string, r Report, owed bool, incomplete string) (ends bool) {
	j.mu.Lock()
	defer j.mu.Unlock()
	switch resource := j.resource(participant); {
	case incomplete == "": // If another instance was given a missing branch, that one knows more.
		return !owed || r.Ending != Missing || !r.FirstAttempt || !resource.Assigned(r.ID)
	case owed:
		if r.Ending != Failed {
			resource.Release(r.ID, time.Now())
		}
		j.term.Stall(participant, r.ID, incomplete, true)
	default:
		resource.Leave(r.ID, incomplete)
	}
	return false
}

// receiptFor turns a report about an owed branch into the response to its delivery.
func (j *Job) receiptFor(r Report, b txn.Branch, decision txn.Decision) (receipt txn.Receipt, damage *participants.Heuristic) {
	switch registration, _ := j.View.Participant(b.Participant); {
	case r.heuristic(decision) != txn.ReceiptNone:
		damage = &participants.Heuristic{Receipt: r.heuristic(decision), Detail: "the resource reported a heuristic outcome: " + participants.Quote(r.Detail)}
	case r.Ending != Missing || decision == txn.Abort:
	case r.FirstAttempt:
		damage = &participants.Heuristic{Receipt: txn.HeuristicHazard, Detail: "the branch was gone before the application tried to commit it"}
	case slices.Contains(locations(b), markerLocation):
		damage = &participants.Heuristic{Receipt: txn.HeuristicHazard,
			Detail: "the branch is gone and has left no marker row, so it was rolled back or lost, unless someone has deleted that row"}
	case j.Drivers.PresumesCommit(registration):
		return txn.Unconfirmed, nil
	default: // R9
		damage = &participants.Heuristic{Receipt: txn.HeuristicHazard,
			Detail: "the branch is gone, and no instance has acknowledged it; one may have committed it just before it stopped, which only a marker row could prove"}
	}
	return txn.Done, damage
}

// correctReceipt handles a report that contradicts a commit's receipt, and returns whether the log then has damage
// for the branch.
func (j *Job) correctReceipt(ctx context.Context, participant string, tx *txn.Transaction, r Report) (damaged bool, err error) {
	n := tx.Branch(participant)
	if n == 0 {
		return false, nil
	}
	b := tx.Branches[n-1]
	switch {
	case tx.Decision() != txn.Commit:
	case b.Receipt == txn.Done && r.heuristic(txn.Commit) != txn.ReceiptNone:
		return true, j.commits.ReportLoss(ctx, tx, n)
	case b.Receipt == txn.HeuristicHazard && r.Ending == Committed && b.Resolved == txn.Undecided:
		if _, err = j.term.Propose(ctx, txn.Resolve{ID: r.ID, Branch: n, As: txn.Commit}); errors.Is(err, txn.ErrResolved) {
			return true, nil // An operator was faster.
		} else if err == nil {
			j.Logger.Info("resolved a missing branch, because its commit was acknowledged after all", "txid", r.ID, "participant", participant)
		}
		return false, err
	}
	return b.Receipt.Heuristic() && b.Resolved != tx.Decision() || txn.Contradicted(tx, participant, n), nil
}
