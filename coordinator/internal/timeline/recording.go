package timeline

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/decree-tx/decree/fsm/txn"
)

// Recording collects the events of one transaction. Every transaction has one, so it costs a single
// allocation unless something fails. It is not safe for concurrent use.
type Recording struct {
	takenOver bool
	closed    bool // later events are discarded, because an Archive or another Recording shares the branches

	begun, staging, staged, sealed, deciding, decided, delivered Time
	branches                                                     []Branch
}

// Branch collects the events of one branch.
type Branch struct {
	heldBack, lockWait, prepared, voted, firstSent, lastSent, answered Time

	attempts uint32
	prepares uint16
	vote     txn.Vote
	receipt  txn.Receipt
	trouble  *trouble // nil unless something has failed
}

type trouble struct {
	voteDetail, lastError, evidence string
	tries                           []failedTry
}

type failedTry struct{ sent, failed Time }

// Begin records that the transaction was admitted, or taken over from an earlier leader.
func (r *Recording) Begin(now Time, takenOver bool) { r.begun, r.takenOver = now, takenOver }

// ContinueFrom takes over the events of a drive that is being replaced. The votes of an undecided
// transaction are dropped, because its branches are prepared again.
func (r *Recording) ContinueFrom(old *Recording, decided bool) {
	*r = *old
	old.closed = true
	for i := range r.branches {
		if b := &r.branches[i]; !decided {
			b.voted, b.vote = 0, txn.VoteNone
		}
	}
}

// Resize sets the number of branches, which grows while a transaction is active.
func (r *Recording) Resize(branches int) {
	r.branches = r.branches[:min(len(r.branches), branches)]
	r.branches = append(r.branches, make([]Branch, branches-len(r.branches))...)
}

// StagingProposed records that the staging entry was proposed.
func (r *Recording) StagingProposed(now Time) { r.staging = now }

// Staged records that the staging entry was applied.
func (r *Recording) Staged(now Time) { r.staged.setOnce(now) }

// Sealed records that an interactive transaction stopped accepting branches.
func (r *Recording) Sealed(now Time) { r.sealed = cmp.Or(r.deciding, now) }

// DecisionProposed records that a decision was proposed.
func (r *Recording) DecisionProposed(now Time) { r.deciding = now }

// Decided records that the decision was applied. It returns false if that was recorded before.
func (r *Recording) Decided(now Time) bool { return r.decided.setOnce(now) }

// Delivered records that all branches have acknowledged. It returns false if that was recorded before.
func (r *Recording) Delivered(now Time) bool { return r.delivered.setOnce(now) }

// Branch returns the recording of a branch, numbered from 1.
func (r *Recording) Branch(number int) *Branch {
	if r.closed {
		return new(Branch)
	}
	return &r.branches[number-1]
}

// HeldBack records that the prepare waits for another branch's vote.
func (b *Branch) HeldBack(now Time) { b.heldBack.setOnce(now) }

// PrepareSent records that a prepare was sent.
func (b *Branch) PrepareSent(now Time) {
	b.prepares++
	b.prepared.setOnce(now)
}

// WaitsForLock records a report that the prepare waits for a lock, unless the vote came first.
func (b *Branch) WaitsForLock(now Time) {
	if b.voted == 0 {
		b.lockWait.setOnce(now)
	}
}

// Voted records the result of a prepare. The detail is kept only for a no vote.
func (b *Branch) Voted(v txn.Vote, detail string, now Time) {
	b.vote, b.voted = v, now
	if v == txn.VoteAbort {
		b.troubled().voteDetail = detail
	}
}

// DeliverySent records an attempt to deliver the decision.
func (b *Branch) DeliverySent(now Time) {
	b.attempts++
	b.firstSent.setOnce(now)
	b.lastSent = now
}

// Attempts returns how often this leader has sent the decision to the branch.
func (b *Branch) Attempts() int { return int(b.attempts) }

// DeliveryFailed records that the latest attempt has failed.
func (b *Branch) DeliveryFailed(why string, now Time) {
	t := b.troubled()
	if len(t.tries) == MaxTries {
		t.tries = slices.Delete(t.tries, 0, 1)
	}
	t.lastError, t.tries = why, append(t.tries, failedTry{b.lastSent, now})
}

