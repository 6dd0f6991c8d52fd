package metrics

import (
	"context"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	dto "github.com/prometheus/client_model/go"

	"github.com/decree-tx/decree/transport"
)

const (
	// sampleInterval is how often the histograms are read.
	sampleInterval = time.Second
	// samplesKept is how many samples a pulse spans.
	samplesKept = 10
)

// pulse keeps recent samples of the histograms that Prometheus scrapes, so that the web UI and
// dashboards cannot disagree.
type pulse struct {
	meter *transactionMeter // set once

	mu      sync.Mutex
	samples []sample // at most samplesKept+1, oldest first; guarded by mu
}

// sample is a snapshot of the histograms.
type sample struct {
	at                 time.Time
	committed, aborted counts
}

// counts holds a histogram's cumulative bucket counts and its total.
type counts struct {
	upTo []uint64
	all  uint64
}

func newPulse(m *transactionMeter) *pulse {
	p := &pulse{meter: m}
	p.take(time.Now())
	return p
}

// Run periodically samples the histograms and requests new exemplars, until ctx ends.
func (m *Metrics) Run(ctx context.Context) {
	every := time.NewTicker(sampleInterval)
	defer every.Stop()
	for {
		for _, t := range m.meter.timings() {
			t.wantsExemplar.Store(true)
		}
		select {
		case now := <-every.C:
			m.pulse.take(now)
		case <-ctx.Done():
			return
		}
	}
}

// Pulse returns the rate and latency of this node's decisions over the last ten seconds, or since
// startup if that is more recent. It does not block.
func (m *Metrics) Pulse() transport.Pulse { return m.pulse.read() }

func (p *pulse) take(now time.Time) {
	l := sample{at: now, committed: read(p.meter.committed), aborted: read(p.meter.aborted)}
	p.mu.Lock()
	defer p.mu.Unlock()
	if len(p.samples) > samplesKept {
		p.samples = append(p.samples[:0], p.samples[1:]...)
	}
	p.samples = append(p.samples, l)
}

func read(h prometheus.Histogram) counts {
	var m dto.Metric
	if h.Write(&m) != nil {
		return counts{upTo: make([]uint64, len(fine))}
	}
	c := counts{all: m.GetHistogram().GetSampleCount()}
	for _, b := range m.GetHistogram().GetBucket() {
		c.upTo = append(c.upTo, b.GetCumulativeCount())
	}
	return c
}

func (p *pulse) read() transport.Pulse {
	p.mu.Lock()
	first, last := p.samples[0], p.samples[len(p.samples)-1]
	p.mu.Unlock()
	window := last.at.Sub(first.at)
	if window <= 0 {
		return transport.Pulse{}
	}
	aborted := last.aborted.minus(first.aborted)
	all := last.committed.minus(first.committed).plus(aborted)
	out := transport.Pulse{
		Window: window, Transactions: all.all,
		PerSecond: float64(all.all) / window.Seconds(),
		P50:       all.quantile(.5), P99: all.quantile(.99),
	}
	if all.all > 0 {
		out.AbortShare = float64(aborted.all) / float64(all.all)
	}
	return out
}

func (c counts) minus(d counts) counts {
	out := counts{upTo: make([]uint64, len(c.upTo)), all: c.all - d.all}
	for i := range c.upTo {
		out.upTo[i] = c.upTo[i] - d.upTo[i]
	}
	return out
}

func (c counts) plus(d counts) counts {
	out := counts{upTo: make([]uint64, len(c.upTo)), all: c.all + d.all}
	for i := range c.upTo {
		out.upTo[i] = c.upTo[i] + d.upTo[i]
	}
	return out
}

// quantile estimates a quantile like Prometheus's histogram_quantile. It interpolates linearly
// within a bucket, and caps the result at the highest bound.
func (c counts) quantile(q float64) time.Duration {
	rank := q * float64(c.all)
	var below uint64
	lower := 0.0
	for i, n := range c.upTo {
		if n > 0 && float64(n) >= rank {
			share := (rank - float64(below)) / float64(n-below)
			return seconds(lower + (fine[i]-lower)*share)
		}
		below, lower = n, fine[i]
	}
	if c.all == 0 {
		return 0
	}
	return seconds(lower)
}

func seconds(s float64) time.Duration { return time.Duration(s * float64(time.Second)) }
