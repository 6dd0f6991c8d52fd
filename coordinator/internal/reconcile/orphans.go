package reconcile

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/decree-tx/decree/coordinator/internal/commitcheck"
	"github.com/decree-tx/decree/coordinator/internal/delivery"
	"github.com/decree-tx/decree/coordinator/internal/leader"
	"github.com/decree-tx/decree/coordinator/internal/recovery"
	"github.com/decree-tx/decree/fsm/support/async"
	"github.com/decree-tx/decree/fsm/support/failpoints"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
)

// orphanScanner is the state of the scans for orphans, which are prepared branches that no drive of the term owns. One is
// left behind when a leader fails after sending a prepare but before its staging is replicated, or when a prepare
// arrives after its transaction has finished.
type orphanScanner struct {
	// guarded by Job.mu
	found       map[string]scanResult    // the last scan of each participant
	unreachable []string                 // where that scan has failed
	retriedKeys map[txn.KeyHash]struct{} // see RunStarted
}

// scanResult is how many orphans a scan found, and when.
type scanResult struct {
	orphans int
	at      time.Time
	left    leftBranches // from the last scan that got as far as ending them
}

// leftBranches lists the orphans that only an operator can end.
type leftBranches []leftBranch

type leftBranch struct {
	branchKey
	why string
}

func (l *leftBranches) add(b orphan, why string) { *l = append(*l, leftBranch{b.branchKey, why}) }

// example describes the oldest, if there is one.
func (l leftBranches) example() string {
	if len(l) == 0 {
		return ""
	}
	b := slices.MinFunc(l, func(a, b leftBranch) int { return slices.Compare(a.txid[:], b.txid[:]) })
	name := "the branch" // An XID has no branch number.
	if b.number > 0 {
		name = fmt.Sprint("branch ", b.number)
	}
	return leader.TruncateDetail(fmt.Sprintf("%s of transaction %s, because %s", name, b.txid, b.why))
}

// openDrivers opens all drivers, so that the first prepare need not, and so that the term soon knows which
// participants can list their prepared branches.
func (j *Job) openDrivers() {
	j.visitAll(j.PreparingNames(), func(ctx context.Context, name string) error {
		return j.pool.Get(name).Call(ctx, func(participants.Participant) error { return nil })
	})
}

// scanAll is the regular scan. It reports whether any participant was unreachable.
func (j *Job) scanAll() bool {
	failpoints.Hold("before-orphan-scan")
	unreachable := j.scanByServer(j.PreparingNames(), j.Scan)
	j.mu.Lock()
	defer j.mu.Unlock()
	j.orphans.unreachable, j.orphans.retriedKeys = unreachable, map[txn.KeyHash]struct{}{}
	return len(unreachable) > 0
}

// scanUnreachable is like scanAll for the participants that were unreachable.
func (j *Job) scanUnreachable() bool {
	j.mu.Lock()
	names := slices.Clone(j.orphans.unreachable)
	j.mu.Unlock()
	still := j.visitAll(names, j.Scan)
	j.mu.Lock()
	defer j.mu.Unlock()
	j.orphans.unreachable = slices.DeleteFunc(j.orphans.unreachable, func(name string) bool { return slices.Contains(names, name) && !slices.Contains(still, name) })
	return len(j.orphans.unreachable) > 0
}

// Scan ends the orphans at one participant, after a short wait for the openings of new blocks.
func (j *Job) Scan(ctx context.Context, name string) error {
	return j.scanOrphans(ctx, name, min(leader.OpeningDelay, j.OrphanGrace))
}

// ScanNow scans every participant, and returns once that is done or ctx ends. The caller must have entered
// the term (see leader.Enter), so that the term cannot end before the scan starts.
func (j *Job) ScanNow(ctx context.Context) {
	scanned := make(chan struct{})
	j.Go(func() {
		defer close(scanned)
		j.visitAll(j.PreparingNames(), func(ctx context.Context, name string) error { return j.scanOrphans(ctx, name, 0) })
	})
	select {
	case <-scanned:
	case <-ctx.Done():
	}
}

// visitAll calls visit for some participants, and returns those that could not be reached.
func (j *Job) visitAll(names []string, visit func(ctx context.Context, participant string) error) (unreachable []string) {
	var mu sync.Mutex // guards unreachable
	leader.ForEach(j.Ctx, names, func(name string) {
		err := visit(j.Ctx, name)
		switch {
		case err == nil, j.Ctx.Err() != nil:
		case j.Paused(name): // It is scanned when it is resumed.
		case errors.Is(err, errors.ErrUnsupported): // it cannot list, so it is never prepared before staging (R4)
		default:
			if !errors.As(err, new(waitingOrphan)) { // Status reports it, and the scan is repeated as after a failure.
				j.Logger.Warn("cannot scan a participant for orphaned branches", "participant", name, "error", err)
			}
			mu.Lock()
			defer mu.Unlock()
			unreachable = append(unreachable, name)
		}
	})
	return unreachable
}

