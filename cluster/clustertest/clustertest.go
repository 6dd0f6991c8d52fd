// Package clustertest runs several cluster nodes in one process for tests, including those of other packages.
// A test can cut the links between nodes, crash nodes and wipe their disks.
//
// The package waits for events and never polls, so it works both in real time and in a testing/synctest
// bubble. By default the disks are real files, and virtual time stands still during their I/O. With
// Options.Memory they are simulated: see [Disk].
package clustertest

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"github.com/decree-tx/decree/cluster"
)

// waitTimeout limits every wait for something that must happen. It is generous, for loaded machines.
const waitTimeout = time.Minute

// Options describes a cluster. FSM is required.
type Options struct {
	Nodes int // the number of initial members, named n1 to nN; default 3
	// FSM creates a node's state machine. It is called each time the node starts.
	FSM func(id string) raft.FSM
	// Lead returns the function that a node runs while it is the leader. It may be nil.
	Lead func(n *cluster.Node, id string) func(ctx context.Context, term uint64)
	// Configure changes a node's configuration before each start; may be nil.
	Configure func(*cluster.Config)
	Dir       string // holds the nodes' disks; default t.TempDir()
	// LogStore is passed to each node's configuration. It has no effect with Memory.
	LogStore cluster.LogStore
	// Memory gives each node a [Disk], whose writes Crash can interrupt. Seed seeds the disks' random choices.
	Memory bool
	Seed   uint64
}

// Cluster is a set of nodes. Its methods are safe for concurrent use, but those that can fail the test must be
// called on the test's goroutine.
type Cluster struct {
	Network *Network

	t       testing.TB
	options Options
	peers   []cluster.Peer
	dir     string

	mu      sync.Mutex
	running map[string]*runningNode // guarded by mu
	hosts   map[string]*Host        // guarded by mu: the host of each node's latest start
	exits   map[string]chan error   // guarded by mu
	wipes   map[string]int          // guarded by mu: how often each node's disk was wiped
	disks   map[string]*Disk        // guarded by mu: the in-memory disks, by path
	changed chan struct{}           // guarded by mu: closed and replaced when a node starts or sees a new leader
}

// runningNode is a node from one start until it stops.
type runningNode struct {
	node   *cluster.Node
	cancel func() // ends the subscription to leader changes
	wg     sync.WaitGroup
	quit   chan struct{}
}

// New starts a cluster and returns once every node is up. The nodes are stopped when the test ends. The test
// fails if a node called Config.Exit and the test did not receive the error from Exit or WaitExit.
func New(t testing.TB, o Options) *Cluster {
	t.Helper()
	c := Prepare(t, o)
	c.StartAll()
	return c
}

// Prepare creates a cluster without starting any node.
func Prepare(t testing.TB, o Options) *Cluster {
	t.Helper()
	if o.Nodes == 0 {
		o.Nodes = 3
	}
	if o.Dir == "" && !o.Memory {
		o.Dir = t.TempDir()
	}
	c := &Cluster{
		Network: NewNetwork(), t: t, options: o, dir: o.Dir,
		running: make(map[string]*runningNode), hosts: make(map[string]*Host), exits: make(map[string]chan error), wipes: make(map[string]int), disks: make(map[string]*Disk),
		changed: make(chan struct{}),
	}
	for i := range o.Nodes {
		id := fmt.Sprintf("n%d", i+1)
		c.peers = append(c.peers, cluster.Peer{ID: id, RaftAddress: Address(id)})
	}
	t.Cleanup(c.close)
	return c
}

// Address returns a node's Raft address.
func Address(id string) string { return id + ":7000" }

// IDs returns the ids of the initial members.
func (c *Cluster) IDs() []string {
	var ids []string
	for _, p := range c.peers {
		ids = append(ids, p.ID)
	}
	return ids
}

// Config returns the configuration for a node's next start. A node that is not an initial member gets no
// peers, so it waits to be added.
func (c *Cluster) Config(id string) cluster.Config {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.hosts[id] = c.Network.Host(id)
	cfg := cluster.Config{
		ID: id, Bind: Address(id), APIAddress: "api." + id, Dir: c.dataDir(id), LogStore: c.options.LogStore,
		FSM: c.options.FSM(id), Network: c.hosts[id],
		Exit: c.newExitFunc(id),
	}
	if slices.Contains(c.IDs(), id) {
		cfg.Peers = slices.Clone(c.peers)
	}
	if c.options.Memory {
		cfg.Storage = c.memoryDisk(cfg.Dir)
	}
	if c.options.Configure != nil {
		c.options.Configure(&cfg)
	}
	return cfg
}

