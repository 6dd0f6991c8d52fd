package txn

import "time"

// Command is a change to one transaction, as stored in the replicated log.
type Command interface {
	// Transaction returns the id of the transaction that the command applies to.
	Transaction() TxID
}

// Stage is a transaction's begin record, which must precede its commit in the log (R4). A one-shot transaction
// lists all its branches. An interactive one may list only external branches.
type Stage struct {
	ID          TxID
	Interactive bool
	Branches    []Branch
	Timeout     time.Duration
	Owner       Owner
	Key         string // the idempotency key; if set, ID must come from KeyedID
	Secret      string // of an interactive transaction; see Extra
	Labels      Labels
	// Abort, if set, stages a run that has no branches and is aborted from the start. No run of
	// its key can follow it (see [Transaction.AbortsKey]). Its code is ReasonClient.
	Abort Reason
}

// Enlist adds a branch to an Active transaction, as [AddBranch] does.
type Enlist struct {
	ID     TxID
	Branch Branch
}

// Prepare seals an Active transaction and records the votes of its external branches. An external branch that
// is missing from Votes counts as a no vote.
type Prepare struct {
	ID    TxID
	Votes []BranchVote
	Value []byte // stored for the client; at most MaxValue bytes
	// Branches are added first, as by [AddBranch]. None is external.
	Branches []Branch
	// CommitBranches, unless it is zero, also commits the transaction if it then has this many branches and
	// none of them still has to vote or has voted no. The count keeps the leader from committing a branch
	// that it has not seen, which a service may have enlisted meanwhile.
	CommitBranches int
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
	// Reason and Retry explain a no vote, as in [Reason]. They are not replicated with the vote, so only the
	// leader that received it knows them.
	Reason string
	Retry  bool
	Result []byte // returned to the client; only with a yes vote
	Record string // for recovery, such as where the branch has prepared; at most MaxRecord bytes
}

// SaveRecord replaces the record of a journaled branch that has not ended.
type SaveRecord struct {
	ID       TxID
	Branch   int    // from 1
	Record   string // at most MaxRecord bytes
	Replaces uint32 // the RecordSum of the record that the driver has seen
}

// Decide commits or aborts a transaction, unless it is already decided (R1).
type Decide struct {
	ID       TxID
	Decision Decision
	Reason   Reason         // of an abort
	ReadOnly []int          // branches that voted read-only, left out of phase two
	Results  []BranchResult // of a commit; at most MaxResults bytes in total
	// Branches is set on an abort if prepares were sent but staging failed. The tombstone adopts these
	// branches, so that the abort is delivered to them (R4).
	Branches []Branch
}

// BranchResult is the data that a branch returned with its vote.
type BranchResult struct {
	Branch int    // from 1
	Result []byte // at most MaxResult bytes
}

// Presume logs an abort for an unknown transaction, so that a presumed abort is durable before it is reported
// (R6). It does nothing if the transaction is known.
type Presume struct {
	ID TxID
}

// Arbitrate is an operator's decision about a transaction that the cluster must not decide, because an earlier
// decision may have been lost or expired. The transaction must be [Cluster.Held], or else unknown and either
// [Cluster.Lost] or older than the horizon. It never changes an existing decision (R1).
type Arbitrate struct {
	ID       TxID
	Decision Decision
	Detail   string // who and why, at most MaxReasonDetail bytes; kept with an abort
}

// Resolve records an operator's statement of how a branch of a decided transaction ended. It is for a branch
// whose participant does not respond or has reported damage (R10). It does not change the decision (R1), and a
// second Resolve with a different outcome is rejected.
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

// BranchReceipt is one branch's response in phase two.
type BranchReceipt struct {
	Branch  int // from 1
	Receipt Receipt
}

// Transaction implements [Command].
func (c Stage) Transaction() TxID       { return c.ID }
func (c Enlist) Transaction() TxID      { return c.ID }
func (c Prepare) Transaction() TxID     { return c.ID }
func (c RecordVote) Transaction() TxID  { return c.ID }
func (c SaveRecord) Transaction() TxID  { return c.ID }
func (c Decide) Transaction() TxID      { return c.ID }
func (c Presume) Transaction() TxID     { return c.ID }
func (c Arbitrate) Transaction() TxID   { return c.ID }
func (c Resolve) Transaction() TxID     { return c.ID }
func (c Acknowledge) Transaction() TxID { return c.ID }
