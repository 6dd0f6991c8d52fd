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
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/participanttest"
	"github.com/decree-tx/decree/participants/xa"
)

// member is a node of the cluster. It persists across restarts, each of which creates a new process.
type member struct {
	id       string
	disk     *clustertest.Disk
	dir      string // replaces the disk of a member that was restored from a backup
	initial  bool
	process  *process // guarded by World.mu; nil while the node is down
	starting bool     // guarded by World.mu
	protects bool     // guarded by World.mu: it has exited to protect a committed entry on this disk

	// A member whose disk is swapped becomes a new member with these fields.
	former      *clustertest.Disk // the previous disk; set once
	admitted    bool              // owned by the goroutine that calls Run: it has had a vote since the swap
	cancelStart func()            // owned by the same goroutine: ends a start that waits for admission
}

// process is one run of a member, from its start to its exit.
type process struct {
	world  *World
	member *member
	site   *site // nil in the world's own cluster
	host   *clustertest.Host
	ready  chan struct{} // closed when node is set
	node   *node.Node
	dead   atomic.Bool // blocks further calls to participants
	exit   chan error
	killed chan struct{} // closed when it was killed
}

// newMember creates a member with an empty disk.
func (w *World) newMember() *member {
	m := &member{id: fmt.Sprintf("n%d", w.nextNode)}
	w.nextNode++
	m.disk = w.newDisk(m.id)
	w.mu.Lock()
	defer w.mu.Unlock()
	w.members[m.id] = m
	return m
}

func (w *World) newDisk(name string) *clustertest.Disk {
	disk := clustertest.NewDisk(name, w.rng.Uint64())
	disk.Slow(100*time.Microsecond, time.Millisecond)
	return disk
}

// all returns the members, sorted by ID.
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

// running returns the running processes, sorted by ID.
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

// leader returns the coordinating process with the highest epoch, or nil if there is none.
func (w *World) leader() *process {
	var found *process
	for _, proc := range w.running() {
		if proc.node.Coordinator.Leads() && (found == nil || proc.node.Machine.Cluster().Epoch > found.node.Machine.Cluster().Epoch) {
			found = proc
		}
	}
	return found
}

// Node timeouts. They are short because every heartbeat and timer costs real CPU time, even in virtual time. A
// failover takes about 300 ms.
const (
	heartbeat    = 100 * time.Millisecond
	lease        = 50 * time.Millisecond
	rpcTimeout   = 200 * time.Millisecond
	storeTimeout = time.Second // longer than an election, so a node can resume after it was deposed

	// These are small so that snapshots are constantly being taken, sent and restored.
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
			Exit: proc.requestExit, AutoAdmit: proc.world.plan.LostDisks,
		},
		Coordinator: coordinator.Config{
			PrepareTimeout: proc.world.plan.prepareTimeout(), DeliveryTimeout: 200 * time.Millisecond,
			BackoffBase: 10 * time.Millisecond, BackoffCap: 250 * time.Millisecond,
			ScanInterval: 700 * time.Millisecond, OrphanGrace: 200 * time.Millisecond,
			ReceiptDelay: 10 * time.Millisecond, Meter: sequentialMeter{&proc.world.sequential},
			PreferBatches: true,
			OnDamage:      func(d coordinator.Damage) { proc.world.checkDamage(m.id, d) },
		},
		Drivers: participants.Drivers{
			driverName: proc.driver(), "database": databaseDriver{proc}, "xa": xa.Driver{},
			"ledger": ledgerDriver{bankDriver{proc: proc}}, "broker": bankDriver{proc: proc, broker: true},
		},
		Logger: hclog.NewNullLogger(),
	}
	if proc.world.plan.deletesRows() {
		c.MaxRetained = 2
	}
	if m.dir != "" {
		c.Cluster.Storage, c.Cluster.Dir = nil, m.dir
	}
	if m.initial {
		c.Cluster.Bind = proc.world.initialAddress(m.id)
		c.Cluster.Peers = proc.world.initialPeers()
	}
	return c
}

