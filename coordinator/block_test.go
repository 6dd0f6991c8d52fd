package coordinator

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/participanttest"
)

func (databases) BranchTemplate(r participants.Registration, _ string, number int, o participants.BranchOptions) (participants.BranchTemplate, error) {
	begin := fmt.Sprint("begin {txid} ", number, r.Revision, o)
	return participants.BranchTemplate{BranchSQL: participants.BranchSQL{Dialect: "postgres", Begin: []string{begin}}, Scope: r.Identity, Serializable: r.Config != nil}, nil
}

// preparedBlock returns the opening of a block that has prepared its branches at a and b without a call.
func (r *rig) preparedBlock() Opening {
	r.t.Helper()
	o := Opening{ID: r.id(), Secret: someSecret, External: []string{"a", "b"}, Timeout: 3 * time.Second}
	template, err := r.c.Template(o.External, participants.BranchOptions{})
	if o.StartedFrom = template.ID; err != nil || template.ID == "" {
		r.t.Fatalf("the template is %+v, %v", template, err)
	}
	for i, name := range o.External {
		r.fakes[name].Stage(r.branch(o.ID, i+1))
	}
	return o
}

// commitBlock is a Commit request that carries its Begin.
func (r *rig) commitBlock(o Opening, added ...txn.Branch) (Result, error) {
	if err := r.c.Start(context.Background(), o); err != nil {
		return Result{}, err
	}
	votes := []txn.BranchVote{{Branch: 1, Vote: txn.VoteCommit}, {Branch: 2, Vote: txn.VoteCommit}}
	return r.c.Seal(context.Background(), txn.Prepare{ID: o.ID, Votes: votes, Branches: added}, WaitDelivery)
}

func (r *rig) wantBlock(o Opening, want participants.Status) {
	r.t.Helper()
	synctest.Wait()
	for i, name := range o.External {
		if got := r.fakes[name].State(r.branch(o.ID, i+1)); got != want {
			r.t.Errorf("the branch at %s is %s, want %s", name, got, want)
		}
	}
}

// inBackground starts a call, and returns once it is blocked. The result waits for its error.
func inBackground[T any](call func() (T, error)) (wait func() error) {
	done := make(chan error, 1)
	go func() {
		_, err := call()
		done <- err
	}()
	synctest.Wait()
	return func() error { return <-done }
}

var receiptMail = txn.NewBranch("mail", []byte("receipt"))

func TestBlockTakesOneLogEntry(t *testing.T) {
	runWithDatabases(t, func(r *rig) {
		r.log.batches = true
		for n := range uint64(50) {
			o := r.preparedBlock()
			begun := inBackground(func() (Result, error) { return r.c.Open(context.Background(), o) })
			time.Sleep(2 * time.Millisecond)
			res, err := r.commitBlock(o, receiptMail)
			r.mustDecide(res, err, txn.Commit)
			r.wantBlock(o, participants.StatusCommitted)
			if err := begun(); err != nil || res.Transaction.Branch("mail") != 3 || !res.Delivered {
				t.Errorf("Open returned %v, and Seal %+v", err, res)
			}
			if got := r.log.AppliedIndex(); got != n+1 {
				t.Fatalf("%d blocks took %d entries", n+1, got)
			}
		}
	})
}

func TestVotesAndDecisionShareACommand(t *testing.T) {
	runWithDatabases(t, func(r *rig) {
		id := r.beginInteractive()
		res, err := r.c.Commit(context.Background(), id, []txn.BranchVote{r.enlistExternal(context.Background(), id, "a", true)}, WaitDelivery)
		r.mustDecide(res, err, txn.Commit)
		if n := r.written("txn.Decide"); n != 0 {
			t.Errorf("%d separate decisions", n)
		}
	})
}

func TestAddedBranchMustVote(t *testing.T) {
	runWithDatabases(t, func(r *rig) {
		o := r.preparedBlock()
		r.fakes["c"].Script(participanttest.Prepare, o.ID, participanttest.Answer{Vote: participants.No("sold out")})
		res, err := r.commitBlock(o, txn.NewBranch("c", nil), receiptMail)
		r.mustDecide(res, err, txn.Abort)
		r.wantBlock(o, participants.StatusAborted)
	})
}

func TestBranchThatIsEnlistedDuringTheCommitMustVote(t *testing.T) {
	runWithDatabases(t, func(r *rig) {
		o := r.preparedBlock()
		if _, err := r.c.Open(context.Background(), o); err != nil {
			t.Fatal(err)
		}
		r.fakes["c"].Script(participanttest.Prepare, o.ID, participanttest.Answer{Vote: participants.No("sold out")})
		enlisted := inBackground(func() (*txn.Transaction, error) {
			return r.c.Enlist(context.Background(), o.ID, txn.NewBranch("c", nil))
		})
		res, err := r.commitBlock(o)
		r.mustDecide(res, errors.Join(err, enlisted()), txn.Abort)
	})
}

