package participanttest

// These tests check the conformance suite itself. The fake must pass it, and each deliberately
// broken participant must fail the check for the rule that it breaks.

import (
	"bytes"
	"context"
	"errors"
	"math"
	"os"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

func sound(s *testResource, f *Fake) participants.Participant { return reader{f, s} }

func TestFakeKeepsTheContract(t *testing.T) { Run(t, harness(mutant{spoil: sound})) }

// broken overrides single calls of a sound participant.
type broken struct {
	reader
	prepare func(context.Context, participants.Branch) (participants.Vote, error)
	commit  func(context.Context, participants.Branch) error
	abort   func(context.Context, participants.Branch) error
	list    func(context.Context, string) ([]participants.Branch, error)
	status  func(participants.Status) participants.Status
}

func (b *broken) Prepare(ctx context.Context, br participants.Branch) (participants.Vote, error) {
	if b.prepare != nil {
		return b.prepare(ctx, br)
	}
	return b.reader.Prepare(ctx, br)
}

func (b *broken) Commit(ctx context.Context, br participants.Branch) error {
	if b.commit != nil {
		return b.commit(ctx, br)
	}
	return b.reader.Commit(ctx, br)
}

func (b *broken) Abort(ctx context.Context, br participants.Branch) error {
	if b.abort != nil {
		return b.abort(ctx, br)
	}
	return b.reader.Abort(ctx, br)
}

func (b *broken) Recover(ctx context.Context, cluster string) ([]participants.Branch, error) {
	if b.list != nil {
		return b.list(ctx, cluster)
	}
	return b.reader.Recover(ctx, cluster)
}

func (b *broken) Status(ctx context.Context, br participants.Branch) (participants.Status, error) {
	s, err := b.reader.Status(ctx, br)
	if b.status != nil {
		s = b.status(s)
	}
	return s, err
}

// renaming breaks a participant by modifying the branch in every call.
func renaming(change func(*participants.Branch)) func(*testResource, *Fake) participants.Participant {
	return func(s *testResource, f *Fake) participants.Participant {
		r := reader{f, s}
		return &broken{
			reader: r,
			prepare: func(ctx context.Context, b participants.Branch) (participants.Vote, error) {
				change(&b)
				return r.Prepare(ctx, b)
			},
			commit: func(ctx context.Context, b participants.Branch) error { change(&b); return r.Commit(ctx, b) },
			abort:  func(ctx context.Context, b participants.Branch) error { change(&b); return r.Abort(ctx, b) },
			list: func(ctx context.Context, cluster string) ([]participants.Branch, error) {
				b := participants.Branch{Cluster: cluster}
				change(&b)
				return r.Recover(ctx, b.Cluster)
			},
		}
	}
}

// breaking makes a broken participant from one function that sets what is wrong.
func breaking(with func(b *broken, s *testResource)) func(*testResource, *Fake) participants.Participant {
	return func(s *testResource, f *Fake) participants.Participant {
		b := &broken{reader: reader{f, s}}
		with(b, s)
		return b
	}
}

// changing breaks a participant by changing its votes.
func changing(change func(*participants.Vote)) func(*testResource, *Fake) participants.Participant {
	return breaking(func(b *broken, _ *testResource) {
		b.prepare = func(ctx context.Context, br participants.Branch) (participants.Vote, error) {
			v, err := b.reader.Prepare(ctx, br)
			change(&v)
			return v, err
		}
	})
}

// mutant is a participant that breaks one promise.
type mutant struct {
	name    string
	caught  string // a subtest that must fail
	forget  bool   // nothing survives a restart
	fragile bool   // nothing survives a crash
	spoil   func(*testResource, *Fake) participants.Participant
}

var mutants = []mutant{
	{name: "applies at prepare", caught: "CommitMakesTheEffectVisible", spoil: breaking(func(b *broken, s *testResource) {
		b.prepare = func(ctx context.Context, br participants.Branch) (participants.Vote, error) {
			s.add(br.Payload)
			return b.reader.Prepare(ctx, br)
		}
	})},
	{name: "commits every copy again", caught: "CommitTwiceIsOneEffect", spoil: breaking(func(b *broken, s *testResource) {
		var payloads sync.Map
		b.prepare = func(ctx context.Context, br participants.Branch) (participants.Vote, error) {
			payloads.Store(idOf(br), br.Payload)
			return b.reader.Prepare(ctx, br)
		}
		b.commit = func(ctx context.Context, br participants.Branch) error {
			again := b.State(br) == participants.StatusCommitted
			err := b.reader.Commit(ctx, br)
			if p, ok := payloads.Load(idOf(br)); ok && again {
				s.add(p.([]byte))
			}
			return err
		}
	})},
	{name: "keeps no tombstone", caught: "PrepareAfterAbortOfUnknownIsRefused", spoil: breaking(func(b *broken, _ *testResource) {
		b.abort = func(ctx context.Context, br participants.Branch) error {
			if b.State(br) == participants.StatusUnknown {
				return nil
			}
			return b.reader.Abort(ctx, br)
		}
	})},
	{name: "forgets an abort", caught: "PrepareAfterAbortIsRefused", spoil: breaking(func(b *broken, _ *testResource) {
		b.abort = func(ctx context.Context, br participants.Branch) error {
			defer b.Lose(br)
			return b.reader.Abort(ctx, br)
		}
	})},
	{name: "treats not found as success", caught: "CommitOfNeverPreparedIsDamage", spoil: breaking(func(b *broken, _ *testResource) {
		b.commit = func(ctx context.Context, br participants.Branch) error {
			if b.State(br) == participants.StatusUnknown {
				return nil
			}
			return b.reader.Commit(ctx, br)
		}
	})},
	{name: "forgets the branch after damage", caught: "CommitOfNeverPreparedIsDamage", spoil: breaking(func(b *broken, _ *testResource) {
		b.commit = func(ctx context.Context, br participants.Branch) error {
			if b.State(br) == participants.StatusUnknown {
				defer b.Lose(br)
			}
			return b.reader.Commit(ctx, br)
		}
	})},
	{name: "hides damage", caught: "CommitAfterAbortIsDamage", spoil: breaking(func(b *broken, _ *testResource) {
		b.commit = func(ctx context.Context, br participants.Branch) error {
			err := b.reader.Commit(ctx, br)
			if errors.As(err, new(*participants.Heuristic)) {
				return nil
			}
			return err
		}
	})},
	{name: "hides a late abort", caught: "AbortAfterCommitIsDamage", spoil: breaking(func(b *broken, _ *testResource) {
		b.abort = func(ctx context.Context, br participants.Branch) error {
			if b.State(br) == participants.StatusCommitted {
				return nil
			}
			return b.reader.Abort(ctx, br)
		}
	})},
	{name: "forgets a commit", caught: "CommitTwiceIsOneEffect", spoil: breaking(func(b *broken, _ *testResource) {
		b.commit = func(ctx context.Context, br participants.Branch) error {
			defer b.Lose(br)
			return b.reader.Commit(ctx, br)
		}
	})},
	{name: "turns a no vote into a yes vote", caught: "RefusedKeepsNothing", spoil: breaking(func(b *broken, _ *testResource) {
		var asked sync.Map
		b.prepare = func(ctx context.Context, br participants.Branch) (participants.Vote, error) {
			if _, before := asked.LoadOrStore(idOf(br), true); before && string(br.Payload) == "refuse" {
				return participants.Yes(), nil
			}
			return b.reader.Prepare(ctx, br)
		}
	})},
	{name: "changes the result on a repeat", caught: "PreparedAgainGivesTheSameResult", spoil: changing(func(v *participants.Vote) {
		if v.Result != "" {
			v.Result = randomName()
		}
	})},
	{name: "forgets that a no vote was a conflict", caught: "ConflictMayBeTriedAnew", spoil: breaking(func(b *broken, _ *testResource) {
		var asked sync.Map
		b.prepare = func(ctx context.Context, br participants.Branch) (participants.Vote, error) {
			v, err := b.reader.Prepare(ctx, br)
			_, before := asked.LoadOrStore(idOf(br), true)
			v.Retry = v.Retry && !before
			return v, err
		}
	})},
	{name: "reports an abort as permanent", caught: "AbortMayBeTriedAnew", spoil: changing(func(v *participants.Vote) {
		v.Retry = v.Retry && !strings.Contains(v.Reason, "already aborted")
	})},
	{name: "reports a rule violation as retryable", caught: "ARuleIsForGood", spoil: changing(func(v *participants.Vote) {
		v.Retry = v.Kind == txn.VoteAbort
	})},
	{name: "keeps no result over a restart", caught: "ResultSurvivesRestart", forget: true, spoil: sound},
	{name: "lists finished branches", caught: "RecoverListsOnlyPrepared", spoil: breaking(func(b *broken, _ *testResource) {
		b.list = func(_ context.Context, cluster string) (list []participants.Branch, err error) {
			for _, c := range b.Calls() {
				if c.Op == Prepare && c.Branch.Cluster == cluster {
					list = append(list, c.Branch)
				}
			}
			return list, nil
		}
	})},
	{name: "lists nothing", caught: "RecoverListsOnlyPrepared", spoil: breaking(func(b *broken, _ *testResource) {
		b.list = func(context.Context, string) ([]participants.Branch, error) { return nil, nil }
	})},
	{name: "reports every branch as committed", caught: "StatusTellsTheFate", spoil: breaking(func(b *broken, _ *testResource) {
		b.status = func(participants.Status) participants.Status { return participants.StatusCommitted }
	})},
	{name: "mishandles a canceled context", caught: "EndedContextIsHarmless", spoil: breaking(func(b *broken, s *testResource) {
		b.commit = func(ctx context.Context, br participants.Branch) error {
			err := b.reader.Commit(ctx, br)
			if ctx.Err() != nil {
				b.Lose(br) // half done
			}
			return err
		}
	})},
	{name: "ignores the content", caught: "OtherContentIsRefused", spoil: renaming(func(b *participants.Branch) { b.Digest = txn.Digest{} })},
	{name: "ignores the epoch", caught: "StaleEpochIsRefused", spoil: renaming(func(b *participants.Branch) { b.Epoch = math.MaxUint64 })},
	{name: "ignores the horizon", caught: "HorizonRefusesOlder", spoil: renaming(func(b *participants.Branch) { b.Horizon = 0 })},
	{name: "ignores the cluster", caught: "ClustersWithOneTxIDDoNotMix", spoil: renaming(func(b *participants.Branch) { b.Cluster = "all" })},
	{name: "ignores the branch number", caught: "BranchesOfOneTxIDDoNotMix", spoil: renaming(func(b *participants.Branch) { b.Number = 1 })},
	{name: "keeps nothing prepared", caught: "PreparedSurvivesRestart", forget: true, spoil: sound},
	{name: "keeps no tombstone over a restart", caught: "TombstoneSurvivesRestart", forget: true, spoil: sound},
	{name: "keeps no proof", caught: "ProofOfCommitSurvivesRestart", forget: true, spoil: sound},
	{name: "keeps no fence", caught: "FenceSurvivesRestart", forget: true, spoil: sound},
	{name: "keeps no horizon", caught: "HorizonSurvivesRestart", forget: true, spoil: sound},
	{name: "raises no fence in phase two", caught: "PhaseTwoRaisesTheFence", spoil: breaking(func(b *broken, _ *testResource) {
		calm := func(br participants.Branch) participants.Branch {
			b.mu.Lock()
			defer b.mu.Unlock()
			br.Epoch = min(br.Epoch, max(1, b.fences[br.Cluster].Epoch))
			return br
		}
		b.commit = func(ctx context.Context, br participants.Branch) error { return b.reader.Commit(ctx, calm(br)) }
		b.abort = func(ctx context.Context, br participants.Branch) error { return b.reader.Abort(ctx, calm(br)) }
	})},
	{name: "shares epochs between clusters", caught: "EpochsBelongToTheirCluster", spoil: breaking(func(b *broken, _ *testResource) {
		var mu sync.Mutex
		var highest uint64
		b.prepare = func(ctx context.Context, br participants.Branch) (participants.Vote, error) {
			mu.Lock()
			highest = max(highest, br.Epoch)
			stale := br.Epoch < highest
			mu.Unlock()
			if stale {
				return participants.Vote{}, participants.ErrStaleEpoch
			}
			return b.reader.Prepare(ctx, br)
		}
	})},
}

const mutantVariable = "PARTICIPANTTEST_MUTANT"

// TestSuiteCatchesBrokenParticipants runs the suite over each broken participant, in a process of
// its own because a failure is what is wanted there.
func TestSuiteCatchesBrokenParticipants(t *testing.T) {
	tier.From(t, tier.CI)
	if name := os.Getenv(mutantVariable); name != "" {
		runMutant(t, name)
		return
	}
	for _, m := range slices.Concat(mutants, resourceMutants) {
		t.Run(m.name, func(t *testing.T) {
			t.Parallel()
			cmd := exec.Command(os.Args[0], "-test.run=^TestSuiteCatchesBrokenParticipants$/^"+m.caught+"$", "-test.v")
			cmd.Env = append(os.Environ(), mutantVariable+"="+m.name)
			var out bytes.Buffer
			cmd.Stdout, cmd.Stderr = &out, &out
			err := cmd.Run()
			if !errors.As(err, new(*exec.ExitError)) || !strings.Contains(out.String(), "--- FAIL: TestSuiteCatchesBrokenParticipants/"+m.caught) {
				t.Errorf("%s does not fail (%v):\n%s", m.caught, err, out.String())
			}
		})
	}
}

// runMutant is the process that runs the suite over one broken participant.
func runMutant(t *testing.T, name string) {
	for _, m := range slices.Concat(mutants, resourceMutants) {
		if m.name == name {
			Run(t, harness(m))
			return
		}
	}
	t.Fatalf("no mutant %q", name)
}
