package coordinator

// After a restore, nothing that may have been decided since the backup is presumed aborted (R15). Prepared
// branches stay prepared, retries and inquiries report that the outcome is lost, and undecided transactions
// in the backup are not resumed. All of them are listed with the participants' evidence, and an operator's
// decision then reaches every branch.

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/participanttest"
)

// backup is a copy of the replicated state.
type backup struct {
	cluster txn.Cluster
	state   map[txn.TxID]*txn.Transaction
}

func (r *rig) save() backup {
	r.stored(txn.TxID{}) // waits until all goroutines are idle
	r.log.mu.Lock()
	defer r.log.mu.Unlock()
	return backup{r.log.cluster, maps.Clone(r.log.state)}
}

// restore restarts the cluster from a backup.
func (r *rig) restore(b backup) {
	r.t.Helper()
	r.depose()
	until := txn.Time(time.Now().UnixNano()).Add(txn.MaxSkew)
	cluster, err := b.cluster.Reopen(txn.Restored{Epoch: r.epoch + 1000, Until: until})
	if err != nil {
		r.t.Fatal(err)
	}
	r.log.mu.Lock()
	r.log.cluster, r.log.state = cluster, b.state
	r.log.mu.Unlock()
	r.epoch = cluster.Epoch
	r.lead()
}

func (r *rig) status(name string, id txn.TxID, number int) participants.Status {
	return r.fakes[name].State(r.branch(id, number))
}

func TestNothingIsPresumedAfterARestore(t *testing.T) {
	run(t, Config{}, func(r *rig) {
		before := r.id()
		r.mustRun(transfer(before, "a", "b"), txn.Commit)

		// It is undecided in the backup, and commits afterwards.
		held := r.id()
		hold := make(chan struct{})
		r.fakes["b"].Script(participanttest.Prepare, held, participanttest.Answer{Hold: hold})
		waiting := r.submit(context.Background(), transfer(held, "a", "b"))
		time.Sleep(time.Second) // it is staged
		b := r.save()
		close(hold)
		r.mustEnd(waiting, txn.Commit)

		// It is not in the backup at all, and half of it has committed.
		lost := r.id()
		r.fakes["b"].Script(participanttest.Commit, lost, participanttest.Answer{Fate: participanttest.Dropped, Stay: true})
		s := transfer(lost, "a", "b")
		s.Wait = WaitDecision
		r.mustRun(s, txn.Commit)
		time.Sleep(time.Second)

		// The only trace of this one is a prepared branch.
		orphan := r.branch(r.id(), 1)
		orphan.Epoch = r.epoch
		r.fakes["c"].Stage(orphan)

		r.restore(b)
		r.fakes["b"].Unscript(participanttest.Commit, lost)
		ids := []txn.TxID{held, lost, orphan.TxID}
		time.Sleep(3*r.config.ScanInterval + s.Timeout)
		for _, id := range ids {
			for _, name := range []string{"a", "b", "c"} {
				if n := r.fakes[name].Count(participanttest.Abort, id); n != 0 {
					t.Errorf("%s: %s received %d aborts", id, name, n)
				}
			}
			r.wantOutcomeLost(id)
		}
		for name, id := range map[string]txn.TxID{"b": lost, "c": orphan.TxID} {
			if got := r.status(name, id, map[string]int{"b": 2, "c": 1}[name]); got != participants.StatusPrepared {
				t.Errorf("the branch at %s is %s", name, got)
			}
		}
		if res, err := r.run(context.Background(), transfer(before, "a", "b")); err != nil || res.Decision() != txn.Commit {
			t.Errorf("a retry of a transaction in the backup: %v", err)
		}

		list, unreachable, more, err := r.c.Unresolved(context.Background())
		if err != nil || len(unreachable) != 0 || more || len(list) != 3 {
			t.Fatalf("%d listed, away %v, more %t, %v", len(list), unreachable, more, err)
		}
		for i, id := range ids {
			if list[i].ID != id || (list[i].Transaction != nil) != (id == held) {
				t.Errorf("%d: %+v", i, list[i])
			}
		}
		r.wantEvidence(held, txn.Commit, Evidence{"a", 1, participants.StatusCommitted, nil}, Evidence{"b", 2, participants.StatusCommitted, nil})
		r.wantEvidence(lost, txn.Commit, Evidence{"a", 1, participants.StatusCommitted, nil}, Evidence{"b", 2, participants.StatusPrepared, nil})
		r.wantEvidence(orphan.TxID, txn.Undecided, Evidence{"c", 1, participants.StatusPrepared, nil})

		r.arbitrate(txn.Commit, held, lost)
		r.arbitrate(txn.Abort, orphan.TxID)
		time.Sleep(time.Second)
		if got := r.status("b", lost, 2); got != participants.StatusCommitted {
			t.Errorf("the branch that an operator committed is %s", got)
		}
		if got := r.status("c", orphan.TxID, 1); got != participants.StatusAborted {
			t.Errorf("the branch that an operator aborted is %s", got)
		}
		if tx := r.stored(held); tx.State != txn.Committed || tx.Damage() != txn.ReceiptNone {
			t.Errorf("the transaction that was undecided in the backup ended %s, damage %s", tx.State, tx.Damage())
		}
		if list, _, _, err := r.c.Unresolved(context.Background()); err != nil || len(list) != 0 {
			t.Errorf("still listed: %v %v", list, err)
		}
		if res, err := r.c.Inquire(context.Background(), lost); err != nil || res.Decision() != txn.Commit {
			t.Errorf("an inquiry after the decision: %v", err)
		}

		time.Sleep(txn.MaxSkew)
		r.mustRun(transfer(r.id(), "a", "b"), txn.Commit)
		if _, err := r.c.Arbitrate(context.Background(), []txn.Command{txn.Arbitrate{ID: r.id(), Decision: txn.Commit}}, false); !errors.Is(err, txn.ErrNotLost) {
			t.Errorf("arbitrating a transaction that is not lost: %v", err)
		}
	})
}

