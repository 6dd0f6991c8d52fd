package txn

import (
	"errors"
	"fmt"
	"slices"
	"time"
)

// Drive is what one leader does, in one epoch, about one transaction: which votes
// and receipts it has heard, what it has asked for, and whether a decision of its
// is on its way. It is volatile: the next leader makes its own from the replicated
// state (rule R13).
//
// A drive does nothing itself. Each event returns the [Acts] that it made due, and
// the caller carries them out; the caller also keeps the clock, the queues and the
// people who wait. So the server and the simulation make the same decisions. It is
// not safe for concurrent use.
type Drive struct {
	id          TxID
	fingerprint Fingerprint // of the content; zero for a tombstone
	owner       Owner       // who began it
	timeout     time.Duration
	branches    []Branch // as proposed or as last applied

	tx        *Transaction // as last applied; nil until staged
	ballot    Ballot
	eager     bool // prepares left, or may have, before staging was applied
	proposing bool // a decision is on its way through the log, perhaps behind its staging
	stopped   bool // it met an unknown outcome, or failed: it goes no further

	contention *Contention // says which prepares wait for each other; may be nil
	began      uint64      // by the clock of the contention; 0 if it was resumed
	sequential bool        // a prepare was held back

	voteDetails []BranchVote // what came with votes: the application's reasons, and results
	earlyVotes  []RecordVote // the votes that were heard while the transaction was Active
	requested   []WorkKind   // by branch: the work last asked for
	receipts    []Receipt    // by branch: phase two's answers, replicated or not
}

// Acts is what an event made due. The zero Acts is nothing.
type Acts struct {
	Propose Command // to be written to the log; nil for none
	Calls   []Work  // to be asked of the branches' participants
	// Refused says that the client is to be told the error with which the log
	// answered, whatever else is to be done.
	Refused bool
	End     End
}

// End says whether the drive goes on.
type End uint8

// The ends. After AwaitBarrier the drive does nothing more: the caller passes a barrier,
// looks what is applied, and calls [Drive.AfterBarrier] (rule R5). After Release nothing
// is left to be done, and the caller forgets the drive.
const (
	Continue End = iota
	AwaitBarrier
	Release
)

// Fate is what became of a proposal.
type Fate uint8

// The fates. Only the first two come from the state machine.
const (
	Applied   Fate = iota // it answered with a state
	Refused               // it answered with an error; nothing changed
	Unwritten             // certainly not in the log, now or later
	Unclear               // perhaps in the log, now or later (rule R5)
)

// Open begins a new transaction. Where early is set its prepares leave beside the
// staging entry, which is right only where every branch's participant can list
// what it holds prepared (rule R4). An interactive transaction has no prepares yet.
func Open(s Stage, eager bool) (*Drive, Acts) { return (*Contention)(nil).Open(s, eager) }

// Open is the function [Open] for a drive that prepares contended participants in order.
func (c *Contention) Open(s Stage, eager bool) (*Drive, Acts) {
	d := newDrive(s.ID, s.Branches, ContentFingerprint(s.Interactive, s.Branches))
	d.owner, d.timeout, d.contention = s.Owner, s.Timeout, c
	if c != nil {
		d.began = c.clock
	}
	a := Acts{Propose: s}
	if s.Interactive {
		d.ballot = NewBallot(nil)
	} else if d.eager = eager && len(s.Branches) > 0; d.eager {
		for i := range s.Branches {
			if s.Branches[i].Mode != Deferred {
				a.Calls = d.request(a.Calls, Work{PrepareBranch, i + 1})
			}
		}
	}
	return d, a
}

// TimeIsUp is the reason of a transaction that was not decided before its deadline.
var TimeIsUp = Reason{Code: ReasonTimeout, Detail: "the transaction timed out"}

// Expire is RequestAbort at the deadline. The reason names the bound that was met, and who
// has not voted by then.
func (d *Drive) Expire() Acts { return d.RequestAbort(d.timeoutReason()) }

