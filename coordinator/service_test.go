package coordinator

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

	"github.com/decree-tx/decree/fsm/support/async"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/participanttest"
)

// card is a journaled service that is prepared last. It is also its own driver.
type card struct {
	mailbox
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
	c.mu.Lock()
	defer c.mu.Unlock()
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

func (c *card) run(t *testing.T, cfg Config, scenario func(r *rig), want ...string) {
	t.Helper()
	runWithDriver(t, cfg, false, func(d participants.Driver) participants.Driver { return d }, func(r *rig) {
		r.depose()
		r.drivers["card"] = c
		r.log.participants["card"] = participants.Registration{Name: "card", Driver: "card", Mode: txn.WithPayload, Revision: 1}
		r.lead()
		scenario(r)
	})
	if !slices.Equal(c.calls, want) {
		t.Errorf("the card's calls were %q, want %q", c.calls, want)
	}
}

func checkout(names ...string) Submission {
	s := transfer(txn.TxID{}, names...)
	s.Key = "order-1"
	return s
}

func TestLastBranchIsNotPreparedUnlessAllOthersVoteYes(t *testing.T) {
	(&card{vote: participants.Yes()}).run(t, Config{}, func(r *rig) {
		r.fakes["a"].Script(participanttest.Prepare, participanttest.AnyTx, participanttest.Answer{Vote: participants.No("sold out"), Delay: time.Second})
		r.mustRun(checkout("card", "a", "b"), txn.Abort)
	})
}

func TestTimeoutDoesNotBlameALastBranchThatWasNeverAsked(t *testing.T) {
	(&card{vote: participants.Yes()}).run(t, Config{}, func(r *rig) {
		r.fakes["a"].Script(participanttest.Prepare, participanttest.AnyTx, participanttest.Answer{Delay: time.Hour})
		s := transfer(r.id(), "card", "a")
		s.Timeout = time.Second
		if why := r.mustRun(s, txn.Abort).Transaction.Reason; !strings.HasSuffix(why.Detail, "no vote came from a") {
			t.Errorf("got %+v", why)
		}
	})
}

func TestRerunsPrepareTheLastBranchOnce(t *testing.T) {
	(&card{vote: participants.Yes()}).run(t, Config{}, func(r *rig) {
		locked := participanttest.Answer{Vote: participants.Conflict("locked"), Delay: time.Second}
		r.fakes["a"].Script(participanttest.Prepare, participanttest.AnyTx, locked, locked, participanttest.Answer{})
		r.mustRun(checkout("card", "a"), txn.Commit)
		if runs := r.log.Runs("order-1"); len(runs) != 3 {
			t.Errorf("there were %d runs, want 3", len(runs))
		}
	}, "authorize")
}

func TestLastBranchHasItsOwnPrepareTimeout(t *testing.T) {
	(&card{vote: participants.Yes(), takes: 2 * time.Second}).run(t, Config{PrepareTimeout: 3 * time.Second}, func(r *rig) {
		r.fakes["a"].Script(participanttest.Prepare, participanttest.AnyTx, participanttest.Answer{Delay: 2 * time.Second})
		r.mustRun(checkout("a", "card"), txn.Commit)
	}, "authorize")
}

func TestKeyDoesNotRunAgainOnceTheLastBranchMayHaveActed(t *testing.T) {
	for name, failover := range map[string]bool{"the card times out": false, "a new leader gets a conflict": true} {
		t.Run(name, func(t *testing.T) {
			(&card{vote: participants.Yes(), takes: time.Hour}).run(t, Config{PrepareTimeout: 3 * time.Second}, func(r *rig) {
				w := r.submit(context.Background(), checkout("a", "card"))
				if failover {
					time.Sleep(time.Second)
					r.fakes["a"].Script(participanttest.Prepare, participanttest.AnyTx, participanttest.Answer{Err: errors.New("connection lost")})
					r.depose()
					r.lead()
				}
				<-w.done
				why := r.mustRun(checkout("a", "card"), txn.Abort).Transaction.Reason
				if runs := r.log.Runs("order-1"); len(runs) != 1 || !why.Final || why.MayRetry() {
					t.Errorf("%d runs ended with %+v", len(runs), why)
				}
			}, "authorize")
		})
	}
}

func TestLastBranchThatHadNoEffectCanBeRetried(t *testing.T) {
	(&card{vote: participants.Conflict("busy")}).run(t, Config{}, func(r *rig) {
		if why := r.mustRun(transfer(r.id(), "a", "card"), txn.Abort).Transaction.Reason; !why.MayRetry() {
			t.Errorf("got %+v", why)
		}
	}, "authorize")
}

func TestRejectionHasItsValues(t *testing.T) {
	declined := participants.No("declined: %s", participants.Quote("no funds"))
	declined.Values = `{"code":51}`
	(&card{vote: declined}).run(t, Config{}, func(r *rig) {
		if why := r.mustRun(transfer(r.id(), "card"), txn.Abort).Transaction.Reason; why.Values != declined.Values || why.Detail != "declined: no funds" {
			t.Errorf("got %+v, want the values %q", why, declined.Values)
		}
	}, "authorize")
}

func hazardous() *card {
	return &card{vote: participants.Yes(), commitErr: &participants.Heuristic{Receipt: txn.HeuristicHazard, Detail: participants.Quote("ann")}}
}

func (r *rig) resend(id txn.TxID, branch int) error {
	skipped, err := r.c.ResendDeliveries(context.Background(), []BranchID{{ID: id, Branch: branch}}, false)
	time.Sleep(time.Minute)
	return errors.Join(append(skipped, err)...)
}

func TestDamagedBranchIsResentWithItsPayload(t *testing.T) {
	for name, before := range map[string]func(*rig){
		"finished":               func(r *rig) { r.mail.setDown(false); time.Sleep(time.Minute) },
		"another branch is owed": func(*rig) {},
		"under a new leader":     func(r *rig) { r.mail.setDown(false); r.depose(); r.lead(); time.Sleep(time.Minute) },
		"with an unknown outcome": func(r *rig) {
			r.mail.setDown(false)
			time.Sleep(time.Minute)
			r.log.injectFaults(func(c txn.Command) (f fault) {
				if _, ok := c.(txn.Resend); ok {
					f.err = ErrOutcomeUnknown
				}
				return f
			})
		},
	} {
		t.Run(name, func(t *testing.T) {
			hazardous().run(t, Config{}, func(r *rig) {
				r.mail.setDown(true)
				id := r.mustRun(transfer(r.id(), "a", "card", "mail"), txn.Commit).Transaction.ID
				before(r)
				if err := r.resend(id, 2); err != nil && !errors.Is(err, ErrOutcomeUnknown) {
					t.Fatal(err)
				}
				r.mail.setDown(false)
				time.Sleep(time.Minute)
				if tx := r.stored(id); tx.State != txn.Committed || tx.Damage() != txn.ReceiptNone || tx.Branches[1].Payload != nil || driven(r) != 0 {
					t.Errorf("the transaction is %+v", tx)
				}
				for branch := 1; branch <= 2; branch++ {
					if err := r.resend(id, branch); !errors.Is(err, txn.ErrSettled) {
						t.Errorf("branch %d was resent after its delivery: %v", branch, err)
					}
				}
			}, "authorize", "resent work for card")
		})
	}
}

func TestPayloadsOfDamagedBranchesAreBounded(t *testing.T) {
	hazardous().run(t, Config{MaxPayload: MaxOwedBytes, MaxTransactionBytes: MaxOwedBytes, MaxUndecidedBytes: 2 * MaxOwedBytes}, func(r *rig) {
		large := Submission{ID: r.id(), Branches: []txn.Branch{quotaBranch("card")}}
		r.mustRun(large, txn.Commit)
		if _, err := r.run(context.Background(), transfer(r.id(), "card")); !errors.As(err, new(*BusyError)) {
			t.Errorf("got %v", err)
		}
		if _, err := r.c.ResolveDeliveries(context.Background(), []BranchID{{ID: large.ID, Branch: 1}}, txn.Commit); err != nil {
			t.Fatal(err)
		}
		r.mustRun(transfer(r.id(), "card"), txn.Commit)
	}, "authorize", "authorize")
}

func TestLogOmitsWhatAServiceEchoes(t *testing.T) {
	echo := errors.New("no mailbox for " + participants.Quote("ann@example.com"))
	var log bytes.Buffer
	run(t, Config{SlowTransaction: time.Nanosecond}, func(r *rig) {
		r.depose()
		r.setLogger(hclog.New(&hclog.LoggerOptions{Level: hclog.Trace, Output: &log, Mutex: new(sync.Mutex)}))
		r.lead()
		r.fakes["a"].Script(participanttest.Prepare, participanttest.AnyTx, participanttest.Answer{Err: echo})
		r.mustRun(transfer(r.id(), "a"), txn.Abort)
		time.Sleep(time.Minute)
		failed, refused := participanttest.Answer{Err: echo}, participanttest.Answer{Err: &participants.Undeliverable{Err: echo}}
		damaged := participanttest.Answer{Err: &participants.Heuristic{Receipt: txn.HeuristicHazard, Detail: echo.Error()}}
		r.fakes["b"].Script(participanttest.Commit, participanttest.AnyTx, failed, refused, refused, refused, refused, damaged)
		r.mustRun(transfer(r.id(), "b"), txn.Commit)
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
		runWithAPI(t, settings+more, func(r *rig, api *httpAPI) {
			id := r.id()
			_, begin := r.c.Begin(context.Background(), id, time.Minute)
			_, enlist := r.c.EnlistPrepared(context.Background(), id, txn.NewBranch("api", []byte("{}")))
			_, abort := r.c.Abort(context.Background(), id, "deadlock detected", WaitDelivery)
			err := errors.Join(begin, enlist, abort)
			if paths, _ := api.seen(); err != nil || paths != want {
				t.Errorf("got %v after %q, want %q", err, paths, want)
			}
		})
	}
}
