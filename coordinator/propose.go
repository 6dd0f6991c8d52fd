package coordinator

import (
	"context"
	"fmt"
	"time"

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
	if err := t.reserveCommand(c); err != nil {
		t.mu.Unlock()
		return nil, err
	}
	answers := t.writeCommand(c)
	t.mu.Unlock()
	return t.awaitCommand(ctx, answers)
}

// commandResult is the result of a caller's command.
type commandResult struct {
	tx  *txn.Transaction
	err error
}

// writeCommand proposes a command that reserveCommand has accepted. mu is held.
func (t *term) writeCommand(c txn.Command) <-chan commandResult {
	answers := make(chan commandResult, 1)
	t.log.Propose(t.epoch, c, func(tx *txn.Transaction, err error) {
		t.mu.Lock()
		defer t.mu.Unlock()
		t.finishCommand(c)
		t.noteTombstone(c, tx, err)
		if tx != nil {
			t.noteResolved(tx)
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
		answers <- commandResult{tx, err}
	})
	return answers
}

func (t *term) awaitCommand(ctx context.Context, answers <-chan commandResult) (*txn.Transaction, error) {
	select {
	case a := <-answers:
		return a.tx, a.err
	case <-ctx.Done():
		return nil, fmt.Errorf("%w: %w", ErrOutcomeUnknown, context.Cause(ctx))
	case <-t.endedDone:
		return nil, ErrOutcomeUnknown
	}
}

// reserveCommand counts a caller's command against the limits until finishCommand, or rejects it. mu is held.
func (t *term) reserveCommand(c txn.Command) error {
	switch {
	case t.ended:
		return ErrNotLeader
	case t.callerCommands >= maxCallerCommands:
		return &BusyError{What: "too many commands are waiting to be replicated", RetryAfter: time.Second}
	case enlistedBytes(c) > 0 && t.bytes+enlistedBytes(c) > t.cfg.MaxUndecidedBytes:
		return &BusyError{What: "too many payload bytes in undecided transactions", RetryAfter: time.Second}
	}
	t.callerCommands++
	t.bytes += enlistedBytes(c)
	return nil
}

// finishCommand undoes reserveCommand. From now on, the drive counts an enlisted payload. mu is held.
func (t *term) finishCommand(c txn.Command) {
	t.callerCommands--
	t.bytes -= enlistedBytes(c)
}

func enlistedBytes(c txn.Command) int {
	switch c := c.(type) {
	case txn.Enlist:
		return len(c.Branch.Payload)
	case txn.Prepare:
		return payloadBytes(c.Branches)
	}
	return 0
}
