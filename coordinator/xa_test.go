package coordinator

import (
	"context"
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/participanttest"
)

// xaGrace is just longer than recovery waits by default.
const xaGrace = 10*time.Second + time.Millisecond

// runWithXA adds two XA participants: the database "db", and "jms", which has "missing: committed".
func runWithXA(t *testing.T, scenario func(r *rig)) {
	runWithDriver(t, Config{}, false, func(d participants.Driver) participants.Driver { return d }, func(r *rig) {
		r.log.mu.Lock()
		r.log.participants["db"] = participants.Registration{Name: "db", Driver: "xa", Revision: 1}
		r.log.participants["jms"] = participants.Registration{Name: "jms", Driver: "xa", Revision: 1, Config: []byte(`{"missing": "committed"}`)}
		r.log.mu.Unlock()
		scenario(r)
	})
}

// commitXA commits a transaction whose XA branches the application has prepared.
func (r *rig) commitXA(id txn.TxID, names []string, added ...txn.Branch) Result {
	r.t.Helper()
	return r.commitXAAt(id, names, "", added...)
}

// commitXAAt is commitXA with the locations of each vote.
func (r *rig) commitXAAt(id txn.TxID, names []string, locations string, added ...txn.Branch) Result {
	r.t.Helper()
	template, _ := r.c.Template(names, participants.BranchOptions{})
	if err := r.c.Start(context.Background(), Opening{ID: id, Secret: someSecret, External: names, Timeout: time.Minute, StartedFrom: template.ID}); err != nil {
		r.t.Fatal(err)
	}
	p := txn.Prepare{ID: id, Branches: added}
	for i := range names {
		p.Votes = append(p.Votes, txn.BranchVote{Branch: i + 1, Vote: txn.VoteCommit, Record: locations})
	}
	res, err := r.c.Seal(context.Background(), p, WaitDelivery)
	r.mustDecide(res, err, txn.Commit)
	return res
}

func listing(ids ...txn.TxID) XAScan { return XAScan{Prepared: ids} }

func (r *rig) wantXAWork(name string, scan XAScan, want XAWork) {
	r.t.Helper()
	scan.Messages = name == "jms"
	got, err := r.c.RecoverXA(context.Background(), name, scan)
	if err != nil || !slices.Equal(got.Commit, want.Commit) || !slices.Equal(got.Rollback, want.Rollback) {
		r.t.Errorf("recovery of %s got %+v, %v; want %+v", name, got, err, want)
	}
}

func (r *rig) wantXAReceipt(name string, report XAReport, damaged bool) {
	r.t.Helper()
	got, err := r.c.AcknowledgeXA(context.Background(), name, []XAReport{report})
	tx, _ := r.log.Transaction(report.ID) // It does not wait, because the receipt must be in the log already.
	if err != nil || got[0] != (XAReceipt{true, damaged}) || tx.Branches[tx.Branch(name)-1].Owed() || (tx.Damage() != txn.ReceiptNone) != damaged {
		r.t.Errorf("%s at %s returned %+v, %v, and the log has %+v", report.Ending, name, got, err, tx.Branches)
	}
}

func TestXABranchStaysOwedUntilItIsAcknowledged(t *testing.T) {
	runWithXA(t, func(r *rig) {
		id, began := r.id(), time.Now()
		res := r.commitXA(id, []string{"db"}, txn.NewBranch("a", nil), receiptMail)
		if res.Delivered || !slices.Equal(res.Owed, []string{"db", "mail"}) || time.Since(began) > time.Second {
			t.Errorf("the commit returned %+v after %s", res, time.Since(began))
		}
		r.wantXAWork("db", listing(id), XAWork{})
		r.depose()
		r.lead()
		time.Sleep(time.Hour)
		r.wantMessages(0)
		stuck, _ := r.c.StuckDeliveries(StuckQuery{Limit: 9, Match: func(StuckDelivery) bool { return true }})
		if len(stuck) != 2 || stuck[0].Reason != "application" || !strings.Contains(r.c.Deliveries(id)[0].LastError, "no instance") {
			t.Errorf("the stuck deliveries are %+v", stuck)
		}
		r.wantXAWork("db", XAScan{Error: "connection refused"}, XAWork{})
		r.wantXAWork("db", listing(id), XAWork{Commit: []txn.TxID{id}})
		time.Sleep(xaGrace / 2)
		r.wantXAWork("db", listing(id), XAWork{}) // The first instance still has it.
		time.Sleep(xaGrace / 2)
		r.wantXAWork("db", listing(), XAWork{}) // This instance may be connected to another database.
		r.wantXAWork("db", listing(id), XAWork{Commit: []txn.TxID{id}})
		r.wantXAReceipt("db", XAReport{ID: id, Ending: XACommitted}, false)
		r.wantMessages(1)
		time.Sleep(time.Second)
		r.wantNoLeaks()
	})
}

