package cluster

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	"github.com/decree-tx/decree/cluster/internal/storage"
)

// notifyBuffer has room for more changes of leadership than can happen before they are
// read. Raft blocks when it is full.
const notifyBuffer = 16

// drainTimeout bounds how long Close waits for answers to proposals. Without a
// transport a leader steps down within its lease and answers them all.
const drainTimeout = 5 * time.Second

// Node is one Raft node. Its methods may be called concurrently.
type Node struct {
	// Set once by Open.
	cfg        Config
	log        hclog.Logger
	disk       *disk
	space      *diskSpace // nil where the storage has no bounds
	mux        *mux
	compaction *compaction
	fsm        *fsmObserver
	trans      transport
	barriers   sharedRounds
	readiness  sharedRounds

	transfers      *transferWatch
	changes        leaderChanges
	terms          *terms
	membershipLock chan struct{} // held while the membership changes
	admitted       chan struct{} // closed when a leader has admitted this empty node

	ctx    context.Context // ends once the node can do nothing more
	cancel context.CancelFunc
	work   sync.WaitGroup // the node's own goroutines; they end with ctx

	reconfiguring    sync.Mutex  // held while Raft's configuration is read and written back
	receivingHistory atomic.Bool // a transfer is in progress

	mu        sync.Mutex
	raft      *raft.Raft     // written once by start, under mu; nil before
	closed    bool           // guarded by mu: no new proposals
	proposals sync.WaitGroup // added to under mu while not closed
	exitOnce  sync.Once
	closeOnce sync.Once
	closeDone chan struct{}
	closeErr  error // set before closeDone is closed
}

// testHooks are what tests replace.
type testHooks struct {
	wrap func(stores) stores // around the disk, inside failStop
}

// Open starts a node and returns it once it may take part.
//
// A node that has been a member needs nobody for that. On its first start it waits,
// until ctx ends, for every configured peer to answer, or, without peers, for a leader
// to admit it; meanwhile it tells the others who it is, but neither votes nor stores
// anything of theirs (rule R15).
//
// Errors that a caller may tell apart: [ErrForeignDir], [ErrCorruptDir],
// [ErrDirInUse], [ErrLogStore], [ErrDataLost], [ErrEmptyDisk], [ErrPeersDiffer],
// [ErrNotInvited], [ErrRemoved], and the context's. After an error nothing is left
// running.
func Open(ctx context.Context, cfg Config) (*Node, error) { return open(ctx, cfg, testHooks{}) }

func open(ctx context.Context, cfg Config, s testHooks) (*Node, error) {
	cfg = cfg.withDefaults()
	if err := cfg.Validate(); err != nil {
		return nil, fmt.Errorf("cluster configuration: %w", err)
	}
	n := &Node{
		cfg: cfg, log: cfg.Logger,
		membershipLock: make(chan struct{}, 1), admitted: make(chan struct{}), closeDone: make(chan struct{}),
	}
	n.ctx, n.cancel = context.WithCancel(context.Background())
	n.barriers.do, n.readiness.do = n.runBarrier, n.checkReady
	n.terms = newTerms(n)
	n.transfers = n.newTransferWatch()
	if err := n.start(ctx, s); err != nil {
		n.cancel()
		return nil, errors.Join(withAdvice(err), n.closeResources())
	}
	return n, nil
}

