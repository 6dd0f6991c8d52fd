// Package trivial is a stateless participant for benchmarks. It votes immediately, so a benchmark
// measures only decree's own cost.
//
// It forgets its votes, and so deliberately violates most of the participants.Participant contract.
// Only a hidden command serves it, and it must not be used for real transactions.
package trivial

import (
	"context"

	"github.com/decree-tx/decree/participants"
)

// The first byte of a payload selects the vote. Any other byte means a yes vote.
const (
	VoteNo       = 'n'
	VoteReadOnly = 'r'
	// VoteWithResult is a yes vote with a small result that differs between transactions.
	VoteWithResult = 'a'
)

// Participant answers every call immediately.
type Participant struct{}

// Prepare implements participants.Participant.
func (Participant) Prepare(_ context.Context, b participants.Branch) (participants.Vote, error) {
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
func (Participant) Commit(context.Context, participants.Branch) error { return nil }

// Abort implements participants.Participant.
func (Participant) Abort(context.Context, participants.Branch) error { return nil }

// Recover implements participants.Participant. There is no state, so it lists nothing.
func (Participant) Recover(context.Context, string) ([]participants.Branch, error) {
	return nil, nil
}

// Recovers implements participants.Participant. It returns true so that prepares overlap with
// staging, as they do for a conforming participant.
func (Participant) Recovers() bool { return true }

// Close implements participants.Participant.
func (Participant) Close() error { return nil }
