package txn

import "time"

// Command is one step of one transaction, as it stands in the replicated log.
type Command interface {
	// Transaction is the id of the transaction that the command is about.
	Transaction() TxID
}

// Stage makes a transaction known before its decision (rule R4): a one-shot one
// with its branches, or an interactive one, which has only external branches so far.
type Stage struct {
	ID          TxID
	Interactive bool
	Branches    []Branch
	Timeout     time.Duration
	Owner       Owner  // who begins it
	Key         string // the owner's name for it; then ID is a KeyedID
	Secret      string // of an interactive transaction; see Extra
	// Abort, if set, stages a run that has no branches and is aborted from the start. No run of
	// its key can follow it (see [Transaction.AbortsKey]). Its code is ReasonClient.
	Abort Reason
}

// Enlist adds a branch to an Active transaction.
type Enlist struct {
	ID     TxID
	Branch Branch
}

// Prepare seals an Active transaction. Votes are those of its external branches,
// by branch number; a branch that is missing there has not voted.
type Prepare struct {
	ID    TxID
	Votes []BranchVote
	Value []byte // the client's, at most MaxValue bytes
}

// RecordVote replicates the yes or read-only vote of a branch that the leader prepared while its
// transaction was Active, so that the client can rely on the result. It changes nothing once the
// transaction is sealed.
type RecordVote struct {
	ID     TxID
	Branch int // from 1
	Vote   Vote
	Result []byte
}

// BranchVote is the replicated vote of an external branch.
type BranchVote struct {
	Branch int // from 1
	Vote   Vote
	// Reason and Retry are of a no, as those of [Reason]. The leader that hears them knows them,
	// and the log does not.
	Reason string
	Retry  bool
	Result []byte // of a yes, for the client
}

// SaveRecord replaces the record of a journaled branch that has not ended.
type SaveRecord struct {
	ID       TxID
	Branch   int    // from 1
	Record   string // at most MaxRecord bytes
	Replaces uint32 // the RecordSum of the record that the driver has seen
}

// Decide is the only command that makes an outcome.
type Decide struct {
	ID       TxID
	Decision Decision
	Reason   Reason         // of an abort
	ReadOnly []int          // branches that voted read-only, left out of phase two
	Results  []BranchResult // of a commit: what branches answered, at most MaxResults bytes
	// Branches are those to which prepares left although staging was refused:
	// with an abort they are taken over into the transaction, which delivers the
	// abort to them (rule R4).
	Branches []Branch
}

// BranchResult is what a branch answered its prepare with.
type BranchResult struct {
	Branch int    // from 1
	Result []byte // at most MaxResult bytes
}

// Presume writes the abort of a transaction that the log does not know, and
// changes nothing where it does (rule R6).
type Presume struct {
	ID TxID
}

// Arbitrate is an operator's decision about a transaction that the cluster may not
// decide, because an earlier decision may be lost or forgotten: one that is unknown and
// [Cluster.Lost] or expired, or one that is [Cluster.Held]. It changes nothing where
// there is a decision (rule R1).
type Arbitrate struct {
	ID       TxID
	Decision Decision
	Detail   string // who and why, at most MaxReasonDetail bytes; kept with an abort
}

// Resolve is an operator's word for what became of a branch of a decided transaction,
// because its participant will not say, or has said that it went against the decision
// (rule R10). The decision itself stays as it is (rule R1). A second, different word is
// refused.
type Resolve struct {
	ID     TxID
	Branch int      // from 1
	As     Decision // Commit or Abort
}

// Acknowledge records how phase two ended in some branches.
type Acknowledge struct {
	ID       TxID
	Receipts []BranchReceipt
}

// BranchReceipt is the end of phase two in one branch.
type BranchReceipt struct {
	Branch  int // from 1
	Receipt Receipt
}

// Transaction implements [Command].
func (c Stage) Transaction() TxID       { return c.ID }
func (c Enlist) Transaction() TxID      { return c.ID } //nolint:revive // as above
func (c Prepare) Transaction() TxID     { return c.ID } //nolint:revive
func (c RecordVote) Transaction() TxID  { return c.ID } //nolint:revive
func (c SaveRecord) Transaction() TxID  { return c.ID } //nolint:revive
func (c Decide) Transaction() TxID      { return c.ID } //nolint:revive
func (c Presume) Transaction() TxID     { return c.ID } //nolint:revive
func (c Arbitrate) Transaction() TxID   { return c.ID } //nolint:revive
func (c Resolve) Transaction() TxID     { return c.ID } //nolint:revive
func (c Acknowledge) Transaction() TxID { return c.ID } //nolint:revive
