package banktest

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/decree-tx/decree/cmd/internal/harness/bank"
	"github.com/decree-tx/decree/cmd/internal/harness/testcluster"
	"github.com/decree-tx/decree/cmd/internal/testcerts"
	"github.com/decree-tx/decree/transport/client"
)

// Result is the machine-readable result of a test.
type Result struct {
	Passed       bool           `json:"passed"`
	Findings     int            `json:"findings"`
	Seed         uint64         `json:"seed"`
	Workers      int            `json:"workers"`
	Seconds      float64        `json:"seconds"` // duration of the transfers
	Orders       int            `json:"orders"`  // excludes opening the accounts
	Committed    int            `json:"committed"`
	Aborted      int            `json:"aborted"`
	Unknown      int            `json:"unknown"`
	PerSecond    float64        `json:"per_second"`
	P50          float64        `json:"p50_ms"`
	P99          float64        `json:"p99_ms"`
	Worst        float64        `json:"worst_ms"`
	AbortReasons map[string]int `json:"abort_reasons"`
	FailoversMS  []float64      `json:"failovers_ms"` // from each kill to the next answer
	Failovers    int            `json:"failovers"`    // changes of epoch that were seen
	Faults       map[Kind]int   `json:"faults"`       // injected faults
	WorstOutage  float64        `json:"outage_ms"`    // the longest time without an answer
	RestMS       []float64      `json:"rest_ms"`      // from the end of each phase until every transaction had finished
	TLS          bool           `json:"tls"`
	Expired      int            `json:"expired"`      // certificates that expired during the test
	Replay       string         `json:"replay"`       // the command that repeats the test
	Wall         float64        `json:"wall_seconds"` // from the start of everything to the end of the audit
	Checks       []bank.Check   `json:"checks"`
}

func (r *run) result(checks []bank.Check) Result {
	all := Result{
		Passed: true, Checks: checks, Seed: r.cfg.Seed, Workers: r.cfg.Workers,
		AbortReasons: map[string]int{}, FailoversMS: []float64{}, Failovers: r.epochs.failovers(), Faults: r.faults.counts(),
		TLS: r.cfg.TLS, Expired: r.certs.Expired(), Replay: r.cfg.command(), Wall: r.out.Elapsed().Seconds(),
	}
	for _, p := range r.phases {
		all.Seconds += p.ended.Sub(p.began).Seconds()
	}
	var answered counts
	var took []time.Duration
	for _, e := range r.bank.Ledger.Entries() {
		if e.Opening {
			continue
		}
		all.Orders++
		answered.add(e)
		took = append(took, e.Answered.Sub(e.Submitted))
		if e.Err == nil && !e.Resolved && e.Result.Outcome == client.Aborted {
			all.AbortReasons[reason(e)]++
		}
	}
	all.Committed, all.Aborted, all.Unknown = answered.committed, answered.aborted, answered.unknown
	all.PerSecond = float64(all.Orders) / all.Seconds
	q := quantiles(took)
	ms := func(d time.Duration) float64 { return float64(d.Microseconds()) / 1000 }
	all.P50, all.P99, all.Worst = ms(q.p50), ms(q.p99), ms(q.worst)
	entries := r.bank.Ledger.Entries()
	for _, p := range r.phases {
		all.WorstOutage = max(all.WorstOutage, ms(outage(p, entries)))
		all.RestMS = append(all.RestMS, ms(p.settling.took))
	}
	for _, f := range r.failovers {
		all.FailoversMS = append(all.FailoversMS, ms(f))
	}
	for _, c := range checks {
		all.Findings += c.Findings
		all.Passed = all.Passed && c.Passed
	}
	return all
}

// outage is the longest time without an answer in a phase. Entries are in the order
// of their answers.
func outage(p phase, entries []bank.Entry) (worst time.Duration) {
	last := p.began
	for _, e := range entries {
		if e.Err == nil && !e.Resolved && e.Answered.After(last) && !e.Answered.After(p.ended) {
			worst, last = max(worst, e.Answered.Sub(last)), e.Answered
		}
	}
	return max(worst, p.ended.Sub(last))
}

// The categories of abort reason, in the order in which they are printed.
const (
	askedTooMuch = "insufficient funds"
	refused      = "rejected by a participant" // too little in the account, or a lock
	notReached   = "participant unavailable"
	outOfTime    = "timed out"
	presumed     = "presumed aborted"
	otherReason  = "other"
)

var reasons = [...]string{askedTooMuch, refused, notReached, outOfTime, presumed, otherReason}

func reason(e bank.Entry) string {
	switch code := e.Result.Reason.Code; {
	case e.Expect == bank.MustAbort && code == client.AbortVote:
		return askedTooMuch
	case code == client.AbortVote:
		return refused
	case code == client.AbortUnavailable:
		return notReached
	case code == client.AbortTimeout:
		return outOfTime
	case code == client.AbortPresumed:
		return presumed
	default:
		return otherReason
	}
}

// nameWidth is the column width for check names.
const nameWidth = 10

// print writes the result in human-readable form.
func (r Result) print(out *testcluster.Console) {
	out.Line("\n%d orders in %.1fs, %.0f per second: %d committed, %d aborted (%s), %d unknown",
		r.Orders, r.Seconds, r.PerSecond, r.Committed, r.Aborted, r.reasonsText(), r.Unknown)
	out.Line("latency: %.1fms (p50), %.1fms (p99), %.1fms (max)", r.P50, r.P99, r.Worst)
	if len(r.FailoversMS) > 0 {
		out.Line("leaders killed: %d; the next response came after %s ms", len(r.FailoversMS), strings.Trim(fmt.Sprintf("%.0f", r.FailoversMS), "[]"))
	}
	r.printFaults(out)
	out.Line("")
	for _, c := range r.Checks {
		c.Print(nameWidth, out.Line)
	}
	if r.Passed {
		out.Line("\nPASSED, %s", testcerts.DescribeTLS(r.TLS, r.Expired))
	} else {
		out.Line("\nFAILED: %d findings, %s", r.Findings, testcerts.DescribeTLS(r.TLS, r.Expired))
	}
}

// printFaults prints the injected faults and how to reproduce them.
func (r Result) printFaults(out *testcluster.Console) {
	if len(r.Faults) == 0 {
		return
	}
	total := 0
	var each []string
	for _, k := range AllKinds() {
		if n := r.Faults[k]; n > 0 {
			total += n
			each = append(each, fmt.Sprintf("%d %s", n, k))
		}
	}
	out.Line("%d failovers; %d faults: %s", r.Failovers, total, strings.Join(each, ", "))
	out.Line("longest time without a response %.1fms; backlog cleared within %.1fms in %d checks; %.0fs in total",
		r.WorstOutage, slices.Max(r.RestMS), len(r.RestMS), r.Wall)
	out.Line("to repeat: %s", r.Replay)
}

func (r Result) reasonsText() string {
	var all []string
	for _, name := range reasons {
		if n := r.AbortReasons[name]; n > 0 {
			all = append(all, fmt.Sprintf("%d %s", n, name))
		}
	}
	if len(all) == 0 {
		return "none"
	}
	return strings.Join(all, ", ")
}
