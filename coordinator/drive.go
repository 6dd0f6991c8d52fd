package coordinator

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/decree-tx/decree/coordinator/internal/timeline"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
)

// drive is one transaction on its way through a term. The txn.Drive decides what is to be
// done; this adds what that takes: timers, calls, and the clients who wait. All fields are
// guarded by term.mu.
type drive struct {
	*txn.Drive
	id txn.TxID // these are set once by newDrive
	t  *term

	// What the term has taken into account, which catchUp brings up to date.
	accounted *txn.Transaction // the last applied state
	counted   []txn.Branch     // the branches that count at their participants
	owed      []txn.Branch     // the branches whose payloads count in owedBytes; nil where none do
	bytes     int              // payload bytes of these, until the decision

	// Until the decision.
	deadline        time.Time
	deadlineTimer   *time.Timer
	heldStaging     txn.Command          // see holdStaging; nil where none is held
	holdTimer       *time.Timer          // writes it
	prepareCtx      context.Context      // of the prepares that have a goroutine; nil before the first
	cancelPrepares  []context.CancelFunc // end prepareCtx and the contexts of early prepares
	startedPrepares []*call              // the prepares without a goroutine, the ended ones too

	receiptsSince time.Time // when the first receipt that is not logged was heard

	// The clients who wait.
	waiters   waiterList
	staged    bool          // staging is applied
	changed   chan struct{} // closed at the next applied state or failure; nil while no goroutine waits for it
	decided   bool          // the decision is applied: a client may be told
	delivered bool          // every branch has acknowledged, and a client may be told
	failure   error         // why nothing more will be told; nil while all goes well

	// For reports. No decision depends on these.
	recording timeline.Recording
	trace     Trace // nil where there is none

	traceContext txn.TraceContext // the client's span, or the transaction's own if the tracer sampled it
}

func newDrive(t *term, id txn.TxID, core *txn.Drive) *drive { return &drive{Drive: core, id: id, t: t} }

// begin drives a new transaction. Its prepares leave at once if every participant can
// list what it holds prepared, and else once staging is applied (rule R4). mu is held.
func (t *term) begin(s txn.Stage, client txn.TraceContext) *drive {
	t.advanceContention()
	d := newDrive(t, s.ID, nil)
	d.beginTrace(client)
	s.Branches = d.withTrace(s.Branches)
	core, acts := t.contention.Open(s, t.allRecover(s.Branches))
	d.Drive = core
	d.recording.Begin(t.clock.Now(), false)
	d.register()
	d.setDeadline(s.Timeout)
	d.holdStaging(&acts)
	d.carryOut(acts, nil)
	return d
}

// allRecover reports whether the participants of all branches can list what they hold
// prepared.
func (t *term) allRecover(branches []txn.Branch) bool {
	for _, b := range branches {
		if b.Mode != txn.Deferred && (b.Journaled || !t.queue(b.Participant).driver.recovers()) {
			return false
		}
	}
	return true
}

// carryOut does what an event made due: it is the only place where a drive writes to the
// log or calls a participant. err is the error that came with the event. mu is held.
func (d *drive) carryOut(a txn.Acts, err error) {
	d.catchUp()
	if a.Refused {
		d.fail(err)
	}
	if a.Propose != nil {
		d.writeHeldStaging() // it comes first in the log
		d.write(a.Propose)
	}
	for _, w := range a.Calls {
		d.t.queue(d.Branches()[w.Branch-1].Participant).add(d, w)
	}
	if d.PreparedSequentially() {
		d.noteHeldBack()
	}
	switch a.End {
	case txn.AwaitBarrier:
		d.suspendUntilBarrier()
	case txn.Release:
		d.finish()
	}
}

// write proposes a command of a drive's to the log, and goes on from the log's answer. mu
// is held.
func (d *drive) write(c txn.Command) {
	d.noteProposal(c)
	d.t.log.Propose(d.t.epoch, c, func(tx *txn.Transaction, err error) {
		d.t.mu.Lock()
		defer d.t.mu.Unlock()
		if d.t.ended {
			return
		}
		acts := d.OnOwnProposal(c, fateOf(err), tx, err)
		if acts.End == txn.AwaitBarrier && fateOf(err) == txn.Refused {
			d.t.logger.Error("the state machine refused a command", "txid", d.id, "command", fmt.Sprintf("%T", c), "error", err)
		}
		d.carryOut(acts, err)
	})
	if decision, decides := c.(txn.Decide); decides {
		if decision.Decision == txn.Commit {
			d.expectCommit()
		}
		d.t.piggybackReceipts()
		d.t.writeSequentialStagings()
	}
}

// fateOf classifies the log's answer.
func fateOf(err error) txn.Fate {
	switch {
	case err == nil:
		return txn.Applied
	case errors.Is(err, ErrOutcomeUnknown):
		return txn.Unclear
	case errors.Is(err, ErrNotLeader):
		return txn.Unwritten
	default:
		return txn.Refused
	}
}

