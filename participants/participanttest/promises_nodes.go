package participanttest

import (
	"context"
	"errors"
	"strings"
	"sync"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/participanttest/poll"
)

// crashChecks repeats the restart checks with a crash of the resource itself, and also checks calls
// that the crash interrupts.
var crashChecks = append(afterCrash(restartChecks), promise{
	// R7, R8 and R9 under load: yes votes and acknowledged commits survive, and any other branch
	// can still be aborted.
	"CrashInTheMiddleLosesNothing", "a crash under load would leave a transaction partly committed", func(s *scene) {
		s.needs(s.subject.Crash != nil, "Crash")
		branches := make([]participants.Branch, 4*concurrency)
		counters := make([]string, len(branches))
		for i := range branches {
			branches[i], counters[i] = s.branch()
		}
		voted, done := make([]bool, len(branches)), make([]bool, len(branches))
		before, ctx := s.p, s.ctx()
		var traffic sync.WaitGroup
		underway := make(chan struct{}, len(branches))
		for i, b := range branches {
			traffic.Go(func() {
				v, err := before.Prepare(ctx, b)
				voted[i] = err == nil && v.Kind == txn.VoteCommit
				underway <- struct{}{}
				done[i] = voted[i] && before.Commit(ctx, s.phaseTwo(b)) == nil
			})
		}
		for range concurrency {
			<-underway // Some branches are prepared, some are in flight and some are committed.
		}
		s.p = s.subject.Crash(s.T)
		traffic.Wait()
		for i, b := range branches {
			if done[i] {
				s.counts(counters[i], 1, "after a commit that was acknowledged before the crash")
			}
			if voted[i] {
				s.commit(b)
				s.counts(counters[i], 1, "after the commit of a branch that had voted yes")
				continue
			}
			s.abort(b)
			s.counts(counters[i], 0, "after the abort of a branch that had not voted")
			s.refused(b, "after its abort")
		}
		s.lists(s.cluster)
	},
})

// afterCrash converts restart checks into crash checks.
func afterCrash(restarts []promise) []promise {
	var crashes []promise
	for _, p := range restarts {
		crashes = append(crashes, promise{
			strings.Replace(p.name, "Restart", "Crash", 1),
			strings.Replace(p.cost, "restart", "crash", 1),
			func(s *scene) {
				s.needs(s.subject.Crash != nil, "Crash")
				s.reopen = s.subject.Crash
				p.keep(s)
			},
		})
	}
	return crashes
}

