package coordinator

import (
	"testing"
	"time"

	"github.com/decree-tx/decree/coordinator/internal/leader"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
)

func TestLateDamageIsNotMistakenForATimeout(t *testing.T) {
	damage := &participants.Heuristic{Receipt: txn.HeuristicAbort}
	limit := &timeoutError{time.Second, "delivery-timeout"}
	if err := limit.annotate(damage); leader.DamageIn(err) != damage {
		t.Errorf("the report is lost in %v", err)
	}
}
