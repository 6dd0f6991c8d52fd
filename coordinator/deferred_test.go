package coordinator

import (
	"context"
	"errors"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/decree-tx/decree/coordinator/internal/delivery"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/participanttest"
)

// mailbox is a deferred participant, which is not called before the commit. It is also its own driver.
type mailbox struct {
	mu       sync.Mutex
	down     bool
	payloads []string
	aborts   int
}

func (*mailbox) Check([]byte) error  { return nil }
func (*mailbox) Recovers() bool      { return false }
func (*mailbox) Close() error        { return nil }
func (m *mailbox) setDown(down bool) { m.mu.Lock(); m.down = down; m.mu.Unlock() }
func (m *mailbox) messages() (all []string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	return append(all, m.payloads...)
}

func (*mailbox) Traits() participants.Traits {
	return participants.Traits{Mode: func([]byte) txn.Mode { return txn.Deferred }}
}

func (*mailbox) CheckPayload(_, payload []byte) error {
	if len(payload) == 0 {
		return errors.New("an empty message")
	}
	return nil
}

func (m *mailbox) Open(context.Context, participants.Registration, hclog.Logger) (participants.Participant, error) {
	return m, nil
}

func (*mailbox) Prepare(context.Context, participants.Branch) (participants.Vote, error) {
	return participants.Vote{}, errors.New("asked before the commit")
}

func (m *mailbox) Commit(_ context.Context, b participants.Branch) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.down {
		return errors.New("down")
	}
	if string(b.Payload) == "to nobody" {
		return errors.New("no such address")
	}
	m.payloads = append(m.payloads, string(b.Payload))
	return nil
}

func (m *mailbox) Abort(context.Context, participants.Branch) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.aborts++
	return nil
}

func (*mailbox) Recover(context.Context, string) ([]participants.Branch, error) {
	return nil, nil
}

// A deferred branch never receives an abort, and receives a commit only after the decision. The log keeps its
// payload until it has acknowledged, even across a failover.
func TestDeferredBranchWaitsForTheCommit(t *testing.T) {
	run(t, Config{}, func(r *rig) {
		r.fakes["a"].Script(participanttest.Prepare, participanttest.AnyTx, participanttest.Answer{Vote: participants.No("empty")})
		r.mustRun(transfer(r.id(), "a", "mail"), txn.Abort)
		if r.mail.aborts != 0 || len(r.mail.messages()) != 0 {
			t.Errorf("the mailbox received %d aborts and the messages %q", r.mail.aborts, r.mail.messages())
		}

		r.mail.setDown(true)
		id := r.id()
		s := transfer(id, "a", "mail")
		s.Wait = WaitDecision
		r.mustRun(s, txn.Commit)
		time.Sleep(time.Minute)
		if tx := r.stored(id); tx.State != txn.Committing || string(tx.Branches[1].Payload) != "work for mail" || tx.Branches[0].Payload != nil {
			t.Errorf("while the mailbox is down: %s with %q and %q", tx.State, tx.Branches[0].Payload, tx.Branches[1].Payload)
		}
		r.depose()
		r.lead()
		r.mail.setDown(false)
		time.Sleep(time.Minute)
		if tx := r.stored(id); tx.State != txn.Committed || tx.Branches[1].Payload != nil {
			t.Errorf("at the end: %s with %q", tx.State, tx.Branches[1].Payload)
		}
		if got := r.mail.messages(); len(got) != 1 || got[0] != "work for mail" {
			t.Errorf("the mailbox received %q", got)
		}
	})
}

// A payload that can never be delivered is rejected before any branch is prepared.
func TestInvalidPayloadIsRejected(t *testing.T) {
	run(t, Config{}, func(r *rig) {
		empty := Submission{ID: r.id(), Branches: []txn.Branch{txn.NewBranch("a", nil), txn.NewBranch("mail", nil)}}
		if _, err := r.run(context.Background(), empty); !errors.Is(err, ErrInvalid) || !strings.Contains(err.Error(), `"mail": an empty message`) {
			t.Errorf("got %v", err)
		}
		if n := r.fakes["a"].Count(participanttest.Prepare, participanttest.AnyTx); n != 0 {
			t.Errorf("%d prepares", n)
		}
		id := r.id()
		if _, err := r.c.Begin(context.Background(), id, time.Minute); err != nil {
			t.Fatal(err)
		}
		if _, err := r.c.Enlist(context.Background(), id, empty.Branches[1]); !errors.Is(err, ErrInvalid) {
			t.Errorf("enlisted: %v", err)
		}
	})
}

// Once too many bytes are waiting for one participant, new transactions with it are rejected. Other
// participants are not affected.
func TestUndeliveredBytesAreBounded(t *testing.T) {
	run(t, Config{MaxPayload: MaxOwedBytes, MaxTransactionBytes: MaxOwedBytes, MaxUndecidedBytes: 2 * MaxOwedBytes}, func(r *rig) {
		r.mail.setDown(true)
		large := Submission{ID: r.id(), Wait: WaitDecision, Branches: []txn.Branch{quotaBranch("mail")}}
		r.mustRun(large, txn.Commit)
		var busy *BusyError
		if _, err := r.run(context.Background(), transfer(r.id(), "mail")); !errors.As(err, &busy) {
			t.Errorf("got %v", err)
		}
		r.mustRun(transfer(r.id(), "a"), txn.Commit)
		r.mail.setDown(false)
		time.Sleep(time.Minute)
		r.mustRun(transfer(r.id(), "mail"), txn.Commit)
	})
}

