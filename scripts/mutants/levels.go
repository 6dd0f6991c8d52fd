package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"time"
)

// command is one run of go test.
type command struct {
	level rune
	args  string // separated by blanks
}

// commandOf returns the command that a level runs on a mutant. Levels 0 and 1 are combined: they
// run the test that the mutant names.
func commandOf(level rune, m mutant) command {
	switch level {
	case '2':
		return command{level, "-timeout 10m ./coordinator/internal/drive -run ^TestFailovers$ -failovers 20000"}
	case '3': // The run ends at the first violation. Some mutants can survive 500 failovers.
		return command{level, "-timeout 10m ./coordinator/sim -run ^TestFailovers$ -sim.failovers 3000"}
	default:
		pkg, test := m.caughtBy()
		return command{level, fmt.Sprintf("-timeout 2m ./%s -run ^%s$", pkg, test)}
	}
}

// passes runs the mutants' tests on the unmodified source, because a test that always fails would
// appear to catch a mutant.
func (t *tree) passes(ctx context.Context, ms []mutant) error {
	var once []command // levels 2 and 3
	var packages, tests []string
	for _, m := range ms {
		for _, level := range m.levels {
			if level == '1' {
				pkg, test := m.caughtBy()
				packages, tests = append(packages, "./"+pkg), append(tests, test)
			} else if c := commandOf(level, m); !slices.Contains(once, c) {
				once = append(once, c)
			}
		}
	}
	if len(tests) > 0 {
		slices.Sort(packages)
		once = append(once, command{'1', fmt.Sprintf("%s -run ^(%s)$", strings.Join(slices.Compact(packages), " "), strings.Join(tests, "|"))})
	}
	for _, c := range once {
		caught, by, output, err := t.test(ctx, c, "")
		if err != nil {
			return err
		}
		if caught {
			return fmt.Errorf("%s fails without a mutant: go test %s\n%s", by, c.args, output)
		}
	}
	return nil
}

// try runs each of a mutant's levels and reports the results. The error lists the levels that
// missed the mutant.
func (t *tree) try(ctx context.Context, m mutant, verbose bool) (report string, caught int, err error) {
	_, _, overlay, err := t.mutate(m)
	if err != nil {
		return "", 0, err
	}
	var missed []error
	for _, level := range m.levels {
		began := time.Now()
		c := commandOf(level, m)
		failed, by, output, err := t.test(ctx, c, overlay)
		switch {
		case err != nil:
			return report, caught, err
		case failed:
			caught++
			report += fmt.Sprintf("  level %c  %s, %.0f s\n", level, by, time.Since(began).Seconds())
		default:
			missed = append(missed, fmt.Errorf("level %c does not catch it: go test %s", level, c.args))
		}
		if verbose {
			report += output
		}
	}
	return report, caught, errors.Join(missed...)
}

// test runs a command and reports which test failed, if any. A non-empty overlay applies a mutant.
// An error means that the tests did not run.
func (t *tree) test(ctx context.Context, c command, overlay string) (failed bool, by, output string, err error) {
	args := []string{"test", "-count=1", "-vet=off", "-failfast", "-ldflags=-s -w"}
	// The enumerations of the later tiers would outlast the time limits here.
	env := append(os.Environ(), "DECREE_TEST_TIER=ci")
	if overlay != "" {
		args = append(args, "-overlay", overlay)
		// Keep a mutant's failure files apart from those of real violations, and out of the source
		// tree, where rapid would replay them.
		dir := filepath.Dir(overlay)
		env = append(env, "TMPDIR="+dir, "DECREE_SIM_DIR="+dir, "RAPID_NOFAILFILE=1")
	}
	cmd := exec.CommandContext(ctx, "go", append(args, strings.Fields(c.args)...)...)
	cmd.Dir, cmd.Env = t.root, env
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) } // the tests, too
	out, err := cmd.CombinedOutput()
	output = string(out)
	switch {
	case ctx.Err() != nil:
		return false, "", output, ctx.Err()
	case err == nil:
		return false, "", output, nil
	case strings.Contains(output, " failed]\n"): // [build failed], [setup failed]
		return false, "", output, fmt.Errorf("the tests do not compile: go test %s\n%s", c.args, output)
	}
	if found := timedOut.FindStringSubmatch(output); found != nil {
		if overlay != "" && c.level != '1' {
			return false, "", output, nil // the machine may be busy
		}
		// A timeout is the mutant's fault only if the same command ends in time without it.
		if overlay != "" {
			if failed, _, _, err := t.test(ctx, c, ""); err != nil || failed {
				return false, "", output, cmp.Or(err, fmt.Errorf("%s also fails without the mutant: go test %s", found[1], c.args))
			}
		}
		return true, found[1] + ", timeout", output, nil
	}
	if overlay != "" && c.level == '3' && !violated.MatchString(output) {
		return false, "", output, nil
	}
	by = "exit"
	if found := failedIs.FindStringSubmatch(output); found != nil {
		by = found[1] + found[2]
	}
	return true, by, output, nil
}

var (
	failedIs = regexp.MustCompile(`(?m)^(?:--- FAIL: (\S+)|((?:panic|fatal error): .{1,60}))`)
	timedOut = regexp.MustCompile(`(?s)panic: test timed out after.*?\n\trunning tests:\n\t\t(\S+)`)
	// Each simulated world is a subtest. The parent test also fails if there were unplanned terms
	// or too few events, which proves nothing about a mutant.
	violated = regexp.MustCompile(`(?m)^ +--- FAIL: TestFailovers/|^panic: |^fatal error: `)
)