func TestRejectionAfterARestoreSaysWhatIsKnown(t *testing.T) {
	run(t, Config{}, func(r *rig) {
		r.restore(r.save())
		until := time.Now().Add(txn.MaxSkew + time.Second).UTC().Format(time.RFC3339)
		id := r.id()
		wantRejection := func(want string) {
			t.Helper()
			_, err := r.run(context.Background(), transfer(id, "a", "b"))
			if !errors.Is(err, txn.ErrLost) || !strings.Contains(err.Error(), want) || !strings.Contains(err.Error(), "it may have committed") {
				t.Errorf("got %v, want ErrLost with %q", err, want)
			}
		}
		wantRejection("accepts no new txids until " + until)

		r.log.mu.Lock()
		r.log.cluster.Restored.KeysAccepted = true
		r.log.mu.Unlock()
		if _, err := r.run(context.Background(), keyedTransfer("new", "a")); !errors.Is(err, txn.ErrLost) || !strings.Contains(err.Error(), "until "+until+"; send the request again") {
			t.Errorf("a new key: got %v, want ErrLost with the time to wait for", err)
		}

		time.Sleep(txn.MaxSkew + time.Second)
		wantRejection("has no record of this txid, which dates from before " + until)
		r.mustRun(transfer(r.id(), "a", "b"), txn.Commit)
	})
}

// wantOutcomeLost checks that every call about a transaction fails with txn.ErrLost.
func (r *rig) wantOutcomeLost(id txn.TxID) {
	r.t.Helper()
	calls := map[string]func() error{
		"submit":  func() error { _, err := r.run(context.Background(), transfer(id, "a", "b")); return err },
		"begin":   func() error { _, err := r.c.Begin(context.Background(), id, time.Minute); return err },
		"enlist":  func() error { _, err := r.c.Enlist(context.Background(), id, txn.NewBranch("c", nil)); return err },
		"commit":  func() error { _, err := r.c.Commit(context.Background(), id, nil, WaitDecision); return err },
		"abort":   func() error { _, err := r.c.Abort(context.Background(), id, "", WaitDecision); return err },
		"inquire": func() error { _, err := r.c.Inquire(context.Background(), id); return err },
	}
	for name, call := range calls {
		if err := call(); !errors.Is(err, txn.ErrLost) {
			r.t.Errorf("%s of %s: %v", name, id, err)
		}
	}
}

func (r *rig) wantEvidence(id txn.TxID, decided txn.Decision, want ...Evidence) {
	r.t.Helper()
	u, err := r.c.Evidence(context.Background(), id)
	if err != nil {
		r.t.Fatal(err)
	}
	if u.Decided() != decided || len(u.Evidence) != len(want) {
		r.t.Errorf("%s: decided %s by %+v", id, u.Decided(), u.Evidence)
		return
	}
	for i, e := range want {
		if u.Evidence[i] != e {
			r.t.Errorf("%s: %+v, want %+v", id, u.Evidence[i], e)
		}
	}
}

func (r *rig) arbitrate(d txn.Decision, ids ...txn.TxID) {
	r.t.Helper()
	var commands []txn.Command
	for _, id := range ids {
		commands = append(commands, txn.Arbitrate{ID: id, Decision: d, Detail: "ann: as the bank's books have it"})
	}
	decided, err := r.c.Arbitrate(context.Background(), commands, false)
	if err != nil || len(decided) != len(ids) {
		r.t.Fatalf("%d decided, %v", len(decided), err)
	}
	for i, tx := range decided {
		if tx.ID != ids[i] || tx.Decision() != d {
			r.t.Errorf("%s is decided %s", tx.ID, tx.Decision())
		}
	}
}

