package txn

import "fmt"

// WorkKind is the kind of a piece of pending work.
type WorkKind uint8

// AwaitClient needs nothing from the leader except an abort at the deadline.
const (
	AwaitClient   WorkKind = iota + 1 // wait for the client to enlist, commit or abort
	PrepareBranch                     // ask the branch to prepare
	DecideOutcome                     // the replicated votes are sufficient: propose the decision
	CommitBranch                      // deliver the commit
	AbortBranch                       // deliver the abort
)

var workNames = [...]string{"none", "await-client", "prepare", "decide", "commit", "abort"}

func (k WorkKind) String() string { return enumName(workNames[:], int(k)) }

// Work is one pending step of a transaction.
type Work struct {
	Kind   WorkKind
	Branch int // from 1; 0 for AwaitClient and DecideOutcome
}

func (w Work) String() string {
	if w.Branch == 0 {
		return w.Kind.String()
	}
	return fmt.Sprintf("%s branch=%d", w.Kind, w.Branch)
}

// Pending lists a transaction's remaining work, by branch number. The list is derived from replicated state and
// never stored, so a new leader recovers with the same code that it uses in normal operation (R13).
//
// It does not include the abort of an undecided transaction at its deadline, which the caller must schedule.
func Pending(t *Transaction) []Work {
	switch t.State {
	case Active:
		return []Work{{Kind: AwaitClient}}
	case Preparing:
		return pendingVotes(t)
	case Committing:
		return pendingDelivery(t, CommitBranch)
	case Aborting:
		return pendingDelivery(t, AbortBranch)
	default:
		return nil
	}
}

func pendingVotes(t *Transaction) []Work {
	var work []Work
	for i, b := range t.Branches {
		if b.Vote == VoteAbort {
			return []Work{{Kind: DecideOutcome}} // one no vote is enough
		}
		if b.Vote == VoteNone && b.PreparedByLeader() {
			work = append(work, Work{PrepareBranch, i + 1})
		}
	}
	if len(work) == 0 {
		return []Work{{Kind: DecideOutcome}}
	}
	return work
}

func pendingDelivery(t *Transaction, kind WorkKind) []Work {
	work := make([]Work, 0, len(t.Branches))
	for i, b := range t.Branches {
		if b.Owed() {
			work = append(work, Work{kind, i + 1})
		}
	}
	return work
}

// newWork returns the work that is pending for next but was not for prev. Within one State, pending work only
// shrinks, and no two States share a kind of work.
func newWork(prev, next *Transaction) []Work {
	if prev != nil && prev.State == next.State {
		return nil
	}
	return Pending(next)
}
