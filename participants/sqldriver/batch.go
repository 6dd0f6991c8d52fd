package sqldriver

import (
	"cmp"
	"errors"
	"fmt"
	"time"

	"github.com/decree-tx/decree/participants"
)

// ErrBatchRefused means that a marker row of a batch could not be written, although its leader is not fenced.
var ErrBatchRefused = errors.New("the batch or one of its members is already running, prepared, finished or expired")

// PassLockTimeout returns how long the first member of a pass may wait for a lock, given the participant's own limit.
func PassLockTimeout(batch participants.Branch, limit time.Duration) time.Duration {
	return min(cmp.Or(batch.LockTimeout, participants.BatchLockTimeout), limit)
}

// A PassFunc runs some members in one transaction. It calls decide only for a clean pass. It rolls any other back and
// returns it, so that its locks are free while decide blocks.
//
// Only the first member may wait for a lock. A later one that needs another session's lock is blocked at once.
type PassFunc func(batch participants.Branch, members []participants.Branch, decide func(participants.Pass) bool) (participants.Pass, error)

// RunBatch implements [participants.Batcher] around a driver's pass. limit is the participant's own lock timeout.
//
// A pass takes locks in the order in which its members arrived. If it waited for one member's lock while it held
// another's, it could deadlock with an application that takes the same locks in a fixed order, and the server might
// roll that application back. A later member therefore waits in a transaction of its own, which is always rolled back,
// and then the whole pass is repeated. The member counts as blocked once that has gone on for the lock timeout.
func RunBatch(batch participants.Branch, members []participants.Branch, limit time.Duration, decide func(participants.Pass) bool, run PassFunc) error {
	outcome, err := run(batch, members, decide)
	deadline := time.Now().Add(PassLockTimeout(batch, limit))
	timeIsLeft := func() bool {
		batch.LockTimeout = time.Until(deadline)
		return batch.LockTimeout >= time.Millisecond
	}
	for err == nil && len(outcome.Blocked) > 0 && outcome.Blocked[0] > 0 && timeIsLeft() {
		var waited participants.Pass
		waited, err = run(batch, members[outcome.Blocked[0]:][:1], func(participants.Pass) bool { return false })
		if err != nil || len(waited.Blocked) > 0 || !timeIsLeft() {
			break
		}
		outcome, err = run(batch, members, decide)
	}
	if err == nil && !outcome.Clean() && decide(outcome) {
		err = errors.New("cannot prepare a pass that is not clean")
	}
	if err != nil {
		return fmt.Errorf("batch %s: %w", batch.Name(), err)
	}
	return nil
}
