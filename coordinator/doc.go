// Package coordinator runs two-phase commit while its node is the leader. DESIGN.md follows one commit through the code,
// and states the rules R1 to R19.
//
// # The algorithm
//
// A term is one leader's work in its epoch. Each transaction in progress has a drive, which takes these steps:
//
//  1. Admit (submit.go). A txid or key that is known joins its drive or gets its stored outcome. A new transaction is
//     checked against the limits, and waits until its participants have capacity.
//  2. Prepare (drive.go, participantqueue.go). The drive sends the prepares in parallel, and proposes the staging, which
//     logs the branches. If the votes are expected soon, the staging waits to share the decision's entry (staging.go).
//     The prepares wait for the staging instead if a later leader could not find their branches without it (R4).
//     A service's records share the entries of the staging and the decision (journal.go, voterecord.go). In an
//     interactive transaction, the application prepares some branches itself (interactive.go, enlist.go, seal.go).
//  3. Decide. After the last yes vote the drive proposes a commit. After a no vote, a failed prepare or the deadline,
//     it proposes an abort. The first decision that the state machine stores is final, and is the commit point.
//  4. Deliver (delivery.go). The drive sends the applied decision to each branch until that acknowledges it, and logs the
//     receipts with a later entry (receipts.go). The client gets its response after the last acknowledgement, or earlier
//     if it has asked only for the decision or the remaining deliveries are stalled (waiting.go).
//
// A new leader resumes (term.go). It starts a drive from each unfinished transaction in the applied state, with the
// same txn.Pending that advances a transaction in normal operation. What that does depends on when the old leader died:
//
//   - Before the staging was replicated, the log has nothing, and the prepared branches are orphans. Either the client's
//     retry stages the txid and takes them over, or the orphan scan (internal/reconcile/orphans.go) logs an abort and
//     rolls them back. The command that reaches the log first wins.
//   - Before the decision was replicated, the drive prepares again in the remaining time. A participant that responds
//     repeats its vote (R8). No decision has been revealed, so either one is safe. If the log has omitted the payloads,
//     the drive aborts instead (see txn.Stage.WithoutPayloads).
//   - After that, the drive delivers the decision to every branch without a logged receipt. A participant answers a
//     repeated commit from its own record (R9).
//
// # Invariants
//
// A failover neither loses nor flips a decision, because:
//
//   - Only the state machine decides, and only once (R1).
//   - No participant or client receives a decision before it is applied on this node (R2). A majority then has the
//     entry, Raft elects only a node that has it, and a new leader applies all earlier entries before its term starts.
//   - A deposed leader may keep running, but the state machine rejects the commands of its epoch (R3). It can therefore
//     deliver only decisions that its successor has too. On one node, a term starts only after the last one has ended.
//   - A drive whose proposal may or may not have been logged proposes and sends nothing more. Once the leader has applied
//     all committed entries, the drive is replaced from that state (R5; stopped.go).
//   - A decided transaction stays unfinished until the log has a receipt for each branch that is owed the decision (R10).
//   - All state in this package may be lost at any moment: calls in flight, votes, retries and waiting clients (R13).
//
// This argument assumes that the log itself is intact. If it may have lost entries, package reconcile delays aborts and
// new runs (R19; see delayAbort), and the transactions that a restore has left undecided get no drive (R15). If it has
// lost commits, the cluster halts: the term ends, and the next one in the same epoch only reports known outcomes.
//
// # Concurrency
//
// One lock guards the term and its drives. It is never held while calling a participant or waiting for the log. Under
// it, an event goes to a pure package (drive, prepare or delivery), and the term carries out the work that results.
//
// The leader's other jobs are packages with their own state and locks (jobs.go). They reach transactions only through
// the methods of port, and log their own records through Config.Databases and Config.Recovery. Locks are taken in this
// order: that of xarecovery, the term's, those of the other jobs, and those of drivers.Pool and leader.Env.
package coordinator
