// Testreport runs "go test -json", prints the results much as plain "go test" does, repeats
// the messages of the failed tests at the end, and counts the skipped tests:
//
//	go run ./scripts/testreport go test -json ./fsm/...
//
// If it is stopped with SIGTERM, as at CI's time limit, it names the tests that were still running.
//
// It fails if the command fails or if no test passed. When the environment variable CI is set, it
// also fails if a test was skipped that the list of allowed skips does not cover.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"os/exec"
	"os/signal"
	"slices"
	"syscall"
)

// options select how the results are judged.
type options struct {
	list string // path of the list of allowed skips
	ci   bool   // fail if a skipped test is not in the list
}

func main() {
	o := options{ci: os.Getenv("CI") != ""}
	flag.StringVar(&o.list, "skips", ".ci/skips.txt", "read the allowed skips from this `file`")
	flag.Parse()
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	err := run(ctx, o, flag.Args(), os.Stdout)
	stop()
	if err != nil {
		fmt.Fprintln(os.Stderr, "testreport:", err)
		os.Exit(1)
	}
}

func run(ctx context.Context, o options, command []string, out io.Writer) error {
	if len(command) == 0 {
		return errors.New("usage: testreport [flags] go test -json [arguments]")
	}
	text, err := os.ReadFile(o.list)
	if err != nil {
		return fmt.Errorf("read the allowed skips: %w", err)
	}
	rules, err := parseRules(string(text))
	if err != nil {
		return fmt.Errorf("%s: %w", o.list, err)
	}

	cmd := exec.CommandContext(ctx, command[0], command[1:]...)
	cmd.Cancel = func() error { return cmd.Process.Signal(syscall.SIGTERM) }
	cmd.Stderr = os.Stderr
	events, err := cmd.StdoutPipe()
	if err != nil {
		return err
	}
	if err := cmd.Start(); err != nil {
		return err
	}
	r := newReport(out, slices.Contains(command, "-v"))
	readErr := r.read(events)
	if err = cmd.Wait(); err != nil {
		err = fmt.Errorf("go test: %w", err)
	}
	return errors.Join(readErr, err, summarize(r, rules, o))
}

// summarize prints the unlisted skips, the failures and the counts. It returns an error if the run
// must fail even though no test did.
func summarize(r *report, rules []rule, o options) error {
	counts := fmt.Sprintf("tests: %d passed, %d failed, %d skipped", r.passed, r.failed, len(r.skips))
	unlisted := slices.DeleteFunc(slices.Clone(r.skips), func(s skip) bool {
		return slices.ContainsFunc(rules, func(r rule) bool { return r.covers(s) })
	})
	for _, s := range unlisted {
		fmt.Fprintf(r.out, "SKIP\t%s %s: %s\n", s.pkg, s.test, s.message)
	}
	counts += fmt.Sprintf(" (%d not listed in %s)", len(unlisted), o.list)
	printFailures(r.out, r.failures)
	r.printUnfinished()
	fmt.Fprintln(r.out, counts)
	switch {
	case o.ci && len(unlisted) > 0:
		return fmt.Errorf("CI does not allow the skips above: make the tests run, or add them to %s with a reason", o.list)
	case r.passed+r.failed == 0:
		return errors.New("no test ran")
	}
	return nil
}
