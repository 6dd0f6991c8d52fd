package chaos

import (
	"bytes"
	"errors"
	"flag"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/decree-tx/decree/cmd/internal/harness/bank"
	"github.com/decree-tx/decree/cmd/internal/harness/faults"
	"github.com/decree-tx/decree/cmd/internal/harness/testcluster"
)

// These tests check that the matrix and its slices are complete, that its rows match the failpoints
// in the code, and that a run fails if it has findings or ran no cells. Package e2e runs the cells
// on real processes.

var update = flag.Bool("update", false, "regenerate the golden files")

func TestCellsAreTheWholeMatrix(t *testing.T) {
	cells := Cells()
	if want := len(steps)*(len(columns())-len(redundant)) + len(historyCells()); len(cells) != want {
		t.Errorf("%d cells, want %d", len(cells), want)
	}
	seen := map[Cell]bool{}
	for _, c := range cells {
		if seen[c] {
			t.Errorf("%s is there twice", c)
		}
		seen[c] = true
		if redundant[column{c.Fault, c.Victim}] != "" {
			t.Errorf("%s says nothing", c)
		}
	}
}

// CI runs only one slice, and relies on this property.
func TestEachSliceHasEveryFaultAndStep(t *testing.T) {
	for k := range steps {
		columnsSeen, stepsSeen := map[column]int{}, map[string]int{}
		for _, c := range slice(k) {
			if !c.step().history {
				columnsSeen[column{c.Fault, c.Victim}]++
			}
			stepsSeen[c.Step]++
		}
		for _, c := range columns() {
			if want := map[bool]int{true: 1, false: 0}[redundant[c] == ""]; columnsSeen[c] != want {
				t.Errorf("slice %d has %v %d times, want %d", k, c, columnsSeen[c], want)
			}
		}
		if !slice(k)[0].step().history {
			t.Errorf("slice %d does not begin with a history cell", k)
		}
		for _, s := range steps {
			if stepsSeen[s.name] < 2 {
				t.Errorf("slice %d has %s %d times", k, s.name, stepsSeen[s.name])
			}
		}
	}
}

// The test scans the source code. Otherwise a cell would wait in vain for a renamed failpoint, and
// a new failpoint would go untested.
func TestStepsAreTheFailpoints(t *testing.T) {
	var files []string
	for _, dir := range []string{"coordinator", "coordinator/internal/reconcile", "fsm", "fsm/internal/history"} {
		found, err := filepath.Glob("../../../../" + dir + "/*.go")
		if err != nil || len(found) == 0 {
			t.Fatalf("%d files in %s (%v)", len(found), dir, err)
		}
		files = append(files, found...)
	}
	var there []string
	for _, path := range files {
		source, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}
		for _, match := range regexp.MustCompile(`\bfailpoint(?:s\.Hold)?\("([a-z-]+)"\)`).FindAllSubmatch(source, -1) {
			there = append(there, string(match[1]))
		}
	}
	here := names(allSteps(), func(s step) string { return s.name })
	here = append(here, "before-batch-commit", "before-orphan-scan") // The end-to-end tests of batches use these.
	slices.Sort(here)
	slices.Sort(there)
	if there = slices.Compact(there); !slices.Equal(here, there) {
		t.Errorf("the matrix has the steps %v, the code has the failpoints %v", here, there)
	}
}

func TestPick(t *testing.T) {
	for _, tt := range []struct {
		pattern string
		want    int
		wrong   string
	}{
		{"after-votes/kill/leader", 1, ""},
		{"*/kill/leader", len(allSteps()), ""},
		{"after-votes/*/leader", len(faultsOf(Leader)), ""},
		{"*/*/*", len(Cells()), ""},
		{"after-votes", 0, "expected step/fault/victim"},
		{"after-vote/kill/leader", 0, "steps: before-stage, after-stage"},
		{"*/pair/follower", 0, "no cell matches"},
		{"[/kill/leader", 0, "syntax error"},
	} {
		picked, err := pick(Cells(), tt.pattern)
		if len(picked) != tt.want || tt.wrong == "" && err != nil || tt.wrong != "" && (err == nil || !strings.Contains(err.Error(), tt.wrong)) {
			t.Errorf("%s picks %d cells (%v), want %d and %q", tt.pattern, len(picked), err, tt.want, tt.wrong)
		}
	}
}

func TestValidateReportsAllErrors(t *testing.T) {
	err := Config{Only: "x", Slice: 9, Parts: -1, Failovers: -1, Round: -1, Budget: -1}.Validate()
	for _, want := range []string{"cells", "slice 9", "parts -1", "failovers -1", "round -1", "budget"} {
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%q is not in: %v", want, err)
		}
	}
	if err := (Config{}).Validate(); err != nil {
		t.Errorf("the whole matrix is refused: %v", err)
	}
}

