// Package drive makes the leader's decisions about a running transaction: which calls to send, when to propose
// the decision, and which transactions to abort to end a deadlock.
//
// Package txn defines the replicated state, which every node keeps. The state here exists only on the leader and
// is lost with it, and the next leader rebuilds it from the replicated state (R13). Like txn, the package has no
// clock, randomness, logging, goroutines or I/O, so that the server and the failover simulator in this package's
// tests run the same code.
//
//   - [Drive] is the state of one transaction, which [Policy.Open] or [Policy.Resume] creates. Each event (a
//     proposal's result, a vote, a receipt, the deadline) returns the [Acts] that the caller must perform next.
//   - [Ballot] counts a drive's votes.
//   - [Contention] detects deadlocks between participants, and decides which of them are prepared sequentially.
//
// coordinator/DESIGN.md states the rules R1 to R19.
package drive
