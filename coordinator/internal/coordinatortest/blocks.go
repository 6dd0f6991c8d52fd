package coordinatortest

import (
	"context"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/decree-tx/decree/coordinator"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
)

// PreparedBlock returns the opening of a block that has prepared its branches at a and b without a call.
func (r *Rig) PreparedBlock() coordinator.Opening {
	r.T.Helper()
	o := coordinator.Opening{ID: r.NewID(), Secret: SomeSecret, External: []string{"a", "b"}, Timeout: 3 * time.Second}
	template, err := r.Coordinator.Template(o.External, participants.BranchOptions{})
	if o.StartedFrom = template.ID; err != nil || template.ID == "" {
		r.T.Fatalf("the template is %+v, %v", template, err)
	}
	for i, name := range o.External {
		r.Fakes[name].Stage(r.Branch(o.ID, i+1))
	}
	return o
}

// CommitBlock is a Commit request that carries its Begin.
func (r *Rig) CommitBlock(o coordinator.Opening, added ...txn.Branch) (coordinator.Result, error) {
	if err := r.Coordinator.Start(context.Background(), o); err != nil {
		return coordinator.Result{}, err
	}
	votes := []txn.BranchVote{{Branch: 1, Vote: txn.VoteCommit}, {Branch: 2, Vote: txn.VoteCommit}}
	return r.Coordinator.Seal(context.Background(), txn.Prepare{ID: o.ID, Votes: votes, Branches: added}, coordinator.WaitDelivery)
}

// WantBlock checks the status of each branch of a block.
func (r *Rig) WantBlock(o coordinator.Opening, want participants.Status) {
	r.T.Helper()
	synctest.Wait()
	for i, name := range o.External {
		if got := r.Fakes[name].State(r.Branch(o.ID, i+1)); got != want {
			r.T.Errorf("the branch at %s is %s, want %s", name, got, want)
		}
	}
}

// InBackground starts a call, and returns once it is blocked. The result waits for its error.
func InBackground[T any](call func() (T, error)) (wait func() error) {
	done := make(chan error, 1)
	go func() {
		_, err := call()
		done <- err
	}()
	synctest.Wait()
	return func() error { return <-done }
}

// BeginInteractive opens an interactive transaction with a long timeout.
func (r *Rig) BeginInteractive() txn.TxID {
	r.T.Helper()
	id := r.NewID()
	if _, err := r.Coordinator.Open(context.Background(), coordinator.Opening{ID: id, Secret: SomeSecret, Timeout: time.Hour}); err != nil {
		r.T.Fatal(err)
	}
	return id
}

// SomeSecret and OtherSecret are valid secrets of interactive transactions.
const SomeSecret, OtherSecret = "0123456789abcdef", "fedcba9876543210"

// ConfirmingDriver makes fakes confirm votes, as SQL databases do. Confirmations at c hang.
type ConfirmingDriver struct{ participants.Driver }

// Open implements participants.Driver.
func (d ConfirmingDriver) Open(ctx context.Context, r participants.Registration, log hclog.Logger) (participants.Participant, error) {
	p, err := d.Driver.Open(ctx, r, log)
	return ConfirmingFake{p, r.Name == "c"}, err
}

// ConfirmingFake is a participant of ConfirmingDriver.
type ConfirmingFake struct {
	participants.Participant
	hangs bool
}

// ConfirmPrepared implements participants.Confirmer.
func (d ConfirmingFake) ConfirmPrepared(ctx context.Context, b participants.Branch) (participants.Vote, error) {
	if d.hangs {
		<-ctx.Done()
		return participants.Vote{}, ctx.Err()
	}
	status, err := d.Participant.(participants.StatusReporter).Status(ctx, b)
	if status != participants.StatusPrepared {
		return participants.No("the branch is not prepared"), err
	}
	return participants.Yes(), err
}

// RunWithDatabases runs a scenario with ConfirmingDriver.
func RunWithDatabases(t *testing.T, scenario func(r *Rig)) {
	RunWithDriver(t, coordinator.Config{}, false, func(d participants.Driver) participants.Driver { return ConfirmingDriver{d} }, scenario)
}

// BranchTemplate implements participants.SQLDriver.
func (ConfirmingDriver) BranchTemplate(r participants.Registration, _ string, number int, o participants.BranchOptions) (participants.BranchTemplate, error) {
	begin := fmt.Sprint("begin {txid} ", number, r.Revision, o)
	return participants.BranchTemplate{BranchSQL: participants.BranchSQL{Dialect: "postgres", Begin: []string{begin}}, Scope: r.Identity, Serializable: r.Config != nil}, nil
}
