package reconcile_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/decree-tx/decree/coordinator"
	ct "github.com/decree-tx/decree/coordinator/internal/coordinatortest"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/participanttest"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

// After a restore, nothing that may have been decided since the backup is presumed aborted (R15). Prepared
// branches stay prepared, retries and inquiries report that the outcome is lost, and undecided transactions
// in the backup are not resumed. All of them are listed with the participants' evidence, and an operator's
// decision then reaches every branch.

func status(r *ct.Rig, name string, id txn.TxID, number int) participants.Status {
	return r.Fakes[name].State(r.Branch(id, number))
}

func TestNothingIsPresumedAfterARestore(t *testing.T) {
	ct.Run(t, coordinator.Config{}, func(r *ct.Rig) {
		before := r.NewID()
		r.MustRun(ct.Transfer(before, "a", "b"), txn.Commit)

		// It is undecided in the backup, and commits afterwards.
		held := r.NewID()
		hold := make(chan struct{})
		r.Fakes["b"].Script(participanttest.Prepare, held, participanttest.Answer{Hold: hold})
		waiting := r.Submit(context.Background(), ct.Transfer(held, "a", "b"))
		time.Sleep(time.Second) // it is staged
		b := r.Save()
		close(hold)
		r.MustEnd(waiting, txn.Commit)

		// It is not in the backup at all, and half of it has committed.
		lost := r.NewID()
		r.Fakes["b"].Script(participanttest.Commit, lost, participanttest.Answer{Fate: participanttest.Dropped, Stay: true})
		s := ct.Transfer(lost, "a", "b")
		s.Wait = coordinator.WaitDecision
		r.MustRun(s, txn.Commit)
		time.Sleep(time.Second)

		// The only trace of this one is a prepared branch.
		orphan := r.Branch(r.NewID(), 1)
		orphan.Epoch = r.Epoch
		r.Fakes["c"].Stage(orphan)

		r.Restore(b)
		r.Fakes["b"].Unscript(participanttest.Commit, lost)
		ids := []txn.TxID{held, lost, orphan.TxID}
		time.Sleep(3*r.Config.ScanInterval + s.Timeout)
		for _, id := range ids {
			for _, name := range []string{"a", "b", "c"} {
				if n := r.Fakes[name].Count(participanttest.Abort, id); n != 0 {
					t.Errorf("%s: %s received %d aborts", id, name, n)
				}
			}
			wantOutcomeLost(r, id)
		}
		for name, id := range map[string]txn.TxID{"b": lost, "c": orphan.TxID} {
			if got := status(r, name, id, map[string]int{"b": 2, "c": 1}[name]); got != participants.StatusPrepared {
				t.Errorf("the branch at %s is %s", name, got)
			}
		}
		if res, err := r.Run(context.Background(), ct.Transfer(before, "a", "b")); err != nil || res.Decision() != txn.Commit {
			t.Errorf("a retry of a transaction in the backup: %v", err)
		}

		list, unreachable, more, err := r.Coordinator.Unresolved(context.Background())
		if err != nil || len(unreachable) != 0 || more || len(list) != 3 {
			t.Fatalf("%d listed, away %v, more %t, %v", len(list), unreachable, more, err)
		}
		for i, id := range ids {
			if list[i].ID != id || (list[i].Transaction != nil) != (id == held) {
				t.Errorf("%d: %+v", i, list[i])
			}
		}
		wantEvidence(r, held, txn.Commit, coordinator.Evidence{Participant: "a", Branch: 1, Status: participants.StatusCommitted, Err: nil}, coordinator.Evidence{Participant: "b", Branch: 2, Status: participants.StatusCommitted, Err: nil})
		wantEvidence(r, lost, txn.Commit, coordinator.Evidence{Participant: "a", Branch: 1, Status: participants.StatusCommitted, Err: nil}, coordinator.Evidence{Participant: "b", Branch: 2, Status: participants.StatusPrepared, Err: nil})
		wantEvidence(r, orphan.TxID, txn.Undecided, coordinator.Evidence{Participant: "c", Branch: 1, Status: participants.StatusPrepared, Err: nil})

		r.Arbitrate(txn.Commit, held, lost)
		r.Arbitrate(txn.Abort, orphan.TxID)
		time.Sleep(time.Second)
		if got := status(r, "b", lost, 2); got != participants.StatusCommitted {
			t.Errorf("the branch that an operator committed is %s", got)
		}
		if got := status(r, "c", orphan.TxID, 1); got != participants.StatusAborted {
			t.Errorf("the branch that an operator aborted is %s", got)
		}
		if tx := r.Stored(held); tx.State != txn.Committed || tx.Damage() != txn.ReceiptNone {
			t.Errorf("the transaction that was undecided in the backup ended %s, damage %s", tx.State, tx.Damage())
		}
		if list, _, _, err := r.Coordinator.Unresolved(context.Background()); err != nil || len(list) != 0 {
			t.Errorf("still listed: %v %v", list, err)
		}
		if res, err := r.Coordinator.Inquire(context.Background(), lost); err != nil || res.Decision() != txn.Commit {
			t.Errorf("an inquiry after the decision: %v", err)
		}

		time.Sleep(txn.MaxSkew)
		r.MustRun(ct.Transfer(r.NewID(), "a", "b"), txn.Commit)
		if _, err := r.Coordinator.Arbitrate(context.Background(), []txn.Command{txn.Arbitrate{ID: r.NewID(), Decision: txn.Commit}}, false); !errors.Is(err, txn.ErrNotLost) {
			t.Errorf("arbitrating a transaction that is not lost: %v", err)
		}
	})
}

