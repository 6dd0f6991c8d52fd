package participanttest

import (
	"slices"
	"strings"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
)

// needs skips the check if the subject lacks a feature. field names the feature's field in
// [Subject].
func (s *scene) needs(have bool, field string) {
	s.Helper()
	if !have {
		s.lacks = field
		s.Skip("the subject has no " + field)
	}
}

// expectNo expects a no vote with a reason. If words are given, the reason must contain one of
// them.
func (s *scene) expectNo(v participants.Vote, err error, what string, words ...string) {
	s.Helper()
	if err != nil || v.Kind != txn.VoteAbort {
		s.Fatalf("prepare %s: got %s, %v; expected a no vote", what, v.Kind, err)
	}
	reason := strings.ToLower(v.Reason)
	if reason == "" {
		s.Fatalf("prepare %s: the no vote has no reason", what)
	}
	if len(words) > 0 && !slices.ContainsFunc(words, func(w string) bool { return strings.Contains(reason, w) }) {
		s.Fatalf("prepare %s: the reason for the no vote is %q, expected it to contain one of %q", what, v.Reason, words)
	}
}

// lockWords are the words that identify a failed lock wait in a reason.
var lockWords = []string{"lock", "timeout", "time-out", "timed out"} // "lock" also matches "deadlock"

// workFailureChecks cover failures of a branch's own work. Each must produce a no vote and keep
// no changes, instead of returning an error or hanging.
var workFailureChecks = []promise{
	// A branch is not prepared if one of its statements failed.
	{"LateFailureKeepsNothing", "only part of a branch's work would be committed", func(s *scene) {
		s.needs(s.subject.FailsLate != nil, "FailsLate")
		s.keepsNothing(s.subject.FailsLate, "of a payload that fails after its first statement")
	}},
	{"DeferredConstraintIsRefused", "a commit would fail after the other participants have committed", func(s *scene) {
		s.needs(s.subject.Deferred != nil, "Deferred")
		s.keepsNothing(s.subject.Deferred, "of a payload that violates a deferred constraint")
	}},
	// A branch that waits for another session's lock times out early enough to vote.
	{"LockedCounterIsRefused", "a transaction would wait forever for another session's lock", func(s *scene) {
		s.needs(s.subject.Block != nil, "Block")
		b, n := s.branch()
		release := s.subject.Block(s.T, n)
		v, err := s.p.Prepare(s.ctx(), b)
		s.expectNo(v, err, "while the counter is locked", lockWords...)
		s.lists(s.cluster)
		release()
		after := s.branchOf(s.subject.Effect(n))
		s.prepare(after)
		s.commit(after)
		s.counts(n, 1, "after one commit")
	}},
	// R8: a repeated prepare still votes no, even if the work could succeed by then.
	{"ANoStaysANo", "an aborted transaction would take effect in one participant", func(s *scene) {
		s.needs(s.subject.Block != nil, "Block")
		b, n := s.branch()
		release := s.subject.Block(s.T, n)
		s.refused(b, "while the counter is locked")
		release()
		s.refused(b, "a second time")
		s.lists(s.cluster)
		s.abort(b)
		s.counts(n, 0, "after two no votes")
	}},
	// Two transactions can deadlock within one database, or across two, where neither database
	// detects it.
	{"CrossedTransactionsEnd", "two transactions would wait for each other forever", func(s *scene) {
		s.needs(s.subject.Conflicts, "Conflicts")
		x, y := "x"+randomName(), "y"+randomName()
		one := s.branchOf(s.subject.Effect(x))
		two := s.branchOf(s.subject.Effect(y))
		s.prepare(one)
		s.prepare(two)
		crossed := []participants.Branch{
			s.named(one.TxID, 2, s.subject.Effect(y)),
			s.named(two.TxID, 2, s.subject.Effect(x)),
		}
		for i, a := range s.prepareAll(crossed) {
			s.expectNo(a.vote, a.err, crossed[i].Name()+", crossed")
		}
		for _, b := range append(crossed, one, two) {
			s.abort(b)
		}
		s.lists(s.cluster)
		s.counts(x, 0, "after two aborts")
		s.counts(y, 0, "after two aborts")
	}},
	{"DeadlockIsRefused", "two transactions would wait for each other forever", func(s *scene) {
		s.needs(s.subject.Both != nil && s.subject.Conflicts, "Both")
		const rounds = 4 // The branches do not overlap in every round.
		for range rounds {
			x, y := "x"+randomName(), "y"+randomName()
			pair := []participants.Branch{s.branchOf(s.subject.Both(x, y)), s.branchOf(s.subject.Both(y, x))}
			yes := 0
			for i, a := range s.prepareAll(pair) {
				if a.err == nil && a.vote.Kind == txn.VoteCommit {
					yes++
					s.commit(pair[i])
					continue
				}
				s.expectNo(a.vote, a.err, pair[i].Name()+" in a deadlock", lockWords...)
				s.abort(pair[i])
			}
			if yes > 1 {
				s.Fatalf("%d branches that lock the same counters are prepared at once", yes)
			}
			s.lists(s.cluster)
			s.counts(x, yes, "after the deadlock")
			s.counts(y, yes, "after the deadlock")
		}
	}},
	// Other applications' prepared transactions are not orphans.
	{"ForeignTransactionsAreLeftAlone", "other applications would lose their work", func(s *scene) {
		s.needs(s.subject.Foreign != nil, "Foreign")
		check := s.subject.Foreign(s.T)
		b, n := s.branch()
		gone, _ := s.branch()
		unknown, _ := s.branch()
		s.prepare(b)
		s.prepare(gone)
		s.lists(s.cluster, b, gone)
		s.commit(b)
		s.abort(gone)
		s.abort(unknown)
		s.lists(s.cluster)
		s.counts(n, 1, "after commit")
		check()
		if s.subject.Restart != nil {
			s.restart()
			s.lists(s.cluster)
			check()
		}
	}},
}