func (w *World) initialPeers() (peers []cluster.Peer) {
	for id := range w.plan.Nodes {
		name := fmt.Sprintf("n%d", id+1)
		peers = append(peers, cluster.Peer{ID: name, RaftAddress: w.initialAddress(name)})
	}
	return peers
}

// initialAddress returns the current address of an initial member.
func (w *World) initialAddress(id string) string { return fmt.Sprintf("%s:%d", id, 7000+w.moves) }

// driver chooses by seed whether calls to participants use participants.Starter never, always or sometimes.
func (proc *process) driver() participants.Driver {
	switch plan := proc.world.plan; {
	case plan.Seed%3 == 0:
		return proc
	case plan.Seed%3 == 1:
		return participanttest.Starting{Driver: proc}
	default:
		return participanttest.Starting{Driver: proc, Sometimes: true}
	}
}

// requestExit records the first reason to exit. A node may report several.
func (proc *process) requestExit(err error) {
	select {
	case proc.exit <- err:
	default:
	}
}

func (w *World) newProcess(m *member, host string) *process {
	return &process{
		world: w, member: m, host: w.network.Host(host),
		ready: make(chan struct{}), exit: make(chan error, 1), killed: make(chan struct{}),
	}
}

// start starts a stopped member with its wall clock offset by off.
func (w *World) start(ctx context.Context, m *member, off time.Duration) error {
	w.setStarting(m, true)
	defer w.setStarting(m, false)
	proc := w.newProcess(m, m.id)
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

// isDown reports whether a member is neither running nor starting.
func (w *World) isDown(m *member) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return m.process == nil && !m.starting
}

// clockOffset returns a random error for a node's wall clock: usually none, otherwise up to an hour either way.
func (w *World) clockOffset() time.Duration {
	if w.rng.IntN(4) > 0 || w.plan.Disasters > 0 { // A restore relies on the clock.
		return 0
	}
	return between(w.rng, -time.Hour, time.Hour)
}

// watch kills the process if its node asks to exit.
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
	w.mu.Lock()
	proc.member.protects = proc.member.protects || errors.Is(err, cluster.ErrCommitConflict)
	w.mu.Unlock()
	if errors.Is(err, cluster.ErrRemoved) && (!w.plan.LostDisks || proc.member.former != nil) {
		if proc.member.former == nil { // Otherwise it restarts and rejoins.
			w.dropMember(proc.member)
		}
	} else if !strings.Contains(err.Error(), "the disk ") && (!w.rolledBack.Load() || !errors.Is(err, cluster.ErrCommitConflict)) {
		w.violation("%s exits: %v", proc.member.id, err)
	}
	proc.awaitEnd()
}

// detach marks a process's member as down. It returns false if the process was already detached.
func (w *World) detach(proc *process) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	if proc.member.process != proc {
		return false
	}
	proc.member.process = nil
	return true
}

// dropMember removes a node that has left the cluster from the world.
func (w *World) dropMember(m *member) {
	w.mu.Lock()
	defer w.mu.Unlock()
	delete(w.members, m.id)
}

// crash kills a process immediately, and checks that it had not applied entries beyond its log on disk.
func (w *World) crash(proc *process) {
	if !w.detach(proc) {
		return
	}
	applied := proc.node.Machine.AppliedIndex()
	proc.kill()
	if last := proc.member.disk.Last(); applied > last && proc.member.dir == "" {
		w.violation("%s has applied entry %d, but its log on disk ends at entry %d", proc.member.id, applied, last)
	}
	w.exits.Go(proc.awaitEnd)
}

// kill disconnects a process from the network, its disk and the participants.
func (proc *process) kill() {
	proc.dead.Store(true)
	proc.host.Kill()
	proc.member.disk.Kill()
	close(proc.killed)
}

// awaitEnd waits for a killed process's goroutines. It ignores errors, because the disk is already gone.
func (proc *process) awaitEnd() {
	ctx, cancel := context.WithCancel(context.Background())
	cancel()
	proc.node.Close(ctx)
}

// stop shuts a process down gracefully.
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
