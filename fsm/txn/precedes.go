package txn

// Precedes reports whether a is an earlier state of the same transaction than b. Branches, votes and receipts
// only accumulate, and State only moves forward. The exception is a tombstone that gets more branches and is
// unfinished again, which is why the number of branches is compared first. A Resend also goes back.
func Precedes(a, b *Transaction) bool {
	switch {
	case countPresent(a) != countPresent(b):
		return countPresent(a) < countPresent(b)
	case a.Resends() != b.Resends():
		return a.Resends() < b.Resends()
	case a.State != b.State:
		return a.State < b.State
	case a.State == Active:
		return countVotes(a) < countVotes(b)
	case countHeuristic(a) != countHeuristic(b):
		return countHeuristic(a) < countHeuristic(b)
	default:
		return countOwed(a) > countOwed(b) || countResolved(a) < countResolved(b)
	}
}

func countVotes(t *Transaction) (n int) {
	for i := range t.Branches {
		if t.Branches[i].Vote != VoteNone {
			n++
		}
	}
	return n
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
