package node

import (
	"context"
	"errors"
	"fmt"

	"github.com/decree-tx/decree/coordinator"
	"github.com/decree-tx/decree/fsm"
	"github.com/decree-tx/decree/participants"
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

// Resume ends a participant's pause, and returns the names that it has resumed. The pause continues if a check fails with
// coordinator.ErrUnverified, or if coordinator.ErrInvalid says that how does not apply. The other errors are those of Pause.
func (n *Node) Resume(ctx context.Context, by fsm.Operator, name string, how coordinator.Resumption) ([]string, *coordinator.Verification, error) {
	names, changes, err := n.sharedPause(name, false)
	var found *coordinator.Verification
	switch {
	case err != nil:
	case how == coordinator.AcceptContents:
		err = n.acceptContents(ctx, by, name)
	case !changes:
		// An earlier attempt may have resumed it, and its caller still needs to learn of lost commits.
		if verified, err := n.VerifyCommits(ctx, name); err == nil {
			found = &verified
		}
	case how == coordinator.SkipCheck:
		err = n.Coordinator.ForgetTables(ctx, names)
	default:
		found, err = n.Coordinator.Reconnect(ctx, names, n.newcomer(""))
	}
	if err != nil || !changes {
		return nil, found, err
	}
	defer n.Coordinator.Resumed()
	return names, found, n.setPause(ctx, by, "resume participant", fsm.SetPause{Participant: name})
}

// acceptContents gives up the earlier commits of all names of a database. If the new contents have another identity or no
// marker tables, it registers the names again.
func (n *Node) acceptContents(ctx context.Context, by fsm.Operator, name string) error {
	names, _, err := n.sharedPause(name, true)
	if err != nil {
		return err
	}
	if err := n.Note(ctx, by, "accept contents", name, "giving up the earlier commits"); err != nil {
		return err
	}
	if err := n.Coordinator.GiveUpCommits(ctx, names); err != nil {
		return err
	}
	if _, err = n.Coordinator.Reconnect(ctx, names, nil); !errors.Is(err, coordinator.ErrUnverified) {
		return err
	}
	for _, name := range names {
		p, _ := n.Machine.Participant(name)
		if _, err := n.register(ctx, by, registration(p)); err != nil { // The operator has accepted what guarded would refuse.
			return err
		}
	}
	_, err = n.Coordinator.Reconnect(ctx, names, nil)
	return err
}

// pausedDatabases returns the databases to which the registration of a name must not write. A clone that is in use has
// the identity of its original, but not its pause.
func (n *Node) pausedDatabases(name string) (paused []participants.OtherLineage) {
	own, _ := n.Machine.Participant(name)
	for _, p := range n.Machine.Participants() {
		if p.IsPaused() && (own.IsPaused() || own.Identity != p.Identity) {
			paused = append(paused, participants.OtherLineage{Participant: p.Name, Identity: p.Identity, Record: p.Lineage.Record})
		}
	}
	return paused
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
