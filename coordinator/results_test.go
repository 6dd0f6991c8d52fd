package coordinator

import (
	"strings"
	"testing"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/participanttest"
)

type policyDriver struct {
	participants.Driver
	policy participants.ResultPolicy
}

func (d policyDriver) Traits() participants.Traits {
	return participants.Traits{ResultPolicy: d.policy}
}

func TestResultThatCannotBeStoredFollowsThePolicy(t *testing.T) {
	large := strings.Repeat("x", txn.MaxResult+1)
	for name, tt := range map[string]struct {
		policy participants.ResultPolicy
		result string
		want   txn.Decision
		stored string
	}{
		"required, too large": {participants.ResultRequired, large, txn.Abort, ""},
		"optional, too large": {participants.ResultOptional, large, txn.Commit, ""},
		"optional, fits":      {participants.ResultOptional, "ok", txn.Commit, "ok"},
	} {
		t.Run(name, func(t *testing.T) {
			withPolicy := func(d participants.Driver) participants.Driver { return policyDriver{d, tt.policy} }
			runWithDriver(t, Config{}, false, withPolicy, func(r *rig) {
				r.fakes["a"].Script(prepareOp, participanttest.AnyTx, participanttest.Answer{Vote: yesWith(tt.result)})
				res := r.mustRun(transfer(r.id(), "a"), tt.want)
				if got := string(res.Transaction.Result(1)); got != tt.stored {
					t.Errorf("the stored result is %.20q, want %q", got, tt.stored)
				}
			})
		})
	}
}