// start opens disk and network, waits until the node may take part, and starts Raft.
func (n *Node) start(ctx context.Context, s testHooks) error {
	var err error
	if n.disk, err = openDisk(n.cfg); err != nil {
		return err
	}
	if n.cfg.History != nil {
		if err := n.cfg.History.Open(); err != nil {
			return err
		}
	}
	n.watchSpace()
	n.compaction = newCompaction(n.cfg, n.disk.newestSnapshot().Index)
	n.disk.snapshots = countedSnapshots{n.disk.snapshots, n.compaction}
	n.fsm = newFSMObserver(n.cfg.FSM, n.disk, n.setTrailingLogs)
	if n.mux, err = listen(n.cfg); err != nil {
		return err
	}
	n.useOriginalAddress()
	n.mux.answerHistory = n.receiveHistory
	n.mux.serveInfo(n.answerInfoRequest)
	if err := n.joinCluster(ctx); err != nil {
		return err
	}
	n.mux.setLineage(n.disk.identity().Lineage)
	n.trans = newTransport(n.mux, n.cfg.RPCTimeout, n.log.Named("transport"), newFollowers(n.replicatesTo))
	n.trans.beforeSnapshot = n.sendHistory
	if err := n.startRaft(s); err != nil {
		return errors.Join(err, n.trans.Close())
	}
	if err := n.checkAddress(); err != nil {
		return err
	}
	n.work.Go(n.changes.watch(n))
	n.work.Go(n.watchRemoval)
	n.work.Go(n.snapshotWhenDue)
	n.work.Go(n.runElectionTimer)
	if n.space != nil {
		n.work.Go(n.watchVoterDisks)
	}
	go n.terms.run()
	return nil
}

// startRaft bootstraps the cluster if that is due, and runs Raft.
func (n *Node) startRaft(s testHooks) error {
	conf := n.raftConfig()
	if n.disk.identity().Phase == phaseAgreed {
		// The founders are on disk. A crash before the next line bootstraps with the
		// same ones at the next start; a crash after it finds a member.
		if err := n.disk.bootstrap(conf, n.trans); err != nil {
			return err
		}
	}
	var store stores = n.disk.store
	if s.wrap != nil {
		store = s.wrap(store)
	}
	guarded := &failStop{
		stores: &atomicVotes{stores: store}, snapshots: n.disk.snapshots, name: n.disk.name, limit: n.cfg.StoreTimeout,
		fail: n.exit, checkSpace: n.space.checkBeforeWrite,
		markMember: func() error { return n.disk.advance(phaseMember) }, appended: n.cfg.OnLogWrite,
	}
	logs := &asyncLeaderLog{
		LogStore:       &logCache{LogStore: guarded, compaction: n.compaction, deleteAtOnce: storage.IsWAL(n.disk.store)},
		needsFollowers: n.needsFollowers, run: n.work.Go,
	}
	r, err := newRaft(conf, n.fsm, logs, guarded, n.disk, asyncLeaderTransport{n.trans, logs})
	if err != nil {
		return err
	}
	n.mu.Lock()
	n.raft = r
	n.mu.Unlock()
	filter := newRPCFilter(r, logs, n.disk.snapshots, n.trans)
	n.mux.wg.Go(func() { filter.run(n.mux.ctx) })
	return nil
}

// newRaft runs raft.NewRaft on a goroutine of its own, which failStop may end. A crash
// may have come between a snapshot and what it overrules in the log.
func newRaft(conf *raft.Config, fsm raft.FSM, logs raft.LogStore, s *failStop, d *disk, t raft.Transport) (*raft.Raft, error) {
	var r *raft.Raft
	err := errors.New("the disk failed") // stays where failStop ends the goroutine
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		defer storage.ExplainPanic(d.name, &err)()
		if failed := dropSuperseded(logs, d.snapshots); failed != nil {
			err = failed
			return
		}
		if r, err = raft.NewRaft(conf, fsm, logs, s, adoptingSnapshots{d.snapshots}, t); err != nil {
			err = errors.Join(checkSnapshotState(d), err)
		}
	}()
	<-ended
	if err != nil {
		return nil, fmt.Errorf("start Raft: %w", err)
	}
	return r, nil
}

