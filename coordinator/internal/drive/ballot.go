package drive

import (
	"strings"

	"github.com/decree-tx/decree/fsm/txn"
)

// Ballot collects one transaction's votes and abort requests on the leader. It is not replicated: a new leader
// sends the prepares again (R13). It is not safe for concurrent use.
type Ballot struct {
	votes  []txn.Vote
	abort  txn.Reason // the first reason to abort; ReasonNone while there is none
	staged bool
}

// NewBallot returns a ballot that holds the branches' replicated votes. A ballot without branches, which is
// used for an Active transaction, can only end in an abort.
func NewBallot(branches []txn.Branch) Ballot {
	b := Ballot{votes: make([]txn.Vote, len(branches))}
	for i, br := range branches {
		if br.Mode == txn.Deferred {
			b.votes[i] = txn.VoteCommit // a deferred branch is not prepared and cannot vote no
			continue
		}
		if br.Vote != txn.VoteNone {
			b.Cast(i+1, br.Vote, txn.Reason{Code: txn.ReasonVote, Branch: i + 1, Detail: "the application voted no"})
		}
	}
	return b
}

// setRejectionReason replaces the generic reason for an external branch's no vote with the application's own.
func (b *Ballot) setRejectionReason(votes []txn.BranchVote) {
	for _, v := range votes {
		if v.Branch == b.abort.Branch && (v.Reason != "" || v.Retry) {
			b.abort.Detail, b.abort.Retry = v.Reason, v.Retry
		}
	}
}

// Stage records that the Stage entry has been applied.
func (b *Ballot) Stage() { b.staged = true }

// Cast records a branch's first vote and ignores later ones. Branches are numbered from 1. why is used only
// with VoteAbort.
func (b *Ballot) Cast(branch int, v txn.Vote, why txn.Reason) {
	if b.votes[branch-1] != txn.VoteNone {
		return
	}
	b.votes[branch-1] = v
	if v == txn.VoteAbort {
		b.RequestAbort(why)
	}
}

func (b *Ballot) hasVoted(branch int) bool { return b.votes[branch-1] != txn.VoteNone }

// RequestAbort makes the verdict an abort. The first reason is kept, except that a no vote replaces
// ReasonUnavailable, because it carries the application's explanation.
func (b *Ballot) RequestAbort(why txn.Reason) {
	if b.abort.Code == txn.ReasonNone || b.abort.Code == txn.ReasonUnavailable && why.Code == txn.ReasonVote {
		b.abort = why
	}
}

// missingVoters names the participants that have not voted.
func (b *Ballot) missingVoters(branches []txn.Branch, notAsked func(branch int) bool) string {
	var names []string
	for i, v := range b.votes {
		if v == txn.VoteNone && i < len(branches) && !notAsked(i+1) {
			names = append(names, branches[i].Participant)
		}
	}
	return strings.Join(names, ", ")
}

// Verdict returns the decision that the leader may propose, or false if it must wait. A commit needs a yes vote
// or a read-only vote from every branch. A single no vote or abort request is enough for an abort.
//
// A commit may be proposed before the Stage entry is applied: it follows that entry in the log (R4), and the
// state machine rejects a commit of a transaction that is not staged. An abort must wait, because the state
// machine accepts it either way, and if the Stage is rejected the abort has to list the prepared branches.
func (b *Ballot) Verdict() (txn.Decide, bool) {
	switch {
	case b.abort.Code != txn.ReasonNone:
		if !b.staged {
			return txn.Decide{}, false
		}
		return txn.Decide{Decision: txn.Abort, Reason: b.abort}, true
	case len(b.votes) == 0:
		return txn.Decide{}, false // still Active: its branches are not sealed
	}
	var readOnly []int
	for i, v := range b.votes {
		switch v {
		case txn.VoteNone:
			return txn.Decide{}, false
		case txn.VoteReadOnly:
			readOnly = append(readOnly, i+1)
		}
	}
	return txn.Decide{Decision: txn.Commit, ReadOnly: readOnly}, true
}
