package bench

// This file has what all comparisons share: the choice of the two builds, the alternating rounds and their report.

import (
	"cmp"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"text/tabwriter"
	"time"

	"github.com/decree-tx/decree/cmd/internal/harness/releases"
)

const repositoryRoot = "../../.."

var (
	binaryFlag  = flag.String("binary", "bin/decree", "the program to measure; a relative path starts at the top of the repository")
	againstFlag = flag.String("against", "", "the release, such as 0.6.0, or the program to compare with (default: the last release)")
	roundsFlag  = flag.Int("rounds", 5, "the number of rounds of a comparison")
	turnLength  = flag.Duration("turn", 1500*time.Millisecond, "how long each side of a comparison runs in a round")
)

const (
	warmUp = 2 * time.Second
	// rampUp is the start of a turn, which is not timed because all clients begin at once.
	rampUp = 250 * time.Millisecond
)

// build is a decree binary, and its name in reports.
type build struct{ name, path string }

// thisBuild returns the build that -binary names.
func thisBuild(b *testing.B) build {
	path, err := findProgram(*binaryFlag)
	if err != nil {
		b.Fatalf("-binary: %v; run make build", err)
	}
	return build{"this version", path}
}

// bothBuilds returns this build and the one that -against names. It compiles a release.
func bothBuilds(b *testing.B) [2]build {
	versions := releases.Versions(b, repositoryRoot)
	name := cmp.Or(*againstFlag, versions[len(versions)-1])
	if slices.Contains(versions, name) {
		return [2]build{thisBuild(b), {name, releases.Build(b, repositoryRoot, name, b.TempDir(), "")}}
	}
	path, err := findProgram(name)
	if err != nil {
		b.Fatalf("-against %s is neither one of the releases %v nor a program: %v", name, versions, err)
	}
	return [2]build{thisBuild(b), {filepath.Base(name), path}}
}

// findProgram returns the absolute path of an existing file.
func findProgram(path string) (string, error) {
	if !filepath.IsAbs(path) {
		path = filepath.Join(repositoryRoot, path)
	}
	if _, err := os.Stat(path); err != nil {
		return "", err
	}
	return filepath.Abs(path)
}

// side is one way to run a load.
type side struct {
	name     string
	world    *transferWorld
	database string
	pids     []int // of the nodes or the JVM
	run      func(length time.Duration) []response
	turns    []turnFigures
}

// turnFigures has latencies in milliseconds, and log entries and CPU times in microseconds for each commit.
type turnFigures struct{ rate, p50, p99, batched, entries, managerCPU, databaseCPU, aborts float64 }

func (s *side) rate() Figure {
	return FigureOver(s.turns, func(t turnFigures) float64 { return t.rate })
}

// ratio returns the figure of the rounds' ratios.
func (s *side) ratio(baseline *side, of func(turnFigures) float64) Figure {
	var ratios []float64
	for i, t := range s.turns {
		ratios = append(ratios, of(t)/of(baseline.turns[i]))
	}
	return figureOf(ratios)
}

// compare warms up the sides, runs the rounds and prints the result. The first side is the one under test.
func (l transferLoad) compare(b *testing.B, sides ...*side) {
	for _, s := range sides {
		s.world.load, s.world.b = l, b
		s.world.measure(s, warmUp)
	}
	alternate(sides)
	l.report(sides)
	b.ReportMetric(0, "ns/op")
	if *apiProfile > 0 {
		sides[0].world.profileLeader(sides[0])
	}
}

// alternate gives each side one turn in each round, and reverses their order after it, so that all see the same noise.
func alternate(sides []*side) {
	for _, s := range sides {
		s.turns = nil
	}
	order := slices.Clone(sides)
	for range *roundsFlag {
		for _, s := range order {
			s.turns = append(s.turns, s.world.measure(s, *turnLength))
		}
		slices.Reverse(order)
	}
}

// report prints the medians of the rounds. A ratio is the median of the rounds' ratios.
func (l transferLoad) report(sides []*side) {
	fmt.Printf("\n%s (goal: %s)\n", l.name, l.goal)
	table := tabwriter.NewWriter(os.Stdout, 0, 0, 2, ' ', tabwriter.AlignRight)
	fmt.Fprintln(table, "\tcommits/s\trange\tp50 ms\tp99 ms\tbatched\tentries\tnodes or JVM µs\tdatabase µs\tmost other aborts\t")
	for _, s := range sides {
		fmt.Fprintf(table, "%s\t%.0f\t%.0f-%.0f\t%.2f\t%.1f\t%.0f%%\t%.2f\t%.0f\t%.0f\t%.0f\t\n", s.name, s.rate().Median, s.rate().Least, s.rate().Most,
			FigureOver(s.turns, func(t turnFigures) float64 { return t.p50 }).Median,
			FigureOver(s.turns, func(t turnFigures) float64 { return t.p99 }).Median,
			FigureOver(s.turns, func(t turnFigures) float64 { return 100 * t.batched }).Median,
			FigureOver(s.turns, func(t turnFigures) float64 { return t.entries }).Median,
			FigureOver(s.turns, func(t turnFigures) float64 { return t.managerCPU }).Median,
			FigureOver(s.turns, func(t turnFigures) float64 { return t.databaseCPU }).Median,
			FigureOver(s.turns, func(t turnFigures) float64 { return t.aborts }).Most)
	}
	table.Flush()
	for _, baseline := range sides[1:] {
		ratio := func(of func(turnFigures) float64) Figure { return sides[0].ratio(baseline, of) }
		rate := ratio(func(t turnFigures) float64 { return t.rate })
		fmt.Printf("  against %s: %.2f times the rate (%.2f-%.2f), %.2f times the p50, %.2f times the p99, %.2f times the CPU of the nodes or JVM\n",
			baseline.name, rate.Median, rate.Least, rate.Most, ratio(func(t turnFigures) float64 { return t.p50 }).Median,
			ratio(func(t turnFigures) float64 { return t.p99 }).Median, ratio(func(t turnFigures) float64 { return t.managerCPU }).Median)
	}
}
