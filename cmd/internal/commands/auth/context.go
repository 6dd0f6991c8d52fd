package auth

import (
	"cmp"
	"errors"
	"os"
	"path/filepath"
	"strings"

	"github.com/spf13/cobra"

	"github.com/decree-tx/decree/cmd/internal/cli"
	"github.com/decree-tx/decree/cmd/internal/config"
	"github.com/decree-tx/decree/transport/certs"
	"github.com/decree-tx/decree/transport/client"
)

const contextHelp = `A context is a named connection: the endpoints of a cluster and your credentials for it.
Every command that connects to a cluster accepts one:

  decree --context staging status

Each context is a YAML file, ~/.config/decree/contexts/NAME.yaml (or under XDG_CONFIG_HOME).
Its keys are flag names. Paths are absolute or relative to the file:

  endpoints: 10.0.0.1:7101,10.0.0.2:7101,10.0.0.3:7101
  ca: ca.pem
  cert: operator-ada.pem
  key: operator-ada.key         # or token_file instead of cert and key

The order of precedence is: flags, --context, DECREE_ variables, DECREE_CONTEXT, and the
default context (decree context use). If --endpoints or DECREE_ENDPOINTS is set, the default
context's TLS settings and credentials apply only if its CA verifies those nodes and you do not
set --ca.`

func contextCommand(env *cli.Env) *cobra.Command {
	group := &cobra.Command{
		Use:        "context",
		SuggestFor: []string{"contexts", "ctx", "connection", "profile", "login"},
		Short:      "manage saved connections to clusters",
		Long:       contextHelp,
	}
	group.AddCommand(
		contextPutCommand(env),
		contextListCommand(env),
		contextShowCommand(env),
		contextUseCommand(env),
		contextDeleteCommand(env),
	)
	return cli.AsGroup(group)
}

func contextPutCommand(env *cli.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use:        "put NAME",
		SuggestFor: []string{"add", "create", "new", "save", "set", "edit"},
		Short:      "create or update a saved connection",
		Long: `Saves the connection described by the flags and the DECREE_ variables. If the context already
exists, only the settings that you pass as flags are changed.`,
		Example: `  decree context put local
  decree context put staging --endpoints 10.0.0.1:7101,10.0.0.2:7101,10.0.0.3:7101 \
    --ca certs/ca.pem --cert certs/operator-ada.pem --key certs/operator-ada.key
  decree context put staging --cert "" --key "" --token-file ~/staging.token`,
		Args:              cobra.ExactArgs(1),
		ValidArgsFunction: cli.CompleteContext,
	}
	env.Conn.RegisterSaved(cmd)
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		contexts, err := config.OpenContexts()
		if err != nil {
			return err
		}
		saved, err := contexts.Read(args[0])
		isNew := errors.Is(err, config.ErrNoContext)
		if err != nil && !isNew {
			return cli.UsageError(err)
		}
		if env.Conn.Security.Token != "" || isNew && env.Conn.Credentials().Token != "" {
			return cli.Usagef("a context cannot store a token; save the token in a file that only you can read, and pass it with --token-file")
		}
		take := func(flag string) bool { return isNew || cmd.Flags().Changed(flag) }
		if take("endpoints") {
			saved.Endpoints = cli.SplitAddresses(env.Conn.Endpoints)
		}
		s := env.Conn.Security
		for flag, file := range map[string]struct{ to, from *string }{
			"ca": {&saved.CA, &s.CA}, "cert": {&saved.Cert, &s.Certificate}, "key": {&saved.Key, &s.Key}, "token-file": {&saved.TokenFile, &s.TokenFile},
		} {
			if !take(flag) {
				continue
			}
			if certs.IsPEM(*file.from) {
				return cli.Usagef("a context cannot store PEM text; save it in a file, and pass the file's path with --%s", flag)
			}
			if *file.to = *file.from; *file.to != "" {
				if *file.to, err = filepath.Abs(*file.from); err != nil {
					return err
				}
			}
		}
		return saveContext(env, contexts, args[0], saved)
	}
	return cmd
}

// saveContext checks that a client can be created from a context, and saves it.
func saveContext(env *cli.Env, contexts config.Contexts, name string, c config.Context) error {
	usable, err := client.New(client.Config{Endpoints: c.Endpoints, Security: client.Security{
		CA: c.CA, Certificate: c.Cert, Key: c.Key, TokenFile: c.TokenFile,
	}})
	if err != nil {
		return cli.UsageError(err)
	}
	if err := errors.Join(usable.Close(), contexts.Write(name, c)); err != nil {
		return err
	}
	env.WarnOfExposedSecrets(c)
	if env.Out.IsJSON() {
		return showContext(env, contexts, name)
	}
	env.Out.Linef("%s is saved in %s", name, contexts.Path(name))
	env.Out.Linef("  decree --context %s status    shows that cluster's status", name)
	env.Out.Linef("  decree context use %s         makes it the default", name)
	return nil
}

// savedContext is the displayed form of a context.
type savedContext struct {
	Name      string   `json:"name"`
	Default   bool     `json:"default"`
	File      string   `json:"file"`
	Endpoints []string `json:"endpoints,omitempty"`
	CA        string   `json:"ca,omitempty"`
	Cert      string   `json:"cert,omitempty"`
	Key       string   `json:"key,omitempty"`
	TokenFile string   `json:"token_file,omitempty"`
	Error     string   `json:"error,omitempty"` // why it can't be used
}

