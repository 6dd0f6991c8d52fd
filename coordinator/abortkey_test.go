package coordinator

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/decree-tx/decree/fsm/group"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/participanttest"
)

var lockedRow = participanttest.Answer{Vote: participants.Conflict("a row is locked"), Stay: true}

// abortKey aborts a key without an owner, which must succeed.
func (r *rig) abortKey(key string) Result {
	r.t.Helper()
	res, err := r.c.AbortKey(context.Background(), txn.Owner{}, key, "gave up", WaitDelivery)
	r.mustDecide(res, err, txn.Abort)
	return res
}

// inquireKey checks the outcome of a key without an owner.
func (r *rig) inquireKey(key string, want txn.Decision) Result {
	r.t.Helper()
	res, err := r.c.InquireKey(context.Background(), txn.Owner{}, key)
	r.mustDecide(res, err, want)
	return res
}

// submitBlocked submits a keyed request, and returns it with the txid of its first run once a lock conflict
// at b has aborted that run. The request is then waiting to start its next run, which would commit.
func (r *rig) submitBlocked(key string) (*submission, txn.TxID) {
	r.fakes["b"].Script(participanttest.Prepare, participanttest.AnyTx, lockedRow)
	w := r.submit(context.Background(), keyedTransfer(key, "a", "b"))
	for paused := false; !paused; {
		time.Sleep(100 * time.Microsecond)
		synctest.Wait()
		paused = r.c.BetweenRuns(txn.Owner{}, key)
	}
	r.fakes["b"].Unscript(participanttest.Prepare, participanttest.AnyTx)
	run, _ := r.log.LastRun(txn.Owner{}, key)
	return w, run.ID
}

func (r *rig) wantNoCommit() {
	r.t.Helper()
	time.Sleep(time.Minute)
	for name, f := range r.fakes {
		if n := f.Count(participanttest.Commit, participanttest.AnyTx); n != 0 {
			r.t.Errorf("%s received %d commits", name, n)
		}
	}
}

func TestAbortedKeyRejectsEveryLaterRequest(t *testing.T) {
	run(t, Config{}, func(r *rig) {
		first := r.abortKey("aborted")
		r.inquireKey("inquired", txn.Abort)
		r.depose()
		r.lead()
		for _, key := range []string{"aborted", "inquired"} {
			for _, s := range []Submission{keyedTransfer(key, "a", "b"), keyedTransfer(key, "c")} {
				if res := r.mustRun(s, txn.Abort); res.Transaction.Reason.MayRetry() || !res.Replayed {
					t.Errorf("%s: got %+v, want a replayed permanent abort", key, res)
				}
			}
			if _, err := r.c.Open(context.Background(), Opening{Key: key, Secret: "0123456789abcdef"}); !errors.Is(err, ErrAborted) {
				t.Errorf("%s: Open returned %v", key, err)
			}
		}
		if again := r.abortKey("aborted"); again.Transaction.ID != first.Transaction.ID || again.Transaction.Reason.Detail != "gave up" {
			t.Errorf("the second abort returned %+v", again.Transaction)
		}
		r.wantNoCommit()
	})
}

func TestCommittedKeyCannotBeAborted(t *testing.T) {
	run(t, Config{}, func(r *rig) {
		committed := r.mustRun(keyedTransfer("o1", "a", "b"), txn.Commit)
		if _, err := r.c.AbortKey(context.Background(), txn.Owner{}, "o1", "", WaitDelivery); !errors.Is(err, ErrCommitted) {
			t.Errorf("AbortKey returned %v", err)
		}
		if res := r.inquireKey("o1", txn.Commit); res.Transaction.ID != committed.Transaction.ID || !res.Delivered {
			t.Errorf("InquireKey returned %+v", res)
		}
	})
}

func TestInquiryLeavesARequestInProgressAlone(t *testing.T) {
	run(t, Config{}, func(r *rig) {
		w, _ := r.submitBlocked("o1")
		r.inquireKey("o1", txn.Undecided)
		r.mustEnd(w, txn.Commit)

		r.fakes["b"].Script(participanttest.Prepare, participanttest.AnyTx, participanttest.Answer{Vote: yesWith("1"), Delay: time.Second})
		w = r.submit(context.Background(), keyedTransfer("o2", "a", "b"))
		r.inquireKey("o2", txn.Undecided)
		r.mustEnd(w, txn.Commit)
	})
}