// voted takes a branch's answer to prepare. An error is ambiguous and counts as a no: the
// abort that follows keeps the branch from preparing later. mu is held.
func (d *drive) onVote(number int, v participants.Vote, err error) {
	if d.t.ended {
		return
	}
	if !d.Wants(txn.Work{Kind: txn.PrepareBranch, Branch: number}) {
		if err == nil { // too late for the decision, but people may ask for it
			d.recording.Branch(number).Voted(v.Kind, truncateDetail(v.Reason), d.t.clock.Now())
		}
		return
	}
	v = d.storableVote(number, v)
	why := txn.Reason{Code: txn.ReasonVote, Branch: number, Detail: truncateDetail(v.Reason), Retry: v.Retry}
	if err != nil {
		v = participants.Vote{Kind: txn.VoteAbort}
		why = prepareFailedReason(d.id, number, err)
		d.logPrepareFailed(number, err)
	}
	d.recording.Branch(number).Voted(v.Kind, why.Detail, d.t.clock.Now())
	var result []byte
	if v.Result != "" {
		result = []byte(v.Result)
	}
	acts := d.OnVote(number, v.Kind, result, why)
	if v.Kind == txn.VoteAbort {
		d.writeHeldStaging()
	}
	failpoint("after-prepare")
	d.carryOut(acts, nil)
}

// omittedResultLogInterval keeps a participant whose every result is omitted from flooding the log.
const omittedResultLogInterval = time.Minute

// storableVote removes from a vote what the log cannot store, as far as the participant's
// [participants.ResultPolicy] allows. mu is held.
func (d *drive) storableVote(number int, v participants.Vote) participants.Vote {
	upgraded := d.t.view.HoldsResults()
	v.Retry = v.Retry && upgraded
	if v.Result == "" {
		return v
	}
	problem := d.CheckResult(len(v.Result))
	if !upgraded {
		problem = errors.New("the participant returned a result, which decree cannot store until all nodes are upgraded")
	}
	if problem == nil {
		return v
	}
	q := d.t.queue(d.Branches()[number-1].Participant)
	r, _ := d.t.view.Participant(q.name)
	switch policy := d.t.drivers.ResultPolicy(r); {
	case policy == participants.ResultOptional, policy == participants.ResultOptionalUntilUpgraded && !upgraded:
		if suppressed, ok := q.omittedResultLog.allow(time.Now(), omittedResultLogInterval); ok {
			d.t.logger.Warn("omitted a participant's result; its vote still counts",
				"txid", d.id, "participant", q.name, "error", problem, "suppressed", suppressed)
		}
		v.Result = ""
		return v
	default:
		return participants.No("%v", problem)
	}
}

// prepareFailedReason is the reason of an abort for a prepare without an answer. The name of the
// branch, which drivers put before their errors, is left out: the reason has it.
func prepareFailedReason(id txn.TxID, branch int, err error) txn.Reason {
	prefix := "prepare " + participants.Branch{TxID: id, Number: branch}.Name() + ": "
	return txn.Reason{Code: txn.ReasonUnavailable, Branch: branch, Detail: truncateDetail(strings.Replace(err.Error(), prefix, "", 1))}
}

// catchUp takes a newly applied state into account: it tells those who wait for it, and drops
// what only undecided or owed branches need. mu is held.
func (d *drive) catchUp() {
	tx := d.Transaction()
	if tx == nil || tx == d.accounted {
		return
	}
	if d.accounted != nil && d.accounted.State == txn.Active && tx.State != txn.Active {
		d.recording.Sealed(d.t.clock.Now())
	}
	d.accounted = tx
	d.countBranches()
	d.signalChange()
	if !d.staged {
		failpoint("after-stage")
		d.staged = true
		if tx.Staged.Epoch == d.t.epoch {
			d.recording.Staged(d.t.clock.Now())
		}
	}
	if !tx.State.Decided() {
		return
	}
	d.countOwed(tx.Branches)
	for _, b := range tx.Branches {
		if !b.Owed() {
			q := d.t.queue(b.Participant)
			q.branchEnded(d.id)
			q.removeDelivery(d.id)
		}
	}
	if !d.decided {
		d.stopPreparing()
		d.uncountPayloads()
		failpoint("after-decision")
		d.decided = true
		d.noteDecision(tx)
	}
	d.notifyDelivered()
	if tx.State.Finished() {
		failpoint("after-receipts")
	}
}

// setDeadline aborts the transaction when its time is up, unless it is decided.
func (d *drive) setDeadline(left time.Duration) {
	d.deadline = time.Now().Add(left)
	d.deadlineTimer = time.AfterFunc(max(left, 0), func() {
		d.t.mu.Lock()
		defer d.t.mu.Unlock()
		if !d.t.ended {
			d.carryOut(d.Expire(), nil)
		}
	})
}