// dataDir returns a node's data directory, which changes with each Wipe. c.mu must be held.
func (c *Cluster) dataDir(id string) string {
	return filepath.Join(c.dir, fmt.Sprintf("%s.%d", id, c.wipes[id]))
}

// memoryDisk returns the Disk for a data directory, and creates it on first use. c.mu must be held.
func (c *Cluster) memoryDisk(path string) *Disk {
	if c.disks[path] == nil {
		c.disks[path] = NewDisk(path, c.options.Seed+uint64(len(c.disks)))
	}
	return c.disks[path]
}

// Disk returns a node's current in-memory disk. It requires Options.Memory.
func (c *Cluster) Disk(id string) *Disk {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.memoryDisk(c.dataDir(id))
}

func (c *Cluster) newExitFunc(id string) func(error) {
	exits := make(chan error, 1)
	c.exits[id] = exits
	return func(err error) { exits <- err }
}

// StartAll concurrently starts every initial member that is not running, and returns once all are up.
func (c *Cluster) StartAll() {
	c.t.Helper()
	var wg sync.WaitGroup
	errs := make([]error, len(c.peers))
	for i, id := range c.IDs() {
		if c.Node(id) == nil {
			wg.Go(func() { _, errs[i] = c.Open(id) })
		}
	}
	wg.Wait()
	if err := errors.Join(errs...); err != nil {
		c.t.Fatal(err)
	}
}

// Start starts a node on its current disk, and returns it once it is up.
func (c *Cluster) Start(id string) *cluster.Node {
	c.t.Helper()
	n, err := c.Open(id)
	if err != nil {
		c.t.Fatalf("start %s: %v", id, err)
	}
	return n
}

// Open is like Start, but returns an error instead of failing the test.
func (c *Cluster) Open(id string) (*cluster.Node, error) {
	ctx, cancel := context.WithTimeout(context.Background(), waitTimeout)
	defer cancel()
	return c.OpenContext(ctx, id)
}

// OpenContext is Open with a context.
func (c *Cluster) OpenContext(ctx context.Context, id string) (*cluster.Node, error) {
	n, err := cluster.Open(ctx, c.Config(id))
	if err != nil {
		return nil, err
	}
	if c.options.Lead != nil {
		n.Lead(c.options.Lead(n, id))
	}
	changes, cancel := n.LeaderChanges()
	r := &runningNode{node: n, cancel: cancel, quit: make(chan struct{})}
	r.wg.Go(func() {
		for {
			select {
			case <-changes:
				c.mu.Lock()
				c.broadcast()
				c.mu.Unlock()
			case <-r.quit:
				return
			}
		}
	})
	c.mu.Lock()
	defer c.mu.Unlock()
	c.running[id] = r
	c.broadcast()
	return n, nil
}

// broadcast wakes the goroutines that are waiting for a leader. c.mu must be held.
func (c *Cluster) broadcast() {
	close(c.changed)
	c.changed = make(chan struct{})
}

// Node returns a running node, or nil if it is not running.
func (c *Cluster) Node(id string) *cluster.Node {
	c.mu.Lock()
	defer c.mu.Unlock()
	if r := c.running[id]; r != nil {
		return r.node
	}
	return nil
}

// Stop shuts a node down gracefully. A leader transfers leadership first.
func (c *Cluster) Stop(id string) {
	c.t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), waitTimeout)
	defer cancel()
	if err := c.stop(ctx, id); err != nil {
		c.t.Errorf("stop %s: %v", id, err)
	}
}

// Crash stops a node abruptly, as if its process were killed. Its disk is kept.
func (c *Cluster) Crash(id string) {
	c.t.Helper()
	ctx, cancel := context.WithCancel(context.Background())
	cancel()
	c.mu.Lock()
	host, disk, exits := c.hosts[id], c.disks[c.dataDir(id)], c.exits[id]
	c.mu.Unlock()
	if host != nil {
		host.Kill()
	}
	if disk != nil {
		disk.Kill()
		defer drain(exits) // ignore an exit caused by the killed disk
	}
	if err := c.stop(ctx, id); err != nil {
		c.t.Errorf("crash %s: %v", id, err)
	}
}

