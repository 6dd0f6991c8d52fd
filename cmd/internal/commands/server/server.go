package server

import (
	"context"
	"os"
	"os/signal"
	"runtime"
	"runtime/debug"
	"syscall"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/spf13/cobra"

	"github.com/decree-tx/decree/cmd/internal/cli"
	"github.com/decree-tx/decree/cmd/internal/config"
	"github.com/decree-tx/decree/cmd/internal/daemon"
	"github.com/decree-tx/decree/cmd/internal/drivers"
	"github.com/decree-tx/decree/cmd/internal/metrics"
	"github.com/decree-tx/decree/cmd/internal/traces"
	"github.com/decree-tx/decree/coordinator"
)

const serverHelp = `Runs one coordinator node.

Settings come from flags, DECREE_* environment variables (--grpc-addr is DECREE_GRPC_ADDR) and
a YAML file (grpc_addr), in that order of precedence. All errors are reported at once. Write
durations as 500ms, 1h30m or 7d, and sizes as 512KiB. A path may start with ~/.

To create a cluster, start every node with the same --peers. A node that starts with an empty
data directory and finds its peers in a running cluster waits for "decree cluster add", as does
one with --join. With --auto-admit on all nodes, a node with --peers needs no such command.

With --tls-cert, --tls-key and --tls-ca, the node uses TLS and authenticates callers by
certificate ("decree cert") or token ("decree token"). Without them it listens only on
loopback, unless you pass --insecure. The node reloads these files on SIGHUP, and
automatically a few seconds after they change.

SIGINT or SIGTERM stops the node gracefully: it fails its health check, transfers leadership
and finishes the requests in progress. A second signal stops it immediately, which is also
safe. Behind a load balancer, set --drain-delay to give the balancer time to notice.`

func serverCommand(env *cli.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "server",
		Short: "run one coordinator node",
		Long:  serverHelp,
		Example: `  decree server --node-id n1 --data-dir /var/lib/decree \
    --peers n1=10.0.0.1:7301,n2=10.0.0.2:7301,n3=10.0.0.3:7301 \
    --raft-addr 10.0.0.1:7301 --grpc-addr 10.0.0.1:7101 --http-addr 127.0.0.1:7201
  decree server --config /etc/decree.yaml`,
		Args: cobra.NoArgs,
	}
	cmd.Flags().SortFlags = false // in the order of importance
	config.Register(cmd.Flags())
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		cfg, err := config.Load(cmd.Flags(), os.Environ(), foreignVariables())
		if err != nil {
			return cli.UsageError(err)
		}
		return serve(cmd.Context(), env, cfg, config.Rereader(cmd.Flags(), os.Environ(), foreignVariables()))
	}
	return cmd
}

// foreignVariables returns the DECREE_ variables that are not server settings.
func foreignVariables() []string {
	return append(append([]string{}, cli.ClientVariables...), testVariables...)
}

// serve runs a node until ctx ends.
func serve(ctx context.Context, env *cli.Env, cfg config.Server, reread func() (config.Server, error)) error {
	defer tuneCollector(os.LookupEnv)()
	counts := metrics.New(metricsBuild())
	if err := counts.ObserveRaft(); err != nil {
		return err
	}
	logger, levels := cli.NewLogger(env.Stderr, cfg.LogLevel, cfg.LogFormat)
	tracer, stopTracing, err := openTracer(ctx, cfg, logger)
	if err != nil {
		return err
	}
	defer stopTracing()
	reportState := func(state string) {
		if err := notify(state); err != nil {
			logger.Warn("cannot notify the init system of the node's status", "error", err)
		}
	}
	reportState(notifyOpening)
	d, err := daemon.Open(ctx, cfg, daemon.Options{
		Drivers: drivers.ForNode(cfg.NodeID, cfg.ParticipantNetworks),
		Logger:  logger,
		Levels:  levels,
		Version: cli.ReadBuildInfo().String(),
		Metrics: counts,
		Tracer:  tracer,
		Serves:  func() { reportState(notifyServing) },
		Exit:    env.Fatal,

		RereadConfig: reread,
	})
	switch {
	case err != nil && ctx.Err() != nil:
		return nil // it was stopped while it waited for its peers
	case err != nil:
		return err
	}
	defer onHangup(d.Reload)()
	defer context.AfterFunc(ctx, func() { reportState(notifyStopping) })()
	return d.Run(ctx)
}

// traceFlushTimeout bounds the time for flushing traces at shutdown.
const traceFlushTimeout = 2 * time.Second

// openTracer returns a nil tracer if tracing is not configured.
func openTracer(ctx context.Context, cfg config.Server, logger hclog.Logger) (coordinator.Tracer, func(), error) {
	if cfg.OTLPEndpoint == "" && !traces.Wanted(os.LookupEnv) {
		return nil, func() {}, nil
	}
	t, err := traces.Open(ctx, traces.Config{
		Endpoint: cfg.OTLPEndpoint, Share: cfg.TraceShare, Node: cfg.NodeID, Version: cli.ReadBuildInfo().String(), Logger: logger,
	})
	if err != nil {
		return nil, nil, err
	}
	return t, func() {
		ctx, cancel := context.WithTimeout(context.Background(), traceFlushTimeout)
		defer cancel()
		t.Close(ctx) // Spans that the collector does not accept are dropped.
	}, nil
}

// onHangup calls f at every SIGHUP, until the function that it returns is called.
func onHangup(f func()) (stop func()) {
	hangups := make(chan os.Signal, 1)
	signal.Notify(hangups, syscall.SIGHUP)
	go func() {
		for range hangups {
			f()
		}
	}()
	return func() {
		signal.Stop(hangups)
		close(hangups)
	}
}

// A node's memory consists of the live heap, mostly the history's caches, and the garbage that
// accumulates between collections. By default Go allows as much garbage as live heap. That wastes
// memory with a large heap. With a small heap it collects far too often, because a node allocates
// hundreds of megabytes per second.
const (
	// gcPercent is the GOGC percentage. It applies to the live heap plus the ballast.
	gcPercent = 50
	// ballast is the size of an allocation that is never touched and so uses no physical memory.
	// The collector counts it as live, which always allows half its size in garbage.
	ballast = 128 << 20
)

// tuneCollector configures the garbage collector unless GOGC or GOMEMLIMIT is set. Calling release
// frees the ballast.
func tuneCollector(lookup func(string) (string, bool)) (release func()) {
	for _, own := range []string{"GOGC", "GOMEMLIMIT"} {
		if _, ok := lookup(own); ok {
			return func() {}
		}
	}
	before := debug.SetGCPercent(gcPercent)
	held := make([]byte, ballast)
	return func() {
		runtime.KeepAlive(held)
		debug.SetGCPercent(before)
	}
}

// metricsBuild returns the build information to export as a metric.
func metricsBuild() metrics.Build {
	b := cli.ReadBuildInfo()
	return metrics.Build{Version: b.Version, Revision: b.Revision, Go: b.Go}
}
