package participant

import (
	"context"
	"encoding/json"
	"strings"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/spf13/cobra"

	"github.com/decree-tx/decree/cmd/internal/cli"
	"github.com/decree-tx/decree/cmd/internal/participantserver"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/participants/kv"
	"github.com/decree-tx/decree/participants/sim"
)

func serveKVCommand(env *cli.Env) *cobra.Command {
	var flags participantserver.Flags
	var path string
	var existing bool
	cmd := &cobra.Command{
		Use:   "kv",
		Short: "serve a durable key-value store as a participant",
		Long: `Serves a durable key-value store over gRPC, with health and reflection, until it is
stopped. A branch is a list of operations on keys:

  {"ops": [{"op": "add", "key": "alice", "amount": -30, "min": 0},
           {"op": "put", "key": "note", "value": "rent"},
           {"op": "delete", "key": "old"},
           {"op": "check", "key": "open", "value": "yes"},
           {"op": "get", "key": "alice"}]}

The values that get reads are returned to the client when the transaction commits.

The first start creates the file. Pass --existing on later starts, so that an unmounted
volume causes an error instead of an empty store.`,
		Example: "  decree participant kv --listen 127.0.0.1:7401 --path bank-a.db\n  decree participant put bank-a --target 127.0.0.1:7401",
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			return participantserver.Serve(cmd.Context(), env, flags, func(ctx context.Context, log hclog.Logger) (participants.Participant, error) {
				if existing {
					return kv.OpenExisting(ctx, path, log)
				}
				return kv.Open(ctx, path, log)
			})
		},
	}
	flags.Register(cmd)
	cmd.Flags().StringVar(&path, "path", "", "keep the data in this `file`; its directory must exist")
	cmd.Flags().BoolVar(&existing, "existing", false, "fail if the file does not exist instead of creating it")
	_ = cmd.MarkFlagRequired("path")
	return cmd
}

// simFlags holds the flags of a simulated service, keyed by configuration field.
type simFlags struct {
	rates  map[string]*float64
	delays map[string]*time.Duration
	seed   uint64
	result string
}

func (f *simFlags) register(cmd *cobra.Command) {
	flags := cmd.Flags()
	rate := func(name, usage string) { f.rates[name] = flags.Float64(flagName(name), 1, usage) }
	delay := func(name, usage string) { f.delays[name] = flags.Duration(flagName(name), 0, usage) }
	rate("success_rate", "`probability` from 0 to 1 that a call succeeds")
	rate("prepare_success_rate", "success rate of prepares; a failed prepare votes to abort")
	rate("commit_success_rate", "success rate of commits; a failed commit is retried")
	rate("abort_success_rate", "success rate of aborts; a failed abort is retried")
	delay("delay_max", "maximum random `delay` of a call, at most 100ms")
	delay("prepare_delay", "extra `delay` for every prepare")
	delay("commit_delay", "extra `delay` for every commit")
	delay("abort_delay", "extra `delay` for every abort")
	flags.Uint64Var(&f.seed, "seed", 0, "random seed, to repeat a run")
	flags.StringVar(&f.result, "result", "", "`JSON` that every successful prepare returns, unless the payload has a result")
}

func flagName(key string) string { return strings.ReplaceAll(key, "_", "-") }

// config makes the driver's configuration from the flags that were given.
func (f *simFlags) config(given func(string) bool) ([]byte, error) {
	fields := map[string]any{}
	for key, rate := range f.rates {
		if given(flagName(key)) {
			fields[key] = *rate
		}
	}
	for key, delay := range f.delays {
		if given(flagName(key)) {
			fields[key] = delay.String()
		}
	}
	if given("seed") {
		fields["seed"] = f.seed
	}
	if given("result") {
		if !json.Valid([]byte(f.result)) {
			return nil, cli.Usagef(`--result %q: must be JSON, such as {"id": 7}`, f.result)
		}
		fields["result"] = json.RawMessage(f.result)
	}
	return json.Marshal(fields)
}

func serveSimCommand(env *cli.Env) *cobra.Command {
	var flags participantserver.Flags
	chance := simFlags{rates: map[string]*float64{}, delays: map[string]*time.Duration{}}
	cmd := &cobra.Command{
		Use:   "sim",
		Short: "serve a simulated service as a participant",
		Long: `Serves a simulated service over gRPC, with health and reflection, until it is stopped.
It keeps everything in memory. A branch's payload can control its behavior:

  {"vote": "abort", "reason": "no van today", "retry": true}
  {"result": {"van": 7}}
  {"delay": "2s", "commit_delay": "1s"}

Any other payload is treated as data. With a commit success rate of 0, commits never finish.`,
		Example: "  decree participant sim --listen 127.0.0.1:7403 --success-rate 0.9 --delay-max 100ms\n  decree participant put courier --target 127.0.0.1:7403",
		Args:    cobra.NoArgs,
	}
	flags.Register(cmd)
	chance.register(cmd)
	cmd.RunE = func(cmd *cobra.Command, _ []string) error {
		config, err := chance.config(cmd.Flags().Changed)
		if err != nil {
			return err
		}
		driver := &sim.Driver{}
		if err := driver.Check(config); err != nil {
			return cli.UsageError(err)
		}
		return participantserver.Serve(cmd.Context(), env, flags, func(ctx context.Context, log hclog.Logger) (participants.Participant, error) {
			return driver.Open(ctx, participants.Registration{Name: "sim", Driver: "sim", Config: config}, log)
		})
	}
	return cmd
}
