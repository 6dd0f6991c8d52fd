package txn

import "time"

// This file keeps the former names of exported identifiers.

// Deprecated: Use [Continue].
const GoesOn = Continue

// Deprecated: Use [SlowPollInterval].
const OrderedPollInterval = SlowPollInterval

// Deprecated: Use [Drive.SetRejectionReasons].
func (d *Drive) Said(votes []BranchVote) { d.SetRejectionReasons(votes) }

// Deprecated: Use [Drive.OnVote].
func (d *Drive) Voted(n int, v Vote, res []byte, why Reason) Acts { return d.OnVote(n, v, res, why) }

// Deprecated: Use [Drive.OnReceipt].
func (d *Drive) Heard(branch int, r Receipt) bool { return d.OnReceipt(branch, r) }

// Deprecated: Use [Drive.OnOtherCommand].
func (d *Drive) Noticed(f Fate, tx *Transaction) Acts { return d.OnOtherCommand(f, tx) }

// Deprecated: Use [Drive.OnOwnProposal].
func (d *Drive) Answered(c Command, f Fate, tx *Transaction, err error) Acts {
	return d.OnOwnProposal(c, f, tx, err)
}

// Deprecated: Use [Drive.HasAllReceipts].
func (d *Drive) AllHeard() bool { return d.HasAllReceipts() }

// Deprecated: Use [Drive.RequestAbort].
func (d *Drive) Withdraw(why Reason) Acts { return d.RequestAbort(why) }

// Deprecated: Use [Ballot.RequestAbort].
func (b *Ballot) Withdraw(why Reason) { b.RequestAbort(why) }

// Deprecated: Use [Drive.MatchesContent].
func (d *Drive) Same(f Fingerprint) bool { return d.MatchesContent(f) }

// Deprecated: Use [Drive.OwnsBranch].
func (d *Drive) Drives(participant string, n int) bool { return d.OwnsBranch(participant, n) }

// Deprecated: Use [Drive.PreparedSequentially].
func (d *Drive) InOrder() bool { return d.PreparedSequentially() }

// Deprecated: Use [Contention.Sequential].
func (c *Contention) Ordered(participant string) bool { return c.Sequential(participant) }

// Deprecated: Use [Contention.AnySequential].
func (c *Contention) AnyOrdered() bool { return c.AnySequential() }

// Deprecated: Use [Contention.OnConflict].
func (c *Contention) Conflicted(now Time, d *Drive, branch int, took time.Duration) {
	c.OnConflict(now, d, branch, took)
}

// Deprecated: Use [Transaction.AbortedBeforeStaging].
func (t *Transaction) Overtaken() bool { return t.AbortedBeforeStaging() }
