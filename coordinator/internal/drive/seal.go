package drive

import (
	"slices"

	"github.com/decree-tx/decree/fsm/txn"
)

// Unsealed returns the state of an interactive transaction that can still be sealed, and otherwise nil. Before
// the Stage entry is applied, that state has only the txid and the proposed branches.
func (d *Drive) Unsealed() *txn.Transaction {
	switch {
	case d.tx == nil:
		return d.opening
	case d.active():
		return d.tx
	}
	return nil
}

// ToValidate returns the branches that must pass validation before [Drive.WithCommit] can add a commit to c.
// It returns none if c cannot commit anyway. The caller must first have confirmed the votes in c.
func (d *Drive) ToValidate(c txn.Prepare) []int {
	if len(d.unvalidated) == 0 || d.branchesToCommit(c) == 0 {
		return nil
	}
	return slices.Clone(d.unvalidated)
}

// WithCommit makes a Prepare command commit the transaction too, if no vote is missing after it, no abort
// was requested, and validated has all serializable branches. Like any commit, the command may be proposed right
// behind the Stage entry (R4). The caller proposes it and passes the result to [Drive.OnOtherCommand].
func (d *Drive) WithCommit(c txn.Prepare, validated ...int) txn.Prepare {
	if slices.Equal(validated, d.unvalidated) {
		c.CommitBranches = d.branchesToCommit(c)
	}
	return c
}

// branchesToCommit returns the number of branches after c if all of them have then voted yes, and otherwise 0.
func (d *Drive) branchesToCommit(c txn.Prepare) int {
	if d.stopped || d.proposing || d.Unsealed() == nil || d.ballot.abort.Code != txn.ReasonNone {
		return 0
	}
	n := c.BranchesToCommit(d.Unsealed())
	if n == 0 {
		return 0
	}
	for i := range c.Branches {
		if d.policy.validates(&c.Branches[i]) {
			return 0
		}
	}
	return n
}