func (d *Drive) timeoutReason() Reason {
	why := TimeIsUp
	if d.active() {
		why.Detail = fmt.Sprintf("it was not committed within its timeout of %s", d.timeout)
		return why
	}
	why.Detail = fmt.Sprintf("it was not decided within its timeout of %s", d.timeout)
	if missing := d.ballot.missingVoters(d.branches); missing != "" {
		why.Detail += "; no vote came from " + missing
	}
	return why
}

// Resume takes a transaction up from its applied state: at the beginning of an
// epoch, and after an unknown outcome. now is cluster time.
func Resume(tx *Transaction, now Time) (*Drive, Acts) { return (*Contention)(nil).Resume(tx, now) }

// Resume is the function [Resume] for a drive that prepares contended participants in order.
func (c *Contention) Resume(tx *Transaction, now Time) (*Drive, Acts) {
	d := newDrive(tx.ID, tx.Branches, tx.Fingerprint)
	d.owner, d.timeout = tx.Owner, tx.Timeout
	// Once a transaction is sealed, an earlier drive may have prepared any of its branches. Holding
	// such a branch back would hide its locks from the search for deadlocks.
	if tx.State == Active {
		d.contention = c
		d.ballot = NewBallot(nil) // Not even a deferred branch has a vote before the transaction is sealed.
	}
	if !tx.State.Decided() && now >= tx.Deadline() {
		d.ballot.RequestAbort(d.timeoutReason())
	}
	return d, d.advance(tx)
}

func newDrive(id TxID, branches []Branch, fingerprint Fingerprint) *Drive {
	d := &Drive{id: id, fingerprint: fingerprint, ballot: NewBallot(branches)}
	d.setBranches(branches)
	return d
}

// setBranches follows the branches of the applied state: they grow while a transaction is
// Active, and a tombstone that came before staging has none.
func (d *Drive) setBranches(branches []Branch) {
	d.branches = branches
	n := min(len(d.receipts), len(branches))
	d.requested, d.receipts = d.requested[:n], d.receipts[:n]
	for len(d.receipts) < len(branches) {
		d.requested = append(d.requested, 0)
		d.receipts = append(d.receipts, ReceiptNone)
	}
}

// OnOwnProposal takes what became of the drive's own proposal: a Stage, a RecordVote, a Decide or
// an Acknowledge. tx is the state after it; err is why it was refused.
func (d *Drive) OnOwnProposal(c Command, f Fate, tx *Transaction, err error) Acts {
	if d.stopped {
		return Acts{}
	}
	if _, ok := c.(Stage); ok {
		return d.onStageResult(f, tx, err)
	}
	return d.onCommandResult(c, f, tx, err)
}