// raftConfig is what Raft runs with. PreVote is on by default.
func (n *Node) raftConfig() *raft.Config {
	c := raft.DefaultConfig()
	c.ProtocolVersion = 3
	c.LocalID = raft.ServerID(n.cfg.ID)
	c.HeartbeatTimeout = n.cfg.HeartbeatTimeout
	c.ElectionTimeout = n.cfg.ElectionTimeout
	c.LeaderLeaseTimeout = n.cfg.LeaderLease
	c.SnapshotThreshold = n.cfg.SnapshotThreshold
	c.SnapshotInterval = n.cfg.SnapshotInterval
	c.TrailingLogs = n.cfg.TrailingLogs
	// One append carries as much as the library allows, since only one is in
	// flight: see maxRPCsInFlight.
	c.MaxAppendEntries = 64
	// With the batching channel 15 % of the futures were never answered after a shutdown,
	// and a proposal could be appended after its timeout.
	c.BatchApplyCh = false
	// A removed leader steps down and is told by watchRemoval, like any other node.
	c.ShutdownOnRemove = false
	c.NoLegacyTelemetry = true
	c.NotifyCh = n.terms.notify
	c.Logger = n.log.Named("raft")
	return c
}

// checkAddress fails where the cluster knows this node under another address.
func (n *Node) checkAddress() error {
	members := n.Status().Members
	for _, m := range members {
		if m.ID == n.cfg.ID && m.RaftAddress != string(n.mux.advertise) && len(members) > 1 {
			return fmt.Errorf("the cluster has node %s at %s, but the node advertises %s: use the original address, or remove the node and add one with a new id",
				m.ID, m.RaftAddress, n.mux.advertise)
		}
	}
	return nil
}

// exit ends the process, once. Where cfg.Exit returns, the node is cut off at
// once, as a dead process would be.
func (n *Node) exit(err error) {
	n.exitOnce.Do(func() {
		err := withAdvice(err)
		n.log.Error("stopping the node", "error", err)
		n.cfg.Exit(fmt.Errorf("node %s: %w", n.cfg.ID, err))
		n.terms.stop()
		n.cancel()
		n.trans.Close()
	})
}

// Close stops the node: it hands over leadership, ends its term's work, closes its
// connections and then Raft and the disk. ctx bounds the graceful part; one that has
// ended already makes it an abrupt stop. Close may be called again, and then
// waits for the first call. The node is closed whatever the error says.
func (n *Node) Close(ctx context.Context) error {
	n.closeOnce.Do(func() {
		n.closeErr = n.close(ctx)
		close(n.closeDone)
	})
	<-n.closeDone
	return n.closeErr
}

func (n *Node) close(ctx context.Context) error {
	if ctx.Err() == nil && n.isLeader() {
		n.handOver(ctx)
	}
	n.terms.stop()
	n.terms.wait()
	return n.closeResources()
}

// handOver gives leadership to another voter, if there is one that can take it.
func (n *Node) handOver(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, 2*n.cfg.ElectionTimeout)
	defer cancel()
	if voters(n.Status().Members) < 2 {
		return
	}
	if err := n.TransferLeadership(ctx, ""); err != nil {
		n.log.Warn("cannot transfer leadership; the remaining nodes will elect a leader", "error", err)
	}
}

// closeResources lets go of whatever start has opened.
func (n *Node) closeResources() error {
	var problems []error
	if n.raft != nil {
		problems = append(problems, n.stopRaft())
	}
	n.cancel()
	n.work.Wait()
	n.barriers.close()
	n.readiness.close()
	n.transfers.wait()
	if n.mux != nil {
		problems = append(problems, n.mux.close())
		n.mux.wait()
	}
	if n.cfg.History != nil {
		problems = append(problems, n.cfg.History.Close())
	}
	if n.disk != nil {
		problems = append(problems, n.disk.close())
	}
	return errors.Join(problems...)
}

// stopRaft closes the transport first. No peer can then reach a node that is half closed,
// and a leader steps down and answers its proposals. Shutdown comes last: it would leave
// them without an answer.
func (n *Node) stopRaft() error {
	n.mu.Lock()
	n.closed = true
	n.mu.Unlock()
	err := n.trans.Close()
	drained := make(chan struct{})
	go func() {
		n.proposals.Wait()
		close(drained)
	}()
	timeout := time.NewTimer(drainTimeout)
	defer timeout.Stop()
	select {
	case <-drained:
	case <-timeout.C:
		n.log.Warn("shutting down with Raft proposals still pending")
	case <-n.ctx.Done(): // past exit nobody waits for them
	}
	return errors.Join(err, n.raft.Shutdown().Error())
}
