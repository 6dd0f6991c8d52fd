package coordinator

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
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
)

// orphanScanner ends orphans, which are prepared branches that no drive of the term owns. Drives that own one stop waiting for admission. An orphan is left
// behind when a leader fails after sending a prepare but before its staging is replicated, or when a prepare
// arrives after its transaction has finished.
type orphanScanner struct {
	t *term

	// guarded by term.mu
	found       map[string]scanResult    // the last scan of each participant
	unreachable []string                 // where that scan has failed
	retriedKeys map[txn.KeyHash]struct{} // see runStarted
}

func newOrphanScanner(t *term) *orphanScanner {
	return &orphanScanner{t: t, found: make(map[string]scanResult), retriedKeys: make(map[txn.KeyHash]struct{})}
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
func (s *orphanScanner) openDrivers() {
	s.each(s.t.PreparingNames(), func(ctx context.Context, name string) error {
		return s.t.pool.Get(name).Call(ctx, func(participants.Participant) error { return nil })
	})
}

// scanAll is the regular scan. It reports whether any participant was unreachable.
func (s *orphanScanner) scanAll() bool {
	failpoint("before-orphan-scan")
	unreachable := s.scanByServer(s.t.PreparingNames(), s.scanPatiently)
	s.t.mu.Lock()
	defer s.t.mu.Unlock()
	s.unreachable, s.retriedKeys = unreachable, map[txn.KeyHash]struct{}{}
	return len(unreachable) > 0
}

// scanUnreachable is like scanAll for the participants that were unreachable.
func (s *orphanScanner) scanUnreachable() bool {
	s.t.mu.Lock()
	names := slices.Clone(s.unreachable)
	s.t.mu.Unlock()
	still := s.each(names, s.scanPatiently)
	s.t.mu.Lock()
	defer s.t.mu.Unlock()
	s.unreachable = slices.DeleteFunc(s.unreachable, func(name string) bool { return slices.Contains(names, name) && !slices.Contains(still, name) })
	return len(s.unreachable) > 0
}

func (s *orphanScanner) scanPatiently(ctx context.Context, name string) error {
	return s.scan(ctx, name, min(openingDelay, s.t.OrphanGrace))
}

// scanNow scans every participant, and returns once that is done or ctx ends. The caller must have entered
// the term (see enterTerm), so that the term cannot end before the scan starts.
func (s *orphanScanner) scanNow(ctx context.Context) {
	scanned := make(chan struct{})
	s.t.Go(func() {
		defer close(scanned)
		s.each(s.t.PreparingNames(), func(ctx context.Context, name string) error { return s.scan(ctx, name, 0) })
	})
	select {
	case <-scanned:
	case <-ctx.Done():
	}
}

// each calls visit for some participants, and returns those that could not be reached.
func (s *orphanScanner) each(names []string, visit func(ctx context.Context, participant string) error) (unreachable []string) {
	var mu sync.Mutex // guards unreachable
	leader.ForEach(s.t.Ctx, names, func(name string) {
		err := visit(s.t.Ctx, name)
		switch {
		case err == nil, s.t.Ctx.Err() != nil:
		case s.t.Paused(name): // It is scanned when it is resumed.
		case errors.Is(err, errors.ErrUnsupported): // it cannot list, so it is never prepared before staging (R4)
		default:
			if !errors.As(err, new(waitingOrphan)) { // Status reports it, and the scan is repeated as after a failure.
				s.t.Logger.Warn("cannot scan a participant for orphaned branches", "participant", name, "error", err)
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

// scan ends all orphans at a participant. It waits up to grace for the openings of new transactions.
func (s *orphanScanner) scan(ctx context.Context, name string, grace time.Duration) error {
	if s.t.IsXA(name) {
		return nil // See RecoverXA.
	}
	q := s.t.queueFor(name)
	prepared, err := q.listPrepared(ctx)
	if err != nil {
		return err
	}
	s.awaitOpenings(ctx, prepared, grace)
	orphans, err := s.confirm(ctx, q, prepared)
	if err != nil {
		return err
	}
	s.recordResult(name, len(orphans))
	var left leftBranches
	err = s.endAll(ctx, q, orphans, &left)
	s.t.mu.Lock()
	defer s.t.mu.Unlock()
	result := s.found[name]
	result.left = left
	s.found[name] = result
	return err
}

// awaitOpenings keeps the scan from aborting a new block that has prepared a branch before its opening arrived.
// A txid has the time of the client's clock, so this is not certain, but such an abort is safe and retryable.
func (s *orphanScanner) awaitOpenings(ctx context.Context, prepared []participants.Branch, grace time.Duration) {
	ctx, cancel := context.WithTimeout(ctx, grace)
	defer cancel()
	now := s.t.log.Now()
	for _, b := range prepared {
		if now.Sub(b.TxID.Time()).Abs() < grace {
			s.t.awaitOpening(ctx, b.TxID)
		}
	}
}

// confirm finds the orphans in a list of prepared branches. It passes a barrier, lists the branches again,
// and returns only the orphans that are in both lists. A branch that is missing from the second list has
// ended meanwhile. A branch that is missing from the first may be newer than the barrier, so the applied
// state cannot be trusted to have its outcome.
func (s *orphanScanner) confirm(ctx context.Context, q *participantQueue, first []participants.Branch) ([]orphan, error) {
	if len(first) == 0 {
		return nil, nil
	}
	if err := s.t.log.Barrier(ctx); err != nil {
		return nil, err
	}
	orphans := s.undriven(q.name, first)
	if len(orphans) == 0 {
		return nil, nil
	}
	s.askClaimants(ctx, q, orphans)
	second, err := q.listPrepared(ctx)
	if err != nil {
		return nil, err
	}
	still := make(map[branchKey]bool, len(second))
	for _, b := range second {
		still[branchKey{b.TxID, b.Number}] = true
	}
	return slices.DeleteFunc(orphans, func(b orphan) bool { return !still[b.branchKey] }), nil
}

func (s *orphanScanner) recordResult(participant string, orphans int) {
	s.t.mu.Lock()
	defer s.t.mu.Unlock()
	s.found[participant] = scanResult{orphans, time.Now(), s.found[participant].left}
}

// undriven returns the branches that no drive of the term owns.
func (s *orphanScanner) undriven(participant string, prepared []participants.Branch) (found []orphan) {
	s.t.mu.Lock()
	defer s.t.mu.Unlock()
	for _, b := range prepared {
		if d, ok := s.t.live[b.TxID]; !ok || !d.OwnsBranch(participant, b.Number) {
			found = append(found, orphan{branchKey: branchKey{b.TxID, b.Number}})
		} else {
			s.t.prepares.FoundPrepared(&d.scheduled, time.Now())
		}
	}
	return found
}

// endAll ends the orphans at one participant, and gives up until the next scan after several failures in a
// row. It shuffles them, so that the failing ones cannot starve the others. It logs once how many need an
// operator's decision.
func (s *orphanScanner) endAll(ctx context.Context, q *participantQueue, orphans []orphan, left *leftBranches) error {
	logger := s.t.Logger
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
		err := s.end(ctx, q, b, left)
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

// end sends an orphan its transaction's decision. If the txid is still unknown after the scan's barrier, it
// first logs a presumed abort (R6). If the txid is older than the horizon, or its decision may have been lost
// in a restore, it leaves the orphan to an operator.
func (s *orphanScanner) end(ctx context.Context, q *participantQueue, b orphan, left *leftBranches) (err error) {
	t := s.t
	tx, known := t.View.Transaction(b.txid)
	if !known {
		if err := t.View.Cluster().CheckGroup(b.txid); err != nil {
			return err
		}
		if t.View.Cluster().Lost(b.txid) {
			return txn.ErrLost
		}
		if err := q.checkOrphan(b.txid); err != nil {
			return err
		}
		tx, err = t.propose(ctx, txn.Presume{ID: b.txid})
	} else if tx.Placeholder() {
		return txn.ErrLost
	}
	if err != nil {
		return err
	}
	if found, ok := recovery.Found(q.name, b.number, participants.StatusPrepared); ok && tx.MayHaveMoreBranches() {
		if added, err := t.markers.addFound(tx, found); added {
			return err // A drive delivers the decision.
		}
	}
	logger := t.Logger.With("txid", b.txid, "participant", q.name, "branch", b.number, "decision", tx.Decision())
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
		if t.markers.withholds(tx, q.name) {
			return errWithheld
		}
		defer t.commits.Recommitting(q.name, BranchID{ID: b.txid, Branch: b.number})()
		call, done = participants.Participant.Commit, "committed an orphaned branch"
	default:
		if tx.Decision() == txn.Commit {
			done = "rolled back an orphaned branch that is not part of the transaction that committed under its txid"
		}
	}
	ctx, cancel := context.WithTimeout(ctx, t.DeliveryTimeout)
	defer cancel()
	t.mu.Lock()
	branch := q.branch(b.txid, b.number, txn.Branch{})
	t.mu.Unlock()
	if err := q.use(ctx, func(p participants.Participant) error { return call(p, ctx, branch) }); err != nil {
		return err
	}
	logger.Warn(done)
	return nil
}

// listPrepared asks the participant for this cluster's prepared branches.
func (q *participantQueue) listPrepared(ctx context.Context) (found []participants.Branch, err error) {
	if q.t.IsXA(q.name) {
		return q.t.xa.Prepared(ctx, q.name)
	}
	ctx, cancel := context.WithTimeout(ctx, q.t.DeliveryTimeout)
	defer cancel()
	err = q.driver.Call(ctx, func(p participants.Participant) error {
		found, err = p.Recover(ctx, q.t.View.ClusterID())
		return err
	})
	return found, err
}
