package coordinator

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

	"github.com/decree-tx/decree/fsm/support/async"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/participanttest"
)

// These tests need faults of the log. Package node has the other tests of R19.

// oneRow is a driver whose databases all have the same committed row. It is also the RecoveryState.
type oneRow struct {
	participants.Driver
	mu        sync.Mutex
	log       *memLog
	row       txn.TxID
	state     txn.Recovery
	recordErr error
	upgrading bool          // the log cannot take found branches yet
	delay     time.Duration // of each query
	// If set, the row is listed without its status, and this is called for each branch that is checked.
	checked func(participants.Branch)
}

func runWithRow(t *testing.T, scenario func(r *rig, x *oneRow)) {
	x := &oneRow{}
	wrap := func(d participants.Driver) participants.Driver {
		x.Driver = d
		return x
	}
	runWithDriver(t, Config{Recovery: x}, false, wrap, func(r *rig) {
		r.depose()
		x.log, x.row = r.log, r.id()
		scenario(r, x)
	})
}

func (*oneRow) Traits() participants.Traits { return participants.Traits{Markers: true} }

func (*oneRow) ForgottenRun(txn.Owner, string) *txn.Transaction { return nil }

func (*oneRow) BeganSince(txn.Time) bool { return true }

func (x *oneRow) AllowsEvidence() bool { return !x.upgrading }

