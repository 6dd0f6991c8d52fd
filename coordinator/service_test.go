package coordinator_test

import (
	"bytes"
	"context"
	"errors"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/decree-tx/decree/coordinator"
	ct "github.com/decree-tx/decree/coordinator/internal/coordinatortest"
	"github.com/decree-tx/decree/fsm/support/async"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/participanttest"
)

// card is a journaled service that is prepared last. It is also its own driver.
type card struct {
	ct.Mailbox
	vote      participants.Vote
	takes     time.Duration
	commitErr error // returned until an operator resends the branch

	calls []string // guarded by mu
}

func (*card) Traits() participants.Traits {
	always := func([]byte) bool { return true }
	return participants.Traits{Mode: func([]byte) txn.Mode { return txn.WithPayload }, KeepsJournal: always, PreparesLast: always}
}

func (c *card) Open(context.Context, participants.Registration, hclog.Logger) (participants.Participant, error) {
	return c, nil
}

func (c *card) note(call string) {
	c.Mu.Lock()
	defer c.Mu.Unlock()
	c.calls = append(c.calls, call)
}

func (c *card) Prepare(ctx context.Context, b participants.Branch) (participants.Vote, error) {
	if b.Journal != nil && b.Journal.Last() == nil {
		if err := b.Journal.Save([]byte("sent")); err != nil {
			return participants.Vote{}, err
		}
		c.note("authorize")
	}
	if !async.Sleep(ctx, c.takes) {
		return participants.Vote{}, ctx.Err()
	}
	return c.vote, nil
}

func (c *card) Commit(_ context.Context, b participants.Branch) error {
	if b.Journal == nil || string(b.Journal.Last()) != "resent" {
		return c.commitErr
	}
	c.note("resent " + string(b.Payload))
	return nil
}

func (*card) Resend(txn.WorkKind, participants.Branch, bool) ([]byte, error) {
	return []byte("resent"), nil
}

func (c *card) run(t *testing.T, cfg coordinator.Config, scenario func(r *ct.Rig), want ...string) {
	t.Helper()
	ct.RunWithDriver(t, cfg, false, func(d participants.Driver) participants.Driver { return d }, func(r *ct.Rig) {
		r.Depose()
		r.Drivers["card"] = c
		r.Log.Registrations["card"] = participants.Registration{Name: "card", Driver: "card", Mode: txn.WithPayload, Revision: 1}
		r.Lead()
		scenario(r)
	})
	if !slices.Equal(c.calls, want) {
		t.Errorf("the card's calls were %q, want %q", c.calls, want)
	}
}

func checkout(names ...string) coordinator.Submission {
	s := ct.Transfer(txn.TxID{}, names...)
	s.Key = "order-1"
	return s
}

func TestLastBranchIsNotPreparedUnlessAllOthersVoteYes(t *testing.T) {
	(&card{vote: participants.Yes()}).run(t, coordinator.Config{}, func(r *ct.Rig) {
		r.Fakes["a"].Script(participanttest.Prepare, participanttest.AnyTx, participanttest.Answer{Vote: participants.No("sold out"), Delay: time.Second})
		r.MustRun(checkout("card", "a", "b"), txn.Abort)
	})
}

func TestTimeoutDoesNotBlameALastBranchThatWasNeverAsked(t *testing.T) {
	(&card{vote: participants.Yes()}).run(t, coordinator.Config{}, func(r *ct.Rig) {
		r.Fakes["a"].Script(participanttest.Prepare, participanttest.AnyTx, participanttest.Answer{Delay: time.Hour})
		s := ct.Transfer(r.NewID(), "card", "a")
		s.Timeout = time.Second
		if why := r.MustRun(s, txn.Abort).Transaction.Reason; !strings.HasSuffix(why.Detail, "no vote came from a") {
			t.Errorf("got %+v", why)
		}
	})
}

func TestRerunsPrepareTheLastBranchOnce(t *testing.T) {
	(&card{vote: participants.Yes()}).run(t, coordinator.Config{}, func(r *ct.Rig) {
		locked := participanttest.Answer{Vote: participants.Conflict("locked"), Delay: time.Second}
		r.Fakes["a"].Script(participanttest.Prepare, participanttest.AnyTx, locked, locked, participanttest.Answer{})
		r.MustRun(checkout("card", "a"), txn.Commit)
		if runs := r.Log.Runs("order-1"); len(runs) != 3 {
			t.Errorf("there were %d runs, want 3", len(runs))
		}
	}, "authorize")
}

