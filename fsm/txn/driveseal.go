package txn

// Unsealed returns the state of an interactive transaction that can still be sealed, and otherwise nil. Before
// the Stage entry is applied, that state has only the txid and the proposed branches.
func (d *Drive) Unsealed() *Transaction {
	switch {
	case d.tx == nil:
		return d.opening
	case d.active():
		return d.tx
	}
	return nil
}

// WithCommit makes a Prepare command commit the transaction too, if no vote is missing after it and no abort
// was requested. Like any commit, the command may be proposed right behind the Stage entry (R4). The caller
// proposes it and passes the result to [Drive.OnOtherCommand].
func (d *Drive) WithCommit(c Prepare) Prepare {
	if d.stopped || d.proposing || d.Unsealed() == nil || d.ballot.abort.Code != ReasonNone {
		return c
	}
	if sealed, err := prepare(At{}, d.Unsealed(), c); err == nil && allVotedYes(sealed.Branches) {
		c.CommitBranches = len(sealed.Branches)
	}
	return c
}
