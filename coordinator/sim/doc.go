// Package sim simulates whole clusters in virtual time. It runs real nodes with real Raft over an in-memory
// network and disks, and makes their leaders fail repeatedly while clients and participants misbehave.
//
// A [World] is one cluster in one testing/synctest bubble. The seed in its [Plan] determines the faults, the
// clients' requests and timeouts, the participants' responses, and the latencies of links and disks. At the end
// the world repairs all faults, waits for all transactions to finish, and runs an audit. The clients' history
// must be linearizable, nodes and participants must agree on every outcome, and each branch must have taken
// effect exactly once if it committed and never otherwise.
//
// In two of five worlds, participants lock a few hot rows, so that prepares wait and deadlock. Only a
// transaction that has waited for a lock may be aborted for a deadlock.
//
// In one of five worlds, two participants are databases that lose their latest commits and sometimes get them
// back. Exactly the missing commits must be reported as damage, before any read of that database succeeds.
//
// In the other two, an application has XA resources, and its instances die or freeze at any step. Every branch must
// follow the decision or be reported as damage, and no message may commit before its rows.
//
// Every seventh world is instead a bank whose transfers run in batches (R18), through database crashes.
// Replaying the committed transfers one by one must give the balances, the clients' results and
// the order of the messages. TestBatchesMeetEveryFeature also restores such worlds from backups.
//
// The databases keep marker rows. None of those worlds may halt, report a lost log or pause a participant, even when
// all nodes restart while a database is down (R19).
//
// TestCommitsSurviveDisasters runs -sim.disasters worlds with two disasters each. A disaster rolls back one, two or all
// disks, loses them all, or only restarts all nodes. Its circumstances are drawn independently: paused and unreachable
// databases, a live copy or a rehearsal, a new empty cluster, and an operator who decides, accepts keys or dismisses
// the loss without waiting. -sim.without leaves some of them out, which shows the ones that a failure needs. An
// operator then recovers a node or restores any earlier backup, while leaders crash and clients retry.
//
// That audit reads the ledgers, whether or not the cluster can. No commit may be reported as aborted, undone or
// repeated. A forced abort excuses the abort of that commit, but not a second run, and a dismissal excuses the payments
// of its own disaster. A copy must never raise a fence. New keys must then commit, except after a dismissal and in
// every fifth world, whose databases have deleted rows that the scan needs.
//
// Clients also run consistent reads at any node that believes that it is the leader. A successful read must
// have seen exactly the commits up to its position, which must cover every commit that a client had learned of
// before the read began (R16). A read may fail only with a retryable error, and it must succeed once the faults
// have ended.
//
// A failover is counted when a leader starts coordinating in a new term after a fault or a repair. A fault that
// does not change the term is not counted.
//
// TestFailovers runs worlds in parallel until it reaches -sim.failovers, whose default depends on the
// tier. It prints its first seed, which -sim.seed reuses. -sim.world sets the failovers per
// world, and -sim.story prints each world's event log. A failed world saves its event log, its history and the
// command that reruns it under DECREE_SIM_DIR, or else under the temporary directory.
//
// A seed reproduces the plan of faults, transactions and responses for each round, but not the interleaving.
// The Go scheduler orders goroutines that are ready at the same virtual time, which changes who gets each value
// from a shared random source, and Raft has its own source for election timeouts. Leaders therefore differ
// between runs, and a violation recurs often but not always. Only the simulator in coordinator/internal/drive
// replays exactly.
package sim
