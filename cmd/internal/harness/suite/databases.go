package suite

import (
	"bytes"
	"context"
	"fmt"

	"github.com/decree-tx/decree/cmd/internal/bench"
)

// DatabasesPage is the name of the file with the results of RunDatabases.
const DatabasesPage = "DATABASES.md"

const (
	// transfers leaves out the first second, in which decree detects the contention.
	transfers = " --duration 3s --warmup 1s"
	burst     = " --hot-for 2s --duration 4s --warmup 1s"
	// baseline stands for Config.Baseline in the flags of a run.
	baseline = "BASELINE"
)

// setup is a pair of databases, used with or without idempotency keys.
type setup struct {
	name  string
	flags string
	keys  bool
}

func setups() []setup {
	return []setup{
		{"PostgreSQL + PostgreSQL", "--participants postgres", false},
		{"PostgreSQL + PostgreSQL with keys", "--participants postgres --keys", true},
		{"PostgreSQL + MariaDB", "--participants postgres+mariadb", false},
		{"PostgreSQL + MariaDB with keys", "--participants postgres+mariadb --keys", true},
	}
}

// run returns the name of the setup's run of a workload.
func (s setup) run(workload string) string { return s.name + ": " + workload }

// databaseRuns gives each contended load a new cluster, so that none starts with prepares
// already in order.
func databaseRuns(withBaseline bool) (all []run) {
	for _, s := range setups() {
		add := func(workload, flags string) { all = append(all, run{s.run(workload), s.flags + " " + flags}) }
		if withBaseline {
			add("baseline", "--ramp 1,64 --binary "+baseline+transfers)
		}
		add("uniform", "--ramp 1,64"+transfers)
		add("Zipf 0.99", "--zipf 0.99 --clients 64"+transfers)
		add("1 row", "--rows 1 --ramp 1,8"+transfers)
		add("1 row and many clients", "--rows 1 --clients 64"+transfers)
		add("4 rows", "--rows 4 --clients 16"+transfers)
		add("20 rows", "--rows 20 --clients 16"+transfers)
		add("burst", "--clients 16"+burst)
		if !s.keys {
			add("no log", "--ramp 1,64 --against-no-log"+transfers)
		}
	}
	return all
}

// RunDatabases is like Run for the transfers between real databases, and takes about five
// minutes. Results.DatabasesPage formats its results.
func RunDatabases(ctx context.Context, cfg Config) (*Results, error) {
	return cfg.measure(ctx, databaseRuns(cfg.Baseline != ""))
}

// load is one step of a run.
type load struct {
	run  string
	step int
}

func (r *Results) load(l load) bench.Summary { return r.step(l.run, l.step) }

// rateGoal wants a load's commits per second to be at least a share of another load's.
func rateGoal(what, wanted string, l, of load, least float64) goal {
	return goal{what, wanted, l.run + "," + of.run, func(r *Results) verdict {
		rate, other := r.load(l).CommitRate.Median, r.load(of).CommitRate.Median
		text := fmt.Sprintf("%s against %s commits/s", bench.Thousands(rate), bench.Thousands(other))
		if other == 0 {
			return verdict{text, false}
		}
		return verdict{fmt.Sprintf("%.0f%%: %s", 100*rate/other, text), rate >= least*other}
	}}
}

// loadGoal judges a single load. A load without commits meets no goal.
func loadGoal(what, wanted string, l load, judge func(bench.Summary) verdict) goal {
	return goal{what, wanted, l.run, func(r *Results) verdict {
		if r.load(l).Committed == 0 {
			return verdict{"nothing committed", false}
		}
		return judge(r.load(l))
	}}
}

// burstGoal wants an event of the burst to happen within a number of seconds.
func burstGoal(what, wanted, run string, of func(bench.Burst) float64, most float64) goal {
	return goal{what, wanted, run, func(r *Results) verdict {
		s := of(r.report(run).Bursts[0])
		return verdict{bench.After(s), s >= 0 && s <= most}
	}}
}

func fewAborts(m bench.Summary) verdict {
	text := fmt.Sprintf("%s: %d aborted, %d failed", bench.Percent(m.AbortShare), m.Aborted, m.Failed)
	return verdict{text, m.AbortShare < 0.001 && m.Failed == 0}
}

func shortTail(m bench.Summary) verdict {
	return verdict{micros(m.Latency.P99.Median), m.Latency.P99.Median < 250_000}
}

func stillParallel(m bench.Summary) verdict {
	return verdict{bench.Percent(m.InOrder.Median) + " prepared in order", m.InOrder.Median == 0}
}

