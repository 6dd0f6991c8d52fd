package xarecovery_test

import (
	"context"
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/decree-tx/decree/coordinator"
	ct "github.com/decree-tx/decree/coordinator/internal/coordinatortest"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants/participanttest"
)

func TestXARecoveryDoesNotAbortARunningTransaction(t *testing.T) {
	ct.RunWithXA(t, func(r *ct.Rig) {
		slow, dead, open := r.NewID(), r.NewID(), r.NewID()
		if _, err := r.Coordinator.Open(context.Background(), coordinator.Opening{ID: open, External: []string{"db"}, Timeout: time.Minute}); err != nil {
			t.Fatal(err)
		}
		for range 2 {
			r.WantXAWork("db", coordinator.XAScan{Prepared: []txn.TxID{slow, dead, open}, Running: []txn.TxID{slow}}, coordinator.XAWork{})
			time.Sleep(ct.XAGrace / 2)
		}
		r.WantXAWork("db", ct.Listing(slow, dead, open), coordinator.XAWork{Rollback: []txn.TxID{dead}})
		if r.Stored(dead).Decision() != txn.Abort {
			t.Error("the abort is not in the log")
		}
		r.CommitXA(slow, []string{"db"})
		r.WantXAReceipt("db", coordinator.XAReport{ID: dead, Ending: coordinator.XACommitted}, true)
	})
}

func TestXABranchWithAnExpiredOrLostOutcomeIsLeftToAnOperator(t *testing.T) {
	for name, forget := range map[string]func(*ct.Rig){
		"lost": func(r *ct.Rig) { r.Restore(r.Save()) },
		"expired": func(r *ct.Rig) {
			r.Log.Mu.Lock()
			defer r.Log.Mu.Unlock()
			r.Log.ClusterState.Horizon = txn.Time(time.Now().UnixNano())
		},
	} {
		ct.RunWithXA(t, func(r *ct.Rig) {
			id := r.NewID()
			time.Sleep(time.Second)
			forget(r)
			for range 3 {
				time.Sleep(ct.XAGrace)
				r.WantXAWork("db", ct.Listing(id), coordinator.XAWork{})
			}
			list, unreachable, _, err := r.Coordinator.Unresolved(context.Background())
			if err != nil || len(list) != 1 || unreachable["jms"] == nil || !slices.ContainsFunc(r.Coordinator.Loads(), func(l coordinator.Load) bool { return l.LeftPrepared == 1 }) {
				t.Errorf("%s: unresolved %v, unreachable %v, %v; loads %+v", name, list, unreachable, err, r.Coordinator.Loads())
			}
			r.Arbitrate(txn.Commit, id)
			r.WantXAWork("db", ct.Listing(id), coordinator.XAWork{Commit: []txn.TxID{id}})
		})
	}
}

func TestXAEndingsBecomeReceipts(t *testing.T) {
	type step struct {
		ending         coordinator.XAEnding
		first, damaged bool
	}
	for name, steps := range map[string][]step{
		"db: missing is damage until the commit is acknowledged": {{coordinator.XAMissing, false, true}, {coordinator.XACommitted, false, false}},
		"db: missing after an acknowledgement":                   {{coordinator.XACommitted, false, false}, {coordinator.XAMissing, true, false}},
		"jms: missing counts as committed until it is refuted":   {{coordinator.XAMissing, false, false}, {coordinator.XARolledBack, false, true}},
		"jms: missing before any commit":                         {{coordinator.XAMissing, true, true}},
		"jms: heuristic rollback":                                {{coordinator.XARolledBack, false, true}, {coordinator.XAMissing, false, true}, {coordinator.XACommitted, false, true}},
		"jms: mixed outcome":                                     {{coordinator.XAUnknown, false, true}, {coordinator.XAUnknown, false, true}},
	} {
		t.Run(name, func(t *testing.T) {
			ct.RunWithXA(t, func(r *ct.Rig) {
				id := r.CommitXA(r.NewID(), []string{"db", "jms"}).Transaction.ID
				participant, _, _ := strings.Cut(name, ":")
				for _, s := range steps {
					r.WantXAReceipt(participant, coordinator.XAReport{ID: id, Ending: s.ending, FirstAttempt: s.first}, s.damaged)
				}
			})
		})
	}
}

