package txn

// Contradicted reports whether an operator has resolved this prepared branch with the opposite of the decision.
// Someone may have acted on that, so only an operator may end the branch.
func Contradicted(tx *Transaction, participant string, branch int) bool {
	if n := tx.Branch(participant); n == 0 || n != branch {
		return false
	}
	as := tx.Branches[branch-1].Resolved
	return as != Undecided && as != tx.Decision()
}

// Claimant names the participant that may own a branch which a different participant holds
// prepared, if that claim forbids a rollback. Otherwise it returns "".
//
// A prepared branch is identified only by its txid and number. It may therefore be the
// claimant's branch, in a resource that is registered under two names, or it may be left over
// from a submission with the same txid and other content. The log does not record which.
func Claimant(tx *Transaction, participant string, branch int) string {
	if branch < 1 || branch > len(tx.Branches) {
		return ""
	}
	b := &tx.Branches[branch-1]
	switch {
	case b.Participant == participant, b.Mode == Deferred, b.Missing():
		return ""
	case Contradicted(tx, b.Participant, branch), tx.Decision() == Commit && !tx.Tombstone() && b.Vote != VoteReadOnly:
		return b.Participant
	default:
		return ""
	}
}

// Orphan decides how to end a prepared branch that no drive owns. It returns CommitBranch, AbortBranch, or zero
// to leave the branch alone for now. The leader must have passed a barrier since it saw the branch. tx is the
// applied state; for an unknown transaction, the caller must log a [Presume] first (R6). disclaimed means that
// the branch is proven not to be its [Claimant]'s.
func Orphan(tx *Transaction, participant string, branch int, disclaimed bool) WorkKind {
	switch {
	case !tx.State.Decided():
		return 0 // a client's retry is running the transaction
	case Contradicted(tx, participant, branch):
		return 0
	case !disclaimed && Claimant(tx, participant, branch) != "":
		// This holds for finished transactions too: a promoted standby may have the
		// prepare of a branch and not its commit.
		return 0
	case tx.Decision() == Abort:
		return AbortBranch
	case tx.Tombstone(): // an operator's commit applies to every branch that is found
		return CommitBranch
	case tx.Branch(participant) == branch && tx.Branches[branch-1].Vote != VoteReadOnly:
		return CommitBranch
	case !tx.State.Finished():
		return 0
	default:
		// The transaction has no such branch, or the branch was read-only. So this one comes from the late
		// prepare of a submission with the same txid and different content.
		return AbortBranch
	}
}
