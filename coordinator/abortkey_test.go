package coordinator_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/decree-tx/decree/coordinator"
	ct "github.com/decree-tx/decree/coordinator/internal/coordinatortest"
	"github.com/decree-tx/decree/fsm/group"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/participanttest"
)

var lockedRow = participanttest.Answer{Vote: participants.Conflict("a row is locked"), Stay: true}

// abortKey aborts a key without an owner, which must succeed.
func abortKey(r *ct.Rig, key string) coordinator.Result {
	r.T.Helper()
	res, err := r.Coordinator.AbortKey(context.Background(), txn.Owner{}, key, "gave up", coordinator.WaitDelivery)
	r.MustDecide(res, err, txn.Abort)
	return res
}

// inquireKey checks the outcome of a key without an owner.
func inquireKey(r *ct.Rig, key string, want txn.Decision) coordinator.Result {
	r.T.Helper()
	res, err := r.Coordinator.InquireKey(context.Background(), txn.Owner{}, key)
	r.MustDecide(res, err, want)
	return res
}

// submitBlocked submits a keyed request, and returns it with the txid of its first run once a lock conflict
// at b has aborted that run. The request is then waiting to start its next run, which would commit.
func submitBlocked(r *ct.Rig, key string) (*ct.Pending, txn.TxID) {
	r.Fakes["b"].Script(participanttest.Prepare, participanttest.AnyTx, lockedRow)
	w := r.Submit(context.Background(), ct.KeyedTransfer(key, "a", "b"))
	for paused := false; !paused; {
		time.Sleep(100 * time.Microsecond)
		synctest.Wait()
		paused = r.Coordinator.BetweenRuns(txn.Owner{}, key)
	}
	r.Fakes["b"].Unscript(participanttest.Prepare, participanttest.AnyTx)
	run, _ := r.Log.LastRun(txn.Owner{}, key)
	return w, run.ID
}

func wantNoCommit(r *ct.Rig) {
	r.T.Helper()
	time.Sleep(time.Minute)
	for name, f := range r.Fakes {
		if n := f.Count(participanttest.Commit, participanttest.AnyTx); n != 0 {
			r.T.Errorf("%s received %d commits", name, n)
		}
	}
}

func TestAbortedKeyRejectsEveryLaterRequest(t *testing.T) {
	ct.Run(t, coordinator.Config{}, func(r *ct.Rig) {
		first := abortKey(r, "aborted")
		inquireKey(r, "inquired", txn.Abort)
		r.Depose()
		r.Lead()
		for _, key := range []string{"aborted", "inquired"} {
			for _, s := range []coordinator.Submission{ct.KeyedTransfer(key, "a", "b"), ct.KeyedTransfer(key, "c")} {
				if res := r.MustRun(s, txn.Abort); res.Transaction.Reason.MayRetry() || !res.Replayed {
					t.Errorf("%s: got %+v, want a replayed permanent abort", key, res)
				}
			}
			if _, err := r.Coordinator.Open(context.Background(), coordinator.Opening{Key: key, Secret: "0123456789abcdef"}); !errors.Is(err, coordinator.ErrAborted) {
				t.Errorf("%s: Open returned %v", key, err)
			}
		}
		if again := abortKey(r, "aborted"); again.Transaction.ID != first.Transaction.ID || again.Transaction.Reason.Detail != "gave up" {
			t.Errorf("the second abort returned %+v", again.Transaction)
		}
		wantNoCommit(r)
	})
}

func TestCommittedKeyCannotBeAborted(t *testing.T) {
	ct.Run(t, coordinator.Config{}, func(r *ct.Rig) {
		committed := r.MustRun(ct.KeyedTransfer("o1", "a", "b"), txn.Commit)
		if _, err := r.Coordinator.AbortKey(context.Background(), txn.Owner{}, "o1", "", coordinator.WaitDelivery); !errors.Is(err, coordinator.ErrCommitted) {
			t.Errorf("AbortKey returned %v", err)
		}
		if res := inquireKey(r, "o1", txn.Commit); res.Transaction.ID != committed.Transaction.ID || !res.Delivered {
			t.Errorf("InquireKey returned %+v", res)
		}
	})
}

func TestInquiryLeavesARequestInProgressAlone(t *testing.T) {
	ct.Run(t, coordinator.Config{}, func(r *ct.Rig) {
		w, _ := submitBlocked(r, "o1")
		inquireKey(r, "o1", txn.Undecided)
		r.MustEnd(w, txn.Commit)

		r.Fakes["b"].Script(participanttest.Prepare, participanttest.AnyTx, participanttest.Answer{Vote: yesWith("1"), Delay: time.Second})
		w = r.Submit(context.Background(), ct.KeyedTransfer("o2", "a", "b"))
		inquireKey(r, "o2", txn.Undecided)
		r.MustEnd(w, txn.Commit)
	})
}

