package txn

import "strings"

// Ballot collects one transaction's votes and abort requests on the leader. It is not replicated: a new leader
// sends the prepares again (R13). It is not safe for concurrent use.
type Ballot struct {
	votes  []Vote
	abort  Reason // the first reason to abort; ReasonNone while there is none
	staged bool
}

// NewBallot returns a ballot that holds the branches' replicated votes. A ballot without branches, which is
// used for an Active transaction, can only end in an abort.
func NewBallot(branches []Branch) Ballot {
	b := Ballot{votes: make([]Vote, len(branches))}
	for i, br := range branches {
		if br.Mode == Deferred {
			b.votes[i] = VoteCommit // a deferred branch is not prepared and cannot vote no
			continue
		}
		if br.Vote != VoteNone {
			b.Cast(i+1, br.Vote, Reason{Code: ReasonVote, Branch: i + 1, Detail: "the application voted no"})
		}
	}
	return b
}

// allVotedYes reports whether the replicated votes of a sealed transaction are enough to commit it.
func allVotedYes(branches []Branch) bool {
	ballot := NewBallot(branches)
	verdict, _ := ballot.Verdict()
	return verdict.Decision == Commit
}

// setRejectionReason replaces the generic reason for an external branch's no vote with the application's own.
func (b *Ballot) setRejectionReason(votes []BranchVote) {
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
func (b *Ballot) Cast(branch int, v Vote, why Reason) {
	if b.votes[branch-1] != VoteNone {
		return
	}
	b.votes[branch-1] = v
	if v == VoteAbort {
		b.RequestAbort(why)
	}
}

func (b *Ballot) hasVoted(branch int) bool { return b.votes[branch-1] != VoteNone }

// RequestAbort makes the verdict an abort. The first reason is kept, except that a no vote replaces
// ReasonUnavailable, because it carries the application's explanation.
func (b *Ballot) RequestAbort(why Reason) {
	if b.abort.Code == ReasonNone || b.abort.Code == ReasonUnavailable && why.Code == ReasonVote {
		b.abort = why
	}
}

// missingVoters names the participants that have not voted.
func (b *Ballot) missingVoters(branches []Branch, notAsked func(branch int) bool) string {
	var names []string
	for i, v := range b.votes {
		if v == VoteNone && i < len(branches) && !notAsked(i+1) {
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
func (b *Ballot) Verdict() (Decide, bool) {
	switch {
	case b.abort.Code != ReasonNone:
		if !b.staged {
			return Decide{}, false
		}
		return Decide{Decision: Abort, Reason: b.abort}, true
	case len(b.votes) == 0:
		return Decide{}, false // still Active: its branches are not sealed
	}
	var readOnly []int
	for i, v := range b.votes {
		switch v {
		case VoteNone:
			return Decide{}, false
		case VoteReadOnly:
			readOnly = append(readOnly, i+1)
		}
	}
	return Decide{Decision: Commit, ReadOnly: readOnly}, true
}
