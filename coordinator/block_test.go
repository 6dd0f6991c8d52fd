package coordinator_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/decree-tx/decree/coordinator"
	ct "github.com/decree-tx/decree/coordinator/internal/coordinatortest"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/participanttest"
)

var receiptMail = txn.NewBranch("mail", []byte("receipt"))

func TestBlockTakesOneLogEntry(t *testing.T) {
	ct.RunWithDatabases(t, func(r *ct.Rig) {
		r.Log.Batches = true
		for n := range uint64(50) {
			o := r.PreparedBlock()
			begun := ct.InBackground(func() (coordinator.Result, error) { return r.Coordinator.Open(context.Background(), o) })
			time.Sleep(2 * time.Millisecond)
			res, err := r.CommitBlock(o, receiptMail)
			r.MustDecide(res, err, txn.Commit)
			r.WantBlock(o, participants.StatusCommitted)
			if err := begun(); err != nil || res.Transaction.Branch("mail") != 3 || !res.Delivered {
				t.Errorf("Open returned %v, and Seal %+v", err, res)
			}
			if got := r.Log.AppliedIndex(); got != n+1 {
				t.Fatalf("%d blocks took %d entries", n+1, got)
			}
		}
	})
}

func TestVotesAndDecisionShareACommand(t *testing.T) {
	ct.RunWithDatabases(t, func(r *ct.Rig) {
		id := r.BeginInteractive()
		res, err := r.Coordinator.Commit(context.Background(), id, []txn.BranchVote{enlistExternal(r, context.Background(), id, "a", true)}, coordinator.WaitDelivery)
		r.MustDecide(res, err, txn.Commit)
		if n := r.Written("txn.Decide"); n != 0 {
			t.Errorf("%d separate decisions", n)
		}
	})
}

func TestAddedBranchMustVote(t *testing.T) {
	ct.RunWithDatabases(t, func(r *ct.Rig) {
		o := r.PreparedBlock()
		r.Fakes["c"].Script(participanttest.Prepare, o.ID, participanttest.Answer{Vote: participants.No("sold out")})
		res, err := r.CommitBlock(o, txn.NewBranch("c", nil), receiptMail)
		r.MustDecide(res, err, txn.Abort)
		r.WantBlock(o, participants.StatusAborted)
	})
}

func TestBranchThatIsEnlistedDuringTheCommitMustVote(t *testing.T) {
	ct.RunWithDatabases(t, func(r *ct.Rig) {
		o := r.PreparedBlock()
		if _, err := r.Coordinator.Open(context.Background(), o); err != nil {
			t.Fatal(err)
		}
		r.Fakes["c"].Script(participanttest.Prepare, o.ID, participanttest.Answer{Vote: participants.No("sold out")})
		enlisted := ct.InBackground(func() (*txn.Transaction, error) {
			return r.Coordinator.Enlist(context.Background(), o.ID, txn.NewBranch("c", nil))
		})
		res, err := r.CommitBlock(o)
		r.MustDecide(res, errors.Join(err, enlisted()), txn.Abort)
	})
}

func TestRejectedBranchLeavesTheBlockOpen(t *testing.T) {
	ct.RunWithDatabases(t, func(r *ct.Rig) {
		o := r.PreparedBlock()
		for name, want := range map[string]error{"missing": coordinator.ErrUnknownParticipant, "a": txn.ErrDuplicateBranch, "mail": txn.ErrDuplicateBranch} {
			if _, err := r.CommitBlock(o, receiptMail, txn.NewBranch(name, receiptMail.Payload)); !errors.Is(err, want) {
				t.Errorf("adding a branch at %s: %v, want %v", name, err, want)
			}
		}
		res, err := r.CommitBlock(o)
		r.MustDecide(res, err, txn.Commit)
		if _, err := r.CommitBlock(o, receiptMail); !errors.Is(err, txn.ErrSealed) {
			t.Errorf("a commit without the caller's branch was reported as %v", err)
		}
	})
}

func TestRepeatedCommitOfABlockCommitsOnce(t *testing.T) {
	for _, lost := range []bool{false, true} {
		ct.RunWithDatabases(t, func(r *ct.Rig) {
			o := r.PreparedBlock()
			commit := func() (coordinator.Result, error) { return r.CommitBlock(o, receiptMail) }
			r.Log.InjectFaults(func(txn.Command) ct.Fault { return ct.Fault{Lost: lost, Err: coordinator.ErrOutcomeUnknown} })
			if _, err := commit(); !errors.Is(err, coordinator.ErrOutcomeUnknown) {
				t.Fatalf("got %v, want an unknown outcome", err)
			}
			r.Depose()
			r.Log.InjectFaults(nil)
			r.Lead()
			other := ct.InBackground(commit)
			res, err := commit()
			r.MustDecide(res, errors.Join(err, other()), txn.Commit)
			r.WantBlock(o, participants.StatusCommitted)
			if n := r.Written("txn.Prepare"); n != 1 {
				t.Errorf("the votes were logged %d times", n)
			}
		})
	}
}

