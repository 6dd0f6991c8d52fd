package sim

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/decree-tx/decree/cluster"
	"github.com/decree-tx/decree/cluster/clustertest"
	"github.com/decree-tx/decree/coordinator"
	"github.com/decree-tx/decree/coordinator/node"
	"github.com/decree-tx/decree/fsm"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/participanttest"
)

// member is one node of the cluster, over all its processes.
type member struct {
	id       string
	disk     *clustertest.Disk
	initial  bool
	process  *process // guarded by World.mu; nil while it does not run
	starting bool     // guarded by World.mu
	starts   int      // guarded by World.mu
}

// process is one process of a member.
type process struct {
	world    *World
	member   *member
	host     *clustertest.Host
	maxLevel fsm.Level     // of what the log may hold
	ready    chan struct{} // closed when node is set
	node     *node.Node
	dead     atomic.Bool // it says nothing more to participants
	exit     chan error
	killed   chan struct{} // closed when it was killed
}

// newMember makes a node that has never run.
func (w *World) newMember() *member {
	m := &member{id: fmt.Sprintf("n%d", w.nextNode)}
	w.nextNode++
	m.disk = clustertest.NewDisk(m.id, w.rng.Uint64())
	m.disk.Slow(100*time.Microsecond, time.Millisecond)
	w.mu.Lock()
	defer w.mu.Unlock()
	w.members[m.id] = m
	return m
}

// all are the members, by id.
func (w *World) all() []*member {
	w.mu.Lock()
	defer w.mu.Unlock()
	var all []*member
	for _, m := range w.members {
		all = append(all, m)
	}
	slices.SortFunc(all, func(a, b *member) int { return strings.Compare(a.id, b.id) })
	return all
}

// running are the processes at present, by id.
func (w *World) running() []*process {
	var procs []*process
	for _, m := range w.all() {
		if proc := w.processOf(m); proc != nil {
			procs = append(procs, proc)
		}
	}
	return procs
}

func (w *World) processOf(m *member) *process {
	w.mu.Lock()
	defer w.mu.Unlock()
	return m.process
}

// leader is who drives, nil if nobody does.
func (w *World) leader() *process {
	var found *process
	for _, proc := range w.running() {
		if proc.node.Coordinator.Leads() && (found == nil || proc.node.Machine.Cluster().Epoch > found.node.Machine.Cluster().Epoch) {
			found = proc
		}
	}
	return found
}

// Timing of the nodes. Time is virtual and costs nothing, but heartbeats and
// timers do: a failover takes three tenths of a second, in which little else
// happens.
const (
	heartbeat    = 100 * time.Millisecond
	lease        = 50 * time.Millisecond
	rpcTimeout   = 200 * time.Millisecond
	storeTimeout = time.Second // longer than an election takes: a disk that hangs for less is waited for

	// Small, so that snapshots are always about to be made, sent or restored.
	snapshotThreshold = 48
	snapshotInterval  = 300 * time.Millisecond
	trailingLogs      = 16
)

func (proc *process) config() node.Config {
	m := proc.member
	c := node.Config{
		Cluster: cluster.Config{
			ID: m.id, Bind: clustertest.Address(m.id), Network: proc.host, Storage: m.disk,
			HeartbeatTimeout: heartbeat, ElectionTimeout: heartbeat, LeaderLease: lease,
			RPCTimeout: rpcTimeout, StoreTimeout: storeTimeout,
			SnapshotThreshold: snapshotThreshold, SnapshotInterval: snapshotInterval, TrailingLogs: trailingLogs,
			Exit: proc.requestExit, Level: uint32(proc.maxLevel),
		},
		Coordinator: coordinator.Config{
			PrepareTimeout: proc.world.plan.prepareTimeout(), DeliveryTimeout: 200 * time.Millisecond,
			BackoffBase: 10 * time.Millisecond, BackoffCap: 250 * time.Millisecond,
			ScanInterval: 700 * time.Millisecond, OrphanGrace: 200 * time.Millisecond,
			ReceiptDelay: 10 * time.Millisecond, Meter: sequentialMeter{&proc.world.sequential},
			OnDamage: func(d coordinator.Damage) {
				proc.world.violation("%s reports damage of %s at %s: %s, %s", m.id, d.TxID, d.Participant, d.Receipt, d.Evidence)
			},
		},
		Drivers: participants.Drivers{driverName: proc.driver()},
		Logger:  hclog.NewNullLogger(),
	}
	if m.initial {
		c.Cluster.Bind = proc.world.initialAddress(m.id)
		for id := range proc.world.plan.Nodes {
			name := fmt.Sprintf("n%d", id+1)
			c.Cluster.Peers = append(c.Cluster.Peers, cluster.Peer{ID: name, RaftAddress: proc.world.initialAddress(name)})
		}
	}
	return c
}

// initialAddress is the address of a first member.
func (w *World) initialAddress(id string) string { return fmt.Sprintf("%s:%d", id, 7000+w.moves) }

// driver lets calls to participants have goroutines or none, by the world.
func (proc *process) driver() participants.Driver {
	switch proc.world.plan.Seed % 3 {
	case 0:
		return proc
	case 1:
		return participanttest.Starting{Driver: proc}
	default:
		return participanttest.Starting{Driver: proc, Sometimes: true}
	}
}

