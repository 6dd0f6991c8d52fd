package chaos

import (
	"fmt"
	"strings"
	"text/tabwriter"
	"time"

	"github.com/decree-tx/decree/cmd/internal/harness/testcluster"
	"github.com/decree-tx/decree/cmd/internal/testcerts"
)

// Result is the result of a run.
type Result struct {
	Passed       bool         `json:"passed"`
	Seed         uint64       `json:"seed"`
	Seconds      float64      `json:"seconds"`
	Failovers    int          `json:"failovers"`
	Transactions int          `json:"transactions"`
	Committed    int          `json:"committed"`
	Aborted      int          `json:"aborted"`
	Cells        int          `json:"cells"`   // distinct cells that ran
	Played       int          `json:"played"`  // times a cell was run
	Failed       int          `json:"failed"`  // times one failed
	Skipped      int          `json:"skipped"` // cells that this machine can't run
	TLS          bool         `json:"tls"`
	Expired      int          `json:"expired"` // certificates that expired during the run
	Findings     int          `json:"findings"`
	Matrix       []Field      `json:"matrix"`
	Wrong        []CellResult `json:"wrong,omitempty"` // the failed ones

	required bool // whether skipped cells count as failures
	wanted   int  // failovers
	fields   map[Cell]*Field
}

// The states of a cell in the report.
const (
	OK        = "ok"
	Failed    = "FAILED"
	Skipped   = "skipped"
	Redundant = "n/a"
	NotPlayed = "-"
)

// Field is one cell of the matrix with its result.
type Field struct {
	Cell
	State  string `json:"state"`
	Times  int    `json:"times"` // the number of runs
	Reason string `json:"reason,omitempty"`
}

func newResult(cfg Config) *Result {
	r := &Result{Seed: cfg.Seed, TLS: cfg.TLS, required: cfg.Require, wanted: cfg.Failovers, fields: map[Cell]*Field{}}
	if cfg.Budget > 0 {
		r.wanted = 0 // as many as there is time for
	}
	for _, s := range steps {
		for _, c := range columns() {
			f := Field{Cell: Cell{s.name, c.fault, c.victim}, State: NotPlayed}
			if why := redundant[c]; why != "" {
				f.State, f.Reason = Redundant, why
			}
			r.Matrix = append(r.Matrix, f)
		}
	}
	for _, c := range historyCells() {
		r.Matrix = append(r.Matrix, Field{Cell: c, State: NotPlayed})
	}
	for i := range r.Matrix {
		r.fields[r.Matrix[i].Cell] = &r.Matrix[i]
	}
	return r
}

func (r *Result) add(p CellResult) {
	f := r.fields[p.Cell]
	if f.Times++; f.Times == 1 {
		r.Cells++
		f.State = OK
	}
	r.Played++
	r.Failovers += p.Failovers
	r.Transactions += p.Transactions
	r.Committed += p.Committed
	r.Aborted += p.Aborted
	if len(p.Wrong) > 0 {
		f.State = Failed
		r.Failed++
		r.Findings += p.found.Count
		r.Wrong = append(r.Wrong, p)
	}
}

func (r *Result) skip(c Cell, why error) {
	f := r.fields[c]
	if f.State == Skipped {
		return // in an earlier round
	}
	f.State, f.Reason = Skipped, why.Error()
	r.Skipped++
}

func (r *Result) end(took time.Duration) {
	r.Seconds = took.Seconds()
	r.Passed = r.Failed == 0 && r.Played+r.Skipped > 0 && r.Failovers >= r.wanted && (r.Skipped == 0 || !r.required)
}

// verdict summarizes the result in one line.
func (r *Result) verdict() string {
	switch {
	case r.Played+r.Skipped == 0:
		return "no cell was run"
	case r.Failed > 0:
		return fmt.Sprintf("%d findings in %d of %d runs", r.Findings, r.Failed, r.Played)
	case r.Failovers < r.wanted:
		return fmt.Sprintf("only %d of the %d requested failovers", r.Failovers, r.wanted)
	case !r.Passed:
		return fmt.Sprintf("%d required cells were skipped", r.Skipped)
	case r.Played == 0:
		return "no cell can run on this machine"
	default:
		return "0 lost, 0 flipped"
	}
}

// print writes the matrix, with a table for each victim, a row for each step and a column for each
// fault.
func (r *Result) print(out *testcluster.Console) {
	var text strings.Builder
	t := tabwriter.NewWriter(&text, 0, 0, 2, ' ', 0)
	row := func(cells ...string) { fmt.Fprintln(t, strings.Join(cells, "\t")) }
	for _, v := range victims {
		row()
		row(append([]string{strings.ToUpper(v)}, names(faultsOf(v), func(f fault) string { return f.name })...)...)
		for _, s := range allSteps() {
			if s.history && v == Participant {
				continue
			}
			cells := []string{s.name}
			for _, f := range faultsOf(v) {
				cells = append(cells, r.fields[Cell{s.name, f.name, v}].word())
			}
			row(cells...)
		}
	}
	t.Flush()
	out.Line("%s", strings.TrimSuffix(text.String(), "\n"))
	r.printReasons(out)
	out.Line("\nseed %d: %d cells run %d times in %.0fs, %d skipped; %d failovers; %d transactions, %d committed, %d aborted",
		r.Seed, r.Cells, r.Played, r.Seconds, r.Skipped, r.Failovers, r.Transactions, r.Committed, r.Aborted)
	out.Line("%s, %s", r.verdict(), testcerts.DescribeTLS(r.TLS, r.Expired))
}

// word returns the text of a table cell. It includes the number of runs if the cell passed more
// than once.
func (f *Field) word() string {
	if f == nil {
		return Redundant // a history step is only combined with crashes
	}
	if f.State == OK && f.Times > 1 {
		return fmt.Sprintf("%s %d", OK, f.Times)
	}
	return f.State
}

// printReasons explains skipped and redundant cells, once for each fault and victim.
func (r *Result) printReasons(out *testcluster.Console) {
	reported := map[string]bool{}
	for _, f := range r.Matrix {
		line := fmt.Sprintf("%s: */%s/%s: %s", f.State, f.Fault, f.Victim, f.Reason)
		if f.Reason == "" || reported[line] {
			continue
		}
		if len(reported) == 0 {
			out.Line("")
		}
		reported[line] = true
		out.Line("%s", line)
	}
}
