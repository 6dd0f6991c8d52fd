package transport

import (
	"context"
	"strings"

	"github.com/decree-tx/decree/coordinator"
	"github.com/decree-tx/decree/fsm"
	"github.com/decree-tx/decree/fsm/group"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
)

// fakeRegistrar is a Registrar with scripted results that records audit notes.
type fakeRegistrar struct {
	put      func(participants.Registration) (participants.Registration, error)
	delete   func(name string) error
	noted    []string // "who action target detail why"
	noteErrs []error  // returned by the next calls of Note
}

func (r *fakeRegistrar) Note(_ context.Context, by fsm.Operator, action, target, detail string) error {
	r.noted = append(r.noted, strings.Join([]string{by.Who, action, target, detail, by.Why}, ", "))
	if len(r.noteErrs) == 0 {
		return nil
	}
	err := r.noteErrs[0]
	r.noteErrs = r.noteErrs[1:]
	return err
}

func (r *fakeRegistrar) SetGroup(context.Context, fsm.Operator, group.Group) error {
	return coordinator.ErrNotLeader
}

func (r *fakeRegistrar) AcceptKeys(context.Context, fsm.Operator) error { return nil }

func (r *fakeRegistrar) Resolve(context.Context, fsm.Operator, txn.Resolve) (*txn.Transaction, error) {
	return nil, txn.ErrUnknown
}

func (*fakeRegistrar) Pause(context.Context, fsm.Operator, string) ([]string, error) { return nil, nil }

func (*fakeRegistrar) Resume(context.Context, fsm.Operator, string, coordinator.Resumption) ([]string, *coordinator.Verification, error) {
	return nil, nil, nil
}

func (*fakeRegistrar) VerifyCommits(context.Context, string) (coordinator.Verification, error) {
	return coordinator.Verification{}, nil
}

func (*fakeRegistrar) AcceptServer(context.Context, fsm.Operator, string) error { return nil }

func (*fakeRegistrar) ChooseServer(context.Context, fsm.Operator, string, string) error { return nil }

func (*fakeRegistrar) ServerWarning(string) string { return "" }

func (*fakeRegistrar) CommitCheckError(string) error { return nil }

func (r *fakeRegistrar) PutParticipant(_ context.Context, _ fsm.Operator, p participants.Registration) (participants.Registration, error) {
	if r.put == nil {
		p.Revision = 9
		return p, nil
	}
	return r.put(p)
}

func (r *fakeRegistrar) ReplaceParticipant(_ context.Context, by fsm.Operator, p participants.Registration) (participants.Registration, error) {
	p.Revision, p.Warnings = 10, []string{"replaced, for " + by.Why}
	return p, nil
}

func (r *fakeRegistrar) DeleteParticipant(_ context.Context, _ fsm.Operator, name string) error {
	if r.delete == nil {
		return nil
	}
	return r.delete(name)
}
