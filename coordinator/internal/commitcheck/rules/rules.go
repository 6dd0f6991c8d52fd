// Package rules decides how the leader finds the commits that a database acknowledged and then lost, for
// example in a failover or a restore (R9). It is pure: statuses and the time go in, and queries, losses and
// withdrawals come out. It has no locks, goroutines or clocks, and the caller serializes all calls.
//
// Every commit leaves a marker row in its database. Two checks look for these rows:
//
//   - A confirmation ([Recent]) runs every second and in every consistent read. A database that goes back in time
//     loses its newest commits first, so a confirmation asks only for those. If one is missing, it makes a full
//     check due.
//   - A full check ([Watch]) asks for every commit back to the horizon. It commits the branches that are prepared
//     again, reports the missing ones as damage, and withdraws the damage of those that are back. It runs when it
//     is due, when the registration has changed, on request, and once in each term.
//
// The participant's txn.Lineage holds everything that must survive a change of leader. The invariants are:
//
//  1. A loss is reported only while the lineage says that a check is due, and only a check that began after the
//     latest reason for it clears that. The next leader therefore repeats a check that did not finish, and
//     consistent reads fail until then.
//  2. A commit is reported as lost only if two queries, [SecondLook] apart, prove that it is missing, and the
//     registration did not change meanwhile.
//  3. A database may delete the marker rows before its horizon, so the horizon does not advance while a commit is
//     waiting to be checked under any name that uses the same marker table.
//  4. A driver replaces the record of the primary only if it has seen the present one.
//  5. From the discovery of a restore in place until a check that an operator has asked for, the participant is paused,
//     and no commit that may have written to the new marker table counts as intact; see tables.go.
package rules

import (
	"time"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
)

const (
	// ConfirmInterval bounds how long a loss goes unnoticed, unless the database is one of many idle ones on
	// its server; see participants.ServerSharer.
	ConfirmInterval = time.Second
	// RetryDelay is the delay before a failed step of a full check is retried.
	RetryDelay = 500 * time.Millisecond
	// SecondLook is the delay before a missing commit is looked for again and reported. While MySQL loads a
	// dump, each table is briefly empty before it is locked.
	SecondLook = 250 * time.Millisecond
	// HorizonStep is the smallest advance of a database's horizon that is worth a log entry.
	HorizonStep = 10 * time.Second
)

// Cluster is the applied state that the checks of all databases share.
type Cluster struct {
	txn.Cluster
	Index uint64 // of the last applied entry
	// PausesRestores is true if a restore in place pauses its participant.
	PausesRestores bool
}

// Database is a registered participant. It is checked once its driver has recorded a server.
type Database struct {
	participants.Registration
	Lineage txn.Lineage
}

// HasServer reports whether the driver has recorded a server.
func (d Database) HasServer() bool { return d.Lineage != txn.Lineage{} }

// due reports whether the log requires a full check.
func (d Database) due() bool { return d.Lineage.Unchecked != 0 }

func (d Database) branch(tx *txn.Transaction) *txn.Branch { return &tx.Branches[tx.Branch(d.Name)-1] }

// Expects reports whether the database should have the marker row of a committed transaction, unless it has deleted it.
func (d Database) Expects(tx *txn.Transaction) bool {
	b := d.branch(tx)
	return b.Receipt == txn.Done && b.Resolved == txn.Undecided && beganAt(tx) > d.Lineage.Since
}

// BranchesAt returns the branch that each transaction has at a participant.
func BranchesAt(participant string, txs ...*txn.Transaction) []txn.BranchID {
	ids := make([]txn.BranchID, len(txs))
	for i, tx := range txs {
		ids[i] = txn.BranchID{ID: tx.ID, Branch: tx.Branch(participant)}
	}
	return ids
}

// CommitCheck counts the commits that were not intact.
type CommitCheck struct {
	Lost      int // reported as damage
	Completed int // found prepared, and committed again
	Unknown   int // the participant no longer has proof either way
	// PossiblyLost are reported as damage with an unknown outcome.
	PossiblyLost int
}

// Verification is the result of a full check. Lost and PossiblyLost include unresolved damage that was reported earlier.
type Verification struct {
	CommitCheck
	Intact  int
	Oldest  txn.Time // of the oldest txid that could be checked, or zero
	Horizon txn.Time // earlier txids were not checked
}

// Add includes the result for some other commits.
func (v *Verification) Add(other Verification) {
	v.Intact += other.Intact
	v.Lost += other.Lost
	v.Completed += other.Completed
	v.Unknown += other.Unknown
	v.PossiblyLost += other.PossiblyLost
	v.Horizon = max(v.Horizon, other.Horizon)
	if v.Oldest == 0 || other.Oldest != 0 && other.Oldest < v.Oldest {
		v.Oldest = other.Oldest
	}
}
