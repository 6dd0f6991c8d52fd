package participanttest

import (
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
)

// prepareChecks cover Prepare.
var prepareChecks = []promise{
	// Isolation: prepared changes are invisible until they commit.
	{"CommitMakesTheEffectVisible", "other clients could see uncommitted changes, or never see committed ones", func(s *scene) {
		b, n := s.branch()
		s.prepare(b)
		s.counts(n, 0, "while prepared")
		s.commit(b)
		s.counts(n, 1, "after commit")
		s.lists(s.cluster)
	}},
	{"AbortLeavesNoEffect", "a customer would pay for a canceled order", func(s *scene) {
		b, n := s.branch()
		s.prepare(b)
		s.abort(b)
		s.counts(n, 0, "after abort")
		s.lists(s.cluster)
	}},
	// R8: a repeated prepare returns the same vote and takes effect once.
	{"PrepareTwiceIsOneEffect", "a customer would pay twice after a failover", func(s *scene) {
		b, n := s.branch()
		s.prepare(b)
		s.prepare(b)
		s.lists(s.cluster, b)
		s.commit(b)
		s.counts(n, 1, "after two prepares and a commit")
	}},
	// R8: a late copy of the prepare changes nothing after the commit.
	{"PrepareAfterCommitIsOneEffect", "a delayed duplicate request would make a customer pay twice", func(s *scene) {
		b, n := s.branch()
		s.prepare(b)
		s.commit(b)
		s.prepare(b)
		s.lists(s.cluster)
		s.commit(b)
		s.counts(n, 1, "after a late copy of the prepare")
	}},
	// R8: a different payload for the same branch never gets a yes vote, and does not affect the
	// original.
	{"OtherContentIsRefused", "one participant would commit different work from what the others agreed to", func(s *scene) {
		b, n := s.branch()
		s.prepare(b)
		m := "m" + randomName()
		other := s.named(b.TxID, b.Number, s.subject.Effect(m))
		if v, err := s.p.Prepare(s.ctx(), other); err == nil && v.Kind != txn.VoteAbort {
			s.Fatalf("prepare with a different payload: got %s, expected a refusal", v.Kind)
		}
		s.lists(s.cluster, b)
		s.commit(b)
		s.counts(n, 1, "after the first payload was committed")
		s.counts(m, 0, "although its payload was refused")
	}},
	// R8: an aborted branch always votes no.
	{"PrepareAfterAbortIsRefused", "a delayed request would stay prepared forever and hold its locks", func(s *scene) {
		b, n := s.branch()
		s.prepare(b)
		s.abort(b)
		s.refused(b, "after its abort")
		s.lists(s.cluster)
		s.counts(n, 0, "after a late prepare")
	}},
	// R8: the abort may overtake the prepare.
	{"PrepareAfterAbortOfUnknownIsRefused", "a prepare that is overtaken by its abort would stay prepared forever and hold its locks", func(s *scene) {
		b, n := s.branch()
		s.abort(b)
		s.refused(b, "after the abort of the unknown branch")
		s.lists(s.cluster)
		s.counts(n, 0, "after a late prepare")
	}},
	// A branch that votes no keeps no changes, and can be aborted like any other.
	{"RefusedKeepsNothing", "goods would stay reserved for an order that was refused", func(s *scene) {
		s.needs(s.subject.Refused != nil, "Refused")
		b := s.branchOf(s.subject.Refused())
		s.refused(b, "of a payload that the resource refuses")
		s.lists(s.cluster)
		s.refused(b, "a second time")
		s.abort(b)
		s.refused(b, "after its abort")
	}},
	{"ReadOnlyKeepsNothing", "a query would leave locks that are never released", func(s *scene) {
		s.needs(s.subject.ReadOnly != nil, "ReadOnly")
		b := s.branchOf(s.subject.ReadOnly())
		if v := s.vote(b); v.Kind != txn.VoteReadOnly {
			s.Fatalf("prepare: got %s %q, expected read-only", v.Kind, v.Reason)
		}
		s.lists(s.cluster)
		s.abort(b)
		s.refused(b, "after its abort")
	}},
	// A conflict gets a prompt no vote, so that it cannot deadlock across participants. Both commit
	// and abort release the locks.
	{"ConflictIsRefused", "two customers would buy the last seat", func(s *scene) {
		s.needs(s.subject.Conflicts, "Conflicts")
		first, n := s.branch()
		s.prepare(first)
		s.refused(s.branchOf(s.subject.Effect(n)), "against a prepared branch")
		s.commit(first)
		second := s.branchOf(s.subject.Effect(n))
		s.prepare(second)
		s.refused(s.branchOf(s.subject.Effect(n)), "against a prepared branch")
		s.abort(second)
		third := s.branchOf(s.subject.Effect(n))
		s.prepare(third)
		s.commit(third)
		s.counts(n, 2, "after two commits")
	}},
}