// OnOtherCommand takes what became of somebody else's command about the transaction. One
// that is being staged learns what is so from its own entry.
func (d *Drive) OnOtherCommand(f Fate, tx *Transaction) Acts {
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

// onStageResult takes the answer to the staging entry.
func (d *Drive) onStageResult(f Fate, tx *Transaction, err error) Acts {
	switch {
	case f == Unclear:
		return d.stop()
	case f == Unwritten: // what prepared meanwhile is the orphan scan's to find
		d.stopped = true
		return Acts{Refused: true, End: Release}
	case f == Refused:
		a := d.abortUnstaged(err)
		a.Refused = true
		return a
	case tx.Tombstone() && tx.Decision() == Abort && d.eager:
		return d.abortUnstaged(nil)
	default:
		return d.advance(tx)
	}
}

// abortUnstaged ends a transaction that the state machine would not stage. Where prepares
// have left, their abort is logged and delivered (rule R4). why is nil where the
// transaction turned out to be aborted already.
func (d *Drive) abortUnstaged(why error) Acts {
	if !d.eager || errors.Is(why, ErrContentMismatch) {
		d.stopped = true
		return Acts{End: Release}
	}
	return Acts{Propose: d.decide(Decide{
		Decision: Abort,
		Reason:   Reason{Code: ReasonRefused, Detail: "the transaction was rejected after its prepares were sent"},
		Branches: withoutPayloads(d.branches),
	})}
}

// withoutPayloads copies branches as an abort needs them. With their payloads,
// which may be what staging was refused for, the abort could be refused too.
func withoutPayloads(branches []Branch) []Branch {
	bare := append([]Branch(nil), branches...)
	for i := range bare {
		bare[i].Payload, bare[i].Trace = nil, ""
	}
	return bare
}

// onCommandResult takes the answer to a vote, a decision or receipts. What became of a decision
// is read from the state, which may hold another one that was first (rule R1). Even
// a definite refusal leaves the outcome to the next leader: to this one it is
// unknown.
func (d *Drive) onCommandResult(c Command, f Fate, tx *Transaction, err error) Acts {
	decision, decides := c.(Decide)
	switch {
	case decision.Decision == Commit && d.tx == nil && (f == Applied || f == Refused):
		// A commit that followed its staging into the log. The staging was refused, or
		// met a tombstone: the commit was nothing then, and an abort is on its way.
		return Acts{}
	case f == Applied:
		if decides {
			d.proposing = false
		}
		return d.advance(tx)
	case f == Refused && !decides && errors.Is(err, ErrUnknown): // finished and forgotten meanwhile
		return Acts{End: Release}
	default:
		return d.stop()
	}
}

// stop ends a drive that cannot know what is so (rule R5).
func (d *Drive) stop() Acts {
	d.stopped = true
	return Acts{End: AwaitBarrier}
}

// AfterBarrier goes on with a transaction whose drive stopped, from what the barrier has
// shown: tx, nil where the log does not know it. There is no drive where nothing is left
// to be done.
//
// Where staging certainly failed after prepares had left, it is the drive that
// aborts them (rule R4).
func (d *Drive) AfterBarrier(tx *Transaction, now Time) (*Drive, Acts) {
	unstaged := tx == nil && d.tx == nil || tx != nil && tx.Tombstone() && tx.Decision() == Abort && len(tx.Branches) == 0
	switch {
	case d.eager && unstaged:
		next := newDrive(d.id, d.branches, d.fingerprint)
		next.eager, next.owner, next.timeout = true, d.owner, d.timeout
		return next, next.abortUnstaged(nil)
	case tx != nil && !tx.State.Finished():
		return d.contention.Resume(tx, now)
	default:
		return nil, Acts{}
	}
}

// advance takes over a newly applied state and asks for what is still owed to it.
// It is the one path of live work and recovery (rule R13): what was asked for
// before is not asked for twice.
func (d *Drive) advance(tx *Transaction) Acts {
	if d.tx != nil && precedes(tx, d.tx) {
		return Acts{} // a barrier has shown this drive a later state already
	}
	d.setState(tx)
	a := Acts{Propose: d.consider()}
	for _, w := range Pending(tx) {
		a.Calls = d.request(a.Calls, w)
	}
	if tx.State.Finished() {
		a.End = Release
	}
	return a
}

// setState notes a newly applied state.
func (d *Drive) setState(tx *Transaction) {
	sealed := d.tx != nil && d.tx.State == Active && tx.State == Preparing
	d.setBranches(tx.Branches)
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
		if !b.Owed() && d.receipts[i] == ReceiptNone {
			d.receipts[i] = max(b.Receipt, Done)
		}
	}
}

// request appends work for a branch, unless it was asked for already, or is a prepare
// that could not change the decision any more or must wait for its turn.
func (d *Drive) request(calls []Work, w Work) []Work {
	if w.Branch == 0 || d.requested[w.Branch-1] == w.Kind || w.Kind == PrepareBranch && (d.proposing || d.mustWait(w.Branch)) {
		return calls
	}
	d.requested[w.Branch-1] = w.Kind
	return append(calls, w)
}