func drain(exits <-chan error) {
	select {
	case <-exits:
	default:
	}
}

func (c *Cluster) stop(ctx context.Context, id string) error {
	c.mu.Lock()
	r := c.running[id]
	delete(c.running, id)
	c.mu.Unlock()
	if r == nil {
		return fmt.Errorf("%s is not running", id)
	}
	err := r.node.Close(ctx)
	r.cancel()
	close(r.quit)
	r.wg.Wait()
	return err
}

// Wipe gives a stopped node an empty disk.
func (c *Cluster) Wipe(id string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.wipes[id]++
}

// Isolate cuts every link of a node, in both directions.
func (c *Cluster) Isolate(id string) {
	for _, other := range c.knownIDs() {
		if other != id {
			c.Network.CutBoth(id, other)
		}
	}
}

// knownIDs returns the ids of the initial members and of any other running nodes.
func (c *Cluster) knownIDs() []string {
	c.mu.Lock()
	defer c.mu.Unlock()
	ids := c.IDs()
	for id := range c.running {
		if !slices.Contains(ids, id) {
			ids = append(ids, id)
		}
	}
	return ids
}

// Leader returns the running node that considers itself the leader, or nil. If several do, it returns the one
// with the highest term.
func (c *Cluster) Leader() *cluster.Node {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.leader("")
}

// leader is like Leader, but ignores one node. c.mu must be held.
func (c *Cluster) leader(except string) *cluster.Node {
	var leader *cluster.Node
	for id, r := range c.running {
		if id == except {
			continue
		}
		if s := r.node.Status(); s.Leader.ID == id && (leader == nil || s.Term > leader.Status().Term) {
			leader = r.node
		}
	}
	return leader
}

// WaitLeader waits for a leader and returns it.
func (c *Cluster) WaitLeader() *cluster.Node {
	c.t.Helper()
	return c.WaitLeaderExcept("")
}

// WaitLeaderExcept waits for a leader other than id and returns it.
func (c *Cluster) WaitLeaderExcept(id string) *cluster.Node {
	c.t.Helper()
	deadline := time.NewTimer(waitTimeout)
	defer deadline.Stop()
	for {
		c.mu.Lock()
		leader, changed := c.leader(id), c.changed
		c.mu.Unlock()
		if leader != nil {
			return leader
		}
		select {
		case <-changed:
		case <-deadline.C:
			c.t.Fatalf("no leader besides %q after %s", id, waitTimeout)
		}
	}
}

// Exit returns a channel that receives the error, at most one, that the node passes to Config.Exit. The test
// must still stop the node.
func (c *Cluster) Exit(id string) <-chan error {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.exits[id]
}

// WaitExit waits for the node to call Config.Exit, and returns the error.
func (c *Cluster) WaitExit(id string) error {
	c.t.Helper()
	select {
	case err := <-c.Exit(id):
		return err
	case <-time.After(waitTimeout):
		c.t.Fatalf("%s did not exit within %s", id, waitTimeout)
		return nil
	}
}

// Apply proposes an entry at the current leader, and retries until it is applied. An attempt with an unknown
// outcome is retried too, so the entry may be applied more than once.
func (c *Cluster) Apply(data []byte) (index uint64, response any) {
	c.t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), waitTimeout)
	defer cancel()
	for {
		index, response, err := c.WaitLeader().Apply(data).Wait(ctx)
		if err == nil {
			return index, response
		}
		if ctx.Err() != nil {
			c.t.Fatalf("apply: %v", err)
		}
	}
}

// close stops all nodes at the end of the test.
func (c *Cluster) close() {
	c.Network.Heal()
	for _, id := range c.knownIDs() {
		if c.Node(id) != nil {
			c.Crash(id)
		}
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	for id, exits := range c.exits {
		select {
		case err := <-exits:
			c.t.Errorf("%s exited unexpectedly: %v", id, err)
		default:
		}
	}
}
