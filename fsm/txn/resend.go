package txn

import "errors"

// Resend is an operator's request to deliver a decision to a service or a broker again. A damaged branch loses
// its receipt and is owed the decision once more, which reopens a finished transaction. The decision itself
// does not change (R1).
type Resend struct {
	ID     TxID
	Branch int // from 1
	// Record replaces the branch's record, as in [SaveRecord].
	Record   string
	Replaces uint32
}

// Transaction implements [Command].
func (c Resend) Transaction() TxID { return c.ID }

// ErrNotResendable rejects a Resend for a branch that is not [Branch.Resendable].
var ErrNotResendable = errors.New("decree keeps no request for this branch: it is a database's, or it began before all nodes were upgraded")

// CheckResend returns the error with which a Resend of the branch would be rejected, or nil.
func (b Branch) CheckResend() error {
	switch {
	case !b.Owed() && !b.troubled():
		return ErrSettled
	case !b.Resendable:
		return ErrNotResendable
	}
	return nil
}

func resend(t *Transaction, c Resend) (*Transaction, error) {
	switch {
	case t == nil:
		return nil, ErrUnknown
	case !t.State.Decided():
		return nil, ErrUndecided
	case c.Branch < 1 || c.Branch > len(t.Branches), c.Record != "" && !t.Branches[c.Branch-1].Journaled:
		return nil, ErrNoSuchBranch
	}
	next := t.clone()
	b := &next.Branches[c.Branch-1]
	if err := b.CheckResend(); err != nil {
		return nil, err
	}
	if RecordSum(b.Record) != c.Replaces {
		return nil, ErrRecordChanged
	}
	b.Receipt, b.Record = ReceiptNone, c.Record
	b.Resends++
	next.State, next.Finished = Committing, Stamp{}
	if t.Decision() == Abort {
		next.State = Aborting
	}
	return next, nil
}

// Resends returns how often an operator has resent the transaction's branches.
func (t *Transaction) Resends() (n int) {
	for i := range t.Branches {
		n += int(t.Branches[i].Resends)
	}
	return n
}