func TestAbortByKeyStopsReruns(t *testing.T) {
	run(t, Config{}, func(r *rig) {
		w, _ := r.submitBlocked("o1")
		r.abortKey("o1")
		r.mustEnd(w, txn.Abort)
		r.wantNoCommit()
	})
}

func TestAbortOfAFailedRunStopsReruns(t *testing.T) {
	run(t, Config{}, func(r *rig) {
		w, failed := r.submitBlocked("o1")
		res, err := r.c.Abort(context.Background(), failed, "gave up", WaitDelivery)
		r.mustDecide(res, err, txn.Abort)
		r.mustEnd(w, txn.Abort)
		r.depose() // A follower would send the request to the next leader.
		r.lead()
		r.mustRun(keyedTransfer("o1", "a", "b"), txn.Abort)
		r.wantNoCommit()
	})
}

func TestAbortOfAFailedRunLeavesAnIdleKeyAvailable(t *testing.T) {
	run(t, Config{}, func(r *rig) {
		r.fakes["b"].Script(participanttest.Prepare, participanttest.AnyTx, lockedRow)
		failed := r.mustRun(keyedTransfer("o1", "a", "b"), txn.Abort)
		r.fakes["b"].Unscript(participanttest.Prepare, participanttest.AnyTx)
		res, err := r.c.Abort(context.Background(), failed.Transaction.ID, "", WaitDelivery)
		r.mustDecide(res, err, txn.Abort)
		r.mustRun(keyedTransfer("o1", "a", "b"), txn.Commit)
	})
}

func TestAbortByKeyEndsAnInteractiveAttempt(t *testing.T) {
	run(t, Config{}, func(r *rig) {
		opening := Opening{Key: "o1", Secret: "0123456789abcdef"}
		opened, err := r.c.Open(context.Background(), opening)
		r.mustDecide(opened, err, txn.Undecided)
		if _, err := r.c.Enlist(context.Background(), opened.Transaction.ID, txn.NewBranch("a", nil)); err != nil {
			t.Fatal(err)
		}
		r.inquireKey("o1", txn.Undecided)
		r.abortKey("o1")
		if _, err := r.c.Commit(context.Background(), opened.Transaction.ID, nil, WaitDelivery); !errors.Is(err, ErrAborted) {
			t.Errorf("Commit returned %v", err)
		}
		if _, err := r.c.Open(context.Background(), opening); !errors.Is(err, ErrAborted) {
			t.Errorf("Open returned %v", err)
		}
		r.wantNoCommit()
	})
}

// The abort arrives at every moment of a request's life, including each step of its replication.
func TestAbortByKeyAgreesWithTheParticipants(t *testing.T) {
	run(t, Config{}, func(r *rig) {
		commits, aborts := 0, 0
		for i := range 30 {
			key := fmt.Sprint("o", i)
			submitted := make(chan *submission, 1)
			time.AfterFunc(2*time.Millisecond, func() { submitted <- r.submit(context.Background(), keyedTransfer(key, "a", "b")) })
			time.Sleep(time.Duration(i) * 250 * time.Microsecond)
			res, err := r.c.AbortKey(context.Background(), txn.Owner{}, key, "", WaitDelivery)
			if errors.Is(err, ErrCommitted) {
				commits++
				r.mustEnd(<-submitted, txn.Commit)
			} else {
				aborts++
				r.mustDecide(res, err, txn.Abort)
				r.mustEnd(<-submitted, txn.Abort)
			}
		}
		time.Sleep(time.Minute)
		if n := r.fakes["a"].Count(participanttest.Commit, participanttest.AnyTx); n != commits || commits == 0 || aborts == 0 {
			t.Errorf("the participant received %d commits; clients received %d commits and %d aborts", n, commits, aborts)
		}
	})
}

func TestAbortedKeyReportsWhatEarlierRunsOwe(t *testing.T) {
	run(t, Config{}, func(r *rig) {
		r.fakes["a"].Script(participanttest.Abort, participanttest.AnyTx, participanttest.Answer{Fate: participanttest.Dropped, Err: errors.New("cut"), Stay: true})
		w, _ := r.submitBlocked("o1")
		results := []Result{r.abortKey("o1"), r.inquireKey("o1", txn.Abort), r.mustRun(keyedTransfer("o1", "a", "b"), txn.Abort)}
		r.mustEnd(w, txn.Abort)
		for i, res := range append(results, w.result) {
			submitted := i >= 2 // a submission may also list b, whose acknowledgement is not logged yet
			if res.Delivered || !slices.Contains(res.Owed, "a") || !submitted && len(res.Owed) > 1 {
				t.Errorf("got %+v, want the rollback at a to be owed", res)
			}
		}
		r.fakes["a"].Unscript(participanttest.Abort, participanttest.AnyTx)
		time.Sleep(10 * time.Minute)
		if res := r.inquireKey("o1", txn.Abort); !res.Delivered {
			t.Errorf("got %+v after the participant recovered", res)
		}
	})
}

