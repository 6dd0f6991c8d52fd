package coordinator_test

import (
	"strings"
	"testing"

	"github.com/decree-tx/decree/coordinator"
	ct "github.com/decree-tx/decree/coordinator/internal/coordinatortest"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/participanttest"
)

func TestResultThatCannotBeStoredAborts(t *testing.T) {
	for size, want := range map[int]txn.Decision{txn.MaxResult: txn.Commit, txn.MaxResult + 1: txn.Abort} {
		ct.RunWithDriver(t, coordinator.Config{}, false, func(d participants.Driver) participants.Driver { return d }, func(r *ct.Rig) {
			r.Fakes["a"].Script(participanttest.Prepare, participanttest.AnyTx, participanttest.Answer{Vote: yesWith(strings.Repeat("x", size))})
			r.MustRun(ct.Transfer(r.NewID(), "a"), want)
		})
	}
}