func TestRejectedBranchLeavesTheBlockOpen(t *testing.T) {
	runWithDatabases(t, func(r *rig) {
		o := r.preparedBlock()
		for name, want := range map[string]error{"missing": ErrUnknownParticipant, "a": txn.ErrDuplicateBranch, "mail": txn.ErrDuplicateBranch} {
			if _, err := r.commitBlock(o, receiptMail, txn.NewBranch(name, receiptMail.Payload)); !errors.Is(err, want) {
				t.Errorf("adding a branch at %s: %v, want %v", name, err, want)
			}
		}
		res, err := r.commitBlock(o)
		r.mustDecide(res, err, txn.Commit)
		if _, err := r.commitBlock(o, receiptMail); !errors.Is(err, txn.ErrSealed) {
			t.Errorf("a commit without the caller's branch was reported as %v", err)
		}
	})
}

func TestRepeatedCommitOfABlockCommitsOnce(t *testing.T) {
	for _, lost := range []bool{false, true} {
		runWithDatabases(t, func(r *rig) {
			o := r.preparedBlock()
			commit := func() (Result, error) { return r.commitBlock(o, receiptMail) }
			r.log.injectFaults(func(txn.Command) fault { return fault{lost: lost, err: ErrOutcomeUnknown} })
			if _, err := commit(); !errors.Is(err, ErrOutcomeUnknown) {
				t.Fatalf("got %v, want an unknown outcome", err)
			}
			r.depose()
			r.log.injectFaults(nil)
			r.lead()
			other := inBackground(commit)
			res, err := commit()
			r.mustDecide(res, errors.Join(err, other()), txn.Commit)
			r.wantBlock(o, participants.StatusCommitted)
			if n := r.written("txn.Prepare"); n != 1 {
				t.Errorf("the votes were logged %d times", n)
			}
		})
	}
}

func TestTimeoutRollsBackABlockThatDidNotWait(t *testing.T) {
	runWithDatabases(t, func(r *rig) {
		o := r.preparedBlock()
		gone, cancel := context.WithCancel(context.Background())
		cancel()
		if _, err := r.c.Open(gone, o); !errors.Is(err, ErrOutcomeUnknown) {
			t.Fatalf("Open returned %v", err)
		}
		time.Sleep(o.Timeout + 10*r.log.latency)
		r.wantBlock(o, participants.StatusAborted)
	})
}

func TestAbortThatOvertakesTheOpeningReachesTheBranches(t *testing.T) {
	runWithDatabases(t, func(r *rig) {
		o := r.preparedBlock()
		res, err := r.c.Inquire(context.Background(), o.ID)
		r.mustDecide(res, err, txn.Abort)
		res, err = r.commitBlock(o)
		r.mustDecide(res, err, txn.Abort)
		r.wantBlock(o, participants.StatusAborted)
	})
}

func TestScanAndJoinWaitForALateOpening(t *testing.T) {
	runWithDatabases(t, func(r *rig) {
		time.Sleep(r.config.OrphanGrace - time.Millisecond)
		o, abandoned := r.preparedBlock(), r.preparedBlock()
		joined := inBackground(func() (*txn.Transaction, error) {
			return r.c.Enlist(As(context.Background(), Caller{Secret: o.Secret}), o.ID, receiptMail)
		})
		time.Sleep(OpeningDelay / 2)
		if err := errors.Join(r.c.Start(context.Background(), o), joined()); err != nil {
			t.Fatal(err)
		}
		res, err := r.commitBlock(o)
		r.mustDecide(res, err, txn.Commit)
		time.Sleep(OpeningDelay)
		r.wantBlock(abandoned, participants.StatusAborted)
	})
}

func TestTemplateIsStaleOnlyForAnotherDatabase(t *testing.T) {
	runWithDatabases(t, func(r *rig) {
		first, second := r.preparedBlock(), r.preparedBlock()
		r.register("a", 2)
		if now, _ := r.c.Template(first.External, participants.BranchOptions{}); now.ID == first.StartedFrom {
			t.Error("other statements have the same ID")
		}
		res, err := r.commitBlock(first)
		r.mustDecide(res, err, txn.Commit)

		r.log.mu.Lock()
		r.log.participants["a"] = participants.Registration{Name: "a", Driver: "fake", Revision: 3, Identity: "another"}
		r.log.mu.Unlock()
		if _, err := r.commitBlock(second); !errors.Is(err, ErrTemplateStale) {
			t.Errorf("a block for the old database got %v", err)
		}
		res, err = r.commitBlock(first)
		r.mustDecide(res, err, txn.Commit)
		time.Sleep(time.Minute)
		r.wantBlock(second, participants.StatusAborted)
	})
}

