package drive

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/decree-tx/decree/fsm/txn"
)

// Drive is the leader's state for one transaction during one epoch: the votes and receipts that have arrived,
// the calls that it has requested, and whether it has proposed a decision. It is not replicated. The next
// leader builds a new drive from the replicated state (R13).
//
// A drive performs no I/O. Each event returns [Acts] for the caller to perform, and the caller owns the timers,
// the queues and the waiting clients. This lets the server and the simulator share every decision. A Drive is
// not safe for concurrent use.
type Drive struct {
	id          txn.TxID
	fingerprint txn.Fingerprint // of the content; zero for a tombstone
	owner       txn.Owner
	timeout     time.Duration
	branches    []txn.Branch // as last applied, or as proposed; see Branches

	tx        *txn.Transaction // as last applied; nil until staged
	opening   *txn.Transaction // what the Stage entry of an interactive transaction is expected to create
	ballot    Ballot
	eager     bool // prepares may have been sent before the Stage entry was applied
	proposing bool // a decision has been proposed, possibly before the Stage entry was applied
	stopped   bool // a proposal failed or its outcome is unknown; all further events are ignored

	policy     Policy // has no Contention if the drive resumed a sealed transaction
	began      uint64 // Contention.clock when the drive was opened; 0 if it was resumed
	sequential bool   // a prepare was held back because of contention

	member bool   // it leaves its prepares to a batch
	first  string // see RunAlone

	unvalidated []int // the serializable branches, until all of them have passed validation
	validating  bool  // their validation has been requested

	voteDetails []txn.BranchVote // the application's rejection reasons, and the branches' results
	earlyVotes  []txn.RecordVote // votes that arrived while the transaction was Active
	requested   []txn.WorkKind   // by branch: the most recently requested call
	receipts    []txn.Receipt    // by branch; includes receipts that are not replicated yet
}

// Acts is what the caller must do after an event. The zero value means nothing.
type Acts struct {
	Propose txn.Command // the command to propose, or nil
	Calls   []txn.Work  // the calls to make to participants
	// Validate lists the branches whose reads must be validated. The result goes to [Drive.OnValidated].
	Validate []int
	// Refused means that the client must receive the proposal's error. The other fields still apply.
	Refused bool
	End     End
}

// End says whether the drive continues.
type End uint8

// After AwaitBarrier, the drive ignores all events. The caller must wait for a Raft barrier, read the applied
// state and call [Drive.AfterBarrier] (R5). After Release, no work remains and the caller discards the drive.
const (
	Continue End = iota
	AwaitBarrier
	Release
)

// Fate is the result of a proposal.
type Fate uint8

// Only Applied and Refused come from the state machine.
const (
	Applied   Fate = iota // the state machine accepted the command
	Refused               // the state machine rejected the command and changed nothing
	Unwritten             // the command is not in the log and never will be
	Unclear               // the command may be in the log, now or later (R5)
)

// Open starts a new transaction. If eager is set, the prepares are sent in parallel with the Stage entry. That
// is safe only if every participant can list its prepared branches, because the orphan scan must find them if
// the entry is lost (R4). For an interactive transaction, eager means that the application may already be
// preparing its external branches.
func (p Policy) Open(s txn.Stage, eager bool) (*Drive, Acts) {
	d := p.newDrive(s.ID, s.Branches, txn.ContentFingerprint(s.Interactive, s.Branches))
	d.owner, d.timeout = s.Owner, s.Timeout
	if p.Contention != nil {
		d.began = p.Contention.clock
	}
	a := Acts{Propose: s}
	d.eager = eager && len(s.Branches) > 0
	if s.Interactive {
		d.ballot = NewBallot(nil)
		d.opening = &txn.Transaction{ID: s.ID, State: txn.Active, Interactive: true, Branches: s.Branches}
	} else if d.eager {
		for i := range s.Branches {
			if s.Branches[i].Mode != txn.Deferred {
				a.Calls = d.request(a.Calls, txn.Work{Kind: txn.PrepareBranch, Branch: i + 1})
			}
		}
	}
	return d, a
}