// resultChecks cover the results and retry flags of votes.
var resultChecks = []promise{
	// R13: a new leader repeats the prepare and gets the same result.
	{"PreparedAgainGivesTheSameResult", "after a failover, a client would get the number of an order that does not exist", func(s *scene) {
		b, n, result := s.answered()
		s.answers(b, result, "a second time")
		s.epoch++
		s.answers(b, result, "by the next leader")
		s.commit(b)
		s.counts(n, 1, "after commit")
	}},
	// After a conflict, the same work can succeed in another transaction. The rejected branch keeps
	// its retryable no vote even after the conflict is gone.
	{"ConflictMayBeTriedAnew", "a temporary conflict would be reported to the client as a permanent failure", func(s *scene) {
		s.needs(s.subject.Conflicts, "Conflicts")
		first, n := s.branch()
		s.prepare(first)
		late := s.branchOf(s.subject.Effect(n))
		s.expectRetryableNo(late, "against a prepared branch")
		s.commit(first)
		s.epoch++
		s.expectRetryableNo(late, "a second time, by the next leader")
	}},
	{"AbortMayBeTriedAnew", "a failover would be reported to the client as a permanent failure", func(s *scene) {
		prepared, _ := s.branch()
		s.prepare(prepared)
		unknown, _ := s.branch()
		for _, b := range []participants.Branch{prepared, unknown} {
			s.abort(b)
			s.expectRetryableNo(b, "after its abort")
		}
	}},
	{"ARuleIsForGood", "a request that can never succeed would be retried repeatedly", func(s *scene) {
		s.needs(s.subject.Refused != nil, "Refused")
		if v := s.vote(s.branchOf(s.subject.Refused())); v.Kind != txn.VoteAbort || v.Retry {
			s.Fatalf("prepare of a payload that is always refused: got %s, expected a non-retryable no vote", describe(Prepare, v, nil))
		}
	}},
}

// answered prepares a new branch, and returns it with its counter and its vote's result.
func (s *scene) answered() (b participants.Branch, counter, result string) {
	s.Helper()
	s.needs(s.subject.WithResult != nil, "WithResult")
	counter = "n" + randomName()
	b = s.branchOf(s.subject.WithResult(counter))
	v := s.vote(b)
	if v.Kind != txn.VoteCommit || v.Result == "" {
		s.Fatalf("prepare %s: got %s %q with result %q, expected a yes vote with a result", b.Name(), v.Kind, v.Reason, v.Result)
	}
	return b, counter, v.Result
}

// answers prepares b again and expects a yes vote with this result.
func (s *scene) answers(b participants.Branch, result, when string) {
	s.Helper()
	if v := s.vote(b); v.Kind != txn.VoteCommit || v.Result != result {
		s.Fatalf("prepare %s %s: got %s %q with result %q, expected a yes vote with result %q", b.Name(), when, v.Kind, v.Reason, v.Result, result)
	}
}

// expectRetryableNo prepares b and expects a retryable no vote.
func (s *scene) expectRetryableNo(b participants.Branch, when string) {
	s.Helper()
	if v := s.vote(b); v.Kind != txn.VoteAbort || !v.Retry {
		s.Fatalf("prepare %s %s: got %s, expected a retryable no vote", b.Name(), when, describe(Prepare, v, nil))
	}
}

// decisionChecks cover Commit and Abort.
var decisionChecks = []promise{
	{"CommitTwiceIsOneEffect", "a customer would pay twice after a failover", func(s *scene) {
		b, n := s.branch()
		s.prepare(b)
		s.commit(b)
		s.commit(b)
		s.counts(n, 1, "after two commits")
	}},
	{"AbortTwice", "an aborted transaction would never finish", func(s *scene) {
		b, n := s.branch()
		s.prepare(b)
		s.abort(b)
		s.abort(b)
		unknown, m := s.branch()
		s.abort(unknown)
		s.abort(unknown)
		s.counts(n, 0, "after aborts")
		s.counts(m, 0, "after aborts")
	}},
	// R9: committing an unknown branch is not a success, and a branch that was reported as rolled
	// back must stay rolled back.
	{"CommitOfNeverPreparedIsDamage", "a transaction would be only partly committed without any alert", func(s *scene) {
		b, n := s.branch()
		s.damage(s.p.Commit(s.ctx(), s.phaseTwo(b)), txn.HeuristicAbort, "commit of a branch that was never prepared")
		s.refused(b, "after it was reported as a heuristic abort")
		s.damage(s.p.Commit(s.ctx(), s.phaseTwo(b)), txn.HeuristicAbort, "a second commit of it")
		s.lists(s.cluster)
		s.counts(n, 0, "after a heuristic abort")
	}},
	{"CommitAfterAbortIsDamage", "a transaction would be only partly committed without any alert", func(s *scene) {
		b, n := s.branch()
		s.prepare(b)
		s.abort(b)
		s.damage(s.p.Commit(s.ctx(), s.phaseTwo(b)), txn.HeuristicAbort, "commit after abort")
		s.counts(n, 0, "after a commit that came too late")
	}},
	{"CommitAfterAbortOfUnknownIsDamage", "a transaction would be only partly committed without any alert", func(s *scene) {
		b, _ := s.branch()
		s.abort(b)
		s.damage(s.p.Commit(s.ctx(), s.phaseTwo(b)), txn.HeuristicAbort, "commit after the abort of an unknown branch")
	}},
	{"AbortAfterCommitIsDamage", "a customer would pay for an order that was reported as canceled", func(s *scene) {
		b, n := s.branch()
		s.prepare(b)
		s.commit(b)
		s.damage(s.p.Abort(s.ctx(), s.phaseTwo(b)), txn.HeuristicCommit, "abort after commit")
		s.counts(n, 1, "after an abort that came too late")
		s.commit(b)
	}},
	{"StatusTellsTheFate", "an operator would repair the wrong side of a transaction", func(s *scene) {
		if _, ok := s.p.(participants.StatusReporter); !ok {
			s.Skip("the participant does not report branch status")
		}
		b, _ := s.branch()
		s.status(b, participants.StatusUnknown)
		s.prepare(b)
		s.status(b, participants.StatusPrepared)
		s.commit(b)
		s.status(b, participants.StatusCommitted)
		gone, _ := s.branch()
		s.prepare(gone)
		s.abort(gone)
		s.status(gone, participants.StatusAborted)
		unknown, _ := s.branch()
		s.abort(unknown)
		s.status(unknown, participants.StatusAborted)
	}},
	{"RecoverListsOnlyPrepared", "after a failover, orphaned branches would hold their locks forever", func(s *scene) {
		if !s.p.Recovers() {
			s.Skip("the participant does not list prepared branches")
		}
		var waiting []participants.Branch
		for range 20 {
			b, _ := s.branch()
			s.prepare(b)
			waiting = append(waiting, b)
		}
		s.commit(waiting[0])
		s.abort(waiting[1])
		tombstone, _ := s.branch()
		s.abort(tombstone)
		s.lists(s.cluster, waiting[2:]...)
		s.lists("c" + randomName())
	}},
}