func TestTemplateIsStaleOnceAParticipantIsSerializable(t *testing.T) {
	runWithDatabases(t, func(r *rig) {
		o := r.preparedBlock()
		r.log.mu.Lock()
		r.log.participants["a"] = participants.Registration{Name: "a", Driver: "fake", Revision: 2, Config: []byte(`{"serializable": true}`)}
		r.log.mu.Unlock()
		if _, err := r.commitBlock(o); !errors.Is(err, ErrTemplateStale) {
			t.Errorf("a block from before the setting got %v", err)
		}
		time.Sleep(time.Minute)
		r.wantBlock(o, participants.StatusAborted)
	})
}

func TestRepointFollowsTheHeldStagings(t *testing.T) {
	runWithDatabases(t, func(r *rig) {
		held, late := r.preparedBlock(), r.preparedBlock()
		err := errors.Join(r.c.Start(context.Background(), held), r.c.Repoint(context.Background(), "a", func(context.Context) error {
			if r.stored(held.ID) == nil {
				t.Error("the registration can change before the log has the block")
			}
			if _, busy := errors.AsType[*BusyError](r.c.Start(context.Background(), late)); !busy {
				t.Error("a block was admitted during the change")
			}
			return nil
		}))
		if err = errors.Join(err, r.c.Start(context.Background(), late)); err != nil {
			t.Error(err)
		}
	})
}

// The released libraries give up on a request after ten seconds and repeat it.
func TestRetryLearnsOfACommitThatIsOwed(t *testing.T) {
	runWithDatabases(t, func(r *rig) {
		o := r.preparedBlock()
		for range 100 {
			r.fakes["b"].Script(participanttest.Commit, o.ID, participanttest.Answer{Err: errors.New("connection refused")})
		}
		first := inBackground(func() (Result, error) { return r.commitBlock(o) })
		time.Sleep(10 * time.Second)
		retried := time.Now()
		res, err := r.commitBlock(o)
		r.mustDecide(res, errors.Join(err, first()), txn.Commit)
		if took := time.Since(retried); took >= 10*time.Second || !slices.Equal(res.Owed, []string{"b"}) {
			t.Errorf("the retry was answered after %s of virtual time, with %v owed", took, res.Owed)
		}
	})
}

func TestAddedMessagesKeepTheOrderOfTheirDecisions(t *testing.T) {
	runWithBroker(t, 1, func(r *rig, b *broker) {
		r.log.batches = true
		var commits []func() error
		ids := []txn.TxID{r.beginInteractive(), r.beginInteractive(), r.beginInteractive()}
		for i, id := range slices.Backward(ids) { // Decisions in one entry are ordered by txid.
			p := txn.Prepare{ID: id, Branches: []txn.Branch{txn.NewBranch("events", fmt.Append(nil, "k:", i))}}
			commits = append(commits, inBackground(func() (Result, error) { return r.c.Seal(context.Background(), p, WaitDelivery) }))
		}
		for _, wait := range commits {
			if err := wait(); err != nil {
				t.Fatal(err)
			}
		}
		if got := b.received("k"); !slices.Equal(got, []string{"k:0", "k:1", "k:2"}) {
			t.Errorf("the consumer received %v", got)
		}
	})
}

// openBlock starts a block, lets it run for some time, and returns whether its staging is in the log by then.
func (r *rig) openBlock(runs time.Duration) (o Opening, logged bool) {
	r.t.Helper()
	o = r.preparedBlock()
	if err := r.c.Start(context.Background(), o); err != nil {
		r.t.Fatal(err)
	}
	time.Sleep(runs)
	return o, r.stored(o.ID) != nil
}

func (r *rig) mustCommitBlock(o Opening, added ...txn.Branch) {
	r.t.Helper()
	res, err := r.commitBlock(o, added...)
	r.mustDecide(res, err, txn.Commit)
}

func TestOpenBlockIsLoggedWhenSomebodyLooksForIt(t *testing.T) {
	for name, look := range map[string]func(*rig, txn.TxID){
		"inquiry":  func(r *rig, id txn.TxID) { _, _ = r.c.Inquire(context.Background(), id) },
		"get":      func(r *rig, id txn.TxID) { r.c.LogHeld(context.Background(), id) },
		"list":     func(r *rig, _ txn.TxID) { r.c.LogHeld(context.Background(), txn.TxID{}) },
		"decision": func(r *rig, _ txn.TxID) { r.mustRun(transfer(r.id(), "c"), txn.Commit) },
	} {
		runWithDatabases(t, func(r *rig) {
			o, logged := r.openBlock(50 * time.Millisecond)
			if r.c.LogHeld(context.Background(), r.id()); logged || r.stored(o.ID) != nil {
				t.Errorf("%s: the staging was not held", name)
			}
			if look(r, o.ID); r.stored(o.ID) == nil {
				t.Errorf("%s: the block is not in the log", name)
			}
			r.mustCommitBlock(o)
		})
	}
}