// consider returns the decision as soon as the ballot has one. After the decision
// none is needed.
func (d *Drive) consider() Command {
	if d.stopped || d.proposing || d.Decided() {
		return nil
	}
	verdict, ok := d.ballot.Verdict()
	if !ok {
		return nil
	}
	if verdict.Decision == Commit {
		verdict.Results = d.leaderResults()
	}
	return d.decide(verdict)
}

func (d *Drive) decide(c Decide) Command {
	d.proposing = true
	c.ID = d.id
	return c
}

// SetRejectionReasons notes why the application votes no, before its votes are proposed. A client that says
// it again may come late: what branches have answered since stays.
func (d *Drive) SetRejectionReasons(votes []BranchVote) {
	if d.active() {
		d.voteDetails = slices.Clone(votes)
	}
}

// OnVote takes a branch's answer to prepare, from 1; result comes with a yes, and why is
// kept for VoteAbort, which an ambiguous answer counts as.
func (d *Drive) OnVote(branch int, v Vote, result []byte, why Reason) Acts {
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
	return Acts{Propose: d.consider(), Calls: d.nextPrepares()}
}

// Voted is the former name of [Drive.OnVote].
func (d *Drive) Voted(n int, v Vote, res []byte, why Reason) Acts { return d.OnVote(n, v, res, why) }

// addResult keeps a branch's result for the decision. One past the bounds is a reason to abort.
func (d *Drive) addResult(branch int, result []byte) {
	if err := d.CheckResult(len(result)); err != nil {
		d.ballot.RequestAbort(Reason{Code: ReasonVote, Branch: branch, Detail: err.Error()})
		return
	}
	d.voteDetails = append(d.voteDetails, BranchVote{Branch: branch, Result: result})
}

// CheckResult returns an error if the transaction has no space for another result of size bytes.
func (d *Drive) CheckResult(size int) error {
	total := size + sizeOf(d.leaderResults())
	for _, v := range d.unrecordedVotes() {
		total += len(v.Result)
	}
	if d.tx != nil {
		total += sizeOf(d.tx.Results())
	}
	switch {
	case size > MaxResult:
		return fmt.Errorf("a result of %d bytes exceeds the limit of %d", size, MaxResult)
	case total > MaxResults:
		return fmt.Errorf("the results total %d bytes, which exceeds the limit of %d", total, MaxResults)
	}
	return nil
}

// leaderResults are those that no entry has yet: of the branches that the leader has prepared.
func (d *Drive) leaderResults() (results []BranchResult) {
	for _, v := range d.voteDetails {
		if v.Result != nil && v.Branch <= len(d.branches) && !d.branches[v.Branch-1].External {
			results = append(results, BranchResult{Branch: v.Branch, Result: v.Result})
		}
	}
	return results
}

// RequestAbort asks for an abort: time is up, or the client wants it. It comes too late
// where a decision is on its way.
func (d *Drive) RequestAbort(why Reason) Acts {
	if d.stopped {
		return Acts{}
	}
	d.ballot.RequestAbort(why)
	return Acts{Propose: d.consider()}
}

// OnReceipt takes a branch's answer to phase two, and tells whether it is news. The
// caller logs [Drive.Receipts] when it sees fit.
func (d *Drive) OnReceipt(branch int, r Receipt) bool {
	if d.stopped || d.receipts[branch-1] != ReceiptNone {
		return false
	}
	d.receipts[branch-1] = r
	return true
}

// Receipts is the command that records what was heard and is not replicated. Call
// it for a decided transaction only.
func (d *Drive) Receipts() Acknowledge {
	c := Acknowledge{ID: d.id}
	for i, b := range d.tx.Branches {
		if b.Owed() && d.receipts[i] != ReceiptNone {
			c.Receipts = append(c.Receipts, BranchReceipt{Branch: i + 1, Receipt: d.receipts[i]})
		}
	}
	return c
}

