package participanttest

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/decree-tx/decree/participants"
)

// batchChecks are for a [participants.Batcher] (R18).
var batchChecks = []promise{
	{"BatchCommitsEachMemberOnce", "a member's changes would be lost or applied twice", func(s *scene) {
		b, members, counter := s.batchOf(3)
		s.prepareBatch(b, members)
		s.counts(counter, 0, "while the batch is prepared")
		s.lists(s.cluster, b)
		s.commit(b)
		for _, m := range members {
			s.status(m, participants.StatusCommitted)
			s.prepare(m)
			s.commit(m)
		}
		s.counts(counter, 3, "after the batch and its members were committed")
	}},
	{"PassThatIsNotPreparedLeavesNothing", "a repeated pass would fail, or apply a member twice", func(s *scene) {
		s.needs(s.subject.Refused != nil, "Refused")
		b, members, counter := s.batchOf(2)
		refused := s.branchOf(s.subject.Refused())
		pass, err := s.runBatch(b, []participants.Branch{members[0], refused, members[1]}, participants.Pass.Clean)
		if err != nil || !slices.Equal(pass.Failed, []int{1}) {
			s.Fatalf("the pass is %+v, %v; expected the second member to fail", pass, err)
		}
		if _, err := s.runBatch(b, members, func(participants.Pass) bool { return false }); err != nil {
			s.Fatalf("a pass that is rolled back: %v", err)
		}
		s.status(refused, participants.StatusUnknown)
		s.prepareBatch(b, members)
		s.commit(b)
		s.counts(counter, 2, "after three passes")
	}},
	{"BatchRefusesMemberThatMustNotRun", "a member could commit twice, or after its abort", func(s *scene) {
		_, others, counter := s.batchOf(1)
		prepared, _ := s.branch()
		committed, _ := s.branch()
		aborted, _ := s.branch()
		s.prepare(prepared)
		s.prepare(committed)
		s.commit(committed)
		s.horizon = s.now.Add(-time.Hour)
		s.abort(aborted)
		expired := s.named(NewTxID(s.now.Add(-2*time.Hour)), 1, nil)
		for i, m := range []participants.Branch{prepared, committed, aborted, expired} {
			m.Payload = others[0].Payload
			b := s.branchOf(nil)
			if _, err := s.runBatch(b, append(others, s.again(m)), participants.Pass.Clean); err == nil {
				s.Fatalf("a batch with forbidden member %d was prepared", i)
			}
			s.abort(b)
		}
		s.abort(prepared)
		s.counts(counter, 0, "after the refused batches")
	}},
	{"MemberHasNoOutcomeWhileItsBatchIsPrepared", "a member could be reported as aborted and then commit", func(s *scene) {
		b, members, counter := s.batchOf(1)
		s.prepareBatch(b, members)
		prepare := func(ctx context.Context, b participants.Branch) error { _, err := s.p.Prepare(ctx, b); return err }
		for i, call := range []func(context.Context, participants.Branch) error{prepare, s.p.Commit, s.p.Abort} {
			ctx, cancel := context.WithTimeout(s.Context(), 100*time.Millisecond)
			err := call(ctx, members[0])
			if cancel(); err == nil || errors.As(err, new(*participants.Heuristic)) {
				s.Fatalf("call %d for a member returned %v, expected no outcome", i, err)
			}
		}
		s.commit(b)
		s.counts(counter, 1, "after the batch was committed")
	}},
	{"MembersOfAnAbortedBatchRunAlone", "a change of leader would abort the members of its batches", func(s *scene) {
		s.needs(s.subject.Second != nil, "Second")
		b, members, _ := s.batchOf(8)
		counters := make([]string, len(members))
		for i := range members {
			members[i], counters[i] = s.branch()
		}
		s.prepareBatch(b, members)
		s.p, s.epoch = s.subject.Second(s.T), s.epoch+1
		var alone sync.WaitGroup
		for _, m := range members {
			ctx := s.ctx()
			alone.Go(func() {
				if v, err := s.p.Prepare(ctx, s.again(m)); err != nil || v.Reason != "" {
					s.Errorf("prepare %s alone: %q, %v", m.Name(), v.Reason, err)
				}
			})
		}
		time.Sleep(200 * time.Millisecond) // The members should be waiting by now, but any order must work.
		s.abort(b)
		alone.Wait()
		for i, m := range members {
			s.commit(m)
			s.counts(counters[i], 1, "after its batch was aborted")
		}
	}},
	{"PreparedBatchSurvivesARestart", "the members of a decided batch would be lost", func(s *scene) {
		b, members, counter := s.batchOf(2)
		s.prepareBatch(b, members)
		s.restart()
		s.epoch++
		s.lists(s.cluster, b)
		s.commit(b)
		s.commit(members[0])
		s.counts(counter, 2, "after the restart")
	}},
	{"NewLeaderEndsEarlierPass", "a frozen leader's pass would keep its locks", func(s *scene) {
		s.needs(s.subject.Second != nil, "Second")
		b, members, counter := s.batchOf(1)
		next := s.subject.Second(s.T)
		_, err := s.runBatch(b, members, func(participants.Pass) bool {
			s.p, s.epoch = next, s.epoch+1
			s.prepare(members[0])
			s.commit(members[0])
			return true
		})
		if err == nil {
			s.Fatalf("the earlier leader has prepared its batch")
		}
		s.counts(counter, 1, "after the new leader has committed the member")
	}},
	{"PassEndsItsLockWait", "one locked row would stall all members", func(s *scene) {
		s.needs(s.subject.Block != nil, "Block")
		b, members, _ := s.batchOf(2)
		blocked, counter := s.branch()
		defer s.subject.Block(s.T, counter)()
		pass, err := s.runBatch(b, []participants.Branch{members[0], blocked, members[1]}, participants.Pass.Clean)
		if err != nil || !slices.Equal(pass.Blocked, []int{1}) || pass.Failed != nil {
			s.Fatalf("the pass is %+v, %v; expected the second member to be blocked", pass, err)
		}
		s.prepareBatch(b, members)
		s.commit(b)
	}},
}

// batchOf returns a batch, and members that all increment one new counter.
func (s *scene) batchOf(n int) (b participants.Branch, members []participants.Branch, counter string) {
	if s.subject.MemberEffect != nil {
		s.subject.Effect = s.subject.MemberEffect
	}
	first, counter := s.branch()
	if batcher, ok := s.p.(participants.Batcher); !ok || !batcher.Batchable(first.Payload) {
		s.Fatalf("the participant does not batch the subject's Effect")
	}
	for range n {
		members = append(members, s.branchOf(first.Payload))
	}
	return s.branchOf(nil), members, counter
}

func (s *scene) runBatch(b participants.Branch, members []participants.Branch, decide func(participants.Pass) bool) (pass participants.Pass, err error) {
	s.Helper()
	calls := 0
	err = s.p.(participants.Batcher).RunBatch(s.ctx(), b, members, func(got participants.Pass) bool {
		pass = got
		calls++
		return decide(got)
	})
	if calls > 1 || calls == 0 && err == nil {
		s.Fatalf("RunBatch called decide %d times and returned %v", calls, err)
	}
	return pass, err
}

func (s *scene) prepareBatch(b participants.Branch, members []participants.Branch) {
	s.Helper()
	if pass, err := s.runBatch(b, members, participants.Pass.Clean); err != nil || !pass.Clean() {
		s.Fatalf("batch %s: got %+v, %v, expected a yes vote", b.Name(), pass, err)
	}
}