// branchKey names a branch at a participant.
type branchKey struct {
	txid   txn.TxID
	number int
}

// orphan is a prepared branch that the term does not drive at the participant that lists it.
type orphan struct {
	branchKey
	// These hold the answer of the branch's [txn.Claimant], if it has one.
	disclaimed bool  // the claimant's branch has ended in a different resource
	ownerErr   error // why it is unknown whose branch this is
}

// scanOrphans ends all orphans at a participant. It waits up to grace for the openings of new transactions.
func (j *Job) scanOrphans(ctx context.Context, name string, grace time.Duration) error {
	if j.IsXA(name) {
		return nil // See RecoverXA.
	}
	q := j.participant(name)
	prepared, err := j.ListPrepared(ctx, name)
	if err != nil {
		return err
	}
	j.awaitOpenings(ctx, prepared, grace)
	orphans, err := j.confirmOrphans(ctx, q, prepared)
	if err != nil {
		return err
	}
	j.recordResult(name, len(orphans))
	var left leftBranches
	err = j.endAll(ctx, q, orphans, &left)
	j.mu.Lock()
	defer j.mu.Unlock()
	result := j.orphans.found[name]
	result.left = left
	j.orphans.found[name] = result
	return err
}

// awaitOpenings keeps the scan from aborting a new block that has prepared a branch before its opening arrived.
// A txid has the time of the client's clock, so this is not certain, but such an abort is safe and retryable.
func (j *Job) awaitOpenings(ctx context.Context, prepared []participants.Branch, grace time.Duration) {
	ctx, cancel := context.WithTimeout(ctx, grace)
	defer cancel()
	now := j.Log.Now()
	for _, b := range prepared {
		mayOpen := now.Sub(b.TxID.Time()).Abs() < grace && j.UnknownError(b.TxID) == txn.ErrUnknown // and not expired or lost
		for mayOpen && !j.isKnown(b.TxID) {
			mayOpen = async.Sleep(ctx, leader.PollInterval)
		}
	}
}

// confirmOrphans finds the orphans in a list of prepared branches. It passes a barrier, lists the branches again,
// and returns only the orphans that are in both lists. A branch that is missing from the second list has
// ended meanwhile. A branch that is missing from the first may be newer than the barrier, so the applied
// state cannot be trusted to have its outcome.
func (j *Job) confirmOrphans(ctx context.Context, q *participant, first []participants.Branch) ([]orphan, error) {
	if len(first) == 0 {
		return nil, nil
	}
	if err := j.Log.Barrier(ctx); err != nil {
		return nil, err
	}
	var orphans []orphan
	for _, b := range j.term.Undriven(q.name, first) {
		orphans = append(orphans, orphan{branchKey: branchKey{b.TxID, b.Number}})
	}
	if len(orphans) == 0 {
		return nil, nil
	}
	j.askClaimants(ctx, q, orphans)
	second, err := j.ListPrepared(ctx, q.name)
	if err != nil {
		return nil, err
	}
	still := make(map[branchKey]bool, len(second))
	for _, b := range second {
		still[branchKey{b.TxID, b.Number}] = true
	}
	return slices.DeleteFunc(orphans, func(b orphan) bool { return !still[b.branchKey] }), nil
}

func (j *Job) recordResult(participant string, orphans int) {
	j.mu.Lock()
	defer j.mu.Unlock()
	j.orphans.found[participant] = scanResult{orphans, time.Now(), j.orphans.found[participant].left}
}

// endAll ends the orphans at one participant, and gives up until the next scan after several failures in a
// row. It shuffles them, so that the failing ones cannot starve the others. It logs once how many need an
// operator's decision.
func (j *Job) endAll(ctx context.Context, q *participant, orphans []orphan, left *leftBranches) error {
	logger := j.Logger
	var unresolved []orphan
	defer func() {
		if len(unresolved) > 0 {
			logger.Error("prepared branches need an operator's decision because their outcome has expired or was lost (see decree tx unresolved)",
				"participant", q.name, "branches", len(unresolved), "one", unresolved[0].txid)
		}
	}()
	rand.Shuffle(len(orphans), func(i, j int) { orphans[i], orphans[j] = orphans[j], orphans[i] })
	failures := 0
	var waiting error
	for _, b := range orphans {
		err := j.endOrphan(ctx, q, b, left)
		switch {
		case errors.As(err, new(waitingOrphan)):
			if waiting = err; !errors.Is(err, errOrphanUnread) { // Status reports that database, and this branch must stay prepared.
				left.add(b, err.Error())
			}
			continue
		case errors.Is(err, txn.ErrOtherGroup): // no leader of this cluster prepares such a branch
			left.add(b, recovery.LeftToOtherGroup)
			logger.Error("a branch prepared under this cluster's id belongs to another group's transaction; commit or roll it back manually at the participant",
				"txid", b.txid, "participant", q.name, "branch", b.number, "error", err)
			continue
		case errors.Is(err, txn.ErrExpired), errors.Is(err, txn.ErrLost):
			unresolved = append(unresolved, b)
			left.add(b, recovery.LeftUnresolved)
			continue
		case errors.Is(err, errWithheld):
			left.add(b, recovery.LeftShared)
			continue
		case err == nil:
			failures = 0
			continue
		}
		if failures++; failures == delivery.DownAfter || ctx.Err() != nil {
			return err
		}
		logger.Warn("cannot finish an orphaned branch", "txid", b.txid, "participant", q.name, "branch", b.number, "error", err)
	}
	return waiting
}

