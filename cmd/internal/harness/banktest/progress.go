package banktest

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/decree-tx/decree/cmd/internal/harness/bank"
	"github.com/decree-tx/decree/transport/client"
)

// progressEvery is the interval between progress lines.
const progressEvery = time.Second

// answers counts responses as they arrive. The zero value is ready to use, and is safe for
// concurrent use.
type answers struct {
	mu     sync.Mutex
	counts counts          // totals; guarded by mu
	recent []time.Duration // since the last line; guarded by mu
	wrong  int             // unexpected responses; guarded by mu
}

// counts holds the number of responses by outcome.
type counts struct{ committed, aborted, unknown int }

func (c *counts) add(e bank.Entry) {
	switch {
	case e.Err != nil || e.Resolved:
		c.unknown++
	case e.Result.Outcome == client.Committed:
		c.committed++
	default:
		c.aborted++
	}
}

func (a *answers) add(e bank.Entry) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.counts.add(e)
	a.recent = append(a.recent, e.Answered.Sub(e.Submitted))
}

// addWrong counts an unexpected response and returns the new total.
func (a *answers) addWrong() int {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.wrong++
	return a.wrong
}

// take returns the totals, and the latencies since the previous call.
func (a *answers) take() (counts, []time.Duration) {
	a.mu.Lock()
	defer a.mu.Unlock()
	recent := a.recent
	a.recent = nil
	return a.counts, recent
}

// progress writes a line a second until ctx ends.
func (r *run) progress(ctx context.Context) {
	tick := time.NewTicker(progressEvery)
	defer tick.Stop()
	r.out.Line("%9s  %6s  %9s  %7s  %7s  %8s  %8s  %10s  %9s", "elapsed", "tx/s", "committed", "aborted", "unknown", "p50", "p99", "unfinished", "failovers")
	last := time.Now()
	for {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
		unfinished := r.unfinished(ctx)
		total, recent := r.answers.take()
		now := time.Now()
		rate := float64(len(recent)) / now.Sub(last).Seconds()
		last = now
		p := quantiles(recent)
		r.out.Line("%8.1fs  %6.0f  %9d  %7d  %7d  %8s  %8s  %10s  %9d", r.out.Elapsed().Seconds(), rate,
			total.committed, total.aborted, total.unknown, milliseconds(p.p50), milliseconds(p.p99), unfinished, r.epochs.failovers())
	}
}

// unfinished formats the number of transactions in progress.
func (r *run) unfinished(ctx context.Context) string {
	ctx, cancel := context.WithTimeout(ctx, progressEvery/2)
	defer cancel()
	status, err := r.cluster.Admin.Status(ctx)
	if err != nil || status.GetLeader() == "" {
		return "no leader"
	}
	return fmt.Sprint(status.GetUnfinished())
}

// latencies holds quantiles of the response time.
type latencies struct{ p50, p99, worst time.Duration }

// quantiles sorts took in place and returns its quantiles.
func quantiles(took []time.Duration) latencies {
	if len(took) == 0 {
		return latencies{}
	}
	slices.Sort(took)
	return latencies{took[len(took)/2], took[len(took)*99/100], took[len(took)-1]}
}

func milliseconds(d time.Duration) string {
	return fmt.Sprintf("%.1fms", float64(d)/float64(time.Millisecond))
}
