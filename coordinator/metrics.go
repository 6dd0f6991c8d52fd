package coordinator

import (
	"slices"
	"time"

	"github.com/decree-tx/decree/coordinator/internal/delivery"
	"github.com/decree-tx/decree/coordinator/internal/timeline"
	"github.com/decree-tx/decree/coordinator/meter"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
)

// noteProposal records when a drive's command was proposed. mu is held.
func (d *txDrive) noteProposal(c txn.Command) {
	switch c := c.(type) {
	case txn.Stage:
		d.recording.StagingProposed(d.t.clock.Now())
	case txn.Decide:
		d.recording.DecisionProposed(d.t.clock.Now())
		if c.Decision == txn.Commit {
			failpoint("after-votes")
		}
	case txn.CommitBatch:
		d.recording.DecisionProposed(d.t.clock.Now())
		failpoint("after-votes")
		failpoint("before-batch-commit")
	case txn.Acknowledge:
		failpoint("before-receipts")
	}
}

// noteHeldBack records which sequential prepares are waiting for an earlier branch. mu is held.
func (d *txDrive) noteHeldBack() {
	for branch := 1; branch <= len(d.Branches()); branch++ {
		if d.HeldBack(branch) {
			d.recording.Branch(branch).HeldBack(d.t.clock.Now())
		}
	}
}

// noteDecision counts a decision once, unless an earlier leader or drive has done so. mu is held.
func (d *txDrive) noteDecision(tx *txn.Transaction) {
	if tx.Decided.Epoch != d.t.Epoch || tx.Resends() > 0 || !d.recording.Decided(d.t.clock.Now()) || d.id.IsBatch() {
		return
	}
	phases, prepares := d.recording.Phases(), d.recording.Prepares(make([]timeline.PrepareSummary, 0, 8))
	d.noteResults(tx, prepares)
	_, batched := tx.Batch()
	d.t.Meter.Decided(meter.Decided{
		TxID: d.id, Decision: tx.Decision(), Reason: tx.Reason.Code, Preparing: phases.Preparing, Deciding: phases.Deciding,
		InOrder: d.PreparedSequentially(), Deadlock: tx.Reason.Deadlock(), Batched: batched,
		LockWait: slices.ContainsFunc(prepares, func(p timeline.PrepareSummary) bool { return p.WaitedForLock }),
	})
}

// noteDelivery counts the end of a transaction once, and logs the transaction if it was slow. mu is held.
func (d *txDrive) noteDelivery() {
	if !d.recording.Delivered(d.t.clock.Now()) || d.id.IsBatch() {
		return
	}
	p := d.recording.Phases()
	d.t.Meter.Delivered(d.id, p.Delivering)
	took := p.Preparing + p.Deciding + p.Delivering
	if d.t.cfg.SlowTransaction == 0 || took < d.t.cfg.SlowTransaction {
		return
	}
	if suppressed, ok := d.t.slowLog.allow(time.Now(), slowLogInterval); ok {
		branches := d.recording.Describe(d.Branches())
		for i, line := range branches {
			branches[i] = participants.Redact(line)
		}
		d.t.Logger.Warn("slow transaction", "txid", d.id, "decision", d.Transaction().Decision(), "took", took,
			"preparing", p.Preparing, "deciding", p.Deciding, "delivering", p.Delivering, "taken-over", p.TakenOver,
			"branches", branches, "suppressed", suppressed)
	}
}

// noteTombstone counts the abort of a transaction that has no drive. mu is held.
func (t *term) noteTombstone(c txn.Command, tx *txn.Transaction, err error) {
	switch c.(type) {
	case txn.Presume, txn.Decide:
		if err == nil && tx.Tombstone() && t.live[tx.ID] == nil && !tx.ID.IsBatch() {
			t.Meter.Decided(meter.Decided{TxID: tx.ID, Decision: txn.Abort, Reason: tx.Reason.Code, Tombstone: true})
		}
	}
}

// Load describes the leader's queued and in-flight work for one participant.
type Load struct {
	Participant       string
	Unfinished        int           // transactions whose branch there has not ended
	Preparing         int           // prepares in flight
	PreparesWaiting   int           // prepares that are waiting for a slot
	Delivering        int           // deliveries in flight
	DeliveriesWaiting int           // deliveries that are waiting to be sent or retried
	Failures          int           // deliveries that have failed in a row
	LastError         string        // the latest of those failures, if any
	FailingSince      txn.Time      // the cluster time of the first of those failures
	Stalled           int           // deliveries that StuckDeliveries lists
	SetAside          int           // deliveries that keep failing although the participant is up
	SetAsideError     string        // the latest failure of a set-aside delivery
	Pace              time.Duration // the moving average of the time that a prepare takes
	// Orphans is the number of orphaned branches that the last scan found, and Scanned is the cluster time of
	// that scan, or zero before the first.
	Orphans int
	Scanned txn.Time
	// LeftPrepared of them need an operator. LeftExample names one, and says why.
	LeftPrepared int
	LeftExample  string
	// RecentFailures of the last RecentTransactions failed there, the latest with RecentError.
	// They are set only while nearly all fail.
	RecentFailures, RecentTransactions int
	RecentError                        string
	// RecentRefused means that those failures are mostly final no votes.
	RecentRefused bool
	// Findings are the results of the last fitness check.
	Findings []Finding
}

