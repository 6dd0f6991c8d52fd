package node

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"
	"weak"

	"github.com/hashicorp/raft"

	"github.com/decree-tx/decree/cluster"
	"github.com/decree-tx/decree/coordinator"
	"github.com/decree-tx/decree/fsm"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

func TestWriterFailsQueuedProposalsOnClose(t *testing.T) {
	w := newWriter(nil, fsm.New(fsm.Options{})) // it never leads, so it needs no Raft member
	const waiting = maxEntryCommands + 1
	var mu sync.Mutex
	answers := map[int]int{}
	var all sync.WaitGroup
	proposalOf := func(n int) proposal {
		all.Add(1)
		return proposal{command: txn.Presume{ID: newID()}, done: func(_ fsm.Result, err error) {
			if !errors.Is(err, coordinator.ErrNotLeader) {
				t.Errorf("proposal %d: %v", n, err)
			}
			mu.Lock()
			defer mu.Unlock()
			if answers[n]++; answers[n] == 1 {
				all.Done()
			}
		}}
	}
	w.mu.Lock()
	for n := range waiting { // more than fit into one entry, without waking the writer
		w.queue = append(w.queue, proposalOf(n))
	}
	w.mu.Unlock()
	w.close()
	w.propose(proposalOf(waiting)) // and one more after close
	all.Wait()
	mu.Lock()
	defer mu.Unlock()
	for n, times := range answers {
		if times != 1 {
			t.Errorf("proposal %d was answered %d times", n, times)
		}
	}
}

func TestWriterReleasesAppliedCommands(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := startBench(t, 1, true).writer
		time.Sleep(time.Second) // A later entry, such as a delayed receipt, would hide a leak.
		synctest.Wait()
		payload := make([]byte, 1024)
		reference := weak.Make(&payload[0])
		applied := make(chan struct{})
		w.Propose(w.epoch(), txn.Enlist{ID: newID(), Branch: txn.NewBranch("a", payload)}, func(*txn.Transaction, error) { close(applied) })
		<-applied
		synctest.Wait()
		runtime.GC()
		if reference.Value() != nil {
			t.Error("the payload of an applied command is still reachable")
		}
	})
}

func TestWriterBatchesUpToTheEntryLimits(t *testing.T) {
	w := newWriter(nil, fsm.New(fsm.Options{}))
	w.close()
	w.closed = false // run has returned, so only the test reads the queue
	half := txn.NewBranch("a", make([]byte, maxEntryBytes/2))
	for range 3 {
		w.propose(proposal{command: txn.Enlist{ID: newID(), Branch: half}})
	}
	for _, want := range []int{1, 1, 1, 0} {
		if got := len(w.nextBatch()); got != want {
			t.Errorf("took %d proposals, want %d", got, want)
		}
	}
	for range maxEntryCommands + 2 {
		w.propose(proposal{command: txn.Presume{ID: newID()}})
	}
	for _, want := range []int{maxEntryCommands, 2, 0} {
		if got := len(w.nextBatch()); got != want {
			t.Errorf("took %d proposals, want %d", got, want)
		}
	}
	if w.queue != nil {
		t.Error("the empty queue still references its array")
	}
}

func TestPausesOfDifferentParticipantsNeverShareAnEntry(t *testing.T) {
	w := newWriter(nil, fsm.New(fsm.Options{}))
	defer w.close()
	pause := func(name string) proposal {
		return proposal{command: fsm.Audited{Who: "ann", Action: "pause participant", Command: fsm.SetPause{Participant: name, Paused: true}}}
	}
	other := proposal{command: txn.Presume{ID: newID()}}
	if n := w.fitting([]proposal{other, pause("a"), other, pause("b"), other}); n != 3 {
		t.Errorf("the entry has %d commands, want 3", n)
	}
}

func TestWriterOmitsThePayloadsThatAnEntryDrops(t *testing.T) {
	stage := func(size int) txn.Stage {
		message := txn.NewBranch("mail", []byte("kept"))
		message.Mode = txn.Deferred
		return txn.Stage{ID: newID(), Branches: []txn.Branch{txn.NewBranch("a", make([]byte, size)), message}}
	}
	commit := func(s txn.Stage) txn.Decide { return txn.Decide{ID: s.ID, Decision: txn.Commit} }
	small, other, large := stage(10), stage(20), stage(maxEntryBytes)
	batch := txn.CommitBatch{Members: []txn.Member{{ID: small.ID}, {ID: large.ID}}}
	for name, tc := range map[string]struct {
		commands []fsm.Command
		want     []int // the size of each staging's first payload in the first entry
	}{
		"a decision":                 {[]fsm.Command{large, other, commit(large)}, []int{0, 20}},
		"a batch":                    {[]fsm.Command{small, other, large, batch}, []int{0, 20, 0}},
		"a decision before it":       {[]fsm.Command{commit(small), small}, []int{10}},
		"a decision that is cut off": {[]fsm.Command{small, large, commit(small)}, []int{10}},
	} {
		w := newWriter(nil, machineAt(t, fsm.Baseline))
		w.close()
		w.closed = false // run has returned, so only the test reads the queue
		for _, c := range tc.commands {
			w.propose(proposal{command: c})
		}
		var got []int
		for _, c := range w.commands(w.nextBatch()) {
			if s, ok := c.(txn.Stage); ok {
				if got = append(got, len(s.Branches[0].Payload)); string(s.Branches[1].Payload) != "kept" {
					t.Errorf("%s: the message has lost its payload", name)
				}
			}
		}
		if !slices.Equal(got, tc.want) {
			t.Errorf("%s: the entry has payloads of %v bytes, want %v", name, got, tc.want)
		}
	}
}

