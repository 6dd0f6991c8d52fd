package txn

import "strings"

// MaxLineage bounds the record that a driver keeps about a participant's servers, in bytes.
const MaxLineage = 4 << 10

// InstanceOf returns the running database that such a record describes, or "". A record names one by being a
// JSON object whose first member is "instance".
func InstanceOf(record string) string {
	rest, ok := strings.CutPrefix(record, `{"instance":"`)
	if !ok {
		return ""
	}
	instance, _, _ := strings.Cut(rest, `"`)
	return instance
}

// ReportLoss records that a participant has lost a commit that it acknowledged, for example in a failover or a
// restore. The decision does not change (R1), and the branch is marked as damaged (R9).
type ReportLoss struct {
	ID     TxID
	Branch int // from 1
	// Withdraw takes back the unresolved damage of a finished transaction, because the commit is there again.
	Withdraw bool
	// Possible means that the commit may be lost, and that only an operator can find out. The receipt becomes
	// HeuristicHazard instead of HeuristicAbort.
	Possible bool
}

// Transaction implements [Command].
func (c ReportLoss) Transaction() TxID { return c.ID }

func reportLoss(t *Transaction, c ReportLoss) (*Transaction, error) {
	from, to := Done, HeuristicAbort
	if c.Possible {
		to = HeuristicHazard
	}
	if c.Withdraw {
		from, to = to, from
	}
	switch {
	case t == nil:
		return nil, ErrUnknown
	case !t.State.Decided():
		return nil, ErrUndecided
	case c.Branch < 1 || c.Branch > len(t.Branches):
		return nil, ErrNoSuchBranch
	case t.Decision() != Commit || t.Branches[c.Branch-1].Receipt != from,
		c.Withdraw && (!t.State.Finished() || t.Branches[c.Branch-1].Resolved != Undecided):
		return t, nil
	}
	next := t.clone()
	next.Branches[c.Branch-1].Receipt, next.Branches[c.Branch-1].Unconfirmed = to, false
	return next, nil
}
