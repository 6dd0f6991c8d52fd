// Package trivial is a stateless participant for benchmarks. It votes immediately, so a benchmark
// measures only decree's own cost.
//
// It forgets its votes, and so deliberately violates most of the participants.Participant contract.
// Only a hidden command serves it, and it must not be used for real transactions.
package trivial

import (
	"context"
	"time"

	"github.com/decree-tx/decree/fsm/support/async"
	"github.com/decree-tx/decree/participants"
)

// The first byte of a payload selects the vote. Any other byte means a yes vote.
const (
	VoteNo       = 'n'
	VoteReadOnly = 'r'
	// VoteWithResult is a yes vote with a small result that differs between transactions.
	VoteWithResult = 'a'
)

// Participant answers every call immediately, unless a delay is configured.
type Participant struct {
	// PrepareDelay is how long a prepare takes.
	PrepareDelay time.Duration
	// Silent leaves every call unanswered until its caller gives up.
	Silent bool
}

// Prepare implements participants.Participant.
func (p Participant) Prepare(ctx context.Context, b participants.Branch) (participants.Vote, error) {
	if err := p.wait(ctx, p.PrepareDelay); err != nil {
		return participants.Vote{}, err
	}
	if len(b.Payload) > 0 {
		switch b.Payload[0] {
		case VoteNo:
			return participants.No("the payload asked for it"), nil
		case VoteReadOnly:
			return participants.ReadOnly(), nil
		case VoteWithResult:
			vote, id := participants.Yes(), b.TxID.String()
			vote.Result = `{"id":"` + id[len(id)-12:] + `"}`
			return vote, nil
		}
	}
	return participants.Yes(), nil
}

// Commit implements participants.Participant.
func (p Participant) Commit(ctx context.Context, _ participants.Branch) error { return p.wait(ctx, 0) }

// Abort implements participants.Participant.
func (p Participant) Abort(ctx context.Context, _ participants.Branch) error { return p.wait(ctx, 0) }

// Recover implements participants.Participant. There is no state, so it lists nothing.
func (p Participant) Recover(context.Context, string) ([]participants.Branch, error) {
	return nil, nil
}

// Recovers implements participants.Participant. It returns true so that prepares overlap with
// staging, as they do for a conforming participant.
func (p Participant) Recovers() bool { return true }

// Close implements participants.Participant.
func (p Participant) Close() error { return nil }

func (p Participant) wait(ctx context.Context, d time.Duration) error {
	if p.Silent {
		<-ctx.Done()
		return ctx.Err()
	}
	if d > 0 && !async.Sleep(ctx, d) {
		return ctx.Err()
	}
	return nil
}
