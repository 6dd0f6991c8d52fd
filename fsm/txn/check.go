package txn

import (
	"errors"
	"fmt"
)

// Check returns an error if t is a state that [Step] cannot produce. A snapshot that contains one is corrupt.
func (t *Transaction) Check() error {
	if t.State < Active || t.State > Aborted {
		return fmt.Errorf("invalid state %s", t.State)
	}
	if err := t.checkStamps(); err != nil {
		return err
	}
	if err := t.checkBranches(); err != nil {
		return err
	}
	switch {
	case t.Tombstone() && t.Decision() == Undecided:
		return fmt.Errorf("the transaction is %s, but its content is unknown", t.State)
	case (t.Decision() == Abort) != (t.Reason.Code != ReasonNone):
		return fmt.Errorf("the transaction is %s with reason %s", t.State, t.Reason)
	case t.State == Active && !t.Interactive:
		return errors.New("the transaction is Active, but not interactive")
	case t.Key() != "" && (t.Tombstone() && !t.Interactive || CheckKey(t.Key()) != nil || !matchesKey(t.ID, t.Owner, t.Key())):
		return fmt.Errorf("the key %q does not belong to this transaction", t.Key())
	case t.extra().Batch != TxID{} && (t.Interactive || t.Decision() != Commit):
		return fmt.Errorf("the transaction is %s, but has a batch", t.State)
	case t.Secret() != "" && (!t.Interactive || CheckSecret(t.Secret()) != nil):
		return errors.New("the transaction has an invalid secret")
	case t.Value() != nil && (!t.Interactive || t.State == Active || t.Decision() == Abort || len(t.Value()) > MaxValue):
		return fmt.Errorf("the transaction is %s, but has a value of %d bytes", t.State, len(t.Value()))
	}
	return nil
}

func (t *Transaction) checkStamps() error {
	switch {
	case t.Staged == Stamp{}:
		return errors.New("the transaction has no creating log entry")
	case t.State.Decided() != (t.Decided != Stamp{}):
		return fmt.Errorf("the transaction is %s, but its deciding entry is %d", t.State, t.Decided.Index)
	case t.State.Finished() != (t.Finished != Stamp{}):
		return fmt.Errorf("the transaction is %s, but its finishing entry is %d", t.State, t.Finished.Index)
	}
	return nil
}

func (t *Transaction) checkResults() error {
	last := 0
	for _, r := range t.Results() {
		switch {
		case r.Branch <= last || r.Branch > len(t.Branches):
			return fmt.Errorf("%w: %d has a result", ErrNoSuchBranch, r.Branch)
		case len(r.Result) == 0 || len(r.Result) > MaxResult:
			return fmt.Errorf("branch %d has a result of %d bytes, expected 1 to %d", r.Branch, len(r.Result), MaxResult)
		case t.Decision() != Commit && (t.Decision() == Abort || t.Branches[r.Branch-1].Vote == VoteNone && !t.Branches[r.Branch-1].External):
			return fmt.Errorf("the transaction is %s, but branch %d has a result", t.State, r.Branch)
		}
		last = r.Branch
	}
	if n := ResultsSize(t.Results()); n > MaxResults {
		return fmt.Errorf("the results total %d bytes; the limit is %d", n, MaxResults)
	}
	return nil
}

func (t *Transaction) checkBranches() error {
	if len(t.Branches) > 0 || t.State == Preparing || t.Decision() == Commit && !t.Tombstone() {
		if err := checkBranches(t.Branches); err != nil {
			return err
		}
	}
	if err := t.checkResults(); err != nil {
		return err
	}
	owed := false
	for i, b := range t.Branches {
		owed = owed || b.Owed()
		if t.State.Decided() && (b.Payload != nil || b.Trace != "") && !b.keepsPayload() {
			return fmt.Errorf("branch %d still has its payload after the decision", i+1)
		}
		if b.Resolved > Abort || b.Resolved != Undecided && (!t.State.Decided() || b.Receipt == Done || b.Vote == VoteReadOnly) {
			return fmt.Errorf("branch %d is resolved as %s, but did not need resolving", i+1, b.Resolved)
		}
		if len(b.Record) > MaxRecord || b.Record != "" && (!b.Journaled && !b.External || t.State.Decided() && !b.keepsRecord()) {
			return fmt.Errorf("branch %d has a record of %d bytes that it cannot have", i+1, len(b.Record))
		}
		if b.Last && !b.Journaled || b.Resendable && b.Mode == Prepared || b.Resends > 0 && !b.Resendable {
			return fmt.Errorf("branch %d is prepared last or resendable, which its mode does not allow", i+1)
		}
		if b.Unconfirmed && (b.Receipt != Done || t.Decision() != Commit) {
			return fmt.Errorf("branch %d is unconfirmed, but does not count as committed", i+1)
		}
		if b.Missing() && b.Vote != VoteReadOnly {
			return fmt.Errorf("branch %d has no participant", i+1)
		}
		if b.Joined && !b.External {
			return fmt.Errorf("branch %d is joined, but not external", i+1)
		}
		if !t.State.Decided() && b.Receipt != ReceiptNone {
			return fmt.Errorf("branch %d has a receipt before the decision", i+1)
		}
		if t.Decision() == Commit && b.Vote == VoteAbort {
			return fmt.Errorf("the transaction is %s, but branch %d voted no", t.State, i+1)
		}
	}
	if t.State.Decided() && owed == t.State.Finished() {
		return fmt.Errorf("the transaction is %s, which is inconsistent with pending deliveries = %t", t.State, owed)
	}
	return nil
}