// Down reports whether the participant counts as down, in which case it gets one delivery at a time.
func (l Load) Down() bool { return l.Failures >= delivery.DownAfter }

// Loads returns the load of each participant. It returns nil unless this node is the leader.
func (c *Coordinator) Loads() []Load {
	t := c.current()
	if t == nil {
		return nil
	}
	loads := []Load{}
	for _, name := range t.pool.Names() {
		if name == "" { // See txn.Branch.Missing.
			continue
		}
		l, orphans := at(port{t}, name, (*participantQueue).describeLoad), t.reconcile.OrphansAt(name)
		l.Orphans, l.Scanned, l.LeftPrepared, l.LeftExample = orphans.Count, t.clock.ClusterTime(orphans.At), orphans.Left, orphans.Example
		r, _ := t.View.Participant(name)
		l.Findings = t.fitness.Findings(r)
		if since, err := t.xa.Unattended(name); err != nil { // No delivery can succeed, so it counts as down.
			l.Failures, l.LastError, l.FailingSince = delivery.DownAfter, err.Error(), t.clock.ClusterTime(since)
		}
		loads = append(loads, l)
	}
	return loads
}

// describeLoad returns the queue's part of a Load. mu is held.
func (q *participantQueue) describeLoad() Load {
	t, s, now := q.t, q.deliveries.Stats(), time.Now()
	l := Load{
		Participant: q.name, Unfinished: q.unfinished.Len(),
		Preparing: q.preparing(), PreparesWaiting: len(q.load.Ready()) + t.prepares.Stats(q.load, now).Waiting, Pace: time.Duration(q.prepareTime),
		Delivering: s.Calls, DeliveriesWaiting: s.Waiting, SetAside: s.SetAside, SetAsideError: s.SetAsideError,
		Stalled:  q.deliveries.CountStalled(now),
		Failures: s.Failures, LastError: s.LastError, FailingSince: t.clock.ClusterTime(s.FailingSince),
	}
	if l.RecentFailures, l.RecentTransactions = q.recent.Failing(now); l.RecentFailures > 0 {
		l.RecentError, l.RecentRefused = q.recent.LastError, q.recent.MostlyRefused(l.RecentTransactions)
	}
	return l
}

// These intervals limit log lines that could otherwise be written for every transaction.
const (
	slowLogInterval    = 100 * time.Millisecond
	failureLogInterval = time.Second // for each participant
)

// logLimiter allows one log line in each interval, and counts those that it suppresses. Guarded by term.mu.
type logLimiter struct {
	next       time.Time
	suppressed int
}

// allow reports whether a line may be written, and how many were suppressed since the last.
func (l *logLimiter) allow(now time.Time, interval time.Duration) (suppressed int, ok bool) {
	if now.Before(l.next) {
		l.suppressed++
		return 0, false
	}
	suppressed, l.suppressed, l.next = l.suppressed, 0, now.Add(interval)
	return suppressed, true
}

// logPrepareFailed logs a prepare that returned an error. mu is held.
func (d *txDrive) logPrepareFailed(branch int, err error) {
	participant := d.Branches()[branch-1].Participant
	if suppressed, ok := d.t.queue(participant).failureLog.allow(time.Now(), failureLogInterval); ok {
		d.t.Logger.Warn("prepare failed", "txid", d.id, "participant", participant, "branch", branch,
			"error", participants.Redact(err.Error()), "suppressed", suppressed)
	}
}

// noteResults records a decided transaction's result at each participant. It records nothing for a
// participant whose prepare was not sent, or was canceled because another one failed. mu is held.
func (d *txDrive) noteResults(tx *txn.Transaction, branches []timeline.PrepareSummary) {
	why := tx.Reason
	silent := func(b timeline.PrepareSummary) bool {
		return b.Sent && b.Vote != txn.VoteCommit && b.Vote != txn.VoteReadOnly
	}
	// Transactions that hang at one participant keep their locks at the others.
	hangs := func(b timeline.PrepareSummary) bool { return silent(b) && !b.WaitedForLock }
	for i, b := range branches[:min(len(branches), len(tx.Branches))] {
		q := d.t.queues[tx.Branches[i].Participant]
		switch {
		case q == nil, why.Deadlock():
		case why.Branch == i+1 && why.Code == txn.ReasonVote && why.Retry:
			q.recent.AddFailure(meter.Conflict, why.Detail, time.Now())
		case why.Branch == i+1 && why.Code == txn.ReasonVote:
			q.recent.AddFailure(meter.Refusal, why.Detail, time.Now())
		case why.Branch == i+1 && why.Code == txn.ReasonUnavailable,
			why.Code == txn.ReasonTimeout && (hangs(b) || silent(b) && !slices.ContainsFunc(branches, hangs)):
			q.recent.AddFailure(meter.Unanswered, why.Detail, time.Now())
		case tx.Decision() == txn.Commit, b.Vote == txn.VoteCommit, b.Vote == txn.VoteReadOnly:
			q.recent.Add(meter.Success)
		}
	}
}
