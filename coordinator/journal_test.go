package coordinator_test

import (
	"context"
	"errors"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/decree-tx/decree/coordinator"
	ct "github.com/decree-tx/decree/coordinator/internal/coordinatortest"
	"github.com/decree-tx/decree/fsm/support/async"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/participanttest"
)

// journaling makes the participant a behave like an HTTP service whose answer takes a minute. It
// notes the record that each abort finds.
type journaling struct {
	participants.Driver
	abortErr error

	mu     sync.Mutex
	aborts []string
}

func (*journaling) Traits() participants.Traits {
	return participants.Traits{KeepsJournal: func([]byte) bool { return true }}
}

func (j *journaling) Open(ctx context.Context, r participants.Registration, log hclog.Logger) (participants.Participant, error) {
	p, err := j.Driver.Open(ctx, r, log)
	if r.Name != "a" {
		return p, err
	}
	return slowService{p, j}, err
}

func (j *journaling) runScenario(t *testing.T, scenario func(r *ct.Rig)) {
	ct.RunWithDriver(t, coordinator.Config{}, false, func(d participants.Driver) participants.Driver { j.Driver = d; return j }, scenario)
}

func (j *journaling) wantAborts(t *testing.T, want ...string) {
	t.Helper()
	j.mu.Lock()
	defer j.mu.Unlock()
	if !slices.Equal(j.aborts, want) {
		t.Errorf("the aborts found %q, want %q", j.aborts, want)
	}
}

type slowService struct {
	participants.Participant
	*journaling
}

func (s slowService) Prepare(_ context.Context, b participants.Branch) (participants.Vote, error) {
	if b.Journal == nil {
		return participants.No("no journal"), nil
	}
	if err := b.Journal.Save([]byte("sent")); err != nil {
		return participants.Vote{}, err
	}
	if !async.Sleep(b.Journal.Leadership(), time.Minute) {
		return participants.Vote{}, context.Canceled
	}
	return participants.Yes(), b.Journal.Save([]byte("succeeded"))
}

func (s slowService) Abort(_ context.Context, b participants.Branch) error {
	if b.Journal != nil && b.Journal.Leadership().Err() != nil { // a leader that is stepping down may still make the call
		return context.Canceled
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	found := "no journal"
	if b.Journal != nil {
		found = string(b.Journal.Last())
	}
	s.aborts = append(s.aborts, found)
	return s.abortErr
}

// abortedByB submits a transaction that b refuses while a's prepare is in flight.
func abortedByB(r *ct.Rig) txn.TxID {
	s := ct.Transfer(r.NewID(), "a", "b")
	s.Wait = coordinator.WaitDecision
	r.Fakes["b"].Script(participanttest.Prepare, s.ID, participanttest.Answer{Vote: participants.No("sold out"), Delay: time.Second})
	r.MustRun(s, txn.Abort)
	return s.ID
}

func TestAbortWaitsForTheAnswerToAJournaledPrepare(t *testing.T) {
	j := &journaling{}
	j.runScenario(t, func(r *ct.Rig) {
		id := abortedByB(r)
		time.Sleep(30 * time.Second)
		j.wantAborts(t)
		r.WantCalls("b", id, participanttest.Prepare, participanttest.Abort)
		time.Sleep(time.Minute)
		j.wantAborts(t, "succeeded")
		if tx := r.Stored(id); tx.State != txn.Aborted || tx.Branches[0].Record != "" {
			t.Errorf("the transaction is %s with the record %q", tx.State, tx.Branches[0].Record)
		}
	})
}

func TestNewLeaderFindsTheRecordAndDamageKeepsIt(t *testing.T) {
	j := &journaling{abortErr: &participants.Heuristic{Receipt: txn.HeuristicHazard}}
	j.runScenario(t, func(r *ct.Rig) {
		id := abortedByB(r)
		r.Depose()
		r.Lead()
		time.Sleep(time.Minute)
		j.wantAborts(t, "sent")
		if tx := r.Stored(id); tx.State != txn.Aborted || tx.Branches[0].Record != "sent" {
			t.Errorf("the transaction is %s with the record %q", tx.State, tx.Branches[0].Record)
		}
		tx, err := r.Coordinator.Term().ProposeCommand(context.Background(), txn.Resolve{ID: id, Branch: 1, As: txn.Abort})
		if err != nil || tx.Branches[0].Record != "" {
			t.Errorf("after resolving: %+v, %v", tx, err)
		}
	})
}

func TestOverlappingCallsCannotBothSaveAndARestoreVoidsAnEmptyJournal(t *testing.T) {
	(&journaling{}).runScenario(t, func(r *ct.Rig) {
		id, term := r.BeginInteractive(), r.Coordinator.Term()
		for _, name := range []string{"a", "b"} {
			if _, err := r.Coordinator.Enlist(context.Background(), id, txn.NewBranch(name, nil)); err != nil {
				t.Fatal(err)
			}
		}
		first, second := term.JournalOf(id, 1, true), term.JournalOf(id, 1, true)
		if err := first.Save([]byte("sent")); err != nil {
			t.Fatal(err)
		}
		if err := second.Save([]byte("sent")); !errors.Is(err, txn.ErrRecordChanged) {
			t.Errorf("the second call got %v", err)
		}
		r.Log.Mu.Lock()
		r.Log.ClusterState.Restored.Epoch = r.Epoch + 1
		r.Log.Mu.Unlock()
		if term.JournalOf(id, 1, true) == nil || term.JournalOf(id, 2, true) != nil {
			t.Error("after a restore, only a branch that has a record may have a journal")
		}
	})
}
