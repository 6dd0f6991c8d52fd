package suite

import (
	"bytes"
	"fmt"
	"strings"
	"time"

	"github.com/decree-tx/decree/cmd/internal/bench"
)

// Picture is the file name of the ramp's plot, which is stored next to the report.
const Picture = "ramp.svg"

// Page returns the results of Run in Markdown.
func (r *Results) Page() []byte {
	var b bytes.Buffer
	b.WriteString(`# What a transaction costs the coordinator

These figures are for the coordinator alone: its participants do nothing, except in the kv
run. [DATABASES.md](DATABASES.md) has the figures for transfers between real databases.

` + "`make bench`" + ` measures decree on one machine and writes this page. Figures are medians; a
range in parentheses is the minimum and maximum of several rounds.

`)
	r.provenance(&b)
	r.goals(&b, "Goals", goals())
	r.figures(&b)
	r.commands(&b, short)
	return b.Bytes()
}

// provenance writes what was measured, where and when.
func (r *Results) provenance(b *bytes.Buffer) {
	fmt.Fprintf(b, "- version: %s\n- machine: %s\n- measured: %s, in %s\n",
		r.Version, r.machine(), r.Started.UTC().Format("2006-01-02 15:04 MST"), r.Took.Round(time.Second))
	if r.Quick {
		b.WriteString("\nThis was a quick run to check that everything works. Do not rely on its figures.\n")
	}
}

// machine returns the machine description from the first successful run.
func (r *Results) machine() string {
	for _, one := range r.runs {
		if report := r.reports[one.name]; report != nil {
			return report.Machine.String()
		}
	}
	return "unknown: nothing was measured"
}

func (r *Results) goals(b *bytes.Buffer, title string, all []goal) {
	b.WriteString("\n## " + title + "\n\n| what | wanted | measured | met |\n|---|---|---|---|\n")
	for _, g := range all {
		v, judged := r.ruling(g)
		met := "yes"
		switch {
		case !judged:
			v.measured, met = "its run failed", "-"
		case !v.met:
			met = "**no**"
		}
		fmt.Fprintf(b, "| %s | %s | %s | %s |\n", g.what, g.wanted, v.measured, met)
	}
}

// figures writes a row for every load level. Failover and stuck runs appear only under the goals.
func (r *Results) figures(b *bytes.Buffer) {
	b.WriteString("\n## Figures\n\n| run | load | tx/s | p50 | p99 | CPU µs/tx | entries/tx | log bytes/tx |\n" +
		"|---|---|--:|--:|--:|--:|--:|--:|\n")
	for _, one := range r.runs {
		report := r.reports[one.name]
		if report == nil {
			continue
		}
		for _, step := range report.Steps {
			m := step.Summary
			fmt.Fprintf(b, "| %s | %s | %s | %s | %s | %.0f | %.3f | %s |\n", one.name, step.Step, bench.Thousands(m.Throughput.Median),
				micros(m.Latency.P50.Median), micros(m.Latency.P99.Median), m.CPU.All, m.Entries.Median, bench.Thousands(m.Bytes.Median))
		}
	}
	if r.Ramp() != nil {
		fmt.Fprintf(b, "\n![latency and rate by load](%s)\n", Picture)
	}
}

// commands writes the command that repeats each run, and the errors of failed runs.
func (r *Results) commands(b *bytes.Buffer, usualFlags string) {
	b.WriteString("\n## Commands\n\nThese commands repeat the runs. Where one has no duration, add `" + strings.TrimSpace(usualFlags) + "`.\n\n| run | decree bench |\n|---|---|\n")
	for _, one := range r.runs {
		fmt.Fprintf(b, "| %s | `%s` |\n", one.name, strings.TrimSuffix(one.flags, usualFlags))
	}
	for _, one := range r.runs {
		if err := r.failures[one.name]; err != nil {
			fmt.Fprintf(b, "\n%s failed: %s\n", one.name, oneLine(err))
		}
	}
}

// oneLine is an error without the logs that may follow it.
func oneLine(err error) string {
	first, _, _ := strings.Cut(err.Error(), "\n")
	return first
}
