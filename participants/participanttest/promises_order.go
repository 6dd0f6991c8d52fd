package participanttest

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
)

// stale checks that every call in s.epoch is rejected as stale.
func (s *scene) stale(b participants.Branch) {
	s.Helper()
	if v, err := s.p.Prepare(s.ctx(), s.again(b)); !errors.Is(err, participants.ErrStaleEpoch) {
		s.Fatalf("prepare %s in epoch %d: got %s, expected a stale epoch error", b.Name(), s.epoch, describe(Prepare, v, err))
	}
	if err := s.p.Commit(s.ctx(), s.phaseTwo(b)); !errors.Is(err, participants.ErrStaleEpoch) {
		s.Fatalf("commit %s in epoch %d: got %s, expected a stale epoch error", b.Name(), s.epoch, describe(Commit, participants.Vote{}, err))
	}
	if err := s.p.Abort(s.ctx(), s.phaseTwo(b)); !errors.Is(err, participants.ErrStaleEpoch) {
		s.Fatalf("abort %s in epoch %d: got %s, expected a stale epoch error", b.Name(), s.epoch, describe(Abort, participants.Vote{}, err))
	}
}

// pass moves the horizon just past id and sends it to the participant.
func (s *scene) pass(id txn.TxID) {
	s.Helper()
	s.horizon = id.Time().Add(time.Second)
	s.now = s.horizon.Add(time.Second)
	messenger, _ := s.branch()
	s.abort(messenger)
}

// fenceChecks cover the handling of epochs and the horizon.
var fenceChecks = []promise{
	// R8: every call from a deposed leader is rejected and changes nothing.
	{"StaleEpochIsRefused", "a former leader could undo what the new leader committed", func(s *scene) {
		b, n := s.branch()
		fresh, m := s.branch()
		s.epoch = 5
		s.prepare(b)
		s.epoch = 4
		s.stale(b)
		s.stale(fresh)
		s.epoch = 5
		s.lists(s.cluster, b)
		s.counts(n, 0, "after a stale commit")
		s.prepare(fresh) // a stale abort has left no tombstone
		s.commit(b)
		s.commit(fresh)
		s.counts(n, 1, "after commit")
		s.counts(m, 1, "after commit")
	}},
	// R8: commit and abort raise the fence as prepare does.
	{"PhaseTwoRaisesTheFence", "a former leader could undo what the new leader committed", func(s *scene) {
		b, _ := s.branch()
		c, _ := s.branch()
		s.prepare(b)
		s.epoch = 3
		s.commit(b)
		s.epoch = 2
		s.stale(c)
		s.epoch = 7
		s.abort(c)
		s.epoch = 6
		s.stale(b)
	}},
	// R13: a new leader repeats the previous leader's prepares and finishes the branches.
	{"NextLeaderGoesOn", "after a failover, transactions would never finish", func(s *scene) {
		b, n := s.branch()
		c, m := s.branch()
		s.prepare(b)
		s.prepare(c)
		s.epoch = 2
		s.prepare(b)
		s.commit(b)
		s.abort(c)
		s.counts(n, 1, "after the next leader's commit")
		s.counts(m, 0, "after the next leader's abort")
	}},
	// R3: each cluster has its own epochs.
	{"EpochsBelongToTheirCluster", "two clusters that share the service would lock each other out", func(s *scene) {
		b, _ := s.branch()
		s.epoch = 100
		s.prepare(b)
		mine := s.cluster
		s.cluster, s.epoch = "c"+randomName(), 1
		c, n := s.branch()
		s.prepare(c)
		s.commit(c)
		s.counts(n, 1, "after commit")
		s.lists(mine, b)
	}},
	// R11: a transaction that is older than the horizon never starts.
	{"HorizonRefusesOlder", "a very old request would take effect again", func(s *scene) {
		old, n := s.branch()
		s.pass(old.TxID)
		s.refused(old, "from before the horizon")
		s.horizon = 0 // A long-delayed message carries an old horizon.
		s.refused(old, "from before the horizon")
		s.lists(s.cluster)
		s.counts(n, 0, "after a prepare from before the horizon")
		young, m := s.branch()
		s.prepare(young)
		s.commit(young)
		s.counts(m, 1, "after commit")
	}},
	// R11: a record may be deleted only once it is older than the horizon, which then keeps the
	// branch from running again.
	{"ForgettingNeverReopens", "a delayed duplicate of an old request would make a customer pay twice", func(s *scene) {
		old, n := s.branch()
		s.prepare(old)
		s.commit(old)
		s.now = s.now.Add(time.Minute)
		young, _ := s.branch()
		committed, m := s.branch()
		s.abort(young)
		s.prepare(committed)
		s.commit(committed)
		s.pass(old.TxID)
		s.refused(young, "after its abort, while it is newer than the horizon")
		s.status(young, participants.StatusAborted)
		s.commit(committed)
		if v, err := s.p.Prepare(s.ctx(), s.again(old)); err == nil && v.Kind == txn.VoteCommit {
			s.status(old, participants.StatusCommitted) // The participant may still have the record.
		}
		s.lists(s.cluster)
		s.counts(n, 1, "after a late prepare from before the horizon")
		s.counts(m, 1, "after two commits")
	}},
	// R9: a commit that is older than the horizon succeeds only if there is still proof of it.
	{"CommitBeforeTheHorizonNeedsProof", "a payment that never happened would be reported as committed", func(s *scene) {
		never, n := s.branch()
		s.pass(never.TxID)
		err := s.p.Commit(s.ctx(), s.phaseTwo(never))
		var h *participants.Heuristic
		if !errors.As(err, &h) || h.Receipt == txn.HeuristicCommit {
			s.Fatalf("commit of an unknown branch older than the horizon: got %v, expected HeuristicAbort or HeuristicHazard", err)
		}
		s.abort(never)
		s.counts(n, 0, "although it was never prepared")
	}},
	// R7 and R10: the horizon deletes only finished branches, never prepared ones.
	{"PreparedOutlivesTheHorizon", "a transaction that waited a long time would be partly lost", func(s *scene) {
		b, n := s.branch()
		gone, m := s.branch()
		s.prepare(b)
		s.prepare(gone)
		s.pass(b.TxID)
		s.lists(s.cluster, b, gone)
		s.commit(b)
		s.abort(gone)
		s.counts(n, 1, "after commit")
		s.counts(m, 0, "after abort")
	}},
}

