package node

import (
	"context"
	"errors"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/decree-tx/decree/coordinator"
	"github.com/decree-tx/decree/fsm"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/participanttest"
	"github.com/decree-tx/decree/participants/participanttest/poll"
	"github.com/decree-tx/decree/participants/participanttest/tier"
)

// replicatedDriver simulates a database with several servers, one of which is reachable. It rejects a server
// whose name sorts before that of the last one used.
type replicatedDriver struct {
	participanttest.Fakes

	mu        sync.Mutex
	server    string
	missing   map[txn.TxID]participants.Status // commits that the server does not have
	missingAt map[string]txn.TxID              // one more for each identity
	broken    bool                             // CheckCommits fails
	asked     int
	tables    participants.Tables // not tracked if zero
}

func (d *replicatedDriver) change(f func()) {
	d.mu.Lock()
	defer d.mu.Unlock()
	f()
}

func (d *replicatedDriver) Open(ctx context.Context, r participants.Registration, log hclog.Logger) (participants.Participant, error) {
	p, err := d.Fakes.Open(ctx, r, log)
	return replicatedDB{p, d, r.Lineage, r.Identity}, err
}

type replicatedDB struct {
	participants.Participant
	d        *replicatedDriver
	lineage  participants.Lineage
	identity string
}

var errFormerPrimary = errors.New("former primary")

func (p replicatedDB) connect(ctx context.Context) error {
	var server string
	p.d.change(func() { server = p.d.server })
	switch last, accept := p.lineage.Load(); {
	case server < last && !accept:
		return errFormerPrimary
	case server != last:
		return p.lineage.Save(ctx, last, server, last != "")
	}
	return nil
}

func (p replicatedDB) Recover(ctx context.Context, cluster string) ([]participants.Branch, error) {
	if err := p.connect(ctx); err != nil {
		return nil, err
	}
	return p.Participant.Recover(ctx, cluster)
}

func (p replicatedDB) Commit(ctx context.Context, b participants.Branch) error {
	p.d.change(func() {
		if p.d.missing[b.TxID] == participants.StatusPrepared {
			delete(p.d.missing, b.TxID)
		}
	})
	return p.Participant.Commit(ctx, b)
}

func (p replicatedDB) InspectTables(context.Context) (tables participants.Tables, _ error) {
	p.d.change(func() { tables = p.d.tables })
	return tables, nil
}

func (p replicatedDB) CheckCommits(ctx context.Context, branches []participants.Branch) (statuses []participants.Status, _ error) {
	if err := p.connect(ctx); err != nil {
		return nil, err
	}
	p.d.mu.Lock()
	defer p.d.mu.Unlock()
	if p.d.asked++; p.d.broken {
		return nil, errors.New("connection refused")
	}
	for _, b := range branches {
		status, missing := p.d.missing[b.TxID]
		if !missing {
			status = participants.StatusCommitted
		}
		if p.d.missingAt[p.identity] == b.TxID {
			status = participants.StatusAborted
		}
		statuses = append(statuses, status)
	}
	return statuses, nil
}

type failoverCluster struct {
	*testCluster
	db       *replicatedDriver
	lineages *sync.Map
}

func newFailoverCluster(t *testing.T, changes ...func(*Config)) failoverCluster {
	db := &replicatedDriver{Fakes: participanttest.Fakes{"db": participanttest.NewFake(), "slow": participanttest.NewFake()}, server: "1", missing: map[txn.TxID]participants.Status{}}
	lineages := new(sync.Map)
	x := failoverCluster{newTestCluster(t, func(x *testCluster) {
		x.extraDriver = db
		x.adjust = func(_ string, c *Config) {
			for name, driver := range c.Drivers {
				c.Drivers[name] = lineageRecorder{driver, lineages}
			}
			for _, change := range changes {
				change(c)
			}
		}
	}), db, lineages}
	x.leader(nil)
	if err := x.atLeader(func(n *Node) error {
		_, err := n.PutParticipant(x.ctx(), fsm.Operator{}, participants.Registration{Name: "db", Driver: "probed", Config: []byte("{}")})
		return err
	}); err != nil {
		t.Fatal(err)
	}
	x.awaitChecked("1")
	return x
}

func (x failoverCluster) awaitChecked(server string) {
	x.t.Helper()
	poll.Until(x.t, "server "+server+" to be checked", func() bool {
		p, _ := x.leader(nil).Machine.Participant("db")
		return p.Lineage.Record == server && p.Lineage.Unchecked == 0
	})
}

func payment(key string) coordinator.Submission {
	s := transfer(newID())
	s.Branches[0] = txn.NewBranch("db", []byte("take"))
	if key != "" {
		s.ID, s.Key = txn.TxID{}, key
	}
	return s
}

func (x failoverCluster) pay(key string) txn.TxID {
	id := x.submit(payment(key)).Transaction.ID
	x.awaitSameOutcome(id)
	return id
}

func (x failoverCluster) wantDamaged(want ...txn.TxID) {
	x.t.Helper()
	var got []txn.TxID
	damaged, _, _ := x.leader(nil).Machine.List(fsm.Query{Damaged: true})
	for _, tx := range slices.Backward(damaged) {
		got = append(got, tx.ID)
		if tx.State != txn.Committed || tx.Branches[0].Receipt != txn.HeuristicAbort || tx.Branches[1].Receipt != txn.Done {
			x.t.Errorf("a lost commit is recorded as %+v", tx)
		}
	}
	if !slices.Equal(got, want) {
		x.t.Errorf("damaged: %v, want %v", got, want)
	}
}

