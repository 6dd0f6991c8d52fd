package drive

import (
	"slices"

	"github.com/decree-tx/decree/fsm/txn"
)

// This file has the part of a Drive that prepares a branch while its transaction is still Active,
// so that the client can use the branch's result in later branches. The ballot opens only when the
// transaction is sealed. Until then, a yes vote is replicated alone and a no vote aborts.

func (d *Drive) active() bool { return d.tx != nil && d.tx.State == txn.Active }

// PrepareEarly requests the prepare of a branch of an Active transaction, unless it was already requested.
// Later, either the vote appears in the applied state or the transaction is decided.
func (d *Drive) PrepareEarly(branch int) Acts {
	if d.stopped || d.proposing || !d.active() {
		return Acts{}
	}
	if b := d.branches[branch-1]; !b.PreparedByLeader() || b.Vote != txn.VoteNone || d.requested[branch-1] != 0 {
		return Acts{}
	}
	d.requested[branch-1] = txn.PrepareBranch
	return Acts{Calls: []txn.Work{{Kind: txn.PrepareBranch, Branch: branch}}}
}

// onEarlyVote is OnVote for an Active transaction.
func (d *Drive) onEarlyVote(branch int, v txn.Vote, result []byte, why txn.Reason) Acts {
	if v == txn.VoteAbort {
		return d.RequestAbort(why)
	}
	if err := d.CheckResult(len(result)); err != nil {
		return d.RequestAbort(txn.Reason{Code: txn.ReasonVote, Branch: branch, Detail: err.Error()})
	}
	c := txn.RecordVote{ID: d.id, Branch: branch, Vote: v, Result: result}
	d.earlyVotes = append(d.earlyVotes, c)
	return Acts{Propose: c}
}

// unrecordedVotes returns the early votes that the applied state does not have.
func (d *Drive) unrecordedVotes() []txn.RecordVote {
	return slices.DeleteFunc(slices.Clone(d.earlyVotes), func(c txn.RecordVote) bool { return d.branches[c.Branch-1].Vote != txn.VoteNone })
}

// castEarlyVotes adds to a new ballot the early votes that were not logged before the transaction was sealed.
func (d *Drive) castEarlyVotes() {
	overtaken := d.unrecordedVotes()
	d.earlyVotes = nil
	for _, c := range overtaken {
		if len(c.Result) > 0 {
			d.addResult(c.Branch, c.Result)
		}
		d.ballot.Cast(c.Branch, c.Vote, txn.Reason{})
	}
}
