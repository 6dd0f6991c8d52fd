package main

import (
	"bufio"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"regexp"
	"slices"
	"strings"
)

// modulePrefix is left out of package names in the list of allowed skips.
const modulePrefix = "github.com/decree-tx/decree/"

// event is one line of "go test -json". See "go doc cmd/test2json".
type event struct {
	Action, Package, Test, Output string
}

// skip is a skipped test and the message that it gave to t.Skip.
type skip struct {
	pkg, test, message string
}

// report prints the events of one run and counts its tests and subtests.
type report struct {
	out     io.Writer
	verbose bool

	// held is each running package's output, in order. The lines of a test are dropped when it
	// passes or is skipped, so that only those of failed and unfinished tests remain.
	held           map[string][]event
	passed, failed int
	skips          []skip
	failures       []failure
	// lastResult is each package's test that has printed its result but has no final event yet. go test
	// attributes the lines in between to that test, even if they are the stack traces of a timeout.
	lastResult map[string]string
	// running has the running tests of each package that has not ended, or that ended in the middle of a test.
	running map[string][]string
}

func newReport(out io.Writer, verbose bool) *report {
	return &report{out: out, verbose: verbose, held: map[string][]event{}, lastResult: map[string]string{}, running: map[string][]string{}}
}

// read handles events until the input ends. Lines that are not JSON are printed unchanged.
func (r *report) read(in io.Reader) error {
	lines := bufio.NewReader(in)
	for {
		line, err := lines.ReadBytes('\n')
		var e event
		if json.Unmarshal(line, &e) == nil {
			r.handle(e)
		} else {
			fmt.Fprintf(r.out, "%s", line)
		}
		if err == nil {
			continue
		}
		for pkg := range r.held { // The command was interrupted before these finished.
			r.flush(pkg)
		}
		if err == io.EOF {
			return nil
		}
		return fmt.Errorf("read test events: %w", err)
	}
}

func (r *report) handle(e event) {
	r.trackRunning(e)
	switch e.Action {
	case "build-output":
		fmt.Fprint(r.out, e.Output)
	case "output":
		if r.verbose {
			fmt.Fprint(r.out, e.Output)
		}
		if e.Test == r.lastResult[e.Package] {
			e.Test = ""
		} else if resultLine.MatchString(e.Output) {
			r.lastResult[e.Package] = e.Test
		}
		if !progressLine.MatchString(e.Output) {
			r.held[e.Package] = append(r.held[e.Package], e)
		}
	case "pass", "fail", "skip":
		if e.Test == "" {
			r.endPackage(e)
		} else {
			r.endTest(e)
		}
	}
}

func (r *report) trackRunning(e event) {
	switch e.Action {
	case "start":
		r.running[e.Package] = nil
	case "run", "cont":
		r.running[e.Package] = append(r.running[e.Package], e.Test)
	case "pause", "pass", "fail", "skip":
		r.running[e.Package] = slices.DeleteFunc(r.running[e.Package], func(test string) bool { return test == e.Test })
		if e.Test == "" && len(r.running[e.Package]) == 0 {
			delete(r.running, e.Package)
		}
	}
}

// printUnfinished names the packages and tests that were running when the command was stopped or timed out.
func (r *report) printUnfinished() {
	for _, pkg := range slices.Sorted(maps.Keys(r.running)) {
		names := append([]string{strings.TrimPrefix(pkg, modulePrefix)}, r.running[pkg]...)
		fmt.Fprintf(r.out, "unfinished: %.*s\n", lineLength, strings.Join(names, " "))
	}
}

var (
	progressLine = regexp.MustCompile(`^=== (RUN|PAUSE|CONT|NAME) `)
	resultLine   = regexp.MustCompile(`^\s*--- (PASS|SKIP): `)
	logPrefix    = regexp.MustCompile(`^\s+\S+\.go:\d+: `)
)

func (r *report) endTest(e event) {
	delete(r.lastResult, e.Package)
	switch e.Action {
	case "fail":
		r.failed++
		return
	case "pass":
		r.passed++
	case "skip":
		r.skips = append(r.skips, skip{strings.TrimPrefix(e.Package, modulePrefix), e.Test, r.logOf(e)})
	}
	r.held[e.Package] = slices.DeleteFunc(r.held[e.Package], func(line event) bool { return line.Test == e.Test })
}

// logOf returns what a test logged, on one line. The message of t.Skip is part of it, but not
// always the last part, because cleanup functions may log too.
func (r *report) logOf(e event) string {
	var words []string
	for _, line := range r.held[e.Package] {
		if line.Test == e.Test && !strings.HasPrefix(strings.TrimSpace(line.Output), "--- SKIP: ") {
			words = append(words, strings.Fields(logPrefix.ReplaceAllString(line.Output, ""))...)
		}
	}
	return strings.Join(words, " ")
}

// endPackage prints everything that is held for a failed package, only the final "ok" line for one
// that passed, and nothing for one without tests.
func (r *report) endPackage(e event) {
	lines := r.held[e.Package]
	switch e.Action {
	case "pass":
		r.held[e.Package] = lines[max(0, len(lines)-1):]
	case "skip":
		r.held[e.Package] = nil
	}
	r.flush(e.Package)
}

func (r *report) flush(pkg string) {
	if !r.verbose {
		for _, line := range r.held[pkg] {
			fmt.Fprint(r.out, line.Output)
		}
	}
	r.failures = append(r.failures, failuresIn(pkg, r.held[pkg])...)
	delete(r.held, pkg)
}
