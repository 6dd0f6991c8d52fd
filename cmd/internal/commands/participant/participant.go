// Package participant has the "decree participant" commands, which register, test and serve
// participants.
package participant

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/types/known/structpb"

	"github.com/decree-tx/decree/cmd/internal/cli"
	"github.com/decree-tx/decree/cmd/internal/drivers"
	"github.com/decree-tx/decree/participants"
	"github.com/decree-tx/decree/transport"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/client"
)

// NewCommand returns the "participant" command.
func NewCommand(env *cli.Env) *cobra.Command {
	group := &cobra.Command{
		Use:        "participant",
		SuggestFor: []string{"participants", "resource", "resources", "service", "services"},
		Short:      "register, inspect, test and serve participants",
	}
	operator := []*cobra.Command{
		participantPutCommand(env),
		participantApplyCommand(env),
		participantListCommand(env),
		participantShowCommand(env),
		participantCheckCommand(env),
		participantVerifyCommand(env),
		participantPauseCommand(env),
		participantResumeCommand(env),
		participantAcceptServerCommand(env),
		participantDeleteCommand(env),
	}
	for _, cmd := range operator {
		env.Conn.Register(cmd)
	}
	group.AddCommand(operator...)
	group.AddCommand(participantTestCommand(env), serveKVCommand(env), serveSimCommand(env))
	return cli.AsGroup(group)
}

func participantPutCommand(env *cli.Env) *cobra.Command {
	var f registrationFlags
	var replace bool
	cmd := &cobra.Command{
		Use:        "put NAME",
		SuggestFor: []string{"add", "create", "register", "set", "update"},
		Short:      "register a participant, or change its configuration",
		Long: `Registers a resource under NAME so that transactions can use it. A database is checked first,
so that problems with its setup are reported now instead of by the first transaction. A setting
that could lose commits is a finding, and is refused unless you name it with --accept.

The kv and sim drivers run inside the current leader's process and work only while that node
is the leader. For a cluster on several machines, run decree participant kv or sim as a
separate process and register it with --target.

A database that was upgraded or restored counts as a different resource. If transactions are
still waiting for the old one and it is permanently gone, pass --replace. Pending aborts then
complete, and commits that are missing from the new database are reported as damage.

--catalogue lists the SQL statements that transactions may run:

  {"order": {"sql": "INSERT INTO orders (item) VALUES ($1) RETURNING id", "params": ["item"],
             "expect_rows": 1, "returns": "order"}}

The branch {"name": "order", "args": {"item": "tea"}} returns {"order": [{"id": 17}]} when it
commits. MySQL uses ? instead of $1 and has no RETURNING. Return the result of a second
statement, "SELECT LAST_INSERT_ID() AS id": {"statements": [{"name": ...}, {"name": ...}]}.
Concurrent submissions share one database transaction if none of their statements can notice.
"batch": false prevents that for a statement, and decree participant check lists those that run alone.

A registration never contains secrets. --dsn specifies where each node reads the connection
string: env:NAME for an environment variable of the server process, or file:/PATH.`,
		Example: `  decree participant put orders --driver postgres --dsn env:ORDERS_DSN --catalogue @orders.json
  decree participant put payments --driver mysql --dsn file:/etc/decree/payments.dsn --raw-sql
  decree participant put stock --url https://stock.example.com/decree
  decree participant put bank-a --target 127.0.0.1:7401
  decree participant put orders --driver postgres --dsn env:ORDERS_DSN --replace --reason "restored on PostgreSQL 18"
  decree participant put dice --driver sim --config '{"success_rate": 0.9}'`,
		Args: cobra.ExactArgs(1),
		RunE: env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
			registration, err := buildRegistration(env, args[0], f)
			if err != nil {
				return err
			}
			put := c.PutParticipant
			if replace {
				put = c.ReplaceParticipant
			}
			stored, err := put(ctx, registration)
			if errors.Is(err, client.ErrParticipantInUse) {
				env.Advice = replaceAdvice(env, args[0])
			}
			if err != nil {
				return err
			}
			if env.Out.IsJSON() {
				env.Out.Message(stored)
				return nil
			}
			env.Out.Linef("%s is registered (driver %s, revision %d)", stored.GetName(), stored.GetDriver(), stored.GetRevision())
			env.WarnAll(stored.GetWarnings())
			return nil
		}),
	}
	f.register(cmd)
	cmd.Flags().BoolVar(&replace, "replace", false, "the registered resource is permanently gone; deliver its pending decisions to this one (requires --reason)")
	cli.WithReason(cmd)
	return cmd
}

