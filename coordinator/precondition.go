package coordinator

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/decree-tx/decree/coordinator/internal/delivery"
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
	// attemptWait is how long an action waits for an attempt in progress, and for its receipt to be logged.
	attemptWait         = 2 * partialAfter
	attemptPollInterval = 20 * time.Millisecond
)

// DeliveryVersion identifies what may have happened to a delivery so far.
type DeliveryVersion struct {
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
func (v DeliveryVersion) String() string {
	return fmt.Sprintf(versionFormat, v.resends, v.receipt, v.attempts.epoch, v.attempts.count)
}

// ParseDeliveryVersion reads the result of [DeliveryVersion.String].
func ParseDeliveryVersion(text string) (v DeliveryVersion, ok bool) {
	_, err := fmt.Sscanf(text, versionFormat, &v.resends, &v.receipt, &v.attempts.epoch, &v.attempts.count)
	return v, err == nil && v.String() == text
}

// Version returns the delivery's version, for [IfUnchanged].
func (s StuckDelivery) Version() DeliveryVersion {
	return versionOf(s.Transaction.Branches[s.Branch-1], s.inDoubt)
}

func versionOf(b txn.Branch, attempts attemptsInDoubt) DeliveryVersion {
	if !b.Owed() {
		attempts = attemptsInDoubt{}
	}
	return DeliveryVersion{resends: b.Resends, receipt: b.Receipt, attempts: attempts}
}

// callsService reports whether the deliveries are requests to a service, and not messages or decisions. mu is held.
func (q *participantQueue) callsService() bool { return q.journal && q.keys == nil }

// inDoubt returns the attempts of a delivery that may have taken effect. mu is held.
func (q *participantQueue) inDoubt(status delivery.Status) attemptsInDoubt {
	if !q.callsService() {
		return attemptsInDoubt{}
	}
	return attemptsInDoubt{epoch: q.t.Epoch, count: status.InDoubt}
}

type seenVersionsKey struct{}

// IfUnchanged returns a context with the versions that an operator saw. ResendDeliveries, ResolveDeliveries and
// Resolve reject a delivery with [ErrChanged] if it has changed in a way that matters to the action.
func IfUnchanged(ctx context.Context, seen map[BranchID]DeliveryVersion) context.Context {
	return context.WithValue(ctx, seenVersionsKey{}, seen)
}

// deliveryAction is an operator's resend or resolve of one branch, with its precondition.
type deliveryAction struct {
	t    *term
	id   BranchID
	seen DeliveryVersion
}

// newDeliveryAction takes the precondition from ctx, or else from the branch as it is now. It takes mu.
func newDeliveryAction(ctx context.Context, t *term, tx *txn.Transaction, branch int) deliveryAction {
	a := deliveryAction{t: t, id: BranchID{ID: tx.ID, Branch: branch}}
	all, _ := ctx.Value(seenVersionsKey{}).(map[BranchID]DeliveryVersion)
	if seen, ok := all[a.id]; ok {
		a.seen = seen
		return a
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	a.seen = a.currentVersion(tx)
	return a
}

// currentVersion returns the version of the branch's delivery. mu is held.
func (a deliveryAction) currentVersion(tx *txn.Transaction) DeliveryVersion {
	b := tx.Branches[a.id.Branch-1]
	var attempts attemptsInDoubt
	if q := a.t.queues[b.Participant]; q != nil {
		attempts = q.inDoubt(q.deliveryStatus(tx.ID))
	}
	return versionOf(b, attempts)
}

// check returns an error if a delivery has changed from v to now. Attempts are compared only if they matter.
func (v DeliveryVersion) check(now DeliveryVersion, attemptsMatter bool) error {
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
