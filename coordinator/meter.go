package coordinator

import (
	"slices"
	"time"

	"github.com/decree-tx/decree/coordinator/internal/delivery"
	"github.com/decree-tx/decree/coordinator/internal/timeline"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
)

// Meter counts what a coordinator does while it leads. Decided, Delivered and Called are called
// for every transaction and with locks held: they must not block, and should not allocate.
type Meter interface {
	// Decided is told of each transaction whose decision is applied under this leader.
	Decided(Decided)
	// Delivered is told once every branch has acknowledged the decision, and how long
	// after it was applied, or after this leader took it over.
	Delivered(id txn.TxID, took time.Duration)
	// Refused is told of each new transaction that was not admitted.
	Refused(error)
	// Participant returns the meter of one participant. It is called once for each in a term,
	// and must return the same for the same name until that is Unregistered.
	Participant(name string) ParticipantMeter
	Unregistered(name string)
}

// ParticipantMeter counts the calls to one participant.
type ParticipantMeter interface {
	// Called is told of each call that has ended. The time of a prepare includes that of its
	// staging where it had to wait for it (rule R4).
	Called(kind txn.WorkKind, result CallResult, took time.Duration)
}

// Decided is one transaction at its commit point.
type Decided struct {
	TxID     txn.TxID
	Decision txn.Decision
	Reason   txn.ReasonCode // of an abort
	// Preparing is the time until the decision was proposed, and Deciding the time from there
	// until it was applied. Preparing begins when the transaction is admitted, sealed if it is
	// interactive, or taken over by this leader. It is zero where an interactive transaction is
	// aborted before it is sealed.
	Preparing, Deciding time.Duration
	// InOrder says that a prepare was held back until another branch had voted, LockWait that a
	// participant reported a prepare waiting for a lock, and Deadlock that it was aborted to end one.
	InOrder, LockWait, Deadlock bool
	// Tombstone is the abort of a txid that nobody had submitted (rule R6).
	Tombstone bool
}

// CallResult is how one call to a participant ended.
type CallResult uint8

// The results. The first three are votes.
const (
	CallYes       CallResult = iota
	CallReadOnly             // a vote, with nothing to do in phase two
	CallNo                   // a definite no
	CallDone                 // a delivery was acknowledged
	CallHeuristic            // the branch had ended against the decision
	CallFailed               // an error: a prepare's counts as a no, a delivery is repeated
	CallGivenUp              // a prepare whose answer no longer mattered
	CallResults              // how many there are
)

var callResultNames = [CallResults]string{"yes", "read-only", "no", "done", "heuristic", "failed", "given-up"}

func (r CallResult) String() string { return callResultNames[r] }

// Answers reports whether a call of a kind may end so.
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

// noteProposal notes when a drive's command left for the log. mu is held.
func (d *drive) noteProposal(c txn.Command) {
	switch c := c.(type) {
	case txn.Stage:
		d.recording.StagingProposed(d.t.clock.Now())
	case txn.Decide:
		d.recording.DecisionProposed(d.t.clock.Now())
		if c.Decision == txn.Commit {
			failpoint("after-votes")
		}
	case txn.Acknowledge:
		failpoint("before-receipts")
	}
}

// noteHeldBack notes the prepares that wait for their turn. mu is held.
func (d *drive) noteHeldBack() {
	for branch := 1; branch <= len(d.Branches()); branch++ {
		if d.HeldBack(branch) {
			d.recording.Branch(branch).HeldBack(d.t.clock.Now())
		}
	}
}

// noteDecision counts a decision once, unless an earlier leader made it. mu is held.
func (d *drive) noteDecision(tx *txn.Transaction) {
	if tx.Decided.Epoch != d.t.epoch || !d.recording.Decided(d.t.clock.Now()) {
		return
	}
	phases, prepares := d.recording.Phases(), d.recording.Prepares(make([]timeline.PrepareSummary, 0, 8))
	d.noteResults(tx, prepares)
	d.t.cfg.Meter.Decided(Decided{
		TxID: d.id, Decision: tx.Decision(), Reason: tx.Reason.Code, Preparing: phases.Preparing, Deciding: phases.Deciding,
		InOrder: d.PreparedSequentially(), Deadlock: tx.Reason.Deadlock(),
		LockWait: slices.ContainsFunc(prepares, func(p timeline.PrepareSummary) bool { return p.WaitedForLock }),
	})
}

