// Package bench has the command "decree bench", and the hidden command for the participants that it starts.
package bench

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	benchmark "github.com/decree-tx/decree/cmd/internal/bench"
	"github.com/decree-tx/decree/cmd/internal/cli"
	"github.com/decree-tx/decree/participants/participanttest/databases"
	"github.com/decree-tx/decree/transport/client"
)

const benchHelp = `Starts three nodes and two participants as temporary processes and runs transactions against
them. It reports throughput, latency, CPU time by role, log entries and bytes on disk. With
--endpoints it measures an existing cluster and its registered participants instead, with the
credentials in DECREE_CA, DECREE_CERT, DECREE_KEY, DECREE_TOKEN and DECREE_TOKEN_FILE. The
address of any node is enough. The command fails if a participant is not registered, or if no
transaction commits or aborts.

The default participants do nothing, so their figures describe the coordinator alone.
--participants postgres, postgres+mariadb or postgres+mysql starts two throwaway database
servers in TMPDIR instead. Each transaction is then a transfer that updates one row in each
database and lists its branches in random order. --rows and --zipf set the contention.
Clients wait for delivery and do not retry aborts. The command fails unless the balances
match the commits at the end and nothing is left prepared.

--hot-for moves all transfers to one row per database after the warm-up, and then back for
--duration. It reports how soon commits resume and how soon prepares are parallel again.

By default the load is a closed loop: each client starts a transaction when its previous one
returns. --rate makes it an open loop: transactions start on a schedule, and latency is
measured from the scheduled time, so that stalls are fully counted. Transactions beyond the
--in-flight limit are dropped and counted.

Every decision is synced to disk on a majority of nodes before it is returned. Use --dir to
put the data on a real disk. If /tmp is in memory, fsync is free and the results mislead.`

const benchExamples = `  decree bench
  decree bench --participants postgres --ramp 1,64
  decree bench --participants postgres+mariadb --rows 1 --clients 8
  decree bench --participants postgres --hot-for 3s
  decree bench --clients 256 --duration 30s --wait delivery
  decree bench --ramp 1,16,64,256 --rounds 5 --plot ramp.svg
  decree bench --rate 3000 --abort 5% --read-only 10%
  decree bench --kill-leader-at 5s --duration 15s --rounds 5
  decree bench --groups 3 --clients 1024
  decree bench --endpoints 10.0.0.1:7101,10.0.0.2:7101 --participant bank-a='{"ops": [{"op": "add", "key": "k{n}", "amount": 1}]}'`

// benchFlags holds the flags of "decree bench".
type benchFlags struct {
	cfg                   benchmark.Config
	wait                  cli.WaitFlag
	clients               int
	rate                  float64
	ramp, abort, readOnly string
	targets               []string
	plot                  string
	given                 func(string) bool
}

// NewCommand returns "decree bench".
func NewCommand(env *cli.Env) *cobra.Command {
	env.AddHint(databases.ErrMissing, "run scripts/test-databases.sh to install the missing databases")
	var f benchFlags
	cmd := &cobra.Command{
		Use:     "bench",
		Short:   "measure throughput, latency and resource use",
		Long:    benchHelp,
		Example: benchExamples,
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			cfg, err := f.config()
			if err != nil {
				return cli.UsageError(err)
			}
			cfg.Security = client.Security{
				CA: os.Getenv(cli.CAEnv), Certificate: os.Getenv(cli.CertEnv), Key: os.Getenv(cli.KeyEnv), TokenFile: os.Getenv(cli.TokenFileEnv),
			}
			if cfg.Security.TokenFile == "" {
				cfg.Security.Token = os.Getenv(cli.TokenEnv)
			}
			return bench(cmd.Context(), env, cfg, f.plot)
		},
	}
	f.register(cmd)
	return cmd
}

