package node

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/hashicorp/go-hclog"

	"github.com/decree-tx/decree/coordinator"
	"github.com/decree-tx/decree/fsm"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/participanttest"
)

// Deleting a participant with a pending branch would strand that branch (R10). Once it is idle it can be
// deleted, and new transactions cannot use it.
func TestParticipantInUseCannotBeDeleted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		x := newTestCluster(t, nil)
		id := newID()
		x.fakes["a"].Script(participanttest.Commit, id, participanttest.Answer{Hold: make(chan struct{}), Stay: true})
		s := transfer(id)
		s.Wait = coordinator.WaitDecision
		x.submit(s)
		remove := func(name string) error {
			return x.atLeader(func(n *Node) error { return n.DeleteParticipant(x.ctx(), fsm.Operator{}, name) })
		}
		if err := remove("a"); !errors.Is(err, fsm.ErrParticipantInUse) {
			t.Errorf("delete with a branch pending: %v", err)
		}
		if err := remove("nobody"); !errors.Is(err, coordinator.ErrUnknownParticipant) {
			t.Errorf("delete of an unknown participant: %v", err)
		}
		x.fakes["a"].Unscript(participanttest.Commit, id)
		x.awaitSameOutcome(id)
		if err := remove("a"); err != nil && !errors.Is(err, coordinator.ErrUnknownParticipant) { // the delete may have been retried
			t.Errorf("delete of an idle participant: %v", err)
		}
		err := x.atLeader(func(n *Node) error {
			_, err := n.Coordinator.Submit(x.ctx(), transfer(newID()))
			return err
		})
		if !errors.Is(err, coordinator.ErrUnknownParticipant) {
			t.Errorf("submit to a deleted participant: %v", err)
		}
	})
}

// probingDriver is a driver whose probe result the test controls.
type probingDriver struct {
	participanttest.Fakes
	found  atomic.Value // a probeResult
	opened chan string  // the identity that each participant is opened with
	opens  func(identity string)
}

type probeResult struct {
	identity string
	err      error
}

func (p *probingDriver) Probe(context.Context, participants.Registration, hclog.Logger) (string, error) {
	f := p.found.Load().(probeResult)
	return f.identity, f.err
}

func (p *probingDriver) Traits() participants.Traits {
	serializable := func(config []byte) bool { return strings.Contains(string(config), "serializable") }
	return participants.Traits{Serializable: serializable}
}

func (p *probingDriver) Open(ctx context.Context, r participants.Registration, log hclog.Logger) (participants.Participant, error) {
	if p.opens != nil {
		p.opens(r.Identity)
	}
	select {
	case p.opened <- r.Identity:
	default:
	}
	return p.Fakes.Open(ctx, r, log)
}

// A resource that fails its probe is not registered. Otherwise
// the participant is opened with the identity that the probe found.
func TestRegistrationProbesTheResource(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		driver := &probingDriver{Fakes: participanttest.Fakes{"db": participanttest.NewFake()}, opened: make(chan string, 100)}
		driver.found.Store(probeResult{err: fmt.Errorf("%w: set max_prepared_transactions", participants.ErrUnfit)})
		x := newTestCluster(t, func(x *testCluster) { x.extraDriver = driver })
		var registered participants.Registration
		put := func() error {
			return x.atLeader(func(n *Node) (err error) {
				registered, err = n.PutParticipant(x.ctx(), fsm.Operator{}, participants.Registration{Name: "db", Driver: "probed", Config: []byte("{}")})
				return err
			})
		}
		if err := put(); !errors.Is(err, participants.ErrUnfit) {
			t.Fatalf("an unfit resource: %v", err)
		}
		if _, ok := x.leader(nil).Machine.Participant("db"); ok {
			t.Fatal("an unfit resource is registered")
		}
		driver.found.Store(probeResult{identity: "db 1"})
		if err := put(); err != nil {
			t.Fatal(err)
		}
		if registered.Identity != "db 1" {
			t.Errorf("registered %+v, want what the driver found", registered)
		}
		x.submit(coordinator.Submission{ID: newID(), Branches: []txn.Branch{txn.NewBranch("db", nil)}})
		if got := <-driver.opened; got != "db 1" {
			t.Errorf("opened with the identity %q", got)
		}
	})
}