// Wants reports whether work that has waited is still to be done: a prepare only
// while the transaction is undecided, phase two unless an operator has resolved the
// branch, and nothing once the drive has stopped.
func (d *Drive) Wants(w Work) bool {
	switch {
	case d.stopped:
		return false
	case w.Kind == PrepareBranch:
		return !d.Decided()
	default:
		return d.branches[w.Branch-1].Resolved == Undecided
	}
}

// OwnsBranch reports whether a participant's prepared branch is this drive's matter. A
// transaction that is being staged may have sent any prepare.
func (d *Drive) OwnsBranch(participant string, branch int) bool {
	return d.tx == nil || branch <= len(d.branches) && d.branches[branch-1].Participant == participant
}

// MatchesContent reports whether a submission with this content may join the drive (rule
// R11). A tombstone has no content: it answers every submission with its abort.
func (d *Drive) MatchesContent(fingerprint Fingerprint) bool {
	return d.Tombstone() || d.fingerprint == fingerprint
}

// Owner is who began the transaction.
func (d *Drive) Owner() Owner { return d.owner }

// Tombstone reports that nobody here knows what the transaction was to be.
func (d *Drive) Tombstone() bool { return d.fingerprint == Fingerprint{} }

// Stopped reports that the drive goes no further.
func (d *Drive) Stopped() bool { return d.stopped }

// Branches are those proposed, or those last applied.
func (d *Drive) Branches() []Branch { return d.branches }

// Transaction is the state last applied; nil until staged.
func (d *Drive) Transaction() *Transaction { return d.tx }

// Run describes the drive to [Cluster.ResolveKey]. It is the applied state or, before staging,
// an undecided transaction that has only a txid, an owner and a fingerprint.
func (d *Drive) Run() *Transaction {
	if d.tx != nil {
		return d.tx
	}
	return &Transaction{ID: d.id, State: Preparing, Owner: d.owner, Fingerprint: d.fingerprint}
}

// Decided reports whether the decision is applied, which is when it may be told
// (rule R2).
func (d *Drive) Decided() bool { return d.tx != nil && d.tx.State.Decided() }

// HasAllReceipts reports whether every branch has answered to phase two.
func (d *Drive) HasAllReceipts() bool {
	for _, r := range d.receipts {
		if r == ReceiptNone {
			return false
		}
	}
	return true
}

// Delivered reports whether a client that waits for delivery may be told of it:
// no branch owes an answer.
func (d *Drive) Delivered() bool {
	if !d.Decided() || !d.HasAllReceipts() {
		return false
	}
	for i := range d.receipts {
		if d.Owes(i + 1) {
			return false
		}
	}
	return true
}

// Owes reports whether a branch of a decided transaction has not answered, as far as a
// client may be told. Damage counts once it is replicated: whoever is told that a branch
// has answered must be told of that too, and reads it from the applied state.
func (d *Drive) Owes(branch int) bool {
	r := d.receipts[branch-1]
	return r == ReceiptNone || r.Heuristic() && d.tx.Branches[branch-1].Owed()
}

// precedes reports whether a is an earlier state of b's transaction. Branches are
// only ever added, states only move on, and receipts only accumulate; a tombstone
// that adopts branches goes from Aborted to Aborting, and gains them.
func precedes(a, b *Transaction) bool {
	switch {
	case len(a.Branches) != len(b.Branches):
		return len(a.Branches) < len(b.Branches)
	case a.State != b.State:
		return a.State < b.State
	case a.State == Active:
		return countVotes(a) < countVotes(b)
	default:
		return countOwed(a) > countOwed(b) || countResolved(a) < countResolved(b)
	}
}

func countResolved(t *Transaction) int {
	n := 0
	for i := range t.Branches {
		if t.Branches[i].Resolved != Undecided {
			n++
		}
	}
	return n
}

func countOwed(t *Transaction) int {
	n := 0
	for _, b := range t.Branches {
		if b.Owed() {
			n++
		}
	}
	return n
}