// replaceAdvice returns a hint with the command that replaces a resource for which transactions are
// still waiting.
func replaceAdvice(env *cli.Env, name string) string {
	command := "decree"
	for _, arg := range env.Args {
		command += " " + cli.ShellQuote(arg)
	}
	if !slices.ContainsFunc(env.Args, func(arg string) bool { return strings.HasPrefix(arg, "--reason") }) {
		command += ` --reason "why it is gone"`
	}
	return "if the old resource is permanently gone, for example after an upgrade or a restore, run: " + command + " --replace\n" +
		"  Pending aborts then complete. Commits missing from the new resource are reported as damage; see decree tx resolve.\n" +
		"  Otherwise, bring the old resource back. decree tx list --unfinished --participant " + cli.ShellQuote(name) + " shows the transactions that are waiting for it."
}

// deleteAdvice explains how to delete a participant that has undelivered decisions.
func deleteAdvice(name string) string {
	return "if its address is wrong, correct it and the pending decisions are delivered automatically: decree participant put " + name + " --target HOST:PORT\n" +
		"  if the participant never existed, resolve each transaction in decree tx list --unfinished --participant " + name + ":\n" +
		"  decree tx resolve TXID --branch N --as aborted --reason \"wrong address\""
}

// registrationFlags describes a participant, either as a driver with its full configuration or with
// shorthand flags for the common drivers.
type registrationFlags struct {
	driver, config string
	target, url    string // imply their driver
	dsn, catalogue string // of an SQL driver
	rawSQL         bool
	accept         []string
}

func (f *registrationFlags) register(cmd *cobra.Command) {
	flags := cmd.Flags()
	flags.StringVar(&f.target, "target", "", "`host:port` of a gRPC service; shorthand for --driver grpc --config")
	flags.StringVar(&f.url, "url", "", "base `URL` of an HTTP service; shorthand for --driver http --config")
	flags.StringVar(&f.driver, "driver", "", "the participant's driver: grpc, http, kafka, kv, mysql, nats, postgres, rabbitmq, service, sim or xa")
	flags.StringVar(&f.config, "config", "", "the driver's configuration, `JSON` or @file")
	flags.StringVar(&f.dsn, "dsn", "", "where each node reads the database's connection string: `env:NAME` or file:/PATH")
	flags.StringVar(&f.catalogue, "catalogue", "", "the named SQL statements that transactions may run, `JSON` or @file")
	flags.BoolVar(&f.rawSQL, "raw-sql", false, "allow transactions to send arbitrary SQL")
	flags.StringSliceVar(&f.accept, "accept", nil, "take the risk of the `findings` with these names, which otherwise refuse the registration")
	for _, service := range []string{"target", "url"} {
		for _, other := range []string{"driver", "dsn", "catalogue", "raw-sql"} {
			cmd.MarkFlagsMutuallyExclusive(service, other)
		}
	}
	cmd.MarkFlagsMutuallyExclusive("target", "url")
	cmd.MarkFlagsOneRequired("target", "url", "driver")
}

// fields returns the configuration fields that the shorthand flags set.
func fields(env *cli.Env, f registrationFlags) (map[string]*structpb.Value, error) {
	fields := map[string]*structpb.Value{}
	for name, value := range map[string]string{"target": f.target, "url": f.url, "dsn": f.dsn} {
		if value != "" {
			fields[name] = structpb.NewStringValue(value)
		}
	}
	if f.rawSQL {
		fields["raw_sql"] = structpb.NewBoolValue(true)
	}
	if len(f.accept) > 0 {
		names := &structpb.ListValue{}
		for _, name := range f.accept {
			names.Values = append(names.Values, structpb.NewStringValue(name))
		}
		fields["accept"] = structpb.NewListValue(names)
	}
	if f.catalogue != "" {
		catalogue, err := object(env, f.catalogue)
		if err != nil {
			return nil, cli.Usagef("--catalogue: %w", err)
		}
		fields["catalogue"] = structpb.NewStructValue(catalogue)
	}
	return fields, nil
}

