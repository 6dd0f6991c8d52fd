package commands

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/decree-tx/decree/cmd/internal/cli"
	"github.com/decree-tx/decree/cmd/internal/drivers"
	decreev1 "github.com/decree-tx/decree/transport/api/decree/v1"
	"github.com/decree-tx/decree/transport/client"
)

const (
	// completionTimeout bounds how long shell completion waits for the cluster.
	completionTimeout = 700 * time.Millisecond
	// completionLimit keeps the list of txids on a screen.
	completionLimit = 30
)

// completionSource returns completion candidates, each followed by a tab and a description. Errors are
// dropped, because shell completion cannot show them.
type completionSource func(ctx context.Context, c *client.Client) ([]string, error)

// complete adds shell completion to cmd and its subcommands for arguments that name something in
// the cluster. It takes the kind of each argument from the usage line.
func complete(env *cli.Env, cmd *cobra.Command) {
	if words := strings.Fields(cmd.Use)[1:]; len(words) > 0 && cmd.ValidArgsFunction == nil && !cmd.HasSubCommands() {
		cmd.ValidArgsFunction = completeArguments(env, cmd, words)
	}
	if f := cmd.Flags().Lookup("participant"); f != nil && f.Value.Type() == "string" {
		completeFlag(env, cmd, "participant", participantNames)
	}
	if cmd.Flags().Lookup("driver") != nil {
		_ = cmd.RegisterFlagCompletionFunc("driver", cobra.FixedCompletions(driverNames(), cobra.ShellCompDirectiveNoFileComp))
	}
	if cmd.Flags().Lookup("wait") != nil {
		_ = cmd.RegisterFlagCompletionFunc("wait", cobra.FixedCompletions(cli.WaitValues, cobra.ShellCompDirectiveNoFileComp))
	}
	for _, sub := range cmd.Commands() {
		complete(env, sub)
	}
}

// completeArguments completes the arguments of a usage line by position. FILE and DIR use the
// shell's own completion. Arguments that name nothing in the cluster are not completed.
func completeArguments(env *cli.Env, cmd *cobra.Command, words []string) cobra.CompletionFunc {
	return func(cmd *cobra.Command, args []string, _ string) ([]string, cobra.ShellCompDirective) {
		if len(args) >= len(words) {
			return nil, cobra.ShellCompDirectiveNoFileComp
		}
		word := strings.Trim(words[len(args)], "[].")
		switch {
		case word == "FILE":
			return nil, cobra.ShellCompDirectiveDefault
		case word == "DIR":
			return nil, cobra.ShellCompDirectiveFilterDirs
		default:
			return ask(env, cmd, sourceOf(cmd, word))
		}
	}
}

// sourceOf returns the source of candidates for a word in the usage line, or nil if it has none.
func sourceOf(cmd *cobra.Command, word string) completionSource {
	group := cmd.Parent().Name()
	switch {
	case word == "TXID":
		return txids(cmd.Name())
	case word == "NAME" && (group == "participant" || group == "tx"):
		return participantNames
	case word == "ID" && group == "cluster" && cmd.Name() != "add":
		return nodeIDs
	default:
		return nil
	}
}

func completeFlag(env *cli.Env, cmd *cobra.Command, flag string, from completionSource) {
	_ = cmd.RegisterFlagCompletionFunc(flag, func(cmd *cobra.Command, _ []string, _ string) ([]string, cobra.ShellCompDirective) {
		return ask(env, cmd, from)
	})
}

// ask fetches candidates from the cluster. It returns none if that fails.
func ask(env *cli.Env, cmd *cobra.Command, from completionSource) ([]string, cobra.ShellCompDirective) {
	const directive = cobra.ShellCompDirectiveNoFileComp | cobra.ShellCompDirectiveKeepOrder
	if from == nil {
		return nil, directive
	}
	env.Conn.ApplyContext(cmd.Flags())
	c, err := env.Connect()
	if err != nil {
		return nil, directive
	}
	defer c.Close()
	ctx, cancel := context.WithTimeout(context.Background(), completionTimeout)
	defer cancel()
	names, err := from(ctx, c)
	if err != nil {
		return nil, directive
	}
	return names, directive
}

// described formats a candidate with its description.
func described(name string, about ...string) string {
	return cli.Escape(name) + "\t" + cli.Escape(strings.Join(about, " "))
}

// txids completes the most recent txids. For commands that continue or end a transaction, it offers
// only unfinished ones.
func txids(command string) completionSource {
	filter := client.Filter{}
	switch command {
	case "commit", "abort", "enlist":
		filter.States = []decreev1.State{decreev1.State_STATE_ACTIVE, decreev1.State_STATE_PREPARING}
	case "resolve":
		filter.States = cli.UnfinishedStates
	}
	return func(ctx context.Context, c *client.Client) ([]string, error) {
		var all []string
		for t, err := range c.List(ctx, filter) {
			if err != nil {
				return nil, err
			}
			var touched []string
			for _, b := range t.GetBranches() {
				touched = append(touched, b.GetParticipant())
			}
			about := cmp.Or(cli.DamageText(t.GetDamage()), cli.EnumName(t.GetState()))
			if all = append(all, described(t.GetTxid(), about, strings.Join(touched, ","))); len(all) == completionLimit {
				break
			}
		}
		return all, nil
	}
}

func participantNames(ctx context.Context, c *client.Client) ([]string, error) {
	registered, err := c.Participants(ctx)
	var all []string
	for _, r := range registered {
		all = append(all, described(r.GetName(), r.GetDriver(), r.GetIdentity()))
	}
	return all, err
}

func nodeIDs(ctx context.Context, c *client.Client) ([]string, error) {
	status, err := c.Status(ctx)
	var all []string
	for _, n := range status.GetNodes() {
		all = append(all, described(n.GetId(), cli.NodeRole(n), n.GetRaftAddress()))
	}
	return all, err
}

func driverNames() []string {
	return slices.Sorted(maps.Keys(drivers.All()))
}