func (f *benchFlags) register(cmd *cobra.Command) {
	f.cfg = benchmark.Defaults()
	f.wait = cli.WaitFlag(f.cfg.Wait)
	flags := cmd.Flags()
	flags.SortFlags = false // in the order of importance
	f.given = flags.Changed
	c := &f.cfg
	flags.IntVar(&f.clients, "clients", c.Steps[0].Clients, "the `number` of clients, each with one transaction at a time")
	flags.Float64Var(&f.rate, "rate", 0, "start this `number` of transactions per second instead of using a fixed number of clients")
	flags.StringVar(&f.ramp, "ramp", "", "measure these `steps` in order: client counts, or rates such as 500/s,1000/s")
	flags.DurationVar(&c.Duration, "duration", c.Duration, "measure for this `time`")
	flags.DurationVar(&c.Warmup, "warmup", c.Warmup, "warm-up `time` before the measurement starts")
	flags.IntVar(&c.Rounds, "rounds", c.Rounds, "number of `rounds` to measure; the report shows medians")
	flags.IntVar(&c.Branches, "branches", c.Branches, "`number` of branches per transaction")
	flags.IntVar(&c.Payload, "payload", c.Payload, "payload size of each branch in `bytes`")
	flags.Var(&f.wait, "wait", "clients wait for the decision, or for delivery to every branch")
	flags.StringVar(&f.abort, "abort", "0%", "the `share` of transactions in which a branch votes no")
	flags.StringVar(&f.readOnly, "read-only", "0%", "the `share` of transactions that have nothing to commit")
	flags.BoolVar(&c.Keys, "keys", false, "put a distinct idempotency key on every transaction")
	flags.IntVar(&c.InFlight, "in-flight", c.InFlight, "with --rate, drop new transactions while this `number` are in progress")
	flags.IntVar(&c.Connections, "connections", c.Connections, "the `number` of SDK clients that all clients share")
	flags.IntVar(&c.Nodes, "nodes", c.Nodes, "the `number` of nodes to start")
	flags.IntVar(&c.Groups, "groups", c.Groups, "`number` of clusters to start; transactions are routed by txid")
	flags.StringVar(&c.Participants, "participants", c.Participants, "`kind` of the participants to start: trivial, kv, postgres, postgres+mariadb or postgres+mysql")
	flags.IntVar(&c.Rows, "rows", c.Rows, "the `number` of rows in each database; fewer rows mean more contention")
	flags.Float64Var(&c.Zipf, "zipf", 0, "choose rows by a Zipf distribution with this `exponent`, such as 0.99 (default: uniformly)")
	flags.DurationVar(&c.HotFor, "hot-for", 0, "move all transfers to one row per database for this `time`, and report how decree adapts")
	flags.IntVar(&c.ParticipantsCount, "participants-count", c.ParticipantsCount, "the `number` of participants, in two processes")
	flags.StringVar(&c.LogStore, "log-store", "", "the nodes' log `store`, as decree server --log-store takes it")
	flags.StringVar(&c.Binary, "binary", "", "run nodes and participants from this `file`, to compare versions (default: this program)")
	flags.BoolVar(&c.TLS, "tls", false, "use TLS between nodes and clients, with temporary certificates")
	flags.StringArrayVar(&c.ServerArgs, "server-arg", nil, "extra `argument` for every node, such as --heartbeat-timeout=200ms")
	flags.StringSliceVar(&c.Endpoints, "endpoints", nil, "measure the cluster at these `addresses` instead")
	flags.DurationVar(&c.RequestTimeout, "patience", c.RequestTimeout, "how long to wait for each transaction, and for a leader at --endpoints")
	flags.StringArrayVar(&f.targets, "participant", nil, "a participant of that cluster and its payload, as `name=payload`; {n} is replaced by the transaction's number")
	flags.DurationVar(&c.KillLeaderAt, "kill-leader-at", 0, "kill -9 the leader at this `time` into the measurement, and report when decisions resume")
	flags.DurationVar(&c.TransferLeaderAt, "transfer-leader-at", 0, "transfer leadership at this `time` into the measurement")
	flags.StringVar(&c.Profile, "profile", "", "write CPU profiles of all processes to this `directory`")
	flags.StringVar(&f.plot, "plot", "", "plot each step's latency and throughput in this SVG `file`")
	flags.StringVar(&c.Dir, "dir", "", "keep the nodes' data and logs under this `directory` (default: a temporary one, removed afterwards)")
}

