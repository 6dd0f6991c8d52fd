package coordinator

import (
	"context"
	"slices"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
)

// This file validates the reads of serializable branches (R17). drive.Drive decides when.

// serializable implements [drive.Policy.Serializable]. mu is held.
func (t *term) serializable(participant string) bool {
	q := t.queue(participant)
	q.readRegistration()
	return q.validate
}

// startValidation validates branches in the background, and passes the result to the drive.Drive. mu is held.
func (d *txDrive) startValidation(numbers []int) {
	t, branches := d.t, d.Branches()
	t.Go(func() {
		why, err := t.checkPrepared(t.Ctx, d.id, branches, numbers, validate)
		t.mu.Lock()
		defer t.mu.Unlock()
		if err != nil || t.ended || d.Stopped() || d.Decided() {
			return
		}
		if why.Code != txn.ReasonNone {
			d.writeHeldStaging()
		}
		d.carryOut(d.OnValidated(why), nil)
	})
}

// validateForSeal validates a transaction whose votes are confirmed, if that lets p commit it. This saves a block
// a second log entry. It returns the branches that it has validated, and the reason to abort if there is one.
func (d *txDrive) validateForSeal(ctx context.Context, p txn.Prepare) (numbers []int, why txn.Reason, err error) {
	p.Branches = slices.Clone(p.Branches)
	for i, b := range p.Branches { // whether p can commit depends on these modes, which writeSeal sets later
		r, _ := d.t.View.Participant(b.Participant)
		p.Branches[i].Mode = r.Mode
	}
	d.t.mu.Lock()
	numbers, branches := d.ToValidate(p), d.Branches()
	d.t.mu.Unlock()
	if len(numbers) > 0 {
		why, err = d.t.checkPrepared(ctx, d.id, branches, numbers, validate)
	}
	return numbers, why, err
}

func validate(ctx context.Context, p participants.Participant, b participants.Branch) (participants.Vote, error) {
	if validator, ok := p.(participants.Validator); ok {
		return validator.Validate(ctx, b)
	}
	return participants.No("the participant is registered as serializable, but cannot validate a branch"), nil
}
