// Package txn implements decree's protocol, two-phase commit with presumed abort, as pure functions over the
// state of one transaction.
//
// It defines a transaction's states, the commands that change them, and the work that remains in each state.
// Everything that is replicated must be deterministic, so the package has no clock, randomness, logging,
// goroutines or I/O. Time comes in as an argument or in a [Header], and side effects go out as [Work] for the
// caller to perform.
//
//   - [Step] applies one command from the Raft log to one transaction. Every node runs it and must get the same
//     result (R12). Its function decide is the commit point.
//   - [Pending] lists a transaction's remaining work from its replicated state alone, so recovery after an
//     election uses the same code as normal operation (R13).
//   - [Orphan] decides how to end a prepared branch that no drive owns.
//
// The state that only the leader has, such as the votes that it has received, is in coordinator/internal/drive.
// That package's tests run the golden transcripts in testdata, because they cover both packages.
//
// A transaction is staged when its begin record is in the log, and sealed when no more branches can be added. A
// receipt is a participant's acknowledgement of the decision, and damage is what XA calls a heuristic outcome.
// A tombstone is a decision about a transaction whose content is unknown. docs/reference/glossary.md has the full
// glossary, and coordinator/DESIGN.md states the rules R1 to R19.
package txn