// config builds the configuration from the flags. The error lists every problem.
func (f *benchFlags) config() (benchmark.Config, error) {
	cfg := f.cfg
	cfg.Wait = client.Wait(f.wait)
	if cfg.Databases() && !f.given("wait") {
		cfg.Wait = client.WaitDelivery // the SDK's default: a transfer is visible when its client gets the answer
	}
	var errs []error
	var err error
	if cfg.Steps, err = f.steps(); err != nil {
		errs = append(errs, err)
	}
	if cfg.Abort, err = cli.ParseShare("abort", f.abort); err != nil {
		errs = append(errs, err)
	}
	if cfg.ReadOnly, err = cli.ParseShare("read-only", f.readOnly); err != nil {
		errs = append(errs, err)
	}
	for _, argument := range f.targets {
		name, payload, ok := strings.Cut(argument, "=")
		if !ok || name == "" {
			errs = append(errs, fmt.Errorf("--participant %q: expected name=payload", argument))
		}
		cfg.Targets = append(cfg.Targets, benchmark.Target{Participant: name, Payload: payload})
	}
	if len(cfg.Targets) > 0 && !f.given("branches") {
		cfg.Branches = len(cfg.Targets)
	}
	return cfg, errors.Join(append(errs, cfg.Validate())...)
}

// steps returns the load levels to run. There are several only with --ramp.
func (f *benchFlags) steps() ([]benchmark.Step, error) {
	if f.ramp == "" {
		if f.given("rate") && !(f.rate > 0) {
			return f.validSteps(), fmt.Errorf("--rate %g: must be greater than zero", f.rate)
		}
		if f.given("rate") {
			return []benchmark.Step{{Rate: f.rate}}, nil
		}
		return []benchmark.Step{{Clients: f.clients}}, nil
	}
	if f.given("rate") || f.given("clients") {
		return f.validSteps(), errors.New("--ramp cannot be combined with --clients or --rate")
	}
	var steps []benchmark.Step
	for text := range strings.SplitSeq(f.ramp, ",") {
		step, err := parseStep(strings.TrimSpace(text))
		if err != nil {
			return f.validSteps(), err
		}
		steps = append(steps, step)
	}
	return steps, nil
}

// validSteps returns the default steps. They replace an invalid --ramp, so that validation can
// continue and report the other flags' problems too.
func (f *benchFlags) validSteps() []benchmark.Step { return benchmark.Defaults().Steps }

// parseStep reads a number of clients, or a rate: 500/s.
func parseStep(text string) (benchmark.Step, error) {
	wrong := fmt.Errorf("--ramp %q: expected a client count such as 64, or a rate such as 500/s", text)
	if digits, isRate := strings.CutSuffix(text, "/s"); isRate {
		rate, err := strconv.ParseFloat(digits, 64)
		if err != nil || !(rate > 0) {
			return benchmark.Step{}, wrong
		}
		return benchmark.Step{Rate: rate}, nil
	}
	clients, err := strconv.Atoi(text)
	if err != nil {
		return benchmark.Step{}, wrong
	}
	return benchmark.Step{Clients: clients}, nil
}

func bench(ctx context.Context, env *cli.Env, cfg benchmark.Config, plot string) (err error) {
	if cfg.Binary == "" {
		cfg.Version = cli.ReadBuildInfo().String()
		cfg.Binary, err = os.Executable()
	} else {
		cfg.Binary, err = cli.FindProgram("binary", cfg.Binary)
		cfg.Version = cfg.Binary
	}
	if err != nil {
		return err
	}
	cfg.Out, cfg.OnLoad = env.ProgressWriter(), env.MarkChanged
	report, err := benchmark.Run(ctx, cfg)
	if err != nil {
		return err
	}
	if plot != "" {
		if err := os.WriteFile(plot, report.Plot(), 0o644); err != nil {
			return err
		}
	}
	if env.Out.IsJSON() {
		env.Out.Object(report)
		return nil
	}
	return report.Write(env.Out.Writer)
}
