package coordinatortest

import (
	"context"
	"errors"
	"testing/synctest"
	"time"

	"github.com/decree-tx/decree/coordinator"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants/participanttest"
)

// ErrRejected is the error of a participant that refuses a delivery.
var ErrRejected = errors.New("no such account")

// CommitUndeliverable commits n transactions whose delivery to a always fails in the given way.
func (r *Rig) CommitUndeliverable(n int, a participanttest.Answer) (ids []coordinator.BranchID) {
	a.Fate, a.Stay = participanttest.Dropped, true
	for i := range n {
		s := Transfer(IDAt(time.Now(), 0), "a", "b")
		s.ID[12], s.ID[13], s.Wait = byte((i+1)>>8), byte(i+1), coordinator.WaitDecision
		r.Fakes["a"].Script(participanttest.Commit, s.ID, a)
		r.MustRun(s, txn.Commit)
		ids = append(ids, coordinator.BranchID{ID: s.ID, Branch: 1})
	}
	return ids
}

// LoadOfA waits until all goroutines are idle, and returns the load of the participant a.
func (r *Rig) LoadOfA() coordinator.Load {
	synctest.Wait()
	for _, l := range r.Coordinator.Loads() {
		if l.Participant == "a" {
			return l
		}
	}
	return coordinator.Load{}
}

// Resend sends a delivery again as an operator would, and gives it a minute to end.
func (r *Rig) Resend(id txn.TxID, branch int) error {
	skipped, err := r.Coordinator.ResendDeliveries(context.Background(), []coordinator.BranchID{{ID: id, Branch: branch}}, false)
	time.Sleep(time.Minute)
	return errors.Join(append(skipped, err)...)
}

// ErrDown is the error of a participant that cannot be reached.
var ErrDown = errors.New("connection refused")