func TestRegistrationWarnsIfItEndsSerializability(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		driver := &probingDriver{Fakes: participanttest.Fakes{"db": participanttest.NewFake()}}
		driver.found.Store(probeResult{identity: "db"})
		x := newTestCluster(t, func(x *testCluster) { x.extraDriver = driver })
		const on, off = `{"serializable": true}`, `{}`
		for i, config := range []string{off, on, on, off, off} {
			err := x.atLeader(func(n *Node) error {
				r, err := n.PutParticipant(x.ctx(), fsm.Operator{}, participants.Registration{Name: "db", Driver: "probed", Config: []byte(config)})
				if warns := strings.Contains(strings.Join(r.Warnings, " "), "no longer serializable"); warns != (i == 3) {
					t.Errorf("registration %d has the warnings %q", i+1, r.Warnings)
				}
				return err
			})
			if err != nil {
				t.Fatal(err)
			}
		}
	})
}

// A resource with pending commits can only be changed by ReplaceParticipant, which is recorded in the audit
// trail and reports the lost commits.
func TestReplacingAResourceIsAuditedAndReportsDamage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := participanttest.NewFake()
		driver := &probingDriver{Fakes: participanttest.Fakes{"db": db}, opened: make(chan string, 100)}
		driver.opens = func(identity string) {
			if identity == "db 2" {
				db.Unscript(participanttest.Commit, participanttest.AnyTx)
			}
		}
		driver.found.Store(probeResult{identity: "db 1"})
		x := newTestCluster(t, func(x *testCluster) { x.extraDriver = driver })
		r := participants.Registration{Name: "db", Driver: "probed", Config: []byte("{}")}
		put := func() error {
			return x.atLeader(func(n *Node) error {
				_, err := n.PutParticipant(x.ctx(), fsm.Operator{}, r)
				return err
			})
		}
		if err := put(); err != nil {
			t.Fatal(err)
		}
		db.Script(participanttest.Commit, participanttest.AnyTx, participanttest.Answer{Err: errors.New("gone"), Fate: participanttest.Dropped, Stay: true})
		id := newID()
		x.submit(coordinator.Submission{ID: id, Wait: coordinator.WaitDecision, Branches: []txn.Branch{txn.NewBranch("db", nil)}})
		db.Lose(participants.Branch{Cluster: x.leader(nil).Machine.ClusterID(), TxID: id, Number: 1})

		driver.found.Store(probeResult{identity: "db 2"})
		if err := put(); !errors.Is(err, fsm.ErrParticipantInUse) {
			t.Errorf("changing a resource with a pending commit returned %v, want ErrParticipantInUse", err)
		}
		var replaced participants.Registration
		err := x.atLeader(func(n *Node) (err error) {
			replaced, err = n.ReplaceParticipant(x.ctx(), fsm.Operator{Who: "ann", Why: "the disk failed"}, r)
			return err
		})
		if err != nil || replaced.Identity != "db 2" || len(replaced.Warnings) != 1 || !strings.Contains(replaced.Warnings[0], id.String()) {
			t.Errorf("replaced %+v, %v; want a warning of %s", replaced, err, id)
		}
		n := x.leader(nil)
		if tx, _ := n.Machine.Transaction(id); tx.Damage() != txn.HeuristicAbort {
			t.Errorf("the lost transaction has damage %s, want a heuristic abort", tx.Damage())
		}
		trail, _ := n.Machine.Trail(0, 0, 1)
		if len(trail) != 1 || trail[0].Action != "replace participant" || trail[0].Why != "the disk failed" || !strings.HasSuffix(trail[0].Detail, "db 1") {
			t.Errorf("the audit trail is %+v", trail)
		}
	})
}
