// Package fsm is decree's replicated state machine. It wraps the protocol of package txn in a
// raft.FSM. DESIGN.md explains the design.
//
// The package defines the format of log entries and snapshots. It stores the transactions, the
// registered participants and the epoch, enforces retention, and serves reads. It makes no protocol
// decisions: it passes each transaction command to [txn.Step] and each entry header to
// [txn.Cluster].
//
// Every node must compute the same state from the same log (R12). [Machine.Apply] therefore uses no
// clock, randomness or map iteration, and does no I/O except on the history store. A committed
// entry that cannot be decoded stops the node through [Options.Halt]. To keep such entries out of
// the log, [Encode] decodes its own output before the leader proposes it.
//
// # Finished transactions
//
// Finished transactions are retained so that a client that retries gets the same result. They are
// stored on disk as encoded records (history.go).
//
// # Concurrency
//
// Raft calls Apply, ApplyBatch, Snapshot and Restore from one goroutine. All other methods are safe
// for concurrent use. A lookup of one transaction or participant briefly holds a read lock. A scan
// clones the trees, which copies a few pointers, and then reads without a lock. Returned values are
// shared and must not be modified.
package fsm