// PrepareJournaled requests the prepares of a submission's journaled branches before its staging is proposed. That keeps
// R4, because their drivers send nothing until a record is applied, and the caller logs that behind the staging.
func (d *Drive) PrepareJournaled() (calls []txn.Work) {
	for i := range d.branches {
		if b := &d.branches[i]; b.Journaled && b.PreparedByLeader() && d.CollectingVotes() {
			calls = d.request(calls, txn.Work{Kind: txn.PrepareBranch, Branch: i + 1})
		}
	}
	return calls
}

// Expire requests an abort at the deadline. The reason names the timeout and the participants that have not
// voted. requestTimeout is 0, or the client's own timeout if earlier attempts have used a part of it.
func (d *Drive) Expire(requestTimeout time.Duration) Acts {
	return d.RequestAbort(d.timeoutReason(max(d.timeout, requestTimeout)))
}

func (d *Drive) timeoutReason(timeout time.Duration) txn.Reason {
	why := txn.TimeIsUp
	if d.Unsealed() != nil {
		why.Detail = fmt.Sprintf("it was not committed within its timeout of %s", timeout)
		return why
	}
	why.Detail = fmt.Sprintf("it was not decided within its timeout of %s", timeout)
	notAsked := func(branch int) bool { return d.branches[branch-1].Last && d.HeldBack(branch) }
	if missing := d.ballot.missingVoters(d.branches, notAsked); missing != "" {
		why.Detail += "; no vote came from " + missing
	}
	return why
}

// Resume builds a drive from a transaction's applied state. The leader calls it at the start of its epoch, and
// after a proposal with an unknown outcome. now is cluster time.
func (p Policy) Resume(tx *txn.Transaction, now txn.Time) (*Drive, Acts) {
	d := p.newDrive(tx.ID, tx.Branches, tx.Fingerprint)
	d.owner, d.timeout = tx.Owner, tx.Timeout
	if tx.State == txn.Active {
		d.ballot = NewBallot(nil) // Not even a deferred branch has a vote before the transaction is sealed.
	} else {
		// An earlier drive may have prepared any of the branches. Holding such a branch back would hide
		// its locks from the search for deadlocks.
		d.policy.Contention = nil
	}
	if !tx.State.Decided() && now >= tx.Deadline() {
		d.ballot.RequestAbort(d.timeoutReason(d.timeout))
	}
	if tx.LacksPayloads() {
		d.ballot.RequestAbort(txn.PayloadsNotLogged)
	}
	return d, d.advance(tx)
}

func (p Policy) newDrive(id txn.TxID, branches []txn.Branch, fingerprint txn.Fingerprint) *Drive {
	d := &Drive{id: id, fingerprint: fingerprint, policy: p, ballot: NewBallot(branches)}
	d.setBranches(branches)
	return d
}

// setBranches resizes the per-branch state. Branches are added while a transaction is Active, and a tombstone
// that was logged before the Stage entry has none.
func (d *Drive) setBranches(branches []txn.Branch) {
	d.branches = branches
	n := min(len(d.receipts), len(branches))
	d.requested, d.receipts = d.requested[:n], d.receipts[:n]
	for i := n; i < len(branches); i++ {
		if d.policy.validates(&branches[i]) {
			d.unvalidated = append(d.unvalidated, i+1)
		}
		d.requested = append(d.requested, 0)
		d.receipts = append(d.receipts, txn.ReceiptNone)
	}
}

// OnOwnProposal handles the result of a command that this drive proposed: a Stage, CommitBatch, RecordVote, Decide or
// Acknowledge. tx is the state after the command, and err is the reason if it was rejected.
func (d *Drive) OnOwnProposal(c txn.Command, f Fate, tx *txn.Transaction, err error) Acts {
	if d.stopped {
		return Acts{}
	}
	switch c.(type) {
	case txn.Stage, txn.CommitBatch:
		return d.onStageResult(f, tx, err)
	}
	return d.onCommandResult(c, f, tx, err)
}

// OnOtherCommand handles the result of a command about this transaction that the drive did not propose, such as
// an Enlist. It is ignored before staging, because the result of the Stage entry brings the current state.
func (d *Drive) OnOtherCommand(f Fate, tx *txn.Transaction) Acts {
	switch {
	case d.stopped || d.tx == nil:
		return Acts{}
	case f == Unclear:
		return d.stop()
	case f == Applied:
		return d.advance(tx)
	default:
		return Acts{}
	}
}