func TestAbortByKeyStopsReruns(t *testing.T) {
	ct.Run(t, coordinator.Config{}, func(r *ct.Rig) {
		w, _ := submitBlocked(r, "o1")
		abortKey(r, "o1")
		r.MustEnd(w, txn.Abort)
		wantNoCommit(r)
	})
}

func TestAbortOfAFailedRunStopsReruns(t *testing.T) {
	ct.Run(t, coordinator.Config{}, func(r *ct.Rig) {
		w, failed := submitBlocked(r, "o1")
		res, err := r.Coordinator.Abort(context.Background(), failed, "gave up", coordinator.WaitDelivery)
		r.MustDecide(res, err, txn.Abort)
		r.MustEnd(w, txn.Abort)
		r.Depose() // A follower would send the request to the next leader.
		r.Lead()
		r.MustRun(ct.KeyedTransfer("o1", "a", "b"), txn.Abort)
		wantNoCommit(r)
	})
}

func TestAbortOfAFailedRunLeavesAnIdleKeyAvailable(t *testing.T) {
	ct.Run(t, coordinator.Config{}, func(r *ct.Rig) {
		r.Fakes["b"].Script(participanttest.Prepare, participanttest.AnyTx, lockedRow)
		failed := r.MustRun(ct.KeyedTransfer("o1", "a", "b"), txn.Abort)
		r.Fakes["b"].Unscript(participanttest.Prepare, participanttest.AnyTx)
		res, err := r.Coordinator.Abort(context.Background(), failed.Transaction.ID, "", coordinator.WaitDelivery)
		r.MustDecide(res, err, txn.Abort)
		r.MustRun(ct.KeyedTransfer("o1", "a", "b"), txn.Commit)
	})
}

func TestAbortByKeyEndsAnInteractiveAttempt(t *testing.T) {
	ct.Run(t, coordinator.Config{}, func(r *ct.Rig) {
		opening := coordinator.Opening{Key: "o1", Secret: "0123456789abcdef"}
		opened, err := r.Coordinator.Open(context.Background(), opening)
		r.MustDecide(opened, err, txn.Undecided)
		if _, err := r.Coordinator.Enlist(context.Background(), opened.Transaction.ID, txn.NewBranch("a", nil)); err != nil {
			t.Fatal(err)
		}
		inquireKey(r, "o1", txn.Undecided)
		abortKey(r, "o1")
		if _, err := r.Coordinator.Commit(context.Background(), opened.Transaction.ID, nil, coordinator.WaitDelivery); !errors.Is(err, coordinator.ErrAborted) {
			t.Errorf("Commit returned %v", err)
		}
		if _, err := r.Coordinator.Open(context.Background(), opening); !errors.Is(err, coordinator.ErrAborted) {
			t.Errorf("Open returned %v", err)
		}
		wantNoCommit(r)
	})
}

// The abort arrives at every moment of a request's life, including each step of its replication.
func TestAbortByKeyAgreesWithTheParticipants(t *testing.T) {
	ct.Run(t, coordinator.Config{}, func(r *ct.Rig) {
		commits, aborts := 0, 0
		for i := range 30 {
			key := fmt.Sprint("o", i)
			submitted := make(chan *ct.Pending, 1)
			time.AfterFunc(2*time.Millisecond, func() { submitted <- r.Submit(context.Background(), ct.KeyedTransfer(key, "a", "b")) })
			time.Sleep(time.Duration(i) * 250 * time.Microsecond)
			res, err := r.Coordinator.AbortKey(context.Background(), txn.Owner{}, key, "", coordinator.WaitDelivery)
			if errors.Is(err, coordinator.ErrCommitted) {
				commits++
				r.MustEnd(<-submitted, txn.Commit)
			} else {
				aborts++
				r.MustDecide(res, err, txn.Abort)
				r.MustEnd(<-submitted, txn.Abort)
			}
		}
		time.Sleep(time.Minute)
		if n := r.Fakes["a"].Count(participanttest.Commit, participanttest.AnyTx); n != commits || commits == 0 || aborts == 0 {
			t.Errorf("the participant received %d commits; clients received %d commits and %d aborts", n, commits, aborts)
		}
	})
}

func TestAbortedKeyReportsWhatEarlierRunsOwe(t *testing.T) {
	ct.Run(t, coordinator.Config{}, func(r *ct.Rig) {
		r.Fakes["a"].Script(participanttest.Abort, participanttest.AnyTx, participanttest.Answer{Fate: participanttest.Dropped, Err: errors.New("cut"), Stay: true})
		w, _ := submitBlocked(r, "o1")
		results := []coordinator.Result{abortKey(r, "o1"), inquireKey(r, "o1", txn.Abort), r.MustRun(ct.KeyedTransfer("o1", "a", "b"), txn.Abort)}
		r.MustEnd(w, txn.Abort)
		for i, res := range append(results, w.Result) {
			submitted := i >= 2 // a submission may also list b, whose acknowledgement is not logged yet
			if res.Delivered || !slices.Contains(res.Owed, "a") || !submitted && len(res.Owed) > 1 {
				t.Errorf("got %+v, want the rollback at a to be owed", res)
			}
		}
		r.Fakes["a"].Unscript(participanttest.Abort, participanttest.AnyTx)
		time.Sleep(10 * time.Minute)
		if res := inquireKey(r, "o1", txn.Abort); !res.Delivered {
			t.Errorf("got %+v after the participant recovered", res)
		}
	})
}

