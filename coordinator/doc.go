// Package coordinator runs two-phase commit while its node is the leader. DESIGN.md follows one commit through the code,
// and states the rules R1 to R19.
//
// # The algorithm
//
// A term is the work of one leader in one epoch. It has a drive for each unfinished transaction, which takes these steps:
//
//  1. Admit (submit.go). A txid or key that is known joins its drive or gets its stored outcome. A new transaction is
//     checked against the limits. Up to here, a refusal leaves no trace.
//  2. Prepare (drive.go, participantqueue.go). The drive proposes the staging, which logs the branches, and sends the
//     prepares in parallel. They wait for the staging only if a participant could not list them after a crash. In an
//     interactive transaction, the application prepares some branches itself (interactive.go, seal.go).
//  3. Decide. After the last yes vote the drive proposes a commit. After a no vote, a failed prepare or the deadline,
//     it proposes an abort. The state machine applies the first decision in the log, which is the commit point.
//  4. Deliver (delivery.go). The drive sends the applied decision to each branch until that acknowledges it. It then
//     responds to the client (waiting.go), and logs the receipts with a later entry (receipts.go).
//
// A new leader resumes (term.go). It starts a drive from each unfinished transaction in the applied state, with the
// same txn.Pending that advances a transaction in normal operation. If the old leader died
//
//   - before the staging was replicated, the log has nothing. The client's retry runs as a new transaction. Without
//     one, the orphan scan logs an abort and rolls the prepared branches back.
//   - before the decision was replicated, the drive prepares again in the remaining time. It gets the same votes, or
//     aborts at the deadline.
//   - after that, the drive delivers the decision to every branch without a logged receipt. A participant answers a
//     repeated commit from its own record.
//
// # Invariants
//
// A failover neither loses nor flips a decision, because:
//
//   - Only the state machine decides, and only once (R1).
//   - No participant or client receives a decision before it is applied on this node, so every later leader has it (R2).
//   - Every command carries the term's epoch, and the state machine rejects those of an earlier one. A term starts
//     only after all goroutines of the last one have ended (R3).
//   - A drive whose proposal may or may not have been logged proposes and sends nothing more. After a barrier, it is
//     replaced from the applied state (R5; stopped.go).
//   - A drive ends only when the log has a receipt for each branch that is owed the decision (R10).
//   - All state in this package may be lost at any moment: calls in flight, votes, retries and waiting clients (R13).
//
// # Concurrency
//
// One lock guards the term and its drives. It is never held while calling a participant or waiting for the log. Under
// it, an event goes to a pure package (drive, prepare or delivery), and the term carries out the work that results.
//
// The leader's other jobs are packages with their own state and locks (jobs.go). They reach the term only through the
// methods of port. The term's lock comes before theirs, except in XA recovery, which the term never calls with it held.
package coordinator
