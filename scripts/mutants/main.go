// Mutants puts deliberate bugs into decree, one at a time, and reports which verification level
// (docs/internals/verification.md) catches each. The bugs are listed in mutants.go. The run fails
// if a level misses a bug that it is required to catch.
package main

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"time"
)

// options holds the command-line flags.
type options struct {
	only    string
	sample  int
	jobs    int
	levels  string
	first   bool
	check   bool
	verbose bool
}

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	var o options
	flag.StringVar(&o.only, "only", "", "run the mutants whose `name` contains one of these, separated by commas")
	flag.IntVar(&o.sample, "sample", 0, "run only this `number` of mutants, evenly spaced through the list")
	flag.IntVar(&o.jobs, "j", 1, "run so many `mutants` at once")
	flag.StringVar(&o.levels, "levels", "", "run these `levels`, 123 for example, and not those that must catch a mutant")
	flag.BoolVar(&o.first, "first", false, "run only the first of a mutant's levels")
	flag.BoolVar(&o.check, "check", false, "check that each mutant matches the source and compiles, and run nothing")
	flag.BoolVar(&o.verbose, "v", false, "print what the tests print about each mutant")
	flag.Parse()
	if err := run(ctx, o); err != nil {
		fmt.Fprintln(os.Stderr, "mutants:", err)
		os.Exit(1)
	}
}

func run(ctx context.Context, o options) error {
	root, err := filepath.Abs("../..")
	if err != nil {
		return err
	}
	scratch, err := os.MkdirTemp("", "decree-mutants-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(scratch)
	t, err := load(ctx, root, scratch, mutants)
	if err != nil {
		return err
	}
	if o.check {
		if err := t.check(mutants); err != nil {
			return err
		}
		fmt.Printf("mutants: %d match the source and compile\n", len(mutants))
		return nil
	}
	chosen := choose(mutants, o)
	if len(chosen) == 0 {
		return fmt.Errorf("no mutant is called %q", o.only)
	}
	began := time.Now()
	if err := t.passes(ctx, chosen); err != nil {
		return err
	}
	return t.runAll(ctx, chosen, o, began)
}

// choose returns the mutants that the flags select, with the levels to run. The sample depends only
// on the list, so the same commit always runs the same mutants.
func choose(all []mutant, o options) []mutant {
	var chosen []mutant
	for _, m := range all {
		for _, part := range strings.Split(o.only, ",") {
			if strings.Contains(m.name, part) {
				m.levels = cmp.Or(o.levels, m.levels)
				if o.first {
					m.levels = m.levels[:1]
				}
				chosen = append(chosen, m)
				break
			}
		}
	}
	if o.sample <= 0 || o.sample >= len(chosen) {
		return chosen
	}
	var sample []mutant
	for i := range o.sample { // far apart, because neighbours break the same package
		sample = append(sample, chosen[i*len(chosen)/o.sample])
	}
	return sample
}

// runAll runs the mutants and prints which test caught each. It fails if a level missed one.
func (t *tree) runAll(ctx context.Context, chosen []mutant, o options, began time.Time) error {
	var (
		wg       sync.WaitGroup
		mu       sync.Mutex
		room     = make(chan struct{}, max(o.jobs, 1))
		problems []error
		twice    int
	)
	for _, m := range chosen {
		room <- struct{}{}
		wg.Go(func() {
			defer func() { <-room }()
			report, caught, err := t.try(ctx, m, o.verbose)
			mu.Lock()
			defer mu.Unlock()
			if ctx.Err() != nil {
				return
			}
			fmt.Printf("\n%s  %s  %s\n%s", m.name, m.rules, m.breaks, report)
			if caught > 1 {
				twice++
			}
			if err != nil {
				fmt.Printf("  FAILED   %v\n", err)
				problems = append(problems, fmt.Errorf("%s: %w", m.name, err))
			}
		})
	}
	wg.Wait()
	if ctx.Err() != nil {
		return ctx.Err()
	}
	fmt.Printf("\nmutants: %d in %s: %d caught (%d by more than one level), %d FAILED\n",
		len(chosen), time.Since(began).Round(time.Second), len(chosen)-len(problems), twice, len(problems))
	return errors.Join(problems...)
}