func (*oneRow) TryToAllowEvidence(context.Context) {}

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
	if x.log != nil && !x.upgrading {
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
func (x *oneRow) prepareUnlisted(r *rig, shared bool) {
	x.state.Scan = txn.Scan{Required: true, Shared: shared}
	r.drivers["service"] = r.fakes
	r.log.participants["c"] = participants.Registration{Name: "c", Driver: "service", Revision: 1}
	r.fakes["c"].Mute(true)
	r.fakes["b"].Stage(r.branch(x.row, 2))
	r.fakes["c"].Stage(r.branch(x.row, 3))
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
	for _, barrier := range []error{ErrNotLeader, nil} {
		runWithRow(t, func(r *rig, x *oneRow) {
			x.state = txn.Recovery{Stopped: r.log.Now(), Restarted: r.log.Now()}
			r.log.barrier = func() error { return barrier }
			r.lead()
			time.Sleep(time.Minute)
			if found := x.Recovery().Findings; (len(found) > 0) != (barrier == nil) {
				r.t.Errorf("after a barrier that returned %v: %+v", barrier, found)
			}
		})
	}
}

func TestOperatorCannotAbortWhileAnAdoptionFails(t *testing.T) {
	runWithRow(t, func(r *rig, x *oneRow) {
		x.state.Scan.Required = true
		r.log.injectFaults(func(c txn.Command) fault {
			if _, adopts := c.(txn.Adopt); adopts {
				return fault{lost: true, err: ErrOutcomeUnknown}
			}
			return fault{}
		})
		r.restore(r.save())
		abort := []txn.Command{txn.Arbitrate{ID: x.row, Decision: txn.Abort}}
		if _, err := r.c.Arbitrate(context.Background(), abort, false); !errors.Is(err, ErrOutcomeUnknown) {
			r.t.Fatalf("got %v, want the adoption's error", err)
		}
		r.log.injectFaults(nil)
		if got, err := r.c.Arbitrate(context.Background(), abort, false); err != nil || got[0].Decision() != txn.Commit {
			r.t.Errorf("got %+v, %v; want the adopted commit", got, err)
		}
	})
}

func TestUnscannedHorizonAdvancesOnceTheRestoreHasExpired(t *testing.T) {
	runWithRow(t, func(r *rig, x *oneRow) {
		x.state.Scan.Required = true
		r.log.cluster.Restored = txn.Restored{Epoch: r.epoch, Until: r.log.Now().Add(-time.Hour)}
		r.log.cluster.Horizon = r.log.Now().Add(-time.Minute)
		r.lead()
		r.mustRun(transfer(r.id(), "a"), txn.Commit)
		if got := r.fakes["a"].Calls()[0].Branch.Horizon; got != r.log.Cluster().Horizon {
			r.t.Errorf("the prepare has the horizon %s", got.Std())
		}
	})
}

func TestScanTellsTheDriverThatABranchIsUndecided(t *testing.T) {
	runWithRow(t, func(r *rig, x *oneRow) {
		var asked atomic.Bool
		x.state.Scan, x.checked = txn.Scan{Required: true}, func(b participants.Branch) {
			if asked.Store(true); !b.Undecided {
				r.t.Errorf("%s is checked as an acknowledged commit", b.Name())
			}
		}
		r.restore(r.save())
		if time.Sleep(time.Minute); !asked.Load() {
			r.t.Error("the row was not checked")
		}
	})
}

func TestAdoptedCommitReachesAParticipantThatCannotList(t *testing.T) {
	for _, c := range []struct{ shared, upgrading bool }{{}, {shared: true}, {upgrading: true}} {
		runWithRow(t, func(r *rig, x *oneRow) {
			shared := c.shared
			x.upgrading = c.upgrading
			x.prepareUnlisted(r, shared)
			r.restore(r.save())
			time.Sleep(time.Minute)
			list, _, _, err := r.c.Unresolved(context.Background())
			if held := r.fakes["c"].Held(); err != nil || (len(list) == 1) != shared || held != len(list) {
				r.t.Errorf("shared: %t: %d branches are prepared, and these are unresolved: %+v, %v", shared, held, list, err)
			}
		})
	}
}

func TestNextLeaderFinishesABranchThatCannotBeListed(t *testing.T) {
	for _, shared := range []bool{false, true} {
		runWithRow(t, func(r *rig, x *oneRow) {
			x.prepareUnlisted(r, shared)
			r.fakes["c"].Script(participanttest.Commit, x.row, participanttest.Answer{Fate: participanttest.Dropped, Err: io.EOF, Stay: true})
			r.restore(r.save())
			time.Sleep(2 * txn.MaxSkew)
			r.depose()
			r.lead()
			if list, _, _, err := r.c.Unresolved(context.Background()); err != nil || (len(list) == 1) != shared || r.fakes["b"].Held() != 0 {
				r.t.Errorf("shared: %t: unresolved: %+v, %v", shared, list, err)
			}
			if left := slices.ContainsFunc(r.c.Loads(), func(l Load) bool { return l.LeftPrepared > 0 }); left != shared {
				r.t.Errorf("shared: %t: status shows a prepared branch: %t", shared, left)
			}
			r.mustRun(transfer(r.id(), "c"), txn.Commit)
			time.Sleep(time.Minute)
			r.fakes["c"].Unscript(participanttest.Commit, x.row)
			if time.Sleep(time.Minute); r.fakes["c"].State(r.branch(x.row, 3)) != participants.StatusCommitted {
				r.t.Errorf("shared: %t: the commit was not retried", shared)
			}
		})
	}
}

func TestRehearsalEndsOnlyOnceThatIsLogged(t *testing.T) {
	runWithRow(t, func(r *rig, x *oneRow) {
		x.prepareUnlisted(r, true)
		x.failRecords(ErrOutcomeUnknown)
		r.restore(r.save())
		time.Sleep(time.Minute + time.Second/2)
		if _, err := r.c.Arbitrate(context.Background(), []txn.Command{txn.Arbitrate{ID: x.row, Decision: txn.Commit}}, false); !errors.Is(err, ErrOutcomeUnknown) {
			r.t.Errorf("a decision: %v", err)
		}
		x.failRecords(nil)
		if list, _, _, err := r.c.Unresolved(context.Background()); err != nil || len(list) != 1 || len(list[0].Evidence) != 1 || list[0].Evidence[0].Participant != "c" {
			r.t.Errorf("unresolved: %+v, %v; want only the branch at c", list, err)
		}
		r.arbitrate(txn.Commit, x.row)
	})
}

func TestDecisionWithoutAScanNeedsNoRecoveryCommand(t *testing.T) {
	runWithRow(t, func(r *rig, x *oneRow) {
		x.prepareUnlisted(r, true)
		x.state.Scan.Required = false
		x.failRecords(errors.New("the log is full"))
		r.restore(r.save())
		if r.arbitrate(txn.Commit, x.row); r.fakes["b"].Held()+r.fakes["c"].Held() != 0 {
			r.t.Error("a branch is still prepared")
		}
	})
}

func TestServiceDoesNotWaitForTheChecksOfDatabases(t *testing.T) {
	runWithRow(t, func(r *rig, x *oneRow) {
		x.prepareUnlisted(r, false)
		x.state = txn.Recovery{Stopped: r.log.Now(), Restarted: r.log.Now()}
		x.delay = time.Second
		r.fakes["c"].Script(participanttest.Recover, participanttest.AnyTx, participanttest.Answer{Err: errors.ErrUnsupported, Stay: true})
		r.lead()
		began := time.Now() // The time is virtual.
		if r.mustRun(transfer(r.id(), "c"), txn.Commit); time.Since(began) > 100*time.Millisecond {
			r.t.Errorf("waited for %s", time.Since(began))
		}
	})
}