func TestLastBranchHasItsOwnPrepareTimeout(t *testing.T) {
	(&card{vote: participants.Yes(), takes: 2 * time.Second}).run(t, coordinator.Config{PrepareTimeout: 3 * time.Second}, func(r *ct.Rig) {
		r.Fakes["a"].Script(participanttest.Prepare, participanttest.AnyTx, participanttest.Answer{Delay: 2 * time.Second})
		r.MustRun(checkout("a", "card"), txn.Commit)
	}, "authorize")
}

func TestKeyDoesNotRunAgainOnceTheLastBranchMayHaveActed(t *testing.T) {
	for name, failover := range map[string]bool{"the card times out": false, "a new leader gets a conflict": true} {
		t.Run(name, func(t *testing.T) {
			(&card{vote: participants.Yes(), takes: time.Hour}).run(t, coordinator.Config{PrepareTimeout: 3 * time.Second}, func(r *ct.Rig) {
				w := r.Submit(context.Background(), checkout("a", "card"))
				if failover {
					time.Sleep(time.Second)
					r.Fakes["a"].Script(participanttest.Prepare, participanttest.AnyTx, participanttest.Answer{Err: errors.New("connection lost")})
					r.Depose()
					r.Lead()
				}
				<-w.Done
				why := r.MustRun(checkout("a", "card"), txn.Abort).Transaction.Reason
				if runs := r.Log.Runs("order-1"); len(runs) != 1 || !why.Final || why.MayRetry() {
					t.Errorf("%d runs ended with %+v", len(runs), why)
				}
			}, "authorize")
		})
	}
}

func TestLastBranchThatHadNoEffectCanBeRetried(t *testing.T) {
	(&card{vote: participants.Conflict("busy")}).run(t, coordinator.Config{}, func(r *ct.Rig) {
		if why := r.MustRun(ct.Transfer(r.NewID(), "a", "card"), txn.Abort).Transaction.Reason; !why.MayRetry() {
			t.Errorf("got %+v", why)
		}
	}, "authorize")
}

func TestRejectionHasItsValues(t *testing.T) {
	declined := participants.No("declined: %s", participants.Quote("no funds"))
	declined.Values = `{"code":51}`
	(&card{vote: declined}).run(t, coordinator.Config{}, func(r *ct.Rig) {
		if why := r.MustRun(ct.Transfer(r.NewID(), "card"), txn.Abort).Transaction.Reason; why.Values != declined.Values || why.Detail != "declined: no funds" {
			t.Errorf("got %+v, want the values %q", why, declined.Values)
		}
	}, "authorize")
}

func hazardous() *card {
	return &card{vote: participants.Yes(), commitErr: &participants.Heuristic{Receipt: txn.HeuristicHazard, Detail: participants.Quote("ann")}}
}

func TestDamagedBranchIsResentWithItsPayload(t *testing.T) {
	for name, before := range map[string]func(*ct.Rig){
		"finished":               func(r *ct.Rig) { r.Mail.SetDown(false); time.Sleep(time.Minute) },
		"another branch is owed": func(*ct.Rig) {},
		"under a new leader":     func(r *ct.Rig) { r.Mail.SetDown(false); r.Depose(); r.Lead(); time.Sleep(time.Minute) },
		"with an unknown outcome": func(r *ct.Rig) {
			r.Mail.SetDown(false)
			time.Sleep(time.Minute)
			r.Log.InjectFaults(func(c txn.Command) (f ct.Fault) {
				if _, ok := c.(txn.Resend); ok {
					f.Err = coordinator.ErrOutcomeUnknown
				}
				return f
			})
		},
	} {
		t.Run(name, func(t *testing.T) {
			hazardous().run(t, coordinator.Config{}, func(r *ct.Rig) {
				r.Mail.SetDown(true)
				id := r.MustRun(ct.Transfer(r.NewID(), "a", "card", "mail"), txn.Commit).Transaction.ID
				before(r)
				if err := r.Resend(id, 2); err != nil && !errors.Is(err, coordinator.ErrOutcomeUnknown) {
					t.Fatal(err)
				}
				r.Mail.SetDown(false)
				time.Sleep(time.Minute)
				if tx := r.Stored(id); tx.State != txn.Committed || tx.Damage() != txn.ReceiptNone || tx.Branches[1].Payload != nil || driven(r) != 0 {
					t.Errorf("the transaction is %+v", tx)
				}
				for branch := 1; branch <= 2; branch++ {
					if err := r.Resend(id, branch); !errors.Is(err, txn.ErrSettled) {
						t.Errorf("branch %d was resent after its delivery: %v", branch, err)
					}
				}
			}, "authorize", "resent work for card")
		})
	}
}