func TestXABranchEndsOnlyWhereItWasPrepared(t *testing.T) {
	const owed, done, unconfirmed, damaged = "owed", "done", "unconfirmed", "damaged"
	for _, tt := range []struct {
		locations string
		ending    coordinator.XAEnding
		searched  string
		want, why string
	}{
		{"", coordinator.XAMissing, "", unconfirmed, ""},
		{"a", coordinator.XAMissing, "a b", unconfirmed, ""},
		{"a", coordinator.XAMissing, "b", owed, "the resource manager a,"},
		{"a", coordinator.XAMissing, "", owed, "the resource manager a,"},
		{"a", coordinator.XACommitted, "", done, ""}, // An older library has found the only part.
		{"a b", coordinator.XACommitted, "a", owed, "the resource manager b,"},
		{"a b", coordinator.XACommitted, "a b", done, ""},
		{"a b", coordinator.XARolledBack, "a", damaged, ""},
		{"marker", coordinator.XAMissing, "", owed, "has not read its marker row"},
		{"marker", coordinator.XAMissing, "marker", damaged, ""},
		{"marker", coordinator.XACommitted, "marker", done, ""},
	} {
		ct.RunWithXA(t, func(r *ct.Rig) {
			id := r.CommitXAAt(r.NewID(), []string{"jms"}, tt.locations).Transaction.ID
			r.Depose()
			r.Lead()
			receipts, err := r.Coordinator.AcknowledgeXA(context.Background(), "jms", []coordinator.XAReport{{ID: id, Ending: tt.ending, Searched: strings.Fields(tt.searched)}})
			if err != nil {
				t.Fatal(err)
			}
			b, got, why := r.Stored(id).Branches[0], done, ""
			switch {
			case b.Owed():
				got, why = owed, r.Coordinator.Deliveries(id)[0].LastError
			case b.Receipt.Heuristic():
				got = damaged
			case b.Unconfirmed:
				got = unconfirmed
			}
			if got != tt.want || !strings.Contains(why, tt.why) || receipts[0] != (coordinator.XAReceipt{Recorded: got != owed, Damaged: got == damaged}) {
				t.Errorf("%+v: the branch is %s (%s), and the instance got %+v", tt, got, why, receipts[0])
			}
		})
	}
}

func TestXABranchThatOneInstanceCannotFindGoesToTheNext(t *testing.T) {
	ct.RunWithXA(t, func(r *ct.Rig) {
		id := r.CommitXAAt(r.NewID(), []string{"jms"}, "a").Transaction.ID
		time.Sleep(ct.XAGrace)
		for _, step := range []struct {
			ending coordinator.XAEnding
			next   []txn.TxID
		}{{coordinator.XAMissing, []txn.TxID{id}}, {coordinator.XAFailed, nil}} {
			r.WantXAWork("jms", ct.Listing(), coordinator.XAWork{Commit: []txn.TxID{id}})
			if _, err := r.Coordinator.AcknowledgeXA(context.Background(), "jms", []coordinator.XAReport{{ID: id, Ending: step.ending}}); err != nil {
				t.Fatal(err)
			}
			r.WantXAWork("jms", ct.Listing(), coordinator.XAWork{Commit: step.next})
			time.Sleep(ct.XAGrace)
		}
	})
}

func TestXAHorizonDoesNotPassAnOwedBranch(t *testing.T) {
	ct.RunWithXA(t, func(r *ct.Rig) {
		id := r.CommitXA(r.NewID(), []string{"db"}).Transaction.ID
		time.Sleep(time.Second)
		now := txn.Time(time.Now().UnixNano())
		r.Log.Mu.Lock()
		r.Log.ClusterState.Horizon = now
		r.Log.Mu.Unlock()
		for _, want := range []txn.Time{id.Time(), now} {
			if work, err := r.Coordinator.RecoverXA(context.Background(), "db", ct.Listing()); err != nil || work.Horizon != want {
				t.Errorf("the horizon is %d, %v; want %d", work.Horizon, err, want)
			}
			r.WantXAReceipt("db", coordinator.XAReport{ID: id, Ending: coordinator.XACommitted}, false)
			time.Sleep(time.Second)
		}
	})
}

func TestXAMessagesAreRecoveredAfterTheRows(t *testing.T) {
	ct.RunWithXA(t, func(r *ct.Rig) {
		id := r.NewID()
		r.Fakes["a"].Script(participanttest.Commit, id, participanttest.Answer{Fate: participanttest.Dropped, Stay: true})
		r.CommitXA(id, []string{"db", "jms"}, txn.NewBranch("a", nil))
		time.Sleep(ct.XAGrace)
		r.WantXAWork("db", ct.Listing(), coordinator.XAWork{Commit: []txn.TxID{id}})
		r.WantXAReceipt("db", coordinator.XAReport{ID: id, Ending: coordinator.XAMissing}, true)
		for _, branch := range []int{1, 3} {
			r.WantXAWork("jms", ct.Listing(id), coordinator.XAWork{})
			if _, err := r.Coordinator.Resolve(context.Background(), txn.Resolve{ID: id, Branch: branch, As: txn.Commit}); err != nil {
				t.Fatal(err)
			}
		}
		r.WantXAWork("jms", ct.Listing(id), coordinator.XAWork{Commit: []txn.TxID{id}})
	})
}

