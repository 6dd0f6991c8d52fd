package coordinatortest

import (
	"errors"
	"slices"
	"testing"
	"time"

	"github.com/decree-tx/decree/coordinator"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/participanttest"
)

// WantCalls checks the calls that a participant received for a transaction, in
// order.
func (r *Rig) WantCalls(name string, id txn.TxID, want ...participanttest.Op) {
	r.T.Helper()
	var got []participanttest.Op
	for _, c := range r.Fakes[name].Calls() {
		if c.Branch.TxID == id && c.Op != participanttest.Recover {
			got = append(got, c.Op)
		}
	}
	if !slices.Equal(got, want) {
		r.T.Errorf("%s was called %v, want %v", name, got, want)
	}
}

// WantBusy checks that a call was refused with a delay after which to try again.
func WantBusy(t testing.TB, what string, err error) {
	t.Helper()
	var busy *coordinator.BusyError
	if !errors.As(err, &busy) || busy.RetryAfter <= 0 {
		t.Errorf("%s: got %v, want a BusyError with a delay", what, err)
	}
}

// WantAfterScans waits for two orphan scans, and checks the status of a branch.
func (r *Rig) WantAfterScans(name string, b participants.Branch, want participants.Status) {
	r.T.Helper()
	time.Sleep(2 * r.Config.ScanInterval)
	if got := r.Fakes[name].State(b); got != want {
		r.T.Errorf("the branch at %s is %s, want %s", name, got, want)
	}
}
