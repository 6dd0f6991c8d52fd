package fitness_test

import (
	"context"
	"errors"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/decree-tx/decree/coordinator"
	ct "github.com/decree-tx/decree/coordinator/internal/coordinatortest"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/participanttest"
)

// findingDriver gives the fake a, and no other, the findings that a test sets.
type findingDriver struct {
	participants.Driver

	mu     sync.Mutex
	found  []participants.Finding
	err    error
	checks int
}

func (*findingDriver) Traits() participants.Traits {
	return participants.Traits{Findings: []string{"relaxed"}}
}

func (d *findingDriver) Open(ctx context.Context, r participants.Registration, log hclog.Logger) (participants.Participant, error) {
	p, err := d.Driver.Open(ctx, r, log)
	if r.Name != "a" {
		return p, err
	}
	return checkedParticipant{p, d}, err
}

func (d *findingDriver) set(err error, found ...participants.Finding) (checks int) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.found, d.err = found, err
	return d.checks
}

type checkedParticipant struct {
	participants.Participant
	of *findingDriver
}

func (p checkedParticipant) CheckFitness(context.Context) ([]participants.Finding, error) {
	p.of.mu.Lock()
	defer p.of.mu.Unlock()
	p.of.checks++
	return p.of.found, p.of.err
}

var relaxed = participants.Finding{Name: "relaxed", Detail: "a crash can lose commits"}

func runWithFindings(t *testing.T, scenario func(*ct.Rig, *findingDriver)) {
	d := &findingDriver{}
	ct.RunWithDriver(t, coordinator.Config{}, false, func(inner participants.Driver) participants.Driver {
		d.Driver = inner
		return d
	}, func(r *ct.Rig) { scenario(r, d) })
}

const checkInterval, checkPoll = 2 * time.Second, time.Second

func awaitFitnessCheck() { time.Sleep(checkInterval + 2*checkPoll) }

func wantUnfit(r *ct.Rig) {
	r.T.Helper()
	id := r.NewID()
	_, err := r.Run(context.Background(), ct.Transfer(id, "b", "a"))
	if busy, ok := errors.AsType[*coordinator.BusyError](err); !ok || busy.Participant != "a" || !strings.Contains(busy.What, relaxed.Name) {
		r.T.Fatalf("got %v, want BUSY because of the finding", err)
	}
	r.WantCalls("b", id)
}

func TestFindingStopsNewWorkButNotDeliveries(t *testing.T) {
	runWithFindings(t, func(r *ct.Rig, d *findingDriver) {
		owed := r.NewID()
		r.Fakes["a"].Script(participanttest.Commit, owed, participanttest.Answer{Delay: time.Minute}, participanttest.Answer{})
		r.Submit(context.Background(), ct.Transfer(owed, "a", "b"))
		r.Stored(owed)
		d.set(nil, relaxed)
		awaitFitnessCheck()
		wantUnfit(r)
		r.MustRun(ct.Transfer(r.NewID(), "b", "c"), txn.Commit)
		time.Sleep(time.Minute)
		if got := r.Fakes["a"].State(r.Branch(owed, 1)); got != participants.StatusCommitted {
			t.Errorf("the branch that was owed a commit is %s", got)
		}

		d.set(errors.New("no answer"))
		awaitFitnessCheck()
		wantUnfit(r)

		d.set(nil)
		awaitFitnessCheck()
		r.MustRun(ct.Transfer(r.NewID(), "a", "b"), txn.Commit)
	})
}

func TestNewLeaderChecksFitnessBeforeItsFirstPrepare(t *testing.T) {
	runWithFindings(t, func(r *ct.Rig, d *findingDriver) {
		r.Depose()
		d.set(nil, relaxed)
		r.Lead()
		id := r.NewID()
		if why := r.MustRun(ct.Transfer(id, "a"), txn.Abort).Transaction.Reason; why.Code != txn.ReasonUnavailable || !strings.Contains(why.Detail, relaxed.Name) {
			t.Errorf("the reason is %s", why)
		}
		if n := r.Fakes["a"].Count(participanttest.Prepare, id); n > 0 {
			t.Errorf("the participant got %d prepares", n)
		}
	})
}

func TestLatentAndAcceptedFindingsStopNothing(t *testing.T) {
	runWithFindings(t, func(r *ct.Rig, d *findingDriver) {
		d.set(nil, participants.Finding{Name: "relaxed", Latent: true})
		awaitFitnessCheck()
		r.MustRun(ct.Transfer(r.NewID(), "a", "b"), txn.Commit)

		d.set(nil, relaxed)
		awaitFitnessCheck()
		wantUnfit(r)
		r.Log.Mu.Lock()
		r.Log.Registrations["a"] = participants.Registration{Name: "a", Driver: "fake", Revision: 2, Config: []byte(`{"accept": ["relaxed"]}`)}
		r.Log.Mu.Unlock()
		r.MustRun(ct.Transfer(r.NewID(), "a", "b"), txn.Commit)
		if found, err := r.Coordinator.Check(context.Background(), "a"); err != nil || len(found.Findings) != 1 || !found.Findings[0].Accepted {
			t.Errorf("the check returned %+v, %v", found, err)
		}
		d.set(nil)
		if found, err := r.Coordinator.Check(context.Background(), "a"); err != nil || len(found.Findings) != 1 || !found.Findings[0].Accepted {
			t.Errorf("without the cause, the check returned %+v, %v", found, err)
		}
	})
}

func TestPreparesShareAFitnessCheck(t *testing.T) {
	runWithFindings(t, func(r *ct.Rig, d *findingDriver) {
		var all []*ct.Pending
		for range 20 {
			all = append(all, r.Submit(context.Background(), ct.Transfer(r.NewID(), "a")))
		}
		for _, w := range all {
			r.MustEnd(w, txn.Commit)
		}
		if checks := d.set(nil); checks != 1 {
			t.Errorf("20 prepares caused %d checks", checks)
		}
	})
}