func TestRejectionAfterARestoreSaysWhatIsKnown(t *testing.T) {
	ct.Run(t, coordinator.Config{}, func(r *ct.Rig) {
		r.Restore(r.Save())
		until := time.Now().Add(txn.MaxSkew + time.Second).UTC().Format(time.RFC3339)
		id := r.NewID()
		wantRejection := func(want string) {
			t.Helper()
			_, err := r.Run(context.Background(), ct.Transfer(id, "a", "b"))
			if !errors.Is(err, txn.ErrLost) || !strings.Contains(err.Error(), want) || !strings.Contains(err.Error(), "it may have committed") {
				t.Errorf("got %v, want ErrLost with %q", err, want)
			}
		}
		wantRejection("accepts no new txids until " + until)

		r.Log.Mu.Lock()
		r.Log.ClusterState.Restored.KeysAccepted = true
		r.Log.Mu.Unlock()
		if _, err := r.Run(context.Background(), ct.KeyedTransfer("new", "a")); !errors.Is(err, txn.ErrLost) || !strings.Contains(err.Error(), "until "+until+"; send the request again") {
			t.Errorf("a new key: got %v, want ErrLost with the time to wait for", err)
		}

		time.Sleep(txn.MaxSkew + time.Second)
		wantRejection("has no record of this txid, which dates from before " + until)
		r.MustRun(ct.Transfer(r.NewID(), "a", "b"), txn.Commit)
	})
}

// wantOutcomeLost checks that every call about a transaction fails with txn.ErrLost.
func wantOutcomeLost(r *ct.Rig, id txn.TxID) {
	r.T.Helper()
	calls := map[string]func() error{
		"submit": func() error { _, err := r.Run(context.Background(), ct.Transfer(id, "a", "b")); return err },
		"begin":  func() error { _, err := r.Coordinator.Begin(context.Background(), id, time.Minute); return err },
		"enlist": func() error {
			_, err := r.Coordinator.Enlist(context.Background(), id, txn.NewBranch("c", nil))
			return err
		},
		"commit": func() error {
			_, err := r.Coordinator.Commit(context.Background(), id, nil, coordinator.WaitDecision)
			return err
		},
		"abort": func() error {
			_, err := r.Coordinator.Abort(context.Background(), id, "", coordinator.WaitDecision)
			return err
		},
		"inquire": func() error { _, err := r.Coordinator.Inquire(context.Background(), id); return err },
	}
	for name, call := range calls {
		if err := call(); !errors.Is(err, txn.ErrLost) {
			r.T.Errorf("%s of %s: %v", name, id, err)
		}
	}
}

func wantEvidence(r *ct.Rig, id txn.TxID, decided txn.Decision, want ...coordinator.Evidence) {
	r.T.Helper()
	u, err := r.Coordinator.Evidence(context.Background(), id)
	if err != nil {
		r.T.Fatal(err)
	}
	if u.Decided() != decided || len(u.Evidence) != len(want) {
		r.T.Errorf("%s: decided %s by %+v", id, u.Decided(), u.Evidence)
		return
	}
	for i, e := range want {
		if u.Evidence[i] != e {
			r.T.Errorf("%s: %+v, want %+v", id, u.Evidence[i], e)
		}
	}
}

// Participants must not forget a transaction that is waiting for an operator, so the horizon that they
// receive does not pass it.
func TestHorizonNeverPassesAnUnresolvedTransaction(t *testing.T) {
	tier.From(t, tier.CI)
	ct.Run(t, coordinator.Config{}, func(r *ct.Rig) {
		id := r.NewID()
		hold := make(chan struct{})
		r.Fakes["b"].Script(participanttest.Prepare, id, participanttest.Answer{Hold: hold})
		waiting := r.Submit(context.Background(), ct.Transfer(id, "a", "b"))
		time.Sleep(time.Second) // it is staged
		b := r.Save()
		close(hold)
		<-waiting.Done
		b.Cluster.Horizon = id.Time().Add(time.Hour)
		r.Restore(b)
		time.Sleep(2 * time.Hour) // New txids must be later than the cluster's horizon.
		next := r.NewID()
		r.MustRun(ct.Transfer(next, "a"), txn.Commit)
		calls := r.Fakes["a"].Calls()
		horizon := calls[slices.IndexFunc(calls, func(c participanttest.Call) bool { return c.Branch.TxID == next })].Branch.Horizon
		if horizon > id.Time() {
			t.Errorf("a participant receives the horizon %s, and holds a branch of %s", horizon.Std(), id.Time().Std())
		}
	})
}