// The summary line must say whether TLS was used, and the command to repeat a cell must match.
func TestResultReportsTLS(t *testing.T) {
	for _, tt := range []struct {
		tls   bool
		want  string
		again string
	}{
		{false, "0 lost, 0 flipped, without TLS\n", "--round 0 --seed 7"},
		{true, "0 lost, 0 flipped, over mutual TLS; 3 certificates expired and were replaced\n", "--round 0 --seed 7 --tls"},
	} {
		r := &run{cfg: Config{Seed: 7, TLS: tt.tls}}
		r.result = newResult(r.cfg)
		r.result.add(CellResult{Cell: slice(0)[0]})
		r.result.Expired = 3
		r.result.end(time.Second)
		var shown bytes.Buffer
		r.result.print(testcluster.NewConsole(&shown, 7))
		if !strings.HasSuffix(shown.String(), tt.want) || !strings.HasSuffix(r.again(CellResult{Cell: slice(0)[0]}), tt.again) {
			t.Errorf("tls %t: again by %s, shown:\n%s", tt.tls, r.again(CellResult{}), shown.String())
		}
	}
}

// A fault must be skipped exactly if the machine lacks something that it needs.
func TestUnsupportedFaultsAreSkipped(t *testing.T) {
	none := errors.New("not here")
	poor := faults.Support{Links: none, Fill: none, Power: none, Sync: none}
	for _, c := range Cells() {
		needsNothing := c.Fault == "kill" || c.Fault == "stop" || c.Fault == "overload"
		if err := c.skip(poor); (err == nil) != needsNothing {
			t.Errorf("%s without any means: %v", c, err)
		}
		if err := c.skip(faults.Support{}); err != nil {
			t.Errorf("%s with all means: %v", c, err)
		}
	}
}

// someResult returns a result with cells in every state.
func someResult(require bool) *Result {
	r := newResult(Config{Seed: 7, Require: require})
	for _, c := range slice(0) {
		if c.Fault == "power" {
			r.skip(c, errors.New("mount: must be superuser"))
			r.skip(c, errors.New("mount: must be superuser")) // in the next round
			continue
		}
		p := CellResult{Cell: c, Transactions: 21, Committed: 15, Aborted: 6}
		if c.deposes() {
			p.Failovers = 1
		}
		r.add(p)
	}
	r.add(CellResult{Cell: slice(0)[0], Round: 1, Transactions: 10, Committed: 10, Failovers: 1})
	return r
}

func TestMatrixIsShown(t *testing.T) {
	r := someResult(false)
	wrong := CellResult{Cell: Cell{"after-votes", "eio", Leader}, Wrong: []string{"bank-a has committed t1, which is aborted"}}
	wrong.found = bank.Findings{Texts: wrong.Wrong, Count: 1}
	r.add(wrong)
	r.end(90 * time.Second)
	var shown bytes.Buffer
	r.print(testcluster.NewConsole(&shown, 7))
	golden := filepath.Join("testdata", "matrix.txt")
	if *update {
		if err := os.WriteFile(golden, shown.Bytes(), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	want, err := os.ReadFile(golden)
	if err != nil {
		t.Fatal(err)
	}
	if !bytes.Equal(shown.Bytes(), want) {
		t.Errorf("shown:\n%s\nwant:\n%s", shown.String(), want)
	}
}

func TestVerdicts(t *testing.T) {
	few := someResult(false)
	few.wanted = few.Failovers + 1
	nothing := newResult(Config{})
	nothing.skip(slice(0)[0], errors.New("no"))
	wrong := someResult(false)
	wrong.add(CellResult{Cell: slice(0)[0], Wrong: []string{"x"}, found: bank.Findings{Texts: []string{"x"}, Count: 3}})
	for _, tt := range []struct {
		name   string
		r      *Result
		passed bool
		want   string
	}{
		{"clean, some skipped", someResult(false), true, "0 lost, 0 flipped"},
		{"clean, skipped ones are required", someResult(true), false, "4 required cells were skipped"},
		{"all skipped", nothing, true, "no cell can run on this machine"},
		{"nothing ran", newResult(Config{}), false, "no cell was run"},
		{"too few failovers", few, false, "only 10 of the 11 requested failovers"},
		{"a failed one", wrong, false, "3 findings in 1 of 38 runs"},
	} {
		tt.r.end(time.Second)
		if tt.r.Passed != tt.passed || tt.r.verdict() != tt.want {
			t.Errorf("%s: passed %t, %q; want %t, %q", tt.name, tt.r.Passed, tt.r.verdict(), tt.passed, tt.want)
		}
	}
}
