package main

import "strings"

// mutant is one deliberate bug: a piece of code in one function, and its replacement. Matching
// ignores whitespace, comments and which file holds the function.
type mutant struct {
	name   string
	rules  string // the rules that it breaks (coordinator/DESIGN.md, "Rules")
	breaks string // what goes wrong, in a sentence
	levels string // the levels that must catch it: 1 (which covers 0 and 1), 2, 3
	test   string // the test that catches it at level 1; package.Test if in another package
	in     string // package and function; a method is Type.Method
	from   string // the shortest text that occurs exactly once in the function
	to     string
}

func (m mutant) pkg() string { pkg, _, _ := strings.Cut(m.in, " "); return pkg }

func (m mutant) function() string { _, function, _ := strings.Cut(m.in, " "); return function }

func (m mutant) caughtBy() (pkg, test string) {
	if pkg, test, ok := strings.Cut(m.test, "."); ok {
		return pkg, test
	}
	return m.pkg(), m.test
}

// mutants has an entry for each rule, and one for each guard that a second guard backs up. A whole
// cluster works without such a guard, so only a focused test detects its removal. Entries are
// grouped by package.
var mutants = []mutant{
	{
		name: "abort-replaces-commit", rules: "R1", levels: "1", test: "TestAnyCommandsKeepTheRules",
		breaks: "An abort that comes second replaces the commit.",
		in:     "fsm/txn decideAbort", from: "t.State.Decided()", to: "t.Decision() == Abort",
	},
	{
		name: "late-receipt-is-not-checked", rules: "R9", levels: "1", test: "coordinator/node.TestACommitThatTheOldPrimaryAcknowledgesLateIsChecked",
		breaks: "A commit that the old primary acknowledges during the check for lost commits is never checked.",
		in:     "coordinator/internal/commitcheck/rules fullCheck.ask", from: "append(c.owed, tx.ID)", to: "c.owed[:0]",
	},
	{
		name: "commit-sent-with-the-proposal", rules: "R2", levels: "123", test: "coordinator.TestNoCommitBeforeItsEntryIsApplied",
		breaks: "Commit calls are sent when the decision is proposed, before it is applied.",
		in:     "coordinator/internal/drive Drive.OnVote", from: "return Acts{Propose: d.consider(), Calls: d.nextPrepares(), Validate: d.nextValidations()}", to: `
			a := Acts{Propose: d.consider(), Calls: d.nextPrepares(), Validate: d.nextValidations()}
			if c, ok := a.Propose.(txn.Decide); ok && c.Decision == txn.Commit && d.tx != nil {
				for i := range d.branches {
					a.Calls = d.request(a.Calls, txn.Work{Kind: txn.CommitBranch, Branch: i + 1})
				}
			}
			return a`,
	},
	{
		name: "block-commits-without-a-vote", rules: "R4", levels: "13", test: "TestPrepareCommitsOnlyWithEveryVote",
		breaks: "A block commits although a branch that it added has not been prepared.",
		in:     "fsm/txn allVotedYes", from: "b.Vote == VoteNone ||", to: "",
	},
	{
		name: "entry-of-another-epoch", rules: "R3", levels: "12", test: "coordinator/internal/drive.TestTranscripts",
		breaks: "The state machine accepts entries from any epoch.",
		in:     "fsm/txn Cluster.Admit", from: "h.Epoch != c.Epoch", to: "h.Epoch == 0",
	},
	{
		name: "commit-without-a-vote", rules: "R4", levels: "123", test: "TestBallotNeedsEveryVote",
		breaks: "The ballot proposes commit while a vote is missing.",
		in:     "coordinator/internal/drive Ballot.Verdict", from: "case txn.VoteNone: return txn.Decide{}, false", to: "case txn.VoteNone: if i == 0 { return txn.Decide{}, false }",
	},
	{
		name: "abort-before-staging", rules: "R4", levels: "1", test: "TestPreparesAreSentBeforeOrAfterStaging",
		breaks: "An abort is proposed before staging is applied, and does not name the branches.",
		in:     "coordinator/internal/drive Ballot.Verdict", from: "!b.staged", to: "false",
	},
	{
		name: "tombstone-takes-no-branches", rules: "R4", levels: "1", test: "coordinator/internal/drive.TestTombstoneAdoptsPreparedBranches",
		breaks: "A tombstone does not record the branches that an abort lists.",
		in:     "fsm/txn decideAbort", from: "t.Tombstone() && t.Decision() == Abort", to: "false",
	},
	{
		name: "unknown-decision-is-proposed-again", rules: "R5", levels: "1", test: "TestFailedProposalIsNotRepeated",
		breaks: "The drive keeps proposing after an unknown outcome.",
		in:     "coordinator/internal/drive Drive.onCommandResult", from: "return d.stop()", to: "d.proposing = false; return Acts{Propose: d.consider()}",
	},
	{
		name: "state-goes-back", rules: "R1 R5", levels: "1", test: "TestOlderStatesAreDropped",
		breaks: "A drive prefers an older response to the newer state that it read after a barrier.",
		in:     "coordinator/internal/drive Drive.advance", from: "txn.Precedes(tx, d.tx)", to: "tx == d.tx",
	},
	{
		name: "orphan-of-a-reader-is-committed", rules: "R8", levels: "1", test: "coordinator/internal/drive.TestOrphanFollowsTheLoggedDecision",
		breaks: "A transaction that is prepared under the name of a read-only branch is committed.",
		in:     "fsm/txn Orphan", from: "&& tx.Branches[branch-1].Vote != VoteReadOnly", to: "",
	},
	{
		name: "second-name-rolls-back-a-commit", rules: "R1 R7", levels: "1", test: "coordinator/internal/reconcile.TestSecondNameNeverRollsBackACommit",
		breaks: "The scan under a resource's second name rolls back a committed branch that is prepared again.",
		in:     "fsm/txn Orphan", from: "!disclaimed &&", to: "false &&",
	},
	{
		name: "finished-on-first-receipt", rules: "R10", levels: "123", test: "coordinator/internal/drive.TestTranscripts",
		breaks: "The receipt of one branch finishes the transaction.",
		in:     "fsm/txn finishIfDelivered", from: "if b.Owed() { return next }", to: "if !b.Owed() { break }; return next",
	},
	{
		name: "retry-runs-again", rules: "R11", levels: "12", test: "coordinator/internal/drive.TestTombstoneAdoptsPreparedBranches",
		breaks: "Staging a finished transaction runs it again.",
		in:     "fsm/txn stage", from: "t != nil", to: "t != nil && !t.State.Finished()",
	},
	{
		name: "expired-id-runs", rules: "R11", levels: "1", test: "coordinator/internal/drive.TestTranscripts",
		breaks: "A txid older than the horizon is run as if it were new.",
		in:     "fsm/txn Cluster.CheckID", from: "id.Time() < c.Horizon", to: "id.Time() < 0",
	},
	{
		name: "key-commits-twice", rules: "R11", levels: "123", test: "coordinator/internal/drive.TestTranscripts",
		breaks: "A key whose last run has committed is run again.",
		in:     "fsm/txn Transaction.NextRun", from: "!t.freesKey()", to: "t.Decision() != Commit && !t.freesKey()",
	},
	{
		name: "card-is-authorized-again", rules: "R11", levels: "1", test: "coordinator.TestKeyDoesNotRunAgainOnceTheLastBranchMayHaveActed",
		breaks: "A key runs again after a branch that is prepared last may have taken effect.",
		in:     "fsm/txn lastMayHaveActed", from: `b.Record != ""`, to: "false",
	},
	{
		name: "message-before-its-row", rules: "R9", levels: "1", test: "coordinator.TestMessageFollowsTheCommitsOfAllDatabases",
		breaks: "A message is published before its transaction's databases have committed.",
		in:     "coordinator/internal/drive Drive.Uncommitted", from: "!committed", to: "!committed && false",
	},
	{
		name: "vote-not-confirmed", rules: "R13", levels: "1", test: "coordinator.TestYesVoteThatIsNotConfirmedAborts",
		breaks: "An application's yes is believed although its branch is not prepared.",
		in:     "coordinator participantQueue.checkPrepared", from: "vote.Kind != txn.VoteCommit", to: "false",
	},
	{
		name: "message-overtakes-its-entry", rules: "R13", levels: "1", test: "coordinator.TestDecisionsOfOneEntryAreOrderedByTxID",
		breaks: "A message is published before the rest of its log entry is known.",
		in:     "coordinator participantQueue.sequenceCommits", from: "before = tx.Decided.Index", to: "before = math.MaxUint64",
	},
	{
		name: "retryable-key-runs-after-a-restore", rules: "R11 R15", levels: "12", test: "coordinator.TestOnlyFinalAnswersAreReplayedWhileKeysAreLost",
		breaks: "A key that the backup knows as retryable runs again while keys are lost.",
		in:     "fsm/txn Cluster.MayHaveLostRun", from: "t.freesKey() ||", to: "",
	},
	{
		name: "key-ignored-across-authentication", rules: "R11", levels: "12", test: "coordinator.TestKeyIsReplayedAfterAuthenticationChanges",
		breaks: "A key that was used without authentication commits again for an authenticated caller.",
		in:     "fsm/txn Cluster.ResolveKey", from: "t.Owner.Foreign(owner)", to: "t.Owner != owner",
	},
	{
		name: "clock-in-apply", rules: "R12", levels: "12", test: "coordinator/internal/drive.TestSimulationIsDeterministic",
		breaks: "Cluster time is read from the clock of the node that applies an entry.",
		in:     "fsm/txn Cluster.advanceTime", from: "max(c.Now, h.Time)", to: "max(c.Now, h.Time, Time(time.Now().UnixNano()))",
	},
	{
		name: "deadline-that-passed-is-forgotten", rules: "R13", levels: "1", test: "TestResumeAfterTheDeadline",
		breaks: "A new leader does not abort a transaction that timed out while there was no leader.",
		in:     "coordinator/internal/drive Policy.Resume", from: "now >= tx.Deadline()", to: "now < 0",
	},
	{
		name: "slow-holder-is-a-deadlock", rules: "R14", levels: "1", test: "coordinator.TestWaitsBehindASlowTransactionAreNotADeadlock",
		breaks: "Transactions that queue behind a slow one are aborted as if they were deadlocked.",
		in:     "coordinator/internal/drive Contention.oldestRunning", from: "c.Drives == nil", to: "c != nil",
	},
	{
		name: "one-sided-wait-is-a-deadlock", rules: "R14", levels: "1", test: "TestWaitsWithoutACycleAbortNothing",
		breaks: "A branch that has not voted counts as holding locks, so a queue is taken for a deadlock.",
		in:     "coordinator/internal/drive Drive.isPrepared", from: "== txn.VoteCommit", to: "!= txn.VoteAbort",
	},
	{
		name: "deadlock-aborts-the-ordered", rules: "R14", levels: "1", test: "TestDeadlockBetweenTwoParticipants",
		breaks: "A deadlock aborts the transactions that follow the order instead of those that go against it.",
		in:     "coordinator/internal/drive LockWait.laterParticipant", from: "b.Participant > w.participant()", to: "b.Participant < w.participant()",
	},
	{
		name: "no-releases-the-next-prepare", rules: "R14", levels: "1", test: "TestAbortSendsNoHeldBackPrepare",
		breaks: "A deferred prepare is sent although its transaction can only abort.",
		in:     "coordinator/internal/drive Drive.nextPrepares", from: "!d.HoldsBack() || !d.CollectingVotes()", to: "!d.HoldsBack()",
	},
	{
		name: "order-never-ends", rules: "R14", levels: "1", test: "TestPreparesReturnToParallel",
		breaks: "An occasional lock wait keeps participants in order forever.",
		in:     "coordinator/internal/drive Contention.StillContended", from: "set.until.Add(waitExtension)", to: "now.Add(sequentialFor)",
	},
	{
		name: "held-is-driven", rules: "R13 R15", levels: "12", test: "coordinator/internal/drive.TestTranscripts",
		breaks: "A transaction that was undecided in a backup resumes after the restore, as it would after a failover.",
		in:     "fsm/txn Cluster.Held", from: "t.Staged.Epoch < c.Restored.Epoch", to: "false",
	},
	{
		name: "last-entries-are-trusted", rules: "R1 R15", levels: "12", test: "fsm.TestDecisionsOfTheLastEntriesAreTakenBack",
		breaks: "Recovery trusts decisions in the surviving node's last entries, which may never have been committed.",
		in:     "fsm/txn Transaction.InDoubt", from: "if t.Tombstone() { return nil }", to: "if t != nil { return t }",
	},
	{
		name: "entry-under-another-term", rules: "R3", levels: "1", test: "TestStaleEpochsChangeNothing",
		breaks: "An entry is accepted in any term, including a deposed leader's entry in the next term.",
		in:     "fsm Machine.admit", from: "e.Header.Epoch != l.Term", to: "l.Term == 0",
	},
	{
		name: "unfinished-are-collected", rules: "R10", levels: "1", test: "TestAnAbortThatTakesOverBranchesIsNotCollected",
		breaks: "Retention deletes transactions that are decided but not delivered.",
		in:     "fsm expires", from: "t.State.Finished()", to: "t.State.Decided()",
	},
	{
		name: "unreadable-entries-are-skipped", rules: "R12", levels: "1", test: "TestUnreadableEntryStopsTheNode",
		breaks: "A committed entry that cannot be decoded is skipped.",
		in:     "fsm Machine.Apply", from: "return m.stopAt(l, unreadable(err))", to: "return Applied{Index: l.Index, Err: unreadable(err)}",
	},
	{
		name: "snapshot-of-a-tree-that-changes", rules: "R12", levels: "1", test: "TestSnapshotWhileApplying",
		breaks: "A snapshot shares the tree that later entries change.",
		in:     "fsm Machine.snapshot", from: "s.transactions.clone()", to: "s.transactions",
	},
	{
		name: "prepared-after-the-abort", rules: "R8", levels: "12", test: "transport/branch.TestSafetyRules",
		breaks: "A prepare that arrives after the abort is a new branch.",
		in:     "participants Record.Prepare", from: `return Conflict("the branch was already aborted"), true`, to: "return Vote{}, false",
	},
	{
		name: "participant-hears-old-epochs", rules: "R8", levels: "1", test: "transport/branch.TestSafetyRules",
		breaks: "A participant obeys a request from an older epoch.",
		in:     "participants Fence.Admit", from: "b.Epoch < f.Epoch", to: "b.Epoch == 0",
	},
	{
		name: "digest-is-ignored", rules: "R8", levels: "12", test: "transport/branch.TestSafetyRules",
		breaks: "A second prepare with different content gets a yes vote.",
		in:     "participants Record.Prepare", from: "r.Digest != b.Digest", to: "b.Digest == txn.Digest{}",
	},
	{
		name: "result-of-another-run", rules: "R8 R13", levels: "12", test: "transport/branch.TestSafetyRules",
		breaks: "A repeated prepare returns a different result.",
		in:     "participants Record.Prepare", from: "Result: r.Result", to: `Result: r.Result + " again"`,
	},
	{
		name: "commit-of-nothing-succeeds", rules: "R9", levels: "12", test: "transport/branch.TestSafetyRules",
		breaks: "A commit that finds no prepared branch succeeds.",
		in:     "participants Record.Commit", from: "case StatusPrepared, StatusCommitted:", to: "case StatusPrepared, StatusCommitted, StatusUnknown:",
	},
	{
		name: "yes-is-not-durable", rules: "R7", levels: "1", test: "TestAcknowledgedSurvivesKill",
		breaks: "The key-value participant votes yes before its staged writes are on disk.",
		in:     "participants/kv session.put", from: "s.dirty = true", to: "s.dirty = s.dirty || b != s.staged",
	},
	{
		name: "prepared-branch-is-forgotten", rules: "R7 R10", levels: "1", test: "TestExpiredRecordsAreDeleted",
		breaks: "A service forgets prepared branches that the horizon has passed.",
		in:     "transport/branch entry.forget", from: "doneName", to: "openName",
	},
	{
		name: "empty-disk-votes", rules: "R15", levels: "1", test: "TestLateFounderRejectsWipedPeer",
		breaks: "A node with an empty disk rejoins under an id that the cluster knows.",
		in:     "cluster Node.mayFound", from: "case excluded &&", to: "case false && excluded &&",
	},
	{
		name: "admitted-node-votes-at-once", rules: "R15", levels: "1", test: "TestAnAdmittedNodeCannotBeCountedAsItsPredecessor",
		breaks: "A node that has replaced a member responds to candidates and leaders that take it for that member.",
		in:     "cluster rpcFilter.run", from: "r.refuse(m.Command)", to: "error(nil)",
	},
	{
		name: "admitted-node-elects-itself", rules: "R15", levels: "1", test: "TestAReplacementDoesNotActOnItsPredecessorsConfiguration",
		breaks: "A node that replays a log in which its ID was the only voter becomes a second leader.",
		in:     "cluster electionTimer.check", from: "t.n.behindAdmission()", to: "false",
	},
	{
		name: "admission-is-not-announced", rules: "R15", levels: "1", test: "TestAFollowerLearnsOfANewDirectoryBeforeItCountsItsVote",
		breaks: "A follower that has not met a member's new directory still accepts the former one.",
		in:     "cluster Node.handshake", from: "conn.sent = q.Hello", to: "",
	},
	{
		name: "replaced-disk-votes", rules: "R15", levels: "13", test: "TestTheFormerDirectoryOfAReplacedNodeIsRefused",
		breaks: "A directory that was replaced votes again when it comes back.",
		in:     "cluster memberDisk.mayFollow", from: "d.Incarnation == known.Incarnation", to: "true",
	},
	{
		name: "barrier-counts-old-answers", rules: "R6", levels: "13", test: "TestLeaderWorkStartsAfterBarrier",
		breaks: "The barrier uses VerifyLeader, which counts responses to earlier requests.",
		in:     "cluster Node.runBarrier", from: "n.raft.Barrier(enqueueTimeout)", to: "n.raft.VerifyLeader()",
	},
	{
		name: "store-error-is-definite", rules: "R5", levels: "1", test: "TestErrorClasses",
		breaks: "A log store error is taken to mean that the entry was never written.",
		in:     "cluster classify", from: "default:", to: "case index == 0: return ErrNotLeader; default:",
	},
	{
		name: "failed-sync-is-retried", rules: "R1", levels: "1", test: "TestFailedWriteEndsTheProcess",
		breaks: "A write whose sync failed is tried again, and counts as durable when that succeeds.",
		in:     "cluster failStop.write", from: "err != nil", to: "err != nil && step() != nil",
	},
	{
		name: "any-node-may-respond", rules: "R1", levels: "13", test: "TestALaggingNodeThatReachesItselfIsNotElected",
		breaks: "The handshake accepts any peer, so a node that reaches itself counts its own vote twice.",
		in:     "cluster Node.verify", from: "switch {", to: `
			switch {
			case true:
				return n.processes.bind(ctx, conn, &hello{From: want, Process: "any"})`,
	},
	{
		name: "committed-entry-is-replaced", rules: "R1", levels: "1", test: "TestANodeStopsRatherThanReplaceACommittedEntry",
		breaks: "A follower obeys a leader whose log contradicts what the follower has applied.",
		in:     "cluster rpcFilter.run", from: "r.guard.checkRPC(r.raft, r.log, m.Command)", to: "error(nil)",
	},
	{
		name: "unsynced-tail-is-counted", rules: "R1", levels: "13", test: "TestRestartedFollowerSyncsBeforeItAcknowledges",
		breaks: "A restarted follower acknowledges entries that the killed process wrote but never synced.",
		in:     "cluster openDisk", from: "cfg.Storage.Sync()", to: "error(nil)",
	},
	{
		name: "data-directory-is-not-synced", rules: "R1", levels: "1", test: "TestLogSurvivesPowerCutAfterKill",
		breaks: "The sync at startup skips the content of files.",
		in:     "cluster/internal/storage syncTree", from: "return syncFile(path)", to: "return nil",
	},
	{
		name: "leaders-disk-is-not-awaited", rules: "R1", levels: "13", test: "TestCommitWaitsForLeaderDisk",
		breaks: "Entries are committed while the leader is still writing them to disk.",
		in:     "cluster asyncLeaderTransport.AppendEntries", from: "t.log.awaitDurable(m.Entries[n-1].Index)", to: "",
	},
	{
		name: "writes-overtake-each-other", rules: "R1", levels: "1", test: "TestLogOperationsWaitForInFlightWrite",
		breaks: "A write starts before the previous one has finished.",
		in:     "cluster asyncLeaderLog.StoreLogs", from: "b.awaitDurable(math.MaxUint64)", to: "",
	},
	{
		name: "dropped-entries-come-back", rules: "R1", levels: "1", test: "TestLogOperationsWaitForInFlightWrite",
		breaks: "A deposed leader's write ends after a successor's entries have taken its place.",
		in:     "cluster asyncLeaderLog.DeleteRange", from: "b.awaitDurable(math.MaxUint64)", to: "",
	},
	{
		name: "follower-answers-from-memory", rules: "R1", levels: "1", test: "TestDeposedLeaderAcknowledgesOnlyDurableEntries",
		breaks: "A deposed leader acknowledges entries to its successor while it is still writing them to disk.",
		in:     "cluster asyncLeaderLog.GetLog", from: "&& b.needsFollowers()", to: "",
	},
	{
		name: "alone-commits-from-memory", rules: "R1", levels: "1", test: "TestSoleVoterWritesSynchronously",
		breaks: "The only voter commits before its disk has the entry.",
		in:     "cluster asyncLeaderLog.StoreLogs", from: "!b.needsFollowers() ||", to: "",
	},
	{
		name: "members-change-from-memory", rules: "R1", levels: "1", test: "TestSoleVoterWritesSynchronously",
		breaks: "A change that leaves one voter is committed before its disk has it.",
		in:     "cluster asyncLeaderLog.StoreLogs", from: "l.Type == raft.LogConfiguration", to: "l == nil",
	},
	{
		name: "terms-overlap", rules: "R3", levels: "1", test: "TestNewTermWaitsForPreviousTermsWork",
		breaks: "A new term starts while the previous term's work is still running.",
		in:     "cluster terms.run", from: "due && current == nil", to: "due",
	},
	{
		name: "heartbeats-beside-the-main-loop", rules: "R1 R3", levels: "1", test: "TestDeposedLeaderLogsNothingUnderTheNextTerm",
		breaks: "Heartbeats raise the term outside Raft's main loop (upstream #695).",
		in:     "cluster transport.SetHeartbeatHandler", from: "(transport) SetHeartbeatHandler(func(raft.RPC)) {",
		to: "(t transport) SetHeartbeatHandler(h func(raft.RPC)) { t.NetworkTransport.SetHeartbeatHandler(h)",
	},
	{
		name: "writer-mixes-epochs", rules: "R3", levels: "1", test: "TestWriterRefusesAnotherEpoch",
		breaks: "A command from an earlier epoch is written under the current one.",
		in:     "coordinator/node writer.rejectOtherEpochs", from: "p.epoch == epoch", to: "p.epoch <= epoch",
	},
	{
		name: "every-entry-is-proven", rules: "R1 R15", levels: "1", test: "TestProvenIndexCoversOnlyCommittedEntries",
		breaks: "Recovery treats every entry in the surviving node's log as committed.",
		in:     "coordinator/node Proven.Apply", from: "len(p.recent) > maxInFlight", to: "len(p.recent) > 0",
	},
	{
		name: "told-when-proposed", rules: "R2", levels: "13", test: "coordinator.TestNoCommitBeforeItsEntryIsApplied",
		breaks: "The client receives the outcome when the decision is proposed.",
		in:     "coordinator txDrive.write", from: "d.noteProposal(c)", to: `
			if c, ok := c.(txn.Decide); ok && c.Decision == txn.Commit && d.staged {
				told := *d.Transaction()
				told.State = txn.Committing
				for w := d.waiters.first; w != nil; w = d.waiters.first {
					d.waiters.remove(w)
					w.finish(Result{Transaction: &told}, nil)
				}
			}`,
	},
	{
		name: "queued-prepare-does-not-wait", rules: "R4", levels: "1", test: "coordinator.TestQueuedPrepareWaitsForStagingIfParticipantCannotRecover",
		breaks: "A prepare in a queue does not wait for staging at a participant that cannot list.",
		in:     "coordinator participantQueue.prepare", from: "!p.Recovers()", to: "ctx.Err() != nil",
	},
	{
		name: "settled-without-a-barrier", rules: "R5", levels: "1", test: "coordinator.TestStoppedTransactionLogsNoReceipts",
		breaks: "An unknown outcome is resolved by a read without a barrier.",
		in:     "coordinator stoppedDrives.settle", from: "t.log.Barrier(t.Ctx)", to: "t.Ctx.Err()",
	},
	{
		name: "inquiry-without-a-barrier", rules: "R6", levels: "1", test: "coordinator.TestInquiryNeedsABarrier",
		breaks: "An inquiry is answered from state that may be stale.",
		in:     "coordinator Coordinator.Inquire", from: "c.log.Barrier(ctx)", to: "ctx.Err()",
	},
	{
		name: "orphan-aborted-unlogged", rules: "R6", levels: "13", test: "coordinator/internal/reconcile.TestScanAbortsOnlyOrphans",
		breaks: "An orphan of an unknown transaction is aborted without a tombstone.",
		in:     "coordinator/internal/reconcile Job.endOrphan", from: "tx, err = j.propose(ctx, txn.Presume{ID: b.txid})", to: "tx = &txn.Transaction{ID: b.txid, State: txn.Aborted}",
	},
	{
		name: "scan-trusts-one-list", rules: "R6", levels: "1", test: "coordinator/internal/reconcile.TestScanEndsOnlyBranchesListedBeforeAndAfterABarrier",
		breaks: "The scan acts on branches that appear only in its first listing.",
		in:     "coordinator/internal/reconcile Job.confirmOrphans", from: "!still[b.branchKey]", to: "!still[b.branchKey] && len(first) == 0",
	},
	{
		name: "delivery-is-given-up", rules: "R10", levels: "1", test: "coordinator.TestHorizonNeverPassesAnUndeliveredBranch",
		breaks: "Delivery to a branch stops after ten attempts.",
		in:     "coordinator/internal/delivery Scheduler.Finish", from: "s.place(e)", to: "if e.attempts < 10 { s.place(e) }",
	},
	{
		name: "horizon-passes-what-is-owed", rules: "R11", levels: "13", test: "coordinator.TestHorizonNeverPassesAnUndeliveredBranch",
		breaks: "A participant receives a horizon that is past a transaction not yet delivered to it.",
		in:     "coordinator participantQueue.beforeUnfinished", from: "min(horizon, oldest.Time())", to: "max(horizon, oldest.Time()-1)",
	},
	{
		name: "key-is-not-stored", rules: "R11", levels: "13", test: "TestAKeyOutlivesTheHorizonUntilTheRetentionEnds",
		breaks: "A finished transaction moves to the disk without its key.",
		in:     "fsm Machine.moveToDisk", from: "Keyed: e.keyed", to: "Keyed: false",
	},
	{
		name: "key-goes-with-the-horizon", rules: "R11", levels: "1", test: "TestAKeyOutlivesTheHorizonUntilTheRetentionEnds",
		breaks: "A key is forgotten when the horizon passes it, before the retention has ended.",
		in:     "fsm state.collect", from: "before := min(", to: "before := max(",
	},
	{
		name: "wall-clock-expires-keys", rules: "R11", levels: "1", test: "TestALeadersWallClockDoesNotExpireKeys",
		breaks: "A jump of cluster time counts towards the retention.",
		in:     "fsm storedSummary.addGap", from: "to <= from", to: "true",
	},
	{
		name: "replay-reads-the-future", rules: "R12", levels: "13", test: "TestHistoryOnDiskAnswersLikeMemory",
		breaks: "A node that replays its log sees records that later entries stored.",
		in:     "fsm state.reader", from: "Index: s.stored.index,", to: "Index: s.stored.index << 20,",
	},
	{
		name: "snapshot-without-a-flush", rules: "R12", levels: "13", test: "TestHistoryOnDiskAnswersLikeMemory",
		breaks: "A snapshot is complete before the history that it refers to is durable.",
		in:     "fsm snapshot.Persist", from: "s.header.HistoryIndex > 0", to: "false",
	},
	{
		name: "failed-read-is-not-found", rules: "R12", levels: "1", test: "TestAFailedReadStopsTheNode",
		breaks: "A node continues after it has failed to read its history during apply.",
		in:     "fsm Machine.applyEntry", from: "return nil, failed.error", to: "_ = failed",
	},
	{
		name: "records-are-not-flushed", rules: "R12", levels: "13", test: "fsm.TestHistoryOnDiskAnswersLikeMemory",
		breaks: "The history claims to be complete although only its keys were flushed.",
		in:     "fsm/internal/history Store.Sync", from: "s.flush(s.records)", to: "error(nil)",
	},
	{
		name: "records-are-trusted-at-the-start", rules: "R12", levels: "1", test: "TestADamagedStoreGivesNoWrongAnswer",
		breaks: "A node starts with records that end before the index which its keys have noted.",
		in:     "fsm/internal/history Store.loadSynced", from: "min(s.synced.index, s.noted)", to: "max(s.synced.index, s.noted)",
	},
	{
		name: "history-is-not-checked", rules: "R12", levels: "1", test: "fsm.TestADamagedHistoryDoesNotSpread",
		breaks: "A history that differs from its checksums passes the scrub, and is backed up and sent to other nodes.",
		in:     "fsm/internal/history tally.check", from: "got == p.sum", to: "true",
	},
	{
		name: "sweep-deletes-late-finishers", rules: "R11", levels: "1", test: "fsm.TestExpiredHistoryIsDeletedOnlyAfterASnapshot",
		breaks: "A transaction that ended late is deleted by the age of its id.",
		in:     "fsm/internal/history Store.sweep", from: "r.Expires < before", to: "r.ID.Time() < before",
	},
	{
		name: "snapshot-without-its-history", rules: "R12", levels: "13", test: "coordinator/node.TestAFollowerThatWasAwayGetsTheHistory",
		breaks: "A leader sends a snapshot without the history that it refers to.",
		in:     "cluster Node.sendHistory", from: "!n.cfg.History.NeedsHistory(prefix)", to: "prefix != nil",
	},
	{
		name: "older-log-is-accepted", rules: "R15", levels: "1", test: "coordinator/node.TestADamagedNodeRefusesOrAnswersCorrectly",
		breaks: "A node starts with an older copy of its log.",
		in:     "cluster mayOpen", from: "return found.RolledBack", to: "return nil",
	},
	{
		name: "latest-clock-wins", rules: "R11", levels: "1", test: "coordinator/node.TestARestartedLeaderChecksItsClock",
		breaks: "One clock that is years ahead moves cluster time.",
		in:     "cluster Node.MajorityClock", from: "clocks[quorum-1].Add", to: "clocks[0].Add",
	},
	{
		name: "preparing-is-not-taken-over", rules: "R13", levels: "1", test: "coordinator.TestNewTermResumesWithoutAClient",
		breaks: "A new leader ignores transactions that were preparing.",
		in:     "coordinator term.takeOver", from: "t.resume(tx)", to: "if tx.State != txn.Preparing { t.resume(tx) }",
	},
	{
		name: "no-quota", rules: "R14", levels: "1", test: "coordinator.TestDeadParticipantIsBounded",
		breaks: "Unfinished transactions at one participant are not bounded.",
		in:     "coordinator term.checkParticipant", from: "t.cfg.MaxUnfinishedPerParticipant", to: "t.cfg.MaxUnfinished",
	},
	{
		name: "down-participant-is-hammered", rules: "R14", levels: "1", test: "coordinator.TestDownParticipantIsTriedOneAtATime",
		breaks: "A participant that is down receives as many concurrent calls as a healthy one.",
		in:     "coordinator/internal/delivery Scheduler.hasSlot", from: "s.calls == s.asideCalls", to: "true",
	},
	{
		name: "read-skips-owed-commits", rules: "R16", levels: "13", test: "coordinator/internal/reads.TestAReadSeesExactlyTheCommitsUpToItsPosition",
		breaks: "A consistent read takes its snapshot without waiting for the commits up to its position.",
		in:     "coordinator/internal/readhold Rounds.watch", from: "len(w.owed) == 0", to: "true",
	},
	{
		name: "witness-ends-too-early", rules: "R17", levels: "1", test: "coordinator.TestValidationWaitsForTheSerializableBranchesOnly",
		breaks: "Witnesses run and end while a serializable branch has yet to prepare.",
		in:     "coordinator/internal/drive Drive.nextValidations", from: "!d.ballot.hasVoted(branch)", to: "branch == 1 && !d.ballot.hasVoted(branch)",
	},
	{
		name: "commit-without-a-witness", rules: "R17", levels: "1", test: "coordinator.TestNewLeaderValidatesAgain",
		breaks: "A new leader commits a sealed transaction without validating it.",
		in:     "coordinator/internal/drive Policy.Resume", from: "d.policy.Contention = nil", to: "d.policy.Contention, d.unvalidated = nil, nil",
	},
	{
		name: "block-commits-without-a-witness", rules: "R17", levels: "1", test: "coordinator.TestBranchThatIsPreparedDuringValidationRepeatsIt",
		breaks: "A block commits although a branch was prepared after its validation.",
		in:     "coordinator/internal/drive Drive.WithCommit", from: "slices.Equal(validated, d.unvalidated)", to: "len(validated) <= len(d.unvalidated)",
	},
	{
		name: "witness-ignores-isolation", rules: "R17", levels: "1", test: "TestValidationRejectsABranchWhoseConflictsAreNotTracked",
		breaks: "A branch passes validation although PostgreSQL does not track its conflicts.",
		in:     "participants/postgres participant.witness", from: "!a.rows[0].bool(1)", to: "false",
	},
	{
		name: "block-ignores-isolation", rules: "R17", levels: "1", test: "participants/postgres.TestValidationRejectsABranchWhoseConflictsAreNotTracked",
		breaks: "An application's branch claims to be serializable at any isolation level.",
		in:     "participants/marker Postgres.Template", from: "isSerializable,", to: `"true",`,
	},
	{
		name: "procedure-ignores-isolation", rules: "R17", levels: "1", test: "participants/postgres.TestProcedureBeginsSerializableBranches",
		breaks: "A branch that calls the marker procedure claims to be serializable at any isolation level.",
		in:     "participants/marker Postgres.procedureBody", from: "isSerializable,", to: `"true",`,
	},
	{
		name: "read-holds-nothing-back", rules: "R16", levels: "13", test: "coordinator/internal/reads.TestAReadSeesExactlyTheCommitsUpToItsPosition",
		breaks: "Commits after the position of a consistent read are sent while it takes its snapshots.",
		in:     "coordinator/internal/delivery Scheduler.isHeld", from: "s.holds > 0", to: "s.holds < 0",
	},
	{
		name: "run-passes-a-gate", rules: "R16", levels: "1", test: "TestRandomEventsKeepTheInvariants",
		breaks: "A blocked commit is sent in one run behind an earlier one.",
		in:     "coordinator/internal/delivery Scheduler.followers", from: "s.closedGate(next) != KeyOrder", to: "false",
	},
	{
		name: "second-key-is-not-ordered", rules: "R13", levels: "1", test: "TestRandomEventsKeepTheInvariants",
		breaks: "A commit with several keys waits only for the first of them.",
		in:     "coordinator/internal/delivery keyOrder.isFirst", from: "ContainsFunc(e.Keys,", to: "ContainsFunc(e.Keys[:1],",
	},
	{
		name: "read-at-a-deposed-leader", rules: "R16", levels: "13", test: "coordinator/internal/reads.TestADeposedLeaderServesNoRead",
		breaks: "A consistent read does not confirm after its snapshots that the node still leads.",
		in:     "coordinator/internal/reads read.run", from: "r.j.Log.Barrier(ctx)", to: "error(nil)",
	},
	{
		name: "in-progress-is-a-rejection", rules: "R10", levels: "1", test: "participants/service/providertest.TestRandomProviders",
		breaks: "A response that says that the prepare is still in progress counts as a rejection.",
		in:     "participants/service answer.provesNoEffect", from: "return v == refused &&", to: "return v == pending || v == refused &&",
	},
	{
		name: "declined-repeat-is-proof", rules: "R10", levels: "1", test: "participants/service.TestAbortActsOnWhatIsKnown",
		breaks: "A decline that may mean 'in progress' counts as proof that the first attempt had no effect.",
		in:     "participants/service answer.provesNoEffect", from: "(first || !a.mayMeanInProgress())", to: "true",
	},
	{
		name: "unseen-attempt-is-ignored", rules: "R11", levels: "1", test: "coordinator/internal/stuck.TestActionAppliesOnlyToTheVersionThatTheOperatorSaw",
		breaks: "A delivery gets a new key after an attempt that the operator has not seen and that may have taken effect.",
		in:     "coordinator/internal/stuck Version.check", from: "v.attempts != now.attempts", to: "false",
	},
	{
		name: "absent-member-shortens-retention", rules: "R11", levels: "1", test: "coordinator/node.TestLongestRetentionAppliesWhileItsMemberIsDown",
		breaks: "The leader lowers the retention while the member with the longest one is down.",
		in:     "coordinator/node Node.updateRetention", from: "r = *n.retention.Load()", to: "continue",
	},
	{
		name: "undo-overtakes-the-prepare", rules: "R10", levels: "1", test: "participants/service/providertest.TestRandomProviders",
		breaks: "A lookup or undo that finds nothing is believed while the prepare can still take effect.",
		in:     "participants/service call.settled", from: ".Add(time.Duration(c.SettlesWithin))", to: "",
	},
	{
		name: "missing-commit-is-ignored", rules: "R9", levels: "13", test: "coordinator/node.TestALossIsReportedWithoutAnyFailover",
		breaks: "A recent commit that a database no longer has does not start the full check.",
		in:     "coordinator/internal/commitcheck/rules Round.Answer", from: "status != participants.StatusUnknown", to: "false",
	},
	{
		name: "batch-commits-a-decided-member", rules: "R18", levels: "1", test: "fsm.TestBatchThatCannotCommitChangesNothing",
		breaks: "A batch commits although one of its members has a decision of its own.",
		in:     "fsm/txn StepBatch", from: "m.State != Preparing || ", to: "",
	},
	{
		name: "batch-members-share-results", rules: "R18", levels: "12", test: "coordinator/sim.TestBatchesMeetEveryFeature",
		breaks: "Every member of a batch gets the first member's results instead of its own.",
		in:     "fsm/txn StepBatch", from: "c.Members[i].Results", to: "c.Members[0].Results",
	},
	{
		name: "batch-rejects-a-member", rules: "R18", levels: "1", test: "coordinator/sim.TestBatchesMeetEveryFeature",
		breaks: "A member that fails in a batch is rejected instead of running alone.",
		in:     "coordinator dispatcher.carryOut", from: "a.Tx.Drive.RunAlone(a.First)", to: "a.Tx.Drive.RequestAbort(txn.Reason{Code: txn.ReasonVote, Branch: 1})",
	},
	{
		name: "batch-prepares-an-unclean-pass", rules: "R18", levels: "1", test: "coordinator/sim.TestBatchesMeetEveryFeature",
		breaks: "A pass is prepared although a member failed in the second database.",
		in:     "coordinator/internal/prepare/batching Batch.AfterPass", from: "remove(p.Failed, database)", to: "if database == 0 { remove(p.Failed, 0) }",
	},
	{
		name: "batch-is-overtaken-by-its-members", rules: "R9", levels: "1", test: "coordinator/sim.TestBatchesMeetEveryFeature",
		breaks: "A member's commit is sent while its batch is still prepared.",
		in:     "coordinator participantQueue.addDelivery", from: "owed.Batch = batch.ID", to: "",
	},
	{
		name: "batch-members-are-judged-first", rules: "R9", levels: "1", test: "coordinator/sim.TestRevertedBatchIsCommittedWithoutDamage",
		breaks: "The members of a batch that is prepared again after a database failover are reported as lost.",
		in:     "coordinator/internal/commitcheck Job.CompleteBatches", from: "len(batches) == 0", to: "true",
	},
	{
		name: "promotion-takes-production", rules: "R9", levels: "1", test: "TestARivalTakesOverOnlyOnEvidence",
		breaks: "A promoted standby replaces a primary that still works.",
		in:     "participants/sqldriver choice.weigh", from: "alone && state <= participants.PrimaryReadOnly", to: "alone",
	},
	{
		name: "database-used-unchecked", rules: "R19", levels: "1", test: "coordinator/node.TestDatabaseIsNotUsedBeforeItsCheck",
		breaks: "After a rollback, a retried key commits again before the leader has compared its database with the log.",
		in:     "coordinator/internal/reconcile Job.checkLog", from: "check.Required() && j.HasMarkers(q.name)", to: "check.Required() && false",
	},
	{
		name: "lost-log-does-not-halt", rules: "R19", levels: "1", test: "coordinator/node.TestRolledBackClusterHaltsUntilItIsDismissed",
		breaks: "A cluster that has forgotten commits keeps running, and reports them as aborted.",
		in:     "coordinator/internal/reconcile Job.report", from: "halt && !j.warnOnly", to: "false",
	},
	{
		name: "unread-database-proves-an-abort", rules: "R19", levels: "1", test: "coordinator/node.TestLostCommitStaysUnknownWhileItsWitnessIsUnread",
		breaks: "After a rollback, a commit is reported as aborted because the database that has it is down or paused.",
		in:     "coordinator/internal/recovery Knowledge.mayHaveRow", from: "(w.Shared || w.Unchecked)", to: "w.Shared",
	},
	{
		name: "deleted-row-proves-a-new-key", rules: "R19", levels: "1", test: "TestScanIsCompleteOnlyIfNoRowCanBeMissing",
		breaks: "A key runs again after a restore, because its marker row had been deleted before the scan.",
		in:     "coordinator/internal/recovery Pass.Table", from: "d.retained <= needed", to: "needed > 0",
	},
}