func (d *Drive) onStageResult(f Fate, tx *txn.Transaction, err error) Acts {
	switch {
	case f == Unclear:
		return d.stop()
	case f == Unwritten: // the orphan scan will find any branches that prepared
		d.stopped = true
		return Acts{Refused: true, End: Release}
	case f == Refused:
		a := d.abortUnstaged(err)
		a.Refused = true
		return a
	case tx.Tombstone() && tx.Decision() == txn.Abort && d.eager:
		return d.abortUnstaged(nil)
	default:
		return d.advance(tx)
	}
}

// abortUnstaged ends a transaction that could not be staged. If prepares may have been sent, it proposes an
// abort that lists the branches, so that they are rolled back (R4). If the txid belongs to other content, the
// abort is not this drive's to propose, and the orphan scan ends the branches. why is the rejection, if there
// was one.
func (d *Drive) abortUnstaged(why error) Acts {
	if !d.eager || errors.Is(why, txn.ErrContentMismatch) {
		d.stopped = true
		return Acts{End: Release}
	}
	return Acts{Propose: d.decide(txn.Decide{
		Decision: txn.Abort,
		Reason:   txn.Reason{Code: txn.ReasonRefused, Detail: "the transaction was rejected after its prepares were sent"},
		Branches: withoutPayloads(d.branches),
	})}
}

// withoutPayloads copies branches for an abort. The payloads may be why the Stage was rejected, and could get
// the abort rejected too.
func withoutPayloads(branches []txn.Branch) []txn.Branch {
	bare := append([]txn.Branch(nil), branches...)
	for i := range bare {
		bare[i].Payload, bare[i].Trace = nil, ""
	}
	return bare
}

// onCommandResult handles the result of a RecordVote, Decide or Acknowledge. The outcome is read from tx,
// because another decision may have reached the log first (R1). If the command failed, even definitely, the
// drive stops and does not propose it again.
func (d *Drive) onCommandResult(c txn.Command, f Fate, tx *txn.Transaction, err error) Acts {
	decision, decides := c.(txn.Decide)
	switch {
	case decision.Decision == txn.Commit && d.tx == nil && (f == Applied || f == Refused):
		// This commit was pipelined behind a Stage that was rejected or found a tombstone. It had no effect,
		// and the drive has already handled the Stage's result.
		return Acts{}
	case f == Applied:
		if decides {
			d.proposing = false
		}
		return d.advance(tx)
	case f == Refused && !decides && errors.Is(err, txn.ErrUnknown): // the transaction has finished and expired
		return Acts{End: Release}
	default:
		return d.stop()
	}
}

// stop abandons the drive because its view of the transaction may no longer match the log (R5).
func (d *Drive) stop() Acts {
	d.stopped = true
	return Acts{End: AwaitBarrier}
}

// AfterBarrier returns the replacement for a stopped drive, or nil if no work remains. tx is the applied state
// after the barrier, or nil if the log does not have the transaction. If staging turns out to have failed after
// prepares were sent, the new drive aborts those branches (R4).
func (d *Drive) AfterBarrier(tx *txn.Transaction, now txn.Time) (*Drive, Acts) {
	unstaged := tx == nil && d.tx == nil || tx != nil && tx.Tombstone() && tx.Decision() == txn.Abort && len(tx.Branches) == 0
	switch {
	case d.eager && unstaged:
		next := Policy{}.newDrive(d.id, d.branches, d.fingerprint)
		next.eager, next.owner, next.timeout = true, d.owner, d.timeout
		return next, next.abortUnstaged(nil)
	case tx != nil && !tx.State.Finished():
		return d.policy.Resume(tx, now)
	default:
		return nil, Acts{}
	}
}

// advance records a newly applied state and requests its pending work, except for calls that were already
// requested. Normal operation and recovery both go through it (R13).
func (d *Drive) advance(tx *txn.Transaction) Acts {
	if d.tx != nil && txn.Precedes(tx, d.tx) {
		return Acts{} // the drive has already seen a later state, after a barrier
	}
	d.setState(tx)
	a := Acts{Propose: d.consider(), Validate: d.nextValidations()}
	for _, w := range txn.Pending(tx) {
		a.Calls = d.request(a.Calls, w)
	}
	if tx.State.Finished() {
		a.End = Release
	}
	return a
}

