package coordinator

import (
	"strings"
	"testing"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/participanttest"
)

func TestResultThatCannotBeStoredAborts(t *testing.T) {
	for size, want := range map[int]txn.Decision{txn.MaxResult: txn.Commit, txn.MaxResult + 1: txn.Abort} {
		runWithDriver(t, Config{}, false, func(d participants.Driver) participants.Driver { return d }, func(r *rig) {
			r.fakes["a"].Script(participanttest.Prepare, participanttest.AnyTx, participanttest.Answer{Vote: yesWith(strings.Repeat("x", size))})
			r.mustRun(transfer(r.id(), "a"), want)
		})
	}
}
