// Package daemon runs one coordinator node and its servers. The startup order exposes configuration
// errors early, and the shutdown order minimizes disruption to clients. [Local] runs three such nodes in
// one process.
package daemon

import (
	"context"
	"errors"
	"fmt"
	"net"
	"sync"
	"syscall"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/decree-tx/decree/cluster"
	"github.com/decree-tx/decree/cmd/internal/backup"
	"github.com/decree-tx/decree/cmd/internal/config"
	"github.com/decree-tx/decree/cmd/internal/health"
	"github.com/decree-tx/decree/cmd/internal/logs"
	"github.com/decree-tx/decree/cmd/internal/metrics"
	"github.com/decree-tx/decree/cmd/internal/operator"
	"github.com/decree-tx/decree/coordinator"
	"github.com/decree-tx/decree/coordinator/node"
	"github.com/decree-tx/decree/fsm/support/async"
	"github.com/decree-tx/decree/fsm/support/failpoints"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/transport"
	"github.com/decree-tx/decree/transport/web"
)

// minTransactionLimit is the minimum limit on the total size of a transaction's payloads, even if the
// limit for a single payload is lower.
const minTransactionLimit = 1 << 20

// Options holds the dependencies that the program supplies, as opposed to the operator's settings.
type Options struct {
	Drivers participants.Drivers
	Logger  hclog.Logger
	Version string
	// Metrics receives the node's metrics. If it is nil, Open creates one.
	Metrics *metrics.Metrics
	// Tracer traces transactions. It may be nil.
	Tracer coordinator.Tracer
	// Levels lets operators change Logger's levels. If it is nil, they cannot.
	Levels *logs.Levels
	// RereadConfig returns the settings that a restart would use. It is nil if they cannot change.
	RereadConfig func() (config.Server, error)
	// Serves is called when the node starts serving clients. It may be nil.
	Serves func()
	// Exit ends the process immediately and does not return. It is called when continuing could
	// violate a guarantee, for example after a failed fsync.
	Exit func(error)
	// Wall is the node's wall clock. If it is nil, the node uses time.Now.
	Wall func() time.Time
	// Lifetime says whether a new cluster's data will outlive this process.
	Lifetime participants.Lifetime

	// onWaiting, if set, is called when Open finds that a leader must first admit the node.
	onWaiting func()
}

// ErrPortInUse means that another process is listening on one of the node's addresses.
var ErrPortInUse = errors.New("port in use")

// Daemon is a node together with its servers.
type Daemon struct {
	// GRPC, HTTP and Operator are the listen addresses. A disabled server's address is nil.
	GRPC, HTTP, Operator net.Addr

	// set once by Open
	cfg       config.Server
	logger    hclog.Logger
	metrics   *metrics.Metrics
	serves    func() // may be nil
	listeners listeners
	security  *security // nil without TLS
	node      *node.Node
	health    *health.Monitor
	backups   *backup.Scheduler // nil without scheduled backups
	server    *transport.Server
	operators *operator.Server // nil if the operator port is disabled

	readiness readiness
	removed   chan struct{} // closed when the node must become idle; see exitOrIdle
}

// Open starts the node. It blocks until the node can take part in its cluster or ctx ends. On a
// first start, that requires a response from every configured peer, or admission by a leader. After
// an error nothing is left running.
//
// Open binds the ports before it opens the node, because a port in use is the most likely error.
func Open(ctx context.Context, cfg config.Server, o Options) (*Daemon, error) {
	if err := cfg.Validate(); err != nil {
		return nil, err
	}
	if o.Metrics == nil {
		o.Metrics = metrics.New(metrics.Build{Version: o.Version})
	}
	d := &Daemon{cfg: cfg, logger: o.Logger, metrics: o.Metrics, serves: o.Serves, removed: make(chan struct{})}
	var err error
	if d.security, err = openSecurity(cfg, o.Logger); err != nil {
		return nil, err
	}
	if d.listeners, err = listen(cfg); err != nil {
		return nil, err
	}
	d.GRPC, d.HTTP = d.listeners.grpc.Addr(), d.listeners.http.Addr()
	if err := d.serveOperators(o.Levels); err != nil {
		d.listeners.close()
		return nil, err
	}
	if err := d.openNode(ctx, o); err != nil {
		d.listeners.close()
		d.closeOperators()
		return nil, err
	}
	d.readiness.opened(d.node)
	return d, nil
}