func machineAt(t *testing.T, level fsm.Level) *fsm.Machine {
	m := fsm.New(fsm.Options{})
	for i, c := range []fsm.Command{fsm.Lead{Node: "n1", Cluster: "c"}, fsm.RaiseLevel{Level: level}} {
		data, err := fsm.Encode(fsm.Entry{Header: txn.Header{Epoch: 1, Time: 1}, Commands: []fsm.Command{c}})
		if err != nil {
			t.Fatal(err)
		}
		m.Apply(&raft.Log{Index: uint64(i + 1), Term: 1, Data: data})
	}
	return m
}

// The batch's commit is rejected because a member is unknown, which leaves the other staged without its payloads.
func TestNewLeaderAbortsATransactionWhosePayloadsWereOmitted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		x := newTestCluster(t, nil)
		old, s := x.leader(nil), transfer(idOfAge(time.Second))
		w, ignore, rejected := old.writer, func(fsm.Result, error) {}, make(chan error)
		batch := txn.CommitBatch{ID: txn.BatchID(w.Now(), 1), Participants: []string{"a", "b"}, Members: []txn.Member{{ID: s.ID}, {ID: newID()}}}
		w.send([]proposal{
			{epoch: w.epoch(), command: txn.Stage{ID: s.ID, Branches: s.Branches, Timeout: s.Timeout}, done: ignore},
			{epoch: w.epoch(), command: batch, done: func(_ fsm.Result, err error) { go func() { rejected <- err }() }},
		})
		if err := <-rejected; !errors.Is(err, txn.ErrMemberChanged) {
			t.Fatalf("the batch's commit returned %v", err)
		}
		x.lead(x.follower())
		if tx := x.awaitSameOutcome(s.ID); tx.Reason != txn.PayloadsNotLogged || !tx.Reason.MayRetry() {
			t.Errorf("the transaction is %s with the reason %v", tx.State, tx.Reason)
		}
		x.wantEffects(s.ID, 0)
	})
}

func TestWriterKeepsTheCommandsOfAnEventTogether(t *testing.T) {
	w := newWriter(nil, fsm.New(fsm.Options{}))
	w.close()
	w.closed = false // run has returned, so only the test reads the queue
	propose := func() { w.propose(proposal{command: txn.Presume{ID: newID()}}) }
	w.awaitProposals = propose
	propose()
	if got := len(w.nextBatch()); got != 2 {
		t.Errorf("took %d proposals, want both", got)
	}
}

// A proposal from an older or newer epoch fails with a definite error, and the rest of its batch is kept (R3).
func TestWriterRefusesAnotherEpoch(t *testing.T) {
	w := newWriter(nil, fsm.New(fsm.Options{}))
	defer w.close()
	refused := map[uint64]error{}
	var batch []proposal
	for _, epoch := range []uint64{6, 7, 8, 7} {
		batch = append(batch, proposal{epoch: epoch, done: func(_ fsm.Result, err error) { refused[epoch] = err }})
	}
	kept := w.rejectOtherEpochs(batch, 7)
	if len(kept) != 2 || kept[0].epoch != 7 || kept[1].epoch != 7 {
		t.Errorf("kept %d proposals, want the two of epoch 7", len(kept))
	}
	for _, epoch := range []uint64{6, 8} {
		if err := refused[epoch]; !errors.Is(err, coordinator.ErrNotLeader) {
			t.Errorf("a proposal of epoch %d: %v", epoch, err)
		}
	}
	if err, answered := refused[7]; answered {
		t.Errorf("a proposal of this epoch was answered with %v", err)
	}
}

// The state machine rejects an entry with a stale epoch as a whole, and each of its proposals gets an error
// (R3).
func TestStaleEpochEntryFailsAllItsProposals(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		x := newTestCluster(t, nil)
		w := x.leader(nil).writer
		answers := make(chan error, 2)
		done := func(_ fsm.Result, err error) { answers <- err }
		w.mu.Lock()
		now := w.term
		w.term-- // simulates a deposed leader
		for range 2 {
			w.queue = append(w.queue, proposal{epoch: w.term, command: txn.Presume{ID: newID()}, done: done})
		}
		w.mu.Unlock()
		w.wake <- struct{}{}
		for range 2 {
			select {
			case err := <-answers:
				if !errors.Is(err, coordinator.ErrNotLeader) && !errors.Is(err, coordinator.ErrOutcomeUnknown) {
					t.Errorf("a command of a stale epoch: %v", err)
				}
			case <-x.ctx().Done():
				t.Fatal("a command of a stale epoch is not answered")
			}
		}
		w.mu.Lock()
		defer w.mu.Unlock()
		if w.term == now-1 {
			w.term = now
		}
	})
}