func TestXARecoveryDoesNotAbortARunningTransaction(t *testing.T) {
	runWithXA(t, func(r *rig) {
		slow, dead, open := r.id(), r.id(), r.id()
		if _, err := r.c.Open(context.Background(), Opening{ID: open, External: []string{"db"}, Timeout: time.Minute}); err != nil {
			t.Fatal(err)
		}
		for range 2 {
			r.wantXAWork("db", XAScan{Prepared: []txn.TxID{slow, dead, open}, Running: []txn.TxID{slow}}, XAWork{})
			time.Sleep(xaGrace / 2)
		}
		r.wantXAWork("db", listing(slow, dead, open), XAWork{Rollback: []txn.TxID{dead}})
		if r.stored(dead).Decision() != txn.Abort {
			t.Error("the abort is not in the log")
		}
		r.commitXA(slow, []string{"db"})
		r.wantXAReceipt("db", XAReport{ID: dead, Ending: XACommitted}, true)
	})
}

func TestXABranchWithAnExpiredOrLostOutcomeIsLeftToAnOperator(t *testing.T) {
	for name, forget := range map[string]func(*rig){
		"lost": func(r *rig) { r.restore(r.save()) },
		"expired": func(r *rig) {
			r.log.mu.Lock()
			defer r.log.mu.Unlock()
			r.log.cluster.Horizon = txn.Time(time.Now().UnixNano())
		},
	} {
		runWithXA(t, func(r *rig) {
			id := r.id()
			time.Sleep(time.Second)
			forget(r)
			for range 3 {
				time.Sleep(xaGrace)
				r.wantXAWork("db", listing(id), XAWork{})
			}
			list, unreachable, _, err := r.c.Unresolved(context.Background())
			if err != nil || len(list) != 1 || unreachable["jms"] == nil || !slices.ContainsFunc(r.c.Loads(), func(l Load) bool { return l.LeftPrepared == 1 }) {
				t.Errorf("%s: unresolved %v, unreachable %v, %v; loads %+v", name, list, unreachable, err, r.c.Loads())
			}
			r.arbitrate(txn.Commit, id)
			r.wantXAWork("db", listing(id), XAWork{Commit: []txn.TxID{id}})
		})
	}
}

func TestXAEndingsBecomeReceipts(t *testing.T) {
	type step struct {
		ending         XAEnding
		first, damaged bool
	}
	for name, steps := range map[string][]step{
		"db: missing is damage until the commit is acknowledged": {{XAMissing, false, true}, {XACommitted, false, false}},
		"db: missing after an acknowledgement":                   {{XACommitted, false, false}, {XAMissing, true, false}},
		"jms: missing counts as committed until it is refuted":   {{XAMissing, false, false}, {XARolledBack, false, true}},
		"jms: missing before any commit":                         {{XAMissing, true, true}},
		"jms: heuristic rollback":                                {{XARolledBack, false, true}, {XAMissing, false, true}, {XACommitted, false, true}},
		"jms: mixed outcome":                                     {{XAUnknown, false, true}, {XAUnknown, false, true}},
	} {
		t.Run(name, func(t *testing.T) {
			runWithXA(t, func(r *rig) {
				id := r.commitXA(r.id(), []string{"db", "jms"}).Transaction.ID
				participant, _, _ := strings.Cut(name, ":")
				for _, s := range steps {
					r.wantXAReceipt(participant, XAReport{ID: id, Ending: s.ending, FirstAttempt: s.first}, s.damaged)
				}
			})
		})
	}
}

