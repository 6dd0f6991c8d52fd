package txn

import (
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"strings"
	"time"
)

// MaxBranches limits the branches of one transaction. Each costs a call in each phase, and the whole
// transaction must fit in one log entry. Beyond a few hundred branches, a saga is the better tool.
const MaxBranches = 256

// State is a transaction's position in the protocol.
type State uint8

// A transaction moves from lower states to higher ones, unless an operator resends a branch. Committing is
// already decided: a client sees it as "committed, delivery pending".
const (
	Active     State = iota + 1 // interactive, branches still enlisting
	Preparing                   // branches sealed, votes being gathered
	Committing                  // decided commit, not yet acknowledged by all
	Aborting                    // decided abort, not yet acknowledged by all
	Committed                   // every branch has acknowledged the commit
	Aborted                     // every branch has acknowledged the abort
)

var stateNames = [...]string{"None", "Active", "Preparing", "Committing", "Aborting", "Committed", "Aborted"}

func (s State) String() string { return enumName(stateNames[:], int(s)) }

// Decided reports whether the transaction has a decision.
func (s State) Decided() bool { return s >= Committing }

// Finished reports whether nothing is left to be delivered.
func (s State) Finished() bool { return s >= Committed }

// Vote is a branch's response to prepare.
type Vote uint8

// VoteNone, the zero Vote, means that the branch has not voted.
const (
	VoteNone     Vote = iota
	VoteCommit        // durably prepared, and waiting for the decision (R7)
	VoteReadOnly      // nothing to do in phase two
	VoteAbort         // not prepared, or the response was ambiguous
)

var voteNames = [...]string{"none", "commit", "read-only", "abort"}

func (v Vote) String() string { return enumName(voteNames[:], int(v)) }

// Decision is a transaction's outcome. It is written once and never changes (R1).
type Decision uint8

// Undecided is the zero Decision.
const (
	Undecided Decision = iota
	Commit
	Abort
)

var decisionNames = [...]string{"undecided", "commit", "abort"}

func (d Decision) String() string { return enumName(decisionNames[:], int(d)) }

// Receipt is how a branch's phase two ended.
type Receipt uint8

// ReceiptNone, the zero Receipt, means that the branch has not acknowledged the decision. The heuristic
// receipts are damage, which stays visible until an operator resolves it (R9, R10). A branch stores
// Unconfirmed as Done, with [Branch.Unconfirmed].
const (
	ReceiptNone     Receipt = iota
	Done                    // the branch applied the decision
	HeuristicCommit         // committed although the decision is abort
	HeuristicAbort          // rolled back although the decision is commit
	HeuristicHazard         // the participant cannot prove how the branch ended
	Unconfirmed             // an XA branch is gone, and its registration counts that as a commit
)

var receiptNames = [...]string{"none", "done", "heuristic-commit", "heuristic-abort", "heuristic-hazard", "unconfirmed"}

func (r Receipt) String() string { return enumName(receiptNames[:], int(r)) }

// Heuristic reports whether r indicates damage.
func (r Receipt) Heuristic() bool { return r >= HeuristicCommit && r <= HeuristicHazard }

// ReasonCode classifies why a transaction was aborted.
type ReasonCode uint8

// ReasonNone is the zero ReasonCode, of a transaction that was not aborted.
const (
	ReasonNone        ReasonCode = iota
	ReasonVote                   // a branch voted no
	ReasonUnavailable            // a prepare failed ambiguously: connection refused, connection lost or timeout
	ReasonTimeout                // the transaction's time ran out
	ReasonClient                 // the client asked for it
	ReasonPresumed               // the outcome of an unknown transaction was requested (R6)
	ReasonRefused                // staging failed after prepares had been sent (R4)
	ReasonOperator               // an operator aborted it because its outcome may have been lost (R15)
)

var reasonNames = [...]string{"none", "vote", "unavailable", "timeout", "client", "presumed", "refused", "operator"}

func (c ReasonCode) String() string { return enumName(reasonNames[:], int(c)) }

// MaxReasonDetail bounds Reason.Detail in bytes: it comes from participants and
// is replicated.
const MaxReasonDetail = 512

// Reason says why a transaction was aborted.
type Reason struct {
	Code   ReasonCode
	Retry  bool   // the no vote was caused by a lock or conflict, not a business rule; see MayRetry
	Branch int    // the branch that caused it, from 1; 0 when none did
	Detail string // text from the participant or client; at most MaxReasonDetail bytes
	// Values is a JSON object that the participant returned with its no vote, of at most MaxResult bytes. Like a
	// result, it is meant for the client and is never logged.
	Values string
	// Final means that a branch that is prepared last may have taken effect, so the work must not run again
	// automatically. Only the state machine sets it.
	Final bool
}