// requestExit keeps the first reason: a node that is cut off may have more.
func (proc *process) requestExit(err error) {
	select {
	case proc.exit <- err:
	default:
	}
}

// start runs a member that does not run, on a wall clock that is off.
func (w *World) start(ctx context.Context, m *member, off time.Duration) error {
	w.setStarting(m, true)
	defer w.setStarting(m, false)
	proc := &process{
		world: w, member: m, host: w.network.Host(m.id), maxLevel: w.nextLevel(m),
		ready: make(chan struct{}), exit: make(chan error, 1), killed: make(chan struct{}),
	}
	cfg := proc.config()
	cfg.Wall = func() time.Time { return time.Now().Add(off) }
	n, err := node.Open(ctx, cfg)
	if err != nil {
		proc.dead.Store(true)
		proc.host.Kill()
		m.disk.Kill()
		return err
	}
	proc.node = n
	close(proc.ready)
	w.mu.Lock()
	m.process = proc
	w.Starts++
	w.mu.Unlock()
	w.exits.Go(proc.watch)
	return nil
}

func (w *World) setStarting(m *member, starting bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	m.starting = starting
}

// isDown is whether a member neither runs nor starts.
func (w *World) isDown(m *member) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return m.process == nil && !m.starting
}

// clockOffset is how far a node's wall clock is off: seldom at all, and then up to
// an hour either way.
func (w *World) clockOffset() time.Duration {
	if w.rng.IntN(4) > 0 {
		return 0
	}
	return between(w.rng, -time.Hour, time.Hour)
}

// watch ends a process that wants to exit, as its Exit would.
func (proc *process) watch() {
	select {
	case err := <-proc.exit:
		proc.world.exited(proc, err)
	case <-proc.killed:
	}
}

func (w *World) exited(proc *process, err error) {
	if !w.detach(proc) {
		return // killed at the same moment
	}
	w.log("%s exits: %v", proc.member.id, err)
	proc.kill()
	if errors.Is(err, cluster.ErrRemoved) {
		w.dropMember(proc.member)
	} else if !strings.Contains(err.Error(), "the disk ") {
		w.violation("%s exits: %v", proc.member.id, err)
	}
	proc.awaitEnd()
}

// detach takes a process from its member; false if somebody else has.
func (w *World) detach(proc *process) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	if proc.member.process != proc {
		return false
	}
	proc.member.process = nil
	return true
}

// dropMember leaves out a node that is no member any more.
func (w *World) dropMember(m *member) {
	w.mu.Lock()
	defer w.mu.Unlock()
	delete(w.members, m.id)
}

// crash ends a process from one moment to the next.
func (w *World) crash(proc *process) {
	if !w.detach(proc) {
		return
	}
	applied := proc.node.Machine.AppliedIndex()
	proc.kill()
	if last := proc.member.disk.Last(); applied > last {
		w.violation("%s has applied entry %d, but its log on disk ends at entry %d", proc.member.id, applied, last)
	}
	w.exits.Go(proc.awaitEnd)
}

// kill takes everything away from a process: network, disk, participants.
func (proc *process) kill() {
	proc.dead.Store(true)
	proc.host.Kill()
	proc.member.disk.Kill()
	close(proc.killed)
}

// awaitEnd waits for the end of a dead process's goroutines. Its disk is gone, which
// its node may report.
func (proc *process) awaitEnd() {
	ctx, cancel := context.WithCancel(context.Background())
	cancel()
	proc.node.Close(ctx)
}

// stop ends a process as an operator does.
func (w *World) stop(proc *process) {
	if !w.detach(proc) {
		return
	}
	ctx, cancel := context.WithTimeout(context.Background(), leaderTimeout)
	defer cancel()
	if err := proc.node.Close(ctx); err != nil {
		w.violation("stop %s: %v", proc.member.id, err)
	}
	proc.kill()
}

// In a quarter of the worlds the first members begin as an older release, which reads the
// first level only, and are upgraded one by one, each as it starts again. None of them may
// ever be in a cluster whose level it does not read: it would meet entries that stop it.

// nextLevel is what the next process of a member reads.
func (w *World) nextLevel(m *member) fsm.Level {
	w.mu.Lock()
	defer w.mu.Unlock()
	m.starts++
	if w.plan.Seed%4 != 1 || !m.initial || m.starts > 1+int(m.id[1])%3 {
		return fsm.Newest
	}
	return fsm.LevelFirst
}

// checkLevel checks that a node reads what its cluster writes.
func (w *World) checkLevel(proc *process) {
	if level := proc.node.Machine.Level(); level > proc.maxLevel {
		w.violation("%s supports levels up to %d, but the cluster is at level %d", proc.member.id, proc.maxLevel, level)
	}
}

// levelRaised is whether the cluster has risen to what the last of its nodes reads.
func (w *World) levelRaised() bool {
	lowest := fsm.Newest
	for _, proc := range w.running() {
		lowest = min(lowest, proc.maxLevel)
	}
	leader := w.leader()
	return leader != nil && leader.node.Machine.Level() == lowest
}
