package participanttest

import (
	"context"
	"errors"
	"strings"
	"sync"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
)

// branches is a set of branches that one instance of a participant remembers for
// itself.
type branches struct{ known sync.Map }

func (s *branches) add(b participants.Branch) { s.known.Store(idOf(b), true) }

func (s *branches) has(b participants.Branch) bool {
	_, ok := s.known.Load(idOf(b))
	return ok
}

// remembering makes a mutant that knows which branches its own instance prepared.
func remembering(with func(b *broken, s *testResource, own *branches)) func(*testResource, *Fake) participants.Participant {
	return breaking(func(b *broken, s *testResource) {
		own := &branches{}
		b.prepare = func(ctx context.Context, br participants.Branch) (participants.Vote, error) {
			own.add(br)
			return b.reader.Prepare(ctx, br)
		}
		with(b, s, own)
	})
}

// saying makes a mutant that calls answer for the prepare of a payload with the given word.
func saying(word string, answer func(b *broken, ctx context.Context, br participants.Branch) (participants.Vote, error)) func(*testResource, *Fake) participants.Participant {
	return breaking(func(b *broken, _ *testResource) {
		b.prepare = func(ctx context.Context, br participants.Branch) (participants.Vote, error) {
			if strings.HasPrefix(string(br.Payload), word) {
				return answer(b, ctx, br)
			}
			return b.reader.Prepare(ctx, br)
		}
	})
}

// regardless prepares a payload without its first word.
func regardless(b *broken, ctx context.Context, br participants.Branch) (participants.Vote, error) {
	_, rest, _ := strings.Cut(string(br.Payload), " ")
	br.Payload = []byte(rest)
	return b.reader.Prepare(ctx, br)
}

// onNo makes a mutant that does something else where a sound one votes no because
// of a lock.
func onNo(answer func(b *broken, s *testResource, br participants.Branch, v participants.Vote) (participants.Vote, error)) func(*testResource, *Fake) participants.Participant {
	return breaking(func(b *broken, s *testResource) {
		b.prepare = func(ctx context.Context, br participants.Branch) (participants.Vote, error) {
			v, err := b.reader.Prepare(ctx, br)
			if err == nil && v.Kind == txn.VoteAbort && strings.Contains(v.Reason, "lock") {
				return answer(b, s, br, v)
			}
			return v, err
		}
	})
}

// blind is a mutant that ignores locks.
var blind = breaking(func(b *broken, _ *testResource) {
	b.prepare = func(ctx context.Context, br participants.Branch) (participants.Vote, error) {
		return b.Fake.Prepare(ctx, br)
	}
})

var silent = onNo(func(*broken, *testResource, participants.Branch, participants.Vote) (participants.Vote, error) {
	return participants.No(""), nil
})

