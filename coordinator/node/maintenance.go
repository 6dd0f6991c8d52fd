package node

import (
	"context"
	"fmt"

	"github.com/decree-tx/decree/coordinator"
	"github.com/decree-tx/decree/fsm"
)

// Pause stops new work at a participant and the other names of its database, which it returns, and waits until nothing
// is in progress there. If ctx ends first, the error wraps coordinator.ErrNotDrained, the pause continues, and the call
// can be repeated. Other errors are coordinator.ErrUnknownParticipant, and those of a coordinator.Log.
func (n *Node) Pause(ctx context.Context, by fsm.Operator, name string) ([]string, error) {
	names, changes, err := n.sharedPause(name, true)
	if err == nil && changes {
		err = n.setPause(ctx, by, "pause participant", fsm.SetPause{Participant: name, Paused: true})
	}
	if err == nil {
		names, _, err = n.sharedPause(name, false) // A name may have been added or removed meanwhile.
	}
	if err != nil {
		return nil, err
	}
	return names, n.Coordinator.Drain(ctx, names)
}

// Resume ends a participant's pause, and returns the names that it has resumed. With check, it first connects again and
// checks a database's commits, and the pause continues if that fails with coordinator.ErrUnverified. The other errors
// are those of Pause.
func (n *Node) Resume(ctx context.Context, by fsm.Operator, name string, check bool) ([]string, *coordinator.Verification, error) {
	names, changes, err := n.sharedPause(name, false)
	if err != nil {
		return nil, nil, err
	}
	var found *coordinator.Verification
	if !changes {
		// An earlier attempt may have resumed it, and its caller still needs to learn of lost commits.
		if verified, err := n.VerifyCommits(ctx, name); err == nil {
			found = &verified
		}
		return nil, found, nil
	}
	if check {
		if found, err = n.Coordinator.Reconnect(ctx, names); err != nil {
			return nil, nil, err
		}
	}
	defer n.Coordinator.Resumed()
	return names, found, n.setPause(ctx, by, "resume participant", fsm.SetPause{Participant: name})
}

// sharedPause returns the participants to which pausing or resuming a name applies, and whether that changes any.
func (n *Node) sharedPause(name string, pausing bool) (names []string, changes bool, err error) {
	if !n.Coordinator.Leads() {
		return nil, false, coordinator.ErrNotLeader
	}
	p, ok := n.Machine.Participant(name)
	if !ok {
		return nil, false, fmt.Errorf("%w %q", coordinator.ErrUnknownParticipant, name)
	}
	for _, other := range n.Machine.Participants() {
		if p.SharesPause(other, pausing) {
			names, changes = append(names, other.Name), changes || other.IsPaused() != pausing
		}
	}
	return names, changes, nil
}

func (n *Node) setPause(ctx context.Context, by fsm.Operator, action string, c fsm.SetPause) error {
	_, err := n.propose(ctx, n.withAudit(fsm.Audited{Who: by.Who, Why: by.Why, Action: action, Target: c.Participant, Command: c}))
	return err
}
