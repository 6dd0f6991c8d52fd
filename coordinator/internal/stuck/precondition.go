package stuck

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/decree-tx/decree/fsm/support/async"
	"github.com/decree-tx/decree/fsm/txn"
)

// An operator resends or resolves a delivery after checking what it has done, but decree keeps retrying meanwhile.
// Each action therefore has a precondition: the version of the delivery that the operator saw, or else the version
// when the action arrived. The action waits for an attempt in progress, and is proposed under the same lock that
// compares the versions. Attempts that certainly had no effect leave the version unchanged.

// ErrChanged is wrapped by the errors that reject an operator's action because of something that the operator
// has not seen.
var ErrChanged = errors.New("check the delivery with decree delivery show and at the participant before you try again")

var (
	errAttempting    = fmt.Errorf("an attempt is in progress; %w", ErrChanged)
	errUnseenAttempt = fmt.Errorf("an attempt that you have not seen may have taken effect; %w", ErrChanged)
	errUnseenChange  = fmt.Errorf("the delivery was resent or has ended since you saw it; %w", ErrChanged)
)

const (
	// attemptWait is how long an action waits for an attempt in progress, and for its receipt to be logged,
	// which can take a second.
	attemptWait         = 2 * time.Second
	attemptPollInterval = 20 * time.Millisecond
)

// Version identifies what may have happened to a delivery so far.
type Version struct {
	resends  uint32
	receipt  txn.Receipt
	attempts attemptsInDoubt
}

// attemptsInDoubt counts one leader's failed attempts that may have taken effect. It is zero except for a pending
// request to a service.
type attemptsInDoubt struct {
	epoch uint64
	count uint32
}

const versionFormat = "%d-%d-%d-%d"

// String returns the version as a text that clients treat as opaque.
func (v Version) String() string {
	return fmt.Sprintf(versionFormat, v.resends, v.receipt, v.attempts.epoch, v.attempts.count)
}

// ParseVersion reads the result of [Version.String].
func ParseVersion(text string) (v Version, ok bool) {
	_, err := fmt.Sscanf(text, versionFormat, &v.resends, &v.receipt, &v.attempts.epoch, &v.attempts.count)
	return v, err == nil && v.String() == text
}

// Version returns the delivery's version, for [IfUnchanged].
func (s Delivery) Version() Version {
	return versionOf(s.Transaction.Branches[s.Branch-1], s.inDoubt)
}

func versionOf(b txn.Branch, attempts attemptsInDoubt) Version {
	if !b.Owed() {
		attempts = attemptsInDoubt{}
	}
	return Version{resends: b.Resends, receipt: b.Receipt, attempts: attempts}
}

// inDoubt returns the attempts of a delivery that may have taken effect.
func (j *Job) inDoubt(s State) attemptsInDoubt {
	if !s.CallsService {
		return attemptsInDoubt{}
	}
	return attemptsInDoubt{epoch: j.Epoch, count: s.InDoubt}
}

type seenVersionsKey struct{}

// IfUnchanged returns a context with the versions that an operator saw. ResendDeliveries, ResolveDeliveries and
// Resolve reject a delivery with [ErrChanged] if it has changed in a way that matters to the action.
func IfUnchanged(ctx context.Context, seen map[txn.BranchID]Version) context.Context {
	return context.WithValue(ctx, seenVersionsKey{}, seen)
}

// precondition returns the version that an operator saw, from ctx, or else that of the branch as it is now.
func (j *Job) precondition(ctx context.Context, tx *txn.Transaction, branch int) Version {
	all, _ := ctx.Value(seenVersionsKey{}).(map[txn.BranchID]Version)
	if seen, ok := all[txn.BranchID{ID: tx.ID, Branch: branch}]; ok {
		return seen
	}
	b := tx.Branches[branch-1]
	return versionOf(b, j.inDoubt(j.term.Delivery(b.Participant, tx.ID)))
}

// check returns an error if a delivery has changed from v to now. Attempts are compared only if they matter.
func (v Version) check(now Version, attemptsMatter bool) error {
	switch {
	case v.resends != now.resends, v.receipt != now.receipt:
		return errUnseenChange
	case attemptsMatter && v.attempts != now.attempts:
		return errUnseenAttempt
	}
	return nil
}

// betweenAttempts repeats an action while it returns errAttempting, for at most attemptWait.
func betweenAttempts(ctx context.Context, act func() error) error {
	for began := time.Now(); ; {
		if err := act(); !errors.Is(err, errAttempting) || time.Since(began) >= attemptWait || !async.Sleep(ctx, attemptPollInterval) {
			return err
		}
	}
}