// TimeIsUp is the abort reason for a transaction that was not decided before its deadline.
var TimeIsUp = Reason{Code: ReasonTimeout, Detail: "the transaction timed out"}

// DeadlockDetail is the prefix of Reason.Detail for a deadlock's victim.
const DeadlockDetail = "deadlock: "

// Deadlock reports whether the leader aborted a transaction to end a deadlock.
func (r Reason) Deadlock() bool { return r.MayRetry() && strings.HasPrefix(r.Detail, DeadlockDetail) }

func (r Reason) String() string {
	s := r.Code.String()
	if r.Branch != 0 {
		s += fmt.Sprintf(" branch=%d", r.Branch)
	}
	if r.Detail != "" {
		s += fmt.Sprintf(" %q", r.Detail)
	}
	return s
}

// Mode says how a participant's branches go through the two phases. It comes from the participant's
// registration.
type Mode uint8

// With WithPayload and Deferred, the payload is kept until the branch has ended.
const (
	Prepared    Mode = iota // prepared; phase two needs only the branch's id
	WithPayload             // prepared; phase two needs the payload again
	Deferred                // not prepared; contacted only after a commit, which it cannot reject
)

var modeNames = [...]string{"prepared", "with-payload", "deferred"}

func (m Mode) String() string { return enumName(modeNames[:], int(m)) }

// Digest is a hash of a branch's content. A participant uses it to reject a second prepare with different
// content (R8).
type Digest [sha256.Size]byte

// Branch is one participant's part of a transaction. Its number is its position in Transaction.Branches,
// counted from 1. A participant has at most one branch in a transaction, which makes enlisting idempotent.
type Branch struct {
	Participant string
	// Payload is the work for the participant, opaque to decree. Mode determines when it is dropped.
	Payload []byte
	// Record is what the driver of a Journaled branch has saved about its calls. An External branch has the
	// record of its vote while it is owed.
	Record string
	// Trace is the trace that the branch belongs to. It is dropped with the payload, and is
	// not part of any digest.
	Trace  TraceContext
	Digest Digest
	Mode   Mode
	// Journaled marks a branch whose driver has been able to save a Record from the start.
	Journaled bool
	// External marks a branch that the application runs and prepares itself. A new leader could not prepare it
	// again, so its vote is replicated by the Prepare command (R13).
	External bool
	// Joined marks an external branch that was enlisted by a service other than the one that began the
	// transaction. The leader gets its vote from the participant.
	Joined bool
	// Last marks a journaled branch that is prepared only after the others have voted yes, because even a
	// prepare that is undone has a cost, as when it authorizes a card.
	Last bool
	// Resendable marks a branch that keeps its payload while it is damaged, for [Resend]. Older branches and those
	// of mode Prepared do not. Resends counts those commands.
	Resendable bool
	Resends    uint32
	// Vote is set only if it is replicated: by Prepare for an external branch, by RecordVote for one that was
	// prepared early, and by the decision for a read-only one. All other votes exist only in the leader's
	// ballot.
	Vote    Vote
	Receipt Receipt
	// Resolved is how the branch ended according to an operator (see [Resolve]), or Undecided. The
	// participant's own response stays in Receipt.
	Resolved Decision
	// Unconfirmed means that the receipt is Done although no instance has acknowledged the commit.
	Unconfirmed bool
	// Found marks a branch that [Adopt] has added. It has no payload or digest, and may be [Branch.Missing].
	Found bool
	// Appendable marks a new branch whose payload [AddBranch] may append to the participant's earlier one.
	Appendable bool
	// Appended holds the digests of the appended payloads, one after another.
	Appended string
}

// Size limits for results and values, which are replicated and kept as long as the transaction.
const (
	MaxResult  = 4 << 10  // in bytes, of one branch
	MaxResults = 16 << 10 // of a transaction
	MaxValue   = 4 << 10  // of the value that a client stores with a commit
)

// NewBranch makes a branch with the digest of its content.
func NewBranch(participant string, payload []byte) Branch {
	return Branch{Participant: participant, Payload: payload, Digest: contentDigest(participant, payload)}
}

// WithCallID returns b with a digest that also covers the ID of the call that enlists it. A retry of that call
// still matches the branch, but another call with the same content does not.
func (b Branch) WithCallID(id string) Branch {
	b.Digest = contentDigest(id, b.Digest[:])
	return b
}