// concurrency is the number of concurrent callers in the concurrency checks.
const concurrency = 12

// together runs fn on n goroutines and waits for them.
func together(n int, fn func(i int)) {
	var all sync.WaitGroup
	for i := range n {
		all.Go(func() { fn(i) })
	}
	all.Wait()
}

// concurrencyChecks cover concurrent and canceled calls.
var concurrencyChecks = []promise{
	// Isolation: the changes of concurrent branches do not mix.
	{"ManyTransactionsAtOnce", "under load, changes from different transactions would be mixed up", func(s *scene) {
		branches := make([]participants.Branch, 2*concurrency)
		counters := make([]string, len(branches))
		for i := range branches {
			branches[i], counters[i] = s.branch()
		}
		ctx := s.ctx()
		together(len(branches), func(i int) {
			b := branches[i]
			if v, err := s.p.Prepare(ctx, b); err != nil || v.Kind != txn.VoteCommit {
				s.Errorf("prepare %s: %s %q, %v", b.Name(), v.Kind, v.Reason, err)
				return
			}
			end := s.p.Commit
			if i%2 == 1 {
				end = s.p.Abort
			}
			if err := end(ctx, s.phaseTwo(b)); err != nil {
				s.Errorf("finish %s: %v", b.Name(), err)
			}
		})
		for i, n := range counters {
			s.counts(n, 1-i%2, "after all branches have finished")
		}
		s.lists(s.cluster)
	}},
	// R8: concurrent duplicates of a request take effect once.
	{"CopiesAtOnceAreOneEffect", "concurrent duplicates of a request would make a customer pay twice", func(s *scene) {
		b, n := s.branch()
		ctx := s.ctx()
		together(concurrency, func(int) {
			if v, err := s.p.Prepare(ctx, b); err != nil || v.Kind != txn.VoteCommit {
				s.Errorf("prepare: %s %q, %v", v.Kind, v.Reason, err)
			}
		})
		s.lists(s.cluster, b)
		together(concurrency, func(int) {
			if err := s.p.Commit(ctx, s.phaseTwo(b)); err != nil {
				s.Errorf("commit: %v", err)
			}
		})
		s.counts(n, 1, "after many copies of each message")
		s.lists(s.cluster)
	}},
	// R8: in either order, nothing remains once the abort has been acknowledged.
	{"PrepareRacesAbort", "a prepare that is overtaken by its abort would stay prepared forever and hold its locks", func(s *scene) {
		for range concurrency {
			b, n := s.branch()
			ctx := s.ctx()
			together(4, func(i int) {
				if i%2 == 0 {
					// Any answer is allowed here: the abort may come before or after.
					s.p.Prepare(ctx, b)
				} else if err := s.p.Abort(ctx, s.phaseTwo(b)); err != nil {
					s.Errorf("abort: %v", err)
				}
			})
			s.lists(s.cluster)
			s.refused(b, "after its abort")
			s.counts(n, 0, "after abort")
		}
	}},
	// A branch is identified by its cluster, txid and number together.
	{"ClustersWithOneTxIDDoNotMix", "one cluster's decision would be applied to another cluster's transaction", func(s *scene) {
		b, n := s.branch()
		mine := s.cluster
		s.prepare(b)
		s.cluster = "c" + randomName()
		m := "m" + randomName()
		c := s.named(b.TxID, b.Number, s.subject.Effect(m))
		s.prepare(c)
		s.lists(mine, b)
		s.lists(s.cluster, c)
		s.abort(c)
		s.lists(mine, b)
		s.commit(b)
		s.counts(n, 1, "after commit")
		s.counts(m, 0, "after abort")
		s.refused(c, "after its abort")
	}},
	{"BranchesOfOneTxIDDoNotMix", "only one of two orders in the same transaction would be applied", func(s *scene) {
		b, n := s.branch()
		m := "m" + randomName()
		c := s.named(b.TxID, b.Number+1, s.subject.Effect(m))
		s.prepare(b)
		s.prepare(c)
		s.lists(s.cluster, b, c)
		s.commit(c)
		s.lists(s.cluster, b)
		s.counts(n, 0, "while prepared")
		s.counts(m, 1, "after commit")
		s.abort(b)
		s.counts(n, 0, "after abort")
	}},
	// A call whose context is already canceled can safely be retried.
	{"EndedContextIsHarmless", "a canceled call would leave work partly done", func(s *scene) {
		ended, cancel := context.WithCancel(s.Context())
		cancel()
		b, n := s.branch()
		c, m := s.branch()
		s.soon("prepare", func() { s.p.Prepare(ended, b) })
		s.soon("prepare", func() { s.p.Prepare(ended, c) })
		s.prepare(b)
		s.soon("commit", func() { s.p.Commit(ended, s.phaseTwo(b)) })
		s.commit(b)
		s.soon("abort", func() { s.p.Abort(ended, s.phaseTwo(c)) })
		s.abort(c)
		s.soon("recover", func() { s.p.Recover(ended, s.cluster) })
		s.counts(n, 1, "after commit")
		s.counts(m, 0, "after abort")
		s.refused(c, "after its abort")
		s.lists(s.cluster)
	}},
	// A call that is canceled while it runs can safely be retried.
	{"LeavingInTheMiddleIsHarmless", "a canceled call would leave work partly done", func(s *scene) {
		branches := make([]participants.Branch, concurrency)
		counters := make([]string, concurrency)
		for i := range branches {
			branches[i], counters[i] = s.branch()
		}
		leave := func(call func(ctx context.Context, i int)) {
			together(concurrency, func(i int) {
				ctx, cancel := context.WithCancel(s.Context())
				go cancel() // This may happen before, during or after the call.
				call(ctx, i)
			})
		}
		leave(func(ctx context.Context, i int) {
			s.p.Prepare(ctx, branches[i])
		})
		for i, b := range branches {
			if i%2 == 0 {
				s.prepare(b) // The vote is yes whether or not the canceled prepare took effect.
			}
		}
		leave(func(ctx context.Context, i int) {
			if i%2 == 0 {
				s.p.Commit(ctx, s.phaseTwo(branches[i]))
			} else {
				s.p.Abort(ctx, s.phaseTwo(branches[i]))
			}
		})
		for i, b := range branches {
			if i%2 == 0 {
				s.commit(b)
			} else {
				s.abort(b)
				s.refused(b, "after its abort")
			}
			s.counts(counters[i], 1-i%2, "after all branches have finished")
		}
		s.lists(s.cluster)
	}},
}

// soon checks that a call with a canceled context returns.
func (s *scene) soon(what string, call func()) {
	s.Helper()
	done := make(chan struct{})
	go func() {
		defer close(done)
		call()
	}()
	select {
	case <-done:
	case <-s.ctx().Done():
		s.Fatalf("%s with a canceled context did not return within %s", what, callTimeout)
	}
}
