package reconcile

import (
	"context"
	"errors"
	"fmt"

	"github.com/decree-tx/decree/coordinator/internal/leader"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
)

// askClaimants finds out which orphans at a participant are another participant's branches, in a
// resource that is registered under both names (see [txn.Claimant]). Such a branch is left to
// the scan of its own participant, which commits it.
//
// The caller must list the participant's branches again afterwards. A branch that is still
// prepared here after the claimant has reported its end cannot be the same branch.
func (j *Job) askClaimants(ctx context.Context, q *participant, orphans []orphan) {
	unreachable := make(map[string]error) // so that each unreachable claimant causes only one timeout
	for i := range orphans {
		o := &orphans[i]
		tx, known := j.View.Transaction(o.txid)
		if !known || !tx.State.Finished() {
			continue
		}
		claimant := txn.Claimant(tx, q.name, o.number)
		if claimant == "" {
			continue
		}
		if o.ownerErr = unreachable[claimant]; o.ownerErr != nil {
			continue
		}
		switch status, err := j.statusAt(ctx, claimant, tx, o.number); {
		case errors.Is(err, errNoEvidence), errors.Is(err, errors.ErrUnsupported):
			// The claimant keeps no records. It does not list the branch, which it would if both names led to
			// the same resource.
			o.ownerErr = j.checkDistinct(q.name, claimant)
		case err != nil:
			o.ownerErr, unreachable[claimant] = err, err
		case status == participants.StatusPrepared:
			continue
		case status == participants.StatusCommitted:
			o.ownerErr = j.checkDistinct(q.name, claimant)
		default: // Its record may have expired, or the name may lead to a new resource by now.
			o.ownerErr = fmt.Errorf("%q reports the branch as %s", claimant, status)
		}
		o.disclaimed = o.ownerErr == nil
	}
}

// statusAt asks a participant for the status of its branch of a transaction.
func (j *Job) statusAt(ctx context.Context, name string, tx *txn.Transaction, number int) (participants.Status, error) {
	if _, ok := j.View.Participant(name); !ok {
		return participants.StatusUnknown, fmt.Errorf("%w %q", leader.ErrUnknownParticipant, name)
	}
	for _, e := range j.evidenceAt(ctx, name, tx.ID, tx) {
		if e.Branch == number {
			return e.Status, e.Err
		}
	}
	return participants.StatusUnknown, errNoEvidence
}

// checkDistinct returns an error if two participants are registered with the same identity.
// During a failover one of them may still reach the old primary, where the branch has committed,
// while the other reaches the promoted standby, where it is prepared.
func (j *Job) checkDistinct(name, other string) error {
	a, _ := j.View.Participant(name)
	b, _ := j.View.Participant(other)
	if a.Identity != "" && a.Identity == b.Identity {
		return fmt.Errorf("%q and %q are both registered as %s, but only %[1]q has the branch prepared", name, other, a.Identity)
	}
	return nil
}
