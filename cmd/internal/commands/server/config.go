package server

import (
	"errors"
	"os"
	"slices"

	"github.com/hashicorp/go-hclog"
	"github.com/spf13/cobra"

	"github.com/decree-tx/decree/cmd/internal/cli"
	"github.com/decree-tx/decree/cmd/internal/config"
	"github.com/decree-tx/decree/cmd/internal/daemon"
)

func configCommand(env *cli.Env) *cobra.Command {
	group := &cobra.Command{
		Use:   "config",
		Short: "inspect and validate a node's configuration",
	}
	group.AddCommand(configPrintCommand(env), configCheckCommand(env))
	return cli.AsGroup(group)
}

func configPrintCommand(env *cli.Env) *cobra.Command {
	var set bool
	cmd := &cobra.Command{
		Use:   "print",
		Short: "show every setting and where its value comes from",
		Long: `Shows the configuration that decree server would use with the same flags, environment variables
and file, and the source of each value. Secrets are redacted. If the configuration is invalid,
the command shows the settings that it could read and exits with 2.`,
		Example: "  decree config print --config /etc/decree.yaml\n  decree config print --set",
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			_, settings, problems := config.Explain(cmd.Flags(), os.Environ(), foreignVariables())
			if set {
				settings = withoutDefaults(settings)
			}
			if env.Out.IsJSON() {
				env.Out.Object(map[string]any{"settings": settings})
			} else {
				settingsTable(env, settings)
			}
			return asUsageError(problems)
		},
	}
	cmd.Flags().SortFlags = false
	cmd.Flags().BoolVar(&set, "set", false, "show only the settings that were set explicitly")
	config.Register(cmd.Flags())
	return cmd
}

func withoutDefaults(all []config.Setting) []config.Setting {
	set := []config.Setting{}
	for _, s := range all {
		if s.Source != config.FromDefault {
			set = append(set, s)
		}
	}
	return set
}

func settingsTable(env *cli.Env, settings []config.Setting) {
	var rows [][]string
	for _, s := range settings {
		from := string(s.Source)
		if s.Place != "" {
			from += " " + s.Place
		}
		rows = append(rows, []string{s.Name, s.Value, from})
	}
	env.Out.Table([]string{"SETTING", "VALUE", "FROM"}, rows)
}

// asUsageError joins problems into one usage error. It returns nil if there are none.
func asUsageError(problems []*config.Problem) error {
	if len(problems) == 0 {
		return nil
	}
	errs := make([]error, len(problems))
	for i, problem := range problems {
		errs[i] = problem
	}
	return cli.UsageError(errors.Join(errs...))
}

func configCheckCommand(env *cli.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "check [FILE]",
		Short: "validate a configuration and report every error",
		Long: `Reports all errors at once, each with the line, environment variable or flag that caused it.

With FILE, only that file is checked, and settings that it leaves to flags or variables are not
errors. Without FILE, the flags, variables and configuration file are checked together, as
decree server would check them.

The certificates and the access file are read as the node reads them. If this user may not read a
file, or if none of the files exists on this machine, the command warns that it could not check
them. decree doctor treats that as a failure, and also checks the data directory and the ports.`,
		Example: "  decree config check /etc/decree.yaml\n  decree config check --config /etc/decree.yaml --node-id n1",
		Args:    cobra.MaximumNArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			var cfg config.Server
			var problems []*config.Problem
			if len(args) == 1 {
				cfg, problems = config.CheckFile(args[0])
			} else {
				cfg, problems = checkSettings(cmd)
			}
			rejected, unchecked := daemon.Check(cfg)
			for _, p := range unchecked {
				env.Warn("warning: not checked: " + p.Error())
			}
			// A node starts without the credentials for its backups.
			filesUnchecked := slices.ContainsFunc(unchecked, func(p *config.Problem) bool { return p.Setting != "backup-to" })
			return configChecked(env, append(problems, rejected...), filesUnchecked)
		},
	}
	cmd.Flags().SortFlags = false
	config.Register(cmd.Flags())
	return cmd
}

// checkSettings reads the flags, the variables and the file as decree server does. That includes
// the OTEL_ variables, which the tracer reads.
func checkSettings(cmd *cobra.Command) (config.Server, []*config.Problem) {
	cfg, _, problems := config.Explain(cmd.Flags(), os.Environ(), foreignVariables())
	_, stop, err := openTracer(cmd.Context(), cfg, hclog.NewNullLogger()) // It connects only to send a span.
	if err != nil {
		return cfg, append(problems, &config.Problem{Text: err.Error()})
	}
	stop()
	return cfg, problems
}

func configChecked(env *cli.Env, problems []*config.Problem, filesUnchecked bool) error {
	if env.Out.IsJSON() {
		env.Out.Object(struct {
			OK       bool              `json:"ok"`
			Problems []*config.Problem `json:"problems"`
		}{len(problems) == 0, append([]*config.Problem{}, problems...)})
		if len(problems) > 0 {
			return cli.AlreadyShown(asUsageError(problems))
		}
		return nil
	}
	if len(problems) == 0 {
		verdict := "the configuration is valid"
		if filesUnchecked {
			verdict += ", but the node will not start unless it can read the files that were not checked"
		}
		env.Out.Linef("%s", verdict)
		return nil
	}
	for _, problem := range problems {
		env.Out.Linef("%s", problem.Error())
	}
	env.Out.Linef("%s", cli.Plural(len(problems), "mistake"))
	return cli.AlreadyShown(asUsageError(problems))
}