// Damaged records the evidence that the branch ended against the decision.
func (b *Branch) Damaged(evidence string) { b.troubled().evidence = evidence }

// Acknowledged records the branch's receipt.
func (b *Branch) Acknowledged(r txn.Receipt, now Time) { b.receipt, b.answered = r, now }

// Resent forgets the receipt of a damaged branch that is owed the decision again.
func (b *Branch) Resent() { b.receipt, b.answered = txn.ReceiptNone, 0 }

func (b *Branch) troubled() *trouble {
	if b.trouble == nil {
		b.trouble = new(trouble)
	}
	return b.trouble
}

// Timeline returns the events in cluster time. It leaves AsOf and each branch's Next to the caller.
func (r *Recording) Timeline(c *Clock) Timeline {
	at := c.clusterTime
	tl := Timeline{
		Epoch: c.Epoch, Since: c.Since, TakenOver: r.takenOver, Begun: at(r.begun), Staging: at(r.staging), Staged: at(r.staged),
		Deciding: at(r.deciding), Decided: at(r.decided), Delivered: at(r.delivered),
	}
	for i, b := range r.branches {
		branch := BranchTimeline{
			Branch: i + 1, HeldBack: at(b.heldBack), LockWait: at(b.lockWait), Prepared: at(b.prepared), Prepares: int(b.prepares),
			Voted: at(b.voted), Vote: b.vote, FirstSent: at(b.firstSent), LastSent: at(b.lastSent), Attempts: int(b.attempts),
			Answered: at(b.answered), Receipt: b.receipt,
		}
		if t := b.trouble; t != nil {
			branch.VoteDetail, branch.LastError, branch.Evidence = t.voteDetail, t.lastError, t.evidence
			for _, try := range t.tries {
				branch.Failed = append(branch.Failed, Try{at(try.sent), at(try.failed)})
			}
		}
		tl.Branches = append(tl.Branches, branch)
	}
	return tl
}

// Phases is how long each phase of a transaction took. A phase that an earlier leader completed, or
// that has not ended, is zero. The time before an interactive transaction is sealed does not count.
type Phases struct {
	Preparing, Deciding, Delivering time.Duration
	TakenOver                       bool
}

// Phases returns the durations so far, for metrics and logs.
func (r *Recording) Phases() Phases {
	begun := cmp.Or(r.sealed, r.begun)
	decided := cmp.Or(r.decided, begun)
	proposed := cmp.Or(r.deciding, decided) // A client's command can decide without a proposal by the drive.
	return Phases{time.Duration(proposed - begun), time.Duration(decided - proposed), time.Duration(cmp.Or(r.delivered, decided) - decided), r.takenOver}
}

// PrepareSummary says how a branch's prepare went, for metrics and the participant's status.
type PrepareSummary struct {
	Sent, WaitedForLock bool
	Vote                txn.Vote
}

// Prepares appends a summary of each branch to a slice.
func (r *Recording) Prepares(all []PrepareSummary) []PrepareSummary {
	for i := range r.branches {
		b := &r.branches[i]
		all = append(all, PrepareSummary{b.prepared != 0, b.lockWait != 0, b.vote})
	}
	return all
}

// Describe returns a line for each branch that says how long it took to vote and to acknowledge.
func (r *Recording) Describe(branches []txn.Branch) (lines []string) {
	for i, b := range r.branches {
		line := branches[i].Participant + ":"
		if b.voted > 0 && b.prepared > 0 {
			line += fmt.Sprintf(" voted %s in %s", b.vote, time.Duration(b.voted-b.prepared))
		}
		if b.answered > 0 && b.firstSent > 0 {
			line += fmt.Sprintf(" acknowledged in %s, deliveries: %d", time.Duration(b.answered-b.firstSent), b.attempts)
		}
		if b.trouble != nil && b.trouble.lastError != "" {
			line += fmt.Sprintf(", last error: %q", b.trouble.lastError)
		}
		lines = append(lines, line)
	}
	return lines
}