// prepareDeadline is when a prepare that leaves now is given up: after PrepareTimeout, or a
// second after the transaction's deadline. The deadline comes first, so that the abort
// names it as the reason.
func (d *drive) prepareDeadline(now time.Time) time.Time {
	by := now.Add(d.t.cfg.PrepareTimeout)
	if last := d.deadline.Add(time.Second); last.Before(by) {
		return last
	}
	return by
}

// prepareContext is the context of the drive's prepares that have a goroutine. They share
// one: the first that runs out of time aborts the transaction, and with it the others. An
// early prepare has its own, because the others may leave much later. mu is held.
func (d *drive) prepareContext() context.Context {
	if d.prepareCtx != nil {
		return d.prepareCtx
	}
	ctx, cancel := context.WithDeadlineCause(d.t.ctx, d.prepareDeadline(time.Now()), d.t.timeoutErrorFor(txn.PrepareBranch))
	d.cancelPrepares = append(d.cancelPrepares, cancel)
	if tx := d.Transaction(); tx == nil || tx.State != txn.Active {
		d.prepareCtx = ctx
	}
	return ctx
}

// stopPreparing ends the deadline and the prepares under way, at the decision.
func (d *drive) stopPreparing() {
	if d.deadlineTimer != nil {
		d.deadlineTimer.Stop()
	}
	for _, cancel := range d.cancelPrepares {
		cancel()
	}
	for _, c := range d.startedPrepares {
		if c.cancel() {
			c.queue.preparing--
			c.queue.meter.Called(c.work.Kind, CallGivenUp, time.Since(c.sentAt))
			c.queue.dispatch()
		}
	}
	d.startedPrepares = nil
}

// stagingHold is how long a staging waits for votes: as long as databases take to prepare
// on a busy disk. Whoever looks for the transaction finds it that much later.
const stagingHold = 20 * time.Millisecond

// holdStaging keeps a staging back if its prepares leave at once and their votes are
// expected soon. Staging and commit then share an entry: one replicated write instead of
// two, which costs every node more than the time that an earlier staging could save. A
// vote of no, or the end of the hold, writes the staging alone. If the leader fails
// meanwhile, the prepared branches are orphans, as they are while the staging is on its way
// (rule R4).
//
// A transaction that is prepared in order queues for a lock, so its staging goes with the next
// decision of any transaction. An entry of its own would delay the lock's holder. mu is held.
func (d *drive) holdStaging(a *txn.Acts) {
	if len(a.Calls) == 0 || !d.PreparedSequentially() && !d.t.expectFastVotes(d.Branches()) {
		return
	}
	if d.PreparedSequentially() {
		d.t.sequentialStagings = append(d.t.sequentialStagings, d)
	}
	d.heldStaging, a.Propose = a.Propose, nil
	d.holdTimer = time.AfterFunc(stagingHold, func() {
		d.t.mu.Lock()
		defer d.t.mu.Unlock()
		if !d.t.ended {
			d.writeHeldStaging()
			d.t.writeSequentialStagings()
		}
	})
}

// writeSequentialStagings writes the held stagings of transactions that are prepared in order. mu is held.
func (t *term) writeSequentialStagings() {
	for _, d := range t.sequentialStagings {
		d.writeHeldStaging()
	}
	t.sequentialStagings = nil
}

// expectFastVotes reports whether the participants of all branches have lately voted within
// stagingHold.
func (t *term) expectFastVotes(branches []txn.Branch) bool {
	for _, b := range branches {
		if b.Mode == txn.Deferred {
			continue
		}
		if took := time.Duration(t.queue(b.Participant).prepareTime); took == 0 || took >= stagingHold {
			return false
		}
	}
	return true
}

// writeHeldStaging writes a staging that holdStaging has kept back. mu is held.
func (d *drive) writeHeldStaging() {
	if c := d.heldStaging; c != nil {
		d.holdTimer.Stop()
		d.heldStaging, d.holdTimer = nil, nil
		d.write(c)
	}
}

// resume drives a transaction on from its applied state: at the beginning of a term, and
// where a command of a caller's has made the state. mu is held.
func (t *term) resume(tx *txn.Transaction) *drive {
	now := t.log.Now()
	core, acts := t.contention.Resume(tx, now)
	d := newDrive(t, tx.ID, core)
	if c := replicatedTrace(tx); c != "" {
		d.beginTrace(c)
	}
	d.recording.Begin(t.clock.Now(), tx.Staged.Epoch != t.epoch)
	d.addResumed(now, acts)
	return d
}

// addResumed adds a drive that begins from an applied state. mu is held.
func (d *drive) addResumed(now txn.Time, acts txn.Acts) {
	d.register()
	if tx := d.Transaction(); tx != nil && !tx.State.Decided() {
		d.setDeadline(tx.Deadline().Sub(now))
	}
	d.carryOut(acts, nil)
}