func TestXABranchEndsOnlyWhereItWasPrepared(t *testing.T) {
	const owed, done, unconfirmed, damaged = "owed", "done", "unconfirmed", "damaged"
	for _, tt := range []struct {
		locations string
		ending    XAEnding
		searched  string
		want, why string
	}{
		{"", XAMissing, "", unconfirmed, ""},
		{"a", XAMissing, "a b", unconfirmed, ""},
		{"a", XAMissing, "b", owed, "the resource manager a,"},
		{"a", XAMissing, "", owed, "the resource manager a,"},
		{"a", XACommitted, "", done, ""}, // An older library has found the only part.
		{"a b", XACommitted, "a", owed, "the resource manager b,"},
		{"a b", XACommitted, "a b", done, ""},
		{"a b", XARolledBack, "a", damaged, ""},
		{"marker", XAMissing, "", owed, "has not read its marker row"},
		{"marker", XAMissing, "marker", damaged, ""},
		{"marker", XACommitted, "marker", done, ""},
	} {
		runWithXA(t, func(r *rig) {
			id := r.commitXAAt(r.id(), []string{"jms"}, tt.locations).Transaction.ID
			r.depose()
			r.lead()
			receipts, err := r.c.AcknowledgeXA(context.Background(), "jms", []XAReport{{ID: id, Ending: tt.ending, Searched: strings.Fields(tt.searched)}})
			if err != nil {
				t.Fatal(err)
			}
			b, got, why := r.stored(id).Branches[0], done, ""
			switch {
			case b.Owed():
				got, why = owed, r.c.Deliveries(id)[0].LastError
			case b.Receipt.Heuristic():
				got = damaged
			case b.Unconfirmed:
				got = unconfirmed
			}
			if got != tt.want || !strings.Contains(why, tt.why) || receipts[0] != (XAReceipt{got != owed, got == damaged}) {
				t.Errorf("%+v: the branch is %s (%s), and the instance got %+v", tt, got, why, receipts[0])
			}
		})
	}
}

func TestXABranchThatOneInstanceCannotFindGoesToTheNext(t *testing.T) {
	runWithXA(t, func(r *rig) {
		id := r.commitXAAt(r.id(), []string{"jms"}, "a").Transaction.ID
		time.Sleep(xaGrace)
		for _, step := range []struct {
			ending XAEnding
			next   []txn.TxID
		}{{XAMissing, []txn.TxID{id}}, {XAFailed, nil}} {
			r.wantXAWork("jms", listing(), XAWork{Commit: []txn.TxID{id}})
			if _, err := r.c.AcknowledgeXA(context.Background(), "jms", []XAReport{{ID: id, Ending: step.ending}}); err != nil {
				t.Fatal(err)
			}
			r.wantXAWork("jms", listing(), XAWork{Commit: step.next})
			time.Sleep(xaGrace)
		}
	})
}

func TestXAHorizonDoesNotPassAnOwedBranch(t *testing.T) {
	runWithXA(t, func(r *rig) {
		id := r.commitXA(r.id(), []string{"db"}).Transaction.ID
		time.Sleep(time.Second)
		now := txn.Time(time.Now().UnixNano())
		r.log.mu.Lock()
		r.log.cluster.Horizon = now
		r.log.mu.Unlock()
		for _, want := range []txn.Time{id.Time(), now} {
			if work, err := r.c.RecoverXA(context.Background(), "db", listing()); err != nil || work.Horizon != want {
				t.Errorf("the horizon is %d, %v; want %d", work.Horizon, err, want)
			}
			r.wantXAReceipt("db", XAReport{ID: id, Ending: XACommitted}, false)
			time.Sleep(time.Second)
		}
	})
}

