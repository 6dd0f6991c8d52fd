package txn

import "slices"

// FoundBranch is a branch that a participant has shown after a restore: as a marker row, in its list of prepared
// branches, or in a status.
type FoundBranch struct {
	Participant string
	Number      int      // from 1
	Ended       Decision // Undecided while it is prepared
}

// missingBranch takes the place of a branch that has not been found although one with a higher number has. It is never
// owed, and the branch replaces it if it is found later.
var missingBranch = Branch{Found: true, Vote: VoteReadOnly}

// Missing reports whether the branch only keeps a number free. It has no participant.
func (b Branch) Missing() bool { return b.Found && b.Participant == "" }

// MayHaveMoreBranches reports whether a marker row or an operator has decided the transaction without the list of its
// branches, so that any participant may have one.
func (t *Transaction) MayHaveMoreBranches() bool {
	return t.Tombstone() && (t.Decision() == Commit || t.Reason.Code == ReasonOperator)
}

// Lacks reports whether an [Adopt] with these branches would add one to the transaction, or damage.
func (t *Transaction) Lacks(found ...FoundBranch) bool { return withFound(At{}, t, found) != t }

// withFound returns t with the found branches, or t itself if they add nothing. Those of an undecided transaction are
// all owed, so that the delivery of its decision finds any damage.
func withFound(at At, t *Transaction, found []FoundBranch) *Transaction {
	mayAdd := func(f FoundBranch) bool { return t.Branch(f.Participant) != f.Number || t.contradicts(f) }
	if !slices.ContainsFunc(found, mayAdd) { // A repeated scan asks this about every row.
		return t
	}
	next, changed := t.clone(), false
	// Two participants can lead to the same resource and show the same branches, so those that fit come first.
	for _, f := range found {
		changed = next.addFound(f) || changed
	}
	for _, f := range found {
		changed = next.addContradiction(f) || changed
	}
	if !changed {
		return t
	}
	if !next.State.Decided() {
		return next
	}
	next.Recovered = true
	if next.State.Finished() && countOwed(next) == 0 {
		return next
	}
	next.State, next.Finished = Committing, Stamp{}
	if t.Decision() == Abort {
		next.State = Aborting
	}
	return finishIfDelivered(at, next)
}

// addFound adds a branch under its own number, and reports whether it has changed t, which must be an unshared copy.
func (t *Transaction) addFound(f FoundBranch) bool {
	n := t.Branch(f.Participant)
	switch {
	case n == f.Number:
		return t.contradicts(f) && t.Branches[n-1].setCommitted()
	case n != 0, !t.Tombstone() && t.State != Active, f.Number <= len(t.Branches) && !t.Branches[f.Number-1].Missing():
		return false
	}
	for len(t.Branches) < f.Number {
		t.Branches = append(t.Branches, missingBranch)
	}
	b := Branch{Participant: f.Participant, Found: true}
	if t.State.Decided() {
		b.Receipt = normalizeReceipt(t.Decision(), endedAs[f.Ended])
	}
	t.Branches[f.Number-1] = b
	return true
}

var endedAs = [...]Receipt{Undecided: ReceiptNone, Commit: HeuristicCommit, Abort: HeuristicAbort}

// addContradiction records a commit under an abort whose number does not fit the log, because the txid was used with
// other content. A wrong number is better than unreported damage.
func (t *Transaction) addContradiction(f FoundBranch) bool {
	if !t.contradicts(f) || slices.ContainsFunc(t.Branches, Branch.committed) {
		return false
	}
	n := t.Branch(f.Participant)
	if n == 0 && len(t.Branches) < MaxBranches {
		t.Branches = append(t.Branches, Branch{Participant: f.Participant, Found: true})
	}
	if n == 0 {
		n = len(t.Branches)
	}
	return t.Branches[n-1].setCommitted()
}

func (t *Transaction) contradicts(f FoundBranch) bool {
	return t.Decision() == Abort && f.Ended == Commit
}

// committed reports whether the log already says that a branch of an aborted transaction has committed.
func (b Branch) committed() bool { return b.Receipt == HeuristicCommit || b.Resolved == Commit }

// setCommitted marks a branch of an aborted transaction as damaged, and reports whether that is new. It discards a
// resolution that an operator made without this proof.
func (b *Branch) setCommitted() bool {
	if b.committed() {
		return false
	}
	b.Receipt, b.Resolved, b.Vote = HeuristicCommit, Undecided, VoteNone
	return true
}

// countPresent returns the number of branches that are not missing.
func countPresent(t *Transaction) (n int) {
	for i := range t.Branches {
		if !t.Branches[i].Missing() {
			n++
		}
	}
	return n
}

func countHeuristic(t *Transaction) (n int) {
	for i := range t.Branches {
		if t.Branches[i].Receipt.Heuristic() {
			n++
		}
	}
	return n
}