// contentDigest hashes the participant and payload as length-prefixed fields. Small inputs avoid an allocation.
func contentDigest(participant string, payload []byte) Digest {
	var small [512]byte
	if 2*lengthPrefixSize+len(participant)+len(payload) > len(small) {
		return streamedDigest(participant, payload)
	}
	return sha256.Sum256(appendField(appendField(small[:0], participant), payload))
}

func streamedDigest(participant string, payload []byte) (d Digest) {
	h := sha256.New()
	h.Write(appendField(nil, participant))
	h.Write(binary.BigEndian.AppendUint64(nil, uint64(len(payload))))
	h.Write(payload)
	h.Sum(d[:0])
	return d
}

// Owed reports whether phase two still has to reach the branch.
func (b Branch) Owed() bool {
	return b.Receipt == ReceiptNone && b.Vote != VoteReadOnly && b.Resolved == Undecided
}

// PreparedByLeader reports whether the leader sends the branch's prepare.
func (b Branch) PreparedByLeader() bool { return !b.External && b.Mode != Deferred }

// troubled reports whether the branch has damage that no operator has resolved.
func (b Branch) troubled() bool { return b.Receipt.Heuristic() && b.Resolved == Undecided }

// keepsPayload reports whether phase two or an operator may still need the payload.
func (b Branch) keepsPayload() bool {
	return b.Mode != Prepared && (b.Owed() || b.Resendable && b.troubled())
}

// HasCommitted reports whether a branch whose decision is commit is known to have committed. unlogged is a
// receipt that is not replicated yet, or ReceiptNone.
func (b Branch) HasCommitted(unlogged Receipt) bool {
	return b.damage(Commit) == ReceiptNone && (!b.Owed() || normalizeReceipt(Commit, unlogged) == Done)
}

// damage returns how the branch deviated from decision d, or ReceiptNone if it did not. An operator's
// resolution overrides the participant's receipt, because it is more recent.
func (b Branch) damage(d Decision) Receipt {
	switch {
	case b.Resolved == d && d != Undecided:
		return ReceiptNone
	case b.Resolved == Commit:
		return HeuristicCommit
	case b.Resolved == Abort:
		return HeuristicAbort
	case b.Receipt.Heuristic():
		return b.Receipt
	default:
		return ReceiptNone
	}
}

// Fingerprint is a hash of a transaction's content. A repeated txid joins the first run if the fingerprints
// match, and is rejected otherwise (R11).
type Fingerprint [sha256.Size]byte

// Transaction is the replicated state of one transaction. It is immutable: Step
// returns a new one, so that snapshots and readers need no lock.
type Transaction struct {
	ID          TxID
	State       State
	Interactive bool
	// Recovered marks a transaction that [Adopt] has added, committed or changed, or that an operator has committed. It is
	// indexed by the key hash in its txid, because its key may be unknown.
	Recovered bool
	// Fingerprint is zero in a tombstone, which is a decision about a transaction whose content is unknown: an
	// abort without a Stage (R6), or an operator's decision (R15).
	Fingerprint Fingerprint
	Branches    []Branch
	Timeout     time.Duration
	Owner       Owner  // zero if the transaction was never staged
	Extra       *Extra // nil if all its fields are empty
	Reason      Reason

	Staged   Stamp // the entry that created the transaction
	Decided  Stamp // the commit point
	Finished Stamp // when the last branch acknowledged
}

// Extra holds the optional fields, to keep Transaction small.
type Extra struct {
	Key string // the idempotency key, or ""
	// Results holds the data that branches returned with their votes, sorted by branch. Before the decision, it
	// has only the results of replicated votes. An abort drops them.
	Results []BranchResult
	// Secret identifies one attempt under a key, and lets other services join the transaction.
	Secret string
	// Value is what the client stored when it sealed the transaction. An abort drops it.
	Value []byte
	// Batch is the batch in which the transaction committed, or zero.
	Batch  TxID
	Labels Labels
}

// extra returns a copy of the transaction's Extra.
func (t *Transaction) extra() Extra {
	if t.Extra == nil {
		return Extra{}
	}
	return *t.Extra
}

// setExtra replaces the Extra of t, which must be an unshared copy.
func (t *Transaction) setExtra(e Extra) {
	t.Extra = nil
	if e.Key != "" || len(e.Results) > 0 || e.Secret != "" || len(e.Value) > 0 || e.Batch != (TxID{}) || e.Labels != "" {
		t.Extra = new(e)
	}
}

// Secret returns the secret with which services join the transaction, if it has one.
func (t *Transaction) Secret() string { return t.extra().Secret }

// Value returns the value that the client stored, or nil.
func (t *Transaction) Value() []byte { return t.extra().Value }