func (x failoverCluster) restartLeader() {
	id := x.leader(nil).cfg.Cluster.ID
	x.stop(id)
	x.start(id)
}

func TestTheNextLeaderReportsExactlyTheLostCommits(t *testing.T) {
	tier.From(t, tier.CI)
	synctest.Test(t, func(t *testing.T) {
		x := newFailoverCluster(t)
		lost := x.pay("order-1")
		var later sync.WaitGroup
		for range participants.MaxCheckedCommits + 1 { // the lost commit is not on the first page
			later.Go(func() { x.submit(payment("")) })
		}
		later.Wait()
		prepared, forgotten := x.pay(""), x.pay("")
		x.db.change(func() {
			x.db.server, x.db.broken, x.db.asked = "2", true, 0
			x.db.missing = map[txn.TxID]participants.Status{
				lost: participants.StatusAborted, prepared: participants.StatusPrepared, forgotten: participants.StatusUnknown,
			}
		})
		poll.Until(t, "the check to begin", func() (asked bool) {
			x.db.change(func() { asked = x.db.asked > 0 })
			return asked
		})
		x.restartLeader()
		x.db.change(func() { x.db.broken = false })
		x.awaitChecked("2")
		x.wantDamaged(lost)
		x.db.change(func() {
			if _, still := x.db.missing[prepared]; still {
				t.Error("the branch that the new primary holds prepared was not committed")
			}
		})

		// The damage is in snapshots, and a retry of the key sees it and does not run again.
		for _, id := range x.net.IDs() {
			x.mu.Lock()
			n := x.nodes[id]
			x.mu.Unlock()
			if err := n.Cluster.Snapshot(x.ctx()); err != nil {
				t.Fatal(err)
			}
		}
		for range 2 {
			if again := x.submit(payment("order-1")).Transaction; again.ID != lost || !again.Troubled() {
				t.Errorf("the retry of a lost commit got %+v", again)
			}
			for _, id := range x.net.IDs() {
				x.stop(id)
				x.start(id)
			}
		}
		x.awaitChecked("2")
		x.wantDamaged(lost)

		// A resolved loss is not reported again after the next failover.
		if err := x.atLeader(func(n *Node) error {
			_, err := n.Resolve(x.ctx(), fsm.Operator{Who: "ada"}, txn.Resolve{ID: lost, Branch: 1, As: txn.Commit})
			return err
		}); err != nil {
			t.Fatal(err)
		}
		x.db.change(func() { x.db.server = "3" })
		x.awaitChecked("3")
		x.wantDamaged()
		if again := x.submit(payment("order-1")).Transaction; again.ID != lost || again.Branches[0].Resolved != txn.Commit {
			t.Errorf("the retry of a resolved commit got %+v", again)
		}
	})
}

func TestACommitThatTheOldPrimaryAcknowledgesLateIsChecked(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		x := newFailoverCluster(t)
		s, hold := payment(""), make(chan struct{})
		s.Wait = coordinator.WaitDecision
		x.db.Fakes["db"].Script(participanttest.Commit, s.ID, participanttest.Answer{Hold: hold, Stay: true})
		x.submit(s)
		x.db.change(func() { x.db.server, x.db.missing[s.ID] = "2", participants.StatusAborted })
		time.Sleep(10 * confirmInterval)
		close(hold)
		x.awaitChecked("2")
		x.awaitSameOutcome(s.ID)
		x.wantDamaged(s.ID)
	})
}

func TestNoLeaderUsesTheFormerPrimaryUntilAnOperatorAcceptsIt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		x := newFailoverCluster(t)
		x.db.change(func() { x.db.server = "2" })
		x.awaitChecked("2")
		onlyOnTheSecond := x.pay("")
		x.db.change(func() { x.db.server, x.db.missing[onlyOnTheSecond] = "1", participants.StatusAborted })
		x.restartLeader()
		err := x.atLeader(func(n *Node) error {
			if _, err := n.PutParticipant(x.ctx(), fsm.Operator{}, participants.Registration{Name: "db", Driver: "probed", Config: []byte(`{"a":1}`)}); err != nil {
				return err
			}
			_, err := n.Coordinator.Check(x.ctx(), "db")
			return err
		})
		if !errors.Is(err, errFormerPrimary) {
			t.Fatalf("after a restart and a new registration, the former primary gives %v", err)
		}
		x.wantDamaged()

		accept := func(name string) error {
			return x.atLeader(func(n *Node) error { return n.AcceptServer(x.ctx(), fsm.Operator{Who: "ada"}, name) })
		}
		if err := accept("a"); !errors.Is(err, coordinator.ErrInvalid) {
			t.Errorf("accepting the server of a participant that has none: %v", err)
		}
		if err := accept("db"); err != nil {
			t.Fatal(err)
		}
		x.awaitChecked("1")
		x.wantDamaged(onlyOnTheSecond)
		if p, _ := x.leader(nil).Machine.Participant("db"); p.Lineage.Accept {
			t.Error("the operator's instruction was not used up")
		}
	})
}
