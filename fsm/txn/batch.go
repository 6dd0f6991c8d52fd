package txn

import (
	"encoding/binary"
	"errors"
	"fmt"
	"time"
)

// A batch is a transaction whose branches hold the work of other transactions, its members (R18). It has no
// staging: it enters the log either committed, through CommitBatch, or as the tombstone of an abort. No leader
// therefore ever prepares it a second time.

// MaxMembers limits the members of a batch. It is part of the log's format.
const MaxMembers = 64

// ErrMemberChanged rejects the commit of a batch because one of its members cannot commit.
var ErrMemberChanged = errors.New("a member of the batch is unknown, already decided, or has other participants")

// CommitBatch commits a batch and all of its members, or changes nothing.
type CommitBatch struct {
	ID           TxID
	Participants []string // in the order of the batch's branches
	Members      []Member // sorted by txid, which is the order in which they ran
}

// Member is one transaction in a [CommitBatch].
type Member struct {
	ID      TxID
	Results []BranchResult
}

// Transaction implements [Command].
func (c CommitBatch) Transaction() TxID { return c.ID }

// batchMark follows the time in the txid of a batch, and includes the UUID's version and variant.
const batchMark = "\x7b\xa7\xba\x7c\x00\x00"

// BatchID returns a txid for a batch.
func BatchID(at Time, random uint32) (id TxID) {
	binary.BigEndian.PutUint64(id[:], uint64(at)/uint64(time.Millisecond)<<16)
	copy(id[6:], batchMark)
	binary.BigEndian.PutUint32(id[12:], random)
	return id
}

// IsBatch reports whether the txid has the form of [BatchID]. A client could choose such a txid too, so no outcome
// may depend on it.
func (id TxID) IsBatch() bool { return string(id[6:12]) == batchMark }

// Batch returns the batch in which the transaction committed, if it did not run alone.
func (t *Transaction) Batch() (id TxID, batched bool) {
	if t.Extra != nil {
		id = t.Extra.Batch
	}
	return id, id != TxID{}
}

// BatchBranches returns the branches of a batch at these participants. They have no payloads.
func BatchBranches(participants []string) []Branch {
	branches := make([]Branch, len(participants))
	for i, name := range participants {
		branches[i] = NewBranch(name, nil)
	}
	return branches
}

// StepBatch is [Step] for a CommitBatch, and is the commit point of all members. t and members are the states of
// the batch and of c.Members, with nil for an unknown one. It returns their new states. If the batch is already
// known, it returns t and no members (R1).
func StepBatch(at At, t *Transaction, members []*Transaction, c CommitBatch) (batch *Transaction, committed []*Transaction, err error) {
	if t != nil {
		return t, nil, nil
	}
	if batch, err = stage(at, nil, Stage{ID: c.ID, Branches: BatchBranches(c.Participants)}); err != nil {
		return nil, nil, err
	}
	committed = make([]*Transaction, len(members))
	for i, m := range members {
		if m == nil || m.State != Preparing || !fitsBatch(m, batch) {
			return nil, nil, fmt.Errorf("%w: %s", ErrMemberChanged, c.Members[i].ID)
		}
		if committed[i], err = decideCommit(at, m, Decide{Results: c.Members[i].Results}); err != nil {
			return nil, nil, err
		}
		extra := committed[i].extra()
		extra.Batch = c.ID
		committed[i].setExtra(extra)
		batch.Timeout = max(batch.Timeout, m.Timeout)
	}
	return withDecision(at, batch, Committing), committed, nil
}

// fitsBatch reports whether the batch's branches cover exactly the branches of a member that must be prepared.
func fitsBatch(member, batch *Transaction) bool {
	covered := 0
	for i := range member.Branches {
		switch b := &member.Branches[i]; {
		case b.Mode == Prepared && batch.Branch(b.Participant) != 0:
			covered++
		case b.Mode != Deferred:
			return false
		}
	}
	return !member.Interactive && covered == len(batch.Branches)
}