// endOrphan sends an orphan its transaction's decision. If the txid is still unknown after the scan's barrier, it
// first logs a presumed abort (R6). If the txid is older than the horizon, or its decision may have been lost
// in a restore, it leaves the orphan to an operator.
func (j *Job) endOrphan(ctx context.Context, q *participant, b orphan, left *leftBranches) (err error) {
	tx, known := j.View.Transaction(b.txid)
	if !known {
		if err := j.View.Cluster().CheckGroup(b.txid); err != nil {
			return err
		}
		if j.View.Cluster().Lost(b.txid) {
			return txn.ErrLost
		}
		if err := j.checkOrphan(q, b.txid); err != nil {
			return err
		}
		tx, err = j.propose(ctx, txn.Presume{ID: b.txid})
	} else if tx.Placeholder() {
		return txn.ErrLost
	}
	if err != nil {
		return err
	}
	if found, ok := recovery.Found(q.name, b.number, participants.StatusPrepared); ok && tx.MayHaveMoreBranches() {
		if added, err := j.addFound(tx, found); added {
			return err // A drive delivers the decision.
		}
	}
	logger := j.Logger.With("txid", b.txid, "participant", q.name, "branch", b.number, "decision", tx.Decision())
	call, done := participants.Participant.Abort, "rolled back an orphaned branch"
	switch txn.Orphan(tx, q.name, b.number, b.disclaimed) {
	case 0:
		if txn.Contradicted(tx, q.name, b.number) {
			left.add(b, recovery.LeftContradicted)
			logger.Error("a branch is still prepared although an operator resolved it against the decision; commit or roll it back manually")
		} else if b.ownerErr != nil {
			left.add(b, "it belongs to "+txn.Claimant(tx, q.name, b.number)+", whose database this may be a copy of")
			logger.Error("left a branch prepared because it may belong to another participant in the same resource; if this persists, end it manually",
				"other_participant", txn.Claimant(tx, q.name, b.number), "error", b.ownerErr)
		}
		return nil
	case txn.CommitBranch:
		if commitcheck.RepairedByHand(tx, q.name) {
			left.add(b, recovery.LeftRepaired)
			logger.Error("a branch is prepared again after an operator repaired its lost commit; commit or roll it back manually")
			return nil
		}
		if j.withholds(tx, q.name) {
			return errWithheld
		}
		defer j.commits.Recommitting(q.name, txn.BranchID{ID: b.txid, Branch: b.number})()
		call, done = participants.Participant.Commit, "committed an orphaned branch"
	default:
		if tx.Decision() == txn.Commit {
			done = "rolled back an orphaned branch that is not part of the transaction that committed under its txid"
		}
	}
	ctx, cancel := context.WithTimeout(ctx, j.DeliveryTimeout)
	defer cancel()
	branch := j.term.Branch(q.name, b.txid, b.number)
	if err := j.Claim(ctx, q.name); err != nil {
		return err
	}
	if err := j.pool.Get(q.name).Call(ctx, func(p participants.Participant) error { return call(p, ctx, branch) }); err != nil {
		return err
	}
	logger.Warn(done)
	return nil
}

// ListPrepared asks a participant for this cluster's prepared branches.
func (j *Job) ListPrepared(ctx context.Context, name string) (found []participants.Branch, err error) {
	if j.IsXA(name) {
		return j.xa.Prepared(ctx, name)
	}
	err = j.pool.Get(name).Ask(ctx, func(ctx context.Context, p participants.Participant) (err error) {
		found, err = p.Recover(ctx, j.View.ClusterID())
		return err
	})
	return found, err
}

// HasRestoredOrphans reports whether the cluster was restored, and a participant's last scan has found orphans. The
// term calls it with its lock held.
func (j *Job) HasRestoredOrphans(name string) bool {
	j.mu.Lock()
	defer j.mu.Unlock()
	return j.orphans.found[name].orphans > 0 && j.View.Cluster().Restored != (txn.Restored{})
}
