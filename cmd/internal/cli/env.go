// Package cli is what all decree commands share: output, flag parsing, exit codes and the
// connection to a cluster.
package cli

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"

	"github.com/hashicorp/go-hclog"
	"github.com/spf13/cobra"

	"github.com/decree-tx/decree/cmd/internal/logs"
)

// ErrStopped is the cause with which a command's context ends when a signal arrives.
var ErrStopped = errors.New("stopped by a signal")

// Env is the environment that all commands of one command line share. It is not safe for concurrent
// use.
type Env struct {
	Args   []string // the command line, without the program's name
	Stdin  io.Reader
	Out    *Printer // writes results to standard output
	Stderr io.Writer
	Conn   ConnectionFlags // how to reach the cluster
	Advice string          // if set, is printed after the command's error instead of the usual hint

	started    bool           // the command line was valid and a command began
	changed    bool           // see MarkChanged
	invalidCmd *cobra.Command // the command whose command line was invalid
	hints      []errorHint
}

// NewEnv returns the environment for one command line.
func NewEnv(args []string, stdin io.Reader, stdout, stderr io.Writer) *Env {
	return &Env{Args: args, Stdin: stdin, Out: &Printer{Writer: stdout, format: formatTable}, Stderr: stderr}
}

// RegisterGlobalFlags adds the flags that every command accepts to root, and validates them before
// a command runs.
func (e *Env) RegisterGlobalFlags(root *cobra.Command) {
	root.PersistentFlags().VarP(&e.Out.format, "output", "o", "output format: table or json")
	_ = root.RegisterFlagCompletionFunc("output", cobra.FixedCompletions(formats, cobra.ShellCompDirectiveNoFileComp))
	root.PersistentFlags().Var(&e.Out.colour, "color", "when to use color: auto (on a terminal, unless NO_COLOR is set), always or never")
	_ = root.RegisterFlagCompletionFunc("color", cobra.FixedCompletions(colourings, cobra.ShellCompDirectiveNoFileComp))
	e.Conn.registerContext(root.Flags()) // Users type --context before the subcommand.
	_ = root.RegisterFlagCompletionFunc(contextFlag, CompleteContext)
	root.PersistentPreRunE = func(cmd *cobra.Command, _ []string) error {
		if err := e.Out.check(); err != nil {
			return err
		}
		e.Conn.timeoutGiven = cmd.Flags().Changed("patience")
		e.WarnOfExposedSecrets(e.Conn.ApplyContext(cmd.Flags()))
		return nil
	}
}

// Execute runs the command line against the command tree, reports any error and returns the exit
// code.
func (e *Env) Execute(ctx context.Context, root *cobra.Command) int {
	e.markStart(root)
	explainUsageErrors(root)
	parseFlagsLikeConfig(root)
	root.SetArgs(e.Args)
	root.SetIn(e.Stdin)
	root.SetOut(e.Out.Writer)
	root.SetErr(e.Stderr)

	cmd, err := root.ExecuteContextC(ctx)
	if err != nil && !e.started {
		e.invalidCmd = cmd
		err = UsageError(flagGroupError(err))
	}
	if err == nil {
		err = e.Out.Err
	}
	return e.report(err)
}

// markStart makes each command record that it has started. Any error that cobra returns before then
// is a usage error.
func (e *Env) markStart(cmd *cobra.Command) {
	if begin := cmd.RunE; begin != nil {
		cmd.RunE = func(cmd *cobra.Command, args []string) error {
			e.started = true
			return begin(cmd, args)
		}
	}
	for _, sub := range cmd.Commands() {
		e.markStart(sub)
	}
}

// ProgressWriter returns the writer for progress messages. With -o json that is stderr, so that stdout
// contains only JSON.
func (e *Env) ProgressWriter() io.Writer {
	if e.Out.IsJSON() {
		return e.Stderr
	}
	return e.Out.Writer
}

// Fatal prints err and exits the process immediately. It is for a node that must not continue.
func (e *Env) Fatal(err error) {
	if !errors.Is(err, context.Canceled) {
		fmt.Fprintf(e.Stderr, "decree: %s\n", Escape(err.Error()))
	}
	os.Exit(ExitFailed)
}

// NewLogger returns a server's logger and the handle that changes its levels at run time.
func NewLogger(w io.Writer, level, format string) (hclog.Logger, *logs.Levels) {
	return logs.New(w, hclog.LevelFromString(level), format == "json")
}