func TestOperatorCanDiscardXAMessagesButNotRows(t *testing.T) {
	ct.RunWithXA(t, func(r *ct.Rig) {
		id := r.CommitXA(r.NewID(), []string{"db", "jms"}).Transaction.ID
		for i, name := range []string{"db", "jms"} {
			r.WantXAWork(name, ct.Listing(id), coordinator.XAWork{})
			if _, err := r.Coordinator.Resolve(context.Background(), txn.Resolve{ID: id, Branch: i + 1, As: txn.Abort}); err != nil {
				t.Fatal(err)
			}
		}
		time.Sleep(ct.XAGrace)
		r.WantXAWork("db", ct.Listing(id), coordinator.XAWork{})
		r.WantXAWork("jms", ct.Listing(id), coordinator.XAWork{Rollback: []txn.TxID{id}})
		r.WantXAReceipt("jms", coordinator.XAReport{ID: id, Ending: coordinator.XARolledBack}, true)
	})
}

func TestUnloggedXAAcknowledgementFails(t *testing.T) {
	ct.RunWithXA(t, func(r *ct.Rig) {
		id := r.CommitXA(r.NewID(), []string{"db"}).Transaction.ID
		r.FailBarriers(true)
		r.FailFirst(func(c txn.Command) bool { _, ok := c.(txn.Acknowledge); return ok }, ct.Fault{Lost: true, Err: coordinator.ErrOutcomeUnknown})
		for _, id := range []txn.TxID{r.NewID(), id} { // A newer leader may know the first one.
			if got, err := r.Coordinator.AcknowledgeXA(context.Background(), "db", []coordinator.XAReport{{ID: id, Ending: coordinator.XACommitted}}); err == nil {
				t.Errorf("got %+v, want an error", got)
			}
		}
		r.FailBarriers(false)
		time.Sleep(time.Minute)
		r.WantXAReceipt("db", coordinator.XAReport{ID: id, Ending: coordinator.XACommitted}, false)
	})
}

func TestXAParticipantIsReachableOnlyWhileAnInstanceScansIt(t *testing.T) {
	ct.RunWithXA(t, func(r *ct.Rig) {
		checked := ct.InBackground(func() (coordinator.Inspection, error) { return r.Coordinator.Check(context.Background(), "db") })
		r.WantXAWork("db", ct.Listing(), coordinator.XAWork{})
		if err := checked(); err != nil {
			t.Errorf("a new leader did not wait for the first scan: %v", err)
		}
		time.Sleep(ct.XAGrace)
		for _, want := range []string{"no instance", "wrong password"} {
			if _, err := r.Coordinator.Check(context.Background(), "db"); err == nil || !strings.Contains(err.Error(), want) {
				t.Errorf("got %v, want %q", err, want)
			}
			r.WantXAWork("db", coordinator.XAScan{Error: "wrong password"}, coordinator.XAWork{})
		}
	})
}

func TestXAAndOtherParticipantsAreNotInterchangeable(t *testing.T) {
	ct.RunWithXA(t, func(r *ct.Rig) {
		_, submit := r.Coordinator.Submit(context.Background(), ct.Transfer(r.NewID(), "db"))
		_, acknowledge := r.Coordinator.AcknowledgeXA(context.Background(), "a", nil)
		_, scan := r.Coordinator.RecoverXA(context.Background(), "a", ct.Listing())
		for _, err := range []error{submit, acknowledge, scan} {
			if !errors.Is(err, coordinator.ErrInvalid) {
				t.Errorf("got %v, want ErrInvalid", err)
			}
		}
	})
}

func TestFollowerRefusesXACalls(t *testing.T) {
	ct.RunWithXA(t, func(r *ct.Rig) {
		r.Depose()
		_, scan := r.Coordinator.RecoverXA(context.Background(), "db", ct.Listing())
		_, acknowledge := r.Coordinator.AcknowledgeXA(context.Background(), "db", nil)
		if !errors.Is(scan, coordinator.ErrNotLeader) || !errors.Is(acknowledge, coordinator.ErrNotLeader) {
			t.Errorf("got %v and %v, want ErrNotLeader", scan, acknowledge)
		}
		r.Lead()
	})
}
