// Package participants defines the contract between decree and the resources that take part in its
// transactions, such as databases and services. [Drivers] is the registry of drivers.
//
// A driver must implement two interfaces:
//   - [Driver] checks a configuration and opens a participant.
//   - [Participant] prepares, commits and aborts one [Branch] of each transaction, and lists prepared branches.
//
// Facts about a driver, such as its mode or its own timeout, are fields of [Traits]. A driver that differs
// from the defaults returns them from a method:
//
//	func (Driver) Traits() participants.Traits {
//		return participants.Traits{Timeout: func([]byte) time.Duration { return time.Minute }}
//	}
//
// Everything else is an optional operation, which decree uses if it is implemented. On the Driver:
//   - [Prober] checks the resource when it is registered.
//   - [LocalChecker] reports a secret or file that a node lacks, before that node becomes the leader.
//   - [PayloadChecker] rejects an invalid payload when it is submitted.
//   - [SQLDriver] returns the statements with which an application runs a branch on its own connection.
//
// On the Participant, to run transactions:
//   - [Starter] makes a call without a goroutine.
//   - [RunCommitter] commits several branches that share a key in one call.
//   - [Batcher] runs the branches of several transactions in one prepared branch.
//   - [Confirmer] checks that an application has prepared its branch.
//   - [Validator] checks a branch's reads, so that transactions are serializable across participants.
//   - [LockReporter] reports lock waits, so that decree can detect deadlocks.
//   - [Snapshotter] takes part in consistent reads.
//   - [StatusReporter] proves the outcome of a branch.
//   - [CommitChecker] checks that commits have survived a failover.
//
// On the Participant, for operators:
//   - [FitnessChecker] reports what makes the resource unusable or unsafe.
//   - [HolderLister] and [LeftoverLister] list the other sessions and branches that hold locks.
//   - [Describer] shows what a delivery sends, and [Redirector] sends it elsewhere.
//
// In return, decree replicates two small records for a driver: a [Journal] for each branch, and a [Lineage]
// for each participant.
//
// Each built-in driver is a subpackage of this one and passes the conformance suite in package
// participanttest. Rule numbers, such as R8, refer to the protocol rules in coordinator/DESIGN.md.
package participants
