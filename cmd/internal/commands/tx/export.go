package tx

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"regexp"
	"strings"
	"syscall"
	"time"

	"github.com/spf13/cobra"

	"github.com/decree-tx/decree/cmd/internal/cli"
	"github.com/decree-tx/decree/transport/client"
)

const exportHelp = `Opens a snapshot in each of the named PostgreSQL participants, runs a program, and releases the
snapshots when it exits. The snapshots show exactly the transactions that decree committed up
to one position in its log, so dumps that are taken from them agree with each other. The
command needs the operator role.

The program gets these environment variables:

  DECREE_SNAPSHOT_<NAME>  the identifier for pg_dump --snapshot or SET TRANSACTION SNAPSHOT;
                          NAME is in upper case, with _ for anything but letters and digits
  DECREE_POSITION         the position in the log

The program runs without a shell. To use the variables in its arguments, run a script, or
sh -c with the command in single quotes. SIGINT, SIGTERM, SIGHUP and SIGQUIT are passed on to
it, except SIGINT and SIGQUIT in the foreground of a terminal, which sends them to the program
itself. decree exits with the program's exit code, or with 128 plus the signal that ended it.

If the timeout passes, the leader changes or a connection breaks, the snapshots are lost.
decree prints a warning and lets the program finish: sessions that have already imported a
snapshot are not affected, and later imports fail. decree cannot see whether that happened, so
it then exits with code 6 if the program exits with 0.

You can also name the participants of one MySQL or MariaDB server, to take a dump that can seed
a replica and that agrees with the PostgreSQL snapshots. Name every participant on that server.
decree pauses their writers, and runs the program once the server has no prepared branch. The
program must start one mysqldump at once, with --single-transaction and --master-data or
--source-data, and leave the dump on its standard output. When the binary log position appears
there, decree checks that no branch was prepared meanwhile, and the writers continue. If that
check fails, or if --max-pause passes or the leader changes first, decree stops the program and
fails. Redirect or compress the output of decree, not that of mysqldump.`

func exportCommand(env *cli.Env) *cobra.Command {
	var timeout, maxPause time.Duration
	cmd := &cobra.Command{
		Use:        "export-snapshots NAME... -- PROGRAM [ARG...]",
		SuggestFor: []string{"export", "dump"},
		Short:      "run a program with database snapshots that agree with each other",
		Long:       exportHelp,
		Example: `  decree tx export-snapshots orders stock -- sh -ec '
    pg_dump --snapshot "$DECREE_SNAPSHOT_ORDERS" -f orders.sql "$ORDERS_DSN"
    pg_dump --snapshot "$DECREE_SNAPSHOT_STOCK" -f stock.sql "$STOCK_DSN"'
  decree tx export-snapshots billing -- \
    mysqldump --single-transaction --master-data --hex-blob --databases billing > billing.sql`,
	}
	cmd.Flags().DurationVar(&timeout, "timeout", 0, "release the snapshots after this time, even if the program still runs (default: 1h)")
	cmd.Flags().DurationVar(&maxPause, "max-pause", client.DefaultMaxPause, "pause writers to MySQL or MariaDB for at most this time, up to 5s")
	cmd.RunE = env.WithClientNoTimeout(func(ctx context.Context, c *client.Client, args []string) error {
		names, program, err := parseExport(args, cmd.ArgsLenAtDash())
		if err != nil {
			return cli.UsageError(err)
		}
		if maxPause <= 0 {
			return cli.Usagef("--max-pause %s: the limit must be greater than zero", maxPause)
		}
		if !cmd.Flags().Changed("patience") {
			if err := checkAnyReachable(ctx, env, c); err != nil {
				return err
			}
		}
		var snapshots *client.Snapshots
		if err := env.WithTimeout(ctx, env.Conn.RequestTimeout, func(ctx context.Context) (err error) {
			snapshots, err = c.ExportForDump(ctx, names, timeout, maxPause)
			return err
		}); err != nil {
			return err
		}
		defer snapshots.Close()
		warnOfDamage(env, snapshots.Damaged)
		program.Env = append(os.Environ(), fmt.Sprintf("DECREE_POSITION=%d", snapshots.Position))
		for name, id := range snapshots.IDs {
			program.Env = append(program.Env, snapshotVariable(name)+"="+id)
		}
		program.Stdin, program.Stdout, program.Stderr = env.Stdin, env.Out.Writer, env.Stderr
		if snapshots.PauseID != "" {
			return runDump(ctx, env, c, program, snapshots)
		}
		return runProgram(ctx, env, program, snapshots, func(error) bool { return true })
	})
	return cmd
}