func TestPayloadsOfDamagedBranchesAreBounded(t *testing.T) {
	hazardous().run(t, coordinator.Config{MaxPayload: coordinator.MaxOwedBytes, MaxTransactionBytes: coordinator.MaxOwedBytes, MaxUndecidedBytes: 2 * coordinator.MaxOwedBytes}, func(r *ct.Rig) {
		large := coordinator.Submission{ID: r.NewID(), Branches: []txn.Branch{quotaBranch("card")}}
		r.MustRun(large, txn.Commit)
		if _, err := r.Run(context.Background(), ct.Transfer(r.NewID(), "card")); !errors.As(err, new(*coordinator.BusyError)) {
			t.Errorf("got %v", err)
		}
		if _, err := r.Coordinator.ResolveDeliveries(context.Background(), []coordinator.BranchID{{ID: large.ID, Branch: 1}}, txn.Commit); err != nil {
			t.Fatal(err)
		}
		r.MustRun(ct.Transfer(r.NewID(), "card"), txn.Commit)
	}, "authorize", "authorize")
}

func TestLogOmitsWhatAServiceEchoes(t *testing.T) {
	echo := errors.New("no mailbox for " + participants.Quote("ann@example.com"))
	var log bytes.Buffer
	ct.Run(t, coordinator.Config{SlowTransaction: time.Nanosecond}, func(r *ct.Rig) {
		r.Depose()
		r.SetLogger(hclog.New(&hclog.LoggerOptions{Level: hclog.Trace, Output: &log, Mutex: new(sync.Mutex)}))
		r.Lead()
		r.Fakes["a"].Script(participanttest.Prepare, participanttest.AnyTx, participanttest.Answer{Err: echo})
		r.MustRun(ct.Transfer(r.NewID(), "a"), txn.Abort)
		time.Sleep(time.Minute)
		failed, refused := participanttest.Answer{Err: echo}, participanttest.Answer{Err: &participants.Undeliverable{Err: echo}}
		damaged := participanttest.Answer{Err: &participants.Heuristic{Receipt: txn.HeuristicHazard, Detail: echo.Error()}}
		r.Fakes["b"].Script(participanttest.Commit, participanttest.AnyTx, failed, refused, refused, refused, refused, damaged)
		r.MustRun(ct.Transfer(r.NewID(), "b"), txn.Commit)
		time.Sleep(time.Hour)
	})
	for _, line := range []string{"prepare failed", "delivery failed", "set aside", "damaged transaction", "last error"} {
		if !strings.Contains(log.String(), line) || strings.Contains(log.String(), "ann@") {
			t.Fatalf("the log lacks %q or has the address:\n%s", line, &log)
		}
	}
}

// A library runs a block again after a deadlock, and the buyer's payment must still be there.
func TestBlockThatAbortsItselfKeepsAnExistingReservation(t *testing.T) {
	const settings = `"keeps_keys": "24h", "prepare": {"get": "/hold"}, "abort": {"post": "/void"}`
	for more, want := range map[string]string{"": "/hold", `, "prepare_last": true`: "/hold /void"} {
		ct.RunWithAPI(t, settings+more, func(r *ct.Rig, api *ct.HTTPAPI) {
			id := r.NewID()
			_, begin := r.Coordinator.Begin(context.Background(), id, time.Minute)
			_, enlist := r.Coordinator.EnlistPrepared(context.Background(), id, txn.NewBranch("api", []byte("{}")))
			_, abort := r.Coordinator.Abort(context.Background(), id, "deadlock detected", coordinator.WaitDelivery)
			err := errors.Join(begin, enlist, abort)
			if paths, _ := api.Seen(); err != nil || paths != want {
				t.Errorf("got %v after %q, want %q", err, paths, want)
			}
		})
	}
}