func TestTimeoutRollsBackABlockThatDidNotWait(t *testing.T) {
	ct.RunWithDatabases(t, func(r *ct.Rig) {
		o := r.PreparedBlock()
		gone, cancel := context.WithCancel(context.Background())
		cancel()
		if _, err := r.Coordinator.Open(gone, o); !errors.Is(err, coordinator.ErrOutcomeUnknown) {
			t.Fatalf("Open returned %v", err)
		}
		time.Sleep(o.Timeout + 10*r.Log.Latency)
		r.WantBlock(o, participants.StatusAborted)
	})
}

func TestAbortThatOvertakesTheOpeningReachesTheBranches(t *testing.T) {
	ct.RunWithDatabases(t, func(r *ct.Rig) {
		o := r.PreparedBlock()
		res, err := r.Coordinator.Inquire(context.Background(), o.ID)
		r.MustDecide(res, err, txn.Abort)
		res, err = r.CommitBlock(o)
		r.MustDecide(res, err, txn.Abort)
		r.WantBlock(o, participants.StatusAborted)
	})
}

func TestScanAndJoinWaitForALateOpening(t *testing.T) {
	ct.RunWithDatabases(t, func(r *ct.Rig) {
		time.Sleep(r.Config.OrphanGrace - time.Millisecond)
		o, abandoned := r.PreparedBlock(), r.PreparedBlock()
		joined := ct.InBackground(func() (*txn.Transaction, error) {
			return r.Coordinator.Enlist(coordinator.As(context.Background(), coordinator.Caller{Secret: o.Secret}), o.ID, receiptMail)
		})
		time.Sleep(coordinator.OpeningDelay / 2)
		if err := errors.Join(r.Coordinator.Start(context.Background(), o), joined()); err != nil {
			t.Fatal(err)
		}
		res, err := r.CommitBlock(o)
		r.MustDecide(res, err, txn.Commit)
		time.Sleep(coordinator.OpeningDelay)
		r.WantBlock(abandoned, participants.StatusAborted)
	})
}

// The released libraries give up on a request after ten seconds and repeat it.
func TestRetryLearnsOfACommitThatIsOwed(t *testing.T) {
	ct.RunWithDatabases(t, func(r *ct.Rig) {
		o := r.PreparedBlock()
		for range 100 {
			r.Fakes["b"].Script(participanttest.Commit, o.ID, participanttest.Answer{Err: errors.New("connection refused")})
		}
		first := ct.InBackground(func() (coordinator.Result, error) { return r.CommitBlock(o) })
		time.Sleep(10 * time.Second)
		retried := time.Now()
		res, err := r.CommitBlock(o)
		r.MustDecide(res, errors.Join(err, first()), txn.Commit)
		if took := time.Since(retried); took >= 10*time.Second || !slices.Equal(res.Owed, []string{"b"}) {
			t.Errorf("the retry was answered after %s of virtual time, with %v owed", took, res.Owed)
		}
	})
}