func contextNamed(contexts config.Contexts, name string) (savedContext, error) {
	c, err := contexts.Read(name)
	chosen, _ := cli.DefaultContext() // An unreadable default counts as no default.
	return savedContext{name, name == chosen, contexts.Path(name), c.Endpoints, c.CA, c.Cert, c.Key, c.TokenFile, ""}, err
}

func contextListCommand(env *cli.Env) *cobra.Command {
	return &cobra.Command{
		Use:        "list",
		SuggestFor: []string{"ls"},
		Short:      "list the saved connections",
		Example:    "  decree context list",
		Args:       cobra.NoArgs,
		RunE: func(*cobra.Command, []string) error {
			contexts, err := config.OpenContexts()
			if err != nil {
				return err
			}
			names, err := contexts.Names()
			if err != nil {
				return err
			}
			all := []savedContext{}
			for _, name := range names {
				c, err := contextNamed(contexts, name)
				if err != nil {
					c.Error = err.Error()
				}
				all = append(all, c)
			}
			listContexts(env, all)
			return nil
		},
	}
}

func listContexts(env *cli.Env, all []savedContext) {
	if env.Out.IsJSON() {
		env.Out.Object(map[string]any{"contexts": all})
		return
	}
	if len(all) == 0 {
		env.Out.Linef("There are no contexts yet. Create one with decree context put NAME --endpoints HOST:PORT")
		return
	}
	var rows [][]string
	chosen := false
	for _, c := range all {
		chosen = chosen || c.Default
		rows = append(rows, []string{c.Name, cli.YesNo(c.Default), strings.Join(c.Endpoints, ","), cmp.Or(c.TokenFile, c.Cert)})
	}
	env.Out.Table([]string{"CONTEXT", "DEFAULT", "ENDPOINTS", "IDENTITY"}, rows)
	for _, c := range all {
		if c.Error != "" {
			env.Warn(c.Error)
		}
	}
	if chosen && os.Getenv(cli.EndpointsEnv) != "" {
		env.Warn(cli.EndpointsEnv + " is set and overrides the default context")
	}
}

func contextShowCommand(env *cli.Env) *cobra.Command {
	return &cobra.Command{
		Use:               "show [NAME]",
		SuggestFor:        []string{"get", "describe", "info", "current"},
		Short:             "show a saved connection, or the default",
		Example:           "  decree context show staging",
		Args:              cobra.MaximumNArgs(1),
		ValidArgsFunction: cli.CompleteContext,
		RunE: func(_ *cobra.Command, args []string) error {
			contexts, err := config.OpenContexts()
			if err != nil {
				return err
			}
			name := strings.Join(args, "")
			if name == "" {
				if name, err = cli.DefaultContext(); err != nil {
					return err
				}
			}
			if name == "" {
				return cli.Usagef("there is no default context; specify a name (see decree context list)")
			}
			return showContext(env, contexts, name)
		},
	}
}

func showContext(env *cli.Env, contexts config.Contexts, name string) error {
	c, err := contextNamed(contexts, name)
	if err != nil {
		return cli.UsageError(err)
	}
	if env.Out.IsJSON() {
		env.Out.Object(c)
		return nil
	}
	env.Out.Fields("context", c.Name, "default", cli.YesNo(c.Default), "file", c.File, "endpoints", strings.Join(c.Endpoints, ","),
		"ca", c.CA, "cert", c.Cert, "key", c.Key, "token file", c.TokenFile)
	return nil
}

func contextUseCommand(env *cli.Env) *cobra.Command {
	var none bool
	cmd := &cobra.Command{
		Use:               "use [NAME]",
		SuggestFor:        []string{"select", "switch", "choose", "default"},
		Short:             "make a saved connection the default",
		Example:           "  decree context use staging\n  decree context use --none",
		Args:              cobra.MaximumNArgs(1),
		ValidArgsFunction: cli.CompleteContext,
		RunE: func(_ *cobra.Command, args []string) error {
			if none == (len(args) == 1) {
				return cli.Usagef("specify a context name or --none")
			}
			contexts, err := config.OpenContexts()
			if err != nil {
				return err
			}
			name := strings.Join(args, "")
			if err := contexts.Use(name); err != nil {
				return cli.UsageError(err)
			}
			if env.Out.IsJSON() {
				env.Out.Object(struct{}{})
				return nil
			}
			if none {
				env.Out.Linef("There is no default context")
				return nil
			}
			env.Out.Linef("%s is the default", name)
			for _, variable := range []string{cli.EndpointsEnv, cli.ContextEnv} {
				if os.Getenv(variable) != "" {
					env.Warn(variable + " is set and overrides the default context; run unset " + variable)
				}
			}
			return nil
		},
	}
	cmd.Flags().BoolVar(&none, "none", false, "clear the default context")
	return cmd
}

func contextDeleteCommand(env *cli.Env) *cobra.Command {
	return &cobra.Command{
		Use:               "delete NAME",
		SuggestFor:        []string{"remove", "rm"},
		Short:             "delete a saved connection, but not its certificate files",
		Example:           "  decree context delete staging",
		Args:              cobra.ExactArgs(1),
		ValidArgsFunction: cli.CompleteContext,
		RunE: func(_ *cobra.Command, args []string) error {
			contexts, err := config.OpenContexts()
			if err != nil {
				return err
			}
			if err := contexts.Delete(args[0]); err != nil {
				return cli.UsageError(err)
			}
			if env.Out.IsJSON() {
				env.Out.Object(struct{}{})
				return nil
			}
			env.Out.Linef("%s is deleted", args[0])
			return nil
		},
	}
}