func TestAbortedKeyReportsDamageOfAnEarlierRun(t *testing.T) {
	ct.Run(t, coordinator.Config{}, func(r *ct.Rig) {
		r.Fakes["a"].Script(participanttest.Abort, participanttest.AnyTx, participanttest.Answer{Err: &participants.Heuristic{Receipt: txn.HeuristicCommit}})
		r.Fakes["b"].Script(participanttest.Prepare, participanttest.AnyTx, lockedRow)
		damaged := r.MustRun(ct.KeyedTransfer("o1", "a", "b"), txn.Abort).Transaction
		for _, res := range []coordinator.Result{abortKey(r, "o1"), inquireKey(r, "o1", txn.Abort), r.MustRun(ct.KeyedTransfer("o1", "a", "b"), txn.Abort)} {
			if res.Transaction.ID != damaged.ID || res.Transaction.Damage() != txn.HeuristicCommit {
				t.Errorf("got %+v, want the damaged run", res.Transaction)
			}
		}
	})
}

func TestAbortByKeyAffectsOneOwner(t *testing.T) {
	ct.Run(t, coordinator.Config{}, func(r *ct.Rig) {
		ann, bob := txn.OwnerOf("client/ann"), txn.OwnerOf("client/bob")
		asAnn := coordinator.As(context.Background(), coordinator.Caller{Owner: ann})
		res, err := r.Coordinator.AbortKey(asAnn, ann, "o1", "", coordinator.WaitDelivery)
		r.MustDecide(res, err, txn.Abort)
		s := ct.KeyedTransfer("o1", "a")
		s.Owner = bob
		r.MustRun(s, txn.Commit)
		s.Owner = ann
		r.MustRun(s, txn.Abort)
		inquireKey(r, "o1", txn.Commit) // A caller without an identity could be either of them.

		// This commit was made before authentication was enabled, so it may or may not belong to ann.
		r.MustRun(ct.KeyedTransfer("o2", "a"), txn.Commit)
		if _, err := r.Coordinator.InquireKey(asAnn, ann, "o2"); !errors.Is(err, txn.ErrKeyReused) {
			t.Errorf("InquireKey returned %v", err)
		}
	})
}

func TestKeyIsNotReportedAbortedWithoutEvidence(t *testing.T) {
	restored := func(accepted bool) func(*ct.MemLog) {
		return func(l *ct.MemLog) { l.ClusterState.Restored = txn.Restored{Epoch: 1, Until: 1, KeysAccepted: accepted} }
	}
	elsewhere := group.Group{Number: 3 - group.Number(txn.KeyedID(txn.Owner{}, "o1", 0), 2), Of: 2}
	for name, tt := range map[string]struct {
		change func(*ct.MemLog)
		want   error
	}{
		"after a restore":    {restored(false), txn.ErrKeyOutcomeLost},
		"after accept-keys":  {restored(true), txn.ErrKeyOutcomeLost},
		"in the wrong group": {func(l *ct.MemLog) { l.ClusterState.Group = elsewhere }, txn.ErrOtherGroup},
		"the entry is lost": {func(l *ct.MemLog) {
			l.OnCommand = func(txn.Command) ct.Fault { return ct.Fault{Lost: true, Err: coordinator.ErrOutcomeUnknown} }
		}, coordinator.ErrOutcomeUnknown},
	} {
		t.Run(name, func(t *testing.T) {
			ct.Run(t, coordinator.Config{}, func(r *ct.Rig) {
				r.Log.Mu.Lock()
				tt.change(r.Log)
				r.Log.Mu.Unlock()
				_, abortErr := r.Coordinator.AbortKey(context.Background(), txn.Owner{}, "o1", "", coordinator.WaitDelivery)
				_, inquireErr := r.Coordinator.InquireKey(context.Background(), txn.Owner{}, "o1")
				if !errors.Is(abortErr, tt.want) || !errors.Is(inquireErr, tt.want) {
					t.Errorf("got %v and %v, want %v", abortErr, inquireErr, tt.want)
				}
			})
		})
	}
}

func TestKeyThatRanAfterARestoreCanBeAborted(t *testing.T) {
	ct.Run(t, coordinator.Config{}, func(r *ct.Rig) {
		r.Log.Mu.Lock()
		r.Log.ClusterState.Restored = txn.Restored{Epoch: 1, Until: 1, KeysAccepted: true}
		r.Log.Mu.Unlock()
		w, _ := submitBlocked(r, "o1")
		abortKey(r, "o1")
		r.MustEnd(w, txn.Abort)
		wantNoCommit(r)
	})
}
