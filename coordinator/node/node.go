// Package node assembles one decree node: the Raft member of cluster, the state
// machine of fsm, and the coordinator that drives transactions while the member
// leads.
//
// It owns what lies between them: the writer that packs waiting commands into log
// entries, the epoch entry that opens a leadership, and the clock and retention
// that travel in entry headers. The commands and the simulation use the same
// assembly.
package node

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/google/uuid"
	"github.com/hashicorp/go-hclog"

	"github.com/decree-tx/decree/cluster"
	"github.com/decree-tx/decree/coordinator"
	"github.com/decree-tx/decree/fsm"
	"github.com/decree-tx/decree/fsm/txn"
	"github.com/decree-tx/decree/participants"
)

// Config of a node. Zero values mean defaults.
type Config struct {
	// Cluster is the Raft member's; FSM, History, LevelInUse, Logger and Wall are filled in here,
	// Level where it is 0, and Admit, Lineage and Recovering of the Coordinator's.
	Cluster     cluster.Config
	Coordinator coordinator.Config
	Drivers     participants.Drivers
	Logger      hclog.Logger

	// Retention is how long a finished transaction and its idempotency key are kept, 24h.
	Retention time.Duration
	// MaxRetained, 1,000,000, bounds the finished transactions that the horizon has not passed, and
	// with them the marker rows that participants keep. Until all nodes support the history on
	// disk, it also bounds those in memory: new transactions are rejected at twice as many.
	MaxRetained int

	// Wall returns the wall time, time.Now by default. A new leader moves cluster time forward to it,
	// if a majority of the nodes' clocks agree.
	Wall func() time.Time
}

// MinRetention is the least time for which a finished transaction is kept where the
// room allows it: longer than any sensible client retries.
const MinRetention = 10 * time.Minute

func (c Config) withDefaults() Config {
	if c.Retention == 0 {
		c.Retention = 24 * time.Hour
	}
	if c.MaxRetained == 0 {
		c.MaxRetained = 1_000_000
	}
	if c.Wall == nil {
		c.Wall = time.Now
	}
	if c.Cluster.Level == 0 {
		c.Cluster.Level = uint32(fsm.Newest)
	}
	if c.Logger == nil {
		c.Logger = hclog.NewNullLogger()
	}
	return c
}

// Validate reports every problem at once, those of the parts included.
func (c Config) Validate() error {
	c = c.withDefaults()
	var errs []error
	if c.Retention < MinRetention {
		errs = append(errs, fmt.Errorf("retention %s is below the minimum of %s", c.Retention, MinRetention))
	}
	if c.MaxRetained < 0 {
		errs = append(errs, errors.New("max retained must be positive"))
	}
	errs = append(errs, c.Coordinator.Validate())
	return errors.Join(errs...)
}

// Node is one running node. Its parts are set once by Open.
type Node struct {
	Coordinator *coordinator.Coordinator
	Machine     *fsm.Machine
	Cluster     *cluster.Node

	cfg        Config
	logger     hclog.Logger
	writer     *writer
	clock      *clock
	stop       context.CancelFunc // ends upkeep
	background *sync.WaitGroup

	lineages *lineages
	// levelBlocked is why the level did not rise when this node last led and tried to raise it.
	levelBlocked *atomic.Pointer[error]
}

// Open starts a node. It blocks until the cluster has admitted it: an empty node must not vote
// before that (rule R15). ctx bounds the opening only.
func Open(ctx context.Context, cfg Config) (*Node, error) {
	if err := cfg.Validate(); err != nil {
		return nil, err
	}
	cfg = cfg.withDefaults()
	n := &Node{cfg: cfg, logger: cfg.Logger.With("node", cfg.Cluster.ID), clock: newClock(suspendedTime), levelBlocked: new(atomic.Pointer[error])}
	n.Machine = fsm.New(fsm.Options{Logger: n.logger, Halt: cfg.Cluster.Exit, Heard: n.clock.observe})

	member := cfg.Cluster
	member.FSM, member.History = n.Machine, historyStore{n.Machine, cfg}
	member.LevelInUse = func() uint32 { return uint32(n.Machine.Level()) }
	member.Logger, member.Wall = n.logger, cfg.Wall
	var err error
	if n.Cluster, err = cluster.Open(ctx, member); err != nil {
		return nil, err
	}
	n.writer = newWriter(n.Cluster, n.Machine)
	coordCfg := cfg.Coordinator
	n.lineages = newLineages(n)
	coordCfg.Admit, coordCfg.Lineage, coordCfg.Recovering = n.admit, n.lineages.open, n.lineages.unchecked
	n.Coordinator, err = coordinator.New(coordCfg, n.writer, machineView{n.Machine}, cfg.Drivers, n.logger)
	if err != nil {
		n.writer.close()
		return nil, errors.Join(err, n.Cluster.Close(ctx))
	}
	n.Cluster.Lead(n.lead)
	running, stop := context.WithCancel(context.Background())
	n.stop, n.background = stop, new(sync.WaitGroup)
	n.background.Go(func() { n.takeSnapshots(running) })
	return n, nil
}