// An operator's Unresolved call ends with its term, even if a participant does not respond (R3).
func TestUnresolvedEndsWithItsTerm(t *testing.T) {
	ct.Run(t, coordinator.Config{}, func(r *ct.Rig) {
		time.Sleep(time.Second) // the first scan is over
		r.Fakes["a"].Script(participanttest.Recover, participanttest.AnyTx, participanttest.Answer{Hold: make(chan struct{})})
		errs := make(chan error, 1)
		go func() {
			_, _, _, err := r.Coordinator.Unresolved(context.Background())
			errs <- err
		}()
		time.Sleep(time.Second)
		r.Depose()
		if err := <-errs; err == nil {
			t.Error("it was answered although its term was over")
		}
		if _, _, _, err := r.Coordinator.Unresolved(context.Background()); !errors.Is(err, coordinator.ErrNotLeader) {
			t.Errorf("after the term: %v", err)
		}
		r.Lead()
	})
}

// A participant that keeps no record of finished branches still shows which ones are prepared.
func TestEvidenceFallsBackToListingPreparedBranches(t *testing.T) {
	hidden := func(d participants.Driver) participants.Driver { return withoutStatus{d} }
	ct.RunWithDriver(t, coordinator.Config{}, false, hidden, func(r *ct.Rig) {
		b := r.Save()
		orphan := r.Branch(r.NewID(), 3)
		orphan.Epoch = r.Epoch
		r.Fakes["c"].Stage(orphan)
		r.Restore(b)
		u, err := r.Coordinator.Evidence(context.Background(), orphan.TxID)
		if err != nil || len(u.Evidence) != 3 {
			t.Fatalf("%+v, %v", u.Evidence, err)
		}
		if u.Evidence[2] != (coordinator.Evidence{Participant: "c", Branch: 3, Status: participants.StatusPrepared, Err: nil}) || !strings.Contains(fmt.Sprint(u.Evidence[0].Err), "keeps no record of finished branches") {
			t.Errorf("%+v", u.Evidence)
		}
		r.Arbitrate(txn.Abort, orphan.TxID)
	})
}

// withoutStatus hides the participants' records of finished branches.
type withoutStatus struct{ participants.Driver }

func (d withoutStatus) Open(ctx context.Context, r participants.Registration, log hclog.Logger) (participants.Participant, error) {
	p, err := d.Driver.Open(ctx, r, log)
	return struct{ participants.Participant }{p}, err
}

// The scan cannot find branches at a participant that cannot list them. An operator's decision still reaches
// them, and is delivered again if the operator repeats it (R10, R15).
func TestOperatorDecisionReachesParticipantsThatCannotRecover(t *testing.T) {
	ct.Run(t, coordinator.Config{}, func(r *ct.Rig) {
		r.Fakes["c"].Mute(true)
		b := r.Save()
		var lost []participants.Branch
		for number := 1; number <= 3; number++ {
			branch := r.Branch(r.NewID(), number)
			branch.Epoch = r.Epoch
			r.Fakes["c"].Stage(branch)
			lost = append(lost, branch)
		}
		r.Restore(b)
		wantEvidence(r, lost[0].TxID, txn.Undecided, coordinator.Evidence{Participant: "c", Branch: 1, Status: participants.StatusPrepared, Err: nil})
		r.Fakes["c"].Script(participanttest.Commit, lost[2].TxID, participanttest.Answer{Fate: participanttest.Dropped})
		r.Arbitrate(txn.Abort, lost[0].TxID)
		r.Arbitrate(txn.Commit, lost[1].TxID, lost[2].TxID)
		want := []participants.Status{participants.StatusAborted, participants.StatusCommitted, participants.StatusPrepared}
		for i, branch := range lost {
			if got := status(r, "c", branch.TxID, branch.Number); got != want[i] {
				t.Errorf("branch %d is %s, want %s", branch.Number, got, want[i])
			}
		}
		wantEvidence(r, lost[2].TxID, txn.Undecided, coordinator.Evidence{Participant: "c", Branch: 3, Status: participants.StatusPrepared, Err: nil})
		r.Arbitrate(txn.Commit, lost[2].TxID)
		if got := status(r, "c", lost[2].TxID, 3); got != participants.StatusCommitted {
			t.Errorf("a repeated decision leaves the branch %s", got)
		}
	})
}
