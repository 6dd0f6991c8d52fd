package coordinator_test

import (
	"context"
	"errors"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/decree-tx/decree/coordinator"
	ct "github.com/decree-tx/decree/coordinator/internal/coordinatortest"
	"github.com/decree-tx/decree/coordinator/internal/delivery"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/participanttest"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

// A deferred branch never receives an abort, and receives a commit only after the decision. The log keeps its
// payload until it has acknowledged, even across a failover.
func TestDeferredBranchWaitsForTheCommit(t *testing.T) {
	ct.Run(t, coordinator.Config{}, func(r *ct.Rig) {
		r.Fakes["a"].Script(participanttest.Prepare, participanttest.AnyTx, participanttest.Answer{Vote: participants.No("empty")})
		r.MustRun(ct.Transfer(r.NewID(), "a", "mail"), txn.Abort)
		if r.Mail.Aborts != 0 || len(r.Mail.Messages()) != 0 {
			t.Errorf("the mailbox received %d aborts and the messages %q", r.Mail.Aborts, r.Mail.Messages())
		}

		r.Mail.SetDown(true)
		id := r.NewID()
		s := ct.Transfer(id, "a", "mail")
		s.Wait = coordinator.WaitDecision
		r.MustRun(s, txn.Commit)
		time.Sleep(time.Minute)
		if tx := r.Stored(id); tx.State != txn.Committing || string(tx.Branches[1].Payload) != "work for mail" || tx.Branches[0].Payload != nil {
			t.Errorf("while the mailbox is down: %s with %q and %q", tx.State, tx.Branches[0].Payload, tx.Branches[1].Payload)
		}
		r.Depose()
		r.Lead()
		r.Mail.SetDown(false)
		time.Sleep(time.Minute)
		if tx := r.Stored(id); tx.State != txn.Committed || tx.Branches[1].Payload != nil {
			t.Errorf("at the end: %s with %q", tx.State, tx.Branches[1].Payload)
		}
		if got := r.Mail.Messages(); len(got) != 1 || got[0] != "work for mail" {
			t.Errorf("the mailbox received %q", got)
		}
	})
}

// A payload that can never be delivered is rejected before any branch is prepared.
func TestInvalidPayloadIsRejected(t *testing.T) {
	ct.Run(t, coordinator.Config{}, func(r *ct.Rig) {
		empty := coordinator.Submission{ID: r.NewID(), Branches: []txn.Branch{txn.NewBranch("a", nil), txn.NewBranch("mail", nil)}}
		if _, err := r.Run(context.Background(), empty); !errors.Is(err, coordinator.ErrInvalid) || !strings.Contains(err.Error(), `"mail": an empty message`) {
			t.Errorf("got %v", err)
		}
		if n := r.Fakes["a"].Count(participanttest.Prepare, participanttest.AnyTx); n != 0 {
			t.Errorf("%d prepares", n)
		}
		id := r.NewID()
		if _, err := r.Coordinator.Begin(context.Background(), id, time.Minute); err != nil {
			t.Fatal(err)
		}
		if _, err := r.Coordinator.Enlist(context.Background(), id, empty.Branches[1]); !errors.Is(err, coordinator.ErrInvalid) {
			t.Errorf("enlisted: %v", err)
		}
	})
}

// Once too many bytes are waiting for one participant, new transactions with it are rejected. Other
// participants are not affected.
func TestUndeliveredBytesAreBounded(t *testing.T) {
	tier.From(t, tier.CI)
	ct.Run(t, coordinator.Config{MaxPayload: coordinator.MaxOwedBytes, MaxTransactionBytes: coordinator.MaxOwedBytes, MaxUndecidedBytes: 2 * coordinator.MaxOwedBytes}, func(r *ct.Rig) {
		r.Mail.SetDown(true)
		large := coordinator.Submission{ID: r.NewID(), Wait: coordinator.WaitDecision, Branches: []txn.Branch{quotaBranch("mail")}}
		r.MustRun(large, txn.Commit)
		var busy *coordinator.BusyError
		if _, err := r.Run(context.Background(), ct.Transfer(r.NewID(), "mail")); !errors.As(err, &busy) {
			t.Errorf("got %v", err)
		}
		r.MustRun(ct.Transfer(r.NewID(), "a"), txn.Commit)
		r.Mail.SetDown(false)
		time.Sleep(time.Minute)
		r.MustRun(ct.Transfer(r.NewID(), "mail"), txn.Commit)
	})
}

// An undeliverable message fails so often that its participant counts as down. Other messages are still sent
// immediately.
func TestUndeliverableMessageDoesNotDelayOthers(t *testing.T) {
	ct.Run(t, coordinator.Config{}, func(r *ct.Rig) {
		r.MustRun(coordinator.Submission{ID: r.NewID(), Wait: coordinator.WaitDecision, Branches: []txn.Branch{txn.NewBranch("mail", []byte("to nobody"))}}, txn.Commit)
		for sent := 1; sent <= 5; sent++ {
			time.Sleep(10 * time.Minute)
			s := ct.Transfer(r.NewID(), "a", "mail")
			s.Wait = coordinator.WaitDecision
			r.MustRun(s, txn.Commit)
			time.Sleep(100 * time.Millisecond)
			if n := len(r.Mail.Messages()); n != sent {
				t.Errorf("%d of %d messages have arrived", n, sent)
			}
		}
	})
}

// Clients do not read their own writes from a deferred participant, so they need not wait for one that is
// down.
func TestClientDoesNotWaitForADeferredParticipantThatIsDown(t *testing.T) {
	ct.Run(t, coordinator.Config{}, func(r *ct.Rig) {
		r.Mail.SetDown(true)
		for range 2 * delivery.DownAfter {
			began := time.Now()
			res := r.MustRun(ct.Transfer(r.NewID(), "a", "mail"), txn.Commit)
			if took := time.Since(began); took > time.Second || len(res.Owed) != 1 || res.Owed[0] != "mail" {
				t.Errorf("answered after %s, with %q owed", took, res.Owed)
			}
		}
	})
}

func wantMessages(r *ct.Rig, want int) {
	r.T.Helper()
	synctest.Wait()
	if got := r.Mail.Messages(); len(got) != want {
		r.T.Errorf("the mailbox has received %q, want %d messages", got, want)
	}
}

// wantWaiting checks why the message in branch 1 is listed for operators.
func wantWaiting(r *ct.Rig, id txn.TxID, why string) {
	r.T.Helper()
	found, err := r.Coordinator.DescribeDelivery(context.Background(), coordinator.BranchID{ID: id, Branch: 1})
	if err != nil || !found.Stuck || found.Reason != string(delivery.Database) || !strings.Contains(found.LastError, why) {
		r.T.Errorf("got %+v and %v, want a message that %s", found, err, why)
	}
}

func TestMessageFollowsTheCommitsOfAllDatabases(t *testing.T) {
	ct.Run(t, coordinator.Config{}, func(r *ct.Rig) {
		r.Fakes["b"].Script(participanttest.Commit, participanttest.AnyTx, participanttest.Answer{Delay: time.Second})
		w := r.Submit(context.Background(), ct.Transfer(r.NewID(), "mail", "a", "b"))
		time.Sleep(900 * time.Millisecond)
		wantMessages(r, 0)
		r.MustEnd(w, txn.Commit)
		wantMessages(r, 1)
	})
}

func TestMessageWaitsWhileItsDatabaseIsDown(t *testing.T) {
	ct.Run(t, coordinator.Config{}, func(r *ct.Rig) {
		s := ct.Transfer(r.NewID(), "mail", "a")
		r.Fakes["a"].Script(participanttest.Commit, s.ID, participanttest.Answer{Err: errors.New("down"), Stay: true})
		if res := r.MustRun(s, txn.Commit); len(res.Owed) != 2 {
			t.Errorf("%q are owed", res.Owed)
		}
		r.Depose()
		r.Lead()
		r.MustRun(ct.Transfer(r.NewID(), "mail", "b"), txn.Commit)
		wantMessages(r, 1)
		wantWaiting(r, s.ID, "waits for a to acknowledge")
		r.Fakes["a"].Unscript(participanttest.Commit, s.ID)
		time.Sleep(10 * time.Minute)
		wantMessages(r, 2)
	})
}

func TestMessageWaitsForAnOperatorIfItsDatabaseLostTheCommit(t *testing.T) {
	tier.From(t, tier.CI)
	for _, as := range []txn.Decision{txn.Commit, txn.Abort} {
		ct.Run(t, coordinator.Config{}, func(r *ct.Rig) {
			s := ct.Transfer(r.NewID(), "mail", "a")
			r.Fakes["a"].Script(participanttest.Commit, s.ID, participanttest.Answer{Err: &participants.Heuristic{Receipt: txn.HeuristicAbort}})
			r.MustRun(s, txn.Commit)
			r.Depose()
			r.Lead()
			time.Sleep(time.Hour)
			wantWaiting(r, s.ID, "may have lost the commit")
			if _, err := r.Coordinator.ResolveDeliveries(context.Background(), []coordinator.BranchID{{ID: s.ID, Branch: 2}}, as); err != nil {
				t.Fatal(err)
			}
			if as == txn.Abort {
				time.Sleep(time.Hour)
				wantMessages(r, 0)
				if err := r.Resend(s.ID, 1); err != nil {
					t.Fatal(err)
				}
			}
			wantMessages(r, 1)
		})
	}
}

func TestFinishDoesNotWaitForTheMessageOfALostCommit(t *testing.T) {
	ct.Run(t, coordinator.Config{}, func(r *ct.Rig) {
		r.Fakes["a"].Script(participanttest.Commit, participanttest.AnyTx, participanttest.Answer{Err: &participants.Heuristic{Receipt: txn.HeuristicAbort}})
		r.MustRun(ct.Transfer(r.NewID(), "mail", "a"), txn.Commit)
		ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
		defer cancel()
		if err := r.Coordinator.Finish(ctx); err == nil || err.Error() != "messages to mail are held back until a database confirms their commit" {
			t.Errorf("got %v", err)
		}
	})
}

func TestFinishDistinguishesMessagesFromPreparedBranches(t *testing.T) {
	ct.Run(t, coordinator.Config{}, func(r *ct.Rig) {
		r.Mail.SetDown(true)
		defer r.Mail.SetDown(false)
		r.Fakes["b"].Script(participanttest.Commit, participanttest.AnyTx, participanttest.Answer{Err: ct.ErrDown, Stay: true})
		defer r.Fakes["b"].Unscript(participanttest.Commit, participanttest.AnyTx)
		for _, name := range []string{"mail", "b"} {
			s := ct.Transfer(r.NewID(), "a", name)
			s.Wait = coordinator.WaitDecision
			r.MustRun(s, txn.Commit)
		}
		if err := r.Coordinator.Finish(context.Background()); err == nil || err.Error() != "branches may remain prepared at b; messages may not have reached mail" {
			t.Errorf("got %v", err)
		}
	})
}

func TestNewLeaderCommitsAnUndecidedTransactionWithADeferredBranch(t *testing.T) {
	ct.Run(t, coordinator.Config{}, func(r *ct.Rig) {
		s := ct.Transfer(r.NewID(), "a", "mail")
		r.Fakes["a"].Script(participanttest.Prepare, s.ID, participanttest.Answer{Vote: participants.Yes(), Delay: 2 * time.Second})
		r.Submit(context.Background(), s)
		time.Sleep(time.Second)
		r.Depose()
		r.Lead()
		time.Sleep(time.Minute)
		if tx, got := r.Stored(s.ID), r.Mail.Messages(); tx.State != txn.Committed || len(got) != 1 {
			t.Errorf("the transaction is %s, and the mailbox received %q", tx.State, got)
		}
	})
}
