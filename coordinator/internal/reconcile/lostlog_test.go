package reconcile_test

import (
	"context"
	"errors"
	"io"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/decree-tx/decree/coordinator"
	ct "github.com/decree-tx/decree/coordinator/internal/coordinatortest"
	"github.com/decree-tx/decree/fsm/support/async"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/participanttest"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

// These tests need faults of the log. Package node has the other tests of R19.

// oneRow is a driver whose databases all have the same committed row. It is also the RecoveryState.
type oneRow struct {
	participants.Driver
	mu        sync.Mutex
	log       *ct.MemLog
	row       txn.TxID
	state     txn.Recovery
	recordErr error
	delay     time.Duration // of each query
	// If set, the row is listed without its status, and this is called for each branch that is checked.
	checked func(participants.Branch)
}

func runWithRow(t *testing.T, scenario func(r *ct.Rig, x *oneRow)) {
	x := &oneRow{}
	wrap := func(d participants.Driver) participants.Driver {
		x.Driver = d
		return x
	}
	ct.RunWithDriver(t, coordinator.Config{Recovery: x}, false, wrap, func(r *ct.Rig) {
		r.Depose()
		x.log, x.row = r.Log, r.NewID()
		scenario(r, x)
	})
}

func (*oneRow) Traits() participants.Traits { return participants.Traits{Markers: true} }

func (*oneRow) ForgottenRun(txn.Owner, string) *txn.Transaction { return nil }

func (*oneRow) BeganSince(txn.Time) bool { return true }

func (x *oneRow) DecidedWithoutBranches(txn.TxID) (page []*txn.Transaction, next txn.TxID) {
	if tx, known := x.log.Transaction(x.row); known && tx.MayHaveMoreBranches() {
		page = append(page, tx)
	}
	return page, next
}

func (x *oneRow) Recovery() txn.Recovery {
	x.mu.Lock()
	defer x.mu.Unlock()
	state := x.state
	if x.log != nil {
		if tx, known := x.log.Transaction(x.row); known && tx.MayHaveMoreBranches() {
			state.Scan.LastDecided = max(tx.Decided.Index, 1)
		}
	}
	return state
}

func (x *oneRow) Record(_ context.Context, _ uint64, c txn.RecoveryCommand) error {
	x.mu.Lock()
	defer x.mu.Unlock()
	if x.recordErr == nil {
		_, x.state = c.Apply(x.log.Cluster(), x.state)
	}
	return x.recordErr
}

func (x *oneRow) failRecords(err error) {
	x.mu.Lock()
	defer x.mu.Unlock()
	x.recordErr = err
}

// prepareUnlisted prepares the row's transaction at the database "b", and at "c", which cannot list its branches.
func (x *oneRow) prepareUnlisted(r *ct.Rig, shared bool) {
	x.state.Scan = txn.Scan{Required: true, Shared: shared}
	r.Drivers["service"] = r.Fakes
	r.Log.Registrations["c"] = participants.Registration{Name: "c", Driver: "service", Revision: 1}
	r.Fakes["c"].Mute(true)
	r.Fakes["b"].Stage(r.Branch(x.row, 2))
	r.Fakes["c"].Stage(r.Branch(x.row, 3))
}

func (x *oneRow) Open(ctx context.Context, r participants.Registration, log hclog.Logger) (participants.Participant, error) {
	p, err := x.Driver.Open(ctx, r, log)
	if x.checked != nil {
		return unknownRowDatabase{oneRowDatabase{p, x.row, x.delay}, x.checked}, err
	}
	return oneRowDatabase{p, x.row, x.delay}, err
}

type unknownRowDatabase struct {
	oneRowDatabase
	checked func(participants.Branch)
}

func (d unknownRowDatabase) Markers(context.Context, participants.MarkerQuery) (participants.MarkerPage, error) {
	return participants.MarkerPage{Rows: []participants.Marker{{TxID: d.row, Number: 1, Status: participants.StatusUnknown}}}, nil
}

func (d unknownRowDatabase) CheckCommits(_ context.Context, branches []participants.Branch) ([]participants.Status, error) {
	for _, b := range branches {
		d.checked(b)
	}
	return slices.Repeat([]participants.Status{participants.StatusAborted}, len(branches)), nil
}

type oneRowDatabase struct {
	participants.Participant
	row   txn.TxID
	delay time.Duration
}

func (oneRowDatabase) RaiseFence(context.Context, participants.Branch) error { return nil }

func (d oneRowDatabase) Markers(ctx context.Context, _ participants.MarkerQuery) (participants.MarkerPage, error) {
	async.Sleep(ctx, d.delay)
	return participants.MarkerPage{Rows: []participants.Marker{{TxID: d.row, Number: 1, Status: participants.StatusCommitted}}}, nil
}

func TestDeposedLeaderReportsNoUnknownRow(t *testing.T) {
	for _, barrier := range []error{coordinator.ErrNotLeader, nil} {
		runWithRow(t, func(r *ct.Rig, x *oneRow) {
			x.state = txn.Recovery{Stopped: r.Log.Now(), Restarted: r.Log.Now()}
			r.Log.OnBarrier = func() error { return barrier }
			r.Lead()
			time.Sleep(time.Minute)
			if found := x.Recovery().Findings; (len(found) > 0) != (barrier == nil) {
				r.T.Errorf("after a barrier that returned %v: %+v", barrier, found)
			}
		})
	}
}

func TestOperatorCannotAbortWhileAnAdoptionFails(t *testing.T) {
	runWithRow(t, func(r *ct.Rig, x *oneRow) {
		x.state.Scan.Required = true
		r.Log.InjectFaults(func(c txn.Command) ct.Fault {
			if _, adopts := c.(txn.Adopt); adopts {
				return ct.Fault{Lost: true, Err: coordinator.ErrOutcomeUnknown}
			}
			return ct.Fault{}
		})
		r.Restore(r.Save())
		abort := []txn.Command{txn.Arbitrate{ID: x.row, Decision: txn.Abort}}
		if _, err := r.Coordinator.Arbitrate(context.Background(), abort, false); !errors.Is(err, coordinator.ErrOutcomeUnknown) {
			r.T.Fatalf("got %v, want the adoption's error", err)
		}
		r.Log.InjectFaults(nil)
		if got, err := r.Coordinator.Arbitrate(context.Background(), abort, false); err != nil || got[0].Decision() != txn.Commit {
			r.T.Errorf("got %+v, %v; want the adopted commit", got, err)
		}
	})
}

func TestUnscannedHorizonAdvancesOnceTheRestoreHasExpired(t *testing.T) {
	runWithRow(t, func(r *ct.Rig, x *oneRow) {
		x.state.Scan.Required = true
		r.Log.ClusterState.Restored = txn.Restored{Epoch: r.Epoch, Until: r.Log.Now().Add(-time.Hour)}
		r.Log.ClusterState.Horizon = r.Log.Now().Add(-time.Minute)
		r.Lead()
		r.MustRun(ct.Transfer(r.NewID(), "a"), txn.Commit)
		if got := r.Fakes["a"].Calls()[0].Branch.Horizon; got != r.Log.Cluster().Horizon {
			r.T.Errorf("the prepare has the horizon %s", got.Std())
		}
	})
}

func TestScanTellsTheDriverThatABranchIsUndecided(t *testing.T) {
	runWithRow(t, func(r *ct.Rig, x *oneRow) {
		var asked atomic.Bool
		x.state.Scan, x.checked = txn.Scan{Required: true}, func(b participants.Branch) {
			if asked.Store(true); !b.Undecided {
				r.T.Errorf("%s is checked as an acknowledged commit", b.Name())
			}
		}
		r.Restore(r.Save())
		if time.Sleep(time.Minute); !asked.Load() {
			r.T.Error("the row was not checked")
		}
	})
}

func TestAdoptedCommitReachesAParticipantThatCannotList(t *testing.T) {
	for _, shared := range []bool{false, true} {
		runWithRow(t, func(r *ct.Rig, x *oneRow) {
			x.prepareUnlisted(r, shared)
			r.Restore(r.Save())
			time.Sleep(time.Minute)
			list, _, _, err := r.Coordinator.Unresolved(context.Background())
			if held := r.Fakes["c"].Held(); err != nil || (len(list) == 1) != shared || held != len(list) {
				r.T.Errorf("shared: %t: %d branches are prepared, and these are unresolved: %+v, %v", shared, held, list, err)
			}
		})
	}
}

func TestNextLeaderFinishesABranchThatCannotBeListed(t *testing.T) {
	tier.From(t, tier.CI)
	for _, shared := range []bool{false, true} {
		runWithRow(t, func(r *ct.Rig, x *oneRow) {
			x.prepareUnlisted(r, shared)
			r.Fakes["c"].Script(participanttest.Commit, x.row, participanttest.Answer{Fate: participanttest.Dropped, Err: io.EOF, Stay: true})
			r.Restore(r.Save())
			time.Sleep(2 * txn.MaxSkew)
			r.Depose()
			r.Lead()
			if list, _, _, err := r.Coordinator.Unresolved(context.Background()); err != nil || (len(list) == 1) != shared || r.Fakes["b"].Held() != 0 {
				r.T.Errorf("shared: %t: unresolved: %+v, %v", shared, list, err)
			}
			if left := slices.ContainsFunc(r.Coordinator.Loads(), func(l coordinator.Load) bool { return l.LeftPrepared > 0 }); left != shared {
				r.T.Errorf("shared: %t: status shows a prepared branch: %t", shared, left)
			}
			r.MustRun(ct.Transfer(r.NewID(), "c"), txn.Commit)
			time.Sleep(time.Minute)
			r.Fakes["c"].Unscript(participanttest.Commit, x.row)
			if time.Sleep(time.Minute); r.Fakes["c"].State(r.Branch(x.row, 3)) != participants.StatusCommitted {
				r.T.Errorf("shared: %t: the commit was not retried", shared)
			}
		})
	}
}

func TestRehearsalEndsOnlyOnceThatIsLogged(t *testing.T) {
	runWithRow(t, func(r *ct.Rig, x *oneRow) {
		x.prepareUnlisted(r, true)
		x.failRecords(coordinator.ErrOutcomeUnknown)
		r.Restore(r.Save())
		time.Sleep(time.Minute + time.Second/2)
		if _, err := r.Coordinator.Arbitrate(context.Background(), []txn.Command{txn.Arbitrate{ID: x.row, Decision: txn.Commit}}, false); !errors.Is(err, coordinator.ErrOutcomeUnknown) {
			r.T.Errorf("a decision: %v", err)
		}
		x.failRecords(nil)
		if list, _, _, err := r.Coordinator.Unresolved(context.Background()); err != nil || len(list) != 1 || len(list[0].Evidence) != 1 || list[0].Evidence[0].Participant != "c" {
			r.T.Errorf("unresolved: %+v, %v; want only the branch at c", list, err)
		}
		r.Arbitrate(txn.Commit, x.row)
	})
}

func TestDecisionWithoutAScanNeedsNoRecoveryCommand(t *testing.T) {
	runWithRow(t, func(r *ct.Rig, x *oneRow) {
		x.prepareUnlisted(r, true)
		x.state.Scan.Required = false
		x.failRecords(errors.New("the log is full"))
		r.Restore(r.Save())
		if r.Arbitrate(txn.Commit, x.row); r.Fakes["b"].Held()+r.Fakes["c"].Held() != 0 {
			r.T.Error("a branch is still prepared")
		}
	})
}

func TestServiceDoesNotWaitForTheChecksOfDatabases(t *testing.T) {
	runWithRow(t, func(r *ct.Rig, x *oneRow) {
		x.prepareUnlisted(r, false)
		x.state = txn.Recovery{Stopped: r.Log.Now(), Restarted: r.Log.Now()}
		x.delay = time.Second
		r.Fakes["c"].Script(participanttest.Recover, participanttest.AnyTx, participanttest.Answer{Err: errors.ErrUnsupported, Stay: true})
		r.Lead()
		began := time.Now() // The time is virtual.
		if r.MustRun(ct.Transfer(r.NewID(), "c"), txn.Commit); time.Since(began) > 100*time.Millisecond {
			r.T.Errorf("waited for %s", time.Since(began))
		}
	})
}