// object reads a JSON object from a flag or from the file that it names.
func object(env *cli.Env, flag string) (*structpb.Struct, error) {
	content, err := env.ReadArgument(flag)
	if err != nil {
		return nil, err
	}
	var object structpb.Struct
	if err := transport.ReadJSON(content, &object); err != nil {
		return nil, cli.ExplainQuotes(err, flag, "")
	}
	return &object, nil
}

func buildRegistration(env *cli.Env, name string, f registrationFlags) (*decreev1.Participant, error) {
	if f.dsn != "" {
		if err := participants.Reference(f.dsn).Validate(); err != nil {
			return nil, cli.Usagef("--dsn: %w", err)
		}
	}
	config, err := object(env, cmp.Or(f.config, "{}"))
	if err != nil {
		return nil, cli.Usagef("--config: %w", err)
	}
	fields, err := fields(env, f)
	if err != nil {
		return nil, err
	}
	if config.Fields == nil {
		config.Fields = map[string]*structpb.Value{}
	}
	for field, value := range fields {
		if _, twice := config.Fields[field]; twice {
			return nil, cli.Usagef("%q is set both in --config and by a flag", field)
		}
		config.Fields[field] = value
	}
	driver := f.driver
	switch {
	case f.target != "":
		driver = drivers.GRPC
	case f.url != "":
		driver = drivers.HTTP
	}
	return &decreev1.Participant{Name: name, Driver: driver, Config: config}, nil
}

func participantListCommand(env *cli.Env) *cobra.Command {
	var quiet bool
	cmd := &cobra.Command{
		Use:        "list",
		SuggestFor: []string{"ls"},
		Short:      "list the registered participants",
		Example:    "  decree participant list\n  decree participant list -q",
		Args:       cobra.NoArgs,
		RunE: env.WithClient(func(ctx context.Context, c *client.Client, _ []string) error {
			all, err := c.Participants(ctx)
			if err != nil {
				return err
			}
			switch {
			case env.Out.IsJSON():
				env.Out.Message(&decreev1.ParticipantsListResponse{Participants: all})
			case quiet:
				for _, registered := range all {
					env.Out.Linef("%s", registered.GetName())
				}
			default:
				return participantTable(env, all)
			}
			return nil
		}),
	}
	cmd.Flags().BoolVarP(&quiet, "quiet", "q", false, "print the names only")
	return cmd
}

func participantTable(env *cli.Env, all []*decreev1.Participant) error {
	var rows [][]string
	var warnings []string
	for _, registered := range all {
		config, err := configText(registered, "")
		if err != nil {
			return err
		}
		if registered.GetPausedSince() != nil {
			warnings = append(warnings, registered.GetName()+" is paused for maintenance")
		}
		rows = append(rows, []string{
			registered.GetName(), registered.GetDriver(), strconv.FormatUint(registered.GetRevision(), 10),
			strconv.FormatUint(registered.GetUnfinished(), 10), registered.GetIdentity(), shorten(config),
		})
	}
	env.Out.Table([]string{"NAME", "DRIVER", "REVISION", "UNFINISHED", "RESOURCE", "CONFIG"}, rows)
	env.WarnAll(warnings)
	return nil
}

// configText formats a configuration for display. It does not escape the < and > in SQL.
func configText(p *decreev1.Participant, indent string) (string, error) {
	var b strings.Builder
	encoder := json.NewEncoder(&b)
	encoder.SetEscapeHTML(false)
	encoder.SetIndent("", indent)
	if err := encoder.Encode(p.GetConfig().AsMap()); err != nil {
		return "", fmt.Errorf("configuration of %s: %w", p.GetName(), err)
	}
	return strings.TrimSuffix(b.String(), "\n"), nil
}

func shorten(s string) string {
	if runes := []rune(s); len(runes) > cli.MaxCellWidth {
		return string(runes[:cli.MaxCellWidth-1]) + "…"
	}
	return s
}