// A command that no node could apply is rejected before it reaches the log (R12), and the other commands of its
// batch are applied.
func TestInvalidCommandDoesNotFailItsBatch(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		x := newTestCluster(t, nil)
		good, bad := errors.New("not answered"), errors.New("not answered")
		poll.Until(t, "a stable leader", func() bool {
			w := x.leader(nil).writer
			var answered sync.WaitGroup
			answered.Add(3)
			answer := func(to *error) func(fsm.Result, error) {
				return func(_ fsm.Result, err error) { *to = err; answered.Done() }
			}
			var other error
			w.mu.Lock() // so that one entry takes all three
			w.queue = append(w.queue,
				proposal{epoch: w.term, command: txn.Presume{ID: newID()}, done: answer(&other)},
				proposal{epoch: w.term, command: txn.Enlist{ID: newID()}, done: answer(&bad)}, // names no participant
				proposal{epoch: w.term, command: txn.Presume{ID: newID()}, done: answer(&good)},
			)
			w.mu.Unlock()
			w.wake <- struct{}{}
			answered.Wait()
			good = errors.Join(other, good)
			return !errors.Is(good, coordinator.ErrNotLeader) && !errors.Is(good, coordinator.ErrOutcomeUnknown)
		})
		if good != nil {
			t.Errorf("the valid commands failed: %v", good)
		}
		if !errors.Is(bad, coordinator.ErrInvalid) {
			t.Errorf("the bad command: %v", bad)
		}
	})
}

// An error is definite only if Raft did not accept the entry or the state machine rejected all of it (R5).
func TestLogErrorsAreDefiniteOnlyIfNothingChanged(t *testing.T) {
	for _, c := range []struct{ err, want, never error }{
		{cluster.ErrNotLeader, coordinator.ErrNotLeader, coordinator.ErrOutcomeUnknown},
		{txn.ErrStaleEpoch, coordinator.ErrNotLeader, coordinator.ErrOutcomeUnknown},
		{cluster.ErrUnknown, coordinator.ErrOutcomeUnknown, coordinator.ErrNotLeader},
		{context.DeadlineExceeded, coordinator.ErrOutcomeUnknown, coordinator.ErrNotLeader},
		{errors.New("an unexpected error"), coordinator.ErrOutcomeUnknown, coordinator.ErrNotLeader},
	} {
		got := translateLogError(fmt.Errorf("wrapped: %w", c.err))
		if !errors.Is(got, c.want) || errors.Is(got, c.never) || !errors.Is(got, c.err) {
			t.Errorf("%v became %v, want %v", c.err, got, c.want)
		}
	}
	if err := translateLogError(nil); err != nil {
		t.Errorf("nil became %v", err)
	}
}

// The leader can send but not receive, so it steps down with a staging entry in flight, which the next leader
// applies. The client must get "unknown" and not a definite failure (R5).
func TestLosingLeadershipWhileStagingReturnsUnknown(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		x := newTestCluster(t, nil)
		id := newID()
		old := x.leader(nil)
		self := old.cfg.Cluster.ID
		for _, other := range x.net.IDs() {
			if other != self {
				x.net.Network.Cut(other, self)
			}
		}
		_, submitErr := old.Coordinator.Submit(x.ctx(), transfer(id))
		x.leader(old)
		x.net.Network.Heal()
		x.submit(transfer(newID())) // commits after any entry that was in flight
		_, known := x.leader(nil).Machine.Transaction(id)
		if !known || !errors.Is(submitErr, coordinator.ErrOutcomeUnknown) {
			t.Errorf("staged: %t, error: %v; want a staged transaction with an unknown outcome", known, submitErr)
		}
		if r := x.submit(transfer(id)); r.Decision() != txn.Commit {
			t.Errorf("%s: %s", r.Decision(), r.Transaction.Reason)
		}
		x.awaitSameOutcome(id)
		x.wantEffects(id, 1)
	})
}

// Within an epoch, cluster time follows the monotonic clock and ignores the wall clock (R11).
func TestClusterTimeAdvancesFromTheEpochStart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWriter(nil, fsm.New(fsm.Options{}))
		defer w.close()
		const began = txn.Time(1000 * time.Second) // long ago by any wall clock
		w.startEpoch(context.Background(), 7, began)
		time.Sleep(time.Hour)
		if now := w.Now(); now != began.Add(time.Hour) {
			t.Errorf("cluster time advanced by %s in an hour", now.Sub(began))
		}
	})
}

// The horizon advances without any requests, so that finished transactions eventually expire (R11, R14).
func TestHorizonAdvancesInAnIdleCluster(t *testing.T) {
	tier.From(t, tier.CI)
	synctest.Test(t, func(t *testing.T) {
		x := newTestCluster(t, nil)
		before := x.leader(nil).Machine.Cluster().Horizon
		time.Sleep(3 * retentionInterval)
		poll.Until(t, "a later horizon", func() bool {
			return x.leader(nil).Machine.Cluster().Horizon >= before.Add(retentionInterval)
		})
	})
}