// openNode starts the node and creates its server. Run starts serving.
func (d *Daemon) openNode(ctx context.Context, o Options) error {
	cfg := d.cfg
	var err error

	o.Logger.Info("starting node", "node", cfg.NodeID, "data", cfg.DataDir, "raft", cfg.AdvertisedRaft(),
		"grpc", d.GRPC, "http", orOff(d.HTTP), "operator", orOff(d.Operator))
	d.health = d.newMonitor(o)
	nodeCfg := nodeConfig(cfg, o, d.advertisedAPI())
	nodeCfg.Cluster.Network = d.security.network(cfg, o.Logger)
	nodeCfg.Cluster.SelfCheck = d.health.SelfCheck
	nodeCfg.Cluster.BeforeFounding = d.foundingCheck()
	nodeCfg.Cluster.Exit = d.exitOrIdle(o.Exit)
	stopRefusing := func() {}
	defer func() { stopRefusing() }()
	nodeCfg.Cluster.OnWaiting = sync.OnceFunc(func() {
		stopRefusing = d.listeners.refuse()
		if o.onWaiting != nil {
			o.onWaiting()
		}
	})
	if d.node, err = node.Open(ctx, nodeCfg); err != nil {
		return nameSetting(err, cfg)
	}
	apiSecurity, err := d.security.ofAPI(cfg, o.Logger)
	if err != nil {
		return errors.Join(err, d.node.Close(ctx))
	}
	d.server, err = transport.New(transport.Config{
		DisableHTTP:     d.cfg.HTTPAddr == "",
		Coordinator:     d.metrics.TimeReads(d.node.Coordinator),
		Node:            d.node.Cluster,
		Machine:         d.node.Machine,
		Registrar:       d.node,
		Drivers:         o.Drivers,
		Logger:          o.Logger,
		Version:         o.Version,
		Security:        apiSecurity,
		Pulse:           d.metrics.Pulse,
		Health:          d.assess,
		Dismiss:         d.node.Dismiss,
		UnreadDatabases: d.node.Coordinator.UnreadDatabases,
		PendingScans:    d.node.Coordinator.PendingScans,
		UnaskedServices: d.node.Coordinator.UnaskedServices,
		Page:            web.Handler(),
		LeaderTimeout:   max(transport.DefaultLeaderTimeout, 2*(cfg.HeartbeatTimeout+cfg.ElectionTimeout)),
		DefaultTimeout:  cfg.DefaultTimeout,
		MaxTimeout:      cfg.MaxTimeout,
		// Allow for JSON quoting and base64, so that an oversized payload gets the payload limit's
		// error.
		MaxRequestBytes: 4 * max(cfg.MaxPayload, minTransactionLimit),
	})
	if err == nil {
		err = d.metrics.Observe(d.node)
	}
	if err == nil {
		err = d.metrics.ObserveRequests(d.server.FailingRequests)
	}
	if err == nil {
		err = d.metrics.ObserveHealth(d.health.Health)
	}
	if err == nil {
		err = d.metrics.ObserveCertificates(d.security.expiry)
	}
	if err == nil {
		err = d.scheduleBackups(o.Version)
	}
	if err == nil {
		err = d.metrics.ObserveRecovery(d.node.Machine, d.oldBackups)
	}
	if err != nil {
		return errors.Join(err, d.node.Close(ctx))
	}
	return nil
}

// advertisedAPI returns the address to which followers forward requests.
func (d *Daemon) advertisedAPI() string {
	if d.cfg.GRPCAdvertise != "" {
		return d.cfg.GRPCAdvertise
	}
	return d.GRPC.String()
}

func nodeConfig(cfg config.Server, o Options, api string) node.Config {
	var peers []cluster.Peer
	for _, p := range cfg.Peers {
		peers = append(peers, cluster.Peer{ID: p.ID, RaftAddress: p.Addr})
	}
	snapshotEntries, snapshotInterval := failpoints.Snapshots()
	return node.Config{
		Cluster: cluster.Config{
			ID:               cfg.NodeID,
			Bind:             cfg.RaftAddr,
			Advertise:        cfg.RaftAdvertise,
			APIAddress:       api,
			Dir:              cfg.DataDir,
			LogStore:         cluster.LogStore(cfg.LogStore),
			Peers:            peers,
			AutoAdmit:        cfg.AutoAdmit,
			HeartbeatTimeout: cfg.HeartbeatTimeout,
			ElectionTimeout:  cfg.ElectionTimeout,
			LeaderLease:      cfg.LeaderLease,
			DiskHeadroom:     int64(cfg.DiskHeadroom),
			DiskReserve:      int64(cfg.DiskReserve),
			StoreTimeout:     cfg.StoreTimeout,
			Settings:         cfg.Shared(),
			OnLogWrite:       o.Metrics.LogWritten,
			Exit:             o.Exit,

			SnapshotThreshold: snapshotEntries,
			SnapshotInterval:  snapshotInterval,
			TrailingLogs:      snapshotEntries,
		},
		Coordinator: coordinator.Config{
			DefaultTimeout:              cfg.DefaultTimeout,
			MaxTimeout:                  cfg.MaxTimeout,
			PrepareTimeout:              cfg.PrepareTimeout,
			DeliveryTimeout:             cfg.DeliveryTimeout,
			MaxUnfinished:               cfg.MaxUnfinished,
			MaxUnfinishedPerParticipant: cfg.MaxUnfinishedPerParticipant,
			MaxPayload:                  cfg.MaxPayload,
			MaxTransactionBytes:         max(cfg.MaxPayload, minTransactionLimit),
			SlowTransaction:             cfg.SlowTransaction,
			WarnOfLostLog:               cfg.OnLostLog == "warn",
			OnDamage:                    o.Metrics.Damaged,
			Meter:                       o.Metrics.Meter(),
			Tracer:                      o.Tracer,
		},
		Drivers:     o.Drivers,
		Logger:      o.Logger,
		Wall:        o.Wall,
		Lifetime:    o.Lifetime,
		Retention:   cfg.Retention,
		MaxRetained: cfg.MaxRetained,
	}
}

