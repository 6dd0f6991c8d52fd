package coordinator

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/decree-tx/decree/coordinator/internal/leader"
	"github.com/decree-tx/decree/fsm/txn"
)

// This file writes the commands that callers wait for, such as an Enlist. Drives write their own.

// maxCallerCommands limits the commands from propose that are being replicated. While the log is stalled,
// callers time out and retry, and their commands would otherwise pile up. Admission limits the commands of
// drives.
const maxCallerCommands = 16384

// propose writes a caller's command to the log and waits until it is applied. If the transaction has a drive,
// that drive receives the new state in log order, before propose returns.
func (t *term) propose(ctx context.Context, c txn.Command) (*txn.Transaction, error) {
	t.mu.Lock()
	if err := t.commands.reserve(c); err != nil {
		t.mu.Unlock()
		return nil, err
	}
	answers := t.commands.write(c)
	t.mu.Unlock()
	return t.commands.await(ctx, answers)
}

// callerCommands replicates the commands of callers, and bounds how many are in flight. A caller that must
// check a condition under the same lock uses reserve, write and await instead of term.propose.
type callerCommands struct {
	t        *term // set once by newTerm
	inFlight int   // guarded by term.mu
}

// commandResult is the result of a caller's command.
type commandResult struct {
	tx  *txn.Transaction
	err error
}

// write proposes a command that reserve has accepted. mu is held.
func (s *callerCommands) write(c txn.Command) <-chan commandResult {
	answers := make(chan commandResult, 1)
	s.writeTo(answers, c)
	return answers
}

// writeTo is write with the caller's channel, which must have room for the result. mu is held.
func (s *callerCommands) writeTo(answers chan<- commandResult, c txn.Command) {
	if d := s.t.live[c.Transaction()]; d != nil {
		d.writeHeldLabels()
	}
	s.t.proposeBesideDrive(c, func(tx *txn.Transaction, err error) {
		s.finish(c)
		answers <- commandResult{tx, err}
	})
}

// proposeBesideDrive proposes a command that does not come from the transaction's drive.Drive. The result goes to that
// drive, and then to done. mu is held, and also while done runs.
func (t *term) proposeBesideDrive(c txn.Command, done func(*txn.Transaction, error)) {
	t.log.Propose(t.Epoch, c, func(tx *txn.Transaction, err error) {
		t.mu.Lock()
		defer t.mu.Unlock()
		if paused, ok := errors.AsType[txn.PausedError](err); ok {
			err = t.WorthWaiting(leader.PausedError{Cause: paused})
		}
		t.noteTombstone(c, tx, err)
		if tx != nil {
			t.commits.NoteResolved(tx)
		}
		if resend, ok := c.(txn.Resend); ok && !t.ended {
			t.resendEnded(resend, tx, err)
		} else if d := t.live[c.Transaction()]; d != nil && !t.ended {
			acts := d.OnOtherCommand(fateOf(err), tx)
			if p, ok := c.(txn.Prepare); ok && p.CommitBranches != 0 {
				d.sealEnded()
			}
			d.carryOut(acts, err)
		}
		done(tx, err)
	})
}

// await waits for the result of write. mu is not held.
func (s *callerCommands) await(ctx context.Context, answers <-chan commandResult) (*txn.Transaction, error) {
	select {
	case a := <-answers:
		return a.tx, a.err
	case <-ctx.Done():
		return nil, fmt.Errorf("%w: %w", ErrOutcomeUnknown, context.Cause(ctx))
	case <-s.t.Ended():
		return nil, ErrOutcomeUnknown
	}
}

// reserve counts a command against the limits until finish. It rejects one that exceeds them, or that would abort a
// transaction whose outcome is unknown. mu is held.
func (s *callerCommands) reserve(c txn.Command) error {
	switch {
	case s.t.ended:
		return ErrNotLeader
	case s.inFlight >= maxCallerCommands:
		return &BusyError{What: "too many commands are waiting to be replicated", RetryAfter: time.Second}
	case enlistedBytes(c) > 0 && s.t.bytes+enlistedBytes(c) > s.t.cfg.MaxUndecidedBytes:
		return &BusyError{What: "too many payload bytes in undecided transactions", RetryAfter: time.Second}
	}
	if err := s.t.reconcile.CheckAbort(c); err != nil {
		return err
	}
	s.inFlight++
	s.t.bytes += enlistedBytes(c)
	return nil
}

// finish undoes reserve. From now on, the drive counts an enlisted payload. mu is held.
func (s *callerCommands) finish(c txn.Command) {
	s.inFlight--
	s.t.bytes -= enlistedBytes(c)
}

func enlistedBytes(c txn.Command) int {
	switch c := c.(type) {
	case txn.Enlist:
		return len(c.Branch.Payload)
	case txn.Prepare:
		return leader.PayloadBytes(c.Branches)
	}
	return 0
}