func participantShowCommand(env *cli.Env) *cobra.Command {
	return &cobra.Command{
		Use:        "show NAME",
		SuggestFor: []string{"get", "describe", "info"},
		Short:      "show a participant and its full configuration",
		Example:    "  decree participant show orders",
		Args:       cobra.ExactArgs(1),
		RunE: env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
			registered, err := c.Participant(ctx, args[0])
			if err != nil {
				return err
			}
			if env.Out.IsJSON() {
				env.Out.Message(registered)
				return nil
			}
			config, err := configText(registered, "  ")
			if err != nil {
				return err
			}
			env.Out.Fields(
				"participant", registered.GetName(),
				"driver", registered.GetDriver(),
				"revision", strconv.FormatUint(registered.GetRevision(), 10),
				"unfinished", strconv.FormatUint(registered.GetUnfinished(), 10),
				"resource", registered.GetIdentity(),
				"paused since", cli.FormatTime(cli.AsTime(registered.GetPausedSince())),
				"paused by", registered.GetPausedBy(),
				"pause reason", registered.GetPauseReason(),
			)
			env.Out.Linef("config")
			for line := range strings.SplitSeq(config, "\n") {
				env.Out.Linef("%s", line)
			}
			return nil
		}),
	}
}

var (
	errUnreachable = errors.New("the participant is unreachable")
	errUnsafe      = errors.New("the participant has a finding that is not accepted")
)

func showFindings(env *cli.Env, findings []*decreev1.ParticipantFinding) {
	for _, f := range findings {
		state, text := "not accepted", participants.Finding{Name: f.GetName(), Detail: f.GetDetail()}.Refusal()
		if f.GetAccepted() {
			state, text = "accepted", f.GetDetail()
		} else if f.GetStops() {
			state = "stops new transactions"
		}
		env.Out.Linef("\nfinding %s (%s)\n  %s", f.GetName(), state, text)
	}
}

func showUnbatched(env *cli.Env, statements []*decreev1.UnbatchedStatement) {
	if len(statements) > 0 {
		env.Out.Linef("\nThese statements run alone instead of in batches:")
	}
	for _, st := range statements {
		env.Out.Linef("  %s, because of %s", cmp.Or(st.GetStatement(), "all statements"), st.GetCause())
	}
}

func participantCheckCommand(env *cli.Env) *cobra.Command {
	return &cobra.Command{
		Use:   "check NAME",
		Short: "check that a participant is reachable and safe",
		Long: `Asks the leader to list a participant's prepared branches, over the connection that transactions
use, and to repeat the checks of registration. It fails if the participant is unreachable, if it
has a finding that its registration does not accept, or if decree's marker tables are missing
from the database; decree participant apply restores them.

For a database, it also says which statements cannot be batched and why. It lists lock holders
and says how to release them. These are sessions whose transaction has been open for longer than
a branch waits for a lock, and prepared transactions left by other clusters.`,
		Example: "  decree participant check orders",
		Args:    cobra.ExactArgs(1),
		RunE: env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
			found, err := c.CheckParticipantAndBatches(ctx, args[0])
			if err != nil {
				return err
			}
			if env.Out.IsJSON() {
				env.Out.Message(found)
			} else {
				prepared := strconv.Itoa(int(found.GetPrepared()))
				if !found.GetRecovers() && found.GetPrepared() == 0 {
					prepared = "" // The number is unknown.
				}
				env.Out.Fields(
					"participant", args[0],
					"reachable", cli.YesNo(found.GetReachable()),
					"error", found.GetError(),
					"recovers", cli.YesNo(found.GetRecovers()),
					"prepared", prepared,
					"promise", found.GetPromise(),
				)
				showUnbatched(env, found.GetUnbatched())
				showFindings(env, found.GetFindings())
			}
			env.WarnAll(found.GetWarnings())
			if !found.GetReachable() {
				return cli.AlreadyShown(errUnreachable)
			}
			if slices.ContainsFunc(found.GetFindings(), func(f *decreev1.ParticipantFinding) bool { return !f.GetAccepted() }) {
				return cli.AlreadyShown(errUnsafe)
			}
			return nil
		}),
	}
}

func participantDeleteCommand(env *cli.Env) *cobra.Command {
	return cli.WithReason(&cobra.Command{
		Use:        "delete NAME",
		SuggestFor: []string{"remove", "rm", "unregister"},
		Short:      "remove a participant that has no unfinished transactions",
		Example:    "  decree participant delete orders",
		Args:       cobra.ExactArgs(1),
		RunE: env.WithClient(func(ctx context.Context, c *client.Client, args []string) error {
			err := c.DeleteParticipant(ctx, args[0])
			if errors.Is(err, client.ErrParticipantInUse) {
				env.Advice = deleteAdvice(cli.ShellQuote(args[0]))
			}
			if err != nil {
				return err
			}
			return env.ReportChange(&decreev1.DeleteResponse{}, "%s is removed", args[0])
		}),
	})
}