// orOff formats a listen address, or returns "off" for nil.
func orOff(a net.Addr) string {
	if a == nil {
		return "off"
	}
	return a.String()
}

// Run serves until ctx ends or a listener fails. When ctx ends, it stops gracefully within
// StopTimeout and returns nil. It always releases all resources.
func (d *Daemon) Run(ctx context.Context) error {
	err := d.run(ctx)
	if async.IsClosed(d.removed) {
		return d.idle(ctx)
	}
	return err
}

func (d *Daemon) run(ctx context.Context) error {
	defer d.security.watch()()
	counting, stopCounting := context.WithCancel(context.Background())
	var counts sync.WaitGroup
	counts.Go(func() { d.metrics.Run(counting) })
	monitoring, stopMonitoring := context.WithCancel(counting)
	counts.Go(func() { d.health.Run(monitoring) })
	if d.backups != nil {
		counts.Go(func() { d.backups.Run(monitoring) })
	}
	defer counts.Wait()
	defer stopCounting()

	defer d.closeOperators() // last, so that operators can monitor the shutdown
	served := make(chan error, 1)
	go func() { served <- d.serve() }()

	var failure error
	select {
	case <-ctx.Done():
	case <-d.removed:
	case failure = <-served:
		served <- nil
	}
	stopMonitoring() // a node that closes its files and connections would report false faults
	if errors.Is(context.Cause(ctx), errCrashed) {
		return errors.Join(failure, d.crash(ctx), <-served)
	}
	bound, cancel := context.WithTimeout(context.Background(), d.cfg.StopTimeout)
	defer cancel()
	if async.IsClosed(d.removed) {
		cancel() // the node cannot serve the calls in flight, so their clients must retry elsewhere
	}
	d.stop(bound)
	return errors.Join(failure, <-served)
}

// serve serves until the server stops.
func (d *Daemon) serve() error {
	d.readiness.serves()
	d.logger.Info("node is serving", "node", d.cfg.NodeID, "grpc", d.GRPC, "http", orOff(d.HTTP))
	if d.serves != nil {
		d.serves() // The ports are bound, so early connections wait for Serve.
	}
	return d.server.Serve(d.listeners.grpc, d.listeners.http)
}

// Abandon releases a node that was opened and will not run.
func (d *Daemon) Abandon() {
	ended, cancel := context.WithCancel(context.Background())
	cancel()
	d.listeners.close()
	defer d.closeOperators()
	d.stop(ended)
}

// listeners are the ports of the two servers.
type listeners struct{ grpc, http net.Listener }

func (l listeners) close() {
	l.grpc.Close()
	l.http.Close()
}

func listen(cfg config.Server) (listeners, error) {
	grpc, errGRPC := listenOn("grpc-addr", cfg.GRPCAddr)
	http, errHTTP := net.Listener(newNoListener()), error(nil)
	if cfg.HTTPAddr != "" {
		http, errHTTP = listenOn("http-addr", cfg.HTTPAddr)
	}
	if err := errors.Join(errGRPC, errHTTP); err != nil {
		for _, l := range []net.Listener{grpc, http} {
			if l != nil {
				l.Close()
			}
		}
		return listeners{}, err
	}
	return listeners{grpc, http}, nil
}

func listenOn(name, address string) (net.Listener, error) {
	l, err := net.Listen("tcp", address)
	switch {
	case errors.Is(err, syscall.EADDRINUSE):
		return nil, fmt.Errorf("%s: %w: another process is listening on %s", name, ErrPortInUse, address)
	case err != nil:
		return nil, fmt.Errorf("%s: %w", name, err)
	}
	return l, nil
}

// nameSetting adds the name of the responsible setting to an error from package cluster.
func nameSetting(err error, cfg config.Server) error {
	if errors.Is(err, syscall.EADDRINUSE) {
		return fmt.Errorf("raft-addr: %w: another process is listening on %s", ErrPortInUse, cfg.RaftAddr)
	}
	return err
}

// noListener stands in for the listener of a disabled server. It never accepts a connection.
type noListener struct {
	closed    chan struct{}
	closeOnce sync.Once
}

func newNoListener() *noListener { return &noListener{closed: make(chan struct{})} }

func (l *noListener) Accept() (net.Conn, error) {
	<-l.closed
	return nil, net.ErrClosed
}

func (l *noListener) Close() error {
	l.closeOnce.Do(func() { close(l.closed) })
	return nil
}

func (l *noListener) Addr() net.Addr { return nil }