// failoverChecks cover two nodes that have the resource open at once. The old leader does not
// know yet that it was replaced, and its sessions still hold the branches that they prepared.
var failoverChecks = []promise{
	{"NextTermCommitsWhatTheOldHolds", "after a failover, one account would be debited and the other never credited", func(s *scene) {
		old, next := s.twoNodes()
		b, n := s.branch()
		s.prepare(b)
		s.leads(next)
		s.lists(s.cluster, b)
		s.commitWithRetries(s.ctx(), b)
		s.counts(n, 1, "after the next leader's commit")
		// A copy of the old leader's prepare is harmless, whatever it answers.
		old.Prepare(s.ctx(), b)
		s.lists(s.cluster)
		s.counts(n, 1, "after a late copy of the prepare")
		s.leads(old) // The old leader is elected again.
		s.commit(b)
		s.roundTrip()
	}},
	{"NextTermAbortsWhatTheOldHolds", "after a failover, aborted work would still hold its locks", func(s *scene) {
		old, next := s.twoNodes()
		b, n := s.branch()
		s.prepare(b)
		s.leads(next)
		s.abortWithRetries(s.ctx(), b)
		s.late(old, b)
		s.counts(n, 0, "after the next leader's abort")
		s.leads(old)
		s.refused(b, "after its abort")
		s.roundTrip()
	}},
	// R8: the old leader's prepare arrives after the new leader's abort.
	{"OldTermsLatePrepareIsRefused", "a former leader would leave a branch prepared forever", func(s *scene) {
		old, next := s.twoNodes()
		b, n := s.branch()
		s.leads(next)
		s.abortWithRetries(s.ctx(), b)
		s.late(old, b)
		s.counts(n, 0, "after a late prepare")
	}},
	// R13: the new leader repeats the prepare of a branch that the old leader's session holds.
	{"NextTermPreparesAgain", "a customer would pay twice after a failover", func(s *scene) {
		_, next := s.twoNodes()
		b, n := s.branch()
		s.prepare(b)
		s.leads(next)
		s.prepare(b)
		s.lists(s.cluster, b)
		s.commitWithRetries(s.ctx(), b)
		s.counts(n, 1, "after the next leader's commit")
		s.lists(s.cluster)
	}},
	// Both leaders deliver the same decision, which takes effect once. The old leader may get an
	// error, but never a heuristic outcome.
	{"TwoTermsCommitAtOnce", "a customer would pay twice during a failover", func(s *scene) {
		old, next := s.twoNodes()
		for range concurrency {
			s.leads(old)
			b, n := s.branch()
			// In the previous round, the next leader may have killed a session that the old one had already
			// put back in its pool. That makes one prepare fail.
			if v, err := old.Prepare(s.ctx(), s.again(b)); err != nil || v.Kind != txn.VoteCommit {
				s.prepare(b)
			}
			before := s.phaseTwo(b)
			s.leads(next)
			ctx := s.ctx()
			together(2, func(i int) {
				if i == 1 {
					s.commitWithRetries(ctx, b)
				} else if err := old.Commit(ctx, before); errors.As(err, new(*participants.Heuristic)) {
					s.Errorf("commit by the old leader: %v", err)
				}
			})
			s.lists(s.cluster)
			s.counts(n, 1, "after two leaders' commits")
		}
	}},
	// R8: in either order, nothing remains once the abort has been acknowledged.
	{"TwoTermsPrepareRacesAbort", "a failover would leave a branch prepared forever, holding its locks", func(s *scene) {
		old, next := s.twoNodes()
		for range concurrency {
			s.leads(old)
			b, n := s.branch()
			s.leads(next)
			ctx := s.ctx()
			together(2, func(i int) {
				if i == 0 {
					old.Prepare(ctx, b) // any answer is allowed here
				} else {
					s.abortWithRetries(ctx, b)
				}
			})
			s.late(old, b)
			s.counts(n, 0, "after the abort")
		}
	}},
	// An acknowledged commit survives a crash, even if another node's session held the branch when
	// the commit arrived.
	{"NextTermsCommitSurvivesCrash", "a confirmed payment would be lost in a crash", func(s *scene) {
		s.needs(s.subject.Crash != nil, "Crash")
		_, next := s.twoNodes()
		branches := make([]participants.Branch, concurrency)
		counters := make([]string, concurrency)
		for i := range branches {
			branches[i], counters[i] = s.branch()
			s.prepare(branches[i])
		}
		s.leads(next)
		ctx := s.ctx()
		together(concurrency, func(i int) { s.commitWithRetries(ctx, branches[i]) })
		s.p = s.subject.Crash(s.T)
		s.lists(s.cluster)
		for i, b := range branches {
			s.counts(counters[i], 1, "after the commit and a crash")
			s.commit(b)
		}
	}},
}

// twoNodes returns the current leader's participant, and a second one on the same resource.
func (s *scene) twoNodes() (old, next participants.Participant) {
	s.Helper()
	s.needs(s.subject.Second != nil, "Second")
	return s.p, s.subject.Second(s.T)
}

// leads starts a new epoch in which p is the leader's participant.
func (s *scene) leads(p participants.Participant) {
	s.p = p
	s.epoch++
}

// commitWithRetries retries a commit until it succeeds or reports damage, as the coordinator does.
// Retries are needed because another node's session may hold the branch. It is safe for concurrent
// use.
func (s *scene) commitWithRetries(ctx context.Context, b participants.Branch) {
	s.Helper()
	if err := retryDelivery(ctx, s.p.Commit, s.phaseTwo(b)); err != nil {
		s.Errorf("commit %s: %v", b.Name(), err)
	}
}

// abortWithRetries is like commitWithRetries, but for an abort.
func (s *scene) abortWithRetries(ctx context.Context, b participants.Branch) {
	s.Helper()
	if err := retryDelivery(ctx, s.p.Abort, s.phaseTwo(b)); err != nil {
		s.Errorf("abort %s: %v", b.Name(), err)
	}
}

// retryDelivery retries a commit or abort until it succeeds, it reports damage, or ctx ends.
func retryDelivery(ctx context.Context, call func(context.Context, participants.Branch) error, b participants.Branch) error {
	var last error
	_ = poll.Wait(ctx, "the delivery", func() (bool, error) { // The call's own error says more.
		last = call(ctx, b)
		return last == nil || errors.As(last, new(*participants.Heuristic)), nil
	})
	return last
}

// late checks that the old leader's prepare fails or votes no, and leaves nothing prepared.
func (s *scene) late(old participants.Participant, b participants.Branch) {
	s.Helper()
	s.lists(s.cluster)
	if v, err := old.Prepare(s.ctx(), b); err == nil && v.Kind != txn.VoteAbort {
		s.Fatalf("late prepare by the old leader: got %s, expected a refusal", v.Kind)
	}
	s.lists(s.cluster)
}

// roundTrip checks that the current leader can prepare and commit a new branch.
func (s *scene) roundTrip() {
	s.Helper()
	b, n := s.branch()
	s.prepare(b)
	s.commit(b)
	s.counts(n, 1, "after commit")
}
