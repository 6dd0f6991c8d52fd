// Package stub has participants that keep no state. A test that needs one that follows the contract
// uses participanttest.Fake.
package stub

import (
	"context"

	"github.com/hashicorp/go-hclog"

	"github.com/decree-tx/decree/participants"
)

// Yes is a participant that votes yes, and whose other calls succeed at once. It is also its own
// driver. A type that embeds it replaces the methods that its test is about, and Open if it is used as a driver.
type Yes struct{}

// Check implements participants.Driver.
func (Yes) Check([]byte) error { return nil }

// Open implements participants.Driver.
func (Yes) Open(context.Context, participants.Registration, hclog.Logger) (participants.Participant, error) {
	return Yes{}, nil
}

// Prepare implements participants.Participant.
func (Yes) Prepare(context.Context, participants.Branch) (participants.Vote, error) {
	return participants.Yes(), nil
}

// Commit implements participants.Participant.
func (Yes) Commit(context.Context, participants.Branch) error { return nil }

// Abort implements participants.Participant.
func (Yes) Abort(context.Context, participants.Branch) error { return nil }

// Recover implements participants.Participant, and lists no branches.
func (Yes) Recover(context.Context, string) ([]participants.Branch, error) { return nil, nil }

// Recovers implements participants.Participant.
func (Yes) Recovers() bool { return true }

// Close implements participants.Participant.
func (Yes) Close() error { return nil }

// Funcs is a participant whose methods a test supplies. A call without a function panics, except that
// Recover then lists no branches.
type Funcs struct {
	OnPrepare  func(context.Context, participants.Branch) (participants.Vote, error)
	OnCommit   func(context.Context, participants.Branch) error
	OnAbort    func(context.Context, participants.Branch) error
	OnRecover  func(context.Context, string) ([]participants.Branch, error)
	OnStatus   func(context.Context, participants.Branch) (participants.Status, error)
	CanRecover bool
}

// Prepare implements participants.Participant.
func (f *Funcs) Prepare(ctx context.Context, b participants.Branch) (participants.Vote, error) {
	return f.OnPrepare(ctx, b)
}

// Commit implements participants.Participant.
func (f *Funcs) Commit(ctx context.Context, b participants.Branch) error { return f.OnCommit(ctx, b) }

// Abort implements participants.Participant.
func (f *Funcs) Abort(ctx context.Context, b participants.Branch) error { return f.OnAbort(ctx, b) }

// Recover implements participants.Participant.
func (f *Funcs) Recover(ctx context.Context, cluster string) ([]participants.Branch, error) {
	if f.OnRecover == nil {
		return nil, nil
	}
	return f.OnRecover(ctx, cluster)
}

// Status implements participants.StatusReporter.
func (f *Funcs) Status(ctx context.Context, b participants.Branch) (participants.Status, error) {
	return f.OnStatus(ctx, b)
}

// Recovers implements participants.Participant.
func (f *Funcs) Recovers() bool { return f.CanRecover }

// Close implements participants.Participant.
func (*Funcs) Close() error { return nil }