// Participants must not forget a transaction that is waiting for an operator, so the horizon that they
// receive does not pass it.
func TestHorizonNeverPassesAnUnresolvedTransaction(t *testing.T) {
	run(t, Config{}, func(r *rig) {
		id := r.id()
		hold := make(chan struct{})
		r.fakes["b"].Script(participanttest.Prepare, id, participanttest.Answer{Hold: hold})
		waiting := r.submit(context.Background(), transfer(id, "a", "b"))
		time.Sleep(time.Second) // it is staged
		b := r.save()
		close(hold)
		<-waiting.done
		b.cluster.Horizon = id.Time().Add(time.Hour)
		r.restore(b)
		time.Sleep(2 * time.Hour) // New txids must be later than the cluster's horizon.
		next := r.id()
		r.mustRun(transfer(next, "a"), txn.Commit)
		calls := r.fakes["a"].Calls()
		horizon := calls[slices.IndexFunc(calls, func(c participanttest.Call) bool { return c.Branch.TxID == next })].Branch.Horizon
		if horizon > id.Time() {
			t.Errorf("a participant receives the horizon %s, and holds a branch of %s", horizon.Std(), id.Time().Std())
		}
	})
}

// An operator's Unresolved call ends with its term, even if a participant does not respond (R3).
func TestUnresolvedEndsWithItsTerm(t *testing.T) {
	run(t, Config{}, func(r *rig) {
		time.Sleep(time.Second) // the first scan is over
		r.fakes["a"].Script(participanttest.Recover, participanttest.AnyTx, participanttest.Answer{Hold: make(chan struct{})})
		errs := make(chan error, 1)
		go func() {
			_, _, _, err := r.c.Unresolved(context.Background())
			errs <- err
		}()
		time.Sleep(time.Second)
		r.depose()
		if err := <-errs; err == nil {
			t.Error("it was answered although its term was over")
		}
		if _, _, _, err := r.c.Unresolved(context.Background()); !errors.Is(err, ErrNotLeader) {
			t.Errorf("after the term: %v", err)
		}
		r.lead()
	})
}

// A participant that keeps no record of finished branches still shows which ones are prepared.
func TestEvidenceFallsBackToListingPreparedBranches(t *testing.T) {
	hidden := func(d participants.Driver) participants.Driver { return withoutStatus{d} }
	runWithDriver(t, Config{}, false, hidden, func(r *rig) {
		b := r.save()
		orphan := r.branch(r.id(), 3)
		orphan.Epoch = r.epoch
		r.fakes["c"].Stage(orphan)
		r.restore(b)
		u, err := r.c.Evidence(context.Background(), orphan.TxID)
		if err != nil || len(u.Evidence) != 3 {
			t.Fatalf("%+v, %v", u.Evidence, err)
		}
		if u.Evidence[2] != (Evidence{"c", 3, participants.StatusPrepared, nil}) || !strings.Contains(fmt.Sprint(u.Evidence[0].Err), "keeps no record of finished branches") {
			t.Errorf("%+v", u.Evidence)
		}
		r.arbitrate(txn.Abort, orphan.TxID)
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
	run(t, Config{}, func(r *rig) {
		r.fakes["c"].Mute(true)
		b := r.save()
		var lost []participants.Branch
		for number := 1; number <= 3; number++ {
			branch := r.branch(r.id(), number)
			branch.Epoch = r.epoch
			r.fakes["c"].Stage(branch)
			lost = append(lost, branch)
		}
		r.restore(b)
		r.wantEvidence(lost[0].TxID, txn.Undecided, Evidence{"c", 1, participants.StatusPrepared, nil})
		r.fakes["c"].Script(participanttest.Commit, lost[2].TxID, participanttest.Answer{Fate: participanttest.Dropped})
		r.arbitrate(txn.Abort, lost[0].TxID)
		r.arbitrate(txn.Commit, lost[1].TxID, lost[2].TxID)
		want := []participants.Status{participants.StatusAborted, participants.StatusCommitted, participants.StatusPrepared}
		for i, branch := range lost {
			if got := r.status("c", branch.TxID, branch.Number); got != want[i] {
				t.Errorf("branch %d is %s, want %s", branch.Number, got, want[i])
			}
		}
		r.wantEvidence(lost[2].TxID, txn.Undecided, Evidence{"c", 3, participants.StatusPrepared, nil})
		r.arbitrate(txn.Commit, lost[2].TxID)
		if got := r.status("c", lost[2].TxID, 3); got != participants.StatusCommitted {
			t.Errorf("a repeated decision leaves the branch %s", got)
		}
	})
}