// Close hands over the leadership, if this node has it, ends all work and releases the data
// directory. ctx bounds the handover.
func (n *Node) Close(ctx context.Context) error {
	n.stop()
	n.background.Wait()
	err := n.Cluster.Close(ctx)
	n.writer.close()
	return err
}

// lead is one leadership: it opens the epoch, and then drives transactions until the leadership
// ends (rule R3). The Raft member has passed its barrier already.
func (n *Node) lead(ctx context.Context, term uint64) {
	if !n.openEpoch(ctx, term) {
		return
	}
	n.writer.startEpoch(ctx, term, n.Machine.Cluster().Now)
	n.raiseLevelOfNewCluster(ctx)
	var background sync.WaitGroup
	background.Go(func() { n.runRetention(ctx, term) })
	background.Go(func() { n.raiseLevel(ctx) })
	background.Go(func() { n.watchFailovers(ctx) })
	n.Coordinator.Lead(ctx, term)
	n.writer.endEpoch()
	background.Wait()
}

// openEpoch writes the epoch entry, and repeats it where its outcome is not known, until the
// state machine is in this term or the leadership is over. The entry carries the horizon, so
// that a new cluster too refuses txids older than its retention: they may have run in the
// cluster before it.
func (n *Node) openEpoch(ctx context.Context, term uint64) bool {
	for ctx.Err() == nil {
		err := n.proposeEpoch(ctx, term)
		if at := n.Machine.Cluster().Epoch; at >= term {
			return at == term
		}
		n.logger.Warn("cannot start a new epoch", "epoch", term, "error", err)
		select {
		case <-time.After(epochRetryDelay): // while a transfer of the leadership is being given up, entries are refused at once
		case <-ctx.Done():
		}
	}
	return false
}

func (n *Node) proposeEpoch(ctx context.Context, term uint64) error {
	now, err := n.epochTime(ctx)
	if err != nil {
		return err
	}
	header := txn.Header{Epoch: term, Time: now, Horizon: n.horizon(now)}
	lead := fsm.Lead{Node: n.cfg.Cluster.ID, Cluster: uuid.NewString()}
	entry, err := fsm.Encode(fsm.Entry{Header: header, Commands: []fsm.Command{lead}})
	if err != nil {
		return fmt.Errorf("encode the epoch entry: %w", err)
	}
	_, _, err = n.Cluster.Apply(entry).Wait(ctx)
	return err
}

// epochRetryDelay is the pause before an epoch entry is repeated.
const epochRetryDelay = 20 * time.Millisecond

// fullDiskDelay is when a client that found the disk full should try again. Somebody has to make
// room first.
const fullDiskDelay = 5 * time.Second

// admit rejects new transactions while there is no memory to remember them.
func (n *Node) admit() error {
	switch disk := n.Cluster.Disk(); {
	case disk.Low:
		return &coordinator.BusyError{What: "the leader's disk is nearly full", RetryAfter: fullDiskDelay}
	case disk.MajorityLow:
		return &coordinator.BusyError{What: "too few nodes have free disk space", RetryAfter: fullDiskDelay}
	case n.memoryFull():
		return &coordinator.BusyError{What: "the limit on finished transactions in memory is reached (upgrade all nodes, or raise max_retained)", RetryAfter: fullMemoryDelay}
	}
	return nil
}

// machineView shows the state machine to the coordinator.
type machineView struct{ *fsm.Machine }

func (v machineView) Participant(name string) (participants.Registration, bool) {
	p, ok := v.Machine.Participant(name)
	return registration(p), ok
}

func (v machineView) Participants() []participants.Registration {
	all := v.Machine.Participants()
	rs := make([]participants.Registration, len(all))
	for i, p := range all {
		rs[i] = registration(p)
	}
	return rs
}

func registration(p fsm.Participant) participants.Registration {
	return participants.Registration{Name: p.Name, Driver: p.Driver, Config: p.Config, Identity: p.Identity, Mode: p.Mode, Revision: p.Revision}
}