func TestXAMessagesAreRecoveredAfterTheRows(t *testing.T) {
	runWithXA(t, func(r *rig) {
		id := r.id()
		r.fakes["a"].Script(participanttest.Commit, id, participanttest.Answer{Fate: participanttest.Dropped, Stay: true})
		r.commitXA(id, []string{"db", "jms"}, txn.NewBranch("a", nil))
		time.Sleep(xaGrace)
		r.wantXAWork("db", listing(), XAWork{Commit: []txn.TxID{id}})
		r.wantXAReceipt("db", XAReport{ID: id, Ending: XAMissing}, true)
		for _, branch := range []int{1, 3} {
			r.wantXAWork("jms", listing(id), XAWork{})
			if _, err := r.c.Resolve(context.Background(), txn.Resolve{ID: id, Branch: branch, As: txn.Commit}); err != nil {
				t.Fatal(err)
			}
		}
		r.wantXAWork("jms", listing(id), XAWork{Commit: []txn.TxID{id}})
	})
}

func TestOperatorCanDiscardXAMessagesButNotRows(t *testing.T) {
	runWithXA(t, func(r *rig) {
		id := r.commitXA(r.id(), []string{"db", "jms"}).Transaction.ID
		for i, name := range []string{"db", "jms"} {
			r.wantXAWork(name, listing(id), XAWork{})
			if _, err := r.c.Resolve(context.Background(), txn.Resolve{ID: id, Branch: i + 1, As: txn.Abort}); err != nil {
				t.Fatal(err)
			}
		}
		time.Sleep(xaGrace)
		r.wantXAWork("db", listing(id), XAWork{})
		r.wantXAWork("jms", listing(id), XAWork{Rollback: []txn.TxID{id}})
		r.wantXAReceipt("jms", XAReport{ID: id, Ending: XARolledBack}, true)
	})
}

func TestUnloggedXAAcknowledgementFails(t *testing.T) {
	runWithXA(t, func(r *rig) {
		id := r.commitXA(r.id(), []string{"db"}).Transaction.ID
		r.failBarriers(true)
		r.failFirst(func(c txn.Command) bool { _, ok := c.(txn.Acknowledge); return ok }, fault{lost: true, err: ErrOutcomeUnknown})
		for _, id := range []txn.TxID{r.id(), id} { // A newer leader may know the first one.
			if got, err := r.c.AcknowledgeXA(context.Background(), "db", []XAReport{{ID: id, Ending: XACommitted}}); err == nil {
				t.Errorf("got %+v, want an error", got)
			}
		}
		r.failBarriers(false)
		time.Sleep(time.Minute)
		r.wantXAReceipt("db", XAReport{ID: id, Ending: XACommitted}, false)
	})
}

func TestXAParticipantIsReachableOnlyWhileAnInstanceScansIt(t *testing.T) {
	runWithXA(t, func(r *rig) {
		checked := inBackground(func() (Inspection, error) { return r.c.Check(context.Background(), "db") })
		r.wantXAWork("db", listing(), XAWork{})
		if err := checked(); err != nil {
			t.Errorf("a new leader did not wait for the first scan: %v", err)
		}
		time.Sleep(xaGrace)
		for _, want := range []string{"no instance", "wrong password"} {
			if _, err := r.c.Check(context.Background(), "db"); err == nil || !strings.Contains(err.Error(), want) {
				t.Errorf("got %v, want %q", err, want)
			}
			r.wantXAWork("db", XAScan{Error: "wrong password"}, XAWork{})
		}
	})
}

func TestXAAndOtherParticipantsAreNotInterchangeable(t *testing.T) {
	runWithXA(t, func(r *rig) {
		_, submit := r.c.Submit(context.Background(), transfer(r.id(), "db"))
		_, acknowledge := r.c.AcknowledgeXA(context.Background(), "a", nil)
		_, scan := r.c.RecoverXA(context.Background(), "a", listing())
		for _, err := range []error{submit, acknowledge, scan} {
			if !errors.Is(err, ErrInvalid) {
				t.Errorf("got %v, want ErrInvalid", err)
			}
		}
	})
}

func TestFollowerRefusesXACalls(t *testing.T) {
	runWithXA(t, func(r *rig) {
		r.depose()
		_, scan := r.c.RecoverXA(context.Background(), "db", listing())
		_, acknowledge := r.c.AcknowledgeXA(context.Background(), "db", nil)
		if !errors.Is(scan, ErrNotLeader) || !errors.Is(acknowledge, ErrNotLeader) {
			t.Errorf("got %v and %v, want ErrNotLeader", scan, acknowledge)
		}
		r.lead()
	})
}
