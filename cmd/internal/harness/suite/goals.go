package suite

import (
	"fmt"
	"strings"
	"time"

	"github.com/decree-tx/decree/cmd/internal/bench"
)

// goal is one row of the table of performance goals.
type goal struct {
	what   string
	wanted string
	needs  string // runs, separated by commas; without them it cannot be judged
	judge  func(r *Results) verdict
}

// verdict is the result for one goal.
type verdict struct {
	measured string
	met      bool
}

// goals returns decree's performance goals. The absolute ones assume an idle machine with two
// cores.
func goals() []goal {
	return []goal{
		{"p50 at one client, answered at the decision", "at most 1.8 bare `raft.Apply`", "decision", func(r *Results) verdict {
			ratio := r.step("decision", 0).Bare.P50Ratio
			return verdict{spread(ratio, "%.2f"), ratio.Median <= 1.8}
		}},
		{"the same, answered at delivery", "at most one unary round trip more", "decision,delivery", func(r *Results) verdict {
			more := r.step("delivery", 0).Latency.P50.Median - r.step("decision", 0).Latency.P50.Median
			trip := float64(r.report("delivery").Machine.RoundTripMicros)
			return verdict{fmt.Sprintf("%s more: %.1f round trips of %s", micros(more), more/trip, micros(trip)), more <= trip}
		}},
		{"context switches per transaction, over all processes", "at most 90", "decision", func(r *Results) verdict {
			n := r.step("decision", 0).Switches.All
			return verdict{fmt.Sprintf("%.0f", n), n <= 90}
		}},
		{"throughput at 256 clients, trivial participants", "at least 10,000 tx/s", "trivial", rateOf("trivial", 1, 10_000)},
		{"throughput at 1,024 clients", "at least 20,000 tx/s", "trivial", rateOf("trivial", 2, 20_000)},
		{"p99 at 256 clients", "under 5 times p50", "trivial", tailOf("trivial", 1)},
		{"p99 at 1,024 clients", "under 5 times p50", "trivial", tailOf("trivial", 2)},
		{"log entries per transaction at 64 clients", "below 0.2", "trivial", func(r *Results) verdict {
			s := r.step("trivial", 0)
			return verdict{fmt.Sprintf("%s, %.0f bytes", spread(s.Entries, "%.3f"), s.Bytes.Median), s.Entries.Median > 0 && s.Entries.Most < 0.2}
		}},
		{"CPU per transaction over all processes, 64 clients", "under 250 µs", "trivial", cpuOf("trivial", 0, 250)},
		{"the same, 1,024 clients", "under 85 µs", "trivial", cpuOf("trivial", 2, 85)},
		{"p99 of others while 10,000 transactions wait", "moves less than 10 %", "stuck", func(r *Results) verdict {
			f := bench.FigureOver(r.report("stuck").Stuck, func(s bench.Stuck) float64 { return s.P99Ratio })
			return verdict{spread(f, "%.2f") + " times", f.Median < 1.10}
		}},
		{"leader's memory for a waiting transaction", "under 4 KiB", "stuck", func(r *Results) verdict {
			heap := bench.FigureOver(r.report("stuck").Stuck, func(s bench.Stuck) float64 { return s.HeapEach })
			resident := bench.FigureOver(r.report("stuck").Stuck, func(s bench.Stuck) float64 { return s.ResidentEach })
			return verdict{fmt.Sprintf("%.0f bytes of live heap, %.0f resident", heap.Median, resident.Median), resident.Median < 4096}
		}},
		{"first decision after kill -9 of the leader", "within 1 s", "kill", func(r *Results) verdict {
			return within(r, "kill", func(f bench.Failover) float64 { return f.FirstDecision }, time.Second)
		}},
		{"90 % of the throughput after it", "within 2 s", "kill", func(r *Results) verdict {
			return within(r, "kill", func(f bench.Failover) float64 { return f.Recovered }, 2*time.Second)
		}},
		{"longest time without a decision in a graceful transfer", "under 50 ms", "transfer", func(r *Results) verdict {
			return within(r, "transfer", func(f bench.Failover) float64 { return f.LongestGap }, 50*time.Millisecond)
		}},
		{"branches per second at 64 branches, relative to 2", "stays flat", "64 branches,2 branches", func(r *Results) verdict {
			return flat(64*r.step("64 branches", 0).Throughput.Median, 2*r.step("2 branches", 0).Throughput.Median)
		}},
		{"tx/s of 5 nodes relative to 1, 64 clients", "stays flat", "5 nodes,1 node", flatNodes(0)},
		{"the same, 1,024 clients", "stays flat", "5 nodes,1 node", flatNodes(1)},
		{"payload bytes per second at 64 KiB, relative to 8 KiB", "stays flat", "64 KiB,8 KiB", func(r *Results) verdict {
			return flat(8*r.step("64 KiB", 0).Throughput.Median, r.step("8 KiB", 0).Throughput.Median)
		}},
	}
}

// flatEnough is the fraction of a rate above which throughput counts as flat.
const flatEnough = 0.5

func flat(rate, of float64) verdict {
	return verdict{fmt.Sprintf("%.2f", rate/of), rate >= flatEnough*of}
}

func flatNodes(step int) func(*Results) verdict {
	return func(r *Results) verdict {
		return flat(r.step("5 nodes", step).Throughput.Median, r.step("1 node", step).Throughput.Median)
	}
}

func rateOf(run string, step int, least float64) func(*Results) verdict {
	return func(r *Results) verdict {
		f := r.step(run, step).Throughput
		return verdict{spread(f, "%.0f") + " tx/s", f.Median >= least}
	}
}

func cpuOf(run string, step int, most float64) func(*Results) verdict {
	return func(r *Results) verdict {
		us := r.step(run, step).CPU.All
		return verdict{fmt.Sprintf("%.0f µs", us), us < most}
	}
}

func tailOf(run string, step int) func(*Results) verdict {
	return func(r *Results) verdict {
		l := r.step(run, step).Latency
		times := l.P99.Median / l.P50.Median
		return verdict{fmt.Sprintf("%.1f times (%s, %s)", times, micros(l.P50.Median), micros(l.P99.Median)), times < 5}
	}
}

func within(r *Results, run string, of func(bench.Failover) float64, most time.Duration) verdict {
	f := bench.FigureOver(r.report(run).Failovers, of)
	text := fmt.Sprintf("%s (%s to %s)", micros(f.Median*1e6), micros(f.Least*1e6), micros(f.Most*1e6))
	if f.Least < 0 {
		return verdict{text + "; a negative value means never", false}
	}
	return verdict{text, f.Median < most.Seconds()}
}

// report returns the report of a run, which must exist.
func (r *Results) report(run string) *bench.Report { return r.reports[run] }

// step returns the summary of a run's n-th load level. The run must exist.
func (r *Results) step(run string, n int) bench.Summary { return r.reports[run].Steps[n].Summary }

// ruling evaluates a goal. It returns false if a run that the goal needs has failed.
func (r *Results) ruling(g goal) (verdict, bool) {
	for run := range strings.SplitSeq(g.needs, ",") {
		if r.reports[run] == nil {
			return verdict{}, false
		}
	}
	return g.judge(r), true
}

// spread shows a figure: the median, and the range where there is one.
func spread(f bench.Figure, format string) string {
	text := fmt.Sprintf(format, f.Median)
	if f.Least < f.Most {
		text += fmt.Sprintf(" ("+format+" to "+format+")", f.Least, f.Most)
	}
	return text
}

func micros(us float64) string { return bench.Micros(int64(us)) }