// goals returns the goals for one setup.
func (s setup) goals(withBaseline bool) (all []goal) {
	oneClient := load{s.run("1 row"), 0}
	hot := func(what string, l load) {
		all = append(all, rateGoal(what, "at least 70% of one client's rate", l, oneClient, 0.7),
			loadGoal(what, "under 0.1% aborted after the first second", l, fewAborts))
	}
	hot("8 clients, 1 row", load{s.run("1 row"), 1})
	hot("64 clients, 1 row", load{s.run("1 row and many clients"), 0})
	for _, rows := range []string{"4 rows", "20 rows"} {
		what, l := "16 clients, "+rows, load{s.run(rows), 0}
		all = append(all, rateGoal(what, "at least one client's rate", l, oneClient, 1), loadGoal(what, "p99 under 250 ms", l, shortTail))
	}
	all = append(all, rateGoal("64 clients, Zipf 0.99", "at least half of the uniform rate", load{s.run("Zipf 0.99"), 0}, load{s.run("uniform"), 1}, 0.5))
	for step, what := range []string{"1 client, no contention", "64 clients, no contention"} {
		l := load{s.run("uniform"), step}
		if withBaseline {
			all = append(all, rateGoal(what, "at least 95% of the baseline's rate", l, load{s.run("baseline"), step}, 0.95))
		}
		all = append(all, loadGoal(what, "prepares are parallel", l, stillParallel))
	}
	return append(all,
		burstGoal("contention starts", "commits resume within 200 ms", s.run("burst"), func(b bench.Burst) float64 { return b.Adapted }, 0.2),
		burstGoal("contention stops", "prepares are parallel within 3 s", s.run("burst"), func(b bench.Burst) float64 { return b.Parallel }, 3))
}

// DatabasesPage returns the results of RunDatabases in Markdown.
func (r *Results) DatabasesPage() []byte {
	var b bytes.Buffer
	b.WriteString("# Transfers between two databases\n\n`make bench BENCH='--only databases'` writes this page. " +
		`Each transaction updates one row in each of
two databases, lists its branches in random order, and is answered when both have committed.
Three nodes, both database servers and the clients share one machine, and the participants
have default settings. A database has 100,000 rows unless the run says otherwise.

Aborts are those that a client sees. decree itself reruns a deadlock's victim, and a transaction
with a key after any retryable abort.
"One client's rate" is that of one client on one row. Each load is measured once, for a few
seconds, so use scripts/bench/compare.py to check a small difference.
[README.md](README.md) has the figures for the coordinator alone.

`)
	r.provenance(&b)
	if r.Baseline == "" {
		b.WriteString("\nThis run has no comparison with an earlier release. Add `--baseline FILE` to get one.\n")
	} else {
		fmt.Fprintf(&b, "\nThe baseline (`%s` in the commands) is %s.\n", baseline, r.Baseline)
	}
	for _, s := range setups() {
		r.goals(&b, "Goals for "+s.name, s.goals(r.Baseline != ""))
	}
	r.noLogFigures(&b)
	r.transferFigures(&b)
	r.commands(&b, transfers)
	return b.Bytes()
}

func (r *Results) noLogFigures(b *bytes.Buffer) {
	b.WriteString("\n## Comparison with a client that keeps no log\n\n" +
		"This hand-written client prepares and commits both branches itself, and cannot recover from a crash.\n\n" +
		"| databases | load | decree, commits/s | no log, commits/s | ratio | decree, p50 | no log, p50 |\n|---|---|--:|--:|--:|--:|--:|\n")
	for _, s := range setups() {
		report := r.report(s.run("no log"))
		if report == nil {
			continue
		}
		for _, step := range report.Steps {
			m, other := step.Summary, step.Summary.NoLog
			fmt.Fprintf(b, "| %s | %s | %s | %s | %.0f%% | %s | %s |\n", s.name, step.Step, bench.Thousands(m.CommitRate.Median),
				bench.Thousands(other.CommitRate.Median), 100*other.RateRatio.Median, micros(m.Latency.P50.Median), micros(other.Latency.P50.Median))
		}
	}
}

func (r *Results) transferFigures(b *bytes.Buffer) {
	b.WriteString("\n## Figures\n\nCPU time is in microseconds per transaction.\n\n" +
		"| run | load | commits/s | aborted | in order | p50 | p99 | CPU, all | leader | databases |\n|---|---|--:|--:|--:|--:|--:|--:|--:|--:|\n")
	for _, one := range r.runs {
		report := r.report(one.name)
		if report == nil {
			continue
		}
		for _, step := range report.Steps {
			m, cpu := step.Summary, "- | - | -"
			if c := m.CPU; c != nil {
				cpu = fmt.Sprintf("%.0f | %.0f | %.0f", c.All, c.Leader, c.Participants)
			}
			fmt.Fprintf(b, "| %s | %s | %s | %s | %s | %s | %s | %s |\n", one.name, step.Step, bench.Thousands(m.CommitRate.Median),
				bench.Percent(m.AbortShare), bench.Percent(m.InOrder.Median), micros(m.Latency.P50.Median), micros(m.Latency.P99.Median), cpu)
		}
	}
}
