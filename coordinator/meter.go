package coordinator

import (
	"slices"
	"time"

	"github.com/decree-tx/decree/coordinator/internal/delivery"
	"github.com/decree-tx/decree/coordinator/internal/timeline"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
)

// Meter receives a leader's metrics. Decided, Delivered and Called are called for every transaction and with
// locks held, so they must not block and should not allocate.
type Meter interface {
	// Decided is called for each transaction whose decision is applied under this leader.
	Decided(Decided)
	// Delivered is called once every branch has acknowledged the decision. took is the time since the
	// decision was applied, or since this leader took the transaction over.
	Delivered(id txn.TxID, took time.Duration)
	// Refused is called for each new transaction that was not admitted.
	Refused(error)
	// Participant returns the meter of one participant, and is called once for each participant in a term. It
	// must return the same meter for the same name until Unregistered is called with that name.
	Participant(name string) ParticipantMeter
	Unregistered(name string)
}

// ParticipantMeter counts the calls to one participant.
type ParticipantMeter interface {
	// Called is called after each call to the participant. The duration of a prepare includes any time that
	// it had to wait for its staging.
	Called(kind txn.WorkKind, result CallResult, took time.Duration)
}

// Decided describes a transaction whose decision was just applied.
type Decided struct {
	TxID     txn.TxID
	Decision txn.Decision
	Reason   txn.ReasonCode // of an abort
	// Preparing is the time until the decision was proposed, and Deciding the time from then until it was
	// applied. Preparing starts when the transaction is admitted, sealed if it is interactive, or taken over
	// by this leader. It is zero if an interactive transaction is aborted before it is sealed.
	Preparing, Deciding time.Duration
	// InOrder means that the prepares were sequential: one waited until another branch had voted. LockWait
	// means that a participant reported a prepare waiting for a lock, and Deadlock that the transaction was
	// aborted as a deadlock victim.
	InOrder, LockWait, Deadlock bool
	// Tombstone marks the abort of a txid that was never staged (R6).
	Tombstone bool
	// Batched means that the transaction committed in a batch. The batch itself is not reported.
	Batched bool
}

// CallResult is how one call to a participant ended.
type CallResult uint8

// The results. The first three are votes.
const (
	CallYes       CallResult = iota
	CallReadOnly             // a vote, with nothing to do in phase two
	CallNo                   // a no vote
	CallDone                 // a delivery was acknowledged
	CallHeuristic            // the branch had ended against the decision
	CallFailed               // an error; a failed prepare counts as a no vote, and a failed delivery is retried
	CallGivenUp              // a prepare that was canceled because its vote no longer mattered
	CallResults              // the number of results
)

var callResultNames = [CallResults]string{"yes", "read-only", "no", "done", "heuristic", "failed", "given-up"}

func (r CallResult) String() string { return callResultNames[r] }

// Answers reports whether r is a possible result for a kind of call.
func (r CallResult) Answers(kind txn.WorkKind) bool {
	switch r {
	case CallYes, CallReadOnly, CallNo, CallGivenUp:
		return kind == txn.PrepareBranch
	case CallDone, CallHeuristic:
		return kind != txn.PrepareBranch
	default:
		return true
	}
}

func prepareResult(v participants.Vote, err error) CallResult {
	switch {
	case err != nil:
		return CallFailed
	case v.Kind == txn.VoteCommit:
		return CallYes
	case v.Kind == txn.VoteReadOnly:
		return CallReadOnly
	default:
		return CallNo
	}
}

// nopMeter is the default Meter, which counts nothing.
type nopMeter struct{}