func TestAbortedKeyReportsDamageOfAnEarlierRun(t *testing.T) {
	run(t, Config{}, func(r *rig) {
		r.fakes["a"].Script(participanttest.Abort, participanttest.AnyTx, participanttest.Answer{Err: &participants.Heuristic{Receipt: txn.HeuristicCommit}})
		r.fakes["b"].Script(participanttest.Prepare, participanttest.AnyTx, lockedRow)
		damaged := r.mustRun(keyedTransfer("o1", "a", "b"), txn.Abort).Transaction
		for _, res := range []Result{r.abortKey("o1"), r.inquireKey("o1", txn.Abort), r.mustRun(keyedTransfer("o1", "a", "b"), txn.Abort)} {
			if res.Transaction.ID != damaged.ID || res.Transaction.Damage() != txn.HeuristicCommit {
				t.Errorf("got %+v, want the damaged run", res.Transaction)
			}
		}
	})
}

func TestAbortByKeyAffectsOneOwner(t *testing.T) {
	run(t, Config{}, func(r *rig) {
		ann, bob := txn.OwnerOf("client/ann"), txn.OwnerOf("client/bob")
		asAnn := As(context.Background(), Caller{Owner: ann})
		res, err := r.c.AbortKey(asAnn, ann, "o1", "", WaitDelivery)
		r.mustDecide(res, err, txn.Abort)
		s := keyedTransfer("o1", "a")
		s.Owner = bob
		r.mustRun(s, txn.Commit)
		s.Owner = ann
		r.mustRun(s, txn.Abort)
		r.inquireKey("o1", txn.Commit) // A caller without an identity could be either of them.

		// This commit was made before authentication was enabled, so it may or may not belong to ann.
		r.mustRun(keyedTransfer("o2", "a"), txn.Commit)
		if _, err := r.c.InquireKey(asAnn, ann, "o2"); !errors.Is(err, txn.ErrKeyReused) {
			t.Errorf("InquireKey returned %v", err)
		}
	})
}

func TestKeyIsNotReportedAbortedWithoutEvidence(t *testing.T) {
	restored := func(accepted bool) func(*memLog) {
		return func(l *memLog) { l.cluster.Restored = txn.Restored{Epoch: 1, Until: 1, KeysAccepted: accepted} }
	}
	elsewhere := group.Group{Number: 3 - group.Number(txn.KeyedID(txn.Owner{}, "o1", 0), 2), Of: 2}
	for name, tt := range map[string]struct {
		change func(*memLog)
		want   error
	}{
		"after a restore":    {restored(false), txn.ErrKeyOutcomeLost},
		"after accept-keys":  {restored(true), txn.ErrKeyOutcomeLost},
		"in the wrong group": {func(l *memLog) { l.cluster.Group = elsewhere }, txn.ErrOtherGroup},
		"the entry is lost":  {func(l *memLog) { l.fault = func(txn.Command) fault { return fault{true, ErrOutcomeUnknown} } }, ErrOutcomeUnknown},
	} {
		t.Run(name, func(t *testing.T) {
			run(t, Config{}, func(r *rig) {
				r.log.mu.Lock()
				tt.change(r.log)
				r.log.mu.Unlock()
				_, abortErr := r.c.AbortKey(context.Background(), txn.Owner{}, "o1", "", WaitDelivery)
				_, inquireErr := r.c.InquireKey(context.Background(), txn.Owner{}, "o1")
				if !errors.Is(abortErr, tt.want) || !errors.Is(inquireErr, tt.want) {
					t.Errorf("got %v and %v, want %v", abortErr, inquireErr, tt.want)
				}
			})
		})
	}
}

func TestKeyThatRanAfterARestoreCanBeAborted(t *testing.T) {
	run(t, Config{}, func(r *rig) {
		r.log.mu.Lock()
		r.log.cluster.Restored = txn.Restored{Epoch: 1, Until: 1, KeysAccepted: true}
		r.log.mu.Unlock()
		w, _ := r.submitBlocked("o1")
		r.abortKey("o1")
		r.mustEnd(w, txn.Abort)
		r.wantNoCommit()
	})
}
