package leader

import (
	"fmt"
	"time"

	"github.com/decree-tx/decree/fsm/txn"
)

// Limits are the fixed limits on one request. coordinator.Config describes them.
type Limits struct {
	DefaultTimeout, MaxTimeout, MaxInteractiveTimeout time.Duration
	MaxPayload, MaxTransactionBytes                   int
}

// CheckRequest validates the branches and the timeout of a one-shot transaction or a read.
func (l Limits) CheckRequest(branches []txn.Branch, timeout *time.Duration) error {
	if len(branches) == 0 {
		return txn.ErrEmpty
	}
	if len(branches) > txn.MaxBranches {
		return txn.ErrTooManyBranches
	}
	total := 0
	for _, b := range branches {
		if err := l.CheckBranch(b); err != nil {
			return err
		}
		total += len(b.Payload)
	}
	if total > l.MaxTransactionBytes {
		return fmt.Errorf("%w: the payloads total %d bytes; the limit is %d", ErrTooLarge, total, l.MaxTransactionBytes)
	}
	return l.CheckTimeout(timeout, l.MaxTimeout)
}

// CheckBranch validates the size of a branch.
func (l Limits) CheckBranch(b txn.Branch) error {
	if len(b.Payload) > l.MaxPayload {
		return fmt.Errorf("%w: payload of %d bytes for %q exceeds the limit of %d", ErrTooLarge, len(b.Payload), b.Participant, l.MaxPayload)
	}
	return nil
}

// CheckTimeout validates a timeout, and replaces zero with the default.
func (l Limits) CheckTimeout(d *time.Duration, limit time.Duration) error {
	switch {
	case *d == 0:
		*d = l.DefaultTimeout
	case *d < 0:
		return fmt.Errorf("%w: negative timeout %s", ErrInvalid, *d)
	case *d > limit:
		return fmt.Errorf("%w: timeout %s exceeds the limit of %s", ErrInvalid, *d, limit)
	}
	return nil
}

// PayloadBytes returns the total size of the payloads.
func PayloadBytes(branches []txn.Branch) int {
	n := 0
	for _, b := range branches {
		n += len(b.Payload)
	}
	return n
}

// OpeningDelay is how long after other signs of a block its opening may arrive. It covers the longest
// pause between a library's retries.
const OpeningDelay = 2 * time.Second