func (nopMeter) Decided(Decided)                                {}
func (nopMeter) Delivered(txn.TxID, time.Duration)              {}
func (nopMeter) Refused(error)                                  {}
func (nopMeter) Unregistered(string)                            {}
func (nopMeter) Participant(string) ParticipantMeter            { return nopMeter{} }
func (nopMeter) Called(txn.WorkKind, CallResult, time.Duration) {}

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
	if tx.Decided.Epoch != d.t.epoch || tx.Resends() > 0 || !d.recording.Decided(d.t.clock.Now()) || d.id.IsBatch() {
		return
	}
	phases, prepares := d.recording.Phases(), d.recording.Prepares(make([]timeline.PrepareSummary, 0, 8))
	d.noteResults(tx, prepares)
	_, batched := tx.Batch()
	d.t.cfg.Meter.Decided(Decided{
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
	d.t.cfg.Meter.Delivered(d.id, p.Delivering)
	took := p.Preparing + p.Deciding + p.Delivering
	if d.t.cfg.SlowTransaction == 0 || took < d.t.cfg.SlowTransaction {
		return
	}
	if suppressed, ok := d.t.slowLog.allow(time.Now(), slowLogInterval); ok {
		branches := d.recording.Describe(d.Branches())
		for i, line := range branches {
			branches[i] = participants.Redact(line)
		}
		d.t.logger.Warn("slow transaction", "txid", d.id, "decision", d.Transaction().Decision(), "took", took,
			"preparing", p.Preparing, "deciding", p.Deciding, "delivering", p.Delivering, "taken-over", p.TakenOver,
			"branches", branches, "suppressed", suppressed)
	}
}

// noteTombstone counts the abort of a transaction that has no drive. mu is held.
func (t *term) noteTombstone(c txn.Command, tx *txn.Transaction, err error) {
	switch c.(type) {
	case txn.Presume, txn.Decide:
		if err == nil && tx.Tombstone() && t.live[tx.ID] == nil && !tx.ID.IsBatch() {
			t.cfg.Meter.Decided(Decided{TxID: tx.ID, Decision: txn.Abort, Reason: tx.Reason.Code, Tombstone: true})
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

// Loads returns the load of each participant, unsorted. It returns nil unless this node is the leader.
func (c *Coordinator) Loads() []Load {
	t := c.current()
	if t == nil {
		return nil
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	loads := make([]Load, 0, len(t.queues))
	for _, q := range t.queues {
		if q.name == "" { // See txn.Branch.Missing.
			continue
		}
		scan, s := t.orphans.found[q.name], q.deliveries.Stats()
		left := t.markers.leftAt(q)
		l := Load{
			Participant: q.name, Unfinished: q.unfinished.Len(),
			Preparing: q.preparing(), PreparesWaiting: len(q.load.Ready()) + t.prepares.Stats(q.load, time.Now()).Waiting, Pace: time.Duration(q.prepareTime),
			Delivering: s.Calls, DeliveriesWaiting: s.Waiting, SetAside: s.SetAside, SetAsideError: s.SetAsideError,
			Stalled:  q.deliveries.CountStalled(time.Now()),
			Failures: s.Failures, LastError: s.LastError, FailingSince: t.clock.ClusterTime(s.FailingSince),
			Orphans: scan.orphans, Scanned: t.clock.ClusterTime(scan.at), LeftPrepared: len(left), LeftExample: left.example(),
		}
		r, _ := t.view.Participant(q.name)
		l.Findings = q.fitness.result(r).findings
		if l.RecentFailures, l.RecentTransactions = q.recent.failing(time.Now()); l.RecentFailures > 0 {
			l.RecentError, l.RecentRefused = q.recent.lastError, q.recent.mostlyRefused(l.RecentTransactions)
		}
		if t.isXA(q.name) && time.Since(t.orphans.began) >= q.recovery.Grace {
			if err := q.recovery.Check(time.Now()); err != nil { // No delivery can succeed, so it counts as down.
				l.Failures, l.LastError, l.FailingSince = delivery.DownAfter, err.Error(), t.clock.ClusterTime(q.recovery.Scanned)
			}
		}
		loads = append(loads, l)
	}
	return loads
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
		d.t.logger.Warn("prepare failed", "txid", d.id, "participant", participant, "branch", branch,
			"error", participants.Redact(err.Error()), "suppressed", suppressed)
	}
}