// keepsNothing checks that a payload that fails partway gets a no vote and has no effect.
func (s *scene) keepsNothing(payload func(counter string) []byte, what string) {
	s.Helper()
	n := "n" + randomName()
	b := s.branchOf(payload(n))
	s.refused(b, what)
	s.lists(s.cluster)
	s.counts(n, 0, "after a no vote")
	s.refused(b, "a second time")
	s.abort(b)
	// The next branch must not inherit a lock or a broken connection.
	after := s.branchOf(s.subject.Effect(n))
	s.prepare(after)
	s.commit(after)
	s.counts(n, 1, "after one commit")
}

// answer holds the return values of Prepare.
type answer struct {
	vote participants.Vote
	err  error
}

// prepareAll prepares the branches concurrently.
func (s *scene) prepareAll(branches []participants.Branch) []answer {
	s.Helper()
	ctx := s.ctx()
	answers := make([]answer, len(branches))
	together(len(branches), func(i int) {
		answers[i].vote, answers[i].err = s.p.Prepare(ctx, branches[i])
	})
	return answers
}

// manualEndChecks verify that a driver always reports the true outcome of a branch that an
// operator ended manually (R9).
var manualEndChecks = []promise{
	{"RolledBackByHandIsDamage", "a transaction would be only partly committed without any alert", func(s *scene) {
		b, n := s.endedManually(Abort)
		s.damage(s.p.Commit(s.ctx(), s.phaseTwo(b)), txn.HeuristicAbort, "commit of a manually rolled back branch")
		s.damage(s.p.Commit(s.ctx(), s.phaseTwo(b)), txn.HeuristicAbort, "a second commit of it")
		s.refused(b, "after it was reported as a heuristic abort")
		s.lists(s.cluster)
		s.counts(n, 0, "after a heuristic abort")
	}},
	{"RolledBackByHandIsAborted", "a transaction that was already rolled back would never finish", func(s *scene) {
		b, n := s.endedManually(Abort)
		s.abort(b)
		s.refused(b, "after its abort")
		s.lists(s.cluster)
		s.counts(n, 0, "after the abort")
	}},
	{"CommittedByHandIsCommitted", "a customer would pay twice after an operator's manual commit", func(s *scene) {
		b, n := s.endedManually(Commit)
		s.counts(n, 1, "after the manual commit")
		s.commit(b)
		s.commit(b)
		s.lists(s.cluster)
		s.counts(n, 1, "after the cluster's own commit")
	}},
	{"CommittedByHandThenAbortedIsDamage", "a transaction would be only partly committed without any alert", func(s *scene) {
		b, n := s.endedManually(Commit)
		s.damage(s.p.Abort(s.ctx(), s.phaseTwo(b)), txn.HeuristicCommit, "abort of a manually committed branch")
		s.damage(s.p.Abort(s.ctx(), s.phaseTwo(b)), txn.HeuristicCommit, "a second abort of it")
		s.counts(n, 1, "after an abort that came too late")
	}},
}

// endedManually prepares a branch and ends it manually, as an operator would.
func (s *scene) endedManually(end Op) (b participants.Branch, counter string) {
	s.Helper()
	s.needs(s.subject.Meddle != nil, "Meddle")
	b, counter = s.branch()
	s.prepare(b)
	s.subject.Meddle(s.T, b, end)
	s.lists(s.cluster)
	return b, counter
}

// disconnectChecks cover a connection that breaks during a prepare. That call may fail or return
// a vote, but later calls must have definite results.
var disconnectChecks = []promise{
	// R8: the branch may be prepared, or may yet become so, until its abort is
	// answered.
	{"CutPrepareThenAbort", "a lost connection would leave a branch prepared forever, holding its locks", func(s *scene) {
		s.cutEachWay(func(b participants.Branch, n string, _ answer) {
			s.abort(b)
			s.lists(s.cluster)
			s.refused(b, "after its abort")
			s.lists(s.cluster)
			s.counts(n, 0, "after the abort")
		})
	}},
	// R13: a repeated prepare refers to the same branch and returns the same vote.
	{"CutPrepareThenAgain", "a lost connection would make a customer pay twice", func(s *scene) {
		s.cutEachWay(func(b participants.Branch, n string, first answer) {
			v := s.vote(b)
			if first.err == nil && v.Kind != first.vote.Kind {
				s.Fatalf("prepare again: %s %q, after %s", v.Kind, v.Reason, first.vote.Kind)
			}
			if v.Kind != txn.VoteCommit {
				s.lists(s.cluster) // A no vote leaves nothing prepared.
				s.abort(b)
				s.counts(n, 0, "after the abort")
				return
			}
			s.lists(s.cluster, b)
			s.commit(b)
			s.counts(n, 1, "after commit")
			s.lists(s.cluster)
		})
	}},
}

// cutEachWay prepares branches on connections that break before or after the request arrives, and
// calls then with each result. Later calls use working connections.
func (s *scene) cutEachWay(then func(b participants.Branch, counter string, first answer)) {
	s.Helper()
	s.needs(s.subject.Cut != nil, "Cut")
	for i := range concurrency {
		cut := s.subject.Cut(s.T, i%2 == 0)
		b, n := s.branch()
		var first answer
		first.vote, first.err = cut.Prepare(s.ctx(), b)
		then(b, n, first)
	}
}