func TestQueryOfADeposedLeaderLogsNothing(t *testing.T) {
	runWithDatabases(t, func(r *rig) {
		o, _ := r.openBlock(50 * time.Millisecond)
		r.depose()
		r.c.AwaitProposals()
		if r.c.LogHeld(context.Background(), o.ID); r.stored(o.ID) != nil {
			t.Error("the block is in the log")
		}
	})
}

func TestAbortFindsABlockThatIsNotLogged(t *testing.T) {
	runWithDatabases(t, func(r *rig) {
		o, _ := r.openBlock(50 * time.Millisecond)
		res, err := r.c.Abort(context.Background(), o.ID, "changed my mind", WaitDelivery)
		r.mustDecide(res, err, txn.Abort)
		r.wantBlock(o, participants.StatusAborted)
	})
}

func TestHeldStagingDoesNotDelayABlocksTimeout(t *testing.T) {
	runWithDatabases(t, func(r *rig) {
		o := r.preparedBlock()
		o.Timeout = 50 * time.Millisecond
		if err := r.c.Start(context.Background(), o); err != nil {
			t.Fatal(err)
		}
		time.Sleep(o.Timeout + 10*time.Millisecond)
		r.wantBlock(o, participants.StatusAborted)
	})
}

// These clients wait for the staging, so the longer hold would add to their latency.
func TestBlocksAreLoggedEarlyWhileClientsNeedThat(t *testing.T) {
	for name, need := range map[string]func(*rig){
		"enlist": func(r *rig) {
			o, _ := r.openBlock(50 * time.Millisecond)
			if _, err := r.c.Enlist(context.Background(), o.ID, receiptMail); err != nil {
				t.Fatal(err)
			}
			r.mustCommitBlock(o)
		},
		"wait for the opening": func(r *rig) {
			o := r.preparedBlock()
			if _, err := r.c.Open(context.Background(), o); err != nil {
				t.Fatal(err)
			}
			r.mustCommitBlock(o)
		},
	} {
		runWithDatabases(t, func(r *rig) {
			need(r)
			for _, want := range []bool{true, false} {
				o, logged := r.openBlock(50 * time.Millisecond)
				if r.mustCommitBlock(o); logged != want {
					t.Errorf("%s: logged early is %t, want %t", name, logged, want)
				}
				time.Sleep(ShortHoldsFor)
			}
		})
	}
}

func TestOnlyOrdinaryReceiptsWaitForAnOpenBlock(t *testing.T) {
	runWithDatabases(t, func(r *rig) {
		finished := func(o Opening) bool { return r.stored(o.ID).State.Finished() }
		withMessage, _ := r.openBlock(0)
		r.mustCommitBlock(withMessage, receiptMail)
		ordinary, _ := r.openBlock(50 * time.Millisecond)
		if !finished(withMessage) {
			t.Error("the receipt of a message has waited")
		}
		r.mustCommitBlock(ordinary)
		last, _ := r.openBlock(50 * time.Millisecond)
		if finished(ordinary) {
			t.Error("ordinary receipts got an entry of their own")
		}
		if r.c.LogHeld(context.Background(), ordinary.ID); !finished(ordinary) {
			t.Error("a query did not log the receipts")
		}
		r.mustCommitBlock(last)
		if time.Sleep(50 * time.Millisecond); !finished(last) {
			t.Error("receipts have waited although no block is open")
		}
	})
}

func TestBlockThatStartedDuringAPauseIsRolledBack(t *testing.T) {
	runWithDatabases(t, func(r *rig) {
		refused, overtaken := r.preparedBlock(), r.preparedBlock()
		r.log.mu.Lock()
		b := r.log.participants["b"]
		b.Paused = true
		r.log.participants["b"] = b
		r.log.mu.Unlock()
		_, err := r.c.Open(context.Background(), refused)
		if busy, ok := errors.AsType[*BusyError](err); !ok || busy.Participant != "b" {
			t.Errorf("the opening returned %v", err)
		}
		if res, err := r.commitBlock(overtaken); !errors.Is(err, ErrAborted) && (err != nil || !res.Transaction.Reason.MayRetry()) {
			t.Errorf("the commit returned %+v, %v", res, err)
		}
		time.Sleep(time.Second)
		r.wantBlock(refused, participants.StatusAborted)
		r.wantBlock(overtaken, participants.StatusAborted)
	})
}
