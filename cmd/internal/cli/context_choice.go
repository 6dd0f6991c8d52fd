package cli

import (
	"context"
	"fmt"
	"os"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/decree-tx/decree/cmd/internal/config"
)

const (
	contextFlag = "context"
	// ContextEnv names the context to use.
	ContextEnv = "DECREE_CONTEXT"
)

// contextChoice records which saved connection a command uses.
type contextChoice struct {
	ContextName     string // the context in use, or "" if there is none
	ContextFromFlag bool   // whether --context named it, so that it overrides environment variables
	ContextKeyFile  string // the context's private key, if its certificate is in use

	context string // the value of --context
	wrong   error  // why the context is unusable; Connect reports it
	// ownEndpoints is set if the endpoints come from a flag or variable instead of the context.
	ownEndpoints bool
	// notApplied explains why the default context was not applied to those endpoints, if the
	// reason is a server's certificate.
	notApplied string
}

func (d *ConnectionFlags) registerContext(flags *pflag.FlagSet) {
	flags.StringVar(&d.context, contextFlag, "", "`name` of a saved connection to use (see decree context; env "+ContextEnv+")")
}

// ApplyContext fills in the unset flags from the selected context and returns that context. A
// context named by --context overrides environment variables; the one in DECREE_CONTEXT and the
// default do not. If the user gives endpoints and names no context, see applyDefaultTo.
func (d *ConnectionFlags) ApplyContext(flags *pflag.FlagSet) config.Context {
	if flags.Lookup(contextFlag) == nil {
		return config.Context{}
	}
	name := d.context
	d.ContextFromFlag = name != ""
	d.ownEndpoints = d.isSet(flags, "endpoints", EndpointsEnv)
	if !flags.Changed(contextFlag) {
		if d.ownEndpoints {
			return d.applyDefaultTo(flags, SplitAddresses(d.Endpoints))
		}
		name, d.wrong = DefaultContext()
	}
	if name == "" || d.wrong != nil {
		return config.Context{}
	}
	d.ContextName = name
	var c config.Context
	if c, d.wrong = readContext(name); d.wrong == nil {
		d.fill(flags, c)
	} else if !d.ContextFromFlag && os.Getenv(ContextEnv) == "" {
		d.wrong = fmt.Errorf("cannot load the default context: %w (choose another with decree context use NAME, or clear it with --none)", d.wrong)
	}
	return c
}

// applyDefaultTo applies the default context only if the endpoints belong to its cluster, so that its
// credentials are never sent to another one. It may block for probeTimeout. A user who gives a CA as
// well has described the whole connection. A context that cannot be read is not an error here,
// because the command may not need it.
func (d *ConnectionFlags) applyDefaultTo(flags *pflag.FlagSet, endpoints []string) config.Context {
	name, err := DefaultContext()
	if err != nil || name == "" || d.isSet(flags, "ca", CAEnv) {
		return config.Context{}
	}
	c, err := readContext(name)
	if err != nil {
		return config.Context{}
	}
	ctx, cancel := context.WithTimeout(context.Background(), probeTimeout)
	defer cancel()
	belongs, rejected := belongsTo(ctx, c, endpoints)
	if rejected != nil {
		d.notApplied = fmt.Sprintf("the context %s was not used for these endpoints (%s)", name, Escape(rejected.Error()))
	}
	if !belongs {
		return config.Context{}
	}
	d.ContextName = name
	d.fill(flags, c)
	return c
}

// isSet reports whether the user set a flag or its environment variable. The variable is ignored if
// --context is given.
func (d *ConnectionFlags) isSet(flags *pflag.FlagSet, flag, variable string) bool {
	return flags.Changed(flag) || !d.ContextFromFlag && os.Getenv(variable) != ""
}

func (d *ConnectionFlags) fill(flags *pflag.FlagSet, c config.Context) {
	s := &d.Security
	if !d.ownEndpoints {
		d.Endpoints = c.Endpoints
	}
	if !d.isSet(flags, "ca", CAEnv) {
		s.CA = c.CA
	}
	cert, token := d.isSet(flags, "cert", CertEnv), d.isSet(flags, "token", TokenEnv)
	tokenFile := d.isSet(flags, "token-file", TokenFileEnv)
	if cert || token || tokenFile { // Explicit credentials replace all those of the context.
		c.Cert, c.Key, c.TokenFile = "", "", ""
	}
	if !cert {
		s.Certificate, d.ContextKeyFile = c.Cert, c.Key
	}
	if !tokenFile {
		s.TokenFile = c.TokenFile
	}
	if !flags.Changed("key") && (d.ContextFromFlag || !cert) {
		s.Key = c.Key
	}
}

// DefaultContext returns the name of the context that applies without --context, or "" if there is
// none.
func DefaultContext() (string, error) {
	if name := os.Getenv(ContextEnv); name != "" {
		return name, nil
	}
	contexts, err := config.OpenContexts()
	if err != nil {
		return "", nil // Without a home directory there is no default.
	}
	return contexts.Default()
}

func readContext(name string) (config.Context, error) {
	contexts, err := config.OpenContexts()
	if err != nil {
		return config.Context{}, err
	}
	return contexts.Read(name)
}

// WarnOfExposedSecrets warns about each secret file of a context that other users can read.
func (e *Env) WarnOfExposedSecrets(c config.Context) {
	for _, file := range c.Exposed() {
		e.Warn("every user on this machine can read " + file + ", which contains your credentials; run chmod 600 " + ShellQuote(file))
	}
}

// CompleteContext is the shell completion function for context names.
func CompleteContext(*cobra.Command, []string, string) ([]string, cobra.ShellCompDirective) {
	contexts, err := config.OpenContexts()
	if err != nil {
		return nil, cobra.ShellCompDirectiveNoFileComp
	}
	names, _ := contexts.Names() // Shell completion cannot show errors.
	return names, cobra.ShellCompDirectiveNoFileComp
}