// Key returns the idempotency key, or "".
func (t *Transaction) Key() string {
	if t.Extra == nil {
		return ""
	}
	return t.Extra.Key
}

// Results returns the replicated results, sorted by branch.
func (t *Transaction) Results() []BranchResult {
	if t.Extra == nil {
		return nil
	}
	return t.Extra.Results
}

// Result returns the result of a branch, numbered from 1, or nil if it has none.
func (t *Transaction) Result(branch int) []byte {
	for _, r := range t.Results() {
		if r.Branch == branch {
			return r.Result
		}
	}
	return nil
}

// dropResults removes the results, the value and the batch from t, which must be an unshared copy.
func (t *Transaction) dropResults() {
	t.setExtra(Extra{Key: t.Key(), Secret: t.Secret(), Labels: t.Labels()})
}

// ResultsSize returns the total size of results in bytes, which [MaxResults] limits.
func ResultsSize(results []BranchResult) (n int) {
	for i := range results {
		n += len(results[i].Result)
	}
	return n
}

// Stamp identifies a log entry by its index, its proposer's epoch and the cluster time.
type Stamp struct {
	Index uint64
	Epoch uint64
	At    Time
}

// Deadline is when the transaction is aborted unless decided before.
func (t *Transaction) Deadline() Time { return t.Staged.At.Add(t.Timeout) }

// Tombstone reports whether this is a decision without known content.
func (t *Transaction) Tombstone() bool { return t.Fingerprint == Fingerprint{} }

// Decision is derived from the state.
func (t *Transaction) Decision() Decision {
	switch t.State {
	case Committing, Committed:
		return Commit
	case Aborting, Aborted:
		return Abort
	default:
		return Undecided
	}
}

// Damage returns HeuristicHazard if any branch's outcome is unknown. Otherwise it returns a heuristic receipt
// if any branch ended against the decision, or ReceiptNone. Resolving a branch clears its damage only if the
// operator states that it followed the decision.
func (t *Transaction) Damage() Receipt {
	worst := ReceiptNone
	for i := range t.Branches {
		worst = max(worst, t.Branches[i].damage(t.Decision()))
	}
	return worst
}

// Troubled reports whether there is damage that no operator has resolved. Such a transaction never expires.
func (t *Transaction) Troubled() bool {
	for i := range t.Branches {
		if t.Branches[i].troubled() {
			return true
		}
	}
	return false
}

// InDoubt returns an undecided copy of t with the same branches, for a decision whose entry may never have been
// committed (R15). It returns nil for a tombstone, which has no known content.
func (t *Transaction) InDoubt() *Transaction {
	if t.Tombstone() {
		return nil
	}
	next := t.clone()
	next.State = Preparing
	if t.Interactive {
		next.State = Active
	}
	next.Reason, next.Decided, next.Finished = Reason{}, Stamp{}, Stamp{}
	for i := range next.Branches {
		b := &next.Branches[i]
		b.Vote, b.Receipt, b.Resolved, b.Resends, b.Unconfirmed = VoteNone, ReceiptNone, Undecided, 0, false
		if b.External {
			b.Record = ""
		}
	}
	next.dropResults()
	return next
}

// Branch returns the number of a participant's branch, or 0 if it has none.
func (t *Transaction) Branch(participant string) (number int) {
	for i, b := range t.Branches {
		if b.Participant == participant {
			return i + 1
		}
	}
	return 0
}

// clone copies t and its branches, so that the copy may be changed.
func (t *Transaction) clone() *Transaction {
	c := *t
	c.Branches = append([]Branch(nil), t.Branches...)
	return &c
}

// ContentFingerprint hashes a transaction's kind and, for a one-shot transaction, the digests of its branches
// in order. An interactive transaction's branches are excluded, because they are not known when it begins.
func ContentFingerprint(interactive bool, branches []Branch) Fingerprint {
	var few [512]byte // enough for a dozen branches
	content := appendField(few[:0], "one-shot")
	if interactive {
		content = appendField(few[:0], "interactive")
	} else {
		for i := range branches {
			content = appendField(content, branches[i].Digest[:])
		}
	}
	return sha256.Sum256(content)
}

// lengthPrefixSize is the size of the length that appendField writes, so that ("ab","c") and ("a","bc") differ.
const lengthPrefixSize = 8

func appendField[T string | []byte](to []byte, field T) []byte {
	return append(binary.BigEndian.AppendUint64(to, uint64(len(field))), field...)
}

func enumName(names []string, i int) string {
	if i < len(names) {
		return names[i]
	}
	return fmt.Sprintf("invalid(%d)", i)
}