// noteDelivery counts the end of a transaction once, and logs the transaction if it was slow. mu is held.
func (d *drive) noteDelivery() {
	if !d.recording.Delivered(d.t.clock.Now()) {
		return
	}
	p := d.recording.Phases()
	d.t.cfg.Meter.Delivered(d.id, p.Delivering)
	took := p.Preparing + p.Deciding + p.Delivering
	if d.t.cfg.SlowTransaction == 0 || took < d.t.cfg.SlowTransaction {
		return
	}
	if suppressed, ok := d.t.slowLog.allow(time.Now(), slowLogInterval); ok {
		d.t.logger.Warn("slow transaction", "txid", d.id, "decision", d.Transaction().Decision(), "took", took,
			"preparing", p.Preparing, "deciding", p.Deciding, "delivering", p.Delivering, "taken-over", p.TakenOver,
			"branches", d.recording.Describe(d.Branches()), "suppressed", suppressed)
	}
}

// noteTombstone counts the abort of a transaction that nobody drives. mu is held.
func (t *term) noteTombstone(c txn.Command, tx *txn.Transaction, err error) {
	switch c.(type) {
	case txn.Presume, txn.Decide:
		if err == nil && tx.Tombstone() && t.live[tx.ID] == nil {
			t.cfg.Meter.Decided(Decided{TxID: tx.ID, Decision: txn.Abort, Reason: tx.Reason.Code, Tombstone: true})
		}
	}
}

// Load is what waits for one participant and is under way there, as this leader sees it.
type Load struct {
	Participant       string
	Unfinished        int           // transactions with a branch that is not ended there
	Preparing         int           // prepares under way
	PreparesWaiting   int           // prepares that wait for one of those to end
	Delivering        int           // deliveries under way
	DeliveriesWaiting int           // deliveries that wait for one of those to end, or for their next attempt
	Failures          int           // deliveries that have failed in a row
	LastError         string        // of the last of them; empty where there is none
	FailingSince      txn.Time      // when the first of them failed, by cluster time
	SetAside          int           // of the deliveries, those that keep failing although the participant is up
	SetAsideError     string        // of the last of those that failed
	Pace              time.Duration // how long a prepare takes, lately
	// Orphans is how many branches the last scan found prepared there that no transaction
	// drives, and Scanned when it was, by cluster time; zero where there was none.
	Orphans int
	Scanned txn.Time
	// RecentFailures of the last RecentTransactions failed there, the latest with RecentError.
	// They are set only while nearly all fail.
	RecentFailures, RecentTransactions int
	RecentError                        string
}

// Down reports whether the participant counts as down: one delivery at a time is tried there.
func (l Load) Down() bool { return l.Failures >= delivery.DownAfter }

// Loads returns the load of each participant, in no order; nil where this node does not lead.
func (c *Coordinator) Loads() []Load {
	t := c.current()
	if t == nil {
		return nil
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	loads := make([]Load, 0, len(t.queues))
	for _, q := range t.queues {
		scan, s := t.orphans.found[q.name], q.deliveries.Stats()
		l := Load{
			Participant: q.name, Unfinished: q.unfinished.Len(),
			Preparing: q.preparing, PreparesWaiting: q.prepares.len(), Pace: time.Duration(q.prepareTime),
			Delivering: s.Calls, DeliveriesWaiting: s.Waiting, SetAside: s.SetAside, SetAsideError: s.SetAsideError,
			Failures: s.Failures, LastError: s.LastError, FailingSince: t.clock.ClusterTime(s.FailingSince),
			Orphans: scan.orphans, Scanned: t.clock.ClusterTime(scan.at),
		}
		if l.RecentFailures, l.RecentTransactions = q.recent.failing(time.Now()); l.RecentFailures > 0 {
			l.RecentError = q.recent.lastError
		}
		loads = append(loads, l)
	}
	return loads
}

// How often lines may be logged that could otherwise come with every transaction.
const (
	slowLogInterval    = 100 * time.Millisecond
	failureLogInterval = time.Second // for each participant
)

// logLimiter lets one line into the node's log in an interval, and counts those that it
// suppresses. Guarded by term.mu.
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

// logPrepareFailed logs an ambiguous answer to a prepare. mu is held.
func (d *drive) logPrepareFailed(branch int, err error) {
	participant := d.Branches()[branch-1].Participant
	if suppressed, ok := d.t.queue(participant).failureLog.allow(time.Now(), failureLogInterval); ok {
		d.t.logger.Warn("prepare failed", "txid", d.id, "participant", participant, "branch", branch, "error", err, "suppressed", suppressed)
	}
}