func TestAddedMessagesKeepTheOrderOfTheirDecisions(t *testing.T) {
	runWithBroker(t, 1, func(r *ct.Rig, b *broker) {
		r.Log.Batches = true
		var commits []func() error
		ids := []txn.TxID{r.BeginInteractive(), r.BeginInteractive(), r.BeginInteractive()}
		for i, id := range slices.Backward(ids) { // Decisions in one entry are ordered by txid.
			p := txn.Prepare{ID: id, Branches: []txn.Branch{txn.NewBranch("events", fmt.Append(nil, "k:", i))}}
			commits = append(commits, ct.InBackground(func() (coordinator.Result, error) {
				return r.Coordinator.Seal(context.Background(), p, coordinator.WaitDelivery)
			}))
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
func openBlock(r *ct.Rig, runs time.Duration) (o coordinator.Opening, logged bool) {
	r.T.Helper()
	o = r.PreparedBlock()
	if err := r.Coordinator.Start(context.Background(), o); err != nil {
		r.T.Fatal(err)
	}
	time.Sleep(runs)
	return o, r.Stored(o.ID) != nil
}

func mustCommitBlock(r *ct.Rig, o coordinator.Opening, added ...txn.Branch) {
	r.T.Helper()
	res, err := r.CommitBlock(o, added...)
	r.MustDecide(res, err, txn.Commit)
}

func TestOpenBlockIsLoggedWhenSomebodyLooksForIt(t *testing.T) {
	for name, look := range map[string]func(*ct.Rig, txn.TxID){
		"inquiry":  func(r *ct.Rig, id txn.TxID) { _, _ = r.Coordinator.Inquire(context.Background(), id) },
		"get":      func(r *ct.Rig, id txn.TxID) { r.Coordinator.LogHeld(context.Background(), id) },
		"list":     func(r *ct.Rig, _ txn.TxID) { r.Coordinator.LogHeld(context.Background(), txn.TxID{}) },
		"decision": func(r *ct.Rig, _ txn.TxID) { r.MustRun(ct.Transfer(r.NewID(), "c"), txn.Commit) },
	} {
		ct.RunWithDatabases(t, func(r *ct.Rig) {
			o, logged := openBlock(r, 50*time.Millisecond)
			if r.Coordinator.LogHeld(context.Background(), r.NewID()); logged || r.Stored(o.ID) != nil {
				t.Errorf("%s: the staging was not held", name)
			}
			if look(r, o.ID); r.Stored(o.ID) == nil {
				t.Errorf("%s: the block is not in the log", name)
			}
			mustCommitBlock(r, o)
		})
	}
}

func TestQueryOfADeposedLeaderLogsNothing(t *testing.T) {
	ct.RunWithDatabases(t, func(r *ct.Rig) {
		o, _ := openBlock(r, 50*time.Millisecond)
		r.Depose()
		r.Coordinator.AwaitProposals()
		if r.Coordinator.LogHeld(context.Background(), o.ID); r.Stored(o.ID) != nil {
			t.Error("the block is in the log")
		}
	})
}

func TestAbortFindsABlockThatIsNotLogged(t *testing.T) {
	ct.RunWithDatabases(t, func(r *ct.Rig) {
		o, _ := openBlock(r, 50*time.Millisecond)
		res, err := r.Coordinator.Abort(context.Background(), o.ID, "changed my mind", coordinator.WaitDelivery)
		r.MustDecide(res, err, txn.Abort)
		r.WantBlock(o, participants.StatusAborted)
	})
}

func TestHeldStagingDoesNotDelayABlocksTimeout(t *testing.T) {
	ct.RunWithDatabases(t, func(r *ct.Rig) {
		o := r.PreparedBlock()
		o.Timeout = 50 * time.Millisecond
		if err := r.Coordinator.Start(context.Background(), o); err != nil {
			t.Fatal(err)
		}
		time.Sleep(o.Timeout + 10*time.Millisecond)
		r.WantBlock(o, participants.StatusAborted)
	})
}

// These clients wait for the staging, so the longer hold would add to their latency.
func TestBlocksAreLoggedEarlyWhileClientsNeedThat(t *testing.T) {
	for name, need := range map[string]func(*ct.Rig){
		"enlist": func(r *ct.Rig) {
			o, _ := openBlock(r, 50*time.Millisecond)
			if _, err := r.Coordinator.Enlist(context.Background(), o.ID, receiptMail); err != nil {
				t.Fatal(err)
			}
			mustCommitBlock(r, o)
		},
		"wait for the opening": func(r *ct.Rig) {
			o := r.PreparedBlock()
			if _, err := r.Coordinator.Open(context.Background(), o); err != nil {
				t.Fatal(err)
			}
			mustCommitBlock(r, o)
		},
	} {
		ct.RunWithDatabases(t, func(r *ct.Rig) {
			need(r)
			for _, want := range []bool{true, false} {
				o, logged := openBlock(r, 50*time.Millisecond)
				if mustCommitBlock(r, o); logged != want {
					t.Errorf("%s: logged early is %t, want %t", name, logged, want)
				}
				time.Sleep(coordinator.ShortHoldsFor)
			}
		})
	}
}

func TestOnlyOrdinaryReceiptsWaitForAnOpenBlock(t *testing.T) {
	ct.RunWithDatabases(t, func(r *ct.Rig) {
		finished := func(o coordinator.Opening) bool { return r.Stored(o.ID).State.Finished() }
		withMessage, _ := openBlock(r, 0)
		mustCommitBlock(r, withMessage, receiptMail)
		ordinary, _ := openBlock(r, 50*time.Millisecond)
		if !finished(withMessage) {
			t.Error("the receipt of a message has waited")
		}
		mustCommitBlock(r, ordinary)
		last, _ := openBlock(r, 50*time.Millisecond)
		if finished(ordinary) {
			t.Error("ordinary receipts got an entry of their own")
		}
		if r.Coordinator.LogHeld(context.Background(), ordinary.ID); !finished(ordinary) {
			t.Error("a query did not log the receipts")
		}
		mustCommitBlock(r, last)
		if time.Sleep(50 * time.Millisecond); !finished(last) {
			t.Error("receipts have waited although no block is open")
		}
	})
}

func TestBlockThatStartedDuringAPauseIsRolledBack(t *testing.T) {
	ct.RunWithDatabases(t, func(r *ct.Rig) {
		refused, overtaken := r.PreparedBlock(), r.PreparedBlock()
		r.Log.Mu.Lock()
		b := r.Log.Registrations["b"]
		b.Paused = true
		r.Log.Registrations["b"] = b
		r.Log.Mu.Unlock()
		_, err := r.Coordinator.Open(context.Background(), refused)
		if busy, ok := errors.AsType[*coordinator.BusyError](err); !ok || busy.Participant != "b" {
			t.Errorf("the opening returned %v", err)
		}
		if res, err := r.CommitBlock(overtaken); !errors.Is(err, coordinator.ErrAborted) && (err != nil || !res.Transaction.Reason.MayRetry()) {
			t.Errorf("the commit returned %+v, %v", res, err)
		}
		time.Sleep(time.Second)
		r.WantBlock(refused, participants.StatusAborted)
		r.WantBlock(overtaken, participants.StatusAborted)
	})
}
