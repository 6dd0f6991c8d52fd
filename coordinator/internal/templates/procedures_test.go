//test:race

package templates_test

import (
	"context"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/decree-tx/decree/coordinator"
	ct "github.com/decree-tx/decree/coordinator/internal/coordinatortest"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
)

// procedureDatabases counts the checks for a procedure.
type procedureDatabases struct {
	ct.ConfirmingDriver
	installed, hangs bool
	checks           int
}

type procedureDatabase struct {
	participants.Participant
	driver *procedureDatabases
}

func (d *procedureDatabases) Open(ctx context.Context, r participants.Registration, log hclog.Logger) (participants.Participant, error) {
	p, err := d.ConfirmingDriver.Open(ctx, r, log)
	return procedureDatabase{p, d}, err
}

func (d *procedureDatabases) ProcedureTemplate(r participants.Registration, cluster string, number int, o participants.BranchOptions) (participants.BranchTemplate, error) {
	template, err := d.BranchTemplate(r, cluster, number, o)
	template.Begin = []string{"call"}
	return template, err
}

func (p procedureDatabase) HasProcedure(ctx context.Context) (bool, error) {
	if p.driver.checks++; p.driver.hangs {
		<-ctx.Done()
	}
	return p.driver.installed, ctx.Err()
}

func TestTemplatesCallTheProcedureOnlyWhileItIsFound(t *testing.T) {
	d := &procedureDatabases{installed: true}
	wrap := func(fakes participants.Driver) participants.Driver {
		d.ConfirmingDriver = ct.ConfirmingDriver{Driver: fakes}
		return d
	}
	ct.RunWithDriver(t, coordinator.Config{}, false, wrap, func(r *ct.Rig) {
		want := func(calls bool, checks int) {
			r.T.Helper()
			template, err := r.Coordinator.RefreshTemplate(context.Background(), []string{"a"}, participants.BranchOptions{})
			if err != nil || (template.Branches[0].Begin[0] == "call") != calls || d.checks != checks {
				r.T.Errorf("got %+v, %v after %d checks; want a call: %t, after %d", template, err, d.checks, calls, checks)
			}
		}
		abort := func() {
			res, err := r.Coordinator.Abort(context.Background(), r.BeginInteractive(), "", coordinator.WaitDelivery)
			r.MustDecide(res, err, txn.Abort)
		}
		plain := r.PreparedBlock()
		want(true, 1)
		want(true, 1)
		res, err := r.CommitBlock(plain)
		r.MustDecide(res, err, txn.Commit)
		if sql, err := r.Coordinator.BranchSQL(res.Transaction, 1, participants.BranchOptions{}); err != nil || sql.Begin[0] == "call" {
			r.T.Errorf("a branch's own statements are %q, %v", sql.Begin, err)
		}

		d.installed = false
		abort()
		want(false, 2)
		abort()
		want(false, 2)

		d.installed = true
		time.Sleep(time.Minute) // the longest that an answer is used
		want(true, 3)

		d.hangs = true
		r.Register("a", 2)
		want(false, 4)
		want(false, 4)
	})
}