// setState records a newly applied state, and opens the ballot if that state seals the transaction.
func (d *Drive) setState(tx *txn.Transaction) {
	sealed := d.tx != nil && d.tx.State == txn.Active && tx.State == txn.Preparing
	d.forgetReopenedReceipts(tx)
	if !d.hasOmittedPayloads(tx) {
		d.setBranches(tx.Branches)
	}
	d.tx = tx
	if sealed {
		d.ballot = NewBallot(tx.Branches)
		d.ballot.setRejectionReason(d.voteDetails)
		d.castEarlyVotes()
	}
	d.ballot.Stage()
	if !tx.State.Decided() {
		return
	}
	for i, b := range tx.Branches {
		if !b.Owed() && d.receipts[i] == txn.ReceiptNone {
			d.receipts[i] = max(b.Receipt, txn.Done)
		}
	}
}

// hasOmittedPayloads reports whether the drive has a payload that the log has omitted, and that a prepare may still need.
func (d *Drive) hasOmittedPayloads(tx *txn.Transaction) bool {
	if tx.State != txn.Preparing || tx.Interactive || tx.Fingerprint != d.fingerprint {
		return false
	}
	for i := range d.branches {
		if len(d.branches[i].Payload) > len(tx.Branches[i].Payload) {
			return true
		}
	}
	return false
}

// request appends w to calls unless it was already requested. It also skips a prepare if a decision has been
// proposed, or if the prepare must wait for another branch's vote.
func (d *Drive) request(calls []txn.Work, w txn.Work) []txn.Work {
	if w.Branch == 0 || d.requested[w.Branch-1] == w.Kind || w.Kind == txn.PrepareBranch && (d.proposing || d.member || d.mustWait(w.Branch)) {
		return calls
	}
	d.requested[w.Branch-1] = w.Kind
	return append(calls, w)
}

// consider returns the decision to propose. It returns nil if the ballot has no verdict yet, if a commit must
// wait for validation, or if a decision was already proposed or applied.
func (d *Drive) consider() txn.Command {
	if d.stopped || d.proposing || d.Decided() {
		return nil
	}
	verdict, ok := d.ballot.Verdict()
	if !ok || verdict.Decision == txn.Commit && len(d.unvalidated) > 0 {
		return nil
	}
	if verdict.Decision == txn.Commit {
		verdict.Results = d.leaderResults()
	}
	return d.decide(verdict)
}

func (d *Drive) decide(c txn.Decide) txn.Command {
	d.proposing = true
	c.ID = d.id
	return c
}

// SetRejectionReasons stores the application's reasons for its no votes, which the Prepare command does not
// replicate. Call it before proposing that command. It does nothing once the transaction is sealed, so a late
// retry cannot overwrite the results that branches have returned since.
func (d *Drive) SetRejectionReasons(votes []txn.BranchVote) {
	if d.Unsealed() != nil {
		d.voteDetails = slices.Clone(votes)
	}
}

// OnVote handles a branch's response to prepare. Branches are numbered from 1. result accompanies a yes vote,
// and why accompanies VoteAbort. The caller must pass an ambiguous response as VoteAbort.
func (d *Drive) OnVote(branch int, v txn.Vote, result []byte, why txn.Reason) Acts {
	if d.stopped || d.Decided() {
		return Acts{}
	}
	if d.active() {
		return d.onEarlyVote(branch, v, result, why)
	}
	if len(result) > 0 && !d.ballot.hasVoted(branch) {
		d.addResult(branch, result)
	}
	d.ballot.Cast(branch, v, why)
	return Acts{Propose: d.consider(), Calls: d.nextPrepares(), Validate: d.nextValidations()}
}

// addResult keeps a branch's result for the commit. A result that exceeds the size limits aborts the
// transaction.
func (d *Drive) addResult(branch int, result []byte) {
	if err := d.CheckResult(len(result)); err != nil {
		d.ballot.RequestAbort(txn.Reason{Code: txn.ReasonVote, Branch: branch, Detail: err.Error()})
		return
	}
	d.voteDetails = append(d.voteDetails, txn.BranchVote{Branch: branch, Result: result})
}