// resourceMutants violate the checks for resources that have their own server.
var resourceMutants = []mutant{
	// Failures of a branch's work.
	{name: "prepares a failed branch", caught: "LateFailureKeepsNothing", spoil: saying("late", regardless)},
	{name: "keeps partial work", caught: "LateFailureKeepsNothing", spoil: saying("late",
		func(b *broken, ctx context.Context, br participants.Branch) (participants.Vote, error) {
			b.testResource.add(br.Payload)
			return b.reader.Prepare(ctx, br)
		})},
	{name: "leaves its locks", caught: "LateFailureKeepsNothing", spoil: saying("late",
		func(b *broken, ctx context.Context, br participants.Branch) (participants.Vote, error) {
			b.testResource.block(strings.Fields(string(br.Payload))[1], true)
			return b.reader.Prepare(ctx, br)
		})},
	{name: "checks no deferred constraint", caught: "DeferredConstraintIsRefused", spoil: saying("deferred", regardless)},
	{name: "locks nothing", caught: "ConflictIsRefused", spoil: blind},
	{name: "ignores a lock", caught: "LockedCounterIsRefused", spoil: blind},
	{name: "returns an error for a lock conflict", caught: "LockedCounterIsRefused", spoil: onNo(
		func(*broken, *testResource, participants.Branch, participants.Vote) (participants.Vote, error) {
			return participants.Vote{}, errors.New("lock timeout")
		})},
	{name: "omits the reason for a lock conflict", caught: "LockedCounterIsRefused", spoil: silent},
	{name: "changes its no vote", caught: "ANoStaysANo", spoil: onNo(
		func(b *broken, _ *testResource, br participants.Branch, v participants.Vote) (participants.Vote, error) {
			b.Lose(br)
			return v, nil
		})},
	{name: "lets transactions cross", caught: "CrossedTransactionsEnd", spoil: blind},
	{name: "omits the reason for crossed transactions", caught: "CrossedTransactionsEnd", spoil: silent},
	{name: "prepares both sides of a deadlock", caught: "DeadlockIsRefused", spoil: blind},
	{name: "omits the reason for a deadlock", caught: "DeadlockIsRefused", spoil: silent},
	{name: "lists foreign transactions", caught: "ForeignTransactionsAreLeftAlone", spoil: breaking(func(b *broken, s *testResource) {
		b.list = func(ctx context.Context, cluster string) ([]participants.Branch, error) {
			list, err := b.reader.Recover(ctx, cluster)
			for range s.addForeign(0) {
				list = append(list, participants.Branch{Cluster: cluster, Number: 1})
			}
			return list, err
		}
	})},
	{name: "ends foreign transactions", caught: "ForeignTransactionsAreLeftAlone", spoil: breaking(func(b *broken, s *testResource) {
		b.abort = func(ctx context.Context, br participants.Branch) error {
			s.addForeign(-s.addForeign(0))
			return b.reader.Abort(ctx, br)
		}
	})},

	// Manual intervention by an operator.
	{name: "misses a manual rollback", caught: "RolledBackByHandIsDamage", spoil: remembering(func(b *broken, _ *testResource, own *branches) {
		b.commit = func(ctx context.Context, br participants.Branch) error {
			if own.has(br) && b.State(br) == participants.StatusUnknown {
				return nil
			}
			return b.reader.Commit(ctx, br)
		}
	})},
	{name: "reports damage only once", caught: "RolledBackByHandIsDamage", spoil: breaking(func(b *broken, _ *testResource) {
		told := &branches{}
		b.commit = func(ctx context.Context, br participants.Branch) error {
			if told.has(br) {
				return nil
			}
			told.add(br)
			return b.reader.Commit(ctx, br)
		}
	})},
	{name: "fails to abort after a manual rollback", caught: "RolledBackByHandIsAborted", spoil: remembering(func(b *broken, _ *testResource, own *branches) {
		b.abort = func(ctx context.Context, br participants.Branch) error {
			if own.has(br) && b.State(br) == participants.StatusUnknown {
				return errors.New("no such prepared transaction")
			}
			return b.reader.Abort(ctx, br)
		}
	})},
	{name: "misses a manual commit", caught: "CommittedByHandIsCommitted", spoil: breaking(func(b *broken, _ *testResource) {
		b.commit = func(ctx context.Context, br participants.Branch) error {
			if b.State(br) == participants.StatusCommitted {
				return &participants.Heuristic{Receipt: txn.HeuristicAbort, Detail: "not prepared"}
			}
			return b.reader.Commit(ctx, br)
		}
	})},
	{name: "acknowledges an abort after a manual commit", caught: "CommittedByHandThenAbortedIsDamage", spoil: breaking(func(b *broken, _ *testResource) {
		b.abort = func(ctx context.Context, br participants.Branch) error {
			err := b.reader.Abort(ctx, br)
			if errors.As(err, new(*participants.Heuristic)) {
				return nil
			}
			return err
		}
	})},

	// Cut connections.
	{name: "becomes prepared after its abort", caught: "CutPrepareThenAbort", spoil: breaking(func(b *broken, _ *testResource) {
		b.abort = func(ctx context.Context, br participants.Branch) error {
			if b.State(br) == participants.StatusUnknown {
				defer b.Stage(br)
			}
			return b.reader.Abort(ctx, br)
		}
	})},
	{name: "conflicts with its own interrupted prepare", caught: "CutPrepareThenAgain", spoil: breaking(func(b *broken, _ *testResource) {
		b.prepare = func(ctx context.Context, br participants.Branch) (participants.Vote, error) {
			if b.State(br) == participants.StatusPrepared {
				return participants.No("timeout waiting for a lock"), nil
			}
			return b.reader.Prepare(ctx, br)
		}
	})},

	// Crashes.
	{name: "loses prepared branches in a crash", caught: "PreparedSurvivesCrash", fragile: true, spoil: sound},
	{name: "forgets tombstones in a crash", caught: "TombstoneSurvivesCrash", fragile: true, spoil: sound},
	{name: "loses in-flight work in a crash", caught: "CrashInTheMiddleLosesNothing", fragile: true, spoil: sound},
	{name: "loses commits in a crash", caught: "NextTermsCommitSurvivesCrash", spoil: remembering(func(b *broken, s *testResource, own *branches) {
		b.commit = func(ctx context.Context, br participants.Branch) error {
			if !own.has(br) {
				s.onCrash(func() { b.Stage(br) }) // it comes back as prepared
			}
			return b.reader.Commit(ctx, br)
		}
	})},

	// Two nodes.
	{name: "commits only branches that it prepared", caught: "NextTermCommitsWhatTheOldHolds", spoil: remembering(func(b *broken, _ *testResource, own *branches) {
		b.commit = func(ctx context.Context, br participants.Branch) error {
			if !own.has(br) {
				return &participants.Heuristic{Receipt: txn.HeuristicAbort, Detail: "not prepared"}
			}
			return b.reader.Commit(ctx, br)
		}
	})},
	{name: "aborts only branches that it prepared", caught: "NextTermAbortsWhatTheOldHolds", spoil: remembering(func(b *broken, _ *testResource, own *branches) {
		b.abort = func(ctx context.Context, br participants.Branch) error {
			if !own.has(br) {
				return nil
			}
			return b.reader.Abort(ctx, br)
		}
	})},
	{name: "does not share tombstones", caught: "OldTermsLatePrepareIsRefused", spoil: tombstonesApart},
	{name: "does not share tombstones in a race", caught: "TwoTermsPrepareRacesAbort", spoil: tombstonesApart},
	{name: "blocks on a branch that another node prepared", caught: "NextTermPreparesAgain", spoil: breaking(func(b *broken, _ *testResource) {
		own := &branches{}
		b.prepare = func(ctx context.Context, br participants.Branch) (participants.Vote, error) {
			if b.State(br) == participants.StatusPrepared && !own.has(br) {
				return participants.No("timeout waiting for a lock"), nil
			}
			own.add(br)
			return b.reader.Prepare(ctx, br)
		}
	})},
	{name: "commits once for each node", caught: "TwoTermsCommitAtOnce", spoil: breaking(func(b *broken, s *testResource) {
		var done branches
		b.commit = func(ctx context.Context, br participants.Branch) error {
			if b.State(br) == participants.StatusCommitted && !done.has(br) {
				b.mu.Lock()
				payload := b.payloads[idOf(br)]
				b.mu.Unlock()
				s.add(payload)
			}
			done.add(br)
			return b.reader.Commit(ctx, br)
		}
	})},
}

// tombstonesApart keeps the tombstone of an unknown branch only in the instance that received the
// abort.
var tombstonesApart = breaking(func(b *broken, _ *testResource) {
	stones := &branches{}
	b.prepare = func(ctx context.Context, br participants.Branch) (participants.Vote, error) {
		if stones.has(br) {
			return participants.No("aborted before"), nil
		}
		return b.reader.Prepare(ctx, br)
	}
	b.abort = func(ctx context.Context, br participants.Branch) error {
		if b.State(br) == participants.StatusUnknown {
			stones.add(br)
			return nil
		}
		return b.reader.Abort(ctx, br)
	}
})
