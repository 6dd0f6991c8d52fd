package txn

import "time"

// This file keeps the former names of exported identifiers.

// GoesOn is the former name of [Continue].
const GoesOn = Continue

// OrderedPollInterval is the former name of [SlowPollInterval].
const OrderedPollInterval = SlowPollInterval

// Said is the former name of [Drive.SetRejectionReasons].
func (d *Drive) Said(votes []BranchVote) { d.SetRejectionReasons(votes) }

// Heard is the former name of [Drive.OnReceipt].
func (d *Drive) Heard(branch int, r Receipt) bool { return d.OnReceipt(branch, r) }

// Noticed is the former name of [Drive.OnOtherCommand].
func (d *Drive) Noticed(f Fate, tx *Transaction) Acts { return d.OnOtherCommand(f, tx) }

// Answered is the former name of [Drive.OnOwnProposal].
func (d *Drive) Answered(c Command, f Fate, tx *Transaction, err error) Acts {
	return d.OnOwnProposal(c, f, tx, err)
}

// AllHeard is the former name of [Drive.HasAllReceipts].
func (d *Drive) AllHeard() bool { return d.HasAllReceipts() }

// Withdraw is the former name of [Drive.RequestAbort].
func (d *Drive) Withdraw(why Reason) Acts { return d.RequestAbort(why) }

// Withdraw is the former name of [Ballot.RequestAbort].
func (b *Ballot) Withdraw(why Reason) { b.RequestAbort(why) }

// Same is the former name of [Drive.MatchesContent].
func (d *Drive) Same(f Fingerprint) bool { return d.MatchesContent(f) }

// Drives is the former name of [Drive.OwnsBranch].
func (d *Drive) Drives(participant string, n int) bool { return d.OwnsBranch(participant, n) }

// InOrder is the former name of [Drive.PreparedSequentially].
func (d *Drive) InOrder() bool { return d.PreparedSequentially() }

// Ordered is the former name of [Contention.Sequential].
func (c *Contention) Ordered(participant string) bool { return c.Sequential(participant) }

// AnyOrdered is the former name of [Contention.AnySequential].
func (c *Contention) AnyOrdered() bool { return c.AnySequential() }

// Conflicted is the former name of [Contention.OnConflict].
func (c *Contention) Conflicted(now Time, d *Drive, branch int, took time.Duration) {
	c.OnConflict(now, d, branch, took)
}

// Overtaken is the former name of [Transaction.AbortedBeforeStaging].
func (t *Transaction) Overtaken() bool { return t.AbortedBeforeStaging() }