// parseExport checks the arguments before any snapshot is opened. dash is the number of arguments
// before "--", or -1 without one.
func parseExport(args []string, dash int) (names []string, program *exec.Cmd, err error) {
	if dash < 1 || dash == len(args) {
		return nil, nil, errors.New("expected the participants, then --, then a program, as in: decree tx export-snapshots orders stock -- ./backup.sh")
	}
	owners := map[string]string{}
	for _, name := range args[:dash] {
		variable := snapshotVariable(name)
		switch other, taken := owners[variable]; {
		case taken && other == name:
			return nil, nil, fmt.Errorf("participant %q is named twice", name)
		case taken:
			return nil, nil, fmt.Errorf("participants %q and %q would share the variable %s; register one of them under another name", other, name, variable)
		}
		owners[variable] = name
	}
	if _, err := exec.LookPath(args[dash]); err != nil {
		return nil, nil, fmt.Errorf("cannot run %q: %w", args[dash], errors.Unwrap(err))
	}
	return args[:dash], exec.Command(args[dash], args[dash+1:]...), nil
}

var notInVariable = regexp.MustCompile(`[^A-Z0-9]`)

func snapshotVariable(participant string) string {
	return "DECREE_SNAPSHOT_" + notInVariable.ReplaceAllString(strings.ToUpper(participant), "_")
}

// runProgram runs the program to its end, passes signals on to it, and returns its exit code as an
// error. If the snapshots are lost, it asks reportLoss whether to report that.
func runProgram(ctx context.Context, env *cli.Env, program *exec.Cmd, snapshots *client.Snapshots, reportLoss func(error) bool) error {
	// From here on the program decides what a signal means. The handler in main must go, because it
	// exits at the second signal and would leave the program running.
	signals := make(chan os.Signal, 8)
	for _, s := range []os.Signal{os.Interrupt, syscall.SIGTERM, syscall.SIGHUP, syscall.SIGQUIT} {
		if !signal.Ignored(s) { // Under nohup, the program inherits that SIGHUP is ignored.
			signal.Reset(s)
			signal.Notify(signals, s)
		}
	}
	defer signal.Stop(signals)
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	if err := program.Start(); err != nil {
		return fmt.Errorf("cannot start the program: %w", err)
	}
	exited := make(chan error, 1)
	go func() { exited <- program.Wait() }()
	for stopped, lost := ctx.Done(), snapshots.Done(); ; {
		// Sending a signal fails only if the program has exited, which is noticed next.
		select {
		case s := <-signals:
			// Many programs take a second Ctrl-C as an order to exit without cleaning up.
			if typed := s == os.Interrupt || s == syscall.SIGQUIT; !typed || !sharesForeground(program.Process.Pid) {
				_ = program.Process.Signal(s)
			}
		case <-stopped:
			stopped = nil
			_ = program.Process.Signal(syscall.SIGTERM)
		case <-lost:
			lost = nil
			if !reportLoss(snapshots.Err()) {
				continue
			}
			env.WarnAll([]string{strings.TrimPrefix(snapshots.Err().Error(), "decree: ") +
				"\nthe program keeps running; sessions that have imported a snapshot are not affected, but later imports fail"})
		case err := <-exited:
			// A pipeline such as pg_dump | gzip succeeds although its import has failed.
			if loss := snapshots.Err(); err == nil && loss != nil && reportLoss(loss) {
				env.Advice = "the program succeeded, but its output is complete only if it had imported every snapshot by then; check that, or run it again"
				return loss
			}
			return programResult(err)
		}
	}
}

// programResult translates the error of Wait into the exit code that a shell would report.
func programResult(err error) error {
	exit, ok := errors.AsType[*exec.ExitError](err)
	if !ok {
		return err
	}
	if status, ok := exit.Sys().(syscall.WaitStatus); ok && status.Signaled() {
		return cli.ExitWith(128 + int(status.Signal()))
	}
	return cli.ExitWith(exit.ExitCode())
}