// An undeliverable message fails so often that its participant counts as down. Other messages are still sent
// immediately.
func TestUndeliverableMessageDoesNotDelayOthers(t *testing.T) {
	run(t, Config{}, func(r *rig) {
		r.mustRun(Submission{ID: r.id(), Wait: WaitDecision, Branches: []txn.Branch{txn.NewBranch("mail", []byte("to nobody"))}}, txn.Commit)
		for sent := 1; sent <= 5; sent++ {
			time.Sleep(10 * time.Minute)
			s := transfer(r.id(), "a", "mail")
			s.Wait = WaitDecision
			r.mustRun(s, txn.Commit)
			time.Sleep(100 * time.Millisecond)
			if n := len(r.mail.messages()); n != sent {
				t.Errorf("%d of %d messages have arrived", n, sent)
			}
		}
	})
}

// Clients do not read their own writes from a deferred participant, so they need not wait for one that is
// down.
func TestClientDoesNotWaitForADeferredParticipantThatIsDown(t *testing.T) {
	run(t, Config{}, func(r *rig) {
		r.mail.setDown(true)
		for range 2 * delivery.DownAfter {
			began := time.Now()
			res := r.mustRun(transfer(r.id(), "a", "mail"), txn.Commit)
			if took := time.Since(began); took > time.Second || len(res.Owed) != 1 || res.Owed[0] != "mail" {
				t.Errorf("answered after %s, with %q owed", took, res.Owed)
			}
		}
	})
}

func (r *rig) wantMessages(want int) {
	r.t.Helper()
	synctest.Wait()
	if got := r.mail.messages(); len(got) != want {
		r.t.Errorf("the mailbox has received %q, want %d messages", got, want)
	}
}

// wantWaiting checks why the message in branch 1 is listed for operators.
func (r *rig) wantWaiting(id txn.TxID, why string) {
	r.t.Helper()
	found, err := r.c.DescribeDelivery(context.Background(), BranchID{ID: id, Branch: 1})
	if err != nil || !found.Stuck || found.Reason != string(delivery.Database) || !strings.Contains(found.LastError, why) {
		r.t.Errorf("got %+v and %v, want a message that %s", found, err, why)
	}
}

func TestMessageFollowsTheCommitsOfAllDatabases(t *testing.T) {
	run(t, Config{}, func(r *rig) {
		r.fakes["b"].Script(participanttest.Commit, participanttest.AnyTx, participanttest.Answer{Delay: time.Second})
		w := r.submit(context.Background(), transfer(r.id(), "mail", "a", "b"))
		time.Sleep(900 * time.Millisecond)
		r.wantMessages(0)
		r.mustEnd(w, txn.Commit)
		r.wantMessages(1)
	})
}

func TestMessageWaitsWhileItsDatabaseIsDown(t *testing.T) {
	run(t, Config{}, func(r *rig) {
		s := transfer(r.id(), "mail", "a")
		r.fakes["a"].Script(participanttest.Commit, s.ID, participanttest.Answer{Err: errors.New("down"), Stay: true})
		if res := r.mustRun(s, txn.Commit); len(res.Owed) != 2 {
			t.Errorf("%q are owed", res.Owed)
		}
		r.depose()
		r.lead()
		r.mustRun(transfer(r.id(), "mail", "b"), txn.Commit)
		r.wantMessages(1)
		r.wantWaiting(s.ID, "waits for a to acknowledge")
		r.fakes["a"].Unscript(participanttest.Commit, s.ID)
		time.Sleep(10 * time.Minute)
		r.wantMessages(2)
	})
}

func TestMessageWaitsForAnOperatorIfItsDatabaseLostTheCommit(t *testing.T) {
	for _, as := range []txn.Decision{txn.Commit, txn.Abort} {
		run(t, Config{}, func(r *rig) {
			s := transfer(r.id(), "mail", "a")
			r.fakes["a"].Script(participanttest.Commit, s.ID, participanttest.Answer{Err: &participants.Heuristic{Receipt: txn.HeuristicAbort}})
			r.mustRun(s, txn.Commit)
			r.depose()
			r.lead()
			time.Sleep(time.Hour)
			r.wantWaiting(s.ID, "may have lost the commit")
			if _, err := r.c.ResolveDeliveries(context.Background(), []BranchID{{ID: s.ID, Branch: 2}}, as); err != nil {
				t.Fatal(err)
			}
			if as == txn.Abort {
				time.Sleep(time.Hour)
				r.wantMessages(0)
				if err := r.resend(s.ID, 1); err != nil {
					t.Fatal(err)
				}
			}
			r.wantMessages(1)
		})
	}
}

func TestFinishDoesNotWaitForTheMessageOfALostCommit(t *testing.T) {
	run(t, Config{}, func(r *rig) {
		r.fakes["a"].Script(participanttest.Commit, participanttest.AnyTx, participanttest.Answer{Err: &participants.Heuristic{Receipt: txn.HeuristicAbort}})
		r.mustRun(transfer(r.id(), "mail", "a"), txn.Commit)
		ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
		defer cancel()
		if err := r.c.Finish(ctx); !errors.Is(err, ErrMessagesHeld) {
			t.Errorf("got %v", err)
		}
	})
}