// restartChecks verify that state survives a restart. The checks are skipped for a participant
// without durable state.
var restartChecks = []promise{
	// R7: a prepared branch waits for its decision.
	{"PreparedSurvivesRestart", "after a restart, one account would be debited and the other never credited", func(s *scene) {
		b, n := s.branch()
		gone, m := s.branch()
		s.prepare(b)
		s.prepare(gone)
		s.restart()
		s.lists(s.cluster, b, gone)
		s.counts(n, 0, "while prepared, after a restart")
		s.prepare(b)
		s.commit(b)
		s.abort(gone)
		s.counts(n, 1, "after commit")
		s.counts(m, 0, "after abort")
		s.lists(s.cluster)
	}},
	{"ResultSurvivesRestart", "after a restart, a client would get the number of an order that does not exist", func(s *scene) {
		b, n, result := s.answered()
		s.restart()
		s.answers(b, result, "after a restart")
		s.commit(b)
		s.counts(n, 1, "after commit")
	}},
	{"ConflictSurvivesRestart", "after a restart, two customers would buy the last seat", func(s *scene) {
		s.needs(s.subject.Conflicts, "Conflicts")
		b, n := s.branch()
		s.prepare(b)
		s.restart()
		s.refused(s.branchOf(s.subject.Effect(n)), "against a branch prepared before the restart")
		s.commit(b)
		after := s.branchOf(s.subject.Effect(n))
		s.prepare(after)
		s.commit(after)
		s.counts(n, 2, "after two commits")
	}},
	// R8: an aborted branch always votes no.
	{"TombstoneSurvivesRestart", "after a restart, a delayed request would stay prepared forever and hold its locks", func(s *scene) {
		b, _ := s.branch()
		unknown, _ := s.branch()
		s.prepare(b)
		s.abort(b)
		s.abort(unknown)
		s.restart()
		s.refused(b, "after its abort and a restart")
		s.refused(unknown, "after the abort of the unknown branch and a restart")
		s.status(unknown, participants.StatusAborted)
	}},
	// R9: the proof of a commit outlives the process.
	{"ProofOfCommitSurvivesRestart", "after a restart, a customer would pay twice or a payment would be reported as lost", func(s *scene) {
		b, n := s.branch()
		s.prepare(b)
		s.commit(b)
		s.restart()
		s.commit(b)
		s.counts(n, 1, "after a second commit")
		s.status(b, participants.StatusCommitted)
		s.damage(s.p.Abort(s.ctx(), s.phaseTwo(b)), txn.HeuristicCommit, "abort after commit and a restart")
	}},
	// R8: a leader deposed before the restart is still deposed after it.
	{"FenceSurvivesRestart", "after a restart, a former leader could undo what the new leader committed", func(s *scene) {
		b, _ := s.branch()
		s.epoch = 9
		s.prepare(b)
		s.restart()
		s.epoch = 8
		s.stale(b)
		s.epoch = 9
		s.lists(s.cluster, b)
		s.commit(b)
	}},
	// R11: the horizon is stored.
	{"HorizonSurvivesRestart", "after a restart, a very old request would take effect again", func(s *scene) {
		old, _ := s.branch()
		s.pass(old.TxID)
		s.restart()
		s.horizon = 0
		s.refused(old, "from before the horizon, after a restart")
	}},
}
