package sim

import (
	"context"
	"errors"
	"sync"

	"github.com/hashicorp/go-hclog"

	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/participanttest"
)

const driverName = "fake"

// Each process is also its node's participant driver, and wraps the fakes. The wrapper checks that the node has
// applied a decision before it sends it (R2). It blocks all calls once the process is dead, and while the route
// to the participant is cut.

// Check implements participants.Driver.
func (proc *process) Check(config []byte) error { return proc.world.fakes.Check(config) }

// Open implements participants.Driver.
func (proc *process) Open(ctx context.Context, r participants.Registration, log hclog.Logger) (participants.Participant, error) {
	select {
	case <-proc.ready:
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	p, err := proc.world.fakes.Open(ctx, r, log)
	if err != nil {
		return nil, err
	}
	checked := &checkedParticipant{Participant: p, process: proc, name: r.Name}
	reporter, reports := p.(participants.LockReporter)
	switch db := proc.world.databases[r.Name]; {
	case db != nil && reports:
		return struct {
			databaseConnection
			participants.LockReporter
		}{databaseConnection{checked, db, r.Lineage}, reportingParticipant{checked, reporter}}, nil
	case db != nil:
		return databaseConnection{checked, db, r.Lineage}, nil
	case reports:
		return reportingParticipant{checked, reporter}, nil
	}
	return checked, nil
}

// cutRoutes are the routes from members to participants that are cut.
type cutRoutes struct {
	mu  sync.Mutex
	cut map[[2]string]bool // guarded by mu: member, participant
}

func (c *cutRoutes) set(member, participant string, cut bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.cut == nil {
		c.cut = make(map[[2]string]bool)
	}
	c.cut[[2]string{member, participant}] = cut
}

func (c *cutRoutes) open(member, participant string) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return !c.cut[[2]string{member, participant}]
}

// checkedParticipant is one participant as one process sees it.
type checkedParticipant struct {
	participants.Participant
	process *process
	name    string
}

var errNoRoute = errors.New("no route to the participant")

// reachable returns an error if the process cannot reach the participant.
func (v *checkedParticipant) reachable() error {
	if v.process.dead.Load() {
		return participanttest.ErrCut
	}
	from := v.process.member.id
	if v.process.site != nil {
		from = v.process.site.name
	}
	if !v.process.world.routes.open(from, v.name) {
		return errNoRoute
	}
	return nil
}

// Prepare implements participants.Participant.
func (v *checkedParticipant) Prepare(ctx context.Context, b participants.Branch) (participants.Vote, error) {
	if err := v.reachable(); err != nil {
		return participants.Vote{}, err
	}
	if !isKeyed(b) {
		return v.Participant.Prepare(ctx, b)
	}
	v.process.world.scriptRun(v.name, b)
	vote, err := v.Participant.Prepare(ctx, b)
	if err == nil && vote.Kind != txn.VoteAbort {
		vote = vote.With(resultOf(v.name, b))
	}
	return vote, err
}

// Commit implements participants.Participant.
func (v *checkedParticipant) Commit(ctx context.Context, b participants.Branch) error {
	v.checkDecision(b, txn.Commit)
	if err := v.reachable(); err != nil {
		return err
	}
	return v.Participant.Commit(ctx, b)
}

// Abort implements participants.Participant.
func (v *checkedParticipant) Abort(ctx context.Context, b participants.Branch) error {
	v.checkDecision(b, txn.Abort)
	if err := v.reachable(); err != nil {
		return err
	}
	return v.Participant.Abort(ctx, b)
}

// Recover implements participants.Participant.
func (v *checkedParticipant) Recover(ctx context.Context, cluster string) ([]participants.Branch, error) {
	if err := v.reachable(); err != nil {
		return nil, err
	}
	return v.Participant.Recover(ctx, cluster)
}

// checkDecision checks that the node has applied the decision that it is sending (R2). The exception is a
// branch that was prepared for different content under the same txid, which is aborted even if the txid
// committed.
func (v *checkedParticipant) checkDecision(b participants.Branch, d txn.Decision) {
	tx, known := v.process.node.Machine.Transaction(b.TxID)
	switch {
	case known && tx.Decision() == d:
	case known && d == txn.Abort && tx.Decision() == txn.Commit && tx.Branch(v.name) != b.Number:
	case known:
		v.process.world.violation("%s asked %s to %s %s, but its applied state for the transaction is %s", v.process.member.id, v.name, d, b.Name(), tx.State)
	default:
		v.process.world.violation("%s asked %s to %s %s, but has applied no entry for the transaction", v.process.member.id, v.name, d, b.Name())
	}
}
