package mysql

import (
	"fmt"
	"testing"

	"github.com/decree-tx/decree/participants/participanttest/poll"
)

func TestAbortInterruptsARunningPrepare(t *testing.T) {
	t.Parallel()
	b := sharedDatabase(t)
	p := b.open(t, `, "lock_timeout": "10m"`)
	release := b.block(t, "x")
	defer release()
	branch := branchOf(add("x"))
	voted := make(chan error, 1)
	go func() {
		v, err := p.Prepare(callContext(t), branch)
		if err == nil {
			err = fmt.Errorf("voted %s", v.Kind)
		} else {
			err = nil
		}
		voted <- err
	}()
	poll.Until(t, "the branch to wait for the lock", func() bool {
		return b.number(t, "SELECT variable_value FROM /*M! information_schema.global_status */ /*!80000 performance_schema.global_status */ WHERE variable_name = 'INNODB_ROW_LOCK_CURRENT_WAITS'") > 0
	})
	mustAbort(t, p, branch)
	if err := <-voted; err != nil {
		t.Errorf("the interrupted prepare has %v", err)
	}
	mustRefuse(t, p, branch)
}