// CheckResult returns an error if the transaction has no space for another result of size bytes.
func (d *Drive) CheckResult(size int) error {
	total := size + txn.ResultsSize(d.leaderResults())
	for _, v := range d.unrecordedVotes() {
		total += len(v.Result)
	}
	if d.tx != nil {
		total += txn.ResultsSize(d.tx.Results())
	}
	switch {
	case size > txn.MaxResult:
		return fmt.Errorf("a result of %d bytes exceeds the limit of %d", size, txn.MaxResult)
	case total > txn.MaxResults:
		return fmt.Errorf("the results total %d bytes, which exceeds the limit of %d", total, txn.MaxResults)
	}
	return nil
}

// leaderResults returns the results that the commit must replicate: those of the branches that the leader
// prepared, unless a RecordVote has logged them.
func (d *Drive) leaderResults() (results []txn.BranchResult) {
	for _, v := range d.voteDetails {
		if v.Result != nil && v.Branch <= len(d.branches) && !d.branches[v.Branch-1].External {
			results = append(results, txn.BranchResult{Branch: v.Branch, Result: v.Result})
		}
	}
	return results
}

// RequestAbort asks for an abort, for example after a timeout or at the client's request. It has no effect once
// a decision has been proposed.
func (d *Drive) RequestAbort(why txn.Reason) Acts {
	if d.stopped {
		return Acts{}
	}
	d.ballot.RequestAbort(why)
	return Acts{Propose: d.consider()}
}

// Wants reports whether a queued call is still needed. A prepare is needed until the decision, and a commit or
// abort unless an operator has resolved the branch. A stopped drive needs no calls.
func (d *Drive) Wants(w txn.Work) bool {
	switch {
	case d.stopped:
		return false
	case w.Kind == txn.PrepareBranch:
		return !d.Decided()
	default:
		return d.branches[w.Branch-1].Resolved == txn.Undecided
	}
}

// OwnsBranch reports whether a branch that a participant holds prepared belongs to this drive, and so is not an
// orphan. Until the transaction is staged, the drive claims every branch of its txid.
func (d *Drive) OwnsBranch(participant string, branch int) bool {
	return d.tx == nil || branch <= len(d.branches) && d.branches[branch-1].Participant == participant
}

// MatchesContent reports whether a submission with this fingerprint is a retry that may join the drive (R11). A
// tombstone matches every submission, which then receives the tombstone's decision.
func (d *Drive) MatchesContent(fingerprint txn.Fingerprint) bool {
	return d.Tombstone() || d.fingerprint == fingerprint
}

// Owner returns the caller that began the transaction.
func (d *Drive) Owner() txn.Owner { return d.owner }

// Timeout returns the transaction's whole timeout.
func (d *Drive) Timeout() time.Duration { return d.timeout }

// Tombstone reports whether the transaction's content is unknown.
func (d *Drive) Tombstone() bool { return d.fingerprint == txn.Fingerprint{} }

// Stopped reports whether the drive has been abandoned and ignores all events.
func (d *Drive) Stopped() bool { return d.stopped }

// Branches returns the branches of the last applied state, or the proposed ones before staging. If the log has omitted
// their payloads, it returns the proposed ones until the decision.
func (d *Drive) Branches() []txn.Branch { return d.branches }

// Transaction returns the last applied state, or nil before staging.
func (d *Drive) Transaction() *txn.Transaction { return d.tx }

// Run describes the drive to [txn.Cluster.ResolveKey]. It is the applied state or, before staging,
// an undecided transaction that has only a txid, an owner and a fingerprint.
func (d *Drive) Run() *txn.Transaction {
	if d.tx != nil {
		return d.tx
	}
	return &txn.Transaction{ID: d.id, State: txn.Preparing, Owner: d.owner, Fingerprint: d.fingerprint}
}

// Decided reports whether the decision has been applied. Only then may it be sent to participants or clients
// (R2).
func (d *Drive) Decided() bool { return d.tx != nil && d.tx.State.Decided() }
